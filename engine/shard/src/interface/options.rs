//! Defines the settings that a shard is started with.

use super::ShardIndex;
use crate::executor::Io;
use crate::log::SyncPolicy;
use std::path::PathBuf;
use std::sync::Arc;

/// The settings of one shard.
#[derive(Debug, Clone)]
pub struct ShardOptions {
    /// Number of this shard, from 0.
    pub shard: ShardIndex,
    /// The number of shards.
    pub shard_count: usize,
    /// The I/O backend for scrapes and the WAL.
    pub io: Io,
    /// The core to pin the thread to, if any.
    pub core: Option<usize>,
    /// The WALs of earlier shard counts, oldest first.
    pub former: Arc<[OldShardLog]>,
    /// The storage directory.
    pub storage_path: PathBuf,
    /// When the WAL is synced.
    pub sync: SyncPolicy,
    /// The limit on the bytes of the WALs, per shard; 0 for none. The shards pool their limits.
    pub retention_bytes_max: u64,
    /// Cap on the age of unsent samples; 0 = none.
    pub retention_age_ms_max: u64,
    /// The most connections that are kept open, per shard. The shards pool their limits.
    pub connections_max: usize,
    /// If the loop runs this much later than planned, the shard pauses scraping until
    /// the message `Resume`. 0 turns the check off.
    pub standstill_ms: u64,
}

/// One shard's WAL from a run with a different shard count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OldShardLog {
    /// Increases with each change of the shard count. Lower generations hold older samples.
    pub generation: u64,
    /// The directory that holds its segments.
    pub dir: PathBuf,
}
