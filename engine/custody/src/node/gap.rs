//! Tells which slots a node has missed between a crash and its return.
//!
//! A peer may take targets over just as the node returns. It then counts their missed slots itself,
//! and hands them back. So the count waits for such handovers.

use super::Custody;
use super::unannounced::PROBATION_MS;
use ringscrape_cluster::Now;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Gap {
    slots_by_key: BTreeMap<u64, u64>,
    certain_ms: u64,
}

impl Gap {
    pub(super) fn note_handover(&mut self, keys: &[u64]) {
        for key in keys {
            self.slots_by_key.remove(key);
        }
    }
}

impl Custody {
    /// Records how many slots of each target have passed since the crash.
    pub fn note_gap(&mut self, slots_by_key: BTreeMap<u64, u64>, now: Now) {
        self.gap = Gap {
            slots_by_key,
            certain_ms: now.monotonic_ms + PROBATION_MS,
        };
    }

    /// Takes those that no peer has counted, once that is known.
    pub fn take_gap(&mut self, now: Now) -> BTreeMap<u64, u64> {
        match self.gap.certain_ms <= now.monotonic_ms {
            true => std::mem::take(&mut self.gap.slots_by_key),
            false => BTreeMap::new(),
        }
    }
}
