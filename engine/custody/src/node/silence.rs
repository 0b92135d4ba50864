//! Opens the fences whose holders do not answer.
//!
//! A silent holder is waited for `PATIENCE_MS` after a crash, and otherwise for `SILENCE_MS_MAX`.
//! After that it is waited for while this node cannot send either, since that delays nothing.

use super::{Custody, OWN, Pair, Pending};
use crate::effects::{Effect, Member, Note, Opening, Reply, ShardQuestion, ShardState};
use crate::fences::{GONE_MS, PATIENCE_MS, Wait};
use crate::protocol::split_lacking;
use crate::receivers::{self, USUAL_LAG_MS};
use ringscrape_cluster::Now;
use ringscrape_config::Endpoint;
use std::collections::BTreeSet;
use std::sync::Arc;

/// For this long, the failure of one tenant keeps a silent holder's fences closed for the tenants
/// that have made no request. They may be healthy, and only a request can show that.
const UNTRIED_MS_MAX: u64 = 3_600_000;

/// Waits whose holder has been silent for long enough.
#[derive(Debug)]
pub(super) struct Silent {
    pair: Pair,
    serials: BTreeSet<u64>,
    goes_by_tenant: bool,
    /// The endpoints and tenants for which their fences stay closed in any case.
    kept: Vec<String>,
    /// Samples from before this time are a backlog.
    before_ms: i64,
}

impl Custody {
    /// Records that a holder has not answered for a log, and opens the fences that are overdue.
    pub(super) fn note_silence(&mut self, pair: &Pair) {
        let now = self.now;
        for wait in self.waits_of(pair) {
            wait.fall_silent(now);
            wait.unanswered_since_ms.get_or_insert(now.unix_ms);
        }
        self.release_overdue(pair);
        let is_gone = |wait: &Wait| {
            wait.unanswered_since_ms
                .is_some_and(|at_ms| at_ms < now.unix_ms - GONE_MS)
        };
        self.give_up(pair, is_gone, "the node has been silent for a week");
    }

    fn give_up(&mut self, pair: &Pair, is_chosen: impl Fn(&Wait) -> bool, reason: &'static str) {
        if self.waits_of(pair).iter().any(&is_chosen) {
            let node = pair.source.node.clone();
            self.effects
                .push(Effect::Note(Note::GaveUp { node, reason }));
            self.open(pair, is_chosen, &Opening::Whole);
        }
    }

    fn release_overdue(&mut self, pair: &Pair) {
        let now = self.now;
        if !self.minority.is_patient(now.monotonic_ms) || self.skips_crash_wait {
            self.release_unless_behind(pair, |wait| wait.is_overdue(now), &[]);
        }
    }

    /// If the holder has just been declared dead, opens its fences for the endpoints that need not
    /// wait for a restart. An out-of-order window takes the node's samples after newer ones too.
    pub(super) fn release_early(&mut self, pair: &Pair) {
        let waits = |endpoint: &&Arc<Endpoint>| {
            !self.skips_crash_wait
                && endpoint.routing().fresh_first_window_ms < Some(2 * PATIENCE_MS)
        };
        let waiting = self.endpoints.iter().filter(waits);
        let waiting = Vec::from_iter(waiting.map(|endpoint| endpoint.identity.clone()));
        if self.has_just_died(&pair.source.node) && waiting.len() < self.endpoints.len() {
            self.release_unless_behind(pair, |wait| wait.holder.has_crashed(), &waiting);
        }
    }

    /// Whether the cluster has lately declared `node` dead, and it has not answered since.
    pub(super) fn has_just_died(&self, node: &str) -> bool {
        let died_ms = self.deaths_ms.get(node);
        died_ms.is_some_and(|at_ms| self.now.monotonic_ms < at_ms + PATIENCE_MS)
    }

    /// Opens the chosen fences, except for the `kept` endpoints, and for the endpoints and tenants
    /// to which this node cannot send new samples anyway.
    fn release_unless_behind(
        &mut self,
        pair: &Pair,
        is_chosen: impl Fn(&Wait) -> bool,
        kept: &[String],
    ) {
        let now_ms = self.now.unix_ms;
        let goes_by_tenant = |wait: &Wait| {
            let is_long = |at_ms| now_ms.abs_diff(at_ms) > UNTRIED_MS_MAX;
            wait.goes_by_tenant
                || wait.is_for_all()
                || wait.unanswered_since_ms.is_some_and(is_long)
        };
        for by_tenant in [false, true] {
            let waits = self.waits_of(pair).iter();
            let due = waits.filter(|wait| is_chosen(wait) && goes_by_tenant(wait) == by_tenant);
            let Some(since_ms) = due.clone().map(Wait::since_ms).min() else {
                continue;
            };
            let before_ms = since_ms - USUAL_LAG_MS;
            let silent = Silent {
                pair: pair.clone(),
                serials: due.map(|wait| wait.serial).collect(),
                goes_by_tenant: by_tenant,
                kept: [kept.to_vec(), self.unreached.clone(), self.put_off()].concat(),
                before_ms,
            };
            self.ask_shards(
                &pair.log,
                ShardQuestion::Behind(before_ms),
                Pending::LogStates(silent),
            );
        }
    }

