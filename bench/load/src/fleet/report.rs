//! Defines the report on the scrapes that the simulated targets received.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// A distribution of times in ms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Spread {
    /// The median of the times.
    pub p50_ms: f64,
    /// The 99th percentile of the times.
    pub p99_ms: f64,
    /// The longest time.
    pub max_ms: f64,
}

impl Spread {
    /// Reads a histogram whose values are in units of `unit_ms`.
    pub(crate) fn of(histogram: &Histogram<u64>, unit_ms: f64) -> Spread {
        let at = |quantile| histogram.value_at_quantile(quantile) as f64 * unit_ms;
        Spread {
            p50_ms: at(0.5),
            p99_ms: at(0.99),
            max_ms: histogram.max() as f64 * unit_ms,
        }
    }
}

/// A target that was not scraped exactly once per scrape interval.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OffGrid {
    /// The target's `instance` label.
    pub instance: String,
    /// Scheduled scrapes that were missed between the target's first and last scrape.
    pub missed: u64,
    /// Extra scrapes for a scheduled time that already had one.
    pub doubled: u64,
}

/// Statistics on the scrapes that the simulated targets received.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FleetReport {
    /// The number of targets served.
    pub targets: u32,
    /// Series per target.
    pub series_per_target: u32,
    /// Seconds since the start.
    pub seconds: f64,
    /// The value of `--scrape-interval`, in seconds.
    pub scrape_interval_seconds: f64,
    /// Scrape requests, including those that got an injected fault.
    pub scrapes: u64,
    /// Responses sent completely with status 200. The scraper must deliver their samples.
    pub completed: u64,
    /// Requests that got an injected fault.
    pub faults: u64,
    /// Bytes of bodies sent, as on the wire.
    pub body_bytes: u64,
    /// Targets with at least one scrape.
    pub targets_scraped: u32,
    /// Scheduled scrapes that were missed, over all targets.
    pub slots_missed: u64,
    /// Extra scrapes for a scheduled time that already had one, over all targets.
    pub slots_doubled: u64,
    /// How late scrapes arrived. For each target, the earliest offset within the scrape interval at
    /// which it was scraped counts as on time.
    pub lateness: Spread,
    /// How far scrapes deviated from their target's median offset within the interval.
    pub jitter: Spread,
    /// At most 100 targets with missed or duplicate scrapes.
    pub off_grid: Vec<OffGrid>,
    /// The CPU time that serving the simulated targets took per scrape, in microseconds.
    pub cpu_us_per_scrape: f64,
}
