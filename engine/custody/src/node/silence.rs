//! Opens the fences that wait for nodes that do not respond.
//!
//! Such a node is waited for `CRASH_WAIT_MS` after a crash, and otherwise for `SILENCE_MS_MAX`.
//! After that, the fence stays closed only for the endpoints and tenants to which this node cannot
//! send anyway, since waiting then delays nothing.

use super::{Custody, OWN_WAL, Pending, WalDependency};
use crate::effects::{Effect, FenceOpening, LogEvent, Member, Reply, ShardRequest, ShardState};
use crate::fences::{CRASH_WAIT_MS, FenceWait, GIVE_UP_AFTER_MS};
use crate::protocol::split_entry;
use crate::receivers::{self, NORMAL_LAG_MS_MAX};
use ringscrape_cluster::Now;
use ringscrape_config::EndpointConfig;
use std::collections::BTreeSet;
use std::sync::Arc;

/// For this long, one tenant's failure keeps the fences for a silent node closed also for the
/// tenants that have made no request. After that they open, because those tenants may be healthy
/// and only a request can show it.
const UNTRIED_TENANT_WAIT_MS: u64 = 3_600_000;

/// Waits for an unresponsive node that have timed out. Their fences open once the shards have
/// reported their states.
#[derive(Debug)]
pub(super) struct OverdueWaits {
    dependency: WalDependency,
    serials: BTreeSet<u64>,
    opens_per_tenant: bool,
    /// The endpoints and tenants for which the fences stay closed, whatever the shards report.
    kept_closed: Vec<String>,
    /// Unsent samples from before this time count as a backlog.
    backlog_before_ms: i64,
}

impl Custody {
    /// Records that the holder of an awaited WAL has not responded, and opens the fences whose
    /// waits have timed out.
    pub(super) fn record_silence(&mut self, dependency: &WalDependency) {
        let now = self.now;
        for wait in self.waits_for_mut(dependency) {
            wait.record_silence(now);
            wait.silent_since_ms.get_or_insert(now.unix_ms);
        }
        self.open_overdue_fences(dependency);
        let is_gone = |wait: &FenceWait| {
            wait.silent_since_ms
                .is_some_and(|at_ms| at_ms < now.unix_ms - GIVE_UP_AFTER_MS)
        };
        self.give_up_waits(dependency, is_gone, "the node has been silent for a week");
    }

    fn give_up_waits(
        &mut self,
        dependency: &WalDependency,
        is_chosen: impl Fn(&FenceWait) -> bool,
        reason: &'static str,
    ) {
        if self.waits_for_mut(dependency).iter().any(&is_chosen) {
            let node = dependency.awaited_wal.node.clone();
            self.effects
                .push(Effect::Log(LogEvent::GaveUpWaiting { node, reason }));
            self.open_waits(dependency, is_chosen, &FenceOpening::Full);
        }
    }

    fn open_overdue_fences(&mut self, dependency: &WalDependency) {
        let now = self.now;
        if !self.minority.is_in_grace_period(now.monotonic_ms) || self.skips_crash_wait {
            self.open_unless_blocked(dependency, |wait| wait.is_overdue(now), &[]);
        }
    }

    /// If the holder has just been declared dead, opens the fences for the endpoints that need not
    /// wait for its restart. That is so if the crash wait is disabled, or if the receiver's
    /// out-of-order window is long enough to accept the holder's samples after newer ones.
    pub(super) fn open_without_crash_wait(&mut self, dependency: &WalDependency) {
        let waits = |endpoint: &&Arc<EndpointConfig>| {
            !self.skips_crash_wait
                && endpoint.routing.fresh_first_window_ms < Some(2 * CRASH_WAIT_MS)
        };
        let waiting = self.endpoints.iter().filter(waits);
        let waiting = Vec::from_iter(waiting.map(|endpoint| endpoint.identity.clone()));
        if self.has_just_died(&dependency.awaited_wal.node) && waiting.len() < self.endpoints.len()
        {
            self.open_unless_blocked(dependency, |wait| wait.holder_state.has_crashed(), &waiting);
        }
    }

