//! Keeps the released items that the engine no longer uses.

use crate::endpoints::{Speeds, write_all};
use crate::{Exposition, ShardFigures};
use ringscrape_remote_write::internal::Dropped;

/// Writes the metrics of all endpoints.
pub fn write_endpoints(out: &mut Exposition, shards: &[ShardFigures], speeds: &mut Speeds) {
    let parts = shards.iter().flat_map(|shard| &shard.endpoints);
    let dropped = parts.map(|one| (&*one.identity, Dropped::of_groups(&one.stats)));
    write_all(out, (shards, &[]), dropped, speeds);
}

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
