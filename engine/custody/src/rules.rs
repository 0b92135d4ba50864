//! Carries an endpoint's relabelling rules along with a WAL, so that a node with other rules can
//! send it.
//!
//! Aggregation, downsampling and the division among URLs need not be carried, because the WAL's
//! records already contain those decisions.

use ringscrape_config::EndpointConfig;
use ringscrape_model::labels::Labels;
use ringscrape_model::names::Validation;
use ringscrape_model::relabel::{Action, Extension, ExtraAction, RuleConfig, Rules};
use ringscrape_model::selector::Selector;
use serde::{Deserialize, Serialize};

/// The endpoint settings with which a WAL's writer would have turned its records into series.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct CarriedRules {
    external_labels: Vec<(String, String)>,
    pub(crate) rules: Vec<RelabelRule>,
    has_legacy_names: bool,
    sends_native_histograms: bool,
}

/// One entry of `write_relabel_configs`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RelabelRule {
    action: String,
    source_labels: Option<Vec<String>>,
    separator: String,
    regex: Option<String>,
    modulus: u64,
    target_label: String,
    replacement: String,
    condition: Vec<String>,
    is_vmagent: bool,
    pattern: String,
    labels: Vec<(String, String)>,
}

impl RelabelRule {
    fn from_config(config: &RuleConfig, extension: &Extension) -> Self {
        Self {
            action: extension.action_name(config).to_owned(),
            source_labels: config.source_labels.clone(),
            separator: config.separator.clone(),
            regex: config.regex.clone(),
            modulus: config.modulus,
            target_label: config.target_label.clone(),
            replacement: config.replacement.clone(),
            condition: Vec::from_iter(
                extension
                    .condition
                    .iter()
                    .map(|selector| selector.as_str().to_owned()),
            ),
            is_vmagent: extension.is_vmagent,
            pattern: extension.pattern.clone(),
            labels: extension.labels.clone(),
        }
    }

    fn action(&self) -> Option<Action> {
        Action::parse(&self.action)
            .or(ExtraAction::parse(&self.action).map(ExtraAction::closest_prometheus_action))
    }

    fn parse(self) -> Option<(RuleConfig, Extension)> {
        let config = RuleConfig {
            action: self.action()?,
            source_labels: self.source_labels,
            separator: self.separator,
            regex: self.regex,
            modulus: self.modulus,
            target_label: self.target_label,
            replacement: self.replacement,
        };
        let extension = Extension {
            condition: Option::from_iter(
                self.condition.iter().map(|text| Selector::parse(text).ok()),
            )?,
            action: ExtraAction::parse(&self.action),
            is_vmagent: self.is_vmagent,
            pattern: self.pattern,
            labels: self.labels,
        };
        Some((config, extension))
    }
}

impl CarriedRules {
    pub(crate) fn from_endpoint(endpoint: &EndpointConfig) -> Self {
        let rules = &endpoint.write_relabel_configs;
        let labels = &endpoint.external_labels;
        Self {
            external_labels: Vec::from_iter(
                labels
                    .iter()
                    .map(|(name, value)| (name.into(), value.into())),
            ),
            rules: Vec::from_iter(
                rules
                    .configs()
                    .zip(rules.extensions())
                    .map(|(config, extension)| RelabelRule::from_config(config, extension)),
            ),
            has_legacy_names: rules.validation() == Validation::Legacy,
            sends_native_histograms: endpoint.send_native_histograms,
        }
    }

    /// A copy of `endpoint` with exactly these settings, or `None` if this release cannot compile
    /// the rules.
    pub(crate) fn apply_to_endpoint(self, endpoint: &EndpointConfig) -> Option<EndpointConfig> {
        let rules = Option::from_iter(self.rules.into_iter().map(RelabelRule::parse))?;
        let names = [Validation::Utf8, Validation::Legacy][usize::from(self.has_legacy_names)];
        Some(EndpointConfig {
            write_relabel_configs: Rules::with_extensions(rules, names).ok()?,
            external_labels: Labels::from_pairs(self.external_labels),
            send_native_histograms: self.sends_native_histograms,
            ..endpoint.clone()
        })
    }

    /// A copy of the local `endpoint` with the settings to use for sending the adopted WAL. Rules
    /// that only the local endpoint has may be meant to relieve the receiver. So they apply too,
    /// provided that they cannot revive a dropped series and that they see the labels they were
    /// written for.
    pub(crate) fn sending_endpoint(&self, endpoint: &EndpointConfig) -> Option<EndpointConfig> {
        let local = Self::from_endpoint(endpoint);
        let mut all = self.clone();
        all.sends_native_histograms &= local.sends_native_histograms;
        if local.rules.starts_with(&self.rules) && local.external_labels == self.external_labels {
            let mut same = endpoint.clone();
            same.send_native_histograms = all.sends_native_histograms;
            return Some(same);
        }
        let is_filter =
            |rule: &RelabelRule| matches!(rule.action(), Some(Action::Keep | Action::Drop));
        let first = local.rules.into_iter().take_while(is_filter);
        let drops = first.filter(|rule| rule.action() == Some(Action::Drop));
        all.rules
            .splice(..0, drops.filter(|rule| !self.rules.contains(rule)));
        all.apply_to_endpoint(endpoint)
    }
}
