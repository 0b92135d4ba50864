//! Adds the samples and staleness markers of one record to their inputs.

use super::Collector;
use crate::histogram::Histogram;
use crate::inputs::{self, Flags, NO_GROUP, UNKNOWN_MS};
use crate::plan::Plan;
use crate::round_up;
use ringscrape_wal::scrape::{OptionalColumns, Scrape};

/// The values that are the same for all samples of a record.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordContext {
    pub(super) source: u32,
    pub(super) at_ms: i64,
    /// The end of the interval in which the samples count.
    pub(super) end_ms: i64,
    /// Whether first values count as increases; see `Collector::counts_first_values`.
    pub(super) counts_first_values: [bool; 2],
}

/// One sample of a record.
#[derive(Debug, Clone, Copy, Default)]
struct Sample<'a> {
    value: f64,
    histogram: Option<&'a [u8]>,
    /// The sample's explicit timestamp, if any. It is `UNKNOWN_MS` for a repeat of the previous
    /// scrape's sample, since the WAL omits the timestamp then.
    own_timestamp_ms: Option<i64>,
}

impl<'a> Sample<'a> {
    fn read_optional_columns(&mut self, sides: &'a OptionalColumns, position: u32) {
        let stamp = sides
            .timestamps
            .binary_search_by_key(&position, |side| side.index);
        let is_repeat = sides.skipped.binary_search(&position).is_ok();
        let stamp_ms = stamp.ok().map(|index| sides.timestamps[index].timestamp_ms);
        self.own_timestamp_ms = is_repeat.then_some(UNKNOWN_MS).or(stamp_ms);
        let histogram = sides
            .histograms
            .binary_search_by_key(&position, |side| side.index);
        self.histogram = histogram.ok().map(|index| &*sides.histograms[index].bytes);
    }
}

impl Collector {
    pub(super) fn add_samples(&mut self, scrape: &Scrape, plan: &Plan, step: RecordContext) {
        let slots = std::mem::take(&mut self.sources[step.source].slots);
        let are_own = match step.counts_first_values {
            [true, false] => plan
                .input_ids(&scrape.target)
                .map(|(_, is_own)| is_own)
                .collect(),
            _ => Vec::new(),
        };
        for (index, (slot, position)) in slots.iter().zip(&plan.positions).enumerate() {
            let mut sample = Sample {
                value: scrape.values[*position as usize],
                ..Sample::default()
            };
            if let Some(sides) = &scrape.sides {
                sample.read_optional_columns(sides, *position);
            }
            let counts_first = *are_own.get(index).unwrap_or(&step.counts_first_values[1]);
            self.add_sample(*slot, sample, &step, counts_first);
        }
        self.sources[step.source].slots = slots;
    }

    pub(super) fn add_markers(&mut self, scrape: &Scrape, end_ms: i64) {
        let plan = self.plans.plan_for_stale(&self.rule, scrape);
        let at_ms = scrape.timestamp_ms;
        for ((id, _), group) in plan.input_ids(&scrape.target).zip(&plan.groups) {
            if let Some(slot) = self.inputs.find(id, |input| input.group == *group)
                && !self.is_not_newer(at_ms, self.inputs.list[slot as usize].at_ms)
            {
                self.finish_earlier_periods(slot, at_ms, end_ms);
                self.end_input(slot, at_ms);
            }
        }
    }

    #[inline]
    fn add_sample(
        &mut self,
        slot: u32,
        scraped: Sample,
        step: &RecordContext,
        mut counts_first: bool,
    ) {
        let mut sample = scraped;
        let index = slot as usize;
        let known_ms = self.inputs.list[index].at_ms;
        let source = self.inputs.list[index].source;
        let is_renewed =
            sample.own_timestamp_ms.is_some() && self.has_newer_timestamp(slot, &mut sample);
        if self.is_not_newer(step.at_ms, known_ms) && !is_renewed {
            return;
        }
        let at_ms = if is_renewed && self.is_not_newer(step.at_ms, known_ms) {
            known_ms
        } else {
            step.at_ms
        };
        self.finish_earlier_periods(slot, at_ms, step.end_ms);
        if source != step.source {
            if !self.continues_source(&self.sources[source], at_ms) {
                self.count_held_value(slot);
                self.inputs.reset(slot);
                counts_first = false;
                // Other nodes have counted the input beyond the value that a repeat would keep.
                sample = scraped;
            }
            self.inputs.list[index].source = step.source;
        }
        let start_ms = step.end_ms - self.interval_ms;
        let is_old = |stamp_ms: i64| stamp_ms < start_ms.min(at_ms);
        if self.rule.ignore_old_samples && sample.own_timestamp_ms.is_some_and(is_old) {
            self.counts.too_old += 1;
            return self.end_input(slot, at_ms);
        } else if sample.histogram.is_none() && sample.value.is_nan() {
            self.counts.nan += 1;
            return self.end_input(slot, at_ms);
        }
        self.inputs.set_time(slot, sample.own_timestamp_ms);
        let input = &mut self.inputs.list[index];
        let flags = &mut self.inputs.flags[index];
        flags.set(Flags::LIVE, true);
        flags.set(Flags::HAS_OWN_TIMESTAMP, sample.own_timestamp_ms.is_some());
        input.at_ms = at_ms;
        if let Some(bytes) = sample.histogram {
            input.value = f64::NAN;
            flags.set(Flags::HELD_FOR_DEDUP, false);
            let is_repeat = sample.own_timestamp_ms.is_some() && !is_renewed;
            let is_used = self.add_histogram(slot, bytes, is_repeat, step.end_ms, counts_first);
            self.counts.histograms += u64::from(!is_used);
            return;
        }
        let before = std::mem::replace(&mut input.value, sample.value);
        if self.needs.dedup_ms == 0 {
            self.count_value(slot, before, step.end_ms, counts_first);
        } else if !flags.has(Flags::HELD_FOR_DEDUP) {
            flags.set(Flags::HELD_FOR_DEDUP, true);
            flags.set(Flags::COUNTS_FIRST_VALUE, counts_first);
        }
    }

