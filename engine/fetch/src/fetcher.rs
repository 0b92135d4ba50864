//! The scrape client of one shard (scraping thread): drives each fetch to completion as socket
//! events and timeouts occur.
//!
//! Each target keeps one connection between scrapes. It has an `Exchange`, the state of a request
//! and its response, only during a fetch.

mod addresses;
mod http2;
mod layered;
mod steps;

use super::admission::HandshakeLimiter;
use super::channel::Channel;
use super::driver::{Driver, EVENTS_MAX, Event};
use super::epoll::Epoll;
use super::error::{FetchError, Phase};
use super::exchange::{AfterDrain, Exchange, Stage};
use super::limits::{FetcherLimits, MemoryUse};
use super::pool::BodyPool;
use super::request::FetchRequest;
use super::response::{Head, ResponseError};
use super::wake::LoopWaker;
use super::{BodySink, Now};
use addresses::CompactAddress;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

/// Each time a fetch is advanced, its system calls count as this many bytes in the budget that
/// limits the work of a `Fetcher::poll` call.
const TURN_COST_BYTES: usize = 2 << 10;
/// A fetch that has processed this many bytes may be endless. Such long fetches share a separate
/// budget per poll, and do not make the fetcher count as behind.
const LONG_FETCH_BYTES: usize = 16 << 20;

/// One target's connection and its fetch in flight, if any.
#[derive(Debug)]
struct Entry<C> {
    connection: Option<C>,
    /// Only present for targets with TLS, a proxy or a Unix socket.
    channel: Option<Box<Channel>>,
    /// Counts this target's connections. The token of a socket event combines it with the target's
    /// id, so that events of an earlier connection can be recognised.
    generation: u32,
    /// Whether this target is in a queue of fetches that can make progress (`Fetcher::ready`).
    is_queued: bool,
    /// Whether this target is in the list of targets with an idle connection (`Fetcher::idle`).
    is_listed_idle: bool,
    /// The address connected to, or to be tried first.
    address: CompactAddress,
    exchange: Option<Box<Exchange>>,
}

/// The scrape client of one shard.
#[derive(Debug)]
pub struct Fetcher<D: Driver = Epoll> {
    driver: D,
    limits: FetcherLimits,
    entries: Vec<Entry<D::Connection>>,
    /// The ids of the targets whose fetch can make progress, without duplicates, each with the time
    /// at which it became ready.
    ready: VecDeque<(u32, u64)>,
    /// The ids of the ready targets whose fetch has exceeded `LONG_FETCH_BYTES`.
    ready_long: VecDeque<u32>,
    /// The monotonic time of the latest poll.
    polled_ns: u64,
    is_behind: bool,
    /// The ids of the targets that wait because the limit on concurrently read responses is
    /// reached. Some may no longer be waiting.
    waiting_for_slot: VecDeque<u32>,
    slots_used: usize,
    handshake_limiter: HandshakeLimiter,
    in_flight: usize,
    /// Counts connect steps and partial responses; see [`Fetcher::activity`].
    activity: u64,
    /// Counts the bytes received for incomplete responses; see [`Fetcher::flow_bytes`].
    flow_bytes: u64,
    connections: usize,
    pool: BodyPool,
    events: Vec<Event>,
    /// Scratch space for the response head being parsed and the request being sent.
    head: Head,
    request: Vec<u8>,
    /// The ids of the targets with an idle connection, the most recent last. Some may no longer be
    /// idle.
    idle: Vec<u32>,
}

/// The outcome of advancing a fetch once.
enum TurnOutcome {
    /// The fetch is waiting for a socket event.
    Wait,
    /// The fetch has more work and must be queued again.
    Again,
    /// The response has ended.
    Ended { keep_alive: bool },
}

impl Fetcher<Epoll> {
    /// Creates a fetcher with its own epoll instance.
    ///
    /// # Errors
    /// The epoll instance could not be created.
    pub fn new(limits: FetcherLimits) -> io::Result<Fetcher<Epoll>> {
        Ok(Fetcher::with_driver(Epoll::new()?, limits))
    }