    /// For an adopted log the node's own shards are asked too, because that log makes no requests
    /// for tenants that it has finished or holds back.
    pub(super) fn on_log_states(&mut self, silent: Silent, reply: Reply) {
        match reply {
            Reply::ShardStates(shards) if silent.pair.log == OWN => {
                self.open_silent(silent, &shards)
            }
            Reply::ShardStates(shards) => {
                let question = ShardQuestion::Behind(silent.before_ms);
                self.ask_shards(&OWN, question, Pending::OwnStates(silent, shards));
            }
            _ => {}
        }
    }

    pub(super) fn on_own_states(
        &mut self,
        silent: Silent,
        mut shards: Vec<ShardState>,
        reply: Reply,
    ) {
        if let Reply::ShardStates(own) = reply {
            shards.extend(own);
        }
        self.open_silent(silent, &shards);
    }

    fn open_silent(&mut self, silent: Silent, shards: &[ShardState]) {
        let mut kept = silent.kept;
        let certain = receivers::behind(shards, true, self.now.unix_ms);
        let mut behind = receivers::behind(shards, silent.goes_by_tenant, self.now.unix_ms);
        behind.retain(|it| certain.contains(it) || !self.takes_other_tenants(it));
        if self.minority.doubts(&silent.pair.source.node) {
            // The majority may have tenants for which this node has made no request.
            let all = [&certain[..], &behind, &self.unreached].concat();
            kept.extend(self.minority.lacking(all, self.now.monotonic_ms));
        }
        receivers::add_own_identities([&mut kept].into_iter(), &[], &self.destinations);
        kept.extend(behind);
        self.release_silent(&silent.pair, silent.serials, &kept);
    }

    /// Opens the fences of these waits but for `kept`, unless their holder has just answered.
    fn release_silent(&mut self, pair: &Pair, mut due: BTreeSet<u64>, kept: &[String]) {
        let (now, waits) = (self.now, self.waits_of(pair).iter());
        let silent = waits.filter(|wait| wait.holder.has_crashed() || wait.is_overdue(now));
        due = &due & &silent.map(|wait| wait.serial).collect();
        let due = self.open_on_trial(pair, due, kept);
        let is_due = |wait: &Wait| due.contains(&wait.serial);
        let is_over = |wait: &Wait| is_due(wait) && !wait.holder.has_crashed() && kept.is_empty();
        self.give_up(pair, is_over, "the node has been silent for too long");
        self.open(pair, is_due, &Opening::all_but(kept));
        if kept.is_empty() {
            self.save_if_changed(pair);
        } else if kept.iter().all(|entry| !split_lacking(entry).1.is_empty()) {
            // A restart closes a fence for all tenants, so the healthy ones could not show again
            // that they are.
            for wait in self.waits_of(pair).iter_mut().filter(|wait| is_due(wait)) {
                wait.goes_by_tenant = true;
            }
        }
    }

    /// Records that `node` has crashed.
    pub fn crashed(&mut self, node: &str, now: Now) {
        self.now = now;
        self.deaths_ms
            .retain(|_, at_ms| now.monotonic_ms < *at_ms + PATIENCE_MS);
        self.deaths_ms.insert(node.to_owned(), now.monotonic_ms);
        self.wait_past(node);
    }

    pub(super) fn treat_as_crashed(&mut self, node: &str) {
        let now = self.now;
        for pair in self.pairs(node) {
            self.waits_of(&pair)
                .iter_mut()
                .for_each(|wait| wait.note_crash(now));
            self.release_early(&pair);
            self.release_overdue(&pair);
        }
        self.watch_soon(node);
    }

    pub(super) fn forget(&mut self, node: &str) {
        for pair in self.pairs(node) {
            self.give_up(
                &pair,
                |_| true,
                "the cluster has stopped waiting for the node",
            );
            self.save(&pair.log);
        }
    }

    /// Treats the holders that are gone without a notice as crashed. The cluster does not report
    /// the crash of an inactive node.
    pub(super) fn note_vanished(&mut self, members: &[Member]) {
        let now = self.now;
        let is_long = |one: &&Wait| !one.holder.has_crashed() && one.silent_ms(now) >= PATIENCE_MS;
        let silent = self.all_waits().filter(is_long);
        let mut vanished = BTreeSet::from_iter(silent.map(|one| one.source.node.clone()));
        let expected = self.all_waits().filter(|one| one.holder.is_expected_back());
        let spared = (members.iter()).filter(|one| one.is_running || !one.sends_notices);
        let spared = spared.map(|one| &one.name).chain([&self.me]);
        for node in spared.chain(expected.map(|one| &one.source.node)) {
            vanished.remove(node);
        }
        vanished.iter().for_each(|node| self.crashed(node, now));
    }
}
