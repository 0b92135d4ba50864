//! Holds the streams of one tenant. An endpoint without `tenant` has one tenant, with an empty id.

use super::seats::Seat;
use crate::queue::fences::{Fences, Gate};
use crate::queue::routing_reports::Order;
use crate::queue::stats::LastAnswer;
use crate::queue::stream::Stream;
use ahash::AHashMap;
use ringscrape_wal::definition::{Layout, Target};
use std::sync::{Arc, Weak};

#[derive(Debug)]
pub(super) struct Tenant {
    /// The label's value, which is empty for the default tenant.
    pub(super) id: Arc<str>,
    pub(super) seat: Option<Seat>,
    /// In the order of their ranges, of which the last has no end. Only `fresh_first` makes more
    /// than one.
    pub(super) streams: Vec<Stream>,
    pub(super) order: Order,
    /// The time and the number of finished samples at which `fresh_first` began to measure.
    pub(super) measured_from: Option<(u64, u64)>,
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

/// The fences that hold for a tenant's stream with this `number`. The later ones ignore all fences,
/// since they send only while the receiver's window takes older samples.
pub(super) fn gate<'a>(fences: &'a Fences, id: &'a str, number: usize) -> Gate<'a> {
    match number {
        0 => fences.gate(id),
        _ => Gate::default(),
    }
}

impl Tenant {
    pub(super) fn new(seat: Option<Seat>, stream: Stream, now_ms: u64) -> Self {
        Self {
            id: (seat.as_ref()).map_or_else(Arc::default, |seat| seat.id.clone()),
            seat,
            streams: vec![stream],
            order: Order::OldestFirst,
            measured_from: None,
            is_hanging: false,
            in_flight: 0,
            used_at_ms: now_ms,
            layouts: AHashMap::new(),
        }
    }

    pub(super) fn newest(&self) -> &Stream {
        &self.streams[self.streams.len() - 1]
    }

    pub(super) fn is_split(&self) -> bool {
        self.streams.len() > 1
    }

    /// Whether it fails, hangs or has a backlog.
    pub(super) fn is_late(&self) -> bool {
        let first = &self.streams[0];
        self.is_split()
            || self.is_hanging
            || first.is_failing
            || first.lanes.behind().is_some()
            || first.sending().has_late()
    }

    pub(super) fn oldest_ms(&self) -> Option<i64> {
        self.streams.iter().filter_map(Stream::oldest_ms).min()
    }

    /// The latest response and the latest error response.
    pub(super) fn answers(&self) -> (Option<&LastAnswer>, Option<&LastAnswer>) {
        let all = || self.streams.iter().map(|one| one.sending().answers());
        let time = |answer: &&LastAnswer| answer.at_ms;
        let last = all().filter_map(|(last, _)| last).max_by_key(time);
        (last, all().filter_map(|(_, error)| error).max_by_key(time))
    }
}
