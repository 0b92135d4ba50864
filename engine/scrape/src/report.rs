//! Builds the automatic series (`up`, `scrape_*`), and the records for failed scrapes and removed
//! targets.

use super::change::TrackedLines;
use super::outcome::{Failure, Outcome, Report, ScrapeError, Stats};
use super::staleness::{self, StaleSeries};
use super::target_state::TargetState;
use crate::matcher::{Derivation, Tables, extra_series, push_run};
use std::rc::Rc;

/// The values of the automatic series that depend on the body.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct AutomaticValues {
    pub(super) up: bool,
    pub(super) scraped: u32,
    pub(super) post_relabel: u32,
    pub(super) added: u32,
    /// The body's size, or -1 if it reached `body_size_limit`, or 0 if there was no body.
    pub(super) body_bytes: f64,
}

/// Appends the values of the automatic series (`up`, `scrape_*`), in the order in which a record
/// lists these series.
pub(super) fn push_automatic(
    values: &mut Vec<f64>,
    state: &TargetState,
    report: &Report,
    automatic_values: &AutomaticValues,
) {
    values.extend([
        f64::from(u8::from(automatic_values.up)),
        report.duration_s,
        f64::from(automatic_values.scraped),
        f64::from(automatic_values.post_relabel),
        f64::from(automatic_values.added),
    ]);
    let rules = &state.rules;
    if rules.extra_scrape_metrics || rules.options().series.vmagent_scrape_metrics {
        let extra = [
            report.timeout_s,
            rules.sample_limit as f64,
            automatic_values.body_bytes,
            automatic_values.body_bytes.max(0.0),
            rules.sample_limit as f64,
            rules.label_limit as f64,
        ];
        let extra = extra.into_iter().zip(extra_series(rules));
        values.extend(extra.filter_map(|(value, has)| has.then_some(value)));
    }
}

/// Builds a record that holds only the automatic series and staleness markers.
#[allow(clippy::too_many_arguments)]
pub(super) fn without_samples(
    tables: &Tables,
    state: &TargetState,
    derivation: &Derivation,
    report: &Report,
    automatic_values: &AutomaticValues,
    stale: StaleSeries,
    error: Option<ScrapeError>,
    stats: Stats,
) -> Outcome {
    let mut values = tables.values(derivation.automatic_layout.len);
    push_automatic(&mut values, state, report, automatic_values);
    Outcome {
        timestamp_ms: report.timestamp_ms,
        layout: derivation.automatic_layout.clone(),
        values,
        stats: Stats {
            samples_scraped: automatic_values.scraped,
            samples_post_relabel: automatic_values.post_relabel,
            series_added: automatic_values.added,
            stale_markers: stale.count,
            ..stats
        },
        stale: stale.runs.into(),
        sides: None,
        error,
    }
}

/// Builds the record of a scrape that yielded no body: `up` is 0, and all series tracked for
/// staleness get a staleness marker. Further failures do not repeat the markers.
///
/// The caller should drop any `BodyReader` that was begun for this scrape.
pub fn fail(
    tables: &mut Tables,
    state: &mut TargetState,
    failure: Failure,
    report: &Report,
) -> Outcome {
    let automatic_values = AutomaticValues {
        body_bytes: match failure {
            Failure::BodySizeLimit { .. } => -1.0,
            Failure::Other(_) => 0.0,
        },
        ..AutomaticValues::default()
    };
    let error = Some(failure.into());
    let mut outcome = empty_scrape(tables, state, report, &automatic_values, error);
    if let Some(admitted) = &mut state.admitted {
        admitted.record_outcome(&mut outcome, None);
    }
    outcome
}

/// Builds the record of an empty or missing body. All tracked series go stale, but the cached lines
/// are kept for matching the next body.
pub(super) fn empty_scrape(
    tables: &mut Tables,
    state: &mut TargetState,
    report: &Report,
    automatic_values: &AutomaticValues,
    error: Option<ScrapeError>,
) -> Outcome {
    let derivation = state.derivation(tables);
    let stale = mark_all_stale(state, &derivation, report.timestamp_ms);
    state.has_reported = true;
    without_samples(
        tables,
        state,
        &derivation,
        report,
        automatic_values,
        stale,
        error,
        Stats::default(),
    )
}

/// Returns staleness markers for all tracked series and stops tracking them.
fn mark_all_stale(
    state: &mut TargetState,
    derivation: &Derivation,
    timestamp_ms: i64,
) -> StaleSeries {
    let layout = state.layout.clone();
    let before = layout.as_deref().map(|layout| TrackedLines {
        layout,
        to: state.tracked_to,
        except: &state.rare.untracked,
        includes_timestamped: state.tracks_timestamped,
    });
    let stale = staleness::end_all_series(
        before.as_ref(),
        &state.rare.restored,
        &derivation.automatic,
        &state.target,
        &state.rare.times,
        timestamp_ms,
    );
    if let Some(layout) = &layout {
        if stale.line_indices.len() == layout.kept as usize
            && state.rare.written_per_line_ms.is_none()
        {
            state.written_ms = timestamp_ms;
        } else {
            let mut each: Box<[i64]> = match state.rare.written_per_line_ms.take() {
                Some(each) => each,
                None => vec![state.written_ms; layout.len() as usize].into(),
            };
            for &line_index in &stale.line_indices {
                each[layout.first_line_of_series(line_index) as usize] = timestamp_ms;
            }
            state.rare.written_per_line_ms = Some(each);
        }
        state.note_markers(layout, &stale.line_indices, timestamp_ms);
    }
    state.tracked_to = 0;
    state.rare.untracked.clear();
    state.rare.restored.clear();
    stale
}

/// Builds the last record of a removed target: staleness markers for all its series, including `up`
/// and `scrape_*`, at the time of the next scrape. Returns `None` if the target was never scraped.
///
/// The outcome holds no other samples. The caller should drop `state` afterwards.
pub fn end_of_run(
    tables: &mut Tables,
    state: &mut TargetState,
    timestamp_ms: i64,
) -> Option<Outcome> {
    if !state.has_reported && state.rare.restored.is_empty() {
        return None;
    }
    let derivation: Rc<Derivation> = state.derivation(tables);
    let mut stale = mark_all_stale(state, &derivation, timestamp_ms);
    let automatic = &derivation.automatic;
    let count = automatic.labels.count();
    push_run(&mut stale.runs, automatic, 0, count);
    state.has_reported = false;
    Some(Outcome {
        timestamp_ms,
        layout: derivation.empty_layout.clone(),
        values: Vec::new(),
        stats: Stats {
            stale_markers: stale.count + count,
            ..Stats::default()
        },
        stale: stale.runs.into(),
        sides: None,
        error: None,
    })
}
