//! Decides for which targets this node must request the inputs' earlier values, and when it may
//! give a target's state to a node that requests it.
//!
//! When all nodes stop, each *keeps* its targets: they still count on that node after the restart,
//! until some node scrapes them. A kept target is *disputed* while it is unknown whether another
//! node has done so.

use super::{Collector, ProcessState, SCRAPE_DELAY_MS_MAX, StateSnapshot};
use crate::coverage::ScrapeFacts;
use crate::sources::Source;
use crate::takeovers::PEER_WAIT_MS_MAX;
use crate::wanted_target::{WantReason, WantedTarget};
use crate::{LOOKBACK_MS, Takeovers, record};
use ringscrape_wal::scrape::Scrape;

impl ProcessState {
    /// The state of the cluster, if all nodes have stopped and this one has returned in time.
    pub(crate) fn resumed_cluster(&self) -> Option<&Takeovers> {
        self.takeovers
            .as_deref()
            .filter(|takeovers| takeovers.is_cluster_resumed(self.started_ms))
    }
}

impl Collector {
    /// The timestamp of a target's last known scrape, if this node has a source for the target.
    pub(crate) fn last_ms(&self, key: u64) -> Option<i64> {
        Some(self.sources[self.sources.latest_of(key)?].last_ms)
    }

    /// Whether every node scrapes its own target with this key, so that inputs are never shared.
    pub(crate) fn is_local(&self, key: u64) -> bool {
        self.sources
            .latest_of(key)
            .is_some_and(|number| self.sources[number].is_local)
    }

    pub(crate) fn has_left_within(&self, key: u64, time_ms: i64) -> bool {
        let left_ms = self
            .sources
            .latest_of(key)
            .and_then(|number| self.sources[number].left_ms);
        left_ms.is_some_and(|at_ms| at_ms.abs_diff(self.process.now_ms) < time_ms as u64)
    }

    /// Whether a scrape has inputs for the rule, or has failed, so that its target may have some.
    pub(crate) fn may_match(&mut self, scrape: &Scrape) -> bool {
        !record::is_up(scrape) || !self.plans.plan_for(&self.rule, scrape).positions.is_empty()
    }

    /// Returns the inquiry entry for a scrape's target, if another node may have its inputs'
    /// earlier values. The scrape must then wait for the responses.
    #[inline]
    pub(crate) fn snapshot_needed_for(
        &self,
        scrape: &Scrape,
        facts: ScrapeFacts,
    ) -> Option<WantedTarget> {
        let key = scrape.target.key;
        let at_ms = scrape.timestamp_ms;
        let takeovers = self.process.takeovers.as_ref()?;
        if !facts.may_have_moved()
            || facts.is_local
            || at_ms - facts.interval_ms - takeovers.takeover_delay_ms <= self.process.reloaded_ms
        {
            return None;
        }
        // If the previous run crashed, other nodes may have taken its targets over before they all
        // stopped.
        let may_be_old =
            takeovers.has_crashed && takeovers.was_last_to_stop(self.process.previous_run_ms);
        let has_past = |source: &Source| {
            self.is_not_newer(at_ms, source.last_ms)
                || source.is_expected && source.is_next_scrape(at_ms)
                || self.continues_source(source, at_ms)
                    && !source.has_no_state()
                    && (source.is_of_this_run || !may_be_old)
        };
        let source = self
            .sources
            .latest_of(key)
            .map(|number| &self.sources[number]);
        (!source.is_some_and(has_past)).then_some(WantedTarget {
            at_ms,
            key,
            reason: WantReason::Scraped,
        })
    }

