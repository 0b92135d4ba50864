//! Closes fences: for handovers, and at a node's start.

use super::{AfterSave, Custody, OWN_WAL, Pending, WalDependency, close_fence_request};
use crate::arrivals::{RECENT_WINDOW_MS, RecentPeers};
use crate::effects::{Effect, FenceOpening, Reply, Ticket};
use crate::fences::{
    CLOCK_SKEW_MS_MAX, CRASH_WAIT_MS, FenceWait, STARTUP_GRACE_MS, TargetsByShard, group_by_shard,
};
use crate::marks::{awaited_numbers_below, fence_id_at, fence_time_ms, restart_fence_id};
use crate::protocol::{WalId, WalLocation};
use ringscrape_cluster::{Now, View};
use ringscrape_remote_write::internal::EVERY_TARGET;
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A handover is confirmed after this time even if its fence is not saved yet, because a hanging
/// disk must not keep the previous owner from leaving.
const SAVE_MS_MAX: u64 = 3_000;
/// How long two nodes may take to agree on the owners after a crash.
const DISAGREEMENT_MS_MAX: u64 = 1_500;

impl Custody {
    /// Makes all new samples wait for what `peers` have written to their WALs so far. If those
    /// peers have restarted too, this node gets their targets without a handover.
    pub(super) fn wait_for_previous_peers(&mut self, peers: &RecentPeers) {
        let id = restart_fence_id(self.now.unix_ms);
        let targets = self.group_by_shard(&[EVERY_TARGET]);
        let mut waits = Vec::new();
        for (peer, ago_ms) in peers {
            let mut wait = self.new_wait(WalLocation::own_wal_of(peer), id, targets.clone());
            wait.assume_crashed_ago(*ago_ms, self.now);
            wait.extend_for_startup(self.now);
            waits.push(wait);
        }
        self.close_fence_with_waits(&OWN_WAL, waits, AfterSave::Nothing);
    }

    /// Shortens the waits for the previous run's peers that have left, if this node returns to a
    /// cluster that kept running. The current owners of those peers' targets have already waited
    /// for them.
    pub(super) fn shorten_restart_waits(&mut self, view: &View, now: Now) {
        let since_ms = now.unix_ms.saturating_sub_unsigned(CRASH_WAIT_MS);
        let is_running = view
            .members()
            .iter()
            .any(|active| active.stage.from_ms < since_ms);
        if is_running && view.index_of(&self.node_name).is_none() {
            let id = restart_fence_id(self.started.unix_ms);
            let own = self
                .own_wal_mut()
                .waits
                .iter_mut()
                .filter(|wait| wait.id == id);
            let mut shortened = Vec::new();
            for wait in own.filter(|wait| view.index_of(&wait.awaited_wal.node).is_none()) {
                let until_ms = wait.closed_ms + STARTUP_GRACE_MS;
                if std::mem::replace(&mut wait.crash_wait_until_ms, until_ms) != until_ms {
                    shortened.push(wait.awaited_wal.node.clone());
                }
            }
            shortened.iter().for_each(|node| self.watch_soon(node));
        }
    }

    /// Makes all new samples wait for the WALs that this node has adopted. Without a cluster, it
    /// gets the targets of those WALs without a handover. The effects must reach its shards before
    /// the targets do.
    pub fn wait_for_adopted_wals(&mut self, now: Now) {
        self.now = now;
        for wal in Vec::from_iter(self.wals.keys().filter(|id| **id != OWN_WAL).cloned()) {
            let node = self.node_name.clone();
            let targets = self.group_by_shard(&[EVERY_TARGET]);
            let wait = self.new_wait(
                WalLocation { node, log: wal },
                fence_id_at(now.unix_ms),
                targets,
            );
            self.close_fence(&OWN_WAL, wait);
        }
    }

