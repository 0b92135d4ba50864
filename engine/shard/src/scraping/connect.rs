//! Starts the fetch of a running scrape, once it has credentials and an address.
//!
//! For a host name, the scrape waits for a lookup, falls back on expired addresses if DNS fails,
//! and tries the next address if one does not respond.

use super::{Fetcher, Scrapes};
use crate::interface::{AccessAnswer, Addresses, FromShard, HostPort};
use crate::targets::{Host, LookupState, RunningScrape, TargetEntry};
use ringscrape_dns::hosts::LookupError;
use ringscrape_fetch::{Access, FetchError, FetchRequest, Phase, Transport};
use std::sync::Arc;
use std::task::Context;

/// The longest wait for a lookup before old addresses are used, and for an address before the next
/// is tried. A lost query or SYN is sent again within this time.
const FALLBACK_DELAY_MS_MAX: u64 = 2_000;
/// The shortest wait for an address, as in RFC 8305.
const CONNECT_MS_MIN: u64 = 250;
/// The most lookup results handled in one iteration of the loop.
const RESULTS_PER_TURN_MAX: usize = 1_024;

impl Scrapes {
    /// Starts the fetch of a running scrape, or makes it wait for credentials.
    pub(super) fn connect(&mut self, fetcher: &mut Fetcher, index: usize) {
        let now_ms = self.now.monotonic_ns / 1_000_000;
        self.targets[index].wait_for(None);
        let access = match self.targets[index].connection.client.clone() {
            None => None,
            Some(client) => match self.targets.clients().access(&client, index, now_ms) {
                None => return self.targets[index].wait_for(Some(Phase::Credentials)),
                Some(Err(reason)) => return self.finish(index, Err(FetchError::Access(reason))),
                Some(Ok(access)) => Some(access),
            },
        };
        let request = self
            .targets
            .request(index)
            .map_err(|message| FetchError::Body {
                cause: "url",
                message,
            });
        let entry = &mut self.targets[index];
        let request = match request.and_then(|request| entry.with_access(request, access)) {
            Ok(request) => request,
            Err(error) => return self.fetch_failed(index, error),
        };
        let host = entry.connection.host.take().unwrap_or_else(|| {
            let url = entry.target.url_parts();
            Host::new(&url.host, url.port)
        });
        match entry.connection.host.insert(host) {
            Host::Address(addresses) => {
                let addresses = addresses.clone();
                fetcher.start(index as u32, request, addresses, self.now, self);
            }
            Host::Name(name) => {
                let name = name.clone();
                self.fetch_by_name(fetcher, index, request, &name);
            }
        }
    }

    /// Fails a scrape. If a redirect or proxy has shown that an `http` target needs the job's TLS
    /// settings, restarts the scrape with them instead.
    pub(super) fn fetch_failed(&mut self, index: usize, error: FetchError) {
        match (error, self.targets.get_mut(index)) {
            (FetchError::NeedsTls, Some(entry)) => {
                entry.wait_for(Some(Phase::Credentials));
                self.targets.use_tls(index);
            }
            (error, _) => self.finish(index, Err(error)),
        }
    }

    /// Continues the scrapes that waited for credentials, and sends pending refresh requests.
    pub(super) fn poll_clients(&mut self, fetcher: &mut Fetcher) {
        for index in self
            .targets
            .clients()
            .take_woken(self.now.monotonic_ns / 1_000_000)
        {
            let running = self
                .targets
                .get(index)
                .and_then(|entry| entry.running.as_ref());
            if running.is_some_and(|running| running.waits_for == Some(Phase::Credentials)) {
                self.connect(fetcher, index);
            }
        }
        self.targets.clients().send_pending(|key| {
            let message = (self.shard, FromShard::Access(key.clone()));
            self.reports.try_send(message).is_ok()
        });
    }

    pub(crate) fn take_access(&mut self, response: AccessAnswer, now_ms: u64) {
        self.targets.clients().store_response(response, now_ms);
    }

