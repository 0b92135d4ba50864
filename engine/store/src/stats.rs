//! Counts a store's requests and exposes the counts and its state for `/metrics`.

use super::{StoreError, StoreHandle};
use ringscrape_runtime::clock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};

#[derive(Debug, Clone, Copy)]
pub(super) enum Operation {
    Read,
    Apply,
}

const OPERATIONS: [&str; 2] = ["read", "apply"];
const RESULTS: [&str; 6] = [
    "ok",
    "not_connected",
    "unconfirmed",
    "conflict",
    "missing",
    "refused",
];

/// Counters that the store's task updates.
#[derive(Debug, Default)]
pub struct StoreCounters {
    operations: [[AtomicU64; RESULTS.len()]; OPERATIONS.len()],
    /// When the store last responded successfully, in ms since the Unix epoch; 0 if it has not yet.
    succeeded_ms: AtomicI64,
    is_from_disk: AtomicBool,
}

impl StoreCounters {
    /// Records the current time as that of the last successful response.
    pub(super) fn record_success(&self) {
        self.succeeded_ms.store(clock::now_ms(), Relaxed);
    }

    /// Sets whether the configurations in use came from the cache and not from the store.
    pub(super) fn set_from_disk(&self, is_from_disk: bool) {
        self.is_from_disk.store(is_from_disk, Relaxed);
    }

    /// Counts a finished request.
    pub(super) fn count_request<T>(&self, operation: Operation, response: &Result<T, StoreError>) {
        let result = match response {
            Ok(_) => 0,
            Err(StoreError::NotConnected(_)) => 1,
            Err(StoreError::Unconfirmed(_)) => 2,
            Err(StoreError::Conflict { .. }) => 3,
            Err(StoreError::Missing(_)) => 4,
            Err(StoreError::Refused(_)) => 5,
        };
        self.operations[operation as usize][result].fetch_add(1, Relaxed);
        if response.is_ok() {
            self.record_success();
        }
    }
}

/// A snapshot of a store's metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreFigures {
    /// The backend: `etcd`, `consul`, `gossip` or `local`.
    pub kind: &'static str,
    /// Whether the store is reachable.
    pub is_connected: bool,
    /// Whether the configurations in use were loaded from this node's disk at startup.
    pub is_from_disk: bool,
    /// The time of the last successful response in Unix ms, or `None` if there has been none.
    pub succeeded_ms: Option<i64>,
    /// The number of configurations.
    pub entries: usize,
    /// The total size of the configurations' names and YAML text.
    pub bytes: usize,
    /// The last known revision of the store.
    pub revision: u64,
    /// Counts of requests by operation and result.
    pub operations: Vec<(&'static str, &'static str, u64)>,
}

impl StoreHandle {
    /// Takes a snapshot of the store's metrics.
    pub fn figures(&self) -> StoreFigures {
        let (is_connected, configs) = {
            let state = self.state.borrow();
            (state.is_connected, state.configs.clone())
        };
        let counters = &self.counters;
        let mut operations = Vec::new();
        for (operation, counts) in OPERATIONS.iter().zip(&counters.operations) {
            for (result, count) in RESULTS.iter().zip(counts) {
                operations.push((*operation, *result, count.load(Relaxed)));
            }
        }
        let all = configs.by_name.values();
        StoreFigures {
            kind: self.kind,
            is_connected,
            is_from_disk: counters.is_from_disk.load(Relaxed),
            succeeded_ms: Some(counters.succeeded_ms.load(Relaxed)).filter(|ms| *ms != 0),
            entries: configs.by_name.len(),
            bytes: all
                .map(|stored_config| stored_config.name.len() + stored_config.text.len())
                .sum(),
            revision: configs.revision,
            operations,
        }
    }
}
