//! Traces what each relabelling rule does to a discovered target.

use crate::{Discovered, Outcome, TargetGroup, populate};
use ringscrape_cluster::TargetKey;
use ringscrape_config::ScrapeConfig;
use ringscrape_model::labels::Labels;
use ringscrape_model::relabel::{RuleConfig, Verdict};
use std::sync::Arc;

/// One rule of `relabel_configs`, applied to one target.
#[derive(Debug)]
pub struct Step {
    /// The rule as configured.
    pub rule: RuleConfig,
    /// The target's labels after the rule.
    pub output: Labels,
    /// False if the rule dropped the target.
    pub keeps: bool,
}

impl Discovered {
    /// Applies the rules in order and records each result, up to a rule that drops the target.
    pub fn steps(&self, config: &ScrapeConfig) -> Vec<Step> {
        let mut steps = Vec::new();
        let rules = &config.relabel_configs;
        rules.apply_observed(&mut self.builder(config), &mut |rule, labels, verdict| {
            steps.push(Step {
                rule: rule.clone(),
                output: labels.to_labels(),
                keeps: verdict == Verdict::Keep,
            });
        });
        steps
    }

    /// The key that identifies the relabelled target and is shared by all its replicas, or `None`
    /// if the target is dropped.
    ///
    /// # Errors
    /// The relabelled target is invalid.
    pub fn key(&self, config: &Arc<ScrapeConfig>) -> Result<Option<TargetKey>, String> {
        match populate(config, self) {
            Outcome::Target(target) => Ok(Some(target.common_key)),
            Outcome::Replicas(replicas) => Ok(Some(replicas[0].common_key)),
            Outcome::Dropped => Ok(None),
            Outcome::Failed(reason) => Err(reason.to_string()),
        }
    }
}

impl TargetGroup {
    /// All targets of the group, before relabelling.
    pub fn discovered(&self) -> impl Iterator<Item = Discovered> {
        let listed = self
            .targets
            .iter()
            .map(|own| Discovered::of_group(own, &self.labels));
        let objects = self.objects.iter().flat_map(|list| &list.entries);
        listed.chain(objects.flat_map(|(_, object)| {
            (0..object.target_count()).map(|index| Discovered::of_object(object, index))
        }))
    }
}
