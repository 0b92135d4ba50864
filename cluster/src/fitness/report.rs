//! Defines the health report that a node gives to its peers.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A node's health report.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Whether the node takes a share of the targets.
    pub is_scraping: bool,
    /// Whether the node takes no targets because it is less healthy than its peers.
    pub is_unfit: bool,
    /// The results of the node's requests to each receiver, by endpoint identity.
    pub receivers: BTreeMap<String, ReceiverReport>,
    pub is_log_failing: bool,
    pub targets_up: u64,
    pub targets_down: u64,
    pub is_crash_looping: bool,
    /// The clustered jobs by id.
    pub jobs: BTreeMap<u64, JobReport>,
    /// For each group of jobs, whether it is left out of `jobs` because the requesting node has the
    /// same discovery results for it.
    pub omitted: Vec<bool>,
}

/// Nodes compare their jobs by one hash per group, and send only the groups that differ. Groups
/// have about this many jobs, so that one differing job causes few others to be sent.
const JOBS_PER_GROUP: usize = 16;
/// The most groups into which jobs are split. The hashes of more groups would increase the traffic
/// of a healthy cluster by over half.
const GROUPS_MAX: usize = 128;

/// The results of a node's direct requests to one receiver.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct ReceiverReport {
    /// The hash of the endpoint's settings.
    pub hash: u64,
    /// For how long every request has failed.
    pub failing_ms: Option<u64>,
    pub worked_ms_ago: Option<u64>,
}

/// What a node's discovery has found for one job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct JobReport {
    /// The hash of the job's settings.
    pub hash: u64,
    pub has_answered: bool,
    /// Whether a source of the job reports an error.
    pub is_failing: bool,
    /// Whether the node has given up its share of the job.
    pub is_given_up: bool,
    /// The number of targets before relabelling.
    pub discovered: u64,
    /// A digest of the targets after relabelling.
    pub digest: u64,
}

impl Report {
    /// Splits the jobs into groups and returns a hash of each. Nodes with the same discovery
    /// results for a group get the same hash.
    pub fn digests(&self) -> Vec<u64> {
        self.digests_of((self.jobs.len() / JOBS_PER_GROUP).clamp(1, GROUPS_MAX))
    }

    fn digests_of(&self, groups: usize) -> Vec<u64> {
        let mut digests = vec![0; groups];
        for (id, job) in &self.jobs {
            let flags = [job.has_answered, job.is_failing, job.is_given_up].map(u8::from);
            let numbers = [*id, job.hash, job.discovered, job.digest].map(u64::to_le_bytes);
            let seed = xxh3_64_with_seed(&flags, 0);
            digests[group_of(*id, groups)] ^= xxh3_64_with_seed(numbers.as_flattened(), seed);
        }
        digests
    }

    /// Leaves out each group of jobs whose hash matches the one in `digests`, because the
    /// requesting node has the same results for it.
    pub fn without_jobs_like(mut self, digests: &[u64]) -> Self {
        if !digests.is_empty() {
            let own = self.digests_of(digests.len());
            self.omitted = own.iter().zip(digests).map(|(a, b)| a == b).collect();
            self.jobs
                .retain(|id, _| !self.omitted[group_of(*id, digests.len())]);
        }
        self
    }

    /// Completes a peer's report: copies from `own`, this node's report, the jobs that the peer
    /// left out as identical.
    pub fn with_jobs_of(mut self, own: &Self) -> Self {
        let omitted = std::mem::take(&mut self.omitted);
        if !omitted.is_empty() {
            let same = own
                .jobs
                .iter()
                .filter(|(id, _)| omitted[group_of(**id, omitted.len())]);
            self.jobs.extend(same);
        }
        self
    }
}

fn group_of(id: u64, groups: usize) -> usize {
    (id % groups as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_groups_of_jobs_that_differ_are_sent() {
        let own = Report {
            jobs: (0..1_600).map(|id| (id, JobReport::default())).collect(),
            ..Report::default()
        };
        let mut peer = own.clone();
        peer.jobs.remove(&1);
        peer.jobs.entry(2).or_default().is_failing = true;
        let sent = peer.clone().without_jobs_like(&own.digests());
        assert_eq!(sent.jobs.len(), 2 * JOBS_PER_GROUP - 1);
        assert_eq!(sent.with_jobs_of(&own), peer);
    }
}
