//! Counts the samples that all shards append to their WALs, by type.

use ringscrape_scrape::Outcome;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The numbers of samples and staleness markers that were appended since the start.
#[derive(Debug, Default)]
pub struct AppendedSamples {
    floats: AtomicU64,
    histograms: AtomicU64,
}

impl AppendedSamples {
    pub(super) fn record(&self, outcome: &Outcome) {
        let mut floats = u64::from(outcome.layout.len) + u64::from(outcome.stats.stale_markers);
        if let Some(sides) = &outcome.sides {
            let histograms = sides.histograms.len() as u64;
            self.histograms.fetch_add(histograms, Relaxed);
            floats = floats.saturating_sub(histograms);
        }
        self.floats.fetch_add(floats, Relaxed);
    }

    /// Each count with the name that Prometheus has for its type.
    pub fn by_type(&self) -> [(&'static str, u64); 2] {
        [
            ("float", self.floats.load(Relaxed)),
            ("histogram", self.histograms.load(Relaxed)),
        ]
    }
}
