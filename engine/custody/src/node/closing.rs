//! Closes fences: for handovers, and at a node's start.

use super::{AfterSave, Custody, OWN, Pair, Pending, hold};
use crate::arrivals::{Peers, RECENT_MS};
use crate::effects::{Effect, Opening, Reply, Ticket};
use crate::fences::{PATIENCE_MS, START_MS, Targets, Wait, by_shard};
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
        let (id, targets) = (restart_id(self.now.unix_ms), self.by_shard(&[EVERY_TARGET]));
        let mut waits = Vec::new();
        for (peer, ago_ms) in peers {
            let mut wait = self.new_wait(Source::own_log_of(peer), id, targets.clone());
            wait.set_unheard_for(*ago_ms, self.now);
            wait.allow_for_start(self.now);
            waits.push(wait);
        }
        self.close_for_all(&OWN, waits, AfterSave::Nothing);
    }

    /// A node that returns to a running cluster does not wait for the restart of nodes that have
    /// gone meanwhile. The present owners of their targets have already waited.
    pub(super) fn rejoin(&mut self, view: &View, now: Now) {
        let since_ms = now.unix_ms.saturating_sub_unsigned(PATIENCE_MS);
        let is_running = view.members().iter().any(|it| it.stage.from_ms < since_ms);
        if is_running && view.index_of(&self.me).is_none() {
            let id = restart_id(self.started.unix_ms);
            let own = self.own().waits.iter_mut().filter(|wait| wait.id == id);
            let mut shortened = Vec::new();
            for wait in own.filter(|wait| view.index_of(&wait.source.node).is_none()) {
                let until_ms = wait.closed_ms + START_MS;
                if std::mem::replace(&mut wait.patient_until_ms, until_ms) != until_ms {
                    shortened.push(wait.source.node.clone());
                }
            }
            shortened.iter().for_each(|node| self.watch_soon(node));
        }
    }

    /// Makes all new samples wait for the adopted logs. Without a cluster, this node gets their
    /// targets without a handover. The effects must reach its shards before the targets do.
    pub fn follow_adopted(&mut self, now: Now) {
        self.now = now;
        for log in Vec::from_iter(self.logs.keys().filter(|id| **id != OWN).cloned()) {
            let (node, targets) = (self.me.clone(), self.by_shard(&[EVERY_TARGET]));
            let wait = self.new_wait(Source { node, log }, id_at(now.unix_ms), targets);
            self.close(&OWN, wait);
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
        let its = self.own().waits.of_mut(&source).iter_mut();
        its.for_each(|one| one.unaware_until_ms = 0);
        let (ticket, targets) = (self.ticket(), self.by_shard(keys));
        let wait = self.new_wait(source, id_at(at_ms), targets);
        self.unconfirmed
            .insert(ticket, now.monotonic_ms + SAVE_MS_MAX);
        let confirm = AfterSave::Confirm(ticket, wait.number);
        self.close_for_all(&OWN, vec![wait], confirm);
        for one in all {
            self.arrivals.note_handover(*one, now.unix_ms);
        }
        // An older guess is for an earlier stay of the targets, which this handover does not cover.
        let is_recent = |one: &&Wait| one.is_guess() && last_ms < one.since_ms() + SKEW_MS_MAX;
        let guesses = self.logs[&OWN].waits.iter().filter(is_recent);
        let needless = guesses.filter(|one| one.keys().all(|it| self.arrivals.is_handed_over(it)));
        let needless = needless.map(|wait| (wait.source.clone(), wait.serial));
        for (source, serial) in Vec::from_iter(needless) {
            let pair = Pair { log: OWN, source };
            self.open(&pair, |wait| wait.serial == serial, &Opening::Whole);
        }
        ticket
    }

    /// Two nodes may both take over from a crashed one, until they agree. The one that gives way
    /// may have made up for a missed slot, so its samples also go before those logged here since.
    fn hold_overlap(&mut self, (source, id): (&Source, u64), keys: &[u64], last_ms: i64) {
        let is_overlap = |one: &&Wait| {
            // A fence that is closed only now may stand at a far older place.
            let age_ms = self.now.unix_ms.abs_diff(one.since_ms());
            let is_new = age_ms < DISAGREED_MS_MAX && one.since_ms() <= last_ms;
            is_new && one.is_guess()
        };
        let overlaps = self.logs[&OWN].waits.of(source).iter().filter(is_overlap);
        let overlaps = overlaps.map(|one| (one.from.clone(), BTreeSet::from_iter(one.keys())));
        for (from, own) in Vec::from_iter(overlaps) {
            let shared = Vec::from_iter(keys.iter().copied().filter(|key| own.contains(key)));
            if !shared.is_empty() {
                let wait = self.new_wait(source.clone(), id, self.by_shard(&shared));
                self.close(&OWN, Wait { from, ..wait });
            }
        }
    }

    /// Confirms the handover that has closed the fence `number`, unless that has been done.
    pub(super) fn confirm(&mut self, ticket: Ticket, number: u64, is_saved: bool) {
        let log = &self.logs[&OWN];
        let wait = log.waits.iter().find(|one| one.number == number);
        debug_assert!(
            !is_saved
                || (wait.zip(log.saved.as_ref())).is_none_or(|(wait, file)| file.has(wait.id)),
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

    pub(super) fn new_wait(&mut self, source: Source, id: u64, targets: Targets) -> Wait {
        let wait = Wait::new(self.number(), (source, id), targets, self.now);
        assert!(
            time_of(id).is_none() || wait.number >= awaited_below(id),
            "BUG: a fence would wait for one that is not older"
        );
        wait
    }

    /// Closes a new fence with this one wait in a log, and saves it.
    pub(super) fn close(&mut self, id: &LogId, wait: Wait) {
        self.close_for_all(id, vec![wait], AfterSave::Nothing);
    }

    /// The same for one fence that has all these `waits`.
    pub(super) fn close_for_all(&mut self, id: &LogId, waits: Vec<Wait>, then: AfterSave) {
        let has_same_keys =
            *id == OWN && waits.first().is_some_and(|wait| self.has_same_keys(wait));
        let (Some(log), Some(first)) = (self.logs.get_mut(id), waits.first()) else {
            return;
        };
        let (number, question) = (first.number, hold(first));
        let holders = BTreeSet::from_iter(waits.iter().map(|wait| wait.source.node.clone()));
        for wait in waits {
            log.waits.add(Wait {
                number,
                has_same_keys,
                ..wait
            });
        }
        self.ask_shards(id, question, Pending::Hold(id.clone(), number, then));
        holders.iter().for_each(|holder| self.watch_soon(holder));
    }

    /// A change of keys matters for as long as samples from before it may be waiting.
    fn has_same_keys(&mut self, wait: &Wait) -> bool {
        if self.logs[&OWN].waits.is_empty() {
            self.rekeyed_ms
                .take_if(|at_ms| *at_ms < self.now.unix_ms - RECENT_MS);
        }
        !wait.is_for_all() && !self.has_other_keys(wait)
    }

    /// Whether the awaited log is known to have the wait's series under other keys. Each node has
    /// keys of its own for the results of aggregation.
    pub(super) fn has_other_keys(&self, wait: &Wait) -> bool {
        self.rekeyed_ms.is_some() || wait.keys().any(|key| self.results.has_key(key))
    }

    pub(super) fn on_held(&mut self, log: &LogId, number: u64, then: AfterSave, reply: Reply) {
        let from = self.positions_in(reply);
        for wait in self.waits(log).filter(|wait| wait.number == number) {
            wait.from.get_or_insert(from.clone());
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
