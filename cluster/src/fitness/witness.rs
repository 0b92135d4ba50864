//! Counts the backlog that a node last reported, if it does not come back with its disk.
//!
//! A node that is behind tells a few peers, its witnesses, how much it has not sent. If its reports
//! cease, the first witness that still runs counts the last one. All times are monotonic.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// After this long without a report, the node is asked which disk it has.
const SILENT_MS: u64 = 12_000;
/// After this long, it is taken to be gone for good.
const GONE_MS: u64 = 300_000;

/// What a node tells a witness.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    pub node: String,
    /// A random number that is kept in the node's storage folder.
    pub disk: u64,
    /// The unsent samples; 0 withdraws an earlier report.
    pub samples: u64,
    /// The witnesses that come before this one.
    pub before: Vec<String>,
}

/// What is known of a node whose reports have ceased.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// It has given its log to a peer or sent all of it, or its release makes no reports.
    Settled,
    /// It runs with this disk.
    Runs(u64),
    /// It does not answer.
    Silent,
}

/// The reports that this node has been given.
#[derive(Debug, Default)]
pub struct Witness {
    /// By node and disk, each with its time.
    reports: BTreeMap<(String, u64), (Backlog, u64)>,
}

impl Witness {
    pub fn hear(&mut self, backlog: Backlog, now_ms: u64) {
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

    /// The reports whose nodes' [`Fate`] is to be found out, each with its age.
    pub fn overdue(&self, now_ms: u64) -> Vec<(Backlog, u64)> {
        let all = self.reports(now_ms);
        all.filter(|(_, age_ms)| *age_ms >= SILENT_MS).collect()
    }

    /// Acts on the fate of an overdue report. Returns the samples that this node must count as
    /// lost.
    pub fn conclude(
        &mut self,
        (backlog, fate): (&Backlog, Fate),
        is_running: impl Fn(&str) -> bool,
        now_ms: u64,
    ) -> u64 {
        let key = (backlog.node.clone(), backlog.disk);
        let age_ms = self
            .reports
            .get(&key)
            .map_or(0, |(_, at_ms)| now_ms - at_ms);
        let is_lost = match fate {
            _ if age_ms < SILENT_MS => return 0,
            Fate::Silent if age_ms < GONE_MS => return 0,
            Fate::Silent => true,
            Fate::Runs(disk) => disk != backlog.disk,
            Fate::Settled => false,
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

    /// What the witnesses a and b count together, if they learn of `fate` after `after_ms`.
    fn counted(last: u64, fate: Fate, after_ms: u64, running: &[&str]) -> u64 {
        let count = |name: &&str| {
            let mut witness = Witness::default();
            for samples in [5, last] {
                let (node, before) = (
                    "n".into(),
                    Vec::from_iter((*name == "b").then(|| "a".into())),
                );
                witness.hear(
                    Backlog {
                        node,
                        disk: 1,
                        samples,
                        before,
                    },
                    0,
                );
            }
            let overdue = witness.overdue(after_ms);
            let twice = overdue.iter().chain(&overdue);
            let is_running = |name: &str| running.contains(&name);
            twice
                .map(|(one, _)| witness.conclude((one, fate), is_running, after_ms))
                .sum::<u64>()
        };
        running.iter().map(count).sum()
    }

    #[test]
    fn a_backlog_is_counted_once_and_only_if_its_disk_is_gone() {
        for running in [&["a", "b"][..], &["a"], &["b"]] {
            for (last, fate, after_ms, lost) in [
                (9, Fate::Silent, GONE_MS, 9),
                (9, Fate::Silent, GONE_MS - 1, 0),
                (0, Fate::Silent, GONE_MS, 0),
                (9, Fate::Runs(2), SILENT_MS, 9),
                (9, Fate::Runs(1), GONE_MS, 0),
                (9, Fate::Settled, GONE_MS, 0),
            ] {
                assert_eq!(
                    counted(last, fate, after_ms, running),
                    lost,
                    "{fate:?} {running:?}"
                );
            }
        }
    }
}
