//! Bounds the number of an endpoint's tenants, and counts their requests, over all shards.

use ahash::AHashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// An endpoint's tenants.
#[derive(Debug, Default)]
pub struct Seats {
    tenants: Mutex<AHashMap<Arc<str>, Claims>>,
    /// Those that a push has brought. They have a limit of their own, before it is acknowledged.
    pushed: Count,
    /// The queues that have requests in flight.
    pub(super) senders: Count,
    /// Their requests, and those among them that do not hang.
    pub(super) requests: Count,
    pub(super) prompt_requests: Count,
}

#[derive(Debug)]
struct Claims {
    shards: u32,
    _pushed: Option<Count>,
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
    /// Returns `None` if the tenant is new and there are `count_max` others, unless it `is_pushed`.
    pub(super) fn take(
        self: &Arc<Self>,
        id: &str,
        count_max: u32,
        is_pushed: bool,
    ) -> Option<Seat> {
        let mut all = self.lock();
        let id = match all.get_key_value(id) {
            Some((id, _)) => id.clone(),
            None if !is_pushed && all.len() - self.pushed.get() >= count_max as usize => {
                return None;
            }
            None => id.into(),
        };
        let new = || Claims {
            shards: 0,
            _pushed: is_pushed.then(|| self.pushed.clone()),
        };
        all.entry(id.clone()).or_insert_with(new).shards += 1;
        let seats = self.clone();
        Some(Seat { seats, id })
    }

    pub(super) fn count(&self) -> usize {
        let all = self.lock();
        all.len() - self.pushed.get()
    }

    fn lock(&self) -> MutexGuard<'_, AHashMap<Arc<str>, Claims>> {
        self.tenants.lock().unwrap_or_else(PoisonError::into_inner)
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
