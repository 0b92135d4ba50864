//! Downsamples and aggregates the records of the WAL. The crate does no I/O and reads no clock.
//!
//! ```text
//! scrape --> Intake --> a shard's WAL --> RawFilter --> queue
//!                         ^       |
//!                 results |       | Batch
//!                         |       v
//!                         Aggregator --> checkpoint files
//! ```
//!
//! Each shard's [`Intake`] decides what downsampling keeps of a scrape, and which rules take it.
//! These decisions are stored in the record, so [`RawFilter`] leaves out the same samples whichever
//! process sends the WAL.
//!
//! The process has one [`Aggregator`], which reads the WALs of all shards. So an input is
//! identified by its labels alone, whichever target or shard it comes from. Results are appended to
//! the WALs, and sent like any other record.
//!
//! A checkpoint holds a rule's state, and how far the rule has read each WAL. It is written before
//! the results are appended. After a restart, the WALs are read again from those positions.
//!
//! The comments use these terms:
//!
//! - An *input* is a series that a rule matches. A *group* is the inputs that are combined into the
//!   same *results*.
//! - A *cell* holds what one group has collected in one interval.
//! - A *source* is one uninterrupted period in which this node owns a target. To compute increases
//!   it needs the *earlier values*: the inputs' last values on the previous owner.
//! - A target *counts* on the one node whose results include it in an interval.
//! - A *snapshot* carries one rule's state of a target to the next owner. A node that is itself
//!   still waiting for the snapshot sends a placeholder instead, called a *promise*.
//! - An *inquiry* is a request to all peers for the snapshots of targets that came without any.
//! - A *note* is a WAL record that tells the rules of an event, such as a handover.
//! - A record's *route* lists the endpoints that the record is for.
//! - `f3ba5ddf` is the commit of the first release 0.1.1, whose data must still be read.

#![forbid(unsafe_code)]
#![doc(hidden)]

mod aggregator;
mod baseline;
mod cell;
mod checkpoint;
mod collector;
mod coverage;
mod cut;
mod downsampling;
mod group;
mod histogram;
mod inputs;
mod inquiry;
mod intake;
mod intervals;
mod labels;
mod messages;
mod plan;
mod raw;
mod record;
mod results;
mod rules;
mod running;
mod sources;
mod stripe;
mod takeovers;
#[cfg(test)]
mod tests;
mod wanted_target;

pub use aggregator::Aggregator;
pub use checkpoint::list::LIST_FILE;
pub use checkpoint::{Checkpoints, is_of_newer_release};
pub use collector::{Counts, DamagedCheckpoint};
pub use coverage::Coverage;
pub use inquiry::{inquired_keys, inquiry_pause_ms};
pub use intake::{Intake, Scraped, forwarded_handover};
pub use messages::{AggregatorMessage, Batch, End, Read, Reply, StartPositions};
pub use raw::RawFilter;
pub use record::{NOTES_ROUTE, is_result_or_note};
pub use rules::{JobHashes, Node, PreviousRules, Rule, RuleStats, Rules, Settings};
pub use stripe::ResultNaming;
pub use takeovers::Takeovers;

/// For how long after its last sample PromQL still returns a series that has no staleness marker.
const LOOKBACK_MS: i64 = 5 * 60_000;

/// The first multiple of `step_ms` that is not before `at_ms`.
fn round_up(at_ms: i64, step_ms: i64) -> i64 {
    at_ms.saturating_add(at_ms.wrapping_neg().rem_euclid(step_ms))
}

/// The last multiple of `step_ms` that is not after `at_ms`.
fn round_down(at_ms: i64, step_ms: i64) -> i64 {
    at_ms.saturating_sub(at_ms.rem_euclid(step_ms))
}
