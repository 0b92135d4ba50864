//! Defines the counters and gauges that a shard reports; `/metrics` shows their sum over all
//! shards.

use super::intervals::Intervals;
use super::latency::Latency;
use ringscrape_remote_write::internal::Left;
use ringscrape_remote_write::internal::QueueState;
use ringscrape_remote_write::{LastAnswer, QueueStats, RefusedSeries};
use ringscrape_wal::caps::CapUse;
use ringscrape_wal::stats::LogStats;
use std::collections::BTreeMap;

/// Counters and gauges of one shard. Counters only rise.
#[derive(Debug, Clone, Default)]
pub struct ShardStats {
    /// Finished scrapes by result: `ok` or the cause of the failure.
    pub scrapes: BTreeMap<&'static str, u64>,
    /// Duration of scrapes that got a whole response.
    pub scrape_duration: Latency,
    /// The delay between a scrape's scheduled time and its start.
    pub slot_lateness: Latency,
    /// Time between the starts of two scrapes of a target.
    pub intervals: Intervals,
    /// Gauge: series in the last scrape of all targets.
    pub active_series: u64,
    /// Gauge: the number of the WAL segment that is being written.
    pub segment: u64,
    /// Scheduled scrapes missed because the previous scrape was still running.
    pub slots_missed_overrun: u64,
    /// Scheduled scrapes missed because the process was busy or stopped.
    pub slots_missed_late: u64,
    /// Scheduled scrapes missed while scraping was paused because the node was unsure which targets
    /// it owns.
    pub slots_missed_held: u64,
    /// Scheduled scrapes that no node ran between the crash of a target's owner and this node
    /// taking the target over.
    pub slots_missed_takeover: u64,
    /// Time from the last sign of life of a crashed owner to the first scrape on this node.
    pub takeover: Latency,
    /// Targets whose series were handed over to another node.
    pub handovers_sent: u64,
    /// Targets whose list of series was handed over by the previous owner in time for the first
    /// scrape on this node.
    pub handovers_used: u64,
    /// Targets whose list of series was handed over by the previous owner only after the first
    /// scrape on this node.
    pub handovers_late: u64,
    /// Targets whose list of series was handed over by the previous owner, but which this node
    /// never scraped.
    pub handovers_unused: u64,
    /// Samples written to the WAL, including automatic series such as `up`.
    pub samples: u64,
    /// Staleness markers logged.
    pub stale_markers: u64,
    /// Sample lines that needed no parsing, because their series text matched that of an earlier
    /// scrape.
    pub matched: u64,
    /// Sample lines that were parsed.
    pub parsed: u64,
    /// Bytes of bodies as received.
    pub wire_bytes: u64,
    /// Bytes of bodies after decompression.
    pub body_bytes: u64,
    /// Connections opened.
    pub connections_opened: u64,
    /// Scrapes that exceeded `sample_limit`.
    pub exceeded_sample_limit: u64,
    /// Scrapes that exceeded `body_size_limit`.
    pub exceeded_body_limit: u64,
    /// Samples whose series had already appeared in the same body.
    pub duplicates: u64,
    /// Samples whose explicit timestamp is not newer than the previous one of their series.
    pub out_of_order: u64,
    /// Samples whose explicit timestamp is too far in the future.
    pub out_of_bounds: u64,
    /// Samples that metric relabelling dropped.
    pub relabel_dropped: u64,
    /// Exemplars that were not logged.
    pub exemplars_dropped: u64,
    /// Classic histograms that could not be converted to native ones.
    pub invalid_histograms: u64,
    /// Lines that were not written to a `scrape_failure_log_file`.
    pub failure_log_lines_lost: u64,
    /// Timestamp of the newest logged sample, milliseconds since the Unix epoch.
    pub highest_timestamp_ms: i64,
    /// Gauge: memory by purpose, in bytes.
    pub memory: BTreeMap<&'static str, u64>,
    /// Statistics of the WAL.
    pub wal: LogStats,
    /// Gauge: how close each endpoint is to losing samples to the WAL's size or age limit.
    pub caps: Vec<CapUse>,
    /// Damaged ranges of the log that were skipped.
    pub damaged: u64,
    /// Failed attempts to save the endpoints' read positions in the WAL.
    pub cursor_saves_failed: u64,
    /// Gauge: unreadable directories and files in the WALs left by a run with a different number of
    /// shards.
    pub former_unreadable: u64,
    /// Gauge: WAL directories that were left by a run with a different number of shards and are not
    /// fully sent.
    pub former_dirs: u64,
    /// One entry per remote write endpoint.
    pub endpoints: Vec<EndpointStats>,
}

/// The state of one shard's queue for one endpoint.
#[derive(Debug, Clone, Default)]
pub struct EndpointStats {
    /// The string that identifies the endpoint across reloads and restarts.
    pub identity: String,
    /// URL without credentials.
    pub url: String,
    /// The queue's counters.
    pub stats: QueueStats,
    /// Age of the oldest sample that is not acknowledged, in milliseconds.
    pub lag_ms: u64,
    /// The unacknowledged backlog in the shard's WAL.
    pub left: Left,
    /// Whether everything logged is acknowledged.
    pub is_drained: bool,
    /// Number of the oldest segment that is not acknowledged.
    pub segment: u64,
    /// The sample rate and newest scrape of the targets that write to this endpoint.
    pub inflow: Inflow,
    /// How fast the backlog shrinks, in samples per second.
    pub samples_fewer_per_s: f64,
    /// The current limit on requests in flight to this endpoint, for all shards together.
    pub requests_bound: u32,
    /// The minimum and maximum of the adaptive limit on requests in flight.
    pub requests_bounds: (u32, u32),
    /// The receiver's latest response.
    pub answer: Option<LastAnswer>,
    /// The receiver's latest error response.
    pub error: Option<LastAnswer>,
    /// Examples of series that the receiver rejects.
    pub refused: Vec<RefusedSeries>,
}

impl EndpointStats {
    /// Whether samples are unsent. A flushing queue is drained although fences hold samples back,
    /// and those have no lag if they are dated ahead, like aggregation's last results.
    #[doc(hidden)]
    pub fn has_backlog(&self) -> bool {
        !self.is_drained || self.stats.timestamp_ms_oldest_pending.is_some()
    }

    /// What decides whether other nodes wait for these queues.
    #[doc(hidden)]
    pub fn states(stats: Vec<Self>) -> Vec<QueueState> {
        let state = |stats: Self| QueueState {
            identity: stats.identity,
            stats: stats.stats,
            is_drained: stats.is_drained,
            response: stats.answer,
            error: stats.error,
        };
        stats.into_iter().map(state).collect()
    }
}

/// The sample rate and newest scrape of a set of targets.
#[derive(Debug, Clone, Copy, Default)]
pub struct Inflow {
    /// Samples per second, estimated from each target's last scrape and its interval.
    pub samples_per_s: f64,
    /// Timestamp of the newest scrape, milliseconds since the Unix epoch.
    pub newest_ms: i64,
}

impl Inflow {
    pub(crate) fn add(&mut self, other: Self) {
        self.samples_per_s += other.samples_per_s;
        self.newest_ms = self.newest_ms.max(other.newest_ms);
    }
}