    /// Starts a source for a target for which no node has sent a snapshot. If no other node has
    /// owned the target (`is_unknown`), series that appear later are new. If its earlier state was
    /// lost (`is_lost`), such series may be old.
    pub(crate) fn begin_without_snapshot(
        &mut self,
        scrape: &Scrape,
        facts: ScrapeFacts,
        is_unknown: bool,
        is_lost: bool,
    ) {
        let key = scrape.target.key;
        let mut source = self.new_source(key, scrape.timestamp_ms, facts);
        let known = self
            .sources
            .latest_of(key)
            .map(|number| &self.sources[number]);
        if known.is_some_and(|source| {
            self.continues_source(source, scrape.timestamp_ms) && !source.has_no_state()
        }) {
            return;
        }
        if is_unknown && known.is_none_or(Source::has_no_state) {
            source.taken_ms = None;
            source.sum_from_ms = 0;
        } else if is_lost {
            // A node with an empty disk cannot distinguish a restart of all nodes from the
            // cluster's first start.
            source.taken_ms = Some(scrape.timestamp_ms);
        }
        source.is_of_this_run = true;
        self.sources.add(source);
    }

    /// Imports the snapshot that a peer has sent in response to `want`. If this node has forwarded
    /// a promise for the target, `passed_ms` says when.
    pub(crate) fn import_requested(
        &mut self,
        mut snapshot: StateSnapshot,
        want: WantedTarget,
        passed_ms: i64,
    ) {
        if snapshot.inputs.is_empty() && !want.is_promised() {
            // The sender has counted nothing for the target, even if it has closed the interval of
            // this scrape.
            snapshot.source.from_ms = snapshot.source.from_ms.min(want.at_ms - 1);
        }
        snapshot
            .source
            .count_from_scrape(want.at_ms, self.closed_ms, self.interval_ms);
        let from_ms = snapshot.source.from_ms;
        // The sender may have marked the series stale since. That later timestamp must not make
        // this node's samples look old.
        for saved in snapshot.inputs.iter_mut().filter(|_| !want.is_promised()) {
            saved.input.at_ms = saved.input.at_ms.min(want.at_ms - 1);
        }
        snapshot.mark_forwarded(passed_ms);
        self.import(snapshot, from_ms);
    }

    /// Whether this node had the target when all nodes stopped, and none has scraped it since.
    pub(super) fn is_kept_over_restart(&self, source: &Source) -> bool {
        let stopped = self.process.resumed_cluster().zip(self.dropped_ms(source));
        source.left_ms.is_none()
            && stopped.is_some_and(|(takeovers, at_ms)| takeovers.was_last_to_stop(at_ms))
    }

    /// Whether a target was kept over a restart of all nodes, and this node's results depend on
    /// when another node first scrapes it.
    fn is_disputed(&self, source: &Source) -> bool {
        self.is_kept_over_restart(source)
            && source.removed.is_none()
            && source.last_ms > 0
            && !source.is_local
    }

    /// The time up to which intervals may be closed, or `i64::MAX` if there is no limit. After a
    /// restart of all nodes, results are delayed by `PEER_WAIT_MS_MAX` while a peer may still ask
    /// for a kept target, or while a peer that has not returned may still come back.
    pub(crate) fn closable_until_ms(&self) -> i64 {
        let now_ms = self.process.now_ms;
        let late_ms = |takeovers: &Takeovers| now_ms - takeovers.bootstrapped_ms - PEER_WAIT_MS_MAX;
        let resumed = self.process.resumed_cluster();
        let Some(takeovers) = resumed.filter(|takeovers| late_ms(takeovers) < LOOKBACK_MS) else {
            return i64::MAX;
        };
        let is_open = |(_, source): (u32, &Source)| {
            self.is_disputed(source)
                && late_ms(takeovers) < source.interval_ms + SCRAPE_DELAY_MS_MAX
        };
        match late_ms(takeovers) < 0 && takeovers.has_missing_nodes()
            || self.sources.iter().any(is_open)
        {
            true => now_ms - PEER_WAIT_MS_MAX,
            false => i64::MAX,
        }
    }

