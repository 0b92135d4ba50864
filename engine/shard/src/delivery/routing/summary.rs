//! Sums the shards' figures of routing for the metrics and for `/api/v1/routing`.

use ringscrape_config::Endpoint;
use ringscrape_model::routing::split_member;
use ringscrape_remote_write::internal::{
    Books, Dropped, Order, RoutingStats, TenantStats, Unroutable,
};
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How many late tenants are named. While the receiver is down, all are late.
const LATE_MAX: usize = 20;

/// The state of one shard's queue for an endpoint.
#[derive(Debug, Clone)]
pub struct Figures {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) stats: RoutingStats,
    pub(crate) books: Books,
    /// The requests after which the shard had to wait for `rate_limit`.
    pub(crate) limit_reached: u64,
}

impl Figures {
    /// The figures of a queue that has nothing to show but its books.
    pub fn of_books(endpoint: Arc<Endpoint>, books: Books) -> Self {
        Self {
            endpoint,
            stats: RoutingStats::default(),
            books,
            limit_reached: 0,
        }
    }

    /// Keeps only the counters, for a log that is sent. Its backlog is then no longer an estimate.
    pub fn close(&mut self) {
        self.books.logged = self.books.settled() + self.books.difference();
        self.books.pending = 0;
        (self.stats.order, self.stats.tenants) = (None, 0);
        self.stats.late_tenants.clear();
    }

    /// The endpoint's `max_disk_usage` in bytes, and its `sample_age_limit` in milliseconds.
    pub fn caps(&self) -> (u64, u64) {
        let queue = &self.endpoint.queue;
        (queue.disk_usage_bytes_max, queue.sample_age_limit_ms)
    }

    /// The endpoint's identity, and what its queue has dropped.
    pub fn dropped(&self) -> (&str, Dropped) {
        (&self.endpoint.identity, self.stats.dropped)
    }

    /// The endpoint's identity, and the names of its protocol and compression, if it takes OTLP.
    pub fn otlp(&self) -> Option<(&str, [&'static str; 2])> {
        let otlp = self.endpoint.otlp()?;
        Some((
            &self.endpoint.identity,
            [otlp.transport.name(), otlp.encoding.name()],
        ))
    }

    /// The endpoint's identity and books, and how many samples were resent with proof.
    pub fn books(&self) -> (&str, Books, u64) {
        (
            &self.endpoint.identity,
            self.books,
            self.stats.tally.resent_with_proof,
        )
    }
}

/// An endpoint in the whole process. Each optional field is set if its key is.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct Summary {
    pub name: String,
    /// Without credentials.
    pub url: String,
    pub spread: Option<SpreadSummary>,
    pub tenants: Option<TenantsSummary>,
    pub rate_limit: Option<RateSummary>,
    pub fresh_first: Option<OrderSummary>,
    /// The samples that an HA tracker has acknowledged and discarded.
    pub deduplicated: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub otlp: Option<OtlpSummary>,
}

/// How OTLP is sent.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct OtlpSummary {
    pub protocol: &'static str,
    pub compression: &'static str,
    /// The samples that could not form a point with the others of their family.
    pub sent_as_plain: u64,
}

/// The entry of which the endpoint is one URL.
#[derive(Debug, Serialize)]
pub struct SpreadSummary {
    name: String,
    urls: usize,
    copies: u32,
}

/// An endpoint's tenants.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TenantsSummary {
    /// Those that have had samples lately.
    pub count: usize,
    /// Those that fail, hang or are behind.
    pub late_count: usize,
    /// The ones of these with the greatest lag.
    pub late: Vec<LateTenant>,
    /// The samples without a usable tenant, by cause.
    pub dropped: BTreeMap<&'static str, u64>,
}

/// A tenant that does not keep up.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LateTenant {
    /// As in the header.
    pub id: String,
    /// The age of its oldest unacknowledged sample.
    pub lag_ms: u64,
    /// The status of the latest response; 0 if the request got none.
    pub status: Option<u16>,
    text: String,
}

