//! Keeps a node without a quorum from overtaking the backlogs of the majority.
//!
//! Such a node takes all targets over after a while. Its peers are more likely behind a partition
//! than dead, so after an outage they need time to send what they have.

use super::{Custody, OWN, Pending};
use crate::effects::{Reply, ShardQuestion};
use crate::fences::PATIENCE_MS;
use crate::marks::id_at;
use crate::protocol::Source;
use crate::receivers::{self, USUAL_LAG_MS};
use ringscrape_remote_write::internal::EVERY_TARGET;
use std::collections::{BTreeMap, BTreeSet};

/// How long the majority is waited for after the last sign of a backlog.
const WAIT_MS: u64 = 10 * 60_000;
/// Its samples for the receivers that work may be late too, while a log with a backlog is copied.
const WORKING_WAIT_MS: u64 = 3 * 60_000;

/// What a node knows of the peers that it has lost together with its quorum.
#[derive(Default)]
pub(super) struct Minority {
    is_isolated: bool,
    /// The nodes that it has declared dead without a quorum, and that have not answered since.
    pub(super) unheard: BTreeSet<String>,
    /// Until then they are waited for even without a sign of backlogs.
    patient_until_ms: u64,
    /// The endpoints and tenants for which they may have backlogs, and until when that counts.
    backlogs: BTreeMap<String, u64>,
}

impl Minority {
    /// Whether this silent node is probably still running.
    pub(super) fn doubts(&self, node: &str) -> bool {
        self.is_isolated || self.unheard.contains(node)
    }

    /// Notes that this node takes over from `node` without a quorum. The majority has held samples
    /// back for this node in turn, and may have had a restart before it could send them.
    pub(super) fn take_over_from(&mut self, node: &str, now_ms: u64) {
        self.unheard.insert(node.to_owned());
        self.patient_until_ms = now_ms + PATIENCE_MS;
    }

    pub(super) fn is_patient(&self, now_ms: u64) -> bool {
        now_ms < self.patient_until_ms()
    }

    /// Until then no silent holder is given up.
    pub(super) fn patient_until_ms(&self) -> u64 {
        if self.unheard.is_empty() {
            0
        } else {
            self.patient_until_ms
        }
    }

    pub(super) fn has_seen_backlogs(&self, now_ms: u64) -> bool {
        self.backlogs.values().any(|until_ms| now_ms < *until_ms)
    }

    /// Notes what is `behind` at present, and returns all that the majority may still lack.
    pub(super) fn lacking(&mut self, behind: Vec<String>, now_ms: u64) -> Vec<String> {
        self.backlogs.retain(|_, until_ms| now_ms < *until_ms);
        (self.backlogs).extend(behind.into_iter().map(|it| (it, now_ms + WAIT_MS)));
        self.backlogs.keys().cloned().collect()
    }
}

impl Custody {
    /// The receiver will refuse most of what both sides have scraped, and so much that requests are
    /// dropped whole. Newer samples must not be in those, so they wait for this node's own log.
    pub(super) fn end_minority(&mut self) {
        let has_taken_over = !std::mem::take(&mut self.minority.unheard).is_empty();
        if has_taken_over && !self.minority.backlogs.is_empty() {
            let (source, targets) = (Source::own_log_of(&self.me), self.by_shard(&[EVERY_TARGET]));
            let wait = self.new_wait(source, id_at(self.now.unix_ms), targets);
            self.close(&OWN, wait);
        }
    }

    /// A node whose samples are held back makes no requests, and now has no peer to ask. So what
    /// it knows of backlogs at this moment may be all that it learns.
    pub(super) fn set_isolated(&mut self, is_isolated: bool) {
        self.minority.is_isolated = is_isolated;
        if !is_isolated {
            return;
        }
        let before_ms = self.now.unix_ms - USUAL_LAG_MS;
        let question = ShardQuestion::Behind(before_ms);
        self.ask_shards(&OWN, question, Pending::Isolation(before_ms));
    }

    pub(super) fn note_backlogs_at_isolation(&mut self, before_ms: i64, reply: Reply) {
        let mut behind = self.lacking_since(before_ms);
        behind.extend(self.unreached.iter().cloned());
        if let Reply::ShardStates(shards) = reply {
            behind.extend(receivers::behind(&shards, true, self.now.unix_ms));
        }
        let until_ms = self.now.monotonic_ms + WORKING_WAIT_MS;
        let all = self.endpoints.iter().filter(|_| !behind.is_empty());
        self.minority.backlogs = all.map(|it| (it.identity.clone(), until_ms)).collect();
        self.minority.lacking(behind, self.now.monotonic_ms);
    }
}
