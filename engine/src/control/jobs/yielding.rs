//! Implements `kubernetes_monitors.yielding_jobs`. A job of the file *yields* to a monitor's job by
//! excluding the targets that both have, so that they are not scraped twice.

use super::Jobs;
use super::job::Job;
use super::version::JobSettingsVersion;
use ahash::AHashSet;
use ringscrape_config::Config;
use ringscrape_target::CompactTarget;
use std::collections::HashMap;

/// Which jobs of the file leave their targets to which monitors' jobs.
#[derive(Default)]
pub(in crate::control) struct YieldRules {
    /// For each yielding job, the namespaces of the monitors to which it yields; empty for all
    /// namespaces.
    namespaces_by_job: HashMap<String, Vec<String>>,
    /// The namespace of the object behind each monitor's job.
    namespace_by_monitor: HashMap<String, String>,
}

impl YieldRules {
    /// `monitors` are the names of the objects' jobs: `KIND/NAMESPACE/NAME`, perhaps with an index.
    pub(in crate::control) fn new<'a>(
        config: &Config,
        monitors: impl Iterator<Item = &'a str>,
    ) -> Self {
        let sources = config
            .kubernetes_monitors
            .iter()
            .flat_map(|job| &job.sd_configs);
        let entries = sources.flat_map(|source| source.settings.list("yielding_jobs"));
        let jobs = entries.map(|settings| {
            (
                settings.text("job").into(),
                settings.texts("namespaces").into(),
            )
        });
        Self::of(jobs.collect(), monitors)
    }

    pub(super) fn of<'a>(
        jobs: HashMap<String, Vec<String>>,
        monitors: impl Iterator<Item = &'a str>,
    ) -> Self {
        let with_namespace = |job: &str| Some((job.into(), job.split('/').nth(1)?.into()));
        Self {
            namespaces_by_job: jobs,
            namespace_by_monitor: monitors.filter_map(with_namespace).collect(),
        }
    }

    /// Whether the first job yields to the second.
    fn yields(&self, job: &str, other: &str) -> bool {
        let both = self
            .namespaces_by_job
            .get(job)
            .zip(self.namespace_by_monitor.get(other));
        job != other
            && both.is_some_and(|(allowed, namespace)| {
                allowed.is_empty() || allowed.contains(namespace)
            })
    }
}

/// A target's URL without the scheme, since a port serves the same page whichever scheme a job
/// tries.
fn page(target: &CompactTarget) -> [&str; 2] {
    let [_, address, rest] = target.url_pieces();
    [address, rest]
}

impl Jobs {
    /// Sets which jobs yield. That takes effect with the next call of [`Jobs::apply`].
    pub(in crate::control) fn set_yielding(&mut self, yielding: YieldRules) {
        self.yield_checks_due
            .extend(self.yielding.namespaces_by_job.keys().cloned());
        self.yield_checks_due
            .extend(yielding.namespaces_by_job.keys().cloned());
        self.yielding = yielding;
    }

    /// Recomputes which targets the yielding jobs exclude, if the `touched` jobs may affect that.
    /// Returns the further jobs that must be reconciled.
    pub(super) fn yield_targets(&mut self, touched: &[usize]) -> Vec<usize> {
        let mut names = std::mem::take(&mut self.yield_checks_due);
        let is_affected = |job: &&String| {
            let mut others = touched.iter().map(|index| &self.jobs[*index].name);
            others.any(|other| other == *job || self.yielding.yields(job, other))
        };
        names.extend(
            self.yielding
                .namespaces_by_job
                .keys()
                .filter(is_affected)
                .cloned(),
        );
        let mut changed = Vec::new();
        for name in names {
            let Some(&index) = self.index.get(&name) else {
                continue;
            };
            let keys = self.keys_taken_by_monitors(&self.jobs[index]);
            if self.jobs[index].exclude_targets(&keys) && !touched.contains(&index) {
                changed.push(index);
            }
        }
        changed
    }

    /// For each version of `job`, the keys of the targets that monitors have.
    fn keys_taken_by_monitors(&self, job: &Job) -> Vec<Vec<u64>> {
        let monitors = self.yielding.namespace_by_monitor.keys();
        let monitors = monitors.filter(|name| self.yielding.yields(&job.name, name));
        let mut taken = AHashSet::new();
        for index in monitors.filter_map(|name| self.index.get(name)) {
            if let Some(version) = self.jobs[*index].versions.last() {
                let targets = version.targets.iter();
                // Do not yield targets whose scrapes are forced to fail in the monitor's job, since
                // that would end working series.
                let scraped = targets.filter(|target| version.forced_error(target).is_none());
                taken.extend(scraped.map(|target| page(target)));
            }
        }
        let keys_of = |version: &JobSettingsVersion| {
            let targets = version.targets.iter_with_excluded();
            let targets = targets.filter(|target| taken.contains(&page(target)));
            targets.map(|target| target.key.0).collect()
        };
        job.versions.iter().map(keys_of).collect()
    }
}
