//! Verifies decoded time series in order of arrival and counts their defects.
//!
//! Most defects are detected as a sample arrives, by comparing it with the stored state of its
//! series. Those that involve other series of the target are found later by [`Verifier::sweep`],
//! because the requests of one scrape may arrive in any order.

mod recorded;
mod sweep;
mod values;

use std::collections::HashMap;
use std::sync::Arc;

use hdrhistogram::Histogram;

use super::decode::{DecodeError, Extras, KeyKind, Sample, SymbolTable, TimeSeries, WriteRequest};
use super::labels::{self, Class};
use super::report::{Defect, Findings, LostScrapes};
use super::table::{Series, Table};
use super::targets::{Target, Targets};
use crate::replay::{self, Recording};
use crate::scheme::{Check, STALE_NAN, identity, law, read_responses_value};
use recorded::Replayed;

/// Flag: the series has ended with a staleness marker.
pub(super) const ENDED: u8 = 1;
/// Flag: the last sample's position in the target's repeating cycle of responses is known, and is
/// in `Series::place`.
pub(super) const PLACED: u8 = 2;
/// The series' value changes from response to response.
pub(super) const CHANGING: u8 = 4;
/// The series is exposed with timestamps, so it needs no staleness marker.
pub(super) const STAMPED: u8 = 8;

const DAY_MS: i64 = 86_400_000;

/// What the verifier is told about the load.
#[derive(Clone, Debug)]
pub struct Expectations {
    /// Interval of the scrapes in ms.
    pub scrape_interval_ms: u32,
    /// Labels that the scraper adds to every series of a target.
    pub target_labels: Vec<String>,
    /// Whether series that do not come from a simulated target are accepted.
    pub allow_foreign: bool,
    /// How many verification failures to keep in detail.
    pub defects_max: usize,
}

/// Counts of the received data, apart from verification failures.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// All samples, including staleness markers.
    pub samples: u64,
    /// Samples of the series that the scraper adds (`up`, `scrape_*`), including staleness markers.
    pub automatic: u64,
    /// Samples of the series that the simulated targets expose, excluding staleness markers.
    pub fleet: u64,
    /// The number of staleness markers received.
    pub markers: u64,
    /// Values with a rounding error in the last bits.
    pub inexact: u64,
    /// Series whose labels were not sorted by name when they first came.
    pub unsorted: u64,
    /// Counts of metadata, exemplars and histograms.
    pub extras: Extras,
}

/// Verifies a stream of requests.
pub struct Verifier {
    pub(super) expect: Expectations,
    /// The method by which labels are hashed into lookup keys. The protocol version of the first
    /// request decides it.
    keys: Option<KeyKind>,
    symbols: SymbolTable,
    /// Whether unsorted labels are a verification failure.
    pub order_matters: bool,
    pub(super) table: Table,
    pub(super) targets: Targets,
    /// Set if the targets replay a recording.
    replayed: Option<Replayed>,
    /// Timestamps are stored as offsets in ms from this time, which the first sample sets.
    pub(super) base_ms: Option<i64>,
    /// The number of responses after which a target's bodies repeat; 0 until the series that
    /// reports this number has arrived.
    pub(super) cycle: u32,
    /// Counts the series that came back after a staleness marker with no known cause, keyed by
    /// target, time of the last sample and time of the return.
    pub(super) suspects: HashMap<(u32, u32, u32), u64>,
    /// The defects detected as samples arrived, without those that only a scan of all series finds.
    pub(super) findings: Findings,
    pub(super) totals: Totals,
    pub(super) defects: Vec<Defect>,
    pub(super) lost: Vec<LostScrapes>,
    pub(super) lag_ms: Histogram<u64>,
    /// The delay from each sample's timestamp to its receipt, since the current measurement window
    /// began.
    pub(super) window_lag_ms: Histogram<u64>,
}

impl Verifier {
    /// A verifier that has seen nothing.
    pub fn new(expect: Expectations) -> Verifier {
        let lag_ms =
            Histogram::new_with_bounds(1, 86_400_000, 3).expect("BUG: invalid histogram bounds");
        Verifier {
            expect,
            keys: None,
            symbols: SymbolTable::default(),
            order_matters: true,
            table: Table::new(),
            targets: Targets::default(),
            replayed: None,
            base_ms: None,
            cycle: 0,
            suspects: HashMap::new(),
            findings: Findings::default(),
            totals: Totals::default(),
            defects: Vec::new(),
            lost: Vec::new(),
            window_lag_ms: lag_ms.clone(),
            lag_ms,
        }
    }

    /// Lets the verifier expect targets that replay `recording`.
    pub(super) fn replaying(mut self, recording: Arc<Recording>) -> Verifier {
        self.replayed = Some(Replayed::new(recording));
        self
    }

