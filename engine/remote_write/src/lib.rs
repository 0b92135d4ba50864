//! The remote write sender: turns WAL records into requests, and advances cursors as the receiver
//! acknowledges them.
//!
//! A sample goes through five folders:
//! 1. `read` gets its record from the WAL.
//! 2. `encode` gives it its final labels and its protobuf form.
//! 3. `compress` writes the body of a request, with snappy or zstd.
//! 4. `queue` collects samples into requests, keeps them in order and acts on the responses.
//! 5. `post` sends the requests, as many at once as the receiver takes.
//!
//! For an endpoint that takes OTLP, `otlp` gives the form and writes the body.
//!
//! Everything but `post` and `read::from_log` is pure: no runtime, socket, file or clock.

mod read;

pub mod encode;

mod compress;

mod otlp;

pub mod queue;
mod queue_state;

pub mod post;

mod compat;
#[cfg(test)]
mod tests;

pub use compat::*;
pub use compress::request::{Compression, Message};
pub use queue::retry::SendResult;
pub use queue::stats::{DropCause, LastAnswer, QueueStats};
pub use queue::{Notice, Now, Polled, QueueOptions, RefusedSeries, Request, RequestId, ShardQueue};

/// Defines how a queue asks a WAL for the record at a position.
pub mod source {
    pub use crate::read::source::*;
}

/// What the engine's other crates use. None of these paths is promised to other programs.
#[doc(hidden)]
pub mod internal {
    pub use crate::compress::{fuzz, request::Form};
    pub use crate::post::route::{Posting, Route};
    pub use crate::post::shared::{ShardPoster, SharedPoster};
    pub use crate::queue::QueueSettings;
    pub use crate::queue::accounts::SampleAccounts;
    pub use crate::queue::causes::{Cause, Dropped};
    pub use crate::queue::endpoint::*;
    pub use crate::queue::outgoing::OutgoingRequest;
    pub use crate::queue::progress::{Left, Progress, left, seconds_left};
    pub use crate::queue::retry::{Action, Written, decide};
    pub use crate::queue::stats::LATENCY_BUCKETS_S;
    pub use crate::queue_state::QueueState;
    pub use crate::read::from_log::EndpointReader;
}
