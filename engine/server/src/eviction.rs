//! Bounds the number of connections, and chooses the one to evict when a new one arrives.
//!
//! Any connection can be evicted unless the router protects it, which it does for a bounded number
//! of requests while it works on them. So whatever waits for its client can be evicted: a
//! handshake, a request's head or body, an unread response, an idle connection.

use super::stats::ServerStats;
use ringscrape_runtime::clock;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// Maximum open connections. They come out of the file descriptors reserved for uses other than
/// scrapes.
pub const CONNECTIONS_MAX: usize = 128;

/// The connection over which a request came. Attached to each request as an extension.
#[derive(Debug, Clone, Default)]
pub struct Connection(Arc<Activity>);

#[derive(Debug, Default)]
struct Activity {
    /// The number of `EvictionGuard`s.
    guards: AtomicU64,
    /// When the connection opened, got its last request or was last protected.
    waits_since_ms: AtomicU64,
    /// Notified when the connection is no longer protected.
    freed: Arc<Notify>,
}

impl Connection {
    /// Protects the connection from eviction until the guard is dropped. New clients get in only
    /// while fewer than [`CONNECTIONS_MAX`] connections are protected.
    pub fn protect(&self) -> EvictionGuard {
        self.0.guards.fetch_add(1, Relaxed);
        EvictionGuard(self.clone())
    }

    pub(super) fn touch(&self) {
        self.0.waits_since_ms.store(clock::monotonic_ms(), Relaxed);
    }

    /// Since when the connection has been waiting for its client; `None` while it is protected.
    fn waits_since_ms(&self) -> Option<u64> {
        let is_kept = self.0.guards.load(Relaxed) > 0;
        (!is_kept).then(|| self.0.waits_since_ms.load(Relaxed))
    }
}

/// A guard that protects a connection from eviction.
#[derive(Debug)]
pub struct EvictionGuard(Connection);

impl Drop for EvictionGuard {
    fn drop(&mut self) {
        self.0.touch();
        self.0.0.guards.fetch_sub(1, Relaxed);
        self.0.0.freed.notify_one();
    }
}

/// The open connections of one listener, oldest first.
#[derive(Default)]
pub(super) struct Connections {
    open: Vec<(IpAddr, Connection, JoinHandle<()>)>,
    freed: Arc<Notify>,
}

impl Connections {
    /// Adds a connection. `serve` starts its task.
    pub(super) fn add(&mut self, from: IpAddr, serve: impl FnOnce(Connection) -> JoinHandle<()>) {
        let connection = Connection(Arc::new(Activity {
            freed: self.freed.clone(),
            ..Activity::default()
        }));
        connection.touch();
        self.open
            .push((from, connection.clone(), serve(connection)));
    }

    /// Returns once there is capacity for one more connection, evicting one if needed.
    pub(super) async fn make_space(&mut self, push_connections: usize, stats: &ServerStats) {
        loop {
            self.open.retain(|(_, _, task)| !task.is_finished());
            if self.open.len() < CONNECTIONS_MAX + push_connections {
                return;
            }
            let waits = self.open.iter();
            let waits = waits.map(|(from, connection, _)| (*from, connection.waits_since_ms()));
            if let Some(index) = choose_victim(&Vec::from_iter(waits)) {
                let (_, _, task) = self.open.remove(index);
                task.abort();
                ServerStats::add(&stats.evicted);
                return;
            }
            self.freed.notified().await;
        }
    }
}

/// Chooses the connection to evict: the one that has waited longest, from the address with the most
/// waiting connections. A client with many connections thus evicts only its own.
fn choose_victim(waits_since_ms: &[(IpAddr, Option<u64>)]) -> Option<usize> {
    let waiting = waits_since_ms.iter().enumerate();
    let waiting =
        waiting.filter_map(|(index, (from, since_ms))| Some((*from, (*since_ms)?, index)));
    let mut counts = HashMap::<IpAddr, usize>::new();
    for (from, _, _) in waiting.clone() {
        *counts.entry(from).or_default() += 1;
    }
    let ranked = waiting.map(|(from, since_ms, index)| (Reverse(counts[&from]), since_ms, index));
    ranked.min().map(|(_, _, index)| index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_with_the_most_connections_loses_its_oldest_that_is_not_kept() {
        let probe = IpAddr::from([10, 0, 0, 1]);
        let crowd = IpAddr::from([10, 0, 0, 2]);
        let open = [
            (probe, Some(1)),
            (crowd, None),
            (crowd, Some(9)),
            (crowd, Some(5)),
            (crowd, Some(5)),
        ];
        assert_eq!(choose_victim(&open), Some(3));
        assert_eq!(choose_victim(&open[..3]), Some(0));
        assert_eq!(choose_victim(&open[1..2]), None);
    }
}