/// `rate_limit`, and after how many requests a shard had to wait for it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct RateSummary {
    pub samples_per_second: u64,
    pub bytes_per_second: u64,
    pub reached: u64,
}

/// What `fresh_first` is doing.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OrderSummary {
    window_ms: u64,
    /// The shards that send new samples ahead of a backlog.
    pub shards_ahead: usize,
    /// The shards on which new samples wait, because the window is too small.
    pub shards_waiting: usize,
}

/// The endpoints of all shards that have any of these figures, sorted by name.
pub fn summarize(shards: &[Vec<Figures>]) -> Vec<Summary> {
    let mut by_identity = BTreeMap::<&str, Vec<&Figures>>::new();
    let has_any = |one: &&Figures| {
        *one.endpoint.routing() != Default::default()
            || one.stats.deduplicated > 0
            || one.endpoint.otlp().is_some()
    };
    for part in shards.iter().flatten().filter(has_any) {
        let parts = by_identity.entry(&part.endpoint.identity).or_default();
        parts.push(part);
    }
    by_identity.values().map(|parts| summary(parts)).collect()
}

fn summary(parts: &[&Figures]) -> Summary {
    let (endpoint, routing) = (&parts[0].endpoint, parts[0].endpoint.routing());
    let shards = |order| (parts.iter().filter(|part| part.stats.order == Some(order))).count();
    Summary {
        name: endpoint.identity.clone(),
        url: endpoint.display_url(),
        spread: routing.spread.as_ref().map(|spread| SpreadSummary {
            name: split_member(&endpoint.identity)
                .unwrap_or_default()
                .0
                .into(),
            urls: spread.members.len(),
            copies: spread.copies,
        }),
        deduplicated: parts.iter().map(|part| part.stats.deduplicated).sum(),
        otlp: endpoint.otlp().map(|otlp| OtlpSummary {
            protocol: otlp.transport.name(),
            compression: otlp.encoding.name(),
            sent_as_plain: parts.iter().map(|part| part.stats.sent_as_plain).sum(),
        }),
        tenants: routing.tenants.as_ref().map(|_| tenants(parts)),
        rate_limit: routing.rate_limit.map(|limit| RateSummary {
            samples_per_second: limit.samples_per_s,
            bytes_per_second: limit.bytes_per_s,
            reached: parts.iter().map(|part| part.limit_reached).sum(),
        }),
        fresh_first: routing.fresh_first_window_ms.map(|window_ms| OrderSummary {
            window_ms,
            shards_ahead: shards(Order::FreshFirst),
            shards_waiting: shards(Order::WindowTooSmall),
        }),
    }
}

fn tenants(parts: &[&Figures]) -> TenantsSummary {
    let stats = || parts.iter().map(|part| &part.stats);
    let mut late: Vec<&TenantStats> = stats().flat_map(|one| &one.late_tenants).collect();
    late.sort_by_key(|one| (&one.id, Reverse(one.lag_ms)));
    late.dedup_by_key(|one| &one.id);
    late.sort_by_key(|one| Reverse(one.lag_ms));
    let view = |one: &&TenantStats| LateTenant {
        id: one.id.clone(),
        lag_ms: one.lag_ms,
        status: one.answer.as_ref().map(|answer| answer.status),
        text: (one.answer.iter().map(|answer| &*answer.text)).collect(),
    };
    let dropped = |cause: Unroutable| stats().map(|one| one.unroutable[cause as usize]).sum();
    TenantsSummary {
        count: stats().map(|one| one.tenants).max().unwrap_or(0),
        late_count: late.len(),
        late: late.iter().take(LATE_MAX).map(view).collect(),
        dropped: (Unroutable::ALL.map(|cause| (cause.name(), dropped(cause)))).into(),
    }
}
