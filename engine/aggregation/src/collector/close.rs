//! Closes a collector's interval.

use super::{Collector, Partial};
use crate::cell::Cell;
use crate::target::Tracked;
use ahash::AHashSet;

/// The last value of a counter that has ended is kept for at least this long.
const ENDED_MS: i64 = 15 * 60_000;
/// And that of a target that is no longer scraped but has not ended, as when discovery fails.
const SILENT_MS: i64 = 60 * 60_000;

impl Collector {
    /// Closes the open interval. All its records must have been pushed and processed.
    pub fn close(&mut self) -> Partial {
        let end_ms = self.open_ms.unwrap_or(self.closed_ms);
        let mut held = Vec::from_iter(self.held.keys().copied());
        held.sort_unstable();
        held.into_iter().for_each(|key| self.release(key));
        (self.cells).resize_with(self.plans.groups.labels().len(), Cell::default);
        let inputs = self.close_targets(end_ms);
        (self.open_ms, self.closed_ms) = (None, end_ms);
        let is_used = Vec::from_iter(self.cells.iter().map(|cell| cell.is_known));
        let labels = self.plans.groups.labels().iter();
        let cells = labels.zip(self.cells.drain(..));
        let cells =
            cells.filter(|(_, cell)| cell.is_known || cell.samples > 0 || cell.rare.is_some());
        let cells = cells.filter_map(|(labels, cell)| Some((labels.clone()?, cell)));
        let cells = cells.collect();
        self.plans.sweep(end_ms);
        self.plans.free_groups(is_used);
        (self.cells).resize_with(self.plans.groups.labels().len(), Cell::default);
        let waiting = || self.later.iter().chain(&self.unsorted);
        let resume = waiting().next().map_or(self.read, |entry| entry.position);
        Partial {
            cells,
            next_record_ms: waiting().map(|entry| entry.scrape.timestamp_ms).min(),
            state: self.save(resume),
            logged: self.logged.take().unwrap_or_default(),
            resume,
            inputs,
        }
    }

    /// Adds what is worked out once per interval, and forgets what has ended long ago. Returns the
    /// number of inputs.
    fn close_targets(&mut self, end_ms: i64) -> u64 {
        let (needs, live_ms, mut inputs) = (self.needs, self.live_ms(), 0);
        let mut marked = AHashSet::new();
        self.targets.retain(|_, own| {
            // From the first scrape elsewhere on, the target's rate and value count there.
            if own.left_ms.is_some_and(|left_ms| left_ms <= end_ms) {
                let counted_ms = own.counted_ms;
                *own = Tracked::moved(end_ms);
                own.counted_ms = counted_ms;
                return needs.firsts;
            }
            let is_live = end_ms.saturating_sub(own.last_ms) <= live_ms;
            if is_live {
                inputs += own.current.groups.len() as u64;
                if needs.sum {
                    own.add_latest(&mut self.cells, &mut self.counts);
                }
            }
            for one in own.all_inputs_mut() {
                one.close_spans(&mut self.cells);
            }
            own.forget_ended(live_ms.max(ENDED_MS));
            let has_ended = own.current.groups.is_empty() && !own.is_up;
            let keep_ms = match (own.is_replica, needs.ended(), has_ended) {
                (false, true, true) => ENDED_MS,
                (false, false, _) => 0,
                _ => SILENT_MS,
            };
            let is_kept = own.idle_ms <= keep_ms.max(live_ms)
                && (!own.is_empty() || own.is_replica || own.is_baseline);
            own.idle_ms += self.rule.interval_ms as i64;
            let lists = own.ended.iter().map(|(_, one)| (&one.groups, false));
            for (groups, is_live) in lists.chain([(&own.current.groups, is_live)]) {
                if is_kept && marked.insert((groups.as_ptr(), is_live)) {
                    mark(&mut self.cells, groups, is_live);
                }
            }
            is_kept
        });
        inputs
    }
}

fn mark(cells: &mut [Cell], groups: &[u32], is_live: bool) {
    for group in groups {
        if let Some(cell) = cells.get_mut(*group as usize) {
            cell.is_known = true;
            cell.is_live |= is_live;
        }
    }
}