    /// Whether an awaited lookup has ended. If not, its end wakes `context`.
    pub(crate) fn poll_addresses(&mut self, context: &mut Context<'_>) -> bool {
        self.resolver.poll_awaited(context)
    }

    /// Starts a fetch from the host `name`. If its addresses have expired, they are used only to
    /// continue with an open connection.
    fn fetch_by_name(
        &mut self,
        fetcher: &mut Fetcher,
        index: usize,
        request: Arc<FetchRequest>,
        name: &HostPort,
    ) {
        let now_ms = self.monotonic_ms();
        let host = self.resolver.cache.get(name, now_ms);
        let addresses = host.addresses.clone();
        let are_expired = host.is_expired(now_ms);
        let dns_failure = host.failure.clone().filter(|_| are_expired);
        if host.needs_refresh(now_ms) {
            self.resolver
                .start(name, None, self.timeout_ms(index), now_ms);
        }
        if let Some(state) = self.name_state(index) {
            state.host = Some(name.clone());
            state.dns_failure = dns_failure;
        }
        self.limit_connect_time(index, addresses.len());
        fetcher.start_with(
            index as u32,
            request,
            addresses,
            are_expired,
            self.now,
            self,
        );
    }

    /// Makes a running scrape wait for a lookup of `name`.
    pub(super) fn wait_for_lookup(&mut self, index: usize, name: HostPort) {
        let timeout_ms = self.timeout_ms(index);
        let now_ms = self.monotonic_ms();
        self.resolver.start(&name, Some(index), timeout_ms, now_ms);
        if let Some(state) = self.name_state(index) {
            state.awaited = Some(name);
            state.dns_failure = None;
        }
        self.check_after(index, (timeout_ms / 3).min(FALLBACK_DELAY_MS_MAX));
    }

    /// Continues the scrapes whose lookups have ended.
    pub(super) fn poll_lookups(&mut self, fetcher: &mut Fetcher) {
        let now_ms = self.monotonic_ms();
        for _ in 0..RESULTS_PER_TURN_MAX {
            let Some((name, waiting)) = self.resolver.take_finished(now_ms) else {
                return;
            };
            let host = self.resolver.cache.get(&name, now_ms);
            let (result, failure) = match (&host.failure, host.fallback_addresses(now_ms)) {
                (failure, Some(addresses)) => (Ok(addresses), failure.clone()),
                (Some(cause), None) => (Err(cause.to_string()), None),
                (None, None) => (Err(LookupError::NoSuchHost.to_string()), None),
            };
            for index in waiting {
                // The scrape that began to wait may have ended, or gone on with old addresses.
                if self
                    .name_state(index)
                    .is_some_and(|state| state.awaited.as_ref() == Some(&name))
                {
                    self.deliver_addresses(fetcher, index, &name, result.clone(), failure.clone());
                }
            }
        }
    }

    /// Handles the timer that `check_after` has set before the scrape's timeout.
    pub(super) fn check_progress(&mut self, fetcher: &mut Fetcher, index: usize) {
        self.check_after(index, u64::MAX);
        let now_ms = self.monotonic_ms();
        if let Some(name) = self
            .name_state(index)
            .and_then(|state| state.awaited.clone())
        {
            let host = self.resolver.cache.get(&name, now_ms);
            if let Some(old) = host.fallback_addresses(now_ms) {
                let cause = host
                    .failure
                    .clone()
                    .unwrap_or_else(|| "no response in time".into());
                self.deliver_addresses(fetcher, index, &name, Ok(old), Some(cause));
            }
        } else if fetcher.try_next_address(index as u32, self.now, self)
            && let Some(state) = self.name_state(index)
        {
            state.attempts_timed_out += 1;
            let addresses = state.addresses;
            self.limit_connect_time(index, addresses);
        }
    }

