//! Reads a scrape's response body chunk by chunk and builds its record for the WAL.

mod admit;
mod lenient;

pub use lenient::Malformed;

use super::admission::Admission;
use super::change::{LayoutDiff, possibly_repeated_ranges};
use super::commit::{build_outcome, commit};
use super::excess::{AbortReason, ExcessChecks};
use super::limits;
use super::memory_need::{MemoryGate, MemoryNeed};
use super::optional_columns::build_columns;
use super::outcome::{Outcome, Report, ScrapeError, Stats};
use super::protobuf::{Output, Reader};
use super::report::{AutomaticValues, empty_scrape};
use super::rollback::{self, PartialBody};
use super::target_state::TargetState;
use super::text_converter::TextConverter;
use super::timestamps::TimestampVerdicts;
use crate::matcher::{
    BodyError, Derivation, Layout, LayoutParts, LineSource, Matcher, Segment, Tables,
    is_fragmented, kinds,
};
use lenient::LenientReader;
use ringscrape_exposition::Dialect;
use ringscrape_wal::definition::next_id;
use std::rc::Rc;
use std::slice;

/// Reads the body of one scrape.
#[derive(Debug)]
pub struct BodyReader {
    matcher: Matcher,
    /// Set if the body is protobuf.
    protobuf: Option<Box<Reader>>,
    /// Set if a text body's histograms or `_created` series must be converted before its lines are
    /// compared with those of the previous scrape.
    converter: Option<Box<TextConverter>>,
    /// Set if the job has `lenient_parsing` and the body is text.
    lenient: Option<Box<LenientReader>>,
    error: Option<ScrapeError>,
    /// See `MemoryNeed::line_bytes`.
    line_bytes: usize,
    excess_checks: ExcessChecks,
    /// Set if the target has a limit on series.
    admission: Option<Box<Admission>>,
    /// Whether the series limit has filtered the matcher's lines. Filtering also resolves their
    /// metric types (`kinds::resolve`).
    is_filtered: bool,
}

impl BodyReader {
    /// Begins a scrape of the target that `state` belongs to. No other scrape of that target may
    /// begin until `finish` is called.
    pub fn begin(tables: &mut Tables, state: &TargetState, dialect: Dialect) -> Self {
        let (dialect, lenient) = LenientReader::begin(state, dialect);
        let hasher = tables.hasher().clone();
        let scratch = tables.take_scratch();
        let mut matcher = Matcher::new(scratch, hasher, state.layout.clone(), dialect);
        if state.layout.is_none() {
            matcher.set_guesses(tables.recent());
        }
        let protobuf = (dialect == Dialect::Protobuf).then(|| Box::new(Reader::new(&state.rules)));
        let converter = TextConverter::new(&state.rules, dialect, matcher.hasher());
        Self {
            matcher,
            protobuf,
            converter,
            lenient,
            error: None,
            line_bytes: MemoryNeed::line_bytes(state.target.labels.len()),
            excess_checks: ExcessChecks::default(),
            admission: admit::begin(tables, state),
            is_filtered: false,
        }
    }

    /// Like `begin`, but parses every line instead of comparing it with the previous scrape's text.
    /// Used as a baseline for comparison.
    pub fn begin_unmatched(tables: &mut Tables, dialect: Dialect) -> Self {
        let hasher = tables.hasher().clone();
        let scratch = tables.take_scratch();
        Self {
            matcher: Matcher::new(scratch, hasher, None, dialect),
            protobuf: None,
            converter: None,
            lenient: None,
            error: None,
            line_bytes: MemoryNeed::line_bytes(0),
            excess_checks: ExcessChecks::default(),
            admission: None,
            is_filtered: false,
        }
    }

    /// Like `begin_unmatched`, but also for protobuf and for text that is converted.
    pub(crate) fn begin_decoding(
        tables: &mut Tables,
        state: &TargetState,
        dialect: Dialect,
    ) -> Self {
        Self {
            protobuf: (dialect == Dialect::Protobuf).then(|| Box::new(Reader::new(&state.rules))),
            converter: TextConverter::new(&state.rules, dialect, tables.hasher()),
            ..Self::begin_unmatched(tables, dialect)
        }
    }

    /// How many lines of protobuf or converted text had to be decoded, because their bytes did not
    /// match the previous scrape.
    #[cfg(test)]
    pub(crate) fn decoded_lines(&self) -> u32 {
        self.protobuf
            .as_ref()
            .map_or(0, |reader| reader.written_lines())
            + self
                .converter
                .as_ref()
                .map_or(0, |converter| converter.decoded_lines())
    }

