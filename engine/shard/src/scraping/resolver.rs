//! Starts a shard's lookups of host names, and receives their results.

use super::host_cache::HostCache;
use crate::interface::HostPort;
use ringscrape_dns::hosts::{self, HostAddresses, LookupError};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::mpsc;
use tracing::warn;

/// A lookup goes on for this long even if the scrape's timeout is shorter, so that the next scrape
/// gets a late response. Each silent search domain takes 10 s by default.
const LOOKUP_MS_MIN: u64 = 60_000;
/// The minimum interval between two warnings that DNS fails.
const WARNING_INTERVAL_MS: u64 = 10 * 60_000;

type LookupResult = (HostPort, Result<HostAddresses, LookupError>);

/// A shard's names and their running lookups.
pub(super) struct Resolver {
    pub(super) cache: HostCache,
    /// The channel for the results of lookups. It holds at most one result per name.
    result_sender: mpsc::UnboundedSender<LookupResult>,
    result_receiver: mpsc::UnboundedReceiver<LookupResult>,
    /// A response received just before sleeping.
    next: Option<LookupResult>,
    /// The total length of the names' lists of waiting targets.
    waiting: usize,
    quiet_until_ms: u64,
}

impl Resolver {
    pub(super) fn new() -> Self {
        let (responses, response) = mpsc::unbounded_channel();
        Self {
            cache: HostCache::default(),
            result_sender: responses,
            result_receiver: response,
            next: None,
            waiting: 0,
            quiet_until_ms: 0,
        }
    }

    /// Looks up `name`, unless a lookup is running. The target `waiter` waits for the result.
    pub(super) fn start(
        &mut self,
        name: &HostPort,
        waiter: Option<usize>,
        timeout_ms: u64,
        now_ms: u64,
    ) {
        let host = self.cache.get(name, now_ms);
        host.waiting.extend(waiter);
        self.waiting += usize::from(waiter.is_some());
        if host.begin_lookup() {
            let responses = self.result_sender.clone();
            let asked = name.clone();
            // Ignore the error: a shard that has ended needs no response.
            let done = Box::new(move |result| drop(responses.send((asked, result))));
            let limit = Duration::from_millis(timeout_ms.max(LOOKUP_MS_MIN));
            hosts::look_up(
                name.host.clone(),
                host.expected_full_name(now_ms),
                limit,
                done,
            );
        }
    }

    /// Stores the result of one finished lookup. Returns its name and the targets that waited.
    pub(super) fn take_finished(&mut self, now_ms: u64) -> Option<(HostPort, Vec<usize>)> {
        let (name, result) = self
            .next
            .take()
            .or_else(|| self.result_receiver.try_recv().ok())?;
        let host = self.cache.get(&name, now_ms);
        host.end_lookup(&result, name.port, now_ms);
        if let Some(cause) = host.failure.as_deref()
            && now_ms >= self.quiet_until_ms
        {
            self.quiet_until_ms = now_ms + WARNING_INTERVAL_MS;
            warn!(
                host = &*name.host,
                cause,
                "DNS fails: targets are scraped at their last known addresses, and those without \
                 one are down; check the name servers in /etc/resolv.conf"
            );
        }
        self.waiting -= host.waiting.len();
        let waiting = std::mem::take(&mut host.waiting);
        Some((name, waiting))
    }

    /// Whether a result is ready that a scrape may wait for. If not, its arrival wakes `context`.
    pub(super) fn poll_awaited(&mut self, context: &mut Context<'_>) -> bool {
        if self.waiting > 0
            && self.next.is_none()
            && let Poll::Ready(response) = self.result_receiver.poll_recv(context)
        {
            self.next = response;
        }
        self.next.is_some()
    }
}
