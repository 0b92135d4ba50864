//! Lets a node scrape handed-over targets that its own discovery has not found.
//!
//! The previous owner lends the labels that it has discovered, and this node relabels them with its
//! own settings. Borrowed targets are kept apart from found ones, so that they neither hide late
//! discovery from the health checks, nor confirm to a peer that they exist.

use super::job::Job;
use super::target_room::{KNOWN_BYTES, SCRAPED_BYTES};
use super::{Change, Jobs};
use ringscrape_cluster::fitness::unclaimed::Loan;
use ringscrape_custody::Lent;
use ringscrape_model::labels::Labels;
use ringscrape_target::{CompactTarget, Discovered};
use std::collections::BTreeSet;

fn lent(job: &Job, target: &CompactTarget) -> Lent {
    let bare = Discovered {
        own: Labels::default(),
        group: Labels::default(),
        object: None,
    };
    let [all, defaults] = [target.discovered(), bare].map(|it| it.labels(&target.scrape_config));
    let own = (all.iter()).filter(|(name, value)| defaults.get(name) != *value);
    Lent {
        key: target.key.0,
        job: job.name.clone(),
        labels: (own.map(|(name, value)| (name.into(), value.into()))).collect(),
    }
}

impl Jobs {
    /// Those of the targets that this node has. Each is given by its key and `job` label.
    pub(in crate::control) fn lend(&self, targets: &[(u64, String)]) -> Vec<Lent> {
        let lend = |(job, (key, _)): (Option<&Job>, &(u64, String))| {
            let mut versions = job?.versions.iter().rev();
            Some(lent(job?, versions.find_map(|one| one.get(*key))?))
        };
        let all = self.jobs_of(targets).into_iter().zip(targets);
        all.filter_map(lend).collect()
    }

    /// Adds targets to the shared jobs whose settings give them the same keys, as far as they fit
    /// into `room_bytes`.
    pub(in crate::control) fn borrow(
        &mut self,
        lent: Vec<Lent>,
        mut room_bytes: u64,
        now_ms: i64,
    ) -> Vec<Change> {
        let mut touched = BTreeSet::new();
        for Lent { key, job, labels } in lent {
            if let Some(&index) = self.index.get(&job)
                && self.jobs[index].shared_version().is_some()
            {
                let labels = Labels::from_pairs(labels);
                let bytes = KNOWN_BYTES + SCRAPED_BYTES + labels.byte_len() as u64;
                let Some(left_bytes) = room_bytes.checked_sub(bytes) else {
                    break;
                };
                room_bytes = left_bytes;
                (self.jobs[index].borrowed).insert(key, labels);
                touched.insert(index);
            }
        }
        self.apply_borrowed(touched, now_ms)
    }

    /// Drops borrowed targets. Those that discovery has found meanwhile go on.
    pub(in crate::control) fn give_back(&mut self, keys: &[u64], now_ms: i64) -> Vec<Change> {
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
        (touched.iter()).for_each(|index| self.jobs[*index].build_borrowed());
        self.reconcile(&Vec::from_iter(touched), now_ms)
    }

    /// What has become of each of the targets, if it is borrowed.
    pub(in crate::control) fn loans(&self, targets: &[(u64, String)]) -> Vec<Option<Loan>> {
        let jobs = Vec::from_iter(self.jobs.iter().filter(|job| !job.borrowed.is_empty()));
        let loan = |(key, _): &(u64, String)| {
            let job = jobs.iter().find(|job| job.borrowed.contains_key(key))?;
            // A large job may not have been checked as far as this target.
            match job.sent.get(*key).is_some() || job.is_unfinished() {
                true => Some(Loan::Assigned),
                false => Some(Loan::Idle),
            }
        };
        targets.iter().map(loan).collect()
    }
}
