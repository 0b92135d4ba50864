//! Takes a body and the layout of the previous one, and gives the values and the new layout.
//!
//! Two scrapes of one target differ in the numbers, hardly ever in the text around them. So the
//! text is kept once (`TextBlock`, shared by all targets of a shard), what relabelling makes of it
//! is kept once per kind of target (`DerivedBlock`), and a target holds a list of runs through
//! such blocks (`Layout`). A scrape compares the body with the expected text, reads the number
//! behind it and goes on.
//!
//! **Indices.** A *raw index* numbers the sample lines of a layout, in the order of the body,
//! dropped ones included. A *kept index* numbers the entries of one block that relabelling kept. A
//! *position* numbers the values of a logged scrape.
//!
//! **Memory.** Blocks that targets do not share are compacted (`usage`, `sweep`): hashes replace
//! their text (`hashed`) and their labels are compressed. The series of a large body are sorted by
//! object first (`regroup`).
//!
//! **Not here**: see `body_reader` for failures, and `staleness`, `limits` and `timestamps`.

mod collide;
mod derive;
mod derived_block;
mod guess;
mod hashed;
mod interner;
pub(crate) mod kinds;
mod layout;
mod lines;
mod regroup;
mod resync;
mod scratch;
mod shape;
mod sweep;
mod tables;
pub(crate) mod template;
mod text_block;
mod usage;
mod walk;

pub(crate) use derive::{Derivation, SeriesRules};
pub(crate) use derived_block::Reject;
pub(crate) use layout::{Layout, push_run};
pub(crate) use scratch::{HistogramFault, RawExemplar, RawHistogram, Scratch, Segment, Source};
pub use sweep::MemoryUse;
pub(crate) use tables::Parts;
pub use tables::Tables;
pub(crate) use text_block::TextRun;
pub(crate) use walk::{BodyError, Matcher};

/// The counters of an `Rc` or `Arc`.
const RC_BYTES: usize = 16;
