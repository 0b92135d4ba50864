//! Ends the results of nodes that have gone without a handover.
//!
//! Several nodes may end one series. They do so with the same timestamp, which receivers accept.

use super::outlook::NOTICE_MS;
use crate::cell::Kind;
use crate::collector::Collector;
use crate::plan::GroupKey;
use crate::results::Results;
use crate::stripe::Naming;
use crate::{LOOKBACK_MS, round_up};
use ahash::AHashMap;
use ringscrape_wal::scrape::Scrape;
use std::collections::BTreeMap;

/// For how long a node that is not behind may keep a result unsent.
const UNSENT_MS: i64 = 10_000;
/// The crash of a node without targets is noticed this late, and they may have moved on by then.
const UNNOTICED_MS: i64 = 30_000;

/// A node's name, the time until which it had targets, and the kind of its results.
type Silent = (String, i64, Kind);

/// The results of other nodes that this one ends.
#[derive(Debug, Default)]
pub(super) struct Others {
    /// The groups that still need markers, each with the end of the first interval in which the
    /// silent node's result must no longer show.
    groups: BTreeMap<Silent, AHashMap<GroupKey, Option<i64>>>,
}

impl Others {
    /// Takes the groups that the absent nodes may have had.
    pub(super) fn add(&mut self, collector: &Collector) {
        let interval_ms = collector.interval_ms();
        let Some(takeovers) = &collector.process.takeovers else {
            return;
        };
        for (node, left_ms) in &takeovers.absent {
            let was_taken_over =
                (self.groups).contains_key(&(node.clone(), *left_ms, Kind::Latest));
            let owned_ms = match takeovers.owned_ms(*left_ms) {
                // The other nodes have stopped only since.
                i64::MAX if was_taken_over => left_ms + takeovers.delay_ms,
                owned_ms => owned_ms,
            };
            // Queries no longer see results that are older.
            if owned_ms == i64::MAX
                || owned_ms - round_up(*left_ms, interval_ms) + interval_ms >= LOOKBACK_MS
            {
                continue;
            }
            // It may not have ended the results of the targets that it had just handed over.
            let lately = left_ms - 2 * interval_ms - UNSENT_MS..=owned_ms + UNNOTICED_MS;
            let taken_over = collector.groups_of_others(lately);
            for kind in Kind::ALL {
                let groups = self
                    .groups
                    .entry((node.clone(), *left_ms, *kind))
                    .or_default();
                for (group, scrape_interval_ms) in &taken_over {
                    let wait_ms = takeovers.wait_ms(*scrape_interval_ms, interval_ms).max(0);
                    let until_ms = owned_ms + if *kind == Kind::Latest { wait_ms } else { 0 };
                    groups
                        .entry(group.clone())
                        .or_insert(Some(round_up(until_ms + 1, interval_ms)));
                }
            }
        }
    }

    /// The markers that are due after an interval has closed.
    pub(super) fn take_due(&mut self, naming: &Naming, collector: &Collector) -> Vec<Scrape> {
        // After a start, a running node counts as absent until it has been heard of.
        let process = &collector.process;
        if (0..NOTICE_MS).contains(&(process.now_ms - process.started_ms)) {
            return Vec::new();
        }
        self.take_until(collector.closed_ms(), naming, collector)
    }

    /// All markers that a stopping node owes, since its successors may not know the absent nodes.
    pub(super) fn take_all(&mut self, naming: &Naming, collector: &Collector) -> Vec<Scrape> {
        self.add(collector);
        let now_ms = collector.process.now_ms;
        let until_ms = round_up(now_ms + 1, collector.interval_ms()).min(now_ms + LOOKBACK_MS);
        let ends = self.groups.values_mut().flat_map(|it| it.values_mut());
        (ends.flatten()).for_each(|end_ms| *end_ms = until_ms.min(*end_ms));
        self.take_until(until_ms, naming, collector)
    }

    /// A marker's timestamp is just before its interval's end, so that a node that returns can
    /// still write its result at the end.
    fn take_until(&mut self, until_ms: i64, naming: &Naming, collector: &Collector) -> Vec<Scrape> {
        let absent = collector
            .process
            .takeovers
            .as_ref()
            .map_or(&[][..], |own| &own.absent);
        (self.groups).retain(|(node, left_ms, _), _| {
            absent.iter().any(|it| (&it.0, it.1) == (node, *left_ms))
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
            (naming.node.iter_mut()).for_each(|(_, own)| own.clone_from(node));
            for (end_ms, groups) in due {
                records.extend(Results::markers(&naming, groups, &[*kind], end_ms - 1));
            }
        }
        records
    }
}
