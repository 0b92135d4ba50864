//! The remote write sender: turns log records into requests, and advances cursors as the receiver
//! acknowledges them.
//!
//! A sample goes through these steps:
//! 1. `source` and `from_log` read its record.
//! 2. `derive` applies external labels and write relabelling, once for each block.
//! 3. `request` writes the body in one of three ways: uncompressed for a library (`encode`,
//!    `compress`); directly in compressed form (`construct`, from `edits`, `rows` or a `pack`, into
//!    `snappy` or `zstd`); or with the symbols of remote write 2.0 (`v2`).
//! 4. `queue` collects samples into each `batch`, keeps them in order and handles the responses,
//!    which `retry` classifies with the help of `receivers`. `stats` and `progress` report on it.
//! 5. `post` sends on the network thread, as many requests at once as `pace` and `permits` allow.
//!
//! Everything but `post` and `from_log` is pure: no runtime, socket, file or clock.

pub mod from_log;
pub mod source;

pub mod derive;
pub mod encode;
mod generations;
pub mod metadata;
mod oversized;
mod stamp;
mod wire;

mod comparison;
mod compress;
pub mod construct;
mod diff;
pub mod edits;
mod labels;
mod match_finder;
mod opening;
pub mod pack;
mod part;
mod patch_offsets;
mod pattern;
mod places;
mod ready;
mod record;
pub mod request;
mod rows;
mod sink;
mod snappy;
mod template;
mod zstd;

pub mod references;
mod v2;

mod batch;
mod cut;

mod histograms;
pub mod progress;
pub mod queue;
mod receivers;
pub mod retry;
pub mod stats;

pub mod pace;
pub mod permits;
pub mod post;

#[doc(hidden)]
pub mod fuzz;
#[cfg(test)]
mod tests;

pub use queue::{Notice, Now, Polled, QueueOptions, RefusedSeries, Request, RequestId, ShardQueue};
pub use request::{Compression, Message};
pub use retry::SendResult;
pub use stats::{DropCause, LastAnswer, QueueStats};
