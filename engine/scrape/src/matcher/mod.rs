//! Matches a body against the lines of the previous scrape, to read its values without parsing
//! labels.
//!
//! Two scrapes of one target differ in their values, but hardly ever in the text around them. So
//! the text is stored once (`TextBlock`, shared by all targets of a shard), its relabelled form is
//! stored once per kind of target (`DerivedBlock`), and a target holds a `Layout`: a list of
//! *runs*, which are ranges of lines in such blocks. A scrape compares the body with the expected
//! text and parses only the number after it.
//!
//! **Terms.** An *entry* is one sample line with the comments before it, and its *prefix* is all
//! its text before the value. A *line index* numbers the sample lines of a layout, in the order of
//! the body, dropped ones included. A *kept index* numbers the entries of one block that
//! relabelling kept. A *position* numbers the values of a scrape's WAL record.
//!
//! Protobuf, and text that is converted, are first written as lines. `origins` skips that work for
//! bytes that are unchanged since the previous scrape.
//!
//! **Memory.** Similar bodies use the same blocks (`sharing`). Blocks that few targets share are
//! compacted (`usage`, `sweep`): hashes replace their text (`hashed`) and their labels are
//! compressed. The series of a large body are first sorted by the object that they describe, such
//! as a pod (`regroup`). Help texts are kept once (`families`). Very many new lines lose their
//! text while their body is still being read (`seal`).
//!
//! **Change.** New lines form a new block, and the others stay where they are. Once a body's runs
//! are very short, its record lists the series block by block. Its lines are copied to new blocks
//! only if the old ones have become tiny or mostly unused (`run`), or their metadata is outdated.
//!
//! Failures are handled in `body_reader`. See also `staleness`, `limits` and `timestamps`.

mod block_cache;
mod collide;
mod derive;
mod derived_block;
mod families;
mod filter;
mod guess;
mod hashed;
mod inherit;
mod interner;
pub(crate) mod kinds;
mod layout;
mod line_set;
mod lines;
mod origins;
mod orphans;
mod preview;
mod regroup;
mod resync;
mod retyped;
mod run;
mod scratch;
mod seal;
mod series_hash;
mod shape;
mod sharing;
mod sweep;
mod tables;
pub(crate) mod template;
mod text_block;
mod usage;
mod verbatim;
mod walk;

pub(crate) use derive::{Derivation, SeriesRules, extra_series};
pub(crate) use derived_block::RejectReason;
pub(crate) use filter::LineFilter;
pub(crate) use layout::{Layout, push_run};
pub(crate) use origins::Sources;
pub(crate) use run::{TextRun, is_fragmented};
pub(crate) use scratch::{HistogramError, LineSource, RawExemplar, RawHistogram, Scratch, Segment};
pub(crate) use series_hash::SeriesHasher;
pub use sweep::MemoryUse;
pub(crate) use tables::LayoutParts;
pub use tables::Tables;
pub(crate) use walk::written::LINE_END;
pub(crate) use walk::{BodyError, Matcher};

/// The size of the reference counts in an `Rc` or `Arc` allocation.
const RC_BYTES: usize = 16;
