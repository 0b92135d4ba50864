//! Converts between the WAL's contents and the payloads of frames.

pub(crate) mod archive;
pub(crate) mod columns;
pub(crate) mod definition;
pub(crate) mod mapping;
pub(crate) mod optional;
pub(crate) mod record;