    /// Whether the cluster has recently declared `node` dead, and it has not responded since.
    pub(super) fn has_just_died(&self, node: &str) -> bool {
        let died_ms = self.declared_dead_ms.get(node);
        died_ms.is_some_and(|at_ms| self.now.monotonic_ms < at_ms + CRASH_WAIT_MS)
    }

    /// Opens the fences of the chosen waits, except for the endpoints in `kept_closed`, and for the
    /// endpoints and tenants to which this node cannot send new samples anyway.
    fn open_unless_blocked(
        &mut self,
        dependency: &WalDependency,
        is_chosen: impl Fn(&FenceWait) -> bool,
        kept_closed: &[String],
    ) {
        let now_ms = self.now.unix_ms;
        let opens_per_tenant = |wait: &FenceWait| {
            let is_long = |at_ms| now_ms.abs_diff(at_ms) > UNTRIED_TENANT_WAIT_MS;
            wait.opens_per_tenant
                || wait.is_for_all_targets()
                || wait.silent_since_ms.is_some_and(is_long)
        };
        for by_tenant in [false, true] {
            let waits = self.waits_for_mut(dependency).iter();
            let due = waits.filter(|wait| is_chosen(wait) && opens_per_tenant(wait) == by_tenant);
            let Some(since_ms) = due.clone().map(FenceWait::closed_unix_ms).min() else {
                continue;
            };
            let before_ms = since_ms - NORMAL_LAG_MS_MAX;
            let silent = OverdueWaits {
                dependency: dependency.clone(),
                serials: due.map(|wait| wait.serial).collect(),
                opens_per_tenant: by_tenant,
                kept_closed: [
                    kept_closed.to_vec(),
                    self.unreachable_endpoints.clone(),
                    self.throttled_entries(),
                ]
                .concat(),
                backlog_before_ms: before_ms,
            };
            self.ask_shards(
                &dependency.wal,
                ShardRequest::QueueStates(before_ms),
                Pending::WalStates(silent),
            );
        }
    }

    /// Continues opening timed-out fences with the states of their WAL's shards. For an adopted WAL
    /// the node's own shards are asked too, because that WAL makes no requests for tenants that it
    /// has finished or holds back.
    pub(super) fn on_wal_states(&mut self, silent: OverdueWaits, reply: Reply) {
        match reply {
            Reply::ShardStates(shards) if silent.dependency.wal == OWN_WAL => {
                self.open_by_shard_states(silent, &shards)
            }
            Reply::ShardStates(shards) => {
                let request = ShardRequest::QueueStates(silent.backlog_before_ms);
                self.ask_shards(&OWN_WAL, request, Pending::OwnStates(silent, shards));
            }
            _ => {}
        }
    }

    pub(super) fn on_own_states(
        &mut self,
        silent: OverdueWaits,
        mut shards: Vec<ShardState>,
        reply: Reply,
    ) {
        if let Reply::ShardStates(own) = reply {
            shards.extend(own);
        }
        self.open_by_shard_states(silent, &shards);
    }

    fn open_by_shard_states(&mut self, silent: OverdueWaits, shards: &[ShardState]) {
        let mut kept_closed = silent.kept_closed;
        let certain = receivers::blocked_entries(shards, true, self.now.unix_ms);
        let mut behind =
            receivers::blocked_entries(shards, silent.opens_per_tenant, self.now.unix_ms);
        behind.retain(|entry| certain.contains(entry) || !self.accepts_other_tenants(entry));
        if self
            .minority
            .may_be_partitioned(&silent.dependency.awaited_wal.node)
        {
            // The majority may have tenants for which this node has made no request.
            let all = [&certain[..], &behind, &self.unreachable_endpoints].concat();
            kept_closed.extend(self.minority.update_backlogs(all, self.now.monotonic_ms));
        }
        receivers::add_local_identities([&mut kept_closed].into_iter(), &[], &self.destinations);
        kept_closed.extend(behind);
        self.open_if_still_silent(&silent.dependency, silent.serials, &kept_closed);
    }

