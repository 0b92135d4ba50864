//! Groups, and what became of the last ones -> targets; only what is new is built.
//!
//! Discovery gives all groups again whenever one of them changes, and building a target costs
//! hundreds of times what comparing its labels does.

use super::{Discovered, FAILED_KEPT_MAX, FailedTarget, JobTargets, Outcome, populate};
use crate::TargetGroup;
use ahash::{AHashMap, AHashSet};
use ringscrape_config::ScrapeConfig;
use std::sync::Arc;

/// What became of a job's groups.
#[derive(Debug, Default, Clone)]
pub struct Known {
    /// The settings as they were last given, and as the targets have them: without their sources.
    configs: Option<(Arc<ScrapeConfig>, Arc<ScrapeConfig>)>,
    outcomes: AHashMap<Discovered, Outcome>,
}

/// How far a pass over the targets of some groups has come.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    group: usize,
    target: usize,
}

impl Progress {
    /// Visits the next target, and more while `has_time`. True: none is left.
    pub fn advance(
        &mut self,
        groups: &[Arc<TargetGroup>],
        has_time: &dyn Fn() -> bool,
        visit: &mut dyn FnMut(&Discovered),
    ) -> bool {
        while let Some(group) = groups.get(self.group) {
            while let Some(own) = group.targets.get(self.target) {
                self.target += 1;
                visit(&Discovered {
                    own: own.clone(),
                    group: group.labels.clone(),
                });
                if !has_time() {
                    return false;
                }
            }
            (self.group, self.target) = (self.group + 1, 0);
        }
        true
    }
}

/// Where targets are found does not decide what becomes of each.
fn without_sources(config: &ScrapeConfig) -> ScrapeConfig {
    ScrapeConfig {
        static_configs: Vec::new(),
        file_sd_configs: Vec::new(),
        http_sd_configs: Vec::new(),
        ..config.clone()
    }
}

impl Known {
    /// Whether these settings make the same of each target as those last given.
    pub fn holds_for(&self, config: &Arc<ScrapeConfig>) -> bool {
        self.configs.as_ref().is_some_and(|(given, of_targets)| {
            Arc::ptr_eq(given, config) || **of_targets == without_sources(config)
        })
    }

    /// Forgets what other settings made; returns the settings for targets.
    fn configure(&mut self, config: &Arc<ScrapeConfig>) -> Arc<ScrapeConfig> {
        let of_targets = match &self.configs {
            Some((_, of_targets)) if self.holds_for(config) => of_targets.clone(),
            _ => {
                self.outcomes.clear();
                Arc::new(without_sources(config))
            }
        };
        self.configs = Some((config.clone(), of_targets.clone()));
        of_targets
    }

    /// Builds one target ahead of the next call of [`Known::targets`].
    pub fn prepare(&mut self, config: &Arc<ScrapeConfig>, discovered: &Discovered) {
        let config = self.configure(config);
        let entry = self.outcomes.entry(discovered.clone());
        entry.or_insert_with(|| populate(&config, discovered));
    }

