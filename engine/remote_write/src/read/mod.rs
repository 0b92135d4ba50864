//! Reads an endpoint's records from a shard's log.

pub(crate) mod ahead;
pub(crate) mod from_log;
pub(crate) mod source;
