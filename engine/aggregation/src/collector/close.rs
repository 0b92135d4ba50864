//! Closes a rule's intervals, and forgets the inputs that ended long ago.
//!
//! To *settle* an input for an interval is to add what it contributes once for each interval, such
//! as its latest value and its rate.

use super::Collector;
use crate::cell::Cell;
use crate::histogram::Histogram;
use crate::inputs::{Flags, NO_GROUP};
use crate::plan::GroupKey;
use crate::{LOOKBACK_MS, round_down, round_up};

/// The last value of a counter that has ended is kept for at least this long.
const ENDED_COUNTER_RETENTION_MS: i64 = 15 * 60_000;
/// For how long a source keeps its first values (`Source::opening`), so that a late handover can
/// still add the increase before them.
const FIRST_VALUES_RETENTION_MS: i64 = 2 * LOOKBACK_MS;

impl Collector {
    pub(crate) fn closed_ms(&self) -> i64 {
        self.closed_ms
    }

    pub(crate) fn began_ms(&self) -> i64 {
        self.began_ms
    }

    pub(crate) fn interval_ms(&self) -> i64 {
        self.interval_ms
    }

    /// Whether the open interval ends so far ahead that the clock must have been set back.
    pub(crate) fn is_ahead_of_clock(&self) -> bool {
        self.closed_ms > self.process.now_ms + self.interval_ms + 2 * LOOKBACK_MS
    }

    /// The end of the interval to close next, if all scrapes up to `complete_ms` have been added.
    /// Intervals without inputs are left out.
    pub(crate) fn next_end_ms(&self, complete_ms: i64) -> i64 {
        let next_ms = self.next_end_after(self.closed_ms);
        let first_ms = self
            .intervals
            .all()
            .first()
            .map_or(i64::MAX, |interval| interval.end_ms);
        match self.is_idle {
            true => first_ms.min(next_ms.max(round_down(complete_ms, self.interval_ms))),
            false => first_ms.min(next_ms),
        }
    }

    /// The end of the next interval after `end_ms` that gets results. Intervals in which the
    /// process was down get results only while PromQL's lookback would still find a raw sample.
    fn next_end_after(&self, end_ms: i64) -> i64 {
        let process = &self.process;
        let next_ms = end_ms + self.interval_ms;
        match process.previous_run_ms > 0 && end_ms > process.previous_run_ms + LOOKBACK_MS {
            true => next_ms.max(round_up(process.started_ms, self.interval_ms)),
            false => next_ms,
        }
    }

    /// Adds an input's latest value and rate to every open interval that ends by `until_ms`.
    #[inline(never)]
    pub(super) fn settle_until(&mut self, slot: u32, until_ms: i64) {
        let input = self.inputs.list[slot as usize];
        let life_ms = self
            .staleness_ms(&self.sources[input.source])
            .max(self.interval_ms);
        let until_ms = until_ms.min(input.at_ms.saturating_add(life_ms));
        let mut end_ms = self.interval_end_for(input.at_ms);
        while end_ms <= until_ms {
            self.settle(slot, end_ms);
            if !self.inputs.flags[slot as usize].has(Flags::LIVE) {
                break;
            }
            end_ms = self.next_end_after(end_ms);
        }
        self.count_held_value(slot);
    }

    #[inline]
    fn settle(&mut self, slot: u32, end_ms: i64) {
        self.settle_samples(slot, end_ms);
        self.settle_latest(slot, end_ms);
    }

    /// Whether an input counts on this node in the interval that ends at `end_ms`.
    #[inline]
    fn counts_here(&self, slot: u32, end_ms: i64) -> bool {
        let input = &self.inputs.list[slot as usize];
        let source = &self.sources[input.source];
        (source.from_ms < end_ms && source.left_ms.is_none_or(|left_ms| end_ms <= left_ms))
            && input.group != NO_GROUP
    }

    /// Counts an input's held value, and adds the input's rate and series count to the interval
    /// that ends at `end_ms`.
    #[inline]
    fn settle_samples(&mut self, slot: u32, end_ms: i64) {
        self.count_held_value(slot);
        let Some(span) = self.inputs.rate_windows.get(slot as usize).copied() else {
            return;
        };
        if i64::from(span.seen) * self.interval_ms == end_ms && self.counts_here(slot, end_ms) {
            let cell = self
                .intervals
                .get_or_add(end_ms)
                .cell(self.inputs.list[slot as usize].group);
            cell.series += 1;
            if span.to_ms > span.from_ms {
                cell.rates.0 += span.increase / ((span.to_ms - span.from_ms) as f64 / 1e3);
                cell.rates.1 += 1;
            }
        }
    }

