//! Lets a node scrape handed-over targets that its own discovery has not found.
//!
//! The previous owner *lends* the labels that it has discovered, and this node relabels them with
//! its own settings. Such *borrowed* targets are kept apart from discovered ones, so that they
//! neither hide a slow discovery from the health checks, nor confirm to a peer that the targets
//! exist.

use super::job::Job;
use super::target_capacity::{DISCOVERED_TARGET_BYTES, SCRAPED_TARGET_BYTES};
use super::{Change, Jobs};
use ringscrape_cluster::fitness::unclaimed::BorrowState;
use ringscrape_custody::LentTarget;
use ringscrape_model::labels::Labels;
use ringscrape_target::{CompactTarget, Discovered};
use std::collections::BTreeSet;

fn lent(job: &Job, target: &CompactTarget) -> LentTarget {
    let bare = Discovered {
        own: Labels::default(),
        group: Labels::default(),
        object: None,
    };
    let [all, defaults] =
        [target.discovered(), bare].map(|discovered| discovered.labels(&target.scrape_config));
    let own = all
        .iter()
        .filter(|(name, value)| defaults.get(name) != *value);
    LentTarget {
        key: target.key.0,
        job: job.name.clone(),
        labels: own
            .map(|(name, value)| (name.into(), value.into()))
            .collect(),
    }
}

impl Jobs {
    /// Returns the discovered labels of those `targets` that this node has, so that a peer can
    /// scrape them. Each target is given by its key and `job` label.
    pub(in crate::control) fn lend(&self, targets: &[(u64, String)]) -> Vec<LentTarget> {
        let lend = |(job, (key, _)): (Option<&Job>, &(u64, String))| {
            let mut versions = job?.versions.iter().rev();
            Some(lent(job?, versions.find_map(|version| version.get(*key))?))
        };
        let all = self.jobs_of(targets).into_iter().zip(targets);
        all.filter_map(lend).collect()
    }

    /// Adds the targets that a peer has lent to their clustered jobs, as far as they fit into
    /// `free_bytes`. A target is only kept if this node's settings give it the same key.
    pub(in crate::control) fn add_borrowed(
        &mut self,
        lent: Vec<LentTarget>,
        mut free_bytes: u64,
        now_ms: i64,
    ) -> Vec<Change> {
        let mut touched = BTreeSet::new();
        for LentTarget { key, job, labels } in lent {
            if let Some(&index) = self.index.get(&job)
                && self.jobs[index].announced_version().is_some()
            {
                let labels = Labels::from_pairs(labels);
                let bytes =
                    DISCOVERED_TARGET_BYTES + SCRAPED_TARGET_BYTES + labels.byte_len() as u64;
                let Some(left_bytes) = free_bytes.checked_sub(bytes) else {
                    break;
                };
                free_bytes = left_bytes;
                self.jobs[index].borrowed.insert(key, labels);
                touched.insert(index);
            }
        }
        self.apply_borrowed(touched, now_ms)
    }

    /// Drops borrowed targets. Those that discovery has found meanwhile are still scraped.
    pub(in crate::control) fn drop_borrowed(&mut self, keys: &[u64], now_ms: i64) -> Vec<Change> {
        let mut touched = BTreeSet::new();
        let all = self.jobs.iter_mut().enumerate();
        for (index, job) in all.filter(|(_, job)| !job.borrowed.is_empty()) {
            for key in keys {
                touched.extend(job.borrowed.remove(key).map(|_| index));
            }
        }
        self.apply_borrowed(touched, now_ms)
    }

    fn apply_borrowed(&mut self, touched: BTreeSet<usize>, now_ms: i64) -> Vec<Change> {
        touched
            .iter()
            .for_each(|index| self.jobs[*index].build_borrowed());
        self.reconcile(&Vec::from_iter(touched), now_ms)
    }

    /// For each target, whether it is assigned to this node or idle; `None` if it is not borrowed.
    pub(in crate::control) fn loan_states(
        &self,
        targets: &[(u64, String)],
    ) -> Vec<Option<BorrowState>> {
        let jobs = Vec::from_iter(self.jobs.iter().filter(|job| !job.borrowed.is_empty()));
        let loan = |(key, _): &(u64, String)| {
            let job = jobs.iter().find(|job| job.borrowed.contains_key(key))?;
            // Count the target as assigned if a large job's check may not have reached it yet.
            match job.assignments.get(*key).is_some() || job.has_unchecked_targets() {
                true => Some(BorrowState::Assigned),
                false => Some(BorrowState::Idle),
            }
        };
        targets.iter().map(loan).collect()
    }
}
