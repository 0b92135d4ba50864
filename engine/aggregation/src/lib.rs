//! Downsamples and aggregates the records of the log for one endpoint (pure).
//!
//! ```text
//! each shard's log --> Collector --Partial--> Merger --> checkpoint file
//!        ^   \                                   |
//!        |    `--> RawFilter --> queue           |
//!        `---------------- results --------------'
//! ```
//!
//! A rule has one [`Collector`] in each shard, and one [`Merger`]. A collector reduces the shard's
//! scrapes of one interval to a [`Partial`]. The merger joins these, and names the next interval.
//! Its results are appended to the logs, so the endpoint's queue sends them like any record, and
//! aggregation never waits for a receiver. [`RawFilter`] hides from the queue what is not sent,
//! which each record's [`Coverage`] has fixed when it was logged.
//!
//! A checkpoint holds the state of all of them at the end of an interval. It is written before the
//! results are logged. After a restart, the collectors read their logs again from there.

#![forbid(unsafe_code)]
#![doc(hidden)]

mod cell;
mod checkpoint;
mod collector;
mod coverage;
mod group;
mod histogram;
mod inputs;
mod labels;
mod lane;
mod merger;
mod plan;
mod raw;
mod record;
mod target;
#[cfg(test)]
mod tests;

pub use checkpoint::Checkpoint;
pub use collector::{Collector, Conditions, Partial};
pub use coverage::{Coverage, StatedRoutes};
pub use lane::Naming;
pub use merger::{Ending, Merger};
pub use raw::RawFilter;
pub use record::{LastValues, NOTES_ROUTE, Note, Notes, is_own};
pub use target::Counts;

/// A checkpoint cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is damaged, or of another version")]
pub struct Damaged;
