//! Closes fences: for handovers, and at a node's start.

use super::pending::{AfterSave, Pending};
use super::{Custody, OWN, hold};
use crate::arrivals::Peers;
use crate::effects::{Effect, Reply, Ticket};
use crate::fences::{Fence, PATIENCE_MS, START_MS, Targets, by_shard};
use crate::marks::{awaited_below, id_at, restart_id, time_of};
use crate::protocol::{LogId, Source};
use ringscrape_cluster::{Now, View};
use ringscrape_remote_write::internal::EVERY_TARGET;
use ringscrape_wal::scrape::Position;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A cluster does not work with clocks that are further apart.
const SKEW_MS_MAX: i64 = 10_000;
/// A disk that hangs must not keep the previous owner from leaving.
const SAVE_MS_MAX: u64 = 3_000;
/// How long two nodes may take to agree on the owners after a crash.
const DISAGREED_MS_MAX: u64 = 1_500;

impl Custody {
    /// Makes all new samples wait for what `peers` have logged before. If they have restarted too,
    /// this node gets their targets without a handover.
    pub(super) fn follow_earlier_runs(&mut self, peers: &Peers) {
        let targets = self.by_shard(&[EVERY_TARGET]);
        for (peer, ago_ms) in peers {
            let (source, id) = (Source::own_log_of(peer), restart_id(self.now.unix_ms));
            let mut fence = self.new_fence(source, id, targets.clone());
            fence.set_unheard_for(*ago_ms, self.now);
            fence.allow_for_start(self.now);
            self.close(&OWN, fence);
        }
    }

    /// A node that returns to a running cluster does not wait for the restart of nodes that have
    /// gone meanwhile. The present owners of their targets have already waited.
    pub(super) fn rejoin(&mut self, view: &View, now: Now) {
        let since_ms = now.unix_ms.saturating_sub_unsigned(PATIENCE_MS);
        let is_running = view.members().iter().any(|it| it.stage.from_ms < since_ms);
        if is_running && view.index_of(&self.me).is_none() {
            let id = restart_id(self.started.unix_ms);
            let own = self.own().fences.iter_mut().filter(|one| one.id == id);
            let gone = own.filter(|one| view.index_of(&one.source.node).is_none());
            gone.for_each(|one| one.patient_until_ms = one.closed_ms + START_MS);
        }
    }

    /// Makes all new samples wait for the adopted logs. Without a cluster, this node gets their
    /// targets without a handover. The effects must reach its shards before the targets do.
    pub fn follow_adopted(&mut self, now: Now) {
        self.now = now;
        for log in Vec::from_iter(self.logs.keys().filter(|id| **id != OWN).cloned()) {
            let (node, targets) = (self.me.clone(), self.by_shard(&[EVERY_TARGET]));
            let fence = self.new_fence(Source { node, log }, id_at(now.unix_ms), targets);
            self.close(&OWN, fence);
        }
    }

    /// Makes handed-over targets wait for the log `source`. Each key comes with the time of its
    /// last scrape. Confirm the handover once the ticket is finished, because the fence has been
    /// saved by then if the disk works.
    pub(super) fn receive(&mut self, source: Source, all: &[(u64, i64)], now: Now) -> Ticket {
        self.now = now;
        let keys = &Vec::from_iter(all.iter().map(|one| one.0));
        let last_ms = all.iter().fold(0, |ms, one| one.1.max(ms));
        // The fence must be later than the holder's for these targets, also by its clock.
        let at_ms = last_ms
            .saturating_add(1)
            .clamp(now.unix_ms, now.unix_ms + SKEW_MS_MAX);
        self.hold_overlap((&source, id_at(at_ms)), keys, last_ms);
        let its = self.fences(&OWN).filter(|one| one.source == source);
        its.for_each(|one| one.unaware_until_ms = 0);
        let (ticket, targets) = (self.ticket(), self.by_shard(keys));
        let fence = self.new_fence(source, id_at(at_ms), targets);
        self.unconfirmed
            .insert(ticket, now.monotonic_ms + SAVE_MS_MAX);
        let confirm = AfterSave::Confirm(ticket, fence.number);
        self.close_then(&OWN, fence, confirm);
        for one in all {
            self.arrivals.note_handover(*one, now.unix_ms);
        }
        // An older guess is for an earlier stay of the targets, which this handover does not cover.
        let is_recent = |one: &&Fence| one.is_guess() && last_ms < one.since_ms() + SKEW_MS_MAX;
        let guesses = self.logs[&OWN].fences.iter().filter(is_recent);
        let needless = guesses.filter(|one| one.keys().all(|it| self.arrivals.is_handed_over(it)));
        let needless = BTreeSet::from_iter(needless.map(|one| one.number));
        self.release(&OWN, |one| needless.contains(&one.number), &[]);
        ticket
    }

