//! Appends scrapes to a write-ahead log, one directory per shard, and reads them back for sending.
//!
//! `README.md` has a map of the modules, and `FORMAT.md` describes the files.

mod codec;
pub mod format;
mod frame;
pub mod segment;
mod zstd_contexts;

mod block_labels;
pub mod definition;
mod family;
pub mod scrape;

pub mod caps;
pub mod cursor;
pub mod log;
pub mod pool;
#[doc(hidden)]
pub mod quota;
mod rewrites;
pub mod segments;
pub mod share;
pub mod tail;
pub mod thin;

pub mod handover;
#[doc(hidden)]
pub mod outline;
pub mod reader;
pub mod storage;
mod walk;

pub mod backlog;
pub mod error;
pub mod recovery;
pub mod stats;

pub mod import;

mod compat;
pub mod fuzz;
pub mod tools;
