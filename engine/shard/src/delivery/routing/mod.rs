//! The shard's side of `tenant`, `rate_limit` and `fresh_first`: what all shards share for an
//! endpoint, and what is logged and reported.

mod summary;

pub use summary::*;

use ringscrape_config::Endpoint;
use ringscrape_model::routing::RateLimit;
use ringscrape_model::shown;
use ringscrape_remote_write::internal::{Event, Outgoing, Rate, Seats};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tracing::{info, warn};

/// A handover names at most this many tenants that lack samples. With more, the endpoint does.
const LACKING_MAX: usize = 100;
/// Stands between an endpoint's identity and a tenant's id in the list of what is lacking.
const SEPARATOR: char = '\0';

/// Values that the shards share, also with those that send an adopted log.
pub(crate) type Registry<K, V> = Mutex<Vec<(K, Weak<V>)>>;

/// What the endpoints have used of their rate limits, and of their limits on tenants.
#[derive(Default)]
pub(crate) struct Quotas {
    rates: Registry<(String, RateLimit), Rate>,
    seats: Registry<String, Seats>,
    pub(super) searches: Registry<String, Rate>,
    spent_on_sealed: Registry<String, AtomicU64>,
}

/// Keeps one shard's requests to an endpoint within `rate_limit`.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    limit: Option<(RateLimit, Arc<Rate>)>,
    /// The samples of former and adopted logs that the whole process has charged to the limit.
    spent_on_sealed: Arc<AtomicU64>,
    free_at_ms: u64,
    pub(crate) reached: u64,
}

pub(crate) fn shared<K: PartialEq, V: Default>(registry: &Registry<K, V>, key: K) -> Arc<V> {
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

/// The endpoint's tenants in the whole process.
pub(crate) fn seats(quotas: &Quotas, endpoint: &Endpoint) -> Arc<Seats> {
    match endpoint.routing().tenants {
        Some(_) => shared(&quotas.seats, endpoint.identity.clone()),
        None => Arc::default(),
    }
}

impl Throttle {
    pub(crate) fn configure(&mut self, quotas: &Quotas, endpoint: &Endpoint) {
        let limit = endpoint.routing().rate_limit;
        if limit != self.limit.as_ref().map(|(limit, _)| *limit) {
            self.free_at_ms = 0;
        }
        let rate = |limit| shared(&quotas.rates, (endpoint.identity.clone(), limit));
        self.limit = limit.map(|limit| (limit, rate(limit)));
        if limit.is_some() {
            self.spent_on_sealed = shared(&quotas.spent_on_sealed, endpoint.identity.clone());
        }
    }

    pub(crate) fn spent_on_sealed(&self) -> u64 {
        self.spent_on_sealed.load(Relaxed)
    }

    /// How many of `free` requests may be sent now.
    pub(crate) fn allows(&self, free: u32, now_ms: u64) -> u32 {
        match self.limit {
            Some(_) => free.min((now_ms >= self.free_at_ms).into()),
            None => free,
        }
    }

    /// Charges the requests of a poll. Returns when to poll again for what the limit has kept back.
    pub(crate) fn spend(&mut self, requests: &[Outgoing], is_sealed: bool, now_ms: u64) -> u64 {
        let Some((limit, rate)) = &self.limit else {
            return u64::MAX;
        };
        for Outgoing { request, .. } in requests {
            let bytes = request.body.len() as u64;
            self.free_at_ms = rate.spend(*limit, request.samples.into(), bytes, now_ms);
            if is_sealed {
                (self.spent_on_sealed).fetch_add(request.samples.into(), Relaxed);
            }
            self.reached += u64::from(self.free_at_ms > now_ms);
        }
        match requests.is_empty() && self.free_at_ms <= now_ms {
            true => u64::MAX,
            false => self.free_at_ms,
        }
    }
}

/// The entries for an endpoint in the list of what lacks a previous owner's samples: none, its
/// identity, or one for each of its lacking `tenants`.
pub(crate) fn lacking_entries(identity: &str, tenants: Option<Vec<&str>>) -> Vec<String> {
    match tenants.filter(|tenants| tenants.len() <= LACKING_MAX) {
        Some(tenants) => {
            Vec::from_iter((tenants.iter()).map(|id| format!("{identity}{SEPARATOR}{id}")))
        }
        None => vec![identity.to_owned()],
    }
}

/// The entry that tells `fresh_first` the time of the oldest sample that is lacking. It has an
/// empty identity, so older releases ignore it.
pub(crate) fn oldest_entry(at_ms: i64) -> String {
    format!("{SEPARATOR}{at_ms}")
}

/// The earliest time in the `oldest_entry`s of a list.
pub(crate) fn oldest_in(lacking: &[String]) -> Option<i64> {
    let time = |entry: &String| entry.strip_prefix(SEPARATOR)?.parse().ok();
    lacking.iter().filter_map(time).min()
}

/// Splits such an entry after the endpoint's identity.
pub fn split_lacking(entry: &str) -> (&str, &str) {
    entry.split_at(entry.find(SEPARATOR).unwrap_or(entry.len()))
}

/// The reverse of `lacking_entries`, for the endpoint whose identities `is_its` accepts.
pub(crate) fn lacking_tenants(
    is_its: impl Fn(&str) -> bool,
    lacking: &[String],
) -> Option<Vec<&str>> {
    let entries = lacking.iter().map(|entry| split_lacking(entry));
    let own = entries.filter(|(identity, _)| is_its(identity));
    own.map(|(_, rest)| rest.strip_prefix(SEPARATOR)).collect()
}

/// Logs an event of a shard's queue.
pub(crate) fn report(settings: &Endpoint, shard: usize, event: &Event) {
    let (endpoint, routing) = (settings.identity.as_str(), settings.routing());
    match event {
        Event::Unroutable { cause, target } => {
            let value = |name: &str| {
                let found = target.labels.iter().find(|(have, _)| **have == *name);
                let start = found.iter().flat_map(|(_, value)| value.chars().take(200));
                shown::line(&start.collect::<String>()).into_owned()
            };
            let label = routing.tenants.as_ref().map_or("", |one| &one.label);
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
        let mut lacking = lacking_entries("a", Some(vec!["", "x"]));
        lacking.extend(lacking_entries("ab", None));
        lacking.extend(lacking_entries("b", Some(Vec::new())));
        lacking.extend(lacking_entries("c", Some(vec!["x"; LACKING_MAX + 1])));
        let found = ["a", "ab", "b", "c"].map(|one| lacking_tenants(|it| it == one, &lacking));
        assert_eq!(found, [Some(vec!["", "x"]), None, Some(vec![]), None]);
    }
}
