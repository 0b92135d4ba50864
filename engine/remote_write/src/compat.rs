//! The public paths of the modules inside the five folders, and released items that the crate no
//! longer uses.

#![allow(deprecated)]

use crate::queue::causes::Cause;
use ringscrape_wal::scrape::Position;

/// Reads an endpoint's records from one shard's log, from memory if possible and otherwise from the
/// segment files.
pub mod from_log {
    pub use crate::read::from_log::*;
}

/// Collects metric family metadata from log records, to build metadata requests and to look up a
/// series' family.
pub mod metadata {
    pub use crate::encode::metadata::*;
}

/// Applies an endpoint's external labels and write relabelling to blocks of series, and caches the
/// results.
pub mod derive {
    pub use crate::encode::derive::*;

    use crate::compress::template::{Template, Uses};
    use ringscrape_wal::definition::Block;
    use std::sync::Arc;

    impl Deriver {
        /// Returns a template with the relabelled version of `block`.
        #[deprecated(note = "put the result of `Deriver::block` into a `Template`")]
        pub fn template(
            &mut self,
            block: &Arc<Block>,
            target: &KnownTarget,
            _uses: Uses,
            _timestamp_ms: i64,
        ) -> Template {
            Template {
                block: self.block(block, target),
                ..Template::default()
            }
        }
    }
}

/// What the compressor is told about a block of series.
pub mod construct {
    pub use crate::compress::template::Template;

    /// Does nothing: `OpenRequest` holds the compressor's state.
    #[deprecated(note = "use `request::OpenRequest`")]
    #[derive(Debug, Default)]
    pub struct Constructor(());
}

/// Types for giving the compressor a block's matches, which it finds and keeps by itself.
pub mod edits {
    use ringscrape_wal::definition::Block;

    /// The error of `Edits::new`, which never fails.
    #[deprecated(note = "`request::OpenRequest` keeps the matches of blocks by itself")]
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Unfit;

    pub use crate::compress::template::Edits;

    /// The argument of `Edits::new`.
    #[deprecated(note = "`request::OpenRequest` keeps the matches of blocks by itself")]
    #[derive(Debug, Default)]
    pub struct EditsBuilder(());

    impl Edits {
        /// A value for `Template::edits`.
        ///
        /// # Errors
        /// None.
        pub fn new(_block: &Block, _builder: &mut EditsBuilder) -> Result<Self, Unfit> {
            Ok(Self(()))
        }

        /// Bytes of memory.
        pub fn cost(&self) -> usize {
            size_of::<Self>()
        }
    }
}

/// A type for giving the compressor a block's matches, which it finds and keeps by itself.
pub mod pack {
    use crate::encode::TargetLabels;
    use ringscrape_wal::definition::Block;

    pub use crate::compress::template::Pack;

    impl Pack {
        /// A value for `Template::pack`, unless the block has fewer than 64 series.
        pub fn new(block: &Block, _target: &TargetLabels, _timestamp_ms: i64) -> Option<Self> {
            (block.labels.count() >= 64).then_some(Self(()))
        }

        /// Bytes of memory.
        pub fn cost(&self) -> usize {
            size_of::<Self>()
        }
    }
}

/// Interns the strings of a block and lists each series' references to them, for remote write 2.0.
pub mod references {
    pub use crate::encode::references::*;
}

/// Builds a compressed request body from scrapes.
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

pub mod permits;
pub(crate) mod posting;
pub(crate) mod queues;

impl crate::ShardQueue {
    /// Adds `samples` to the count of dropped samples, because the log's records before `until`
    /// were deleted before they were sent. Batches that begin before `until` and wait for a retry
    /// are dropped too; those in flight may still arrive.
    pub fn lose(&mut self, until: Position, cause: crate::DropCause, samples: u64) {
        self.lose_by(until, Cause::of(cause), samples);
    }
}
