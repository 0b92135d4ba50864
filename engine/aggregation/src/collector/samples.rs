//! Takes the samples and staleness markers of one record, input by input.

use super::Collector;
use crate::histogram::Histogram;
use crate::inputs::{self, Flags, NO_GROUP, UNKNOWN_MS};
use crate::plan::Plan;
use crate::round_up;
use ringscrape_wal::scrape::{OptionalColumns, Scrape};

/// What holds for all samples of a record.
#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) source: u32,
    pub(super) at_ms: i64,
    /// The end of the interval in which they count.
    pub(super) end_ms: i64,
    /// As `Collector::firsts`.
    pub(super) firsts: [bool; 2],
}

/// One sample of a record.
#[derive(Debug, Clone, Copy, Default)]
struct Sample<'a> {
    value: f64,
    histogram: Option<&'a [u8]>,
    /// Its own timestamp. That of a repeat is `UNKNOWN_MS`, since the log does not have it.
    stamp_ms: Option<i64>,
}

impl<'a> Sample<'a> {
    fn add_sides(&mut self, sides: &'a OptionalColumns, position: u32) {
        let stamp = (sides.timestamps).binary_search_by_key(&position, |side| side.index);
        let is_repeat = sides.skipped.binary_search(&position).is_ok();
        let stamp_ms = stamp.ok().map(|index| sides.timestamps[index].timestamp_ms);
        self.stamp_ms = is_repeat.then_some(UNKNOWN_MS).or(stamp_ms);
        let histogram = (sides.histograms).binary_search_by_key(&position, |side| side.index);
        self.histogram = histogram.ok().map(|index| &*sides.histograms[index].bytes);
    }
}

impl Collector {
    pub(super) fn add_samples(&mut self, scrape: &Scrape, plan: &Plan, step: Step) {
        let slots = std::mem::take(&mut self.sources[step.source].slots);
        let are_own = match step.firsts {
            [true, false] => plan.ids(&scrape.target).map(|(_, is_own)| is_own).collect(),
            _ => Vec::new(),
        };
        for (index, (slot, position)) in slots.iter().zip(&plan.positions).enumerate() {
            let mut sample = Sample {
                value: scrape.values[*position as usize],
                ..Sample::default()
            };
            if let Some(sides) = &scrape.sides {
                sample.add_sides(sides, *position);
            }
            let counts_first = *are_own.get(index).unwrap_or(&step.firsts[1]);
            self.add_sample(*slot, sample, &step, counts_first);
        }
        self.sources[step.source].slots = slots;
    }

    pub(super) fn add_markers(&mut self, scrape: &Scrape, end_ms: i64) {
        let (plan, at_ms) = (self.plans.of_stale(&self.rule, scrape), scrape.timestamp_ms);
        for ((id, _), group) in plan.ids(&scrape.target).zip(&plan.groups) {
            if let Some(slot) = self.inputs.find(id, |one| one.group == *group)
                && !self.is_past(at_ms, self.inputs.list[slot as usize].at_ms)
            {
                self.advance(slot, at_ms, end_ms);
                self.end(slot, at_ms);
            }
        }
    }

    #[inline]
    fn add_sample(&mut self, slot: u32, mut sample: Sample, step: &Step, mut counts_first: bool) {
        let index = slot as usize;
        let (known_ms, source) = (
            self.inputs.list[index].at_ms,
            self.inputs.list[index].source,
        );
        let is_renewed = sample.stamp_ms.is_some() && self.renews(slot, &mut sample);
        if self.is_past(step.at_ms, known_ms) && !is_renewed {
            return;
        }
        let at_ms = if is_renewed && self.is_past(step.at_ms, known_ms) {
            known_ms
        } else {
            step.at_ms
        };
        self.advance(slot, at_ms, step.end_ms);
        if source != step.source {
            if !self.goes_on(&self.sources[source], at_ms) {
                self.release(slot);
                self.inputs.reset(slot);
                counts_first = false;
            }
            self.inputs.list[index].source = step.source;
        }
        let start_ms = step.end_ms - self.interval_ms;
        let is_old = |stamp_ms: i64| stamp_ms < start_ms.min(at_ms);
        if self.rule.ignore_old_samples && sample.stamp_ms.is_some_and(is_old) {
            self.counts.too_old += 1;
            return self.end(slot, at_ms);
        } else if sample.histogram.is_none() && sample.value.is_nan() {
            self.counts.nan += 1;
            return self.end(slot, at_ms);
        }
        self.inputs.set_time(slot, sample.stamp_ms);
        let (input, flags) = (&mut self.inputs.list[index], &mut self.inputs.flags[index]);
        flags.set(Flags::LIVE, true);
        flags.set(Flags::STAMPED, sample.stamp_ms.is_some());
        input.at_ms = at_ms;
        if let Some(bytes) = sample.histogram {
            input.value = f64::NAN;
            flags.set(Flags::HELD, false);
            let is_repeat = sample.stamp_ms.is_some() && !is_renewed;
            let is_used = self.add_histogram(slot, (bytes, is_repeat), step.end_ms, counts_first);
            self.counts.histograms += u64::from(!is_used);
            return;
        }
        let before = std::mem::replace(&mut input.value, sample.value);
        if self.needs.dedup_ms == 0 {
            self.count(slot, before, step.end_ms, counts_first);
        } else if !flags.has(Flags::HELD) {
            flags.set(Flags::HELD, true);
            flags.set(Flags::COUNTS_FIRST, counts_first);
        }
    }