    /// Whether a sample's explicit timestamp is later than the input's. If not, the sample is
    /// replaced by the input's previous value, which is what a receiver would keep.
    fn has_newer_timestamp(&self, slot: u32, sample: &mut Sample) -> bool {
        let is_stamped = self.inputs.flags[slot as usize].has(Flags::HAS_OWN_TIMESTAMP);
        let known_ms = if is_stamped {
            self.inputs.time_ms(slot)
        } else {
            UNKNOWN_MS
        };
        let is_renewed = sample.own_timestamp_ms > Some(known_ms);
        let value = self.inputs.list[slot as usize].value;
        if !is_renewed && !value.is_nan() {
            sample.value = value;
            sample.own_timestamp_ms = Some(known_ms);
        }
        is_renewed
    }

    /// Finishes an input's earlier intervals and `dedup_interval` periods, before it gets a sample
    /// or staleness marker at `at_ms`.
    #[inline]
    fn finish_earlier_periods(&mut self, slot: u32, at_ms: i64, end_ms: i64) {
        let known_ms = self.inputs.list[slot as usize].at_ms;
        let start_ms = end_ms - self.interval_ms;
        if known_ms <= start_ms && self.closed_ms < start_ms {
            self.settle_until(slot, start_ms);
        }
        let period_ms = self.needs.dedup_ms;
        if self.inputs.flags[slot as usize].has(Flags::HELD_FOR_DEDUP)
            && (period_ms < self.interval_ms && round_up(known_ms, period_ms) < at_ms)
        {
            self.count_held_value(slot);
        }
    }

    /// Marks an input as ended. It keeps its value, from which a counter continues if it reappears.
    fn end_input(&mut self, slot: u32, at_ms: i64) {
        let index = slot as usize;
        if self.inputs.flags[index].has(Flags::HELD_FOR_DEDUP) {
            self.inputs.set_time(slot, Some(self.inputs.time_ms(slot)));
        }
        self.inputs.flags[index].set(Flags::LIVE, false);
        self.inputs.list[index].at_ms = at_ms;
    }

    /// Counts the value that an input is holding back because of `dedup_interval`, unless the
    /// target's next owner will count it.
    pub(super) fn count_held_value(&mut self, slot: u32) {
        let index = slot as usize;
        let input = self.inputs.list[index];
        let flags = self.inputs.flags[index];
        let has_left = |left_ms| round_up(input.at_ms, self.needs.dedup_ms) > left_ms;
        if !flags.has(Flags::HELD_FOR_DEDUP)
            || self.sources[input.source].left_ms.is_some_and(has_left)
        {
            return;
        }
        self.inputs.flags[index].set(Flags::HELD_FOR_DEDUP, false);
        // After this node's crash, the node that handed the value over may have given it to another
        // node too, so do not count it.
        let source = &self.sources[input.source];
        let takeovers = &self.process.takeovers;
        if source.is_expected
            && !source.is_of_this_run
            && !self.process.is_replaying
            && takeovers
                .as_ref()
                .is_some_and(|takeovers| takeovers.has_crashed)
        {
            return;
        }
        let counted = self.inputs.counted_values.get_mut(index);
        let before = counted.map_or(f64::NAN, |counted| std::mem::replace(counted, input.value));
        self.count_value(
            slot,
            before,
            self.interval_end_for(input.at_ms),
            flags.has(Flags::COUNTS_FIRST_VALUE),
        );
    }

    /// Adds an input's value to its cell. `before` is the value that was counted last.
    #[inline]
    fn count_value(&mut self, slot: u32, before: f64, end_ms: i64, counts_first: bool) {
        let needs = &self.needs;
        let input = self.inputs.list[slot as usize];
        if !needs.samples && !needs.counters && !needs.rate_windows || input.group == NO_GROUP {
            return;
        }
        let time_ms = self.inputs.time_ms(slot);
        let cell = self.intervals.get_or_add(end_ms).cell(input.group);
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
        if let Some(span) = self.inputs.rate_windows.get_mut(slot as usize) {
            span.add(increase, time_ms, (end_ms / self.interval_ms) as u32);
        }
    }

    /// Adds a native histogram sample. Returns false if it is ignored, because no output supports
    /// it or its buckets are malformed or incompatible.
    fn add_histogram(
        &mut self,
        slot: u32,
        bytes: &[u8],
        is_repeat: bool,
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
        let rare = self.intervals.get_or_add(end_ms).cell(group).rare();
        match before.and_then(|bytes| Histogram::decode(&bytes).ok()) {
            Some(before) => {
                let increase = now.increase_since(before);
                self.counts.resets += u64::from(increase.is_none());
                increase.unwrap_or(now).add_to(&mut rare.increase)
            }
            None => {
                now.empty_copy().add_to(&mut rare.increase)
                    && (!counts_first || now.add_to(&mut rare.firsts))
            }
        }
    }
}
