//! Finds the first sample of a body that is invalid or exceeds one of the job's limits.

use super::outcome::ScrapeError;
use super::target_state::TargetState;
use crate::matcher::{HistogramError, Layout, RawHistogram, RejectReason, TextRun};

/// The index of the first sample line whose labels fail the scrape, and the error.
pub(super) fn first_failing(runs: &[TextRun], state: &TargetState) -> Option<(u32, ScrapeError)> {
    let mut line_index = 0;
    for run in runs {
        let rejects = &run.derived.rejects;
        let first = rejects.partition_point(|(entry, _)| *entry < run.from);
        let reject = rejects.get(first).filter(|(entry, _)| *entry < run.to);
        let to = reject.map_or(run.to, |(entry, _)| *entry);
        if !state.rare.oversized_labels.is_empty()
            && let Some((entry, error)) = first_oversized(run, to, state)
        {
            return Some((line_index + (entry - run.from), error));
        }
        if let Some((entry, reject)) = reject {
            let error = match reject {
                RejectReason::Series(reason) => ScrapeError::Series(reason.clone()),
                RejectReason::LabelLimit(reason) => ScrapeError::LabelLimit(reason.clone()),
            };
            return Some((line_index + (entry - run.from), error));
        }
        line_index += run.to - run.from;
    }
    None
}

/// Whether all native histograms are valid and within the bucket limit.
pub(super) fn are_histograms_valid(histograms: &[RawHistogram]) -> bool {
    histograms.iter().all(|histogram| histogram.encoded.is_ok())
}

/// The index of the first sample line that relabelling kept and whose native histogram is
/// inconsistent, and the error.
pub(super) fn first_invalid(
    runs: &[TextRun],
    histograms: &[RawHistogram],
) -> Option<(u32, ScrapeError)> {
    let mut run = 0;
    let mut start = 0;
    for histogram in histograms {
        let Err(HistogramError::Invalid(reason)) = &histogram.encoded else {
            continue;
        };
        let line_index = histogram.line_index;
        while let Some(passed) = runs.get(run)
            && start + (passed.to - passed.from) <= line_index
        {
            start += passed.to - passed.from;
            run += 1;
        }
        let run = runs.get(run)?;
        if run
            .derived
            .kept_index(run.from + (line_index - start))
            .is_some()
        {
            return Some((line_index, ScrapeError::Histogram(reason.clone())));
        }
    }
    None
}

/// Whether a line that relabelling kept has a native histogram with too many buckets.
pub(super) fn has_too_many_buckets(layout: &Layout, histograms: &[RawHistogram]) -> bool {
    histograms.iter().any(|histogram| {
        histogram.encoded == Err(HistogramError::Buckets)
            && layout.kept(histogram.line_index).is_some()
    })
}

/// Finds the first series that includes a target label whose value exceeds
/// `label_value_length_limit`.
fn first_oversized(run: &TextRun, to: u32, state: &TargetState) -> Option<(u32, ScrapeError)> {
    for entry in run.from..to {
        let Some(kept) = run.derived.kept_index(entry) else {
            continue;
        };
        let (block, index) = run.derived.series(kept);
        let labels = block.labels.get();
        let (_, holes) = labels.entry(index);
        let hole = holes
            .iter()
            .find(|hole| state.rare.oversized_labels.contains(&hole.target_label));
        if let Some(hole) = hole {
            let (name, value) = &state.target.labels[hole.target_label as usize];
            let error = ScrapeError::LabelLimit(format!(
                "label_value_length_limit exceeded (target label: {name:.50}, length: {}, limit: {})",
                value.len(),
                state.rules.label_value_length_limit
            ));
            return Some((entry, error));
        }
    }
    None
}

/// Finds the first sample that exceeds `sample_limit` (0 means no limit) among the first `seen`
/// sample lines.
pub(super) fn first_over_sample_limit(
    layout: &Layout,
    seen: u32,
    sample_limit: u64,
) -> Option<u32> {
    if sample_limit == 0 || counted_samples(layout, seen) as u64 <= sample_limit {
        return None;
    }
    let mut count = 0;
    (0..seen).find(|&line_index| {
        let again = layout
            .collisions
            .get(line_index)
            .is_some_and(|same| same.is_exact_repeat);
        count += u64::from(layout.kept(line_index).is_some() && !again);
        count > sample_limit
    })
}

/// How many of the first `seen` sample lines count for `sample_limit`: those that relabelling
/// kept, without repetitions of the same line.
pub(super) fn counted_samples(layout: &Layout, seen: u32) -> u32 {
    let again = layout
        .collisions
        .repeats
        .iter()
        .filter(|same| same.is_exact_repeat && same.line_index < seen);
    layout.kept_before(seen) - again.count() as u32
}
