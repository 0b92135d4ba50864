//! Fuzz targets for protobuf and converted text: panic if arbitrary bytes break an invariant.

use super::outcome::{Outcome, Report, ScrapeError};
use super::target_state::TargetState;
use super::{BodyReader, model};
use crate::matcher::Tables;
use ringscrape_exposition::Dialect;
use ringscrape_model::settings::{ScrapeRules, StartTimestamps};
use ringscrape_wal::definition::{Target, next_id};
use std::sync::Arc;

/// Scrapes `data` as a protobuf body twice in one piece and once in small chunks. The first byte
/// chooses the rules and the chunk size.
///
/// # Panics
/// If the chunk size changes the outcome, if the second scrape reports series of the first as new,
/// if a text line generated from the protobuf does not parse, or if recognising bytes gives
/// another outcome than decoding them.
#[inline]
pub fn protobuf(data: &[u8]) {
    let Some((&choice, body)) = data.split_first() else {
        return;
    };
    let honors = choice & 16 != 0;
    let rules = Arc::new(ScrapeRules {
        scrape_native_histograms: choice & 1 != 0,
        always_scrape_classic_histograms: choice & 2 != 0,
        native_histogram_bucket_limit: if choice & 4 != 0 { 3 } else { 0 },
        native_histogram_schema_max: if choice & 8 != 0 { 0 } else { 8 },
        convert_classic_histograms_to_nhcb: choice & 32 != 0,
        honor_timestamps: honors,
        start_timestamps: starts(choice & 64 != 0),
        ..ScrapeRules::default()
    });
    Twins::new(rules.clone()).scrape_variants(Dialect::Protobuf, body);
    let target = target();
    let mut tables = Tables::new();
    let mut state = TargetState::new(target.clone(), rules.clone());
    let whole = scrape(&mut tables, &mut state, body, body.len(), 1);
    let again = scrape(&mut tables, &mut state, body, body.len(), 2);
    let mut other = TargetState::new(target.clone(), rules);
    let step = 1 + usize::from(choice >> 5) * 7;
    let windowed = scrape(&mut Tables::new(), &mut other, body, step, 1);
    let record = model::Record::of(&whole, &target).expect("BUG: the record is inconsistent");
    let same = model::Record::of(&windowed, &target).expect("BUG: the record is inconsistent");
    assert_eq!(record, same, "the outcome depends on the chunk size");
    assert_eq!(whole.error, windowed.error);
    let histograms = |outcome: &Outcome| {
        let sides = outcome.sides.as_deref().cloned();
        sides.unwrap_or_default().histograms
    };
    assert_eq!(histograms(&whole), histograms(&windowed));
    match &whole.error {
        Some(ScrapeError::Protobuf { reason, .. }) => {
            assert!(!reason.starts_with("as a line"), "{reason}");
        }
        Some(_) => {}
        None => {
            assert_eq!(again.error, None);
            // If explicit timestamps are honoured, a sample may be rejected in the first scrape and
            // accepted in the second, where it then counts as added.
            assert!(
                honors || again.stats.series_added == 0,
                "the second scrape counted known series as added"
            );
        }
    }
}

/// Scrapes `data` as text whose histograms or start timestamps are converted. The first byte
/// chooses the rules and the format.
///
/// # Panics
/// If recognising lines gives another outcome than parsing them.
#[doc(hidden)]
#[inline]
pub fn converted(data: &[u8]) {
    let Some((&choice, body)) = data.split_first() else {
        return;
    };
    let rules = ScrapeRules {
        convert_classic_histograms_to_nhcb: choice & 1 != 0,
        start_timestamps: starts(choice & 2 != 0),
        always_scrape_classic_histograms: choice & 4 != 0,
        native_histogram_bucket_limit: if choice & 8 != 0 { 3 } else { 0 },
        ..ScrapeRules::default()
    };
    let dialect = match choice & 16 {
        0 => Dialect::OpenMetrics,
        _ => Dialect::Text,
    };
    Twins::new(Arc::new(rules)).scrape_variants(dialect, body);
}

#[inline]
fn starts(stored: bool) -> StartTimestamps {
    StartTimestamps {
        as_zero_samples: false,
        stored,
    }
}

