//! Decides which of the scrape configurations in the shared store run, and records why the others
//! do not.
//!
//! Only configurations whose text changed are parsed again, and unchanged jobs keep their `Arc`s.

use super::claims::{Claims, difference};
use super::instance::{Instance, InstanceRules};
use super::reader::{Read, Reader};
use ringscrape_store::{Configs, StoredConfig};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// All stored configurations, parsed according to this node's rules.
#[derive(Debug)]
pub struct Catalog {
    reader: Arc<Reader>,
    revision: u64,
    known: BTreeMap<Arc<str>, CatalogEntry>,
    /// The job names of all valid configurations.
    job_names: Claims,
    /// Configurations that do not run because another configuration already uses one of their job
    /// names.
    conflicting: BTreeSet<Arc<str>>,
}

/// One stored configuration.
#[derive(Debug, Clone)]
pub struct CatalogEntry {
    /// The text and its revision.
    pub stored: Arc<StoredConfig>,
    /// The parsed configuration, or its errors.
    pub read: Read,
    /// The job name conflict that keeps this valid configuration from running, if any.
    pub conflict: Option<String>,
}

impl CatalogEntry {
    /// The parsed configuration, unless it is invalid or lost a conflict over a job name.
    pub fn running(&self) -> Option<&Arc<Instance>> {
        match (&self.read, &self.conflict) {
            (Ok(instance), None) => Some(instance),
            _ => None,
        }
    }

    /// The reasons why the configuration does not run; empty if it runs.
    pub fn refusals(&self) -> Vec<String> {
        let errors = self.read.as_ref().err().map_or(&[][..], |errors| errors);
        errors.iter().chain(&self.conflict).cloned().collect()
    }

    /// The names of its jobs, whether they run or not.
    fn job_names(&self) -> impl Iterator<Item = &str> {
        self.read.iter().flat_map(|instance| instance.job_names())
    }
}

impl Catalog {
    /// Creates an empty catalog.
    pub fn new(rules: InstanceRules) -> Self {
        Self {
            reader: Arc::new(Reader::new(rules)),
            revision: 0,
            known: BTreeMap::new(),
            job_names: Claims::default(),
            conflicting: BTreeSet::new(),
        }
    }

    /// The parser for the current rules. The `Arc` changes only when the rules do.
    pub fn reader(&self) -> &Arc<Reader> {
        &self.reader
    }

    /// The store revision that was last applied.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// All stored configurations, by name.
    pub fn known(&self) -> &BTreeMap<Arc<str>, CatalogEntry> {
        &self.known
    }

    /// Switches to another parser and, if its rules differ, parses everything again.
    pub fn set_reader(&mut self, reader: Arc<Reader>) {
        if self.reader.rules() == reader.rules() {
            return;
        }
        self.reader = reader;
        self.job_names = Claims::default();
        for (name, known) in &mut self.known {
            let read = self.reader.take(name, &known.stored.text);
            known.read = reuse_if_equal(&known.read, read);
            self.job_names.add(name, known.job_names());
        }
        self.resolve_conflicts();
    }

    /// Updates the catalog to match `configs`. Returns the names of configurations that were added,
    /// changed or removed, or that started or stopped running.
    pub fn take(&mut self, configs: &Configs) -> Vec<Arc<str>> {
        self.revision = configs.revision;
        let is_same = |known: &CatalogEntry, stored: &_| Arc::ptr_eq(&known.stored, stored);
        let found = difference(&self.known, &configs.by_name, is_same);
        let mut changed = found.gone;
        for name in &changed {
            self.reader.forget(name);
            if let Some(known) = self.known.remove(name) {
                self.job_names.remove(name, known.job_names());
            }
        }
        for (name, stored) in found.fresh {
            if let Some(known) = self.known.get_mut(name) {
                let is_same_text = known.stored.text == stored.text;
                known.stored = stored.clone();
                if is_same_text {
                    continue;
                }
                self.job_names.remove(name, known.job_names());
                known.read = self.reader.take(name, &stored.text);
                self.job_names.add(name, known.job_names());
            } else {
                let known = CatalogEntry {
                    stored: stored.clone(),
                    read: self.reader.take(name, &stored.text),
                    conflict: None,
                };
                self.job_names.add(name, known.job_names());
                self.known.insert(name.clone(), known);
            }
            changed.push(name.clone());
        }
        changed.extend(self.resolve_conflicts());
        changed.sort_unstable();
        changed.dedup();
        changed
    }

