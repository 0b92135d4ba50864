//! Implements the shard's part of the endpoint settings `tenant`, `rate_limit` and `fresh_first`:
//! the state that all shards share for an endpoint, and what is logged and reported.

mod summary;

pub use summary::*;

use ringscrape_config::EndpointConfig;
use ringscrape_model::routing::RateLimit;
use ringscrape_model::shown;
use ringscrape_remote_write::internal::{Event, OutgoingRequest, RateLimiter, TenantPermits};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tracing::{info, warn};

/// The most tenants of one endpoint that are listed as unacknowledged in a handover. With more, the
/// endpoint is listed as a whole.
const UNACKNOWLEDGED_MAX: usize = 100;
/// Separates an endpoint's identity from a tenant's id in a list of unacknowledged endpoints and
/// tenants.
const SEPARATOR: char = '\0';

/// A map of values that all shards share, including the shards that send an adopted WAL. A value
/// lives while a shard holds it.
pub(crate) type Registry<K, V> = Mutex<Vec<(K, Weak<V>)>>;

/// What the endpoints have used of their rate limits, and of their limits on tenants.
#[derive(Default)]
pub(crate) struct Quotas {
    rates: Registry<(String, RateLimit), RateLimiter>,
    tenant_permits: Registry<String, TenantPermits>,
    pub(super) isolation_rates: Registry<String, RateLimiter>,
    spent_on_sealed: Registry<String, AtomicU64>,
}

/// Keeps one shard's requests to an endpoint within `rate_limit`.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    limit: Option<(RateLimit, Arc<RateLimiter>)>,
    /// The samples from sealed and adopted WALs that the whole process has charged to the rate
    /// limit.
    spent_on_sealed: Arc<AtomicU64>,
    free_at_ms: u64,
    pub(crate) times_limited: u64,
}

pub(crate) fn get_or_create<K: PartialEq, V: Default>(registry: &Registry<K, V>, key: K) -> Arc<V> {
    let mut all = registry.lock().unwrap_or_else(PoisonError::into_inner);
    all.retain(|(_, value)| value.strong_count() > 0);
    let known = all.iter().filter(|(have, _)| *have == key);
    let known = known.filter_map(|(_, value)| value.upgrade()).next();
    known.unwrap_or_else(|| {
        let value = Arc::default();
        all.push((key, Arc::downgrade(&value)));
        value
    })
}

/// The tenant permits of an endpoint, which all shards of the process share.
pub(crate) fn tenant_permits(quotas: &Quotas, endpoint: &EndpointConfig) -> Arc<TenantPermits> {
    match endpoint.routing.tenants {
        Some(_) => get_or_create(&quotas.tenant_permits, endpoint.identity.clone()),
        None => Arc::default(),
    }
}

impl Throttle {
    pub(crate) fn configure(&mut self, quotas: &Quotas, endpoint: &EndpointConfig) {
        let limit = endpoint.routing.rate_limit;
        if limit != self.limit.as_ref().map(|(limit, _)| *limit) {
            self.free_at_ms = 0;
        }
        let rate = |limit| get_or_create(&quotas.rates, (endpoint.identity.clone(), limit));
        self.limit = limit.map(|limit| (limit, rate(limit)));
        if limit.is_some() {
            self.spent_on_sealed =
                get_or_create(&quotas.spent_on_sealed, endpoint.identity.clone());
        }
    }

    pub(crate) fn spent_on_sealed(&self) -> u64 {
        self.spent_on_sealed.load(Relaxed)
    }

    /// How many of `free` requests may be sent now.
    pub(crate) fn allowed_requests(&self, free: u32, now_ms: u64) -> u32 {
        match self.limit {
            Some(_) => free.min((now_ms >= self.free_at_ms).into()),
            None => free,
        }
    }

    /// Charges a poll's requests to the rate limit. Returns the time at which the limit allows the
    /// next request, or `u64::MAX` if no poll is needed for it.
    pub(crate) fn charge(
        &mut self,
        requests: &[OutgoingRequest],
        is_sealed: bool,
        now_ms: u64,
    ) -> u64 {
        let Some((limit, rate)) = &self.limit else {
            return u64::MAX;
        };
        for OutgoingRequest { request, .. } in requests {
            let bytes = request.body.len() as u64;
            self.free_at_ms = rate.spend(*limit, request.samples.into(), bytes, now_ms);
            if is_sealed {
                self.spent_on_sealed
                    .fetch_add(request.samples.into(), Relaxed);
            }
            self.times_limited += u64::from(self.free_at_ms > now_ms);
        }
        match requests.is_empty() && self.free_at_ms <= now_ms {
            true => u64::MAX,
            false => self.free_at_ms,
        }
    }
}

