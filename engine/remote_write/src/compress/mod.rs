//! Writes the compressed body of a request.

mod comparison;
pub(crate) mod construct;
pub(crate) mod derive;
pub(crate) mod diff;
pub(crate) mod edits;
pub(crate) mod library;
mod match_finder;
mod opening;
pub(crate) mod pack;
mod part;
mod patch_offsets;
mod pattern;
mod places;
mod ready;
mod record;
pub(crate) mod references;
pub(crate) mod request;
mod rows;
pub(crate) mod sink;
pub(crate) mod snappy;
pub(crate) mod template;
pub(crate) mod v2;
pub(crate) mod zstd;

pub mod fuzz;
