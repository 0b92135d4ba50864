//! Takes targets out of the file's jobs while a monitor's job has the same ones, as
//! `kubernetes_monitors.yielding_jobs` asks.

use super::Jobs;
use super::job::Job;
use super::version::Version;
use ahash::AHashSet;
use ringscrape_config::Config;
use ringscrape_target::CompactTarget;
use std::collections::HashMap;

/// Which jobs yield to which.
#[derive(Default)]
pub(in crate::control) struct Yielding {
    /// For each yielding job, the namespaces to whose objects it yields; empty for all.
    jobs: HashMap<String, Vec<String>>,
    /// The namespace of the object behind each monitor's job.
    monitors: HashMap<String, String>,
}

impl Yielding {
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
        let jobs = entries.map(|one| (one.text("job").into(), one.texts("namespaces").into()));
        Self::of(jobs.collect(), monitors)
    }

    pub(super) fn of<'a>(
        jobs: HashMap<String, Vec<String>>,
        monitors: impl Iterator<Item = &'a str>,
    ) -> Self {
        let with_namespace = |job: &str| Some((job.into(), job.split('/').nth(1)?.into()));
        Self {
            jobs,
            monitors: monitors.filter_map(with_namespace).collect(),
        }
    }

    /// Whether the first job yields to the second.
    fn yields(&self, job: &str, other: &str) -> bool {
        let both = self.jobs.get(job).zip(self.monitors.get(other));
        job != other && both.is_some_and(|(all, one)| all.is_empty() || all.contains(one))
    }
}

/// A target's URL without the scheme: a port serves the same page whichever one a job tries.
fn page(target: &CompactTarget) -> [&str; 2] {
    let [_, address, rest] = target.url_pieces();
    [address, rest]
}

impl Jobs {
    /// Sets which jobs yield. That takes effect with the next call of [`Jobs::apply`].
    pub(in crate::control) fn set_yielding(&mut self, yielding: Yielding) {
        self.undecided.extend(self.yielding.jobs.keys().cloned());
        self.undecided.extend(yielding.jobs.keys().cloned());
        self.yielding = yielding;
    }

    /// Decides anew which targets the yielding jobs leave out, if the `touched` jobs may affect
    /// that. Returns the jobs that must be reconciled too.
    pub(super) fn yield_targets(&mut self, touched: &[usize]) -> Vec<usize> {
        let mut names = std::mem::take(&mut self.undecided);
        let is_affected = |job: &&String| {
            let mut others = touched.iter().map(|index| &self.jobs[*index].name);
            others.any(|other| other == *job || self.yielding.yields(job, other))
        };
        names.extend(self.yielding.jobs.keys().filter(is_affected).cloned());
        let mut changed = Vec::new();
        for name in names {
            let Some(&index) = self.index.get(&name) else {
                continue;
            };
            let keys = self.taken_keys(&self.jobs[index]);
            if self.jobs[index].leave_out(&keys) && !touched.contains(&index) {
                changed.push(index);
            }
        }
        changed
    }

    /// For each version of `job`, the keys of the targets that monitors have.
    fn taken_keys(&self, job: &Job) -> Vec<Vec<u64>> {
        let monitors = self.yielding.monitors.keys();
        let monitors = monitors.filter(|name| self.yielding.yields(&job.name, name));
        let mut taken = AHashSet::new();
        for index in monitors.filter_map(|name| self.index.get(name)) {
            if let Some(version) = self.jobs[*index].versions.last() {
                let targets = version.found.iter();
                // A monitor whose scrapes are bound to fail must not end series that work.
                let scraped = targets.filter(|target| version.forced_error(target).is_none());
                taken.extend(scraped.map(|target| page(target)));
            }
        }
        let keys_of = |version: &Version| {
            let targets = version.found.with_left_out();
            let targets = targets.filter(|target| taken.contains(&page(target)));
            targets.map(|target| target.key.0).collect()
        };
        job.versions.iter().map(keys_of).collect()
    }
}
