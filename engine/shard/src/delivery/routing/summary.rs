//! Sums the shards' routing stats for the metrics and for `/api/v1/routing`.

use ringscrape_config::EndpointConfig;
use ringscrape_model::routing::split_member;
use ringscrape_remote_write::internal::{
    Dropped, RoutingStats, SampleAccounts, SendOrder, TenantStats, Unroutable,
};
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most lagging tenants that are listed. A limit is needed because all tenants lag while the
/// receiver is down.
const LATE_TENANTS_MAX: usize = 20;

/// The state of one shard's queue for an endpoint.
#[derive(Debug, Clone)]
pub struct RoutedQueueStats {
    pub(crate) endpoint: Arc<EndpointConfig>,
    pub(crate) stats: RoutingStats,
    pub(crate) books: SampleAccounts,
    /// The number of requests after which the shard had to wait for `rate_limit`.
    pub(crate) limit_reached: u64,
}

impl RoutedQueueStats {
    /// Stats that contain only the sample counts in `books`.
    pub fn of_books(endpoint: Arc<EndpointConfig>, books: SampleAccounts) -> Self {
        Self {
            endpoint,
            stats: RoutingStats::default(),
            books,
            limit_reached: 0,
        }
    }

    /// Clears the gauges and keeps the counters, for a queue that has ended. Pending samples are
    /// taken out of the total, which is then no longer an estimate.
    pub fn close(&mut self) {
        self.books.logged = self.books.settled() + self.books.unaccounted();
        self.books.pending = 0;
        self.stats.order = None;
        self.stats.tenants = 0;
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
        let otlp = self.endpoint.otlp?;
        Some((
            &self.endpoint.identity,
            [otlp.transport.name(), otlp.encoding.name()],
        ))
    }

    /// The endpoint's identity, its sample counts by outcome, and the number of resent samples that
    /// the receiver has named as duplicates.
    pub fn books(&self) -> (&str, SampleAccounts, u64) {
        (
            &self.endpoint.identity,
            self.books,
            self.stats.accounting.confirmed_duplicates,
        )
    }
}

/// An endpoint's routing stats, summed over all shards. Each optional field is set if the endpoint
/// has the corresponding setting.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct Summary {
    pub name: String,
    /// The URL without credentials.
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

/// The `remote_write` entry with several `urls` that the endpoint belongs to.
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
    /// The number of tenants that have had samples recently.
    pub count: usize,
    /// The number of tenants whose requests fail, hang or lag.
    pub late_count: usize,
    /// The late tenants with the greatest lag.
    pub late: Vec<LateTenant>,
    /// The samples without a usable tenant, by cause.
    pub dropped: BTreeMap<&'static str, u64>,
}

/// A tenant that does not keep up.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LateTenant {
    /// The tenant's id, as sent in the request header.
    pub id: String,
    /// The age of its oldest unacknowledged sample.
    pub lag_ms: u64,
    /// The status of the latest response; 0 if the request got none.
    pub status: Option<u16>,
    text: String,
}

/// The configured `rate_limit`, and the number of requests after which a shard had to wait for it.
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

/// Summarizes each endpoint that has routing settings, uses OTLP or has had samples deduplicated.
/// The result is sorted by name.
pub fn summarize(shards: &[Vec<RoutedQueueStats>]) -> Vec<Summary> {
    let mut by_identity = BTreeMap::<&str, Vec<&RoutedQueueStats>>::new();
    let has_any = |stats: &&RoutedQueueStats| {
        stats.endpoint.routing != Default::default()
            || stats.stats.deduplicated > 0
            || stats.endpoint.otlp.is_some()
    };
    for part in shards.iter().flatten().filter(has_any) {
        let parts = by_identity.entry(&part.endpoint.identity).or_default();
        parts.push(part);
    }
    by_identity.values().map(|parts| summary(parts)).collect()
}

fn summary(parts: &[&RoutedQueueStats]) -> Summary {
    let endpoint = &parts[0].endpoint;
    let routing = &parts[0].endpoint.routing;
    let shards = |order| {
        parts
            .iter()
            .filter(|part| part.stats.order == Some(order))
            .count()
    };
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
        otlp: endpoint.otlp.map(|otlp| OtlpSummary {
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
            shards_ahead: shards(SendOrder::FreshFirst),
            shards_waiting: shards(SendOrder::WindowTooSmall),
        }),
    }
}

fn tenants(parts: &[&RoutedQueueStats]) -> TenantsSummary {
    let stats = || parts.iter().map(|part| &part.stats);
    let mut late: Vec<&TenantStats> = stats().flat_map(|stats| &stats.late_tenants).collect();
    late.sort_by_key(|stats| (&stats.id, Reverse(stats.lag_ms)));
    late.dedup_by_key(|stats| &stats.id);
    late.sort_by_key(|stats| Reverse(stats.lag_ms));
    let view = |stats: &&TenantStats| LateTenant {
        id: stats.id.clone(),
        lag_ms: stats.lag_ms,
        status: stats.response.as_ref().map(|response| response.status),
        text: stats
            .response
            .iter()
            .map(|response| &*response.text)
            .collect(),
    };
    let dropped = |cause: Unroutable| stats().map(|stats| stats.unroutable[cause as usize]).sum();
    TenantsSummary {
        count: stats().map(|stats| stats.tenants).max().unwrap_or(0),
        late_count: late.len(),
        late: late.iter().take(LATE_TENANTS_MAX).map(view).collect(),
        dropped: Unroutable::ALL
            .map(|cause| (cause.name(), dropped(cause)))
            .into(),
    }
}
