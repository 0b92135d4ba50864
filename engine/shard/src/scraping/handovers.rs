//! Holds the series that this shard inherits from other nodes and from before a restart, and queues
//! the series that it hands over to other nodes.

use crate::interface::{FromShard, HANDOVERS_PER_MESSAGE_MAX, ShardIndex};
use ringscrape_scrape::TargetState;
use ringscrape_wal::scrape::Scrape;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use tokio::sync::mpsc;

/// The series of targets that are moving to this shard or away from it.
pub(crate) struct Handovers {
    shard: ShardIndex,
    reports: mpsc::Sender<(ShardIndex, FromShard)>,
    /// Each target's last scrape from before a restart, by target key, kept until the target's
    /// first scrape.
    restored: HashMap<u64, Arc<Scrape>>,
    /// The series that targets' previous owners handed over, with their arrival times, by target
    /// key. Kept until the target's first scrape.
    pub(super) received: HashMap<u64, (Arc<Scrape>, u64)>,
    /// The last scrapes that this shard has handed over, by target key, each with the time of the
    /// target's next slot. If the target comes back before that time, no other node has scraped it.
    pub(super) sent: HashMap<u64, (Arc<Scrape>, i64)>,
    /// The targets that were removed after their handovers, and need staleness markers if the
    /// handovers fail. By key, each with the time of its next slot and the monotonic time of its
    /// removal.
    pub(super) awaiting_markers: HashMap<u64, (i64, u64)>,
    /// Keys of the targets that wait to be handed over, oldest first.
    pub(super) leaving: VecDeque<u64>,
    /// Last scrapes of departing targets, grouped by new owner, that wait for space in the control
    /// loop's mailbox.
    pub(super) outgoing: Vec<(Arc<str>, Vec<Arc<Scrape>>)>,
    /// Whether the control loop must still be told that this shard stalled for so long that other
    /// nodes may have taken its targets.
    pub(super) has_stalled: bool,
    /// Whether targets have moved to another node, so that their last samples should be sent soon.
    pub(super) needs_flush: bool,
}

impl Handovers {
    pub(super) fn new(shard: ShardIndex, reports: mpsc::Sender<(ShardIndex, FromShard)>) -> Self {
        Self {
            shard,
            reports,
            restored: HashMap::new(),
            received: HashMap::new(),
            sent: HashMap::new(),
            awaiting_markers: HashMap::new(),
            leaving: VecDeque::new(),
            outgoing: Vec::new(),
            has_stalled: false,
            needs_flush: false,
        }
    }

    /// Adds targets' last scrapes from before a restart.
    pub(super) fn add_restored(&mut self, restored: impl Iterator<Item = (u64, Arc<Scrape>)>) {
        self.restored.extend(restored);
    }

    /// The scrapes from before a restart that no target has used yet.
    pub(super) fn restored(&self) -> impl Iterator<Item = &Arc<Scrape>> {
        self.restored.values()
    }

    /// Drops the scrapes from before a restart that no target has used. Remote write receivers
    /// already treat their series as stale.
    pub(super) fn forget_restored(&mut self) {
        self.restored = HashMap::new();
    }

    /// The last scrape that a target's previous owner has handed over, unless that scrape failed.
    pub(crate) fn last_scrape(&self, key: u64) -> Option<&Arc<Scrape>> {
        let (scrape, _) = self.received.get(&key)?;
        let automatic = scrape.layout.runs.last().map_or(0, |run| run.to - run.from);
        let untracked = scrape.sides.as_ref().map_or(0, |sides| sides.skipped.len());
        (untracked + (automatic as usize) < scrape.layout.len as usize).then_some(scrape)
    }

    /// Restores a target's series before its first scrape. Returns whether they came from the
    /// target's previous owner rather than from the WAL.
    pub(super) fn restore(&mut self, state: &mut TargetState) -> bool {
        let key = state.target().key;
        match (self.restored.remove(&key), self.received.remove(&key)) {
            (Some(restored), Some((received, _)))
                if restored.timestamp_ms > received.timestamp_ms =>
            {
                state.restore(&restored);
                false
            }
            (_, Some((received, _))) => state.take_over(&received),
            (Some(restored), None) => {
                state.restore(&restored);
                false
            }
            (None, None) => false,
        }
    }

    /// An inherited scrape of a target that this shard has not scraped yet.
    pub(super) fn inherited(&self, key: u64) -> Option<&Arc<Scrape>> {
        let received = self.received.get(&key).map(|(scrape, _)| scrape);
        received.or_else(|| self.restored.get(&key))
    }

    /// Removes and returns the newest inherited scrape (from a previous owner or from before a
    /// restart) of a target that this shard never scraped.
    pub(super) fn take(&mut self, key: u64) -> Option<Arc<Scrape>> {
        let received = self.received.remove(&key).map(|(scrape, _)| scrape);
        let restored = self.restored.remove(&key);
        restored
            .into_iter()
            .chain(received)
            .max_by_key(|scrape| scrape.timestamp_ms)
    }

    /// Like `take`, for all targets.
    pub(super) fn take_all(&mut self) -> Vec<Arc<Scrape>> {
        let keys = Vec::from_iter(self.received.keys().chain(self.restored.keys()).copied());
        keys.into_iter().filter_map(|key| self.take(key)).collect()
    }

    pub(crate) fn push(&mut self, to: &Arc<str>, scrape: Arc<Scrape>) {
        match self.outgoing.iter_mut().find(|(node, _)| node == to) {
            Some((_, scrapes)) => scrapes.push(scrape),
            None => self.outgoing.push((to.clone(), vec![scrape])),
        }
    }

    /// Sends as many pending messages as fit into the control loop's mailbox.
    pub(crate) fn send(&mut self) {
        while self.has_stalled || !self.outgoing.is_empty() {
            let Ok(permit) = self.reports.try_reserve() else {
                return;
            };
            if std::mem::take(&mut self.has_stalled) {
                permit.send((self.shard, FromShard::Stalled));
            } else if let Some((to, mut scrapes)) = self.outgoing.pop() {
                let rest = scrapes.split_off(scrapes.len().min(HANDOVERS_PER_MESSAGE_MAX));
                if !rest.is_empty() {
                    self.outgoing.push((to.clone(), rest));
                }
                permit.send((self.shard, FromShard::HandOver { to, scrapes }));
            }
        }
    }

    /// Whether targets have moved to another node since the last call, so that their last samples
    /// should be sent soon.
    pub(crate) fn take_needs_flush(&mut self) -> bool {
        std::mem::take(&mut self.needs_flush)
    }

    /// Whether messages wait for space in the control loop's mailbox.
    pub(crate) fn is_waiting(&self) -> bool {
        self.has_stalled || !self.outgoing.is_empty()
    }
}
