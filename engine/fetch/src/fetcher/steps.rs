//! Runs the steps of a fetch without blocking: connect, send, receive and follow a redirect.

use super::http2::send_replies;
use super::{Fetcher, TurnOutcome};
use crate::channel::Channel;
use crate::driver::{Driver, OpenError};
use crate::error::FetchError;
use crate::exchange::{Exchange, Flow, Stage};
use crate::redirect::{Authority, Hop};
use crate::tls::Input;
use crate::{BodySink, advice};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

impl<D: Driver> Fetcher<D> {
    /// Runs the steps of a fetch until it has to wait or has ended.
    pub(super) fn advance<S: BodySink>(
        &mut self,
        id: u32,
        exchange: &mut Exchange,
        sink: &mut S,
    ) -> Result<TurnOutcome, FetchError> {
        loop {
            match exchange.stage {
                Stage::Resolving => return Ok(TurnOutcome::Wait),
                Stage::Connecting if self.entries[id as usize].connection.is_none() => {
                    if exchange.are_addresses_expired {
                        exchange.stage = Stage::Resolving;
                        sink.need_current_addresses(id);
                    } else {
                        self.connect(id, exchange)?;
                    }
                    return Ok(TurnOutcome::Wait);
                }
                Stage::Receiving => return self.receive(id, exchange, sink),
                _ if exchange.request.route().is_some() => {
                    if let Some(turn) = self.send_layered(id, exchange)? {
                        return Ok(turn);
                    }
                }
                _ => {
                    if !self.send(id, exchange)? {
                        return Ok(TurnOutcome::Wait);
                    }
                }
            }
        }
    }

    /// Starts connecting to the next address, skipping addresses that fail immediately.
    fn connect(&mut self, id: u32, exchange: &mut Exchange) -> Result<(), FetchError> {
        while let Some(address) = exchange.address() {
            if !exchange.request.allows(address.ip()) {
                let error = FetchError::Network { address };
                exchange.connect_error.get_or_insert(error);
                exchange.addresses_tried += 1;
                continue;
            }
            let entry = &mut self.entries[id as usize];
            entry.generation = entry.generation.wrapping_add(1);
            entry.address = address.into();
            let token = u64::from(entry.generation) << 32 | u64::from(id);
            if self.connections >= self.limits.connections_max && !self.close_an_idle_connection() {
                exchange
                    .connect_error
                    .get_or_insert(FetchError::ConnectionsMax(self.connections));
                break;
            }
            let connect = |driver: &mut D| match exchange.request.unix_socket() {
                Some(path) => driver.connect_unix(token, path),
                None => driver.connect(token, address),
            };
            let mut result = connect(&mut self.driver);
            if let Err(OpenError::Socket(libc::EMFILE | libc::ENFILE)) = result
                && self.close_an_idle_connection()
            {
                result = connect(&mut self.driver);
            }
            let error = match result {
                Ok(connection) => {
                    self.entries[id as usize].connection = Some(connection);
                    self.connections += 1;
                    return Ok(());
                }
                Err(OpenError::Socket(errno)) => FetchError::Socket { address, errno },
                Err(OpenError::Connect(errno)) => FetchError::Connect { address, errno },
            };
            exchange.connect_error.get_or_insert(error);
            exchange.addresses_tried += 1;
        }
        let error = exchange.connect_error.take();
        Err(error.expect("BUG: there was no address to connect to"))
    }

