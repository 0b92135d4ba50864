//! An index from job names to the stored configurations that define them.
//!
//! It is kept between requests, so that only changed configurations are parsed again.

use super::Validate;
use ringscrape_service::claims::{Claims, difference};
use ringscrape_store::{Configs, StoredConfig};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maps job names to the configurations that define them.
#[derive(Debug, Default)]
pub(super) struct JobIndex {
    /// The validator with which the indexed configurations were parsed.
    validator: Option<Arc<dyn Validate>>,
    configs: BTreeMap<Arc<str>, IndexedConfig>,
    /// The configurations that define each job name. There can be several if two nodes stored them
    /// at the same time.
    claims: Claims,
}

#[derive(Debug)]
struct IndexedConfig {
    text: Arc<str>,
    /// The configuration's job names. Empty if the configuration is invalid, since it then runs
    /// nowhere.
    jobs: Vec<String>,
}

impl IndexedConfig {
    fn job_names(&self) -> impl Iterator<Item = &str> {
        self.jobs.iter().map(String::as_str)
    }
}

impl JobIndex {
    /// Brings the index up to date with the stored configurations.
    pub(super) fn update(&mut self, configs: &Configs, rules: &Arc<dyn Validate>) {
        let are_same = self
            .validator
            .as_ref()
            .is_some_and(|have| Arc::ptr_eq(have, rules));
        if !are_same {
            *self = Self {
                validator: Some(rules.clone()),
                ..Self::default()
            };
        }
        let is_same = |known: &IndexedConfig, stored: &Arc<StoredConfig>| known.text == stored.text;
        let found = difference(&self.configs, &configs.by_name, is_same);
        for name in &found.gone {
            self.remove(name);
        }
        for (name, stored) in found.fresh {
            self.remove(name);
            let known = IndexedConfig {
                text: stored.text.clone(),
                jobs: rules.jobs(name, &stored.text).unwrap_or_default(),
            };
            self.claims.add(name, known.job_names());
            self.configs.insert(name.clone(), known);
        }
    }

    fn remove(&mut self, name: &str) {
        if let Some(known) = self.configs.remove(name) {
            self.claims.remove(name, known.job_names());
        }
    }

    /// The names of the configurations that define `job`.
    pub(super) fn configs_defining(&self, job: &str) -> impl Iterator<Item = &Arc<str>> {
        self.claims.holders(job)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Lines, configs};
    use super::*;

    fn configs_defining(index: &JobIndex, job: &str) -> Vec<String> {
        index
            .configs_defining(job)
            .map(|name| name.to_string())
            .collect()
    }

    #[test]
    fn only_what_changed_is_read_again() {
        let lines = Arc::new(Lines::default());
        let rules: Arc<dyn Validate> = lines.clone();
        let mut index = JobIndex::default();
        let mut stored = configs(&[("a", "x\ny"), ("b", "z")]);
        index.update(&stored, &rules);
        assert_eq!(
            (configs_defining(&index, "y"), lines.asked()),
            (vec!["a".to_owned()], 2)
        );
        index.update(&stored, &rules);
        assert_eq!(lines.asked(), 2);

        let changed = configs(&[("a", "x\nz")]).by_name.remove("a").unwrap();
        stored.by_name.insert("a".into(), changed);
        index.update(&stored, &rules);
        assert_eq!(
            (configs_defining(&index, "z"), lines.asked()),
            (vec!["a".into(), "b".into()], 3)
        );
        assert!(configs_defining(&index, "y").is_empty());
        stored.by_name.remove("b");
        index.update(&stored, &rules);
        assert_eq!(configs_defining(&index, "z"), ["a"]);

        let other: Arc<dyn Validate> = Arc::new(Lines::default());
        index.update(&stored, &other);
        assert_eq!(
            configs_defining(&index, "x"),
            ["a"],
            "other rules read all anew"
        );
    }

    #[test]
    fn what_the_rules_refuse_has_no_jobs() {
        let rules: Arc<dyn Validate> = Arc::new(Lines::default());
        let mut index = JobIndex::default();
        index.update(&configs(&[("a", "x\nbad")]), &rules);
        assert!(configs_defining(&index, "x").is_empty());
    }
}
