//! Bounds the number of an endpoint's tenants, and counts their requests, over all shards.

use ahash::AHashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// An endpoint's tenants and its requests in flight, counted over all shards.
#[derive(Debug, Default)]
pub struct TenantPermits {
    tenants: Mutex<AHashMap<Arc<str>, TenantClaims>>,
    /// The tenants with scraped samples. Push-only tenants are limited before a push is
    /// acknowledged.
    scraped_tenants: CloneCounter,
    /// The queues that have requests in flight.
    pub(super) senders: CloneCounter,
    /// The requests in flight, and how many of them do not hang.
    pub(super) requests: CloneCounter,
    pub(super) responsive_requests: CloneCounter,
}

#[derive(Debug, Default)]
struct TenantClaims {
    shards: u32,
    counted: Option<CloneCounter>,
}

/// A counter whose value is the number of its live clones, so that dropping a clone decrements it.
#[derive(Debug, Clone, Default)]
pub(super) struct CloneCounter(Arc<()>);

impl CloneCounter {
    pub(super) fn get(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

/// One shard's claim for a tenant, which ends when it is dropped.
#[derive(Debug)]
pub(super) struct TenantPermit {
    tenant_permits: Arc<TenantPermits>,
    pub(super) id: Arc<str>,
    is_counted: bool,
}

impl TenantPermits {
    /// Returns a permit, or `None` if the tenant is new and `count_max` is reached. If `count_max`
    /// is `None`, the tenant does not count towards the limit yet.
    pub(super) fn acquire(
        self: &Arc<Self>,
        id: &str,
        count_max: Option<u32>,
    ) -> Option<TenantPermit> {
        let mut all = self.lock();
        let id = match all.get_key_value(id) {
            Some((id, _)) => id.clone(),
            None if count_max.is_some_and(|max| self.count() >= max as usize) => return None,
            None => id.into(),
        };
        let claims = all.entry(id.clone()).or_default();
        claims.shards += 1;
        if count_max.is_some() {
            claims
                .counted
                .get_or_insert_with(|| self.scraped_tenants.clone());
        }
        Some(TenantPermit {
            tenant_permits: self.clone(),
            id,
            is_counted: count_max.is_some(),
        })
    }

    pub(super) fn count(&self) -> usize {
        self.scraped_tenants.get()
    }

    fn lock(&self) -> MutexGuard<'_, AHashMap<Arc<str>, TenantClaims>> {
        self.tenants.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TenantPermit {
    /// Counts the tenant towards the limit, even if that exceeds the limit.
    pub(super) fn note_scraped(&mut self) {
        if !self.is_counted
            && let Some(counting) = self.tenant_permits.acquire(&self.id, Some(u32::MAX))
        {
            *self = counting;
        }
    }
}

impl Drop for TenantPermit {
    fn drop(&mut self) {
        let mut all = self.tenant_permits.lock();
        match all.get_mut(&self.id) {
            Some(own) if own.shards > 1 => own.shards -= 1,
            _ => drop(all.remove(&self.id)),
        }
    }
}
