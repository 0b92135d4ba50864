//! Turns pushed remote write requests into records of the log, and tells when those are written.
//!
//! The [`Relay`] inflates a `body` and has it decoded. The `table` finds each series' block, and
//! `records` groups the samples. Each shard's [`Appender`] then takes its [`Part`].
//!
//! None of this is promised to other programs.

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
pub use relay::{Counts, Push, Relay, Taken};
