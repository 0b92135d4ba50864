//! Zstd blocks whose sequences are entropy-coded once and then written many times, so that a scrape
//! only has to supply literals. This is the fastest way to write series, but it fixes all lengths.
//!
//! `rows` uses it for targets whose labels differ in a few digits, and `packs` for large blocks.

mod blocks;
mod match_finder;
pub(crate) mod pack;
mod packs;
mod patch_offsets;
mod pattern;
mod rows;

pub(super) use packs::Packs;
pub(super) use rows::Rows;
