//! Checks rule 4: each series that ended has a staleness marker, and no other has one.

use super::{Case, Rule, Verdict};
use crate::faults::evidence::{AUTOMATIC, INTERVAL, Ms, Series, exposed};
use crate::faults::plan::Kind;

/// The kinds of fault near which a missing or wrong staleness marker is tolerated.
const EXCUSES: [Kind; 3] = [Kind::Kill, Kind::KillForGood, Kind::Pause];

/// Whether the target exposes `series` in its scrape with this sequence number. Series that the
/// scraper adds are in every scrape.
fn has(series: &Series, number: u64) -> bool {
    AUTOMATIC.contains(&series.name.as_str())
        || exposed(series.target, number).contains(&series.name)
}

/// The time at which the series ended after its sample at `at`; `None` if it continued.
fn end_after(case: &Case<'_>, series: &Series, at: Ms) -> Option<Ms> {
    let stored = &case.stored[series.target];
    let later = &stored[stored.partition_point(|scrape| scrape.timestamp <= at)..];
    let mut same_labels = later
        .iter()
        .filter(|scrape| scrape.rollout == series.rollout)
        .peekable();
    if same_labels.peek().is_some() {
        let (number, timestamp) =
            same_labels.find_map(|scrape| Some((scrape.number?, scrape.timestamp)))?;
        return (!has(series, number)).then_some(timestamp);
    }
    // No later scrape has these target labels. The series has ended if the target was removed or
    // continues with other labels.
    let removed = case.evidence.targets[series.target].removed;
    later
        .first()
        .map(|scrape| scrape.timestamp)
        .or(removed.map(|removed| removed.max(at)))
}

/// Whether a staleness marker at time `at` is justified for a series whose last sample was at
/// `last`.
fn is_justified(case: &Case<'_>, series: &Series, last: Ms, at: Ms) -> bool {
    let since = |until: Ms| {
        let scrapes = case.scrapes[series.target].iter();
        scrapes.filter(move |scrape| (last..until).contains(&scrape.at))
    };
    let is_exposed = !AUTOMATIC.contains(&series.name.as_str());
    let is_absent = since(at + INTERVAL / 2).any(|scrape| {
        scrape
            .number
            .map_or(is_exposed, |number| !has(series, number))
    });
    let stored = &case.stored[series.target];
    let has_failed = is_exposed
        && stored
            .iter()
            .any(|scrape| scrape.failed && (last..=at).contains(&scrape.timestamp));
    let is_removed = case.evidence.targets[series.target]
        .removed
        .is_some_and(|removed| removed <= at + INTERVAL);
    // The target was relabelled if its next scrape has other labels, however late that scrape
    // comes.
    let is_relabelled = since(at + INTERVAL)
        .chain(since(Ms::MAX).find(|scrape| scrape.at >= at))
        .any(|scrape| scrape.rollout != series.rollout);
    is_absent || has_failed || is_removed || is_relabelled
}

/// Checks the staleness markers. Returns how many series ended without one, including those that a
/// fault excuses.
pub(super) fn check(case: &Case<'_>, verdict: &mut Verdict) -> u64 {
    let evidence = case.evidence;
    let markers = &evidence.traffic.markers;
    let mut missing = Vec::new();
    let mut wrong = Vec::new();
    let mut unmarked = 0;
    let known = evidence
        .stored
        .iter()
        .filter(|(series, _)| series.target < evidence.targets.len());
    for (series, samples) in known {
        let own = markers.range((series.clone(), Ms::MIN)..=(series.clone(), Ms::MAX));
        let own = Vec::from_iter(own.map(|(_, at)| *at));
        for (index, &(last, _)) in samples.iter().enumerate() {
            let next = samples.get(index + 1).map_or(Ms::MAX, |sample| sample.0);
            let marker = own.iter().copied().find(|at| (last..next).contains(at));
            if let Some(at) = marker {
                let is_judged =
                    (0..=evidence.end).contains(&at) && !case.is_around(&EXCUSES, at, false);
                if is_judged && !is_justified(case, series, last, at) {
                    wrong.push((series.target, at));
                }
            } else if let Some(at) =
                end_after(case, series, last).filter(|at| (0..=evidence.end).contains(at))
            {
                unmarked += 1;
                if !case.is_around(&EXCUSES, at, true) && !case.is_around(&EXCUSES, last, true) {
                    missing.push((series.target, at));
                }
            }
        }
    }
    let figure = format!(
        "{} markers, {} missing, {} false",
        markers.len(),
        missing.len(),
        wrong.len()
    );
    verdict.summary_stats.push(figure);
    verdict.add_runs(Rule::Markers, "series ended without a marker", missing);
    verdict.add_runs(
        Rule::Markers,
        "markers are on series that had not ended",
        wrong,
    );
    unmarked
}