    /// A descriptor that becomes readable when [`Fetcher::poll`] has new events.
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.driver.as_fd()
    }
}

impl<D: Driver> Fetcher<D> {
    /// Creates a fetcher on `driver`, which must have no open connections.
    pub fn with_driver(driver: D, limits: FetcherLimits) -> Fetcher<D> {
        Fetcher {
            driver,
            limits,
            entries: Vec::new(),
            ready: VecDeque::new(),
            ready_long: VecDeque::new(),
            polled_ns: 0,
            is_behind: false,
            waiting_for_slot: VecDeque::new(),
            slots_used: 0,
            handshake_limiter: HandshakeLimiter::default(),
            in_flight: 0,
            activity: 0,
            flow_bytes: 0,
            connections: 0,
            pool: BodyPool::new(limits),
            events: Vec::new(),
            head: Head::default(),
            request: Vec::new(),
            idle: Vec::new(),
        }
    }

    /// Starts fetching `request` from the first of `addresses` that accepts a connection. `id`
    /// indexes a table, so it should be small. The fetch may end within this call. The request is
    /// sent by the next [`Fetcher::poll`] or [`Fetcher::wait`] at the latest.
    ///
    /// # Panics
    /// If a fetch of `id` is already in flight.
    pub fn start<S: BodySink>(
        &mut self,
        id: u32,
        request: Arc<FetchRequest>,
        addresses: Arc<[SocketAddr]>,
        now: Now,
        sink: &mut S,
    ) {
        self.start_with(id, request, addresses, false, now, sink);
    }

    /// Handles socket events and advances fetches until about `poll_bytes_max` bytes have been
    /// processed, plus as many again for very long responses. Returns whether work is left.
    ///
    /// # Errors
    /// The driver's event queue failed, which is fatal for the shard.
    pub fn poll<S: BodySink>(&mut self, now: Now, sink: &mut S) -> io::Result<bool> {
        self.pool.budget = self.limits.poll_bytes_max;
        self.pool.trim(now.monotonic_ns);
        self.polled_ns = now.monotonic_ns;
        while self.pool.budget > 0
            && let Some(id) = self.ready_long.pop_front()
        {
            self.give_turn(id, now, sink);
        }
        self.pool.budget = self.limits.poll_bytes_max;
        loop {
            let mut events = std::mem::take(&mut self.events);
            events.clear();
            let result = self.driver.events(&mut events);
            for event in &events {
                self.handle_event(*event);
            }
            let full = events.len() == EVENTS_MAX || self.driver.has_more_events();
            self.events = events;
            result?;
            while self.pool.budget > 0
                && let Some((id, since_ns)) = self.ready.pop_front()
            {
                if let Some(exchange) = &mut self.entries[id as usize].exchange {
                    let since_ns = since_ns.max(exchange.started.monotonic_ns);
                    exchange.waited_ns += now.monotonic_ns.saturating_sub(since_ns);
                }
                self.give_turn(id, now, sink);
            }
            self.admit(now.monotonic_ns);
            self.is_behind = full || !self.ready.is_empty();
            if !self.is_behind || self.pool.budget == 0 {
                break;
            }
        }
        self.driver.flush()?;
        Ok(self.is_behind || !self.ready.is_empty() || !self.ready_long.is_empty())
    }

    /// Whether the last poll has left responses unread, other than very long ones.
    #[doc(hidden)]
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// How long the fetch of `id` has waited for other fetches, which is not its target's fault.
    #[doc(hidden)]
    pub fn waited_ns(&self, id: u32) -> u64 {
        let exchange = self
            .entries
            .get(id as usize)
            .and_then(|entry| entry.exchange.as_ref());
        exchange.map_or(0, |exchange| exchange.waited_ns)
    }

