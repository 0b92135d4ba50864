//! Computes from when a target counts on its new owner after a *takeover*, in which the previous
//! owner could not hand it over.
//!
//! Queries see a dead node's last results until these are marked stale. So those results represent
//! the node's targets until the new owners have scraped them all. Every node computes the same time
//! for the switch, so the sum over all nodes is briefly outdated, but neither too low nor too high.

use crate::LOOKBACK_MS;

/// The longest time that results wait for state that another node has.
pub(crate) const PEER_WAIT_MS_MAX: i64 = 30_000;
/// How long a node may take from its start to its first response.
const STARTUP_MS_MAX: i64 = 5_000;

/// What a node knows about crashes and restarts in the cluster, in which targets change owners
/// without a handover.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Takeovers {
    /// The longest time from a node's crash until its targets have new owners.
    pub takeover_delay_ms: i64,
    /// When the cluster was bootstrapped, that is, when targets got owners after a time without
    /// any. It is `i64::MAX` while there are no owners, and 0 if this node knows of no bootstrap.
    pub bootstrapped_ms: i64,
    /// Whether other nodes owned targets before that bootstrap.
    pub had_peers: bool,
    /// Whether this node's previous run has crashed.
    pub has_crashed: bool,
    /// When a node last lost its targets without a handover.
    pub left_ms: i64,
    /// The nodes that lost their targets without a handover and are not running, each with the time
    /// of the loss.
    pub absent_nodes: Vec<(String, i64)>,
    /// The nodes that have announced their stop, after their targets had moved as planned.
    pub stopped: Vec<String>,
}

impl Takeovers {
    /// The time by which targets have new owners, if their node lost them at `left_ms`.
    pub(crate) fn new_owner_ms(&self, left_ms: i64) -> i64 {
        match self.was_last_to_stop(left_ms) || self.bootstrapped_ms == i64::MAX {
            true => self.bootstrapped_ms,
            false => left_ms + self.takeover_delay_ms,
        }
    }

    /// Whether a node that owned targets until `left_ms` was among the last to stop before the
    /// bootstrap, and so had no peer to hand them over to.
    pub(crate) fn was_last_to_stop(&self, left_ms: i64) -> bool {
        (left_ms..=left_ms + LOOKBACK_MS).contains(&self.bootstrapped_ms)
    }

    /// Whether a cluster of several nodes has restarted as a whole, and the process that started at
    /// `started_ms` is back in time to continue its results.
    pub(crate) fn is_cluster_resumed(&self, started_ms: i64) -> bool {
        self.had_peers && self.is_back_in_time(started_ms)
    }

    /// Whether a process started so soon after a planned stop of all nodes that no peer marks its
    /// results stale.
    pub(crate) fn is_back_in_time(&self, started_ms: i64) -> bool {
        !self.has_crashed
            && (started_ms + STARTUP_MS_MAX - PEER_WAIT_MS_MAX..i64::MAX)
                .contains(&self.bootstrapped_ms)
    }

    /// Whether any of the nodes that stopped last before the bootstrap has not returned.
    pub(crate) fn has_missing_nodes(&self) -> bool {
        self.absent_nodes
            .iter()
            .any(|(_, left_ms)| self.was_last_to_stop(*left_ms))
    }

    /// When any node last lost the state of its inputs, as far as a process that started at
    /// `started_ms` can know.
    pub(crate) fn state_lost_ms(&self, started_ms: i64) -> i64 {
        let is_planned = self.is_cluster_resumed(started_ms) && self.was_last_to_stop(self.left_ms);
        let of_others = self
            .absent_nodes
            .iter()
            .map(|(_, left_ms)| *left_ms)
            .chain((!is_planned).then_some(self.left_ms))
            .filter(|_| self.bootstrapped_ms < i64::MAX);
        of_others.fold(if self.has_crashed { started_ms } else { 0 }, i64::max)
    }

    /// The time by which the latest takeover or restart of all nodes had given every target a new
    /// owner, or 0. A restart after `scraped_ms` is not considered.
    pub(crate) fn last_takeover_ms(&self, scraped_ms: i64) -> i64 {
        let founded_ms =
            Some(self.bootstrapped_ms).filter(|at_ms| self.had_peers && *at_ms <= scraped_ms);
        let owned_ms = Some(self.new_owner_ms(self.left_ms)).filter(|at_ms| *at_ms < i64::MAX);
        founded_ms.max(owned_ms).unwrap_or(0)
    }

    /// The time of the cluster's very first bootstrap, if no node has crashed since.
    pub(crate) fn first_start_ms(&self) -> Option<i64> {
        let is_first = !self.had_peers && self.left_ms == 0 && self.bootstrapped_ms < i64::MAX;
        is_first.then_some(self.bootstrapped_ms)
    }

    /// For how long after `owned_ms` the previous owner's last `sum` still represents a target.
    /// That is one scrape interval, or less if the result would leave PromQL's lookback sooner.
    pub(crate) fn sum_delay_ms(&self, scrape_interval_ms: i64, rule_interval_ms: i64) -> i64 {
        scrape_interval_ms.min(LOOKBACK_MS - rule_interval_ms - self.takeover_delay_ms - 1)
    }
}