    /// Two nodes may both take over from a crashed one, until they agree. The one that gives way
    /// may have made up for a missed slot, so its samples also go before those logged here since.
    fn hold_overlap(&mut self, (source, id): (&Source, u64), keys: &[u64], last_ms: i64) {
        let is_overlap = |one: &&Fence| {
            // A fence that is closed only now may stand at a far older place.
            let age_ms = self.now.unix_ms.abs_diff(one.since_ms());
            let is_new = age_ms < DISAGREED_MS_MAX && one.since_ms() <= last_ms;
            is_new && one.is_guess() && one.source == *source
        };
        let overlaps = self.logs[&OWN].fences.iter().filter(is_overlap);
        let overlaps = overlaps.map(|one| (one.from.clone(), BTreeSet::from_iter(one.keys())));
        for (from, own) in Vec::from_iter(overlaps) {
            let shared = Vec::from_iter(keys.iter().copied().filter(|key| own.contains(key)));
            if !shared.is_empty() {
                let fence = self.new_fence(source.clone(), id, self.by_shard(&shared));
                self.close(&OWN, Fence { from, ..fence });
            }
        }
    }

    /// Confirms the handover that has closed the fence `number`, unless that has been done.
    pub(super) fn confirm(&mut self, ticket: Ticket, number: u64, is_saved: bool) {
        let log = &self.logs[&OWN];
        let fence = log.fences.iter().find(|one| one.number == number);
        debug_assert!(
            !is_saved
                || (fence.zip(log.saved.as_ref())).is_none_or(|(fence, file)| file.has(fence.id)),
            "BUG: a handover is confirmed before its fence is saved"
        );
        if self.unconfirmed.remove(&ticket).is_some() {
            self.finish(ticket, Reply::Done);
        }
    }

    pub(super) fn confirm_if_due(&mut self) {
        let due = (self.unconfirmed).extract_if(.., |_, at_ms| *at_ms <= self.now.monotonic_ms);
        (self.effects).extend(due.map(|(ticket, _)| Effect::Finished(ticket, Reply::Done)));
    }

    /// Notes that other shards have replaced those of the node's own log, with all their fences.
    pub fn set_shard_count(&mut self, count: usize) {
        self.shard_count = count;
    }

    pub(super) fn by_shard(&self, keys: &[u64]) -> Targets {
        by_shard(keys, self.shard_count)
    }

    pub(super) fn new_fence(&mut self, source: Source, id: u64, targets: Targets) -> Fence {
        let fence = Fence::new(self.number(), (source, id), targets, self.now);
        assert!(
            time_of(id).is_none() || fence.number >= awaited_below(id),
            "BUG: a fence would wait for one that is not older"
        );
        fence
    }

    /// Closes a new fence in a log, and saves it.
    pub(super) fn close(&mut self, id: &LogId, fence: Fence) {
        self.close_then(id, fence, AfterSave::Nothing);
    }

    fn close_then(&mut self, id: &LogId, fence: Fence, then: AfterSave) {
        let Some(log) = self.logs.get_mut(id) else {
            return;
        };
        let (number, source, question) = (fence.number, fence.source.clone(), hold(&fence));
        log.fences.push(fence);
        self.ask_shards(id, question, Pending::Hold(id.clone(), number, then));
        self.inquire_soon(id, source);
    }

    pub(super) fn on_held(&mut self, log: &LogId, number: u64, then: AfterSave, reply: Reply) {
        let from = self.positions_in(reply);
        if let Some(fence) = self.fences(log).find(|one| one.number == number) {
            fence.from.get_or_insert(from);
        }
        self.save_then(log, then);
    }

    /// Where the shards have closed a fence.
    pub(super) fn positions_in(&self, reply: Reply) -> Arc<[Position]> {
        let from = match reply {
            Reply::Positions(from) => from,
            // Holding too much after a restart only delays samples.
            _ => vec![Position::default(); self.shard_count],
        };
        from.into()
    }
}
