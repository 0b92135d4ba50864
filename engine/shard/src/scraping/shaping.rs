//! Tells downsampling and aggregation about the shard's targets.

use super::Scrapes;
use crate::delivery::aggregating::ScrapeStatus;
use ahash::AHashMap;
use ringscrape_aggregation::{Intake, Scraped};
use ringscrape_config::{ScrapeConfig, series_hash};
use ringscrape_target::CompactTarget;
use std::sync::{Arc, Weak};

/// The hashes of the jobs' settings, by their addresses. The `Weak` keeps other settings from
/// getting the same address.
#[derive(Default)]
pub(super) struct JobHashes(AHashMap<*const ScrapeConfig, (Weak<ScrapeConfig>, u64)>);

impl JobHashes {
    fn of(&mut self, target: &CompactTarget) -> u64 {
        let config = &target.scrape_config;
        let new = || (Arc::downgrade(config), series_hash(config));
        target.series_hash(self.0.entry(Arc::as_ptr(config)).or_insert_with(new).1)
    }

    /// Describes a scraped target to aggregation. `replaced` has the versions of the target that
    /// were replaced while the scrape ran.
    pub(super) fn scraped(
        &mut self,
        target: &CompactTarget,
        replaced: &[Arc<CompactTarget>],
    ) -> Scraped {
        let present = self.of(target);
        // If the target changed during the scrape, the scrape may have used the old URL with the
        // new rules. Mix the hashes, so that its series match neither version.
        let others = replaced
            .iter()
            .map(|target| self.of(target))
            .filter(|hash| *hash != present);
        Scraped {
            settings: others.fold(present, |mixed, hash| mixed.rotate_left(1) ^ hash),
            interval_ms: target.slots().interval_ms() as i64,
            timeout_ms: target.timeout_ms as i64,
            is_replica: target.placement_key.replica.index > 0,
            is_local: !target.scrape_config.is_clustered,
        }
    }

    pub(super) fn sweep(&mut self) {
        self.0.retain(|_, (config, _)| config.strong_count() > 0);
    }
}

impl ScrapeStatus for Scrapes {
    fn intake(&self) -> &Intake {
        &self.intake
    }

    fn begun_ms(&self) -> Option<i64> {
        (!self.is_paused).then_some(self.now.unix_ns / 1_000_000)
    }

    fn running(&self) -> Vec<(u64, i64)> {
        let entries = self.targets.iter().map(|(_, entry)| entry);
        let running = entries.filter_map(|entry| {
            let at_ms = entry.running.as_ref().map(|scrape| scrape.timestamp_ms);
            let owed_ms = || {
                entry
                    .missed_slot_end_ms(self.now.unix_ns / 1_000_000)
                    .filter(|_| !entry.lifecycle.is_removed())
            };
            Some((entry.target.key.0, at_ms.or_else(owed_ms)?))
        });
        running.collect()
    }

    fn is_replica(&self, key: u64) -> bool {
        self.targets
            .find(key)
            .is_some_and(|index| self.targets[index].target.placement_key.replica.index > 0)
    }
}
