//! Bounds the number of an endpoint's tenants, and counts their requests, over all shards.

use ahash::AHashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// An endpoint's tenants, each with the number of shards that have it.
#[derive(Debug, Default)]
pub struct Seats {
    tenants: Mutex<AHashMap<Arc<str>, u32>>,
    /// The queues that have requests in flight.
    pub(super) senders: Count,
    /// Their requests, and those among them that do not hang.
    pub(super) requests: Count,
    pub(super) prompt_requests: Count,
}

/// Counts its clones, so that what is dropped cannot stay counted.
#[derive(Debug, Clone, Default)]
pub(super) struct Count(Arc<()>);

impl Count {
    pub(super) fn get(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

/// One shard's claim for a tenant, which ends when it is dropped.
#[derive(Debug)]
pub(super) struct Seat {
    seats: Arc<Seats>,
    pub(super) id: Arc<str>,
}

impl Seats {
    /// Returns `None` if the tenant is new and there are `count_max` others.
    pub(super) fn take(self: &Arc<Self>, id: &str, count_max: u32) -> Option<Seat> {
        let mut all = self.lock();
        let id = match all.get_key_value(id) {
            Some((id, _)) => id.clone(),
            None if all.len() >= count_max as usize => return None,
            None => id.into(),
        };
        *all.entry(id.clone()).or_default() += 1;
        let seats = self.clone();
        Some(Seat { seats, id })
    }

    pub(super) fn count(&self) -> usize {
        self.lock().len()
    }

    fn lock(&self) -> MutexGuard<'_, AHashMap<Arc<str>, u32>> {
        self.tenants.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut all = self.seats.lock();
        match all.get_mut(&self.id) {
            Some(shards) if *shards > 1 => *shards -= 1,
            _ => drop(all.remove(&self.id)),
        }
    }
}
