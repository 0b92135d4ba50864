//! The few types and encodings that the WAL, the cluster and the engine share.
//!
//! This crate is internal. Items that belong to the public API are re-exported by other crates.

pub mod backoff;
pub mod key;
pub mod prefetch;
pub mod series;
pub mod varint;