    /// Reads samples from the start of `window`, the next chunk of the body, and returns the number
    /// of bytes consumed. The next window must start with the unconsumed bytes and, unless it is
    /// the last, add at least as many new ones. `last` marks the end of the body. For an empty
    /// body, pass one empty window with `last` set.
    ///
    /// # Errors
    /// The body has a syntax error. The rest need not be fed, and `finish` reports the error too.
    pub fn feed(&mut self, window: &[u8], last: bool) -> Result<usize, ScrapeError> {
        self.feed_within(window, last, &mut |_| true)
    }

    fn read(
        &mut self,
        window: &[u8],
        last: bool,
        memory_gate: MemoryGate<'_>,
    ) -> Result<usize, ScrapeError> {
        if let Some(reader) = &mut self.protobuf {
            let mut output = Output {
                matcher: &mut self.matcher,
                line_bytes: self.line_bytes,
                memory_gate,
            };
            let fed = reader.walk(&mut output, window, last);
            self.error = fed.as_ref().err().cloned();
            return fed.map(|()| window.len());
        }
        let fed = match self.lenient.take() {
            None => self.feed_text(window, last),
            Some(mut lenient) => {
                let fed = self.feed_leniently(&mut lenient, window, last);
                self.lenient = Some(lenient);
                fed
            }
        };
        fed.map_err(|error| {
            // A converter counts the lines itself.
            let admission = self.admission.as_ref().filter(|_| self.converter.is_none());
            let error = ScrapeError::Parse {
                line: error.line
                    + admission.map_or(0, |admission| admission.lines_taken(&self.matcher)),
                column: error.column,
                reason: error.reason,
                near: error.near,
            };
            self.error = Some(error.clone());
            error
        })
    }

    fn feed_text(&mut self, window: &[u8], last: bool) -> Result<usize, BodyError> {
        match &mut self.converter {
            Some(converter) => converter.feed(&mut self.matcher, window, last),
            None => self.matcher.feed(window, last),
        }
    }

    /// Builds the scrape's record and updates `state` for the next scrape.
    pub fn finish(
        mut self,
        tables: &mut Tables,
        state: &mut TargetState,
        report: &Report,
    ) -> Outcome {
        if self.error.is_none() && !self.matcher.has_ended() && !self.is_past_limit() {
            self.error = Some(ScrapeError::Incomplete);
        }
        self.matcher.close_segment();
        if let Some(reader) = self.protobuf.take() {
            reader.move_into(&mut self.matcher.scratch);
        }
        if let Some(converter) = self.converter.take() {
            converter.move_into(&mut self.matcher.scratch);
        }
        if !state.rules.honor_timestamps {
            self.matcher.scratch.timestamps.clear();
        } else if self.lenient.is_some() {
            self.correct_timestamps();
        }
        let refused = self.admit(tables, state);
        let mut outcome = if self.error.is_none() && self.matcher.consumed_bytes == 0 {
            let automatic_values = AutomaticValues {
                up: true,
                ..AutomaticValues::default()
            };
            empty_scrape(tables, state, report, &automatic_values, None)
        } else {
            match self.unchanged_layout(tables, state) {
                Some(layout) => self.commit_steady(tables, state, &layout, report),
                None => self.finish_changed(tables, state, report),
            }
        };
        state.has_reported = true;
        if let Some(admitted) = &mut state.admitted {
            admitted.record_outcome(&mut outcome, refused);
        }
        if let Some(previous) = self.matcher.expected {
            tables.release(previous);
        }
        tables.return_scratch(self.matcher.scratch);
        outcome
    }

    /// The fast path: returns the target's cached lines (`Layout`) if the body differs from them
    /// only in its values, has no explicit timestamps and exceeds no limit, and the target is in
    /// its steady state.
    fn unchanged_layout(&self, tables: &mut Tables, state: &mut TargetState) -> Option<Rc<Layout>> {
        let derivation = state.derivation(tables);
        let layout = state.layout.as_ref()?;
        let whole = Segment {
            at: 0,
            len: layout.len(),
            source: LineSource::Old(0),
        };
        let limit = state.rules.sample_limit;
        let steady = self.error.is_none()
            && *self.matcher.scratch.segments == [whole]
            && self.matcher.scratch.timestamps.is_empty()
            && limits::are_histograms_valid(&self.matcher.scratch.histograms)
            && layout.timestamped.is_empty()
            && layout.derivation.id == derivation.id
            && state.is_steady()
            && state.rare.oversized_labels.is_empty()
            && (limit == 0 || u64::from(layout.counted_samples()) <= limit);
        steady.then(|| layout.clone())
    }