    /// Closes a fence that makes handed-over targets wait for the given WAL. `last_scrapes` has
    /// each target's key and the time of its last scrape. The returned ticket is finished when the
    /// handover may be confirmed, which is once the fence is saved, unless the disk fails or hangs.
    pub(super) fn close_handover_fence(
        &mut self,
        source: WalLocation,
        last_scrapes: &[(u64, i64)],
        now: Now,
    ) -> Ticket {
        self.now = now;
        let keys = &Vec::from_iter(last_scrapes.iter().map(|(key, _)| *key));
        let last_ms = last_scrapes
            .iter()
            .fold(0, |latest_ms, &(_, scraped_ms)| scraped_ms.max(latest_ms));
        // The new fence must be later than the previous owner's fences for these targets, even if
        // that node's clock is ahead.
        let at_ms = last_ms
            .saturating_add(1)
            .clamp(now.unix_ms, now.unix_ms + CLOCK_SKEW_MS_MAX);
        self.hold_overlapping_takeover(&source, fence_id_at(at_ms), keys, last_ms);
        let holder_waits = self.own_wal_mut().waits.for_wal_mut(&source).iter_mut();
        holder_waits.for_each(|wait| wait.distrust_until_ms = 0);
        let ticket = self.new_ticket();
        let targets = self.group_by_shard(keys);
        let wait = self.new_wait(source, fence_id_at(at_ms), targets);
        self.unconfirmed_handovers
            .insert(ticket, now.monotonic_ms + SAVE_MS_MAX);
        let confirm = AfterSave::ConfirmHandover(ticket, wait.number);
        self.close_fence_with_waits(&OWN_WAL, vec![wait], confirm);
        for &(key, scraped_ms) in last_scrapes {
            self.arrivals.record_handover(key, scraped_ms, now.unix_ms);
        }
        // The handover makes recent precautionary waits needless. An older one is from an earlier
        // time at which this node owned the targets, which this handover does not cover.
        let is_recent = |wait: &&FenceWait| {
            wait.is_guess() && last_ms < wait.closed_unix_ms() + CLOCK_SKEW_MS_MAX
        };
        let guesses = self.wals[&OWN_WAL].waits.iter().filter(is_recent);
        let needless =
            guesses.filter(|wait| wait.keys().all(|key| self.arrivals.is_handed_over(key)));
        let needless = needless.map(|wait| (wait.awaited_wal.clone(), wait.serial));
        for (source, serial) in Vec::from_iter(needless) {
            let dependency = WalDependency {
                wal: OWN_WAL,
                awaited_wal: source,
            };
            self.open_waits(
                &dependency,
                |wait| wait.serial == serial,
                &FenceOpening::Full,
            );
        }
        ticket
    }

    /// Handles a handover of targets that this node has just taken over from a crashed node as
    /// well. Two nodes may do so until they agree. The one that gives way may have made up for a
    /// missed slot, so its samples must also precede those that this node has written since its
    /// takeover.
    fn hold_overlapping_takeover(
        &mut self,
        source: &WalLocation,
        id: u64,
        keys: &[u64],
        last_ms: i64,
    ) {
        let is_overlap = |wait: &&FenceWait| {
            // The age is taken from the fence's id, because a fence that was closed just now may be
            // placed at a far older point.
            let age_ms = self.now.unix_ms.abs_diff(wait.closed_unix_ms());
            let is_new = age_ms < DISAGREEMENT_MS_MAX && wait.closed_unix_ms() <= last_ms;
            is_new && (wait.is_guess() || wait.holder_state.has_crashed())
        };
        let overlaps = self.wals[&OWN_WAL].waits.iter().filter(is_overlap);
        // A fence may have a wait for each WAL of the cluster, all with the same targets.
        let fences = BTreeMap::from_iter(overlaps.map(|wait| (wait.number, wait)));
        let overlaps = fences
            .into_values()
            .map(|wait| (wait.positions.clone(), BTreeSet::from_iter(wait.keys())));
        for (from, own) in BTreeSet::from_iter(overlaps) {
            let shared = Vec::from_iter(keys.iter().copied().filter(|key| own.contains(key)));
            if !shared.is_empty() {
                let wait = self.new_wait(source.clone(), id, self.group_by_shard(&shared));
                self.close_fence(
                    &OWN_WAL,
                    FenceWait {
                        positions: from,
                        ..wait
                    },
                );
            }
        }
    }

    /// Confirms the handover that has closed the fence with the given number, unless it is already
    /// confirmed.
    pub(super) fn confirm_handover(&mut self, ticket: Ticket, number: u64, is_saved: bool) {
        let wal = &self.wals[&OWN_WAL];
        let wait = wal.waits.iter().find(|wait| wait.number == number);
        debug_assert!(
            !is_saved
                || wait
                    .zip(wal.saved_fences.as_ref())
                    .is_none_or(|(wait, file)| file.has_fence(wait.id)),
            "BUG: a handover is confirmed before its fence is saved"
        );
        if self.unconfirmed_handovers.remove(&ticket).is_some() {
            self.finish_ticket(ticket, Reply::Done);
        }
    }

