//! Bounds the number of an endpoint's tenants, and counts their requests, over all shards.

use ahash::AHashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// An endpoint's tenants.
#[derive(Debug, Default)]
pub struct Seats {
    tenants: Mutex<AHashMap<Arc<str>, Claims>>,
    /// Those with scraped samples. The others are limited before a push is acknowledged.
    counted: Count,
    /// The queues that have requests in flight.
    pub(super) senders: Count,
    /// Their requests, and those among them that do not hang.
    pub(super) requests: Count,
    pub(super) prompt_requests: Count,
}

#[derive(Debug, Default)]
struct Claims {
    shards: u32,
    counted: Option<Count>,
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
    counts: bool,
}

impl Seats {
    /// Returns `None` if the tenant is new and `count_max` others count. Without that limit, the
    /// tenant does not count yet.
    pub(super) fn take(self: &Arc<Self>, id: &str, count_max: Option<u32>) -> Option<Seat> {
        let mut all = self.lock();
        let id = match all.get_key_value(id) {
            Some((id, _)) => id.clone(),
            None if count_max.is_some_and(|max| self.count() >= max as usize) => return None,
            None => id.into(),
        };
        let claims = all.entry(id.clone()).or_default();
        claims.shards += 1;
        if count_max.is_some() {
            claims.counted.get_or_insert_with(|| self.counted.clone());
        }
        Some(Seat {
            seats: self.clone(),
            id,
            counts: count_max.is_some(),
        })
    }

    pub(super) fn count(&self) -> usize {
        self.counted.get()
    }

    fn lock(&self) -> MutexGuard<'_, AHashMap<Arc<str>, Claims>> {
        self.tenants.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Seat {
    /// Makes the tenant count, even if that passes the limit.
    pub(super) fn note_scraped(&mut self) {
        if !self.counts
            && let Some(counting) = self.seats.take(&self.id, Some(u32::MAX))
        {
            *self = counting;
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut all = self.seats.lock();
        match all.get_mut(&self.id) {
            Some(own) if own.shards > 1 => own.shards -= 1,
            _ => drop(all.remove(&self.id)),
        }
    }
}