    /// For a new target whose body has the same lines as another target's and exceeds no limit,
    /// returns these lines as a `Layout`.
    fn guessed_layout(
        &self,
        tables: &mut Tables,
        state: &TargetState,
        derivation: &Rc<Derivation>,
    ) -> Option<Rc<Layout>> {
        let matcher = &self.matcher;
        let scratch = &matcher.scratch;
        let like = matcher.expected.as_ref().filter(|_| matcher.is_guessed)?;
        let whole = Segment {
            at: 0,
            len: like.len(),
            source: LineSource::Old(0),
        };
        let follows = self.error.is_none()
            && *scratch.segments == [whole]
            && scratch.timestamps.is_empty()
            && limits::are_histograms_valid(&scratch.histograms)
            && state.rare.oversized_labels.is_empty();
        if !follows {
            return None;
        }
        let dialect = matcher.dialect();
        let runs = tables.runs(
            derivation,
            dialect,
            Some(like),
            &[whole],
            &scratch.new_lines,
        );
        if limits::first_failing(&runs, state).is_some() {
            return None;
        }
        let parts = LayoutParts {
            dialect,
            runs,
            timestamped: Default::default(),
            tail: Some(&scratch.tail),
            target: &state.target,
            new_lines: None,
        };
        let layout = tables.layout(derivation, parts);
        let limit = state.rules.sample_limit;
        (limit == 0 || u64::from(layout.counted_samples()) <= limit).then_some(layout)
    }

    fn is_seal_due(&self) -> bool {
        self.matcher.scratch.new_lines.is_seal_due()
    }

    pub(crate) fn seal(&mut self, tables: &mut Tables, state: &mut TargetState) {
        let derivation = state.derivation(tables);
        self.matcher.seal(tables, &derivation);
    }

    fn stats(&self) -> Stats {
        Stats {
            matched: self.matcher.matched_count,
            parsed: self.matcher.parsed_count,
            invalid_histograms: self.matcher.scratch.invalid_histograms,
            ..Stats::default()
        }
    }

    fn commit_steady(
        &self,
        tables: &Tables,
        state: &mut TargetState,
        layout: &Rc<Layout>,
        report: &Report,
    ) -> Outcome {
        let mut stats = self.stats();
        state.written_ms = report.timestamp_ms;
        let scratch = &self.matcher.scratch;
        let verdicts = TimestampVerdicts::default();
        let sides = build_columns(
            layout, scratch, state, tables, &verdicts, report, &mut stats,
        );
        build_outcome(tables, state, layout, scratch, sides, report, stats)
    }

    fn finish_changed(
        &mut self,
        tables: &mut Tables,
        state: &mut TargetState,
        report: &Report,
    ) -> Outcome {
        let derivation = state.derivation(tables);
        if let Some(layout) = self.guessed_layout(tables, state, &derivation) {
            let all = Segment {
                at: 0,
                len: layout.len(),
                source: LineSource::New(0),
            };
            let target = state.target.clone();
            let change = LayoutDiff::new(
                None,
                &layout,
                slice::from_ref(&all),
                &target,
                tables.hasher(),
            );
            let scratch = &self.matcher.scratch;
            let stats = self.stats();
            return commit(tables, state, &change, &layout, scratch, report, stats);
        }
        self.matcher.forget_guess();
        let old = state.layout.clone();
        let before = next_id();
        let dialect = self.matcher.dialect();
        let scratch = &mut self.matcher.scratch;
        let mut segments = scratch.segments.clone();
        if !self.is_filtered {
            kinds::resolve(old.as_deref(), &segments, &mut scratch.new_lines);
        }
        let runs = tables.runs(
            &derivation,
            dialect,
            old.as_deref(),
            &segments,
            &scratch.new_lines,
        );
        let mut seen = scratch.values.len() as u32;
        let mut scraped = seen;
        let mut error = self.error.take();
        let failing = [
            limits::first_failing(&runs, state),
            limits::first_invalid(&runs, &scratch.histograms),
        ];
        let first = failing
            .into_iter()
            .flatten()
            .min_by_key(|(line_index, _)| *line_index);
        if let Some((line_index, reason)) = first {
            // Reading stops at a syntax error, so this invalid line comes before any syntax error.
            // Report the line's error instead.
            error = Some(reason);
            seen = line_index;
            scraped = line_index + 1;
            Segment::truncate(&mut segments, seen);
        }
        let stats = self.stats();
        let scratch = &self.matcher.scratch;
        let partial = |segments, seen, error| PartialBody {
            segments,
            dialect,
            read_lines: seen,
            scraped,
            error,
            stats,
        };
        if let Some(error) = error {
            let partial = partial(segments, seen, error);
            return rollback::roll_back(tables, state, &derivation, scratch, partial, report);
        }
        let parts = LayoutParts {
            dialect,
            runs: if is_fragmented(&runs, seen) {
                tables.defragment(&derivation, dialect, &runs)
            } else {
                runs
            },
            timestamped: scratch
                .timestamps
                .iter()
                .map(|&(line_index, _)| line_index)
                .collect(),
            tail: Some(&scratch.tail),
            target: &state.target,
            new_lines: possibly_repeated_ranges(old.as_deref(), &derivation, &segments),
        };
        let layout = tables.layout(&derivation, parts);
        let limit = state.rules.sample_limit;
        if limit > 0 && u64::from(layout.counted_samples()) > limit {
            let error = ScrapeError::SampleLimit {
                samples: layout.counted_samples(),
                limit,
            };
            if self.excess_checks.is_past_limit {
                // Cache no line beyond the limit. Cached lines cost the next scrape nothing, so it
                // would read further, and each scrape would cache more.
                seen = limits::first_over_sample_limit(&layout, seen, limit)
                    .map_or(seen, |line_index| line_index + 1);
                Segment::truncate(&mut segments, seen);
            }
            let partial = partial(segments, seen, error);
            return rollback::roll_back(tables, state, &derivation, scratch, partial, report);
        }
        if limits::has_too_many_buckets(&layout, &scratch.histograms) {
            let limit = state.rules.native_histogram_bucket_limit;
            let partial = partial(segments, seen, ScrapeError::BucketLimit { limit });
            return rollback::roll_back(tables, state, &derivation, scratch, partial, report);
        }
        if self.excess_checks.is_past_limit {
            // An incomplete body must fail the scrape, or it would be mistaken for a complete one.
            let partial = partial(segments, seen, ScrapeError::Incomplete);
            return rollback::roll_back(tables, state, &derivation, scratch, partial, report);
        }
        match &old {
            Some(old) => tables.compact_changes(old, &layout, before),
            None => tables.compact_early(&layout, before),
        }
        let target = state.target.clone();
        let change = LayoutDiff::new(old.as_deref(), &layout, &segments, &target, tables.hasher());
        commit(tables, state, &change, &layout, scratch, report, stats)
    }
}

