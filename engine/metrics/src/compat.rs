//! Keeps the released items that the engine no longer uses.

/// Aggregates the shards' counters into the scrape and write-ahead log metrics.
pub mod shards {
    pub use crate::shard_sums::sum_by_name;
    use crate::{Exposition, ShardFigures};
    use ringscrape_shard::internal::Shared;

    /// Writes all shard metrics except the per-endpoint ones.
    pub fn write(out: &mut Exposition, shards: &[ShardFigures]) {
        crate::shard_sums::write(out, shards, Shared::of_process());
    }
}
