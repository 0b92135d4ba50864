//! Validates a body's exemplars and filters out those that were already written to the WAL.
//!
//! Source: Prometheus tsdb/agent/db.go `AppendExemplar`, model/exemplar/exemplar.go `Equals`.
//! Prometheus remembers the last exemplar of each series. A native histogram exposes several
//! exemplars in every scrape, so for it the newest exemplar timestamp is remembered instead, and
//! each exemplar is sent once.

use crate::matcher::{Layout, Scratch};
use ahash::RandomState;
use ringscrape_exposition as exposition;
use ringscrape_wal::scrape::Exemplar;
use std::collections::HashMap;

/// The maximum length of a label set, in characters of names and values. Source: OpenMetrics 1.0.0,
/// "Exemplars".
const LABEL_SET_CHARS_MAX: usize = 128;
/// For each series, either the hash of its last exemplar or its newest exemplar timestamp is
/// remembered. This bit is set if the remembered value is a timestamp.
const IS_TIME: u64 = 1 << 63;

/// The accepted and dropped exemplars of one scrape.
#[derive(Debug, Default)]
pub(super) struct SelectedExemplars {
    /// The accepted exemplars, sorted by their `index` field. That field still counts the body's
    /// sample lines here, and is later converted to an index into the WAL record's values.
    pub(super) exemplars: Vec<Exemplar>,
    /// The number of exemplars dropped because they are invalid or their sample was rejected.
    pub(super) dropped: u32,
}

/// Selects the exemplars to write to the WAL. Skips one that repeats the last exemplar of its
/// series or, for a native histogram, is not newer than those seen before.
///
/// `last` maps the index of each series' first sample line to its last exemplar's hash or newest
/// timestamp, and is updated. `timestamp_ms` returns the timestamp of a sample.
pub(super) fn select(
    layout: &Layout,
    scratch: &Scratch,
    last: &mut HashMap<u32, u64>,
    hasher: &RandomState,
    rejected: &[u32],
    timestamp_ms: impl Fn(u32) -> i64,
) -> SelectedExemplars {
    let mut taken = SelectedExemplars::default();
    // The line index of the current native histogram, and its newest exemplar time before this
    // scrape.
    let mut native: Option<(u32, u64)> = None;
    let mut labels = Vec::new();
    for exemplar in &scratch.exemplars {
        if layout.kept(exemplar.line_index).is_none() {
            continue;
        }
        let (from, to) = exemplar.labels;
        exposition::read_exemplar_labels(&scratch.exemplar_labels[from..to], &mut labels);
        labels.retain(|(_, value)| !value.is_empty());
        labels.sort();
        let repeated = labels.windows(2).any(|pair| pair[0].0 == pair[1].0);
        let chars = labels
            .iter()
            .map(|(name, value)| name.chars().count() + value.chars().count());
        let too_long =
            to - from > LABEL_SET_CHARS_MAX && chars.sum::<usize>() > LABEL_SET_CHARS_MAX;
        if repeated || too_long || rejected.binary_search(&exemplar.line_index).is_ok() {
            taken.dropped += 1;
            continue;
        }
        let series = layout.first_line_of_series(exemplar.line_index);
        let histograms = &scratch.histograms;
        let is_native =
            histograms.binary_search_by_key(&exemplar.line_index, |histogram| histogram.line_index);
        if let (Ok(_), Some(time_ms)) = (is_native, exemplar.timestamp_ms) {
            let time = IS_TIME | time_ms.max(0) as u64;
            let before = match native {
                Some((line_index, before)) if line_index == exemplar.line_index => before,
                _ => last.get(&series).copied().unwrap_or(0),
            };
            native = Some((exemplar.line_index, before));
            // The remembered value `before` may be a hash instead of a timestamp. A hash has the
            // `IS_TIME` bit clear, so it is less than any timestamp.
            if time <= before {
                continue;
            }
            last.insert(series, time);
        } else {
            let key = (&labels, exemplar.value.to_bits(), exemplar.timestamp_ms);
            let hash = hasher.hash_one(key) & !IS_TIME;
            if last.insert(series, hash) == Some(hash) {
                continue;
            }
        }
        let index = match layout.is_duplicate(exemplar.line_index) {
            true => series,
            false => exemplar.line_index,
        };
        taken.exemplars.push(Exemplar {
            index,
            timestamp_ms: exemplar
                .timestamp_ms
                .unwrap_or_else(|| timestamp_ms(exemplar.line_index)),
            value: exemplar.value,
            labels: labels
                .drain(..)
                .map(|(n, v)| (n.into(), v.into()))
                .collect(),
        });
    }
    taken.exemplars.sort_by_key(|exemplar| exemplar.index);
    taken
}
