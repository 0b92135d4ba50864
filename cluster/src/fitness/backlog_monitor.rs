//! Counts a node's last reported backlog as lost if the node does not come back with its disk.
//!
//! A node with a backlog regularly tells a few peers, its *monitors*, how many samples it has not
//! sent. If the reports stop, the first monitor that is still running counts the samples of the
//! last report as lost. All times are monotonic.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// After this long without a report from a node, its monitor asks it which disk it has.
const OVERDUE_AFTER_MS: u64 = 12_000;
/// After this long without a report, a node that does not respond is taken to be gone for good.
const GONE_AFTER_MS: u64 = 300_000;

/// A node's report of its unsent samples, which it sends to the peers that monitor its backlog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    pub node: String,
    /// Identifies the node's disk: a random number that is kept in its storage folder.
    pub disk: u64,
    /// The unsent samples; 0 withdraws an earlier report.
    pub samples: u64,
    /// The monitors that take precedence over the recipient of this report. The recipient counts a
    /// loss only if none of them is running.
    pub before: Vec<String>,
}

/// What has become of a node that stopped reporting its backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeStatus {
    /// Nothing is lost: the node has given its WAL to a peer or sent all of it, or it runs a
    /// release that makes no reports.
    Settled,
    /// The node is running, with the disk that has this id.
    Runs(u64),
    /// The node does not respond.
    Silent,
}

/// Keeps the latest backlog report of each peer that this node monitors.
#[derive(Debug, Default)]
pub struct BacklogMonitor {
    /// The reports by node name and disk id, each with its time of arrival.
    reports: BTreeMap<(String, u64), (Backlog, u64)>,
}

impl BacklogMonitor {
    pub fn record(&mut self, backlog: Backlog, now_ms: u64) {
        let key = (backlog.node.clone(), backlog.disk);
        match backlog.samples {
            0 => self.reports.remove(&key),
            _ => self.reports.insert(key, (backlog, now_ms)),
        };
    }

    /// All reports, each with its age.
    #[doc(hidden)]
    pub fn reports(&self, now_ms: u64) -> impl Iterator<Item = (Backlog, u64)> {
        let all = self.reports.values();
        all.map(move |(backlog, at_ms)| (backlog.clone(), now_ms.saturating_sub(*at_ms)))
    }

    /// The reports that are so old that the caller must find out their nodes' [`NodeStatus`], each
    /// with its age.
    pub fn overdue(&self, now_ms: u64) -> Vec<(Backlog, u64)> {
        let all = self.reports(now_ms);
        all.filter(|(_, age_ms)| *age_ms >= OVERDUE_AFTER_MS)
            .collect()
    }

    /// Acts on the status of a node whose report is overdue. Returns the number of samples that
    /// this node must count as lost.
    pub fn conclude(
        &mut self,
        backlog: &Backlog,
        status: NodeStatus,
        is_running: impl Fn(&str) -> bool,
        now_ms: u64,
    ) -> u64 {
        let key = (backlog.node.clone(), backlog.disk);
        let age_ms = self
            .reports
            .get(&key)
            .map_or(0, |(_, at_ms)| now_ms - at_ms);
        let is_lost = match status {
            _ if age_ms < OVERDUE_AFTER_MS => return 0,
            NodeStatus::Silent if age_ms < GONE_AFTER_MS => return 0,
            NodeStatus::Silent => true,
            NodeStatus::Runs(disk) => disk != backlog.disk,
            NodeStatus::Settled => false,
        };
        self.reports.remove(&key);
        let is_first = !backlog.before.iter().any(|name| is_running(name));
        if is_lost && is_first {
            backlog.samples
        } else {
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the monitors a and b count together, if they learn of `fate` after `after_ms`.
    fn counted(last: u64, status: NodeStatus, after_ms: u64, running: &[&str]) -> u64 {
        let count = |name: &&str| {
            let mut monitor = BacklogMonitor::default();
            for samples in [5, last] {
                let node = "n".into();
                let before = Vec::from_iter((*name == "b").then(|| "a".into()));
                monitor.record(
                    Backlog {
                        node,
                        disk: 1,
                        samples,
                        before,
                    },
                    0,
                );
            }
            let overdue = monitor.overdue(after_ms);
            let twice = overdue.iter().chain(&overdue);
            let is_running = |name: &str| running.contains(&name);
            twice
                .map(|(backlog, _)| monitor.conclude(backlog, status, is_running, after_ms))
                .sum::<u64>()
        };
        running.iter().map(count).sum()
    }

    #[test]
    fn a_backlog_is_counted_once_and_only_if_its_disk_is_gone() {
        for running in [&["a", "b"][..], &["a"], &["b"]] {
            for (last, status, after_ms, lost) in [
                (9, NodeStatus::Silent, GONE_AFTER_MS, 9),
                (9, NodeStatus::Silent, GONE_AFTER_MS - 1, 0),
                (0, NodeStatus::Silent, GONE_AFTER_MS, 0),
                (9, NodeStatus::Runs(2), OVERDUE_AFTER_MS, 9),
                (9, NodeStatus::Runs(1), GONE_AFTER_MS, 0),
                (9, NodeStatus::Settled, GONE_AFTER_MS, 0),
            ] {
                assert_eq!(
                    counted(last, status, after_ms, running),
                    lost,
                    "{status:?} {running:?}"
                );
            }
        }
    }
}
