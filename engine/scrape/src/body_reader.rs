//! Reads a scrape's response body chunk by chunk and builds its record for the write-ahead log.

mod admit;
mod lenient;

pub use lenient::Malformed;

use super::admission::Admission;
use super::change::{Change, known_apart};
use super::commit::{commit, success};
use super::excess::{Checks, Excess};
use super::limits;
use super::need::{Allows, Need};
use super::outcome::{Outcome, Report, ScrapeError, Stats};
use super::protobuf::{Output, Reader};
use super::report::{AutomaticValues, nothing_seen};
use super::rollback::{self, Partial};
use super::sides::sides;
use super::target_state::TargetState;
use super::text_converter::TextConverter;
use super::timestamps::Judged;
use crate::matcher::{
    BodyError, Derivation, Layout, Matcher, Parts, Segment, Source, Tables, is_fragmented, kinds,
};
use lenient::Lenient;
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
    lenient: Option<Box<Lenient>>,
    error: Option<ScrapeError>,
    /// See `Need::line_bytes`.
    line_bytes: usize,
    checks: Checks,
    /// Set if the target has a limit on series.
    admission: Option<Box<Admission>>,
    /// Whether `admission` has rewritten what the matcher read, which includes `kinds::resolve`.
    is_filtered: bool,
}

