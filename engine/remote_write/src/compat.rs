//! The public paths of the modules inside the five folders.

/// Reads an endpoint's records from one shard's log, from memory if possible and otherwise from the
/// segment files.
pub mod from_log {
    pub use crate::read::from_log::*;
}

/// Defines how a queue asks a log for the record at a position.
pub mod source {
    pub use crate::read::source::*;
}

/// Collects metric family metadata from log records, to build metadata requests and to look up a
/// series' family.
pub mod metadata {
    pub use crate::encode::metadata::*;
}

/// Applies an endpoint's external labels and write relabelling to blocks of series, and caches the
/// results.
pub mod derive {
    pub use crate::compress::derive::*;
}

/// Encodes a scrape for remote write 1.0 directly in compressed form ("construction").
pub mod construct {
    pub use crate::compress::construct::*;
}

/// Precomputes, for each series of a block, the edits that turn the previous series' labels into
/// its own.
pub mod edits {
    pub use crate::compress::edits::*;
}

/// A *pack* is a block of series compressed with zstd in advance, so that only each scrape's
/// values, timestamp and target labels need filling in.
pub mod pack {
    pub use crate::compress::pack::*;
}

/// Interns the strings of a block and lists each series' references to them, for remote write 2.0.
pub mod references {
    pub use crate::compress::references::*;
}

/// Builds a compressed request body from scrapes, and chooses how to compress it.
pub mod request {
    pub use crate::compress::request::*;
}

/// Estimates an endpoint's backlog from the log's segments and its cursor, and how fast it shrinks.
pub mod progress {
    pub use crate::queue::progress::*;
}

/// Retry policy for remote write: maps each response to an action, such as retrying or splitting.
pub mod retry {
    pub use crate::queue::retry::*;
}

/// Defines the counters and gauges of one queue, which `/metrics` sums over the shards.
pub mod stats {
    pub use crate::queue::stats::*;
}

/// Congestion control: adapts the limit on requests in flight to the receiver's responses.
pub mod pace {
    pub use crate::post::pace::*;
}

/// Divides an endpoint's limit on requests in flight among the shards, according to their backlogs.
pub mod permits {
    pub use crate::post::permits::*;
}
