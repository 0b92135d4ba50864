//! The relabelled labels and cached encodings of a block of series, from which the encoders write
//! requests.

use super::edits::Edits;
use super::pack::Pack;
use super::references::References;
use ringscrape_wal::definition::Block;
use std::sync::Arc;

/// A block's relabelled labels and its cached encodings.
#[derive(Debug, Clone, Default)]
pub struct Template {
    /// The relabelled block to take labels from, or `None` to use the original block.
    pub block: Option<Arc<Block>>,
    /// The cached differences between the labels of consecutive series. If `None`, they are
    /// computed on the fly.
    pub edits: Option<Arc<Edits>>,
    /// The series compressed with zstd in advance, used if the whole block is written.
    pub pack: Option<Arc<Pack>>,
    /// The block's interned strings and references, for remote write 2.0.
    pub references: Option<Arc<References>>,
}