#[doc(hidden)]
impl BodyReader {
    /// Like `feed`, but asks `allows` for memory before a window is decoded to many times its size.
    /// If `allows` refuses, the reader should be dropped. Otherwise `memory_need` includes the
    /// window afterwards.
    ///
    /// # Errors
    /// The body has a syntax error, or `allows` has refused.
    pub fn feed_within(
        &mut self,
        window: &[u8],
        last: bool,
        memory_gate: MemoryGate<'_>,
    ) -> Result<usize, ScrapeError> {
        if self.error.is_some() {
            return Ok(window.len());
        }
        let taken = self.read(window, last, memory_gate)?;
        if let Some(admission) = self.admission.as_mut().filter(|_| !last) {
            admission.filter_if_due(&mut self.matcher);
        }
        Ok(taken)
    }

    /// The memory that the scrape needs for what has been read. Cheap to compute.
    pub fn memory_need(&self) -> MemoryNeed {
        let converted = match (&self.protobuf, &self.converter) {
            (Some(reader), _) => reader.memory_need(),
            (None, Some(converter)) => converter.memory_need(),
            (None, None) => MemoryNeed::default(),
        };
        let admission = self.admission.as_ref();
        let filtered = admission.map_or(MemoryNeed::default(), |admission| {
            admission.memory_need(&self.matcher, self.line_bytes)
        });
        let repaired = self
            .lenient
            .as_deref()
            .map_or(MemoryNeed::default(), LenientReader::memory_need);
        self.matcher.memory_need(self.line_bytes) + converted + filtered + repaired
    }

    /// Whether `check` should be called, now that the scrape has this `need`.
    pub fn is_check_due(&self, need: MemoryNeed) -> bool {
        (self.excess_checks.is_due(need.peak_bytes()) || self.is_seal_due())
            && self.error.is_none()
            && !self.matcher.has_ended()
            && !self
                .admission
                .as_ref()
                .is_some_and(|admission| admission.is_filtering())
    }

    /// Checks whether the scrape is already certain to fail. If the body has very many new lines,
    /// also frees their text.
    pub fn check(&mut self, tables: &mut Tables, state: &mut TargetState) -> Option<AbortReason> {
        let need_bytes = self.memory_need().peak_bytes();
        if self.is_seal_due() {
            self.seal(tables, state);
        }
        let is_due = self.excess_checks.is_due(need_bytes);
        is_due.then(|| {
            self.excess_checks
                .run(&mut self.matcher, tables, state, need_bytes)
        })?
    }

    /// Whether `check` has returned `AbortReason::Limit`.
    pub fn is_past_limit(&self) -> bool {
        self.excess_checks.is_past_limit
    }
}
