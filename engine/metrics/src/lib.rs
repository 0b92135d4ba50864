//! Renders the process's own `/metrics` from the counters of all threads. To add a metric, add an
//! entry to [`table`] and a line that writes its value.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod aggregation;
pub mod cluster;
mod compat;
mod discovery;
pub mod endpoints;
mod exposition;
mod process;
#[doc(hidden)]
pub mod routing;
#[doc(hidden)]
pub mod series_limits;
#[doc(hidden)]
pub mod shard_sums;
pub mod table;

pub use compat::shards;
#[doc(hidden)]
pub use discovery::registry;
pub use exposition::Exposition;
#[doc(hidden)]
pub use process::resident_bytes;
pub use process::{ProcessFigures, nofile_limits, raise_nofile_limit};
pub use ringscrape_shard::figures::{EndpointFigures, ShardFigures};
#[doc(hidden)]
pub use ringscrape_shard::internal::stats::{EndpointStats, ShardStats};
pub use ringscrape_shard::latency::Latency;