    /// Decides conflicts over job names again, and returns the configurations whose outcome
    /// changed.
    fn resolve_conflicts(&mut self) -> Vec<Arc<str>> {
        let contenders = self.job_names.conflicting_configs();
        let contenders = contenders.iter();
        let conflicts = conflicts(contenders.filter_map(|name| self.known.get_key_value(name)));
        let before = std::mem::take(&mut self.conflicting);
        self.conflicting = conflicts.keys().cloned().collect();
        let mut changed = Vec::new();
        for name in before.union(&self.conflicting) {
            let Some(known) = self.known.get_mut(name) else {
                continue;
            };
            let conflict = conflicts.get(name).cloned();
            if conflict.is_some() != known.conflict.is_some() {
                changed.push(name.clone());
            }
            known.conflict = conflict;
        }
        changed
    }
}

/// Returns the configurations that lose a job name conflict, with the reason. The lower revision
/// wins, then the lower name, so all nodes reach the same result.
fn conflicts<'a>(
    all: impl Iterator<Item = (&'a Arc<str>, &'a CatalogEntry)>,
) -> HashMap<Arc<str>, String> {
    let readable = all.filter_map(|(name, known)| {
        let instance = known.read.as_ref().ok()?;
        Some((known.stored.revision, name, instance))
    });
    let mut in_order: Vec<(u64, &Arc<str>, &Arc<Instance>)> = readable.collect();
    in_order.sort_unstable_by(|a, b| (a.0, a.1).cmp(&(b.0, b.1)));
    let mut holders = HashMap::<&str, &Arc<str>>::with_capacity(in_order.len());
    let mut conflicts = HashMap::new();
    for (_, name, instance) in in_order {
        let taken = instance
            .job_names()
            .find_map(|job| holders.get(job).map(|holder| (job, *holder)));
        if let Some((job, holder)) = taken {
            let reason =
                format!("job name {job:?} is taken by the stored configuration {holder:?}");
            conflicts.insert(name.clone(), reason);
            continue;
        }
        holders.extend(instance.job_names().map(|job| (job, name)));
    }
    conflicts
}

