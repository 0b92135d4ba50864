//! Reads an endpoint's records from a shard's WAL.

pub(crate) mod ahead;
pub(crate) mod from_log;
pub(crate) mod source;
