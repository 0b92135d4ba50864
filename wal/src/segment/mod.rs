//! Reads and writes single segment files.

pub(crate) mod cache;
pub(crate) mod file;
pub(crate) mod header;
pub mod index;
mod keyframe;
pub(crate) mod known;
pub(crate) mod load;
pub(crate) mod map;
pub(crate) mod scan;
pub(crate) mod writer;