/// Returns `before` if it equals the newly parsed `fresh`, so that the configuration's jobs are not
/// restarted. Otherwise returns `fresh`.
fn reuse_if_equal(before: &Read, parsed: Read) -> Read {
    match *before == parsed {
        true => before.clone(),
        false => parsed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use ringscrape_config::Config;
    use ringscrape_config::scraping_service::ServiceSettings;
    use std::path::Path;

    fn rules(file: &str) -> InstanceRules {
        let text = format!(
            "scraping_service: {{enabled: true, kvstore: {{store: local}}}}\nscrape_configs: {file}"
        );
        let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
        let settings: &ServiceSettings = config.scraping_service.as_ref().unwrap();
        InstanceRules::new(&config, settings, BTreeMap::new())
    }

    fn text(jobs: &[&str]) -> String {
        let jobs: Vec<String> = jobs
            .iter()
            .map(|job| format!("{{job_name: {job}}}"))
            .collect();
        format!("scrape_configs: [{}]", jobs.join(", "))
    }

    fn configs(stored: &[(&str, u64, String)]) -> Configs {
        let config = |(name, at, text): &(&str, u64, String)| StoredConfig::new(name, text, *at);
        let revision = stored.iter().map(|config| config.1).max().unwrap_or(0);
        Configs::new(revision, stored.iter().map(config).collect())
    }

    fn names(all: &[Arc<str>]) -> Vec<&str> {
        all.iter().map(|name| &**name).collect()
    }

    #[test]
    fn only_what_changed_is_read_again() {
        let mut catalog = Catalog::new(rules("[]"));
        let a = ("a", 1, text(&["j"]));
        let first = configs(&[a.clone(), ("b", 2, text(&["k"]))]);
        assert_eq!(names(&catalog.take(&first)), ["a", "b"]);
        assert!(catalog.take(&first).is_empty());
        let jobs = |catalog: &Catalog, name: &str| catalog.known()[name].running().cloned();
        let before = jobs(&catalog, "a").unwrap();
        // As if re-read from the store: equal texts in different `Arc`s.
        let second = configs(&[a.clone(), ("c", 3, text(&["l"]))]);
        assert_eq!(names(&catalog.take(&second)), ["b", "c"]);
        assert!(Arc::ptr_eq(&before, &jobs(&catalog, "a").unwrap()));
        assert!(!catalog.known().contains_key("b"));
        catalog.set_reader(Arc::new(Reader::new(rules("[{job_name: x}]"))));
        assert!(Arc::ptr_eq(&before, &jobs(&catalog, "a").unwrap()));
        catalog.set_reader(Arc::new(Reader::new(rules("[{job_name: j}]"))));
        let refusals = catalog.known()["a"].refusals();
        assert!(refusals[0].contains("the node's file"), "{refusals:?}");
    }

    #[test]
    fn a_job_name_is_kept_by_who_came_first_and_freed_when_that_goes() {
        let mut catalog = Catalog::new(rules("[]"));
        let b = ("b", 1, text(&["j"]));
        let a = ("a", 2, text(&["j", "k"]));
        let c = ("c", 3, text(&["k"]));
        catalog.take(&configs(&[a.clone(), b, c.clone()]));
        let runs = |catalog: &Catalog| -> Vec<String> {
            let known = catalog.known().iter();
            let running = known.filter(|(_, known)| known.running().is_some());
            running.map(|(name, _)| name.to_string()).collect()
        };
        assert_eq!(runs(&catalog), ["b", "c"], "what is refused holds no name");
        let refusals = catalog.known()["a"].refusals();
        assert_eq!(
            refusals,
            ["job name \"j\" is taken by the stored configuration \"b\""]
        );
        assert_eq!(names(&catalog.take(&configs(&[a, c]))), ["a", "b", "c"]);
        assert_eq!(runs(&catalog), ["a"]);
    }

    proptest! {
        /// The result does not depend on the order of changes, and no job runs twice.
        #[test]
        fn what_runs_is_a_function_of_what_is_stored(
            steps in prop::collection::vec(
                (0..4_usize, prop::collection::vec(0..5_usize, 0..3), any::<bool>()),
                1..12,
            )
        ) {
            let mut stored = BTreeMap::<&str, (u64, String)>::new();
            let mut catalog = Catalog::new(rules("[]"));
            let mut before = BTreeMap::<Arc<str>, (u64, Vec<String>)>::new();
            for (revision, (name, jobs, is_good)) in steps.into_iter().enumerate() {
                let name = ["a", "b", "c", "d"][name];
                let mut jobs: Vec<&str> = jobs.iter().map(|n| ["p", "q", "r", "s", "t"][*n]).collect();
                jobs.dedup();
                let revision = revision as u64 + 1;
                match (jobs.is_empty(), is_good) {
                    (true, true) => stored.remove(name),
                    (true, false) => stored.insert(name, (revision, "bad: 1".to_owned())),
                    (false, _) => stored.insert(name, (revision, text(&jobs))),
                };
                let all: Vec<_> = stored.iter().map(|(n, (r, t))| (*n, *r, t.clone())).collect();
                let state = configs(&all);
                let changed = catalog.take(&state);
                let refused = conflicts(catalog.known().iter());
                let mut taken = BTreeSet::new();
                for (name, known) in catalog.known() {
                    prop_assert_eq!(known.conflict.as_ref(), refused.get(name));
                    for job in known.running().iter().flat_map(|instance| instance.job_names()) {
                        prop_assert!(taken.insert(job.to_owned()));
                    }
                }
                prop_assert_eq!(catalog.known().len(), stored.len());
                // Every changed configuration is reported.
                let now: BTreeMap<Arc<str>, (u64, Vec<String>)> = catalog
                    .known()
                    .iter()
                    .map(|(name, known)| {
                        let running = known.running().into_iter();
                        let jobs =
                            running.flat_map(|instance| instance.job_names().map(str::to_owned));
                        (name.clone(), (u64::from(known.read.is_ok()), jobs.collect()))
                    })
                    .collect();
                for name in before.keys().chain(now.keys()) {
                    if before.get(name) != now.get(name) {
                        prop_assert!(changed.contains(name), "{name} of {changed:?}");
                    }
                }
                before = now;
            }
        }
    }
}