    fn deliver_addresses(
        &mut self,
        fetcher: &mut Fetcher,
        index: usize,
        name: &HostPort,
        result: Result<Addresses, String>,
        dns_failure: Option<Arc<str>>,
    ) {
        if let Some(state) = self.name_state(index) {
            state.awaited = None;
            state.dns_failure = dns_failure;
        }
        self.limit_connect_time(index, result.as_ref().map_or(0, |all| all.len()));
        fetcher.deliver_addresses(index as u32, &name.host, result, self.now, self);
    }

    /// Limits the wait for a connection to one of several `addresses`.
    fn limit_connect_time(&mut self, index: usize, addresses: usize) {
        if addresses > 1
            && let Some(state) = self.name_state(index)
        {
            state.addresses = addresses;
            let given_up = state.attempts_timed_out;
            self.check_after(
                index,
                connect_ms(self.timeout_ms(index), addresses, given_up),
            );
        }
    }

    /// Sets a running scrape's timer to `after_ms` from now, or to its timeout if that is earlier.
    fn check_after(&mut self, index: usize, after_ms: u64) {
        let timeout_ms = self.timeout_ms(index);
        let now_ms = self.monotonic_ms();
        let Some(running) = self.running(index) else {
            return;
        };
        let left_ms = (running.started_us / 1_000 + timeout_ms).saturating_sub(now_ms);
        running.lookup.is_check_due = after_ms < left_ms;
        let at_ms = self.now.unix_ns / 1_000_000 + after_ms.min(left_ms) as i64;
        self.set_timer(index, at_ms);
    }

    fn running(&mut self, index: usize) -> Option<&mut RunningScrape> {
        self.targets.get_mut(index)?.running.as_deref_mut()
    }

    pub(super) fn name_state(&mut self, index: usize) -> Option<&mut LookupState> {
        self.running(index).map(|running| &mut running.lookup)
    }

    fn timeout_ms(&self, index: usize) -> u64 {
        let entry = self.targets.get(index);
        entry.map_or(0, |entry| entry.target.timeout_ms)
    }

    pub(super) fn monotonic_ms(&self) -> u64 {
        self.now.monotonic_ns / 1_000_000
    }
}

impl TargetEntry {
    fn wait_for(&mut self, phase: Option<Phase>) {
        if let Some(running) = &mut self.running {
            running.waits_for = phase;
        }
    }

    /// Returns the target's HTTP request. Rebuilds the request and the host if the credentials or
    /// TLS settings in `access` have changed.
    fn with_access(
        &mut self,
        mut request: Arc<FetchRequest>,
        access: Option<Arc<Access>>,
    ) -> Result<Arc<FetchRequest>, FetchError> {
        if request.access().map(Arc::as_ptr) != access.as_ref().map(Arc::as_ptr) {
            request = Arc::new(FetchRequest::clone(&request).via(Transport {
                is_https: self.target.is_https(),
                unix_socket: self.target.url.unix_socket.clone(),
                access,
            })?);
            self.connection.request = Some(request.clone());
            if !request.is_direct() {
                let (host, port) = request.peer();
                self.connection.host = Some(Host::new(host, port));
            }
        }
        Ok(request)
    }
}

/// How long to wait for a connection to one of several `addresses`, after `given_up` attempts have
/// timed out. One round through all addresses leaves half of the timeout for the response. Each
/// further round waits twice as long.
fn connect_ms(timeout_ms: u64, addresses: usize, given_up: usize) -> u64 {
    let share_ms = (timeout_ms / 2 / addresses as u64).clamp(CONNECT_MS_MIN, FALLBACK_DELAY_MS_MAX);
    share_ms << (given_up / addresses).min(16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_share_half_of_the_timeout_and_each_round_waits_longer() {
        let waits = [0, 3, 4, 8].map(|given_up| connect_ms(10_000, 4, given_up));
        assert_eq!(waits, [1_250, 1_250, 2_500, 5_000]);
        assert_eq!(connect_ms(60_000, 2, 0), FALLBACK_DELAY_MS_MAX);
        assert_eq!(connect_ms(1_000, 50, 0), CONNECT_MS_MIN);
    }
}
