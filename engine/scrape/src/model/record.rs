//! Expands a scrape's outcome into samples with plain labels, so that tests can compare them.

use crate::matcher::template::labels_of;
use crate::outcome::{Outcome, ScrapeError};
use ringscrape_model::labels::Labels;
use ringscrape_wal::definition::{Run, Target};
use ringscrape_wal::scrape::STALE_NAN_BITS;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// A sample: series, bits of the value, timestamp in milliseconds.
pub type Sample = (Labels, u64, i64);

/// An exemplar: series, label set, bits of the value, timestamp in milliseconds.
pub type ExemplarOf = (Labels, Vec<(String, String)>, u64, i64);

/// The content of a scrape, independent of how it is stored.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Record {
    /// Exposed and automatic samples, in order.
    pub samples: Vec<Sample>,
    /// The series that get a staleness marker.
    pub stale: BTreeSet<Labels>,
    /// The exemplars, sorted.
    pub exemplars: Vec<ExemplarOf>,
    /// The kind of error, if the scrape failed.
    pub error: Option<&'static str>,
    /// The numbers of samples dropped as duplicate, out of order, and too far in the future.
    pub dropped: [u32; 3],
}

impl Record {
    /// Expands `outcome` for `target`. Returns `None` if its blocks are corrupt or its parts are
    /// inconsistent.
    #[inline]
    pub fn of(outcome: &Outcome, target: &Target) -> Option<Self> {
        let series = each(&outcome.layout.runs, target)?;
        if series.len() != outcome.values.len() || series.len() != outcome.layout.len as usize {
            return None;
        }
        let sides = outcome.sides.as_deref().cloned().unwrap_or_default();
        let times: HashMap<_, _> = sides
            .timestamps
            .iter()
            .map(|side| (side.index, side.timestamp_ms))
            .collect();
        let mut record = Self {
            error: outcome.error.as_ref().map(kind_of),
            dropped: [
                outcome.stats.duplicates,
                outcome.stats.out_of_order,
                outcome.stats.out_of_bounds,
            ],
            ..Self::default()
        };
        for (index, (labels, value)) in series.iter().zip(&outcome.values).enumerate() {
            let index = index as u32;
            if sides.skipped.binary_search(&index).is_err() {
                let timestamp_ms = times.get(&index).copied().unwrap_or(outcome.timestamp_ms);
                record
                    .samples
                    .push((labels.clone(), value.to_bits(), timestamp_ms));
            }
        }
        for exemplar in &sides.exemplars {
            let pairs = exemplar
                .labels
                .iter()
                .map(|(n, v)| (n.to_string(), v.to_string()));
            record.exemplars.push((
                series.get(exemplar.index as usize)?.clone(),
                pairs.collect(),
                exemplar.value.to_bits(),
                exemplar.timestamp_ms,
            ));
        }
        record.exemplars.sort();
        let stale = each(&outcome.stale, target)?;
        let count = stale.len();
        record.stale = stale.into_iter().collect();
        (record.stale.len() == count).then_some(record)
    }

    /// The record as a receiver sees it: a map from series and time to value, including staleness
    /// markers.
    #[inline]
    pub fn points(&self, timestamp_ms: i64) -> BTreeMap<(Labels, i64), u64> {
        let samples = self.samples.iter().map(|(l, v, t)| ((l.clone(), *t), *v));
        let stale = self
            .stale
            .iter()
            .map(|l| ((l.clone(), timestamp_ms), STALE_NAN_BITS));
        samples.chain(stale).collect()
    }
}

#[inline]
fn each(runs: &[Run], target: &Target) -> Option<Vec<Labels>> {
    let entries = runs
        .iter()
        .flat_map(|run| (run.from..run.to).map(|index| (&run.block, index)));
    entries
        .map(|(block, index)| labels_of(block, index, target))
        .collect()
}

#[inline]
fn kind_of(error: &ScrapeError) -> &'static str {
    match error {
        ScrapeError::Parse { .. } | ScrapeError::Protobuf { .. } => "parse",
        ScrapeError::Histogram(_) | ScrapeError::BucketLimit { .. } => "histogram",
        ScrapeError::Series(_) => "series",
        ScrapeError::LabelLimit(_) => "label limit",
        ScrapeError::SampleLimit { .. } => "sample limit",
        ScrapeError::Incomplete => "incomplete",
        ScrapeError::Failed(_) => "failed",
    }
}