    /// Whether an input is still live, and counts on this node, at `end_ms`.
    #[inline]
    fn is_live(&self, slot: u32, end_ms: i64) -> bool {
        let input = &self.inputs.list[slot as usize];
        let flags = self.inputs.flags[slot as usize];
        let source = &self.sources[input.source];
        // Inputs with their own timestamps outlive their removed target only without a cluster. In
        // a cluster, another node may get the series.
        let outlasts = || flags.has(Flags::HAS_OWN_TIMESTAMP) && self.process.takeovers.is_none();
        let is_removed = |(at_ms, ends_all)| at_ms <= end_ms && (ends_all || !outlasts());
        flags.has(Flags::LIVE)
            && end_ms - input.at_ms < self.staleness_ms(source)
            && self.counts_here(slot, end_ms)
            && !source.removed.is_some_and(is_removed)
            && self
                .owned_elsewhere_ms(source)
                .is_none_or(|(taken_ms, takeovers)| {
                    end_ms - takeovers.sum_delay_ms(source.interval_ms, self.interval_ms)
                        <= taken_ms
                })
    }

    /// Adds an input's latest value to its cell, unless the input has ended.
    #[inline]
    fn settle_latest(&mut self, slot: u32, end_ms: i64) {
        if !self.is_live(slot, end_ms) {
            return;
        }
        let input = &self.inputs.list[slot as usize];
        let cell = self.intervals.get_or_add(end_ms).cell(input.group);
        cell.inputs += 1;
        if !self.needs.sum || end_ms <= self.sources[input.source].sum_from_ms {
            return;
        }
        if !input.value.is_nan() {
            cell.latest.0 += input.value;
            cell.latest.1 += 1;
        } else if let Some(bytes) = self.inputs.histograms.get(&slot) {
            let latest = Histogram::decode(bytes);
            let fits = latest.is_ok_and(|latest| latest.add_to(&mut cell.rare().latest));
            self.counts.histograms += u64::from(!fits);
        }
    }

    /// Closes the interval that ends at `end_ms`, which must come from `next_end_ms`. Returns a
    /// cell for each group that has an input, even if that input has ended.
    pub(crate) fn close(&mut self, end_ms: i64) -> Vec<(GroupKey, Cell)> {
        assert!(end_ms > self.closed_ms, "BUG: an interval is closed twice");
        for slot in 0..self.inputs.list.len() as u32 {
            if self.inputs.is_used(slot) && self.inputs.list[slot as usize].at_ms <= end_ms {
                self.settle(slot, end_ms);
            }
        }
        let mut is_used = self.forget_ended(end_ms);
        let cells = self.take_cells(end_ms, &is_used);
        self.is_idle = cells
            .iter()
            .all(|(_, cell)| cell.inputs == 0 && !cell.has_samples());
        self.closed_ms = end_ms;
        let open = self
            .intervals
            .all()
            .iter()
            .flat_map(|interval| &interval.cells);
        open.for_each(|(group, _)| is_used[*group as usize] = true);
        self.plans.sweep(end_ms);
        self.plans.free_groups(is_used);
        cells
    }

    /// For a stopping node: removes the cells of the open interval, but leaves the interval open
    /// for the next run. Returns the interval's end and the cells, which include the latest values
    /// of the inputs that stay on this node.
    pub(crate) fn drain_open_interval(&mut self, now_ms: i64) -> (i64, Vec<(GroupKey, Cell)>) {
        let end_ms = self.interval_end_for(now_ms);
        let takeovers = self.process.takeovers.as_ref();
        let has_owners = takeovers.is_some_and(|takeovers| takeovers.bootstrapped_ms < i64::MAX);
        for slot in Vec::from_iter(self.inputs.slots()) {
            // Leave out targets that this node is not scraping. After a planned stop, no peer would
            // mark their `sum` stale.
            let source = &self.sources[self.inputs.list[slot as usize].source];
            let is_elsewhere = has_owners && (source.is_expected || source.dropped_ms.is_some());
            let is_kept =
                !has_owners && source.left_ms.is_none() || self.is_kept_over_restart(source);
            if is_kept || self.is_live(slot, end_ms) && !is_elsewhere {
                self.settle_latest(slot, end_ms);
            } else {
                self.settle_samples(slot, end_ms);
                let span = self.inputs.rate_windows.get_mut(slot as usize);
                span.into_iter().for_each(|span| span.seen = 0);
            }
        }
        (end_ms, self.take_cells(end_ms, &[]))
    }

