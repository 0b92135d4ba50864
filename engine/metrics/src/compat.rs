//! Keeps the released items that the engine no longer uses.

use crate::endpoints::{EndpointParts, Speeds, group, write_all};
use crate::{Exposition, ShardFigures, ShardStats};
use ringscrape_remote_write::internal::Dropped;
use std::collections::BTreeMap;

fn convert(shards: &[ShardFigures]) -> Vec<ShardStats> {
    shards.iter().cloned().map(ShardStats::from).collect()
}

/// Groups the shards' statistics by endpoint, keyed by `EndpointFigures::identity`.
pub fn by_identity(shards: &[ShardFigures]) -> BTreeMap<&str, EndpointParts<'_>> {
    group(shards.iter().flat_map(|shard| &shard.endpoints))
}

/// Writes the metrics of all endpoints.
pub fn write_endpoints(out: &mut Exposition, shards: &[ShardFigures], speeds: &mut Speeds) {
    let parts = shards.iter().flat_map(|shard| &shard.endpoints);
    let dropped = parts.map(|part| (&*part.identity, Dropped::of_groups(&part.stats)));
    write_all(out, (&convert(shards), &[]), dropped, speeds);
}

/// Aggregates the shards' counters into the scrape and write-ahead log metrics.
pub mod shards {
    use crate::{Exposition, ShardFigures};
    use ringscrape_shard::internal::Shared;
    use std::collections::BTreeMap;

    /// Writes all shard metrics except the per-endpoint ones.
    pub fn write(out: &mut Exposition, shards: &[ShardFigures]) {
        crate::shard_sums::write(out, &super::convert(shards), Shared::of_process());
    }

    /// Sums the counters that `map` selects from each shard, key by key.
    pub fn sum_by_name(
        shards: &[ShardFigures],
        map: fn(&ShardFigures) -> &BTreeMap<&'static str, u64>,
    ) -> BTreeMap<String, u64> {
        crate::shard_sums::sum_by_name(shards, map)
    }
}