impl BodyReader {
    /// Begins a scrape of the target that `state` belongs to. No other scrape of that target may
    /// begin until `finish` is called.
    pub fn begin(tables: &mut Tables, state: &TargetState, dialect: Dialect) -> Self {
        let (dialect, lenient) = Lenient::begin(state, dialect);
        let hasher = tables.hasher().clone();
        let scratch = tables.take_scratch();
        let mut matcher = Matcher::new(scratch, hasher, state.layout.clone(), dialect);
        if state.layout.is_none() {
            matcher.guess(tables.recent());
        }
        let protobuf = (dialect == Dialect::Protobuf).then(|| Box::new(Reader::new(&state.rules)));
        let converter = TextConverter::new(&state.rules, dialect, matcher.hasher());
        Self {
            matcher,
            protobuf,
            converter,
            lenient,
            error: None,
            line_bytes: Need::line_bytes(state.target.labels.len()),
            checks: Checks::default(),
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
            line_bytes: Need::line_bytes(0),
            checks: Checks::default(),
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

    /// How many lines of protobuf or of converted text were not recognised by their bytes.
    #[cfg(test)]
    pub(crate) fn decoded(&self) -> u32 {
        self.protobuf.as_ref().map_or(0, |reader| reader.written())
            + self.converter.as_ref().map_or(0, |one| one.decoded())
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
        allows: Allows<'_>,
    ) -> Result<usize, ScrapeError> {
        if let Some(reader) = &mut self.protobuf {
            let mut output = Output {
                matcher: &mut self.matcher,
                line_bytes: self.line_bytes,
                allows,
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
                line: error.line + admission.map_or(0, |one| one.lines_taken(&self.matcher)),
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
        if self.error.is_none() && !self.matcher.ended() && !self.is_past_limit() {
            self.error = Some(ScrapeError::Incomplete);
        }
        self.matcher.close();
        if let Some(reader) = self.protobuf.take() {
            reader.give(&mut self.matcher.scratch);
        }
        if let Some(converter) = self.converter.take() {
            converter.give(&mut self.matcher.scratch);
        }
        if !state.rules.honor_timestamps {
            self.matcher.scratch.stamps.clear();
        } else if self.lenient.is_some() {
            self.correct_timestamps();
        }
        let refused = self.admit(tables, state);
        let mut outcome = if self.error.is_none() && self.matcher.consumed == 0 {
            let automatic_values = AutomaticValues {
                up: true,
                ..AutomaticValues::default()
            };
            nothing_seen(tables, state, report, &automatic_values, None)
        } else {
            match self.steady(tables, state) {
                Some(layout) => self.commit_steady(tables, state, &layout, report),
                None => self.finish_changed(tables, state, report),
            }
        };
        state.reported = true;
        if let Some(admitted) = &mut state.admitted {
            admitted.conclude(&mut outcome, refused);
        }
        if let Some(previous) = self.matcher.expect {
            tables.release(previous);
        }
        tables.give_scratch(self.matcher.scratch);
        outcome
    }

    /// The fast path: returns the target's cached lines (`Layout`) if the body differs from them
    /// only in its values, has no explicit timestamps and exceeds no limit, and the target is in
    /// its steady state.
    fn steady(&self, tables: &mut Tables, state: &mut TargetState) -> Option<Rc<Layout>> {
        let derivation = state.derivation(tables);
        let layout = state.layout.as_ref()?;
        let whole = Segment {
            at: 0,
            len: layout.len(),
            source: Source::Old(0),
        };
        let limit = state.rules.sample_limit;
        let steady = self.error.is_none()
            && *self.matcher.scratch.segments == [whole]
            && self.matcher.scratch.stamps.is_empty()
            && limits::has_no_fault(&self.matcher.scratch.histograms)
            && layout.stamped.is_empty()
            && layout.derivation.id == derivation.id
            && state.is_plain()
            && state.rare.oversized.is_empty()
            && (limit == 0 || u64::from(layout.counted()) <= limit);
        steady.then(|| layout.clone())
    }

    /// For a new target whose body has the same lines as another target's and exceeds no limit,
    /// returns these lines as a `Layout`.
    fn guessed(
        &self,
        tables: &mut Tables,
        state: &TargetState,
        derivation: &Rc<Derivation>,
    ) -> Option<Rc<Layout>> {
        let matcher = &self.matcher;
        let scratch = &matcher.scratch;
        let like = matcher.expect.as_ref().filter(|_| matcher.guessed)?;
        let whole = Segment {
            at: 0,
            len: like.len(),
            source: Source::Old(0),
        };
        let follows = self.error.is_none()
            && *scratch.segments == [whole]
            && scratch.stamps.is_empty()
            && limits::has_no_fault(&scratch.histograms)
            && state.rare.oversized.is_empty();
        if !follows {
            return None;
        }
        let dialect = matcher.dialect();
        let runs = tables.runs(derivation, dialect, Some(like), &[whole], &scratch.fresh);
        if limits::first_failing(&runs, state).is_some() {
            return None;
        }
        let parts = Parts {
            dialect,
            runs,
            stamped: Default::default(),
            tail: Some(&scratch.tail),
            target: &state.target,
            fresh: None,
        };
        let layout = tables.layout(derivation, parts);
        let limit = state.rules.sample_limit;
        (limit == 0 || u64::from(layout.counted()) <= limit).then_some(layout)
    }

    fn is_seal_due(&self) -> bool {
        self.matcher.scratch.fresh.is_seal_due()
    }

    pub(crate) fn seal(&mut self, tables: &mut Tables, state: &mut TargetState) {
        let derivation = state.derivation(tables);
        self.matcher.seal(tables, &derivation);
    }

    fn stats(&self) -> Stats {
        Stats {
            matched: self.matcher.matched,
            parsed: self.matcher.parsed,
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
        let judged = Judged::default();
        let sides = sides(layout, scratch, state, tables, &judged, report, &mut stats);
        success(tables, state, layout, scratch, sides, report, stats)
    }

    fn finish_changed(
        &mut self,
        tables: &mut Tables,
        state: &mut TargetState,
        report: &Report,
    ) -> Outcome {
        let derivation = state.derivation(tables);
        if let Some(layout) = self.guessed(tables, state, &derivation) {
            let all = Segment {
                at: 0,
                len: layout.len(),
                source: Source::New(0),
            };
            let target = state.target.clone();
            let change = Change::new(
                None,
                &layout,
                slice::from_ref(&all),
                &target,
                tables.hasher(),
            );
            let (scratch, stats) = (&self.matcher.scratch, self.stats());
            return commit(tables, state, &change, &layout, scratch, report, stats);
        }
        self.matcher.forget_guess();
        let (old, before) = (state.layout.clone(), next_id());
        let dialect = self.matcher.dialect();
        let scratch = &mut self.matcher.scratch;
        let mut segments = scratch.segments.clone();
        if !self.is_filtered {
            kinds::resolve(old.as_deref(), &segments, &mut scratch.fresh);
        }
        let runs = tables.runs(
            &derivation,
            dialect,
            old.as_deref(),
            &segments,
            &scratch.fresh,
        );
        let mut seen = scratch.values.len() as u32;
        let mut scraped = seen;
        let mut error = self.error.take();
        let failing = [
            limits::first_failing(&runs, state),
            limits::first_invalid(&runs, &scratch.histograms),
        ];
        let first = failing.into_iter().flatten().min_by_key(|(raw, _)| *raw);
        if let Some((raw, reason)) = first {
            // Reading stops at a syntax error, so this invalid line comes before any syntax error.
            // Report the line's error instead.
            error = Some(reason);
            seen = raw;
            scraped = raw + 1;
            Segment::truncate(&mut segments, seen);
        }
        let stats = self.stats();
        let scratch = &self.matcher.scratch;
        let partial = |segments, seen, error| Partial {
            segments,
            dialect,
            seen,
            scraped,
            error,
            stats,
        };
        if let Some(error) = error {
            let partial = partial(segments, seen, error);
            return rollback::roll_back(tables, state, &derivation, scratch, partial, report);
        }
        let parts = Parts {
            dialect,
            runs: if is_fragmented(&runs, seen) {
                tables.rebuilt(&derivation, dialect, &runs)
            } else {
                runs
            },
            stamped: scratch.stamps.iter().map(|&(raw, _)| raw).collect(),
            tail: Some(&scratch.tail),
            target: &state.target,
            fresh: known_apart(old.as_deref(), &derivation, &segments),
        };
        let layout = tables.layout(&derivation, parts);
        let limit = state.rules.sample_limit;
        if limit > 0 && u64::from(layout.counted()) > limit {
            let error = ScrapeError::SampleLimit {
                samples: layout.counted(),
                limit,
            };
            if self.checks.is_past_limit {
                // Cache no line beyond the limit. Cached lines cost the next scrape nothing, so it
                // would read further, and each scrape would cache more.
                seen = limits::first_beyond(&layout, seen, limit).map_or(seen, |raw| raw + 1);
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
        if self.checks.is_past_limit {
            // A part of a body must never pass for the whole.
            let partial = partial(segments, seen, ScrapeError::Incomplete);
            return rollback::roll_back(tables, state, &derivation, scratch, partial, report);
        }
        match &old {
            Some(old) => tables.compact_changes(old, &layout, before),
            None => tables.compact_early(&layout, before),
        }
        let target = state.target.clone();
        let change = Change::new(old.as_deref(), &layout, &segments, &target, tables.hasher());
        commit(tables, state, &change, &layout, scratch, report, stats)
    }
}

#[doc(hidden)]
impl BodyReader {
    /// Like `feed`, but asks `allows` before a window expands to many times its size. If that
    /// refuses, the reader should be dropped. Otherwise `need` tells what the window has cost.
    ///
    /// # Errors
    /// The body has a syntax error, or `allows` has refused.
    pub fn feed_within(
        &mut self,
        window: &[u8],
        last: bool,
        allows: Allows<'_>,
    ) -> Result<usize, ScrapeError> {
        if self.error.is_some() {
            return Ok(window.len());
        }
        let taken = self.read(window, last, allows)?;
        if let Some(admission) = self.admission.as_mut().filter(|_| !last) {
            admission.filter_if_due(&mut self.matcher);
        }
        Ok(taken)
    }

    /// The memory that the scrape needs for what has been read. Cheap to compute.
    pub fn need(&self) -> Need {
        let converted = match (&self.protobuf, &self.converter) {
            (Some(reader), _) => reader.need(),
            (None, Some(converter)) => converter.need(),
            (None, None) => Need::default(),
        };
        let admission = self.admission.as_ref();
        let filtered = admission.map_or(Need::default(), |one| {
            one.need(&self.matcher, self.line_bytes)
        });
        let repaired = self
            .lenient
            .as_deref()
            .map_or(Need::default(), Lenient::need);
        self.matcher.need(self.line_bytes) + converted + filtered + repaired
    }

    /// Whether `check` should be called, now that the scrape has this `need`.
    pub fn is_check_due(&self, need: Need) -> bool {
        (self.checks.is_due(need.peak_bytes()) || self.is_seal_due())
            && self.error.is_none()
            && !self.matcher.ended()
            && !self
                .admission
                .as_ref()
                .is_some_and(|one| one.is_filtering())
    }

    /// Finds out whether the scrape fails whatever the rest of its body is, and frees the text of
    /// very many new lines.
    pub fn check(&mut self, tables: &mut Tables, state: &mut TargetState) -> Option<Excess> {
        let need_bytes = self.need().peak_bytes();
        if self.is_seal_due() {
            self.seal(tables, state);
        }
        let is_due = self.checks.is_due(need_bytes);
        is_due.then(|| {
            self.checks
                .run(&mut self.matcher, tables, state, need_bytes)
        })?
    }

    /// Whether `check` has returned `Excess::Limit`.
    pub fn is_past_limit(&self) -> bool {
        self.checks.is_past_limit
    }
}