    /// Verifies one uncompressed 1.0 request that arrived at `now_ms`.
    ///
    /// # Errors
    /// The request is malformed. The series before the error have been processed.
    pub fn request(&mut self, bytes: &[u8], now_ms: i64) -> Result<(), DecodeError> {
        self.keys.get_or_insert(KeyKind::Fields);
        let result = self.all_series(WriteRequest::new(bytes), now_ms);
        result.inspect_err(|_| self.count_bad_request())
    }

    /// Verifies one uncompressed 2.0 request that arrived at `now_ms`.
    ///
    /// # Errors
    /// The request is malformed. The series before the error may have been processed.
    pub fn request_v2(&mut self, bytes: &[u8], now_ms: i64) -> Result<(), DecodeError> {
        self.keys.get_or_insert(KeyKind::Symbols);
        let mut symbols = std::mem::take(&mut self.symbols);
        let result = WriteRequest::new_v2(bytes, &mut symbols)
            .and_then(|request| self.all_series(request, now_ms));
        self.symbols = symbols;
        result.inspect_err(|_| self.count_bad_request())
    }

    /// Counts a request that could not be decompressed or decoded.
    pub(super) fn count_bad_request(&mut self) {
        self.findings.bad_requests += 1;
    }

    fn all_series(
        &mut self,
        mut request: WriteRequest<'_>,
        now_ms: i64,
    ) -> Result<(), DecodeError> {
        // Record the lag once for each run of samples with equal timestamps.
        let mut run: (i64, u64) = (0, 0);
        let result = self.each_series(&mut request, now_ms, &mut run);
        self.record_lag(now_ms, run);
        self.totals.extras.metadata += request.extras.metadata;
        self.totals.extras.exemplars += request.extras.exemplars;
        self.totals.extras.histograms += request.extras.histograms;
        result
    }

    fn each_series(
        &mut self,
        request: &mut WriteRequest<'_>,
        now_ms: i64,
        run: &mut (i64, u64),
    ) -> Result<(), DecodeError> {
        let keys = self.keys.unwrap_or(KeyKind::Fields);
        while let Some(series) = request.next_series()? {
            let key = series.key(keys)?;
            let index = match self.table.find(key) {
                Some(index) => index,
                None => self.add_series(key, &series)?,
            };
            request.samples(&series, |sample| {
                if sample.timestamp_ms != run.0 {
                    self.record_lag(now_ms, *run);
                    *run = (sample.timestamp_ms, 0);
                }
                run.1 += 1;
                self.sample(index, sample, &series);
            })?;
        }
        Ok(())
    }

    fn record_lag(&mut self, now_ms: i64, (timestamp_ms, count): (i64, u64)) {
        if count > 0 {
            let lag = now_ms.saturating_sub(timestamp_ms).clamp(1, DAY_MS) as u64;
            self.lag_ms.saturating_record_n(lag, count);
            self.window_lag_ms.saturating_record_n(lag, count);
        }
    }

    fn add_series(&mut self, key: u64, series: &TimeSeries<'_>) -> Result<usize, DecodeError> {
        let pairs = series.label_pairs()?;
        let classified = labels::classify(&pairs, &self.expect.target_labels);
        self.totals.unsorted += u64::from(classified.unsorted);
        let unsorted =
            (classified.unsorted && self.order_matters).then_some("labels are not sorted");
        let mut problem = classified.problem.or(unsorted);
        let mut state = Series {
            key,
            identity: identity(classified.label_hash_sum),
            target: self.targets.index(&classified.instance),
            class: classified.class,
            ..Series::default()
        };
        if let Some(replayed) = &mut self.replayed
            && let Some(number) = replay::read_instance(&classified.instance)
        {
            self.targets.get_mut(state.target).number = Some(number);
            let added = &self.expect.target_labels;
            problem = problem.or(replayed.classify(&mut state, number, &pairs, added).err());
        } else if classified.class == Class::Foreign && !self.expect.allow_foreign {
            self.findings.foreign_series += 1;
            let detail = "no simulated target has this instance label";
            self.defect("foreign series", series, 0, 0, detail);
        }
        if let Some(problem) = problem {
            self.findings.wrong_labels += 1;
            self.defect("wrong labels", series, 0, 0, problem);
        }
        Ok(self.table.insert(state))
    }

    fn offset(&mut self, timestamp_ms: i64) -> Option<u32> {
        let base = *self
            .base_ms
            .get_or_insert(timestamp_ms.saturating_sub(DAY_MS));
        u32::try_from(timestamp_ms.checked_sub(base)?)
            .ok()
            .filter(|at| *at > 0)
    }

