//! A zstd encoder for literals and matches that the caller already knows.
//!
//! libzstd's sequence API produces the same size but takes four to seven times the CPU (see
//! `bench/records/README.md`), because it codes each block from scratch. This encoder reuses
//! entropy tables while they stay good. Scrapes with the same series have the same zstd sequences,
//! and these are encoded only once.
//!
//! The modules, in reading order: `stream` accepts literals and matches, `frame` writes the frame
//! and its blocks, and `literals` and `sequences` write a block's two sections. `huffman` and `fse`
//! are the entropy coders, `cost` estimates their output and `bits` is the bit writer. `search`
//! wraps libzstd, for data whose matches are not known.

mod bits;
mod cost;
mod frame;
mod fse;
mod huffman;
mod literals;
mod search;
mod sequences;
mod stream;

pub(crate) use frame::BLOCK_LEN_MAX;
pub(crate) use search::{ZstdSearch, decompress};
pub(crate) use sequences::{Fixed, Sequence};
pub(crate) use stream::{Part, ZstdStream};