    /// The time by which a disputed target's new owner should have scraped it; `None` if the target
    /// is not disputed.
    fn due_ms(&self, source: &Source) -> Option<i64> {
        let founded_ms = self.process.resumed_cluster()?.bootstrapped_ms;
        self.is_disputed(source)
            .then_some(founded_ms + source.interval_ms)
    }

    /// Inquiry entries for the targets that were kept over a restart of all nodes, and that another
    /// node should have requested by now.
    pub(crate) fn overdue_targets(&self) -> Vec<WantedTarget> {
        let want = |(_, source): (u32, &Source)| {
            let at_ms = source.last_ms;
            let key = source.key;
            let reason = WantReason::Kept;
            (self.due_ms(source)? + SCRAPE_DELAY_MS_MAX < self.process.now_ms)
                .then_some(WantedTarget { at_ms, key, reason })
        };
        self.sources.iter().filter_map(want).collect()
    }

    /// Stops counting a target that was kept over a restart of all nodes. Another node has removed
    /// it if `removed` is set, and otherwise scrapes it now.
    pub(crate) fn release_kept_target(&mut self, key: u64, removed: Option<(i64, bool)>) {
        if let Some(number) = self.sources.latest_of(key)
            && let Some(due_ms) = self.due_ms(&self.sources[number])
        {
            match removed {
                Some(_) => self.sources[number].removed = removed,
                None => self.sources[number].left_ms = Some(due_ms),
            }
        }
    }

    /// If this run has scraped a target that is still disputed, returns the time of the cluster's
    /// bootstrap, or the start of the open interval if that is later.
    pub(crate) fn disputed_since_ms(&self) -> Option<i64> {
        let is_open =
            |(_, source): (u32, &Source)| source.is_of_this_run && self.is_disputed(source);
        let founded_ms = self.process.resumed_cluster()?.bootstrapped_ms;
        self.sources
            .iter()
            .any(is_open)
            .then_some(founded_ms.max(self.closed_ms + 1))
    }

    /// Marks a target as handed over to the node that requests it, which has closed its intervals
    /// up to `closed_ms`. Returns false, and changes nothing, if a third node may have counted the
    /// target in between. The check is stricter if some node has recently lost its inputs, at
    /// `lost_ms`.
    pub(crate) fn transfer_to_peer(
        &mut self,
        want: WantedTarget,
        closed_ms: i64,
        lost_ms: Option<i64>,
    ) -> bool {
        let Some(number) = self.sources.latest_of(want.key) else {
            return false;
        };
        let source = &self.sources[number];
        if source.has_no_state()
            || !(source.last_ms + 1..self.process.now_ms + LOOKBACK_MS).contains(&want.at_ms)
        {
            return false;
        }
        let delay_ms = self
            .process
            .takeovers
            .as_ref()
            .map_or(0, |takeovers| takeovers.takeover_delay_ms);
        let is_before_loss = lost_ms.is_some_and(|at_ms| source.last_ms <= at_ms + delay_ms);
        let is_idle = source.is_expected || self.dropped_ms(source).is_some();
        let has_ended =
            source.removed.is_some() || source.is_of_this_run && source.dropped_ms.is_some();
        let is_latest = match source.left_ms {
            Some(_) => !is_before_loss && source.is_next_scrape(want.at_ms),
            None => {
                self.continues_source(source, want.at_ms)
                    && (self.is_kept_over_restart(source)
                        || has_ended
                        || is_idle && !is_before_loss)
            }
        };
        if is_latest {
            let closed_ms = closed_ms.min(self.process.now_ms + SCRAPE_DELAY_MS_MAX);
            let left_ms = self.closed_ms.max(closed_ms).max(want.at_ms - 1);
            // The target now counts as handed over, so this node adds no missed increase if it
            // comes back.
            let source = &mut self.sources[number];
            source.left_ms = source.left_ms.or(Some(left_ms));
            source.dropped_ms = None;
        }
        is_latest
    }
}
