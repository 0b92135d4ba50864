//! Tracks when all shards have finished sending a log that was written with a different shard
//! count.

use ringscrape_shard::internal::ShardIndex;
use std::collections::{BTreeMap, BTreeSet};

/// The progress of sending the logs of earlier shard counts.
#[derive(Debug, Default)]
pub(super) struct OldLogProgress {
    /// The shards that have finished sending, by endpoint and by generation of old logs. Each
    /// change of the shard count leaves one generation.
    sent: BTreeMap<(String, u64), BTreeSet<ShardIndex>>,
}

impl OldLogProgress {
    /// Records that a shard has finished. Returns whether all have.
    pub(super) fn sent(
        &mut self,
        what: (String, u64),
        shard: ShardIndex,
        shard_count: usize,
    ) -> bool {
        let shards = self.sent.entry(what).or_default();
        shards.insert(shard);
        shards.len() == shard_count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_shards_must_have_sent_the_same() {
        let mut logs = OldLogProgress::default();
        let what = |endpoint: &str, generation| (endpoint.to_owned(), generation);
        assert!(!logs.sent(what("a", 1), 0, 2));
        assert!(!logs.sent(what("a", 1), 0, 2));
        assert!(!logs.sent(what("b", 1), 1, 2));
        assert!(!logs.sent(what("a", 2), 1, 2));
        assert!(logs.sent(what("a", 1), 1, 2));
    }
}