    /// Opens the fences of the `due` waits for everything except `kept_closed`, unless their holder
    /// has responded in the meantime.
    fn open_if_still_silent(
        &mut self,
        dependency: &WalDependency,
        mut due: BTreeSet<u64>,
        kept_closed: &[String],
    ) {
        let now = self.now;
        let waits = self.waits_for_mut(dependency).iter();
        let silent = waits.filter(|wait| wait.holder_state.has_crashed() || wait.is_overdue(now));
        due = &due & &silent.map(|wait| wait.serial).collect();
        let due = self.open_on_trial(dependency, due, kept_closed);
        let is_due = |wait: &FenceWait| due.contains(&wait.serial);
        let is_over = |wait: &FenceWait| {
            is_due(wait) && !wait.holder_state.has_crashed() && kept_closed.is_empty()
        };
        self.give_up_waits(dependency, is_over, "the node has been silent for too long");
        self.open_waits(dependency, is_due, &FenceOpening::all_but(kept_closed));
        if kept_closed.is_empty() {
            self.save_if_changed(dependency);
        } else if kept_closed
            .iter()
            .all(|entry| !split_entry(entry).1.is_empty())
        {
            // Remember that only single tenants fail. A restart closes the fence for all tenants
            // again, and the healthy ones could then make no request to show that they are healthy.
            for wait in self
                .waits_for_mut(dependency)
                .iter_mut()
                .filter(|wait| is_due(wait))
            {
                wait.opens_per_tenant = true;
            }
        }
    }

    /// Records that `node` has crashed.
    pub fn on_peer_crashed(&mut self, node: &str, now: Now) {
        self.now = now;
        self.declared_dead_ms
            .retain(|_, at_ms| now.monotonic_ms < *at_ms + CRASH_WAIT_MS);
        self.declared_dead_ms
            .insert(node.to_owned(), now.monotonic_ms);
        self.inherit_waits_of(node);
    }

    pub(super) fn treat_as_crashed(&mut self, node: &str) {
        let now = self.now;
        for dependency in self.dependencies(node) {
            self.waits_for_mut(&dependency)
                .iter_mut()
                .for_each(|wait| wait.record_crash(now));
            self.open_without_crash_wait(&dependency);
            self.open_overdue_fences(&dependency);
        }
        self.watch_soon(node);
    }

    pub(super) fn forget_node(&mut self, node: &str) {
        for dependency in self.dependencies(node) {
            self.give_up_waits(
                &dependency,
                |_| true,
                "the cluster has stopped waiting for the node",
            );
            self.save_fences(&dependency.wal);
        }
    }

    /// Treats the holders that are gone without a notice as crashed. The cluster does not report
    /// the crash of an inactive node.
    pub(super) fn detect_vanished_holders(&mut self, members: &[Member]) {
        let now = self.now;
        let is_long = |wait: &&FenceWait| {
            !wait.holder_state.has_crashed() && wait.silent_ms(now) >= CRASH_WAIT_MS
        };
        let silent = self.all_waits().filter(is_long);
        let mut vanished = BTreeSet::from_iter(silent.map(|wait| wait.awaited_wal.node.clone()));
        let expected = self
            .all_waits()
            .filter(|wait| wait.holder_state.is_expected_back());
        let spared = members
            .iter()
            .filter(|member| member.is_running || !member.sends_notices);
        let spared = spared.map(|member| &member.name).chain([&self.node_name]);
        for node in spared.chain(expected.map(|wait| &wait.awaited_wal.node)) {
            vanished.remove(node);
        }
        vanished
            .iter()
            .for_each(|node| self.on_peer_crashed(node, now));
    }
}
