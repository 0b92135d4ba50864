//! Writes staleness markers for the results of nodes that have gone without a handover.
//!
//! Several nodes may mark the same series stale. They use the same timestamp, so receivers accept
//! the duplicates.

use super::wait_assessment::DETECTION_DELAY_MS;
use crate::cell::OutputKind;
use crate::collector::Collector;
use crate::plan::GroupKey;
use crate::results::Results;
use crate::stripe::ResultNaming;
use crate::{LOOKBACK_MS, round_up};
use ahash::AHashMap;
use ringscrape_wal::scrape::Scrape;
use std::collections::BTreeMap;

/// The longest time for which a node without a backlog may leave a result unsent.
const SEND_DELAY_MS_MAX: i64 = 10_000;
/// The crash of a node without targets may be noticed this late, and the targets that it had handed
/// over may have moved again by then.
const CRASH_DETECTION_MS_MAX: i64 = 30_000;

/// An absent node's name, the time until which it owned targets, and a kind of its results.
type AbsentNodeKey = (String, i64, OutputKind);

/// The results of absent nodes that this node must mark stale.
#[derive(Debug, Default)]
pub(super) struct AbsentNodeResults {
    /// The groups that each absent node may have had. The value is the end of the first interval in
    /// which that node's result must no longer show, or `None` once the marker is written.
    groups: BTreeMap<AbsentNodeKey, AHashMap<GroupKey, Option<i64>>>,
}

impl AbsentNodeResults {
    /// Records the groups for which the absent nodes may have had results.
    pub(super) fn add(&mut self, collector: &Collector) {
        let interval_ms = collector.interval_ms();
        let Some(takeovers) = &collector.process.takeovers else {
            return;
        };
        for (node, left_ms) in &takeovers.absent_nodes {
            let was_taken_over =
                self.groups
                    .contains_key(&(node.clone(), *left_ms, OutputKind::Latest));
            let owned_ms = match takeovers.new_owner_ms(*left_ms) {
                // The cluster has no owners now, but the other nodes stopped only after they had
                // taken over.
                i64::MAX if was_taken_over => left_ms + takeovers.takeover_delay_ms,
                owned_ms => owned_ms,
            };
            // No markers are needed if the node's last results have left PromQL's lookback by then.
            if owned_ms == i64::MAX
                || owned_ms - round_up(*left_ms, interval_ms) + interval_ms >= LOOKBACK_MS
            {
                continue;
            }
            // The absent node may not have sent the staleness markers for targets that it had just
            // handed over.
            let lately =
                left_ms - 2 * interval_ms - SEND_DELAY_MS_MAX..=owned_ms + CRASH_DETECTION_MS_MAX;
            let taken_over = collector.groups_of_absent_node(lately);
            for kind in OutputKind::ALL {
                let groups = self
                    .groups
                    .entry((node.clone(), *left_ms, *kind))
                    .or_default();
                for (group, scrape_interval_ms) in &taken_over {
                    let wait_ms = takeovers
                        .sum_delay_ms(*scrape_interval_ms, interval_ms)
                        .max(0);
                    let until_ms = owned_ms
                        + if *kind == OutputKind::Latest {
                            wait_ms
                        } else {
                            0
                        };
                    groups
                        .entry(group.clone())
                        .or_insert(Some(round_up(until_ms + 1, interval_ms)));
                }
            }
        }
    }

    /// Returns the staleness markers that are due after an interval has closed.
    pub(super) fn take_due(&mut self, naming: &ResultNaming, collector: &Collector) -> Vec<Scrape> {
        // Write none just after this process has started: a running peer counts as absent until its
        // first message arrives.
        let process = &collector.process;
        if (0..DETECTION_DELAY_MS).contains(&(process.now_ms - process.started_ms)) {
            return Vec::new();
        }
        self.take_until(collector.closed_ms(), naming, collector)
    }

    /// Returns all pending staleness markers, for when this node stops. The nodes that remain may
    /// not know of the absent ones.
    pub(super) fn take_all(&mut self, naming: &ResultNaming, collector: &Collector) -> Vec<Scrape> {
        self.add(collector);
        let now_ms = collector.process.now_ms;
        let until_ms = round_up(now_ms + 1, collector.interval_ms()).min(now_ms + LOOKBACK_MS);
        let ends = self
            .groups
            .values_mut()
            .flat_map(|group| group.values_mut());
        ends.flatten()
            .for_each(|end_ms| *end_ms = until_ms.min(*end_ms));
        self.take_until(until_ms, naming, collector)
    }

    /// Returns the staleness markers for the intervals that end by `until_ms`. Each is dated just
    /// before its interval's end, so that a node that returns can still write its result at the
    /// end.
    fn take_until(
        &mut self,
        until_ms: i64,
        naming: &ResultNaming,
        collector: &Collector,
    ) -> Vec<Scrape> {
        let absent = collector
            .process
            .takeovers
            .as_ref()
            .map_or(&[][..], |takeovers| &takeovers.absent_nodes);
        self.groups.retain(|(node, left_ms, _), _| {
            absent
                .iter()
                .any(|(name, since_ms)| (name, *since_ms) == (node, *left_ms))
        });
        let mut records = Vec::new();
        for ((node, _, kind), groups) in &mut self.groups {
            let mut due = BTreeMap::<i64, Vec<GroupKey>>::new();
            for (group, end_ms) in groups {
                if let Some(end_ms) = end_ms.take_if(|end_ms| *end_ms <= until_ms) {
                    due.entry(end_ms).or_default().push(group.clone());
                }
            }
            let mut naming = naming.clone();
            naming
                .node
                .iter_mut()
                .for_each(|(_, label_value)| label_value.clone_from(node));
            for (end_ms, groups) in due {
                records.extend(Results::markers(&naming, groups, &[*kind], end_ms - 1));
            }
        }
        records
    }
}
