//! Downsamples and aggregates the records of the log (pure).
//!
//! ```text
//! scrape --> Intake --> a shard's log --> RawFilter --> queue
//!                         ^       |
//!                 results |       | Batch
//!                         |       v
//!                         Aggregator --> checkpoint files
//! ```
//!
//! Each shard's [`Intake`] decides what downsampling keeps of a scrape, and which rules take it.
//! That is logged with the record, so [`RawFilter`] hides the same samples wherever the log goes.
//!
//! The process has one [`Aggregator`], which reads the logs of all shards. So an input is a series,
//! whichever target or shard brings it. Results are appended to the logs, and sent like any record.
//!
//! A checkpoint holds a rule's state, and how far it has read each log. It is written before the
//! results are logged. After a restart, the logs are read again from there.
//!
//! The comments use these terms:
//!
//! - A *cell* holds what one group has collected in one interval.
//! - A *source* is one stay of a target on this node. Its *past* is the last values of its inputs
//!   from before that stay, without which no increase can be computed.
//! - A target *counts* on the one node whose results include it in an interval.
//! - A *parcel* carries one rule's state of a target to the next owner. A *promise* is sent in its
//!   place by a node that is itself still waiting for the parcel.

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
mod want;

pub use aggregator::Aggregator;
pub use checkpoint::list::LIST_FILE;
pub use checkpoint::{Checkpoints, is_of_newer_release};
pub use collector::{Counts, Damaged};
pub use coverage::Coverage;
pub use inquiry::{keys_in_question, question_pause_ms};
pub use intake::{Intake, Scraped, passed_on};
pub use messages::{Batch, Beginning, End, Input, Read, Reply};
pub use raw::RawFilter;
pub use record::{NOTES_ROUTE, is_own};
pub use rules::{Earlier, JobHashes, Node, Rule, RuleFigures, Rules, Settings};
pub use stripe::Naming;
pub use takeovers::Takeovers;

/// How long PromQL takes a series without a staleness marker to be there.
const LOOKBACK_MS: i64 = 5 * 60_000;

/// The first multiple of `step_ms` that is not before `at_ms`.
fn round_up(at_ms: i64, step_ms: i64) -> i64 {
    at_ms.saturating_add(at_ms.wrapping_neg().rem_euclid(step_ms))
}

/// The last multiple of `step_ms` that is not after `at_ms`.
fn round_down(at_ms: i64, step_ms: i64) -> i64 {
    at_ms.saturating_sub(at_ms.rem_euclid(step_ms))
}