    /// Fails the fetch of `id` with a timeout error, if one is in flight.
    pub fn timeout<S: BodySink>(&mut self, id: u32, sink: &mut S) {
        let Some(entry) = self.entries.get_mut(id as usize) else {
            return;
        };
        let Some(exchange) = entry.exchange.take() else {
            return;
        };
        if exchange.stage == Stage::Connecting {
            // The next scrape starts with the address after the one that timed out.
            let next =
                (exchange.first_address + exchange.addresses_tried + 1) % exchange.addresses.len();
            entry.address = exchange.addresses[next].into();
        }
        let error = FetchError::Timeout(exchange.phase());
        self.fail(id, exchange, false, error, sink);
    }

    /// Closes a removed target's connection and cancels its fetch without calling the sink.
    pub fn forget(&mut self, id: u32) {
        let Some(entry) = self.entries.get_mut(id as usize) else {
            return;
        };
        entry.address = CompactAddress::None;
        match entry.exchange.take() {
            Some(exchange) => self.end(id, exchange, false),
            None => self.close(id),
        }
        self.entries[id as usize].channel = None;
    }

    /// Fetches in flight.
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// A counter that rises with each step of setting up a connection and with each partial
    /// response. After a rise, more work usually follows within a network round trip, so the caller
    /// should poll again soon.
    pub fn activity(&self) -> u64 {
        self.activity
    }

    /// Counts the bytes received for responses that are still incomplete. A fast rise means that a
    /// large response is arriving and its sender is waiting for buffer space.
    pub fn flow_bytes(&self) -> u64 {
        self.flow_bytes
    }

    /// Blocks until [`Fetcher::waker`] is used or `timeout` passes. Socket events only end the wait
    /// with `wake_on_readable`. May return early.
    ///
    /// # Errors
    /// The driver's wait failed, which is fatal for the shard.
    pub fn wait(&mut self, timeout: Option<Duration>, wake_on_readable: bool) -> io::Result<()> {
        self.driver.wait(timeout, wake_on_readable)
    }

    /// A handle with which any thread can end the current or next [`Fetcher::wait`].
    pub fn waker(&self) -> Arc<LoopWaker> {
        self.driver.waker()
    }

    /// The phase of the fetch of `id`, if one is in flight.
    pub fn phase(&self, id: u32) -> Option<Phase> {
        let exchange = self.entries.get(id as usize)?.exchange.as_ref()?;
        Some(exchange.phase())
    }

    /// Replaces `FetcherLimits::connections_max`, and closes idle connections beyond it.
    #[doc(hidden)]
    pub fn set_connections_max(&mut self, connections_max: usize) {
        self.limits.connections_max = connections_max;
        while self.connections > connections_max && self.close_an_idle_connection() {}
    }

    /// Connections open or being made, idle ones included.
    pub fn connections(&self) -> usize {
        self.connections
    }

    /// The fetcher's memory use. Cheap to compute.
    pub fn memory_use(&self) -> MemoryUse {
        let bodies = self.pool.memory_use();
        let queues =
            self.ready_long.capacity() + self.waiting_for_slot.capacity() + self.idle.capacity();
        MemoryUse {
            connections_bytes: self.entries.capacity() * size_of::<Entry<D::Connection>>()
                + self.in_flight * size_of::<Exchange>()
                + self.ready.capacity() * size_of::<(u32, u64)>()
                + queues * size_of::<u32>(),
            bodies_bytes: bodies.bodies_bytes,
            pooled_bytes: bodies.pooled_bytes + self.driver.memory_bytes(),
        }
    }

    #[cfg(test)]
    pub(super) fn driver_mut(&mut self) -> &mut D {
        &mut self.driver
    }

    /// Whether all per-fetch resources have been released.
    #[cfg(test)]
    pub(super) fn has_released_all(&self) -> bool {
        let bodies_bytes = self.pool.memory_use().bodies_bytes;
        (self.in_flight, self.slots_used, bodies_bytes) == (0, 0, 0)
    }

