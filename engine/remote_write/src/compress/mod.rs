//! Writes the compressed body of a request. `engine/docs/compressor.md` explains the design.
//!
//! `request` is the interface. For remote write 1.0, `writer` turns a scrape into literals and
//! matches: from a `similar` scrape, from the `dictionary`, or by a `search`, whose result is
//! `recorded` for the next scrapes. A `sink` codes them as `snappy` or `zstd`. Remote write 2.0 is
//! in `v2`. `library` compresses bodies that are already encoded, such as the halves of a request.

mod dictionary;
pub mod fuzz;
pub(crate) mod library;
mod recorded;
pub(crate) mod request;
mod search;
mod similar;
mod sink;
mod snappy;
pub(crate) mod template;
pub(crate) mod v2;
mod writer;
mod zstd;
