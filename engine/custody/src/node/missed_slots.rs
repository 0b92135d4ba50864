//! Tracks the scrape slots that a node has missed between a crash and its restart.
//!
//! A peer may take targets over just as the node returns. That peer then counts their missed slots
//! itself, and hands the targets back. So this node delays its own count until such handovers have
//! had time to arrive.

use super::Custody;
use super::unannounced::PROBATION_MS;
use ringscrape_cluster::Now;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct MissedSlots {
    slots_by_key: BTreeMap<u64, u64>,
    /// The monotonic time after which no more handovers are expected, so that the counts are final.
    final_at_ms: u64,
}

impl MissedSlots {
    pub(super) fn record_handover(&mut self, keys: &[u64]) {
        for key in keys {
            self.slots_by_key.remove(key);
        }
    }
}

impl Custody {
    /// Records how many slots of each target have passed since the crash.
    pub fn set_missed_slots(&mut self, slots_by_key: BTreeMap<u64, u64>, now: Now) {
        self.missed_slots = MissedSlots {
            slots_by_key,
            final_at_ms: now.monotonic_ms + PROBATION_MS,
        };
    }

    /// Takes the missed slots that no peer has counted, by target key. The result is empty until
    /// the counts are final.
    pub fn take_missed_slots(&mut self, now: Now) -> BTreeMap<u64, u64> {
        match self.missed_slots.final_at_ms <= now.monotonic_ms {
            true => std::mem::take(&mut self.missed_slots.slots_by_key),
            false => BTreeMap::new(),
        }
    }
}
