//! Writes the compressed body of a request. `engine/docs/compressor.md` explains the design.
//!
//! `request` is the interface. For remote write 1.0, `writer` turns a scrape into literals and
//! matches: with `precoded` blocks if it can, else from the `dictionary`, else by a `search`. A
//! `sink` codes them as `snappy` or `zstd`. Remote write 2.0 is in `v2`. `library` compresses whole
//! bodies for which none of this pays.

mod dictionary;
pub mod fuzz;
pub(crate) mod library;
pub(crate) mod precoded;
pub(crate) mod request;
mod search;
mod sink;
mod snappy;
pub(crate) mod template;
pub(crate) mod v2;
mod writer;
mod zstd;
