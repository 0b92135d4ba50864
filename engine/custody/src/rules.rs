//! Carries an endpoint's relabelling along with a log, so that a node with other rules can send it.
//!
//! Aggregation, downsampling and the division among URLs need not be carried: records state them.

use ringscrape_config::Endpoint;
use ringscrape_model::labels::Labels;
use ringscrape_model::names::Validation;
use ringscrape_model::relabel::{Action, Extension, ExtraAction, RuleConfig, Rules};
use ringscrape_model::selector::Selector;
use serde::{Deserialize, Serialize};

/// The settings by which the writer of a log would have made series of it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Carried {
    external_labels: Vec<(String, String)>,
    pub(crate) rules: Vec<Rule>,
    has_legacy_names: bool,
    sends_native_histograms: bool,
}

/// One entry of `write_relabel_configs`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Rule {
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

impl Rule {
    fn of((config, more): (&RuleConfig, &Extension)) -> Self {
        Self {
            action: more.action_name(config).to_owned(),
            source_labels: config.source_labels.clone(),
            separator: config.separator.clone(),
            regex: config.regex.clone(),
            modulus: config.modulus,
            target_label: config.target_label.clone(),
            replacement: config.replacement.clone(),
            condition: Vec::from_iter(more.condition.iter().map(|it| it.as_str().to_owned())),
            is_vmagent: more.is_vmagent,
            pattern: more.pattern.clone(),
            labels: more.labels.clone(),
        }
    }

    fn action(&self) -> Option<Action> {
        Action::parse(&self.action).or(ExtraAction::parse(&self.action).map(ExtraAction::nearest))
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
        let more = Extension {
            condition: Option::from_iter(self.condition.iter().map(|it| Selector::parse(it).ok()))?,
            action: ExtraAction::parse(&self.action),
            is_vmagent: self.is_vmagent,
            pattern: self.pattern,
            labels: self.labels,
        };
        Some((config, more))
    }
}

impl Carried {
    pub(crate) fn of(endpoint: &Endpoint) -> Self {
        let (rules, labels) = (&endpoint.write_relabel_configs, &endpoint.external_labels);
        Self {
            external_labels: Vec::from_iter(labels.iter().map(|(a, b)| (a.into(), b.into()))),
            rules: Vec::from_iter(rules.configs().zip(rules.extensions()).map(Rule::of)),
            has_legacy_names: rules.validation() == Validation::Legacy,
            sends_native_histograms: endpoint.send_native_histograms,
        }
    }

    /// `endpoint` with exactly these settings, unless this release cannot compile them.
    pub(crate) fn put_into(self, endpoint: &Endpoint) -> Option<Endpoint> {
        let rules = Option::from_iter(self.rules.into_iter().map(Rule::parse))?;
        let names = [Validation::Utf8, Validation::Legacy][usize::from(self.has_legacy_names)];
        let changed = Endpoint {
            write_relabel_configs: Rules::with_extensions(rules, names).ok()?,
            external_labels: Labels::from_pairs(self.external_labels),
            send_native_histograms: self.sends_native_histograms,
            ..endpoint.clone()
        };
        Some(changed.with_settings(|own| own.clone_from(endpoint.settings())))
    }

    /// The settings with which `endpoint` sends the log. Rules that it has added may be meant to
    /// relieve the receiver. They apply too, provided that they cannot let a dropped series out and
    /// that they see the labels they were written for.
    pub(crate) fn sent_by(&self, endpoint: &Endpoint) -> Option<Endpoint> {
        let (own, mut all) = (Self::of(endpoint), self.clone());
        all.sends_native_histograms &= own.sends_native_histograms;
        if own.rules.starts_with(&self.rules) && own.external_labels == self.external_labels {
            let mut same = endpoint.clone();
            same.send_native_histograms = all.sends_native_histograms;
            return Some(same);
        }
        let is_filter = |one: &Rule| matches!(one.action(), Some(Action::Keep | Action::Drop));
        let first = own.rules.into_iter().take_while(is_filter);
        let drops = first.filter(|it| it.action() == Some(Action::Drop));
        (all.rules).splice(..0, drops.filter(|it| !self.rules.contains(it)));
        all.put_into(endpoint)
    }
}
