//! The remote write sender: turns log records into requests, and advances cursors as the receiver
//! acknowledges them.
//!
//! A sample goes through five folders:
//! 1. `read` gets its record from the log.
//! 2. `encode` gives it its final labels and its protobuf form.
//! 3. `compress` writes the body of a request, with snappy or zstd.
//! 4. `queue` collects samples into requests, keeps them in order and acts on the responses.
//! 5. `post` sends the requests, as many at once as the receiver takes.
//!
//! Everything but `post` and `read::from_log` is pure: no runtime, socket, file or clock.

mod read;

pub mod encode;

mod compress;

pub mod queue;

pub mod post;

mod compat;
#[cfg(test)]
mod tests;

pub use compat::*;
#[doc(hidden)]
pub use compress::fuzz;
pub use compress::request::{Compression, Message};
pub use queue::retry::SendResult;
pub use queue::stats::{DropCause, LastAnswer, QueueStats};
pub use queue::{Notice, Now, Polled, QueueOptions, RefusedSeries, Request, RequestId, ShardQueue};
