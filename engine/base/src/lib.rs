//! The few types and encodings that the log, the cluster and the engine share.
//!
//! This crate is internal. Its released items are re-exported by the crates that released them.

#![forbid(unsafe_code)]

pub mod backoff;
pub mod key;
pub mod series;
pub mod varint;
