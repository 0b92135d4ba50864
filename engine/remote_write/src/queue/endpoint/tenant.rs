//! Holds the streams of one tenant. An endpoint without `tenant` has one tenant, with an empty id.

use super::tenant_permits::TenantPermit;
use crate::queue::fences::{FenceGate, Fences};
use crate::queue::routing_reports::SendOrder;
use crate::queue::stats::LastAnswer;
use crate::queue::stream::Stream;
use ahash::AHashMap;
use ringscrape_wal::definition::{Layout, Target};
use std::sync::{Arc, Weak};

#[derive(Debug)]
pub(super) struct Tenant {
    /// The label's value, which is empty for the default tenant.
    pub(super) id: Arc<str>,
    pub(super) permit: Option<TenantPermit>,
    /// In the order of their ranges, of which the last has no end. Only `fresh_first` makes more
    /// than one.
    pub(super) streams: Vec<Stream>,
    pub(super) order: SendOrder,
    /// The time and the number of finished samples at which `fresh_first` began to measure.
    pub(super) measurement_start: Option<(u64, u64)>,
    /// Whether one of its requests has had no response for `turns::HANGING_MS`.
    pub(super) is_hanging: bool,
    pub(super) in_flight: usize,
    pub(super) used_at_ms: u64,
    /// The latest series of each target, from which metadata requests are made.
    pub(super) layouts: AHashMap<u64, Weak<Layout>>,
}

/// The value of the target's `label`; empty if it has none.
pub(super) fn tenant_of<'a>(label: &str, target: &'a Target) -> &'a str {
    let found = target.labels.iter().find(|(name, _)| **name == *label);
    found.map_or("", |(_, value)| value)
}

/// The fences that apply to a tenant's stream with this `number`. All streams but the first ignore
/// fences, since they send only while the receiver's out-of-order window accepts older samples.
pub(super) fn gate<'a>(fences: &'a Fences, id: &'a str, number: usize) -> FenceGate<'a> {
    match number {
        0 => fences.gate(id),
        _ => FenceGate::default(),
    }
}

impl Tenant {
    pub(super) fn new(permit: Option<TenantPermit>, stream: Stream, now_ms: u64) -> Self {
        Self {
            id: permit
                .as_ref()
                .map_or_else(Arc::default, |permit| permit.id.clone()),
            permit,
            streams: vec![stream],
            order: SendOrder::OldestFirst,
            measurement_start: None,
            is_hanging: false,
            in_flight: 0,
            used_at_ms: now_ms,
            layouts: AHashMap::new(),
        }
    }

    pub(super) fn newest_stream(&self) -> &Stream {
        &self.streams[self.streams.len() - 1]
    }

    pub(super) fn is_split(&self) -> bool {
        self.streams.len() > 1
    }

    /// Whether the tenant's requests fail or hang, or it has a backlog.
    pub(super) fn is_late(&self) -> bool {
        let first = &self.streams[0];
        self.is_split()
            || self.is_hanging
            || first.is_failing
            || first.lanes.catch_up_position().is_some()
            || first.flow().has_late_targets()
    }

    pub(super) fn oldest_ms(&self) -> Option<i64> {
        self.streams.iter().filter_map(Stream::oldest_ms).min()
    }

    /// The latest response and the latest error response.
    pub(super) fn responses(&self) -> (Option<&LastAnswer>, Option<&LastAnswer>) {
        let all = || self.streams.iter().map(|stream| stream.flow().responses());
        let time = |response: &&LastAnswer| response.at_ms;
        let last = all().filter_map(|(last, _)| last).max_by_key(time);
        (last, all().filter_map(|(_, error)| error).max_by_key(time))
    }
}
