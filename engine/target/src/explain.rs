//! Traces what each relabelling rule does to a discovered target.

use crate::compact::SettingsInterner;
use crate::outcome::Outcome;
use crate::relabeller::{BuildOptions, Relabeller};
use crate::{Discovered, Target, TargetGroup, size};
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
        self.for_each_step(config, &mut |step| steps.push(step));
        steps
    }

    /// The key that identifies the relabelled target and is shared by all its replicas, or `None`
    /// if the target is dropped.
    ///
    /// # Errors
    /// The relabelled target is invalid.
    pub fn key(&self, config: &Arc<ScrapeConfig>) -> Result<Option<TargetKey>, String> {
        Ok(self.relabelled(config)?.map(|target| target.common_key))
    }
}

#[doc(hidden)]
impl Discovered {
    /// Like [`Discovered::steps`], but passes each step to `take` instead of collecting them,
    /// because each holds a copy of all labels.
    pub fn for_each_step(&self, config: &ScrapeConfig, take: &mut dyn FnMut(Step)) {
        let rules = &config.relabel_configs;
        rules.apply_observed(&mut self.builder(config), &mut |rule, labels, verdict| {
            take(Step {
                rule: rule.clone(),
                output: labels.to_labels(),
                keeps: verdict == Verdict::Keep,
            });
        });
    }

    /// The relabelled target or its first replica, or `None` if the target is dropped.
    ///
    /// # Errors
    /// The relabelled target is invalid.
    pub fn relabelled(&self, config: &Arc<ScrapeConfig>) -> Result<Option<Arc<Target>>, String> {
        match relabeller(config).large_target(self) {
            Outcome::Failed(failure) => Err(failure.reason.clone()),
            outcome => Ok(outcome
                .targets()
                .next()
                .map(|target| target.to_target_with_url())),
        }
    }

    /// The error for a valid target that is left out because it is large (see `size`) and its job's
    /// capacity for large targets is used up. `None` if the target is not large.
    pub fn capacity_error(&self, config: &Arc<ScrapeConfig>) -> Option<String> {
        match relabeller(config).target(self) {
            Outcome::LargeTarget(large) => {
                Some(size::JobCapacity::new(config).error_message(large.added_bytes))
            }
            _ => None,
        }
    }
}

fn relabeller(config: &Arc<ScrapeConfig>) -> Relabeller<'_> {
    Relabeller::new(config, BuildOptions::default(), SettingsInterner::default())
}

impl TargetGroup {
    /// All targets of the group, before relabelling.
    pub fn discovered(&self) -> impl Iterator<Item = Discovered> {
        let listed = self
            .targets
            .iter()
            .map(|labels| Discovered::of_group(labels, &self.labels));
        let objects = self.objects.iter().flat_map(|list| list.iter());
        listed.chain(objects.flat_map(|object| {
            (0..object.target_count()).map(|index| Discovered::of_object(object, index))
        }))
    }
}