    fn handle_event(&mut self, event: Event) {
        let id = event.token as u32;
        let Some(entry) = self.entries.get_mut(id as usize) else {
            return;
        };
        if entry.generation != (event.token >> 32) as u32 {
            return;
        }
        let Some(connection) = &mut entry.connection else {
            return;
        };
        match &mut entry.exchange {
            Some(exchange) => {
                exchange.peer_closed |= event.closed;
                self.enqueue(id);
            }
            // The server closed an idle connection or sent unexpected bytes on it.
            None if event.closed || (event.readable && !self.driver.is_quiet(connection)) => {
                self.close(id);
            }
            None => {}
        }
    }

    fn enqueue(&mut self, id: u32) {
        let entry = &mut self.entries[id as usize];
        if std::mem::replace(&mut entry.is_queued, true) {
            return;
        }
        match &entry.exchange {
            Some(exchange) if exchange.work_bytes > LONG_FETCH_BYTES => {
                self.ready_long.push_back(id)
            }
            _ => self.ready.push_back((id, self.polled_ns)),
        }
    }

    /// Advances a fetch that was taken from a queue.
    fn give_turn<S: BodySink>(&mut self, id: u32, now: Now, sink: &mut S) {
        let entry = &mut self.entries[id as usize];
        entry.is_queued = false;
        if let Some(exchange) = entry.exchange.take() {
            self.pool.budget = self.pool.budget.saturating_sub(TURN_COST_BYTES);
            self.run(id, exchange, now, sink);
        }
    }

    /// Advances a fetch as far as possible. The caller has taken `exchange` out of the target's
    /// `Entry`.
    fn run<S: BodySink>(&mut self, id: u32, mut exchange: Box<Exchange>, now: Now, sink: &mut S) {
        loop {
            let wire_bytes = exchange.wire_bytes;
            let budget = self.pool.budget;
            let error = match self.advance(id, &mut exchange, sink) {
                Ok(TurnOutcome::Ended { keep_alive }) => match exchange.take_after_drain() {
                    None => {
                        let stats = exchange.stats(now);
                        self.note_success(id, &exchange);
                        self.end(id, exchange, keep_alive);
                        return sink.done(id, Ok(stats));
                    }
                    Some(AfterDrain::Fail(error)) => {
                        return self.fail(id, exchange, keep_alive, error, sink);
                    }
                    Some(AfterDrain::Redirect(hop)) => {
                        self.redirect(id, &mut exchange, hop, keep_alive, sink);
                        continue;
                    }
                },
                Ok(turn) => {
                    let has_received = exchange.wire_bytes > wire_bytes;
                    let is_connecting = exchange.stage == Stage::Connecting;
                    self.activity += u64::from(is_connecting || has_received);
                    self.flow_bytes += exchange.wire_bytes - wire_bytes;
                    exchange.work_bytes +=
                        TURN_COST_BYTES + budget.saturating_sub(self.pool.budget);
                    let pending_bytes = exchange.pending.len();
                    self.pool
                        .count_pending(&mut exchange.pending_accounted_bytes, pending_bytes);
                    self.entries[id as usize].exchange = Some(exchange);
                    if matches!(turn, TurnOutcome::Again) {
                        self.enqueue(id);
                    }
                    return;
                }
                Err(error) => error,
            };
            // A server may close a keep-alive connection just as the request is sent, so retry
            // once.
            if exchange.is_reused
                && !exchange.was_retried
                && !exchange.has_response()
                && is_connection_lost(&error)
            {
                self.close(id);
                exchange.expect_response(&mut self.pool);
                exchange.is_reused = false;
                exchange.was_retried = true;
                exchange.addresses_tried = 0;
                exchange.stage = Stage::Connecting;
                continue;
            }
            return self.fail(id, exchange, false, error, sink);
        }
    }

    /// Frees the resources of a finished fetch, and keeps or closes its connection.
    fn end(&mut self, id: u32, mut exchange: Box<Exchange>, keep_alive: bool) {
        exchange.release(&mut self.pool);
        self.release_slot(&mut exchange);
        self.handshake_limiter.release(id, &mut exchange.permit);
        self.in_flight -= 1;
        let entry = &mut self.entries[id as usize];
        if !keep_alive {
            self.close(id);
        } else if !std::mem::replace(&mut entry.is_listed_idle, true) {
            self.idle.push(id);
        }
    }

