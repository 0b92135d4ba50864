//! Defines the counters and gauges that a shard reports through the released mailbox.

use crate::interface::intervals::Intervals;
use crate::interface::latency::Latency;
use crate::interface::stats::ShardStats;
use ringscrape_wal::caps::CapUse;
use ringscrape_wal::stats::LogStats;
use std::collections::BTreeMap;

pub use crate::interface::stats::{EndpointStats as EndpointFigures, Inflow};

/// Counters and gauges of one shard. Counters only rise.
#[derive(Debug, Clone, Default)]
pub struct ShardFigures {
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
    /// Gauge: the number of the write-ahead log segment that is being written.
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
    /// Samples written to the log, including automatic series such as `up`.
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
    /// Statistics of the write-ahead log.
    pub log: LogStats,
    /// Gauge: how close each endpoint is to losing samples to the log's size or age limit.
    pub caps: Vec<CapUse>,
    /// Damaged ranges of the log that were skipped.
    pub damaged: u64,
    /// Failed attempts to save the endpoints' read positions in the log.
    pub cursor_saves_failed: u64,
    /// Gauge: unreadable directories and files in the logs left by a run with a different number of
    /// shards.
    pub former_unreadable: u64,
    /// Gauge: log directories that were left by a run with a different number of shards and are not
    /// fully sent.
    pub former_dirs: u64,
    /// One entry per remote write endpoint.
    pub endpoints: Vec<EndpointFigures>,
}

/// Defines both conversions. Newer fields of `ShardStats` are dropped, or are 0.
macro_rules! conversions {
    ($($field:ident)*) => {
        #[doc(hidden)]
        impl From<ShardStats> for ShardFigures {
            fn from(stats: ShardStats) -> Self {
                Self { log: stats.wal, $($field: stats.$field,)* }
            }
        }

        #[doc(hidden)]
        impl From<ShardFigures> for ShardStats {
            #[allow(clippy::needless_update)]
            fn from(figures: ShardFigures) -> Self {
                Self { wal: figures.log, $($field: figures.$field,)* ..Self::default() }
            }
        }
    };
}

conversions! {
    scrapes scrape_duration slot_lateness intervals active_series segment slots_missed_overrun
    slots_missed_late slots_missed_held slots_missed_takeover takeover handovers_sent handovers_used
    handovers_late handovers_unused samples stale_markers matched parsed wire_bytes body_bytes
    connections_opened exceeded_sample_limit exceeded_body_limit duplicates out_of_order
    out_of_bounds relabel_dropped exemplars_dropped invalid_histograms failure_log_lines_lost
    highest_timestamp_ms memory caps damaged cursor_saves_failed former_unreadable former_dirs
    endpoints
}