    pub(super) fn confirm_handovers_if_due(&mut self) {
        let due = self
            .unconfirmed_handovers
            .extract_if(.., |_, at_ms| *at_ms <= self.now.monotonic_ms);
        self.effects
            .extend(due.map(|(ticket, _)| Effect::Finished(ticket, Reply::Done)));
    }

    /// Records that the shards of the node's own WAL have been replaced by `count` new ones, which
    /// have taken over all fences.
    pub fn set_shard_count(&mut self, count: usize) {
        self.shard_count = count;
    }

    pub(super) fn group_by_shard(&self, keys: &[u64]) -> TargetsByShard {
        group_by_shard(keys, self.shard_count)
    }

    pub(super) fn new_wait(
        &mut self,
        source: WalLocation,
        id: u64,
        targets: TargetsByShard,
    ) -> FenceWait {
        let wait = FenceWait::new(self.next_number(), source, id, targets, self.now);
        assert!(
            fence_time_ms(id).is_none() || wait.number >= awaited_numbers_below(id),
            "BUG: a fence would wait for one that is not older"
        );
        wait
    }

    /// Closes a new fence with a single wait in a WAL, and saves it.
    pub(super) fn close_fence(&mut self, id: &WalId, wait: FenceWait) {
        self.close_fence_with_waits(id, vec![wait], AfterSave::Nothing);
    }

    /// Closes one new fence that has all these `waits` in a WAL, saves it, and then takes the step
    /// `then`.
    pub(super) fn close_fence_with_waits(
        &mut self,
        id: &WalId,
        waits: Vec<FenceWait>,
        then: AfterSave,
    ) {
        let has_same_keys =
            *id == OWN_WAL && waits.first().is_some_and(|wait| self.has_same_keys(wait));
        let (Some(wal), Some(first)) = (self.wals.get_mut(id), waits.first()) else {
            return;
        };
        let number = first.number;
        let request = close_fence_request(first);
        let holders = BTreeSet::from_iter(waits.iter().map(|wait| wait.awaited_wal.node.clone()));
        for wait in waits {
            wal.waits.add(FenceWait {
                number,
                has_same_keys,
                ..wait
            });
        }
        self.ask_shards(
            id,
            request,
            Pending::FencePosition(id.clone(), number, then),
        );
        holders.iter().for_each(|holder| self.watch_soon(holder));
    }

    /// Whether the awaited WAL is sure to have the wait's series under the same target keys. A
    /// change of keys is remembered for as long as samples from before it may be waiting.
    fn has_same_keys(&mut self, wait: &FenceWait) -> bool {
        if self.wals[&OWN_WAL].waits.is_empty() {
            self.rekeyed_ms
                .take_if(|at_ms| *at_ms < self.now.unix_ms - RECENT_WINDOW_MS);
        }
        !wait.is_for_all_targets() && !self.has_other_keys(wait)
    }

    /// Whether the awaited WAL may have the wait's series under other target keys. That is so after
    /// a change of keys, and for the results of aggregation, for which each node has its own keys.
    pub(super) fn has_other_keys(&self, wait: &FenceWait) -> bool {
        self.rekeyed_ms.is_some() || wait.keys().any(|key| self.aggregation_results.has_key(key))
    }

    pub(super) fn on_fence_closed(
        &mut self,
        wal: &WalId,
        number: u64,
        then: AfterSave,
        reply: Reply,
    ) {
        let from = self.positions_in(reply);
        for wait in self.waits_mut(wal).filter(|wait| wait.number == number) {
            wait.positions.get_or_insert(from.clone());
        }
        self.save_fences_then(wal, then);
    }

    /// Extracts from the shards' reply the positions at which they have closed a fence.
    pub(super) fn positions_in(&self, reply: Reply) -> Arc<[Position]> {
        let from = match reply {
            Reply::Positions(from) => from,
            // Fall back to the start of the WAL. After a restart the fence then holds back too
            // much, which only delays samples.
            _ => vec![Position::default(); self.shard_count],
        };
        from.into()
    }
}
