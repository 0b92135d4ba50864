//! Tracks which stored configurations define each job name, to detect conflicts.
//!
//! An update costs time in proportion to the change, not to the number of configurations.

use ringscrape_store::StoredConfig;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// Maps job names to the configurations that define them.
#[derive(Debug, Default)]
pub struct Claims {
    /// Configuration names by job name. No set is empty.
    by_job: HashMap<String, BTreeSet<Arc<str>>>,
    /// Job names that more than one configuration defines.
    contested: HashSet<String>,
}

impl Claims {
    /// Registers the jobs of a configuration.
    pub fn add<'a>(&mut self, config: &Arc<str>, jobs: impl Iterator<Item = &'a str>) {
        for job in jobs {
            let Some(configs_defining) = self.by_job.get_mut(job) else {
                let configs_defining = BTreeSet::from([config.clone()]);
                self.by_job.insert(job.to_owned(), configs_defining);
                continue;
            };
            configs_defining.insert(config.clone());
            if configs_defining.len() > 1 {
                self.contested.insert(job.to_owned());
            }
        }
    }

    /// Unregisters the jobs of a configuration.
    pub fn remove<'a>(&mut self, config: &str, jobs: impl Iterator<Item = &'a str>) {
        for job in jobs {
            let Some(configs_defining) = self.by_job.get_mut(job) else {
                continue;
            };
            configs_defining.remove(config);
            if configs_defining.len() < 2 {
                self.contested.remove(job);
            }
            if configs_defining.is_empty() {
                self.by_job.remove(job);
            }
        }
    }

    /// The names of the configurations that define `job`.
    pub fn holders(&self, job: &str) -> impl Iterator<Item = &Arc<str>> {
        self.by_job.get(job).into_iter().flatten()
    }

    /// The configurations that share a job name with another.
    pub(crate) fn conflicting_configs(&self) -> BTreeSet<Arc<str>> {
        let configs_defining = self.contested.iter().flat_map(|job| self.holders(job));
        configs_defining.cloned().collect()
    }
}

/// The changes between the previously known configurations and those stored now.
#[derive(Debug, PartialEq, Eq)]
pub struct Difference<'a> {
    /// Names of deleted configurations, sorted.
    pub gone: Vec<Arc<str>>,
    /// New or changed configurations, sorted by name.
    pub fresh: Vec<(&'a Arc<str>, &'a Arc<StoredConfig>)>,
}

/// Compares the two maps in one pass.
pub fn difference<'a, T>(
    known: &BTreeMap<Arc<str>, T>,
    stored: &'a BTreeMap<Arc<str>, Arc<StoredConfig>>,
    is_same: impl Fn(&T, &Arc<StoredConfig>) -> bool,
) -> Difference<'a> {
    let mut gone = Vec::new();
    let mut fresh = Vec::new();
    let mut known = known.iter().peekable();
    for (name, config) in stored {
        while let Some((before, _)) = known.next_if(|(before, _)| *before < name) {
            gone.push(before.clone());
        }
        let have = known.next_if(|(before, _)| *before == name);
        if !have.is_some_and(|(_, have)| is_same(have, config)) {
            fresh.push((name, config));
        }
    }
    gone.extend(known.map(|(name, _)| name.clone()));
    Difference { gone, fresh }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn name(index: u8) -> Arc<str> {
        format!("c{index}").into()
    }

    proptest! {
        #[test]
        fn claims_are_those_of_all_configurations(
            steps in prop::collection::vec(
                (0..5_u8, prop::collection::btree_set(0..4_u8, 0..3)),
                0..20,
            )
        ) {
            let mut claims = Claims::default();
            let mut all = BTreeMap::<u8, Vec<String>>::new();
            for (config, jobs) in steps {
                let jobs: Vec<String> = jobs.iter().map(|job| format!("j{job}")).collect();
                let before = all.insert(config, jobs.clone()).unwrap_or_default();
                claims.remove(&name(config), before.iter().map(String::as_str));
                claims.add(&name(config), jobs.iter().map(String::as_str));
            }
            let mut conflicting_configs = BTreeSet::new();
            for job in ["j0", "j1", "j2", "j3"] {
                let has = |jobs: &Vec<String>| jobs.iter().any(|name| name == job);
                let configs_defining = all.iter().filter(|(_, jobs)| has(jobs));
                let configs_defining: Vec<Arc<str>> =
                    configs_defining.map(|(config, _)| name(*config)).collect();
                prop_assert_eq!(
                    claims.holders(job).cloned().collect::<Vec<_>>(),
                    configs_defining.clone()
                );
                if configs_defining.len() > 1 {
                    conflicting_configs.extend(configs_defining);
                }
            }
            prop_assert_eq!(claims.conflicting_configs(), conflicting_configs);
        }

        #[test]
        fn a_difference_is_what_a_look_at_each_name_finds(
            known in prop::collection::btree_map(0..8_u8, 0..2_u64, 0..8),
            stored in prop::collection::btree_map(0..8_u8, 0..2_u64, 0..8),
        ) {
            let config = |(index, revision): (&u8, &u64)| {
                (name(*index), Arc::new(StoredConfig::new(&name(*index), "", *revision)))
            };
            let now: BTreeMap<Arc<str>, Arc<StoredConfig>> = stored.iter().map(config).collect();
            let before = known.iter().map(|(index, revision)| (name(*index), *revision)).collect();
            let found = difference(&before, &now, |known, stored| *known == stored.revision);
            let gone = known.keys().filter(|index| !stored.contains_key(index));
            let gone: Vec<Arc<str>> = gone.map(|index| name(*index)).collect();
            prop_assert_eq!(found.gone, gone);
            let is_fresh = |(index, revision): &(&u8, &u64)| known.get(index) != Some(revision);
            let fresh = stored.iter().filter(is_fresh);
            let fresh: Vec<Arc<str>> = fresh.map(|(index, _)| name(*index)).collect();
            let found = found.fresh.iter().map(|(name, _)| (*name).clone());
            prop_assert_eq!(found.collect::<Vec<_>>(), fresh);
        }
    }
}