/// An endpoint's entries in the list of endpoints and tenants that have not acknowledged a previous
/// owner's samples: one entry for each of `tenants`, or only the identity if `tenants` is `None` or
/// too long.
pub(crate) fn unacknowledged_entries(identity: &str, tenants: Option<Vec<&str>>) -> Vec<String> {
    match tenants.filter(|tenants| tenants.len() <= UNACKNOWLEDGED_MAX) {
        Some(tenants) => Vec::from_iter(
            tenants
                .iter()
                .map(|id| format!("{identity}{SEPARATOR}{id}")),
        ),
        None => vec![identity.to_owned()],
    }
}

/// The list entry that tells an endpoint with `fresh_first` the time of the oldest unacknowledged
/// sample. It has an empty identity, so older releases ignore it.
pub(crate) fn oldest_entry(at_ms: i64) -> String {
    format!("{SEPARATOR}{at_ms}")
}

/// The earliest time in the `oldest_entry`s of a list.
pub(crate) fn oldest_ms_in(unacknowledged: &[String]) -> Option<i64> {
    let time = |entry: &String| entry.strip_prefix(SEPARATOR)?.parse().ok();
    unacknowledged.iter().filter_map(time).min()
}

/// Splits an entry of a list of unacknowledged endpoints and tenants after the endpoint's identity.
pub fn split_unacknowledged(entry: &str) -> (&str, &str) {
    entry.split_at(entry.find(SEPARATOR).unwrap_or(entry.len()))
}

/// The reverse of `unacknowledged_entries`, for the endpoint whose identities `is_own_identity`
/// accepts.
pub(crate) fn unacknowledged_tenants(
    is_own_identity: impl Fn(&str) -> bool,
    unacknowledged: &[String],
) -> Option<Vec<&str>> {
    let entries = unacknowledged
        .iter()
        .map(|entry| split_unacknowledged(entry));
    let own = entries.filter(|(identity, _)| is_own_identity(identity));
    own.map(|(_, rest)| rest.strip_prefix(SEPARATOR)).collect()
}

/// Logs an event of a shard's queue.
pub(crate) fn log_event(settings: &EndpointConfig, shard: usize, event: &Event) {
    let endpoint = settings.identity.as_str();
    let routing = &settings.routing;
    match event {
        Event::Unroutable { cause, target } => {
            let value = |name: &str| {
                let found = target.labels.iter().find(|(have, _)| **have == *name);
                let start = found.iter().flat_map(|(_, value)| value.chars().take(200));
                shown::line(&start.collect::<String>()).into_owned()
            };
            let label = routing
                .tenants
                .as_ref()
                .map_or("", |tenants| &tenants.label);
            warn!(
                endpoint,
                cause = cause.name(),
                job = value("job"),
                instance = value("instance"),
                label,
                value = value(label),
                "dropping the samples of targets that have no usable tenant: {}",
                cause.advice()
            );
        }
        Event::Held(series) => warn!(
            endpoint,
            series = &*series.labels,
            answer = &*series.answer,
            "requests with this series keep failing, so its target waits while the others are \
             sent; the WAL grows until the receiver takes it, or you drop it in \
             write_relabel_configs"
        ),
        Event::FreshFirst { lag_ms } => info!(
            endpoint,
            shard,
            backlog_s = lag_ms / 1_000,
            "sending new samples ahead of the backlog"
        ),
        Event::WindowTooSmall { lag_ms, needed_ms } => warn!(
            endpoint,
            shard,
            backlog_s = lag_ms / 1_000,
            window_s = routing.fresh_first_window_ms.map(|ms| ms / 1_000),
            needed_s = needed_ms.map(|ms| ms.div_ceil(1_000)),
            "the backlog would not arrive within the receiver's out-of-order window, so new \
             samples wait for it; widen the window, or let the receiver take samples faster"
        ),
        Event::BacklogSent => info!(endpoint, shard, "the backlog has been sent"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_lacking_is_read_back_for_each_endpoint() {
        let mut unacknowledged = unacknowledged_entries("a", Some(vec!["", "x"]));
        unacknowledged.extend(unacknowledged_entries("ab", None));
        unacknowledged.extend(unacknowledged_entries("b", Some(Vec::new())));
        unacknowledged.extend(unacknowledged_entries(
            "c",
            Some(vec!["x"; UNACKNOWLEDGED_MAX + 1]),
        ));
        let found = ["a", "ab", "b", "c"]
            .map(|wanted| unacknowledged_tenants(|name| name == wanted, &unacknowledged));
        assert_eq!(found, [Some(vec!["", "x"]), None, Some(vec![]), None]);
    }
}