    /// Sends the rest of the request. Returns false if the socket would block.
    fn send(&mut self, id: u32, exchange: &mut Exchange) -> Result<bool, FetchError> {
        let entry = &mut self.entries[id as usize];
        let Some(connection) = &mut entry.connection else {
            exchange.stage = Stage::Connecting;
            return Ok(true);
        };
        let mut sent = match exchange.stage {
            Stage::Sending(sent) => sent,
            _ => 0,
        };
        exchange.request.write(&mut self.request);
        while sent < self.request.len() {
            match self.driver.send(connection, &self.request[sent..]) {
                Ok(bytes) => {
                    sent += bytes;
                    exchange.stage = Stage::Sending(sent);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return self.send_failed(id, exchange, &error).map(|()| true),
            }
        }
        exchange.stage = Stage::Receiving;
        Ok(true)
    }

    /// Handles a failed send. `Ok` means that the connect failed and the next address should be
    /// tried.
    pub(super) fn send_failed(
        &mut self,
        id: u32,
        exchange: &mut Exchange,
        error: &io::Error,
    ) -> Result<(), FetchError> {
        let address = self.entries[id as usize].address.get();
        if exchange.stage != Stage::Connecting {
            return Err(connection_error(address, error, exchange));
        }
        let address = exchange.address().or(address);
        let address = address.expect("BUG: the connection has no peer address");
        let errno = errno(error);
        let error = FetchError::Connect { address, errno };
        exchange.connect_error.get_or_insert(error);
        exchange.addresses_tried += 1;
        exchange.peer_closed = false;
        exchange.is_request_queued = false;
        self.handshake_limiter.release(id, &mut exchange.permit);
        self.close(id);
        Ok(())
    }

    /// Fails a fetch, adding troubleshooting advice to the error, unless HTTP/2 is yet to be tried.
    pub(super) fn fail<S: BodySink>(
        &mut self,
        id: u32,
        exchange: Box<Exchange>,
        keep_alive: bool,
        error: FetchError,
        sink: &mut S,
    ) {
        if self.may_need_http2(id, &exchange, keep_alive, &error) {
            return self.start_again(id, exchange);
        }
        let error = advice::explain(error, &exchange.request, !keep_alive);
        let is_http1 = self.drop_offer(id);
        self.end(id, exchange, keep_alive && is_http1);
        sink.done(id, Err(error));
    }

    /// Reads and processes the bytes that have arrived.
    fn receive<S: BodySink>(
        &mut self,
        id: u32,
        exchange: &mut Exchange,
        sink: &mut S,
    ) -> Result<TurnOutcome, FetchError> {
        if !exchange.has_response_slot {
            if self.slots_used >= self.limits.responses_max {
                if !exchange.queued_for_slot {
                    exchange.queued_for_slot = true;
                    self.waiting_for_slot.push_back(id);
                }
                return Ok(TurnOutcome::Wait);
            }
            exchange.has_response_slot = true;
            exchange.queued_for_slot = false;
            self.slots_used += 1;
        }
        loop {
            let entry = &mut self.entries[id as usize];
            let Some(connection) = &mut entry.connection else {
                return Ok(TurnOutcome::Wait);
            };
            let mut channel = entry
                .channel
                .as_deref_mut()
                .filter(|channel| channel.is_ready());
            if let Some(channel) = &mut channel {
                send_replies(&mut self.driver, connection, channel)?;
            }
            let mut input = Input {
                borrowed: &mut [],
                range: 0..exchange.pending.len(),
                owned: std::mem::take(&mut exchange.pending),
            };
            let mut drained = false;
            if input.range.is_empty() && !exchange.is_finishing {
                if !channel.as_deref().is_some_and(Channel::is_closed) {
                    let received = match self.driver.receive(connection) {
                        Ok(received) => received,
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                        Err(error) => {
                            return Err(connection_error(entry.address.get(), &error, exchange));
                        }
                    };
                    input.borrowed = received.buffer;
                    input.range = received.start..received.end;
                    if !input.range.is_empty() {
                        exchange.note_received(input.range.len(), received.arrival_unix_ns);
                    }
                    drained = received.drained && !exchange.peer_closed;
                }
                if input.range.is_empty() {
                    channel.as_deref().map_or(Ok(()), Channel::check_end)?;
                    return Ok(match exchange.closed(id, &mut self.pool, sink)? {
                        Flow::Ended { keep_alive } => TurnOutcome::Ended { keep_alive },
                        _ => TurnOutcome::Again,
                    });
                }
                if let Some(channel) = &mut channel {
                    channel.decrypt(&mut input, exchange.started.monotonic_ns, &mut self.pool)?;
                    // Replies of HTTP/2 are sent by the next round of this loop.
                    drained &= !channel.is_closed() && channel.output.is_empty();
                }
            }
            let pool = &mut self.pool;
            let head = &mut self.head;
            let range = input.range.clone();
            match exchange.receive(id, input.buffer(), range.clone(), pool, head, sink)? {
                Flow::Ended { keep_alive } => {
                    self.pool.return_buffer(input.owned);
                    let keep_alive = keep_alive
                        && channel.is_none_or(|channel| {
                            send_replies(&mut self.driver, connection, channel).is_ok()
                                && channel.is_reusable()
                        });
                    return Ok(TurnOutcome::Ended { keep_alive });
                }
                Flow::Finishing => {
                    self.pool.return_buffer(input.owned);
                    return Ok(TurnOutcome::Again);
                }
                Flow::Paused(from) if input.owned.is_empty() => {
                    exchange.pending = self.pool.take_buffer();
                    exchange
                        .pending
                        .extend_from_slice(&input.borrowed[from..range.end]);
                    return Ok(TurnOutcome::Again);
                }
                Flow::Paused(from) => {
                    exchange.pending = input.owned;
                    exchange.pending.truncate(range.end);
                    exchange.pending.drain(..from);
                    return Ok(TurnOutcome::Again);
                }
                Flow::NeedMore => self.pool.return_buffer(input.owned),
            }
            if drained {
                break;
            }
            if self.pool.budget == 0 {
                return Ok(TurnOutcome::Again);
            }
        }
        let channel = self.entries[id as usize].channel.as_deref();
        if !exchange.has_response() && channel.is_none_or(Channel::is_reusable) {
            // A fetch that holds no buffers need not count against the limit on concurrently read
            // responses.
            self.release_slot(exchange);
        }
        Ok(TurnOutcome::Wait)
    }

    /// Prepares `exchange` for the request to which a redirect leads.
    pub(super) fn redirect<S: BodySink>(
        &mut self,
        id: u32,
        exchange: &mut Exchange,
        hop: Hop,
        keep_alive: bool,
        sink: &mut S,
    ) {
        exchange.expect_response(&mut self.pool);
        self.release_slot(exchange);
        let is_same_route = exchange.request.route() == hop.request.route();
        exchange.request = hop.request;
        exchange.requests += 1;
        exchange.was_retried = false;
        exchange.is_reused = keep_alive && hop.authority == Authority::Same && is_same_route;
        if exchange.is_reused {
            exchange.stage = Stage::Sending(0);
            return;
        }
        self.close(id);
        exchange.stage = Stage::Connecting;
        match hop.authority {
            Authority::Same => exchange.addresses_tried = 0,
            Authority::Address(address) => set_addresses(exchange, Arc::new([address])),
            Authority::Name(name, port) => {
                exchange.stage = Stage::Resolving;
                sink.need_address(id, &name, port);
            }
        }
    }

    /// Frees a descriptor by closing the most recently used idle connection. Targets are scraped
    /// round-robin, so that connection is the last to be needed again.
    pub(super) fn close_an_idle_connection(&mut self) -> bool {
        while let Some(id) = self.idle.pop() {
            let entry = &mut self.entries[id as usize];
            entry.is_listed_idle = false;
            if entry.exchange.is_none() && entry.connection.is_some() {
                self.close(id);
                return true;
            }
        }
        false
    }
}

pub(super) fn set_addresses(exchange: &mut Exchange, addresses: Arc<[SocketAddr]>) {
    exchange.addresses = addresses;
    exchange.are_addresses_expired = false;
    exchange.first_address = 0;
    exchange.addresses_tried = 0;
    exchange.connect_error = None;
    exchange.stage = Stage::Connecting;
}

pub(super) fn connection_error(
    address: Option<SocketAddr>,
    error: &io::Error,
    exchange: &Exchange,
) -> FetchError {
    FetchError::Connection {
        address: address.expect("BUG: the connection has no peer address"),
        errno: errno(error),
        phase: exchange.phase(),
    }
}

fn errno(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(libc::EIO)
}
