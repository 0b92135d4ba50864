//! Turns pushed remote write requests into WAL records, and reports when the records are written.
//!
//! The [`Relay`] decompresses (`body`) and decodes (`decode`) a request. `table` finds the WAL
//! block that holds each series' labels, and `records` groups the samples into records. Each
//! shard's [`Appender`] then appends its [`Part`] of the request.
//!
//! This crate is internal, and its API may change in any release.

#![forbid(unsafe_code)]
#![doc(hidden)]

mod appender;
mod backlogs;
mod body;
mod decode;
mod destination;
mod exemplars;
pub mod fuzz;
mod hasher;
mod histogram;
mod labels;
mod metadata;
mod records;
mod refusal;
mod relay;
mod table;
#[cfg(test)]
mod tests;

pub use appender::{Appender, Part};
pub use backlogs::Backlogs;
pub use body::{BODY_BYTES_MAX, Form};
pub use destination::Destination;
pub use labels::ExtraLabels;
pub use refusal::Refusal;
pub use relay::{Counts, DecodedPush, Push, Relay};