#[inline]
fn target() -> Arc<Target> {
    Arc::new(Target {
        id: next_id(),
        key: 1,
        labels: [("instance".into(), "i".into())].into(),
    })
}

/// One target twice: as it is scraped, and with every byte decoded in every scrape.
pub(crate) struct Twins {
    matched: TargetState,
    decoded: TargetState,
    /// The tables of `decoded`.
    apart: Tables,
    scrapes: i64,
}

impl Twins {
    #[inline]
    pub(crate) fn new(rules: Arc<ScrapeRules>) -> Self {
        let target = target();
        Self {
            matched: TargetState::new(target.clone(), rules.clone()),
            decoded: TargetState::new(target, rules),
            apart: Tables::new(),
            scrapes: 0,
        }
    }

    #[cfg(test)]
    pub(crate) fn set_rules(&mut self, rules: &Arc<ScrapeRules>) {
        self.matched.set_rules(rules.clone());
        self.decoded.set_rules(rules.clone());
    }

    /// The time of the next scrape.
    #[cfg(test)]
    pub(crate) fn next_ms(&self) -> i64 {
        report(self.scrapes + 1, &[]).timestamp_ms
    }

    /// Scrapes `body` until it is recognised, then the same with a changed bit, and then itself.
    #[inline]
    fn scrape_variants(&mut self, dialect: Dialect, body: &[u8]) {
        let mut changed = body.to_vec();
        let sum: usize = body.iter().map(|byte| usize::from(*byte)).sum();
        if let Some(byte) = changed.get_mut(sum % body.len().max(1)) {
            *byte ^= 1;
        }
        let mut tables = Tables::new();
        for body in [body, body, body, &changed, &changed, &changed, body] {
            self.scrape(&mut tables, dialect, body, 1 + sum % 97);
        }
    }

    /// Scrapes `body`, for the matched twin in windows that grow by `step`.
    ///
    /// # Panics
    /// If the outcomes differ.
    #[inline]
    pub(crate) fn scrape(
        &mut self,
        tables: &mut Tables,
        dialect: Dialect,
        body: &[u8],
        step: usize,
    ) {
        self.scrapes += 1;
        let report = report(self.scrapes, body);
        let reader = fed(
            BodyReader::begin(tables, &self.matched, dialect),
            body,
            step,
        );
        let matched = reader.finish(tables, &mut self.matched, &report);
        let reader = BodyReader::begin_decoding(&mut self.apart, &self.decoded, dialect);
        let reader = fed(reader, body, body.len());
        let decoded = reader.finish(&mut self.apart, &mut self.decoded, &report);
        let [matched, decoded] = [matched, decoded].map(|outcome| {
            let record = model::Record::of(&outcome, self.matched.target());
            let sides = outcome.sides.unwrap_or_default();
            // The text near an error depends on the window.
            let error = outcome.error.map(|error| match error {
                ScrapeError::Parse { line, column, .. } => format!("{line}:{column}"),
                other => other.to_string(),
            });
            (
                record.expect("BUG: the record is inconsistent"),
                (sides.histograms, sides.start_timestamps),
                (error, outcome.stats.invalid_histograms),
            )
        });
        assert_eq!(matched, decoded, "recognising differs from decoding");
    }
}

#[inline]
fn report(number: i64, body: &[u8]) -> Report {
    Report {
        timestamp_ms: number * 15_000,
        now_ms: number * 15_000,
        duration_s: 0.0,
        timeout_s: 10.0,
        body_bytes: body.len() as u64,
    }
}

/// Feeds `body` in windows that each have `step` new bytes.
#[inline]
fn fed(mut reader: BodyReader, body: &[u8], step: usize) -> BodyReader {
    let mut from = 0;
    let mut to = 0_usize;
    loop {
        to = to.saturating_add(step).min(body.len());
        match reader.feed(&body[from..to], to == body.len()) {
            Ok(used) if to < body.len() => from += used,
            _ => return reader,
        }
    }
}

#[inline]
fn scrape(
    tables: &mut Tables,
    state: &mut TargetState,
    body: &[u8],
    step: usize,
    number: i64,
) -> Outcome {
    let reader = BodyReader::begin(tables, state, Dialect::Protobuf);
    fed(reader, body, step).finish(tables, state, &report(number, body))
}