    /// Builds the targets of a job from all its groups. Those that were among the last ones, too,
    /// are the same `Arc`s, unless the settings have changed.
    pub fn targets(
        &mut self,
        config: &Arc<ScrapeConfig>,
        groups: &[Arc<TargetGroup>],
    ) -> JobTargets {
        let config = &self.configure(config);
        let keep_dropped = match config.keep_dropped_targets {
            0 => usize::MAX,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        let mut before = std::mem::take(&mut self.outcomes);
        let mut result = JobTargets::default();
        let mut keys = AHashSet::with_capacity(before.len());
        self.outcomes.reserve(before.len());
        for group in groups {
            for own in &group.targets {
                let discovered = Discovered {
                    own: own.clone(),
                    group: group.labels.clone(),
                };
                let known = before.remove(&discovered);
                // The same may be there twice.
                let known = known.or_else(|| self.outcomes.remove(&discovered));
                let outcome = known.unwrap_or_else(|| populate(config, &discovered));
                match &outcome {
                    // The key stands for labels and URL: two that differ in these and share a key
                    // could not both run, and one pair in 2^64 does.
                    Outcome::Target(target) if keys.insert(target.common_key) => {
                        result.targets.push(target.clone());
                    }
                    Outcome::Replicas(replicas) if keys.insert(replicas[0].common_key) => {
                        result.targets.extend(replicas.iter().cloned());
                    }
                    Outcome::Target(_) | Outcome::Replicas(_) => result.duplicate_count += 1,
                    Outcome::Dropped => {
                        result.dropped_count += 1;
                        if result.dropped.len() < keep_dropped {
                            result.dropped.push(discovered.clone());
                        }
                    }
                    Outcome::Failed(reason) => {
                        result.failed_count += 1;
                        if result.failed.len() < FAILED_KEPT_MAX {
                            result.failed.push(FailedTarget {
                                source: group.source.clone(),
                                discovered: discovered.labels(config),
                                reason: reason.to_string(),
                            });
                        }
                    }
                }
                self.outcomes.insert(discovered, outcome);
            }
        }
        result.target_limit_exceeded =
            config.target_limit > 0 && keys.len() as u64 > config.target_limit;
        result
    }
}

#[cfg(test)]
mod tests {
    use super::super::targets;
    use super::super::tests::{group, job};
    use super::*;
    use proptest::prelude::*;

    /// One of them drops some targets and another one fails.
    const JOBS: [&str; 4] = [
        "",
        "  relabel_configs: [{source_labels: [l], regex: b, action: drop}]\n",
        "  keep_dropped_targets: 2\n  relabel_configs:\n  \
         - {source_labels: [l], regex: '[bc]', action: drop}\n",
        "  target_limit: 3\n  relabel_configs:\n  \
         - {source_labels: [l], regex: a, target_label: __scrape_interval__, replacement: x}\n",
    ];

    fn groups() -> impl Strategy<Value = Vec<Arc<TargetGroup>>> {
        let address = prop::sample::select(vec!["h:1", "h:2", "h:3", "h:4", ""]);
        let addresses = prop::collection::vec(address, 0..4);
        let label = prop::sample::select(vec!["a", "b", "c", ""]);
        let one = (label, addresses).prop_map(|(label, all)| group(&[("l", label)], &all));
        prop::collection::vec(one, 0..5)
    }

    #[test]
    fn other_static_targets_rebuild_none_of_those_that_stay() {
        let groups = [group(&[], &["h:1"])];
        let mut known = Known::default();
        let mut first = |text| known.targets(&job(text), &groups).targets.remove(0);
        let before = first("  static_configs: [{targets: ['h:1']}]\n");
        let after = first("  static_configs: [{targets: ['h:1', 'h:2']}]\n");
        assert!(Arc::ptr_eq(&before, &after));
        assert!(!Arc::ptr_eq(&before, &first("  sample_limit: 1\n")));
    }

    proptest! {
        #[test]
        fn what_is_known_changes_no_result(
            steps in prop::collection::vec((0..JOBS.len(), any::<bool>(), groups()), 1..8),
        ) {
            let jobs = JOBS.map(job);
            let mut known = Known::default();
            for (index, is_anew, groups) in steps {
                let config = match is_anew {
                    true => job(JOBS[index]),
                    false => jobs[index].clone(),
                };
                Progress::default().advance(&groups, &|| is_anew, &mut |discovered| {
                    known.prepare(&config, discovered);
                });
                let found = known.targets(&config, &groups);
                let expected = targets(&config, &groups);
                prop_assert_eq!(format!("{found:?}"), format!("{expected:?}"));
                let again = known.targets(&config, &groups).targets;
                prop_assert_eq!(again.len(), found.targets.len());
                prop_assert!(again.iter().zip(&found.targets).all(|(a, b)| Arc::ptr_eq(a, b)));
            }
        }
    }
}