    fn take_cells(&mut self, end_ms: i64, is_known: &[bool]) -> Vec<(GroupKey, Cell)> {
        self.merge_into(end_ms, end_ms - 1);
        let interval = self.intervals.get_or_add(end_ms);
        for (group, _) in (0..).zip(is_known).filter(|(_, is_known)| **is_known) {
            interval.cell(group);
        }
        let cells = self
            .intervals
            .take_until(end_ms)
            .map_or_else(Vec::new, |interval| interval.cells);
        let named = cells
            .into_iter()
            .map(|(group, cell)| (self.plans.groups.key(group), cell));
        named.collect()
    }

    /// Makes the interval that ends at `end_ms` the next one, in place of all that end by
    /// `until_ms`.
    pub(crate) fn skip_to(&mut self, end_ms: i64, until_ms: i64) {
        self.merge_into(end_ms, until_ms);
        self.closed_ms = end_ms - self.interval_ms;
    }

    /// Merges all intervals that end by `until_ms` into the one that ends at `end_ms`. Intervals
    /// that are too old contribute only their increases.
    fn merge_into(&mut self, end_ms: i64, until_ms: i64) {
        let skipped = std::iter::from_fn(|| self.intervals.take_until(until_ms));
        for interval in Vec::from_iter(skipped) {
            let is_old = interval.end_ms.abs_diff(end_ms) > LOOKBACK_MS as u64;
            for (group, cell) in interval.cells {
                let sum = self.intervals.get_or_add(end_ms).cell(group);
                self.counts.histograms += sum.merge(cell.into_carry_over(is_old));
            }
        }
    }

    /// Removes the inputs and sources that are no longer needed. Returns whether each group still
    /// has an input.
    fn forget_ended(&mut self, end_ms: i64) -> Vec<bool> {
        // Time in which the process was down does not count towards expiry.
        let started_ms = self.process.started_ms.min(end_ms);
        let mut is_listed = vec![false; self.inputs.list.len()];
        for (_, source) in self.sources.iter() {
            source
                .slots
                .iter()
                .for_each(|slot| is_listed[*slot as usize] = true);
        }
        let mut has_inputs = vec![false; self.sources.capacity()];
        let mut is_used = vec![false; self.plans.groups.len()];
        let mut ended = Vec::new();
        for slot in self.inputs.slots() {
            let input = &self.inputs.list[slot as usize];
            let flags = self.inputs.flags[slot as usize];
            let source = &self.sources[input.source];
            let is_kept = is_listed[slot as usize] || input.at_ms > end_ms || {
                let is_needed =
                    flags.has(Flags::LIVE) && source.left_ms.is_none_or(|ms| ms > end_ms);
                match self.needs.counters {
                    true => {
                        let known_ms = input.at_ms.max(source.down_ms).max(started_ms);
                        end_ms - known_ms
                            <= self.staleness_ms(source).max(ENDED_COUNTER_RETENTION_MS)
                    }
                    false => is_needed && end_ms - input.at_ms < self.staleness_ms(source),
                }
            };
            if is_kept {
                has_inputs[input.source as usize] = true;
                is_used
                    .get_mut(input.group as usize)
                    .into_iter()
                    .for_each(|is_used| *is_used = true);
            } else {
                ended.push(slot);
            }
        }
        self.inputs.remove(&ended);
        self.inputs.sort_free_slots();
        let mut sources = std::mem::take(&mut self.sources);
        sources.retain(|number, source| {
            let idle_ms = end_ms - source.last_ms.max(source.from_ms).max(started_ms);
            let is_over = idle_ms > self.staleness_ms(source);
            let is_gone = source.left_ms.is_some()
                || source
                    .removed
                    .is_some_and(|(removed_ms, _)| removed_ms <= end_ms);
            if is_gone && !source.has_relative_ids
                || idle_ms > self.staleness_ms(source).max(ENDED_COUNTER_RETENTION_MS)
            {
                (source.plan, source.slots) = Default::default();
            }
            // Keep a dropped source for its next owner, which must learn that no dead node's `sum`
            // still includes the target.
            let is_unowned = self.needs.sum && source.dropped_ms.is_some() && !is_gone;
            // A baseline that was handed over is known only here, until a scrape succeeds.
            let is_down =
                self.needs.counters && source.last_ms > 0 && source.down_ms == source.last_ms;
            let is_awaited =
                (source.is_expected || source.began_without_values() || is_unowned || is_down)
                    && !is_over;
            source
                .opening
                .take_if(|(at_ms, _)| end_ms - *at_ms > FIRST_VALUES_RETENTION_MS);
            source.had_no_inputs = !has_inputs[number as usize] && source.slots.is_empty();
            !source.had_no_inputs || is_awaited
        });
        self.sources = sources;
        self.settings.sweep(started_ms, end_ms);
        is_used
    }

    /// Frees the plans of series that no longer exist.
    pub(crate) fn sweep(&mut self) {
        self.plans.sweep(self.process.now_ms);
    }
}