    /// Whether a sample's own timestamp is later than the input's. If not, it is made a repeat of
    /// the input's value, which is what the receiver would keep.
    fn renews(&self, slot: u32, sample: &mut Sample) -> bool {
        let is_stamped = self.inputs.flags[slot as usize].has(Flags::STAMPED);
        let known_ms = if is_stamped {
            self.inputs.time_ms(slot)
        } else {
            UNKNOWN_MS
        };
        let is_renewed = sample.stamp_ms > Some(known_ms);
        let value = self.inputs.list[slot as usize].value;
        if !is_renewed && !value.is_nan() {
            (sample.value, sample.stamp_ms) = (value, Some(known_ms));
        }
        is_renewed
    }

    /// Finishes an input's earlier periods and intervals, before it gets a sample or marker at
    /// `at_ms`.
    #[inline]
    fn advance(&mut self, slot: u32, at_ms: i64, end_ms: i64) {
        let (known_ms, start_ms) = (
            self.inputs.list[slot as usize].at_ms,
            end_ms - self.interval_ms,
        );
        if known_ms <= start_ms && self.closed_ms < start_ms {
            self.settle_until(slot, start_ms);
        }
        let period_ms = self.needs.dedup_ms;
        if self.inputs.flags[slot as usize].has(Flags::HELD)
            && (period_ms < self.interval_ms && round_up(known_ms, period_ms) < at_ms)
        {
            self.release(slot);
        }
    }

    /// Ends an input. It keeps its value, from which a counter goes on if it comes back.
    fn end(&mut self, slot: u32, at_ms: i64) {
        let index = slot as usize;
        if self.inputs.flags[index].has(Flags::HELD) {
            self.inputs.set_time(slot, Some(self.inputs.time_ms(slot)));
        }
        self.inputs.flags[index].set(Flags::LIVE, false);
        self.inputs.list[index].at_ms = at_ms;
    }

    /// Counts the value that an input holds for `dedup_interval`, unless its next owner does.
    pub(super) fn release(&mut self, slot: u32) {
        let index = slot as usize;
        let (input, flags) = (self.inputs.list[index], self.inputs.flags[index]);
        let has_left = |left_ms| round_up(input.at_ms, self.needs.dedup_ms) > left_ms;
        if !flags.has(Flags::HELD) || self.sources[input.source].left_ms.is_some_and(has_left) {
            return;
        }
        self.inputs.flags[index].set(Flags::HELD, false);
        // After a crash, the node that has handed the value over may have given it to another too.
        let (source, takeovers) = (&self.sources[input.source], &self.process.takeovers);
        if source.is_expected
            && !source.is_of_this_run
            && !self.process.is_replaying
            && takeovers.as_ref().is_some_and(|own| own.has_crashed)
        {
            return;
        }
        let counted = self.inputs.counted.get_mut(index);
        let before = counted.map_or(f64::NAN, |own| std::mem::replace(own, input.value));
        self.count(
            slot,
            before,
            self.end_of(input.at_ms),
            flags.has(Flags::COUNTS_FIRST),
        );
    }

    /// Adds an input's value to its cell. `before` is the value that was counted last.
    #[inline]
    fn count(&mut self, slot: u32, before: f64, end_ms: i64, counts_first: bool) {
        let (needs, input) = (&self.needs, self.inputs.list[slot as usize]);
        if !needs.samples && !needs.counters && !needs.spans || input.group == NO_GROUP {
            return;
        }
        let time_ms = self.inputs.time_ms(slot);
        let cell = self.intervals.at(end_ms).cell(input.group);
        cell.samples += 1;
        if needs.samples {
            cell.add(input.value, time_ms, needs);
        }
        let mut increase = 0.0;
        if needs.counters {
            increase = inputs::increase(before, input.value);
            self.counts.resets += u64::from(input.value < before);
            if before.is_nan() && counts_first {
                cell.firsts += input.value;
            }
            cell.increase += increase;
        }
        if let Some(span) = self.inputs.spans.get_mut(slot as usize) {
            span.add(increase, time_ms, (end_ms / self.interval_ms) as u32);
        }
    }

    /// Returns false if the histogram is of no use.
    fn add_histogram(
        &mut self,
        slot: u32,
        (bytes, is_repeat): (&[u8], bool),
        end_ms: i64,
        counts_first: bool,
    ) -> bool {
        if !self.needs.sum && !self.needs.histogram_counters {
            return false;
        }
        let known = self.inputs.histograms.get(&slot).filter(|_| is_repeat);
        let bytes = known.cloned().unwrap_or_else(|| bytes.into());
        let now = self
            .needs
            .histogram_counters
            .then(|| Histogram::decode(&bytes));
        let before = self.inputs.histograms.insert(slot, bytes);
        let Some(Ok(now)) = now else {
            return now.is_none();
        };
        let group = self.inputs.list[slot as usize].group;
        let rare = self.intervals.at(end_ms).cell(group).rare();
        match before.and_then(|bytes| Histogram::decode(&bytes).ok()) {
            Some(before) => {
                let increase = now.since(before);
                self.counts.resets += u64::from(increase.is_none());
                increase.unwrap_or(now).add_to(&mut rare.increase)
            }
            None => {
                now.emptied().add_to(&mut rare.increase)
                    && (!counts_first || now.add_to(&mut rare.firsts))
            }
        }
    }
}