    fn release_slot(&mut self, exchange: &mut Exchange) {
        if !std::mem::take(&mut exchange.has_response_slot) {
            return;
        }
        self.slots_used -= 1;
        while let Some(id) = self.waiting_for_slot.pop_front() {
            let waits = self.entries[id as usize].exchange.as_mut();
            if let Some(next) = waits.filter(|next| next.queued_for_slot) {
                next.queued_for_slot = false;
                self.enqueue(id);
                return;
            }
        }
    }

    fn close(&mut self, id: u32) {
        let entry = &mut self.entries[id as usize];
        if let Some(mut connection) = entry.connection.take() {
            let alerts = entry.channel.as_deref_mut().map(Channel::close);
            if let Some(alerts) = alerts.filter(|alerts| !alerts.is_empty()) {
                // The TLS close alerts only matter for the server's log, so a failure to send them
                // is ignored.
                let _ = self.driver.send(&mut connection, &alerts);
            }
            self.connections -= 1;
            self.driver.close(connection);
        }
    }
}

#[doc(hidden)]
impl<D: Driver> Fetcher<D> {
    /// Like [`Fetcher::start`]. If the addresses `are_expired`, they may be empty, and only decide
    /// whether an open connection is reused. Before it opens one, the fetch then calls
    /// [`BodySink::need_current_addresses`].
    pub fn start_with<S: BodySink>(
        &mut self,
        id: u32,
        request: Arc<FetchRequest>,
        addresses: Arc<[SocketAddr]>,
        are_expired: bool,
        now: Now,
        sink: &mut S,
    ) {
        let index = id as usize;
        if index >= self.entries.len() {
            self.entries.resize_with(index + 1, || Entry {
                connection: None,
                channel: None,
                generation: 0,
                is_queued: false,
                is_listed_idle: false,
                address: CompactAddress::None,
                exchange: None,
            });
        }
        let entry = &mut self.entries[index];
        assert!(
            entry.exchange.is_none(),
            "BUG: a fetch for this target is already in flight"
        );
        self.in_flight += 1;
        if addresses.is_empty() && !are_expired {
            self.in_flight -= 1;
            let host = request.host().to_owned();
            let reason = "no such host".to_owned();
            return sink.done(id, Err(FetchError::Resolve { host, reason }));
        }
        let known = |address: SocketAddr| {
            let position = addresses.iter().position(|a| *a == address);
            position.filter(|_| request.allows(address.ip()))
        };
        let first_address = entry.address.get().and_then(known);
        let is_same_route = entry.channel.as_deref().and_then(Channel::route) == request.route();
        let mut exchange = Box::new(Exchange::new(request, addresses, now));
        exchange.first_address = first_address.unwrap_or(0);
        exchange.are_addresses_expired = are_expired;
        if first_address.is_some() && entry.connection.is_some() && is_same_route {
            exchange.is_reused = true;
            exchange.stage = Stage::Sending(0);
        } else {
            self.close(id);
        }
        self.run(id, exchange, now, sink);
    }

    /// Submits the queued socket operations, for a caller that sleeps elsewhere.
    ///
    /// # Errors
    /// The driver's event queue failed, which is fatal for the shard.
    pub fn flush(&mut self) -> io::Result<()> {
        self.driver.flush()
    }
}

/// Whether the error suggests that the server had closed the connection, or no longer answered its
/// keep-alive probes.
fn is_connection_lost(error: &FetchError) -> bool {
    match error {
        FetchError::Connection { errno, .. } => matches!(
            *errno,
            libc::ECONNRESET | libc::EPIPE | libc::ECONNABORTED | libc::ETIMEDOUT
        ),
        FetchError::Response { error, .. } => *error == ResponseError::NoResponse,
        _ => false,
    }
}