    fn sample(&mut self, index: usize, sample: Sample, series: &TimeSeries<'_>) {
        self.totals.samples += 1;
        let Some(at) = self.offset(sample.timestamp_ms) else {
            self.findings.wrong_timestamps += 1;
            let detail = "out of range";
            self.defect("wrong timestamps", series, 0, sample.timestamp_ms, detail);
            return;
        };
        let state = *self.table.get(index);
        let class = state.class;
        let automatic = matches!(class, Class::Up | Class::Automatic);
        self.totals.automatic += u64::from(automatic);
        let marker = sample.bits == STALE_NAN;
        let newest = if state.flags & ENDED != 0 {
            state.marked
        } else {
            state.last
        };
        if newest != 0 && at <= newest {
            return self.not_newer(&state, class, sample, at, newest, series);
        }
        if marker {
            self.totals.markers += 1;
            let state = self.table.get_mut(index);
            state.flags |= ENDED;
            state.marked = at;
            return;
        }
        self.totals.fleet += u64::from(!automatic && class != Class::Foreign);
        let value = f64::from_bits(sample.bits);
        let mut next = state;
        let returned = state.flags & ENDED != 0;
        if returned && state.last != 0 {
            self.check_returned(&state, class, at);
        } else if state.last != 0 && class.is_of_page() && state.flags & STAMPED == 0 {
            self.check_continued(&state, at, series);
        }
        match class {
            Class::Up => self.count_up(state.target, value, at),
            Class::Automatic | Class::Foreign => {}
            Class::Responses => self.check_responses(&state, value, at, series),
            Class::Cycle => self.check_cycle_length(value, sample, series),
            Class::Response => self.check_response(&state, value, at),
            Class::Recorded => self.check_recorded(&state, value, at),
            Class::Scheme(shape) => {
                next.flags &= !PLACED;
                let placed = state.flags & PLACED != 0 && !returned;
                self.check_value(&mut next, shape, value, placed, at, series);
            }
        }
        if returned || state.last == 0 {
            next.first = at;
            next.samples = 0;
        }
        next.samples = next.samples.saturating_add(1);
        next.last = at;
        next.flags &= !ENDED;
        *self.table.get_mut(index) = next;
    }

    /// Counts a duplicate or out-of-order sample.
    fn not_newer(
        &mut self,
        state: &Series,
        class: Class,
        sample: Sample,
        at: u32,
        newest: u32,
        series: &TimeSeries<'_>,
    ) {
        let before = self.ms(newest);
        let at_ms = sample.timestamp_ms;
        if at < newest {
            self.findings.out_of_order += 1;
            self.defect("out of order", series, before, at_ms, "older timestamp");
            return;
        }
        let ended = state.flags & ENDED != 0;
        let marker = sample.bits == STALE_NAN;
        let value = f64::from_bits(sample.bits);
        let same = match class.shape() {
            _ if ended || marker => ended && marker,
            Some(shape) => match law(shape, state.identity).check(value) {
                Check::Right(Some(place)) => {
                    state.flags & PLACED != 0 && place == u32::from(state.place)
                }
                check => check == Check::Right(None),
            },
            None if class == Class::Responses => read_responses_value(value)
                .is_some_and(|read| read.exact && read.n == self.targets.get(state.target).last_n),
            None if class == Class::Recorded => self
                .replayed
                .as_mut()
                .is_some_and(|replayed| replayed.fits(state, value, at)),
            None => true,
        };
        let kind = if same {
            self.findings.duplicates_identical += 1;
            "identical duplicates"
        } else {
            self.findings.duplicates_different += 1;
            "different duplicates"
        };
        self.defect(kind, series, before, at_ms, "same timestamp");
    }

    /// Checks a series that came back after its staleness marker.
    fn check_returned(&mut self, state: &Series, class: Class, at: u32) {
        if !class.is_of_page() {
            return;
        }
        self.findings.gaps += sweep::shortfall(state, self.targets.get(state.target));
        let target = self.targets.get(state.target);
        let long = at - state.last > self.expect.scrape_interval_ms / 2 * 3;
        if !long && !target.explains_absence(state.last, at) {
            *self
                .suspects
                .entry((state.target, state.last, at))
                .or_default() += 1;
        }
    }

    /// Checks that no scrape of the target failed since the series' last sample. After a failed
    /// scrape, the series should have had a staleness marker.
    fn check_continued(&mut self, state: &Series, at: u32, series: &TimeSeries<'_>) {
        let failures = &self.targets.get(state.target).failures;
        if failures.last().is_some_and(|last| *last > state.last)
            && Target::between(failures, state.last, at) > 0
        {
            self.findings.missing_markers += 1;
            let before = self.ms(state.last);
            let at = self.ms(at);
            let detail = "no marker after a failed scrape";
            self.defect("missing markers", series, before, at, detail);
        }
    }

    pub(super) fn ms(&self, at: u32) -> i64 {
        match self.base_ms {
            Some(base) if at > 0 => base + i64::from(at),
            _ => 0,
        }
    }

    pub(super) fn defect(
        &mut self,
        kind: &str,
        series: &TimeSeries<'_>,
        before_ms: i64,
        at_ms: i64,
        detail: &str,
    ) {
        if self.defects.len() < self.expect.defects_max {
            self.defects.push(Defect {
                kind: kind.to_owned(),
                series: labels::text(&series.label_pairs().unwrap_or_default()),
                before_ms,
                at_ms,
                detail: detail.to_owned(),
            });
        }
    }
}
