//! Accepts connections and serves their requests through a handler, on one thread with epoll.
//!
//! Idle connections hold no buffer. Waking the thread costs more than handling a small request, so
//! under load the loop sleeps between polls (`Settings::coalesce`) and handles requests in batches.
//! Arrival times stay exact because the kernel records them.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio_rustls::rustls::ServerConfig;

use super::connection::{Connection, Sent, State};
pub(crate) use super::connection::{Delivery, Reply};
use super::request::{Parsed, Request, parse};
use super::stream::Stream;
use crate::error::Error;
use crate::sys::{self, Epoll, Event, HUNG_UP, Interest, READABLE, WRITABLE};

/// What a server does with its requests.
pub(crate) trait Handler {
    /// Responds to one request.
    fn respond(&mut self, request: &Request<'_>) -> Reply;
    /// Called when the reply with this token has been written completely.
    fn completed(&mut self, token: u64);
}

/// The limits and timing of one server.
#[derive(Clone)]
pub(crate) struct Settings {
    /// The TLS configuration, used for clients that begin with a handshake.
    pub(crate) tls: Option<Arc<ServerConfig>>,
    pub(crate) body_bytes_max: usize,
    /// The pause between polls under load, which batches requests. It applies while the mean time
    /// between events is shorter than the pause. 0 turns it off.
    pub(crate) coalesce: Duration,
}

/// Epoll tokens below this value are listeners, and the rest are connections.
const LISTENERS_MAX: u64 = 1 << 16;
const POLL_MS: i32 = 50;
const READ_BYTES: usize = 256 * 1024;

/// Wall clock in ns since the Unix epoch.
pub(crate) fn wall_ns() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_nanos() as u64)
}

/// Serves until `stop()` returns true. It is polled at least every 50 ms.
///
/// # Errors
/// Only when epoll itself fails; a failing connection is closed.
pub(crate) fn serve<H: Handler>(
    listeners: Vec<TcpListener>,
    handler: &mut H,
    settings: Settings,
    stop: &dyn Fn() -> bool,
) -> Result<(), Error> {
    let epoll = Epoll::new().map_err(Error::io("create an epoll instance"))?;
    for (index, listener) in listeners.iter().enumerate() {
        listener
            .set_nonblocking(true)
            .map_err(Error::io("make a listener non-blocking"))?;
        // Ignore failure: without kernel timestamps, the time of the read serves as the arrival
        // time and is merely less precise.
        let _ = sys::stamp_arrivals(listener);
        epoll
            .add(listener, READABLE, index as u64)
            .map_err(Error::io("watch a listener"))?;
    }
    let mut server = Server {
        epoll,
        listeners,
        handler,
        settings,
        connections: Vec::new(),
        free: Vec::new(),
        generation: 0,
        timers: BinaryHeap::new(),
        scratch: vec![0; READ_BYTES],
        accept_failed: false,
    };
    server.run(stop)
}

struct Server<'h, H> {
    epoll: Epoll,
    listeners: Vec<TcpListener>,
    handler: &'h mut H,
    settings: Settings,
    connections: Vec<Option<Connection>>,
    free: Vec<usize>,
    generation: u32,
    /// Deadlines, each with its connection's index in the table and the generation number that
    /// detects reuse of that index.
    timers: BinaryHeap<Reverse<(Instant, usize, u32)>>,
    scratch: Vec<u8>,
    /// Whether a failure to accept has been logged.
    accept_failed: bool,
}

impl<H: Handler> Server<'_, H> {
    fn run(&mut self, stop: &dyn Fn() -> bool) -> Result<(), Error> {
        let mut events = vec![Event::empty(); 1024];
        // Mean time between events, as an exponential moving average over about 20 events.
        let mut gap = Duration::from_secs(1);
        let mut last = Instant::now();
        while !stop() {
            if gap < self.settings.coalesce {
                std::thread::sleep(self.settings.coalesce);
            }
            let count = self
                .epoll
                .wait(&mut events, self.timeout_ms())
                .map_err(Error::io("wait for sockets"))?;
            for event in &events[..count] {
                let ready = event.events();
                let token = event.data();
                if token < LISTENERS_MAX {
                    self.accept(token as usize);
                } else {
                    self.ready((token - LISTENERS_MAX) as usize, ready);
                }
            }
            self.fire_timers();
            let now = Instant::now();
            if count > 0 {
                gap = (gap * 19 + (now - last) / count as u32) / 20;
                last = now;
            } else if now - last > gap {
                gap = (gap * 19 + (now - last)) / 20;
            }
        }
        Ok(())
    }

    fn timeout_ms(&self) -> i32 {
        let Some(Reverse((at, ..))) = self.timers.peek() else {
            return POLL_MS;
        };
        let wait = at.saturating_duration_since(Instant::now());
        (wait.as_micros().div_ceil(1000) as i32).min(POLL_MS)
    }

    fn fire_timers(&mut self) {
        while let Some(Reverse((at, slot, generation))) = self.timers.peek().copied() {
            if at > Instant::now() {
                return;
            }
            self.timers.pop();
            let Some(connection) = self.connections[slot].as_mut() else {
                continue;
            };
            if connection.generation != generation {
                continue;
            }
            match std::mem::replace(&mut connection.state, State::Reading) {
                State::Held(reply, sent) => self.send(slot, reply, sent),
                other => connection.state = other,
            }
        }
    }

    fn accept(&mut self, listener: usize) {
        loop {
            let stream = match self.listeners[listener].accept() {
                Ok((stream, _)) => stream,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => {
                    if !self.accept_failed {
                        self.accept_failed = true;
                        tracing::error!(%error, "cannot accept a connection; it stays in the backlog");
                    }
                    // The listener is level-triggered, so without a pause the loop would spin until
                    // a file descriptor is free.
                    std::thread::sleep(Duration::from_millis(10));
                    return;
                }
            };
            if stream.set_nonblocking(true).is_err() {
                continue;
            }
            let _ = stream.set_nodelay(true);
            let slot = self.free.pop().unwrap_or_else(|| {
                self.connections.push(None);
                self.connections.len() - 1
            });
            if self
                .epoll
                .add(&stream, READABLE, slot as u64 + LISTENERS_MAX)
                .is_err()
            {
                self.free.push(slot);
                continue;
            }
            self.generation = self.generation.wrapping_add(1);
            self.connections[slot] = Some(Connection {
                stream: Stream::new(stream, self.settings.tls.clone()),
                input: Vec::new(),
                wanted: 0,
                state: State::Reading,
                interest: READABLE,
                generation: self.generation,
            });
        }
    }

    fn close(&mut self, slot: usize) {
        if let Some(connection) = self.connections[slot].take() {
            // Deregister the socket, so that its late events do not reach the next connection at
            // this table index.
            let _ = self.epoll.remove(&connection.stream.socket);
            self.free.push(slot);
        }
    }

    fn ready(&mut self, slot: usize, ready: Interest) {
        let Some(connection) = self.connections.get_mut(slot).and_then(Option::as_mut) else {
            return;
        };
        match std::mem::replace(&mut connection.state, State::Reading) {
            State::Reading => self.read(slot),
            State::Writing(reply, sent) => self.send(slot, reply, sent),
            // The client gave up waiting for the delayed reply, so the reply must not count as
            // completed.
            State::Held(..) if ready.intersects(HUNG_UP) => self.close(slot),
            held => connection.state = held,
        }
    }

    fn read(&mut self, slot: usize) {
        loop {
            let Some(connection) = self.connections[slot].as_mut() else {
                return;
            };
            let (length, stamp) = match connection.stream.receive(&mut self.scratch) {
                Ok((0, _)) => return self.close(slot),
                Ok(received) => received,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(_) => return self.close(slot),
            };
            let arrival_ns = stamp.unwrap_or_else(wall_ns);
            let whole = length < self.scratch.len();
            if connection.input.is_empty() {
                // In the usual case one read yields one whole request, which is parsed in the
                // scratch buffer without copying.
                let scratch = std::mem::take(&mut self.scratch);
                self.respond(slot, &scratch[..length], arrival_ns);
                self.scratch = scratch;
            } else {
                connection.input.extend_from_slice(&self.scratch[..length]);
                if connection.input.len() >= connection.wanted {
                    let input = std::mem::take(&mut connection.input);
                    self.respond(slot, &input, arrival_ns);
                }
            }
            let reading = matches!(
                self.connections[slot]
                    .as_ref()
                    .map(|connection| &connection.state),
                Some(State::Reading)
            );
            if whole || !reading {
                return;
            }
        }
    }

    /// Responds to the first request in `bytes` and buffers the bytes that follow it.
    fn respond(&mut self, slot: usize, bytes: &[u8], arrival_ns: u64) {
        let mut reply;
        let rest = match parse(bytes, self.settings.body_bytes_max, arrival_ns) {
            Parsed::Complete(request, used) => {
                let close = request.headers.close;
                reply = self.handler.respond(&request);
                reply.close |= close;
                &bytes[used..]
            }
            Parsed::Partial(wanted) => {
                let Some(connection) = self.connections[slot].as_mut() else {
                    return;
                };
                connection.wanted = wanted;
                connection.input.reserve_exact(wanted.max(bytes.len()));
                connection.input.extend_from_slice(bytes);
                return;
            }
            Parsed::Bad(status) => {
                reply = Reply::new(status, "text/plain", status.as_bytes());
                reply.close = true;
                &[]
            }
        };
        let Some(connection) = self.connections[slot].as_mut() else {
            return;
        };
        connection.wanted = 0;
        if !rest.is_empty() {
            connection.input = rest.to_vec();
        }
        match reply.delivery {
            Delivery::Late(pause) => self.hold(slot, reply, 0, Instant::now() + pause),
            _ => self.send(slot, reply, 0),
        }
    }

    fn hold(&mut self, slot: usize, reply: Reply, sent: usize, until: Instant) {
        let Some(connection) = self.connections[slot].as_mut() else {
            return;
        };
        connection.state = State::Held(reply, sent);
        self.timers
            .push(Reverse((until, slot, connection.generation)));
        self.set_interest(slot, HUNG_UP);
    }

    fn set_interest(&mut self, slot: usize, interest: Interest) {
        let Some(connection) = self.connections[slot].as_mut() else {
            return;
        };
        if connection.interest == interest {
            return;
        }
        connection.interest = interest;
        let token = slot as u64 + LISTENERS_MAX;
        if self
            .epoll
            .change(&connection.stream.socket, interest, token)
            .is_err()
        {
            self.close(slot);
        }
    }

    fn send(&mut self, slot: usize, reply: Reply, sent: usize) {
        let Some(connection) = self.connections[slot].as_mut() else {
            return;
        };
        match connection.send(&reply, sent) {
            Sent::Part(sent) => {
                connection.state = State::Writing(reply, sent);
                self.set_interest(slot, WRITABLE);
            }
            Sent::Pause(sent, until) => self.hold(slot, reply, sent, until),
            Sent::Over => self.close(slot),
            Sent::Whole => {
                self.handler.completed(reply.token);
                if reply.close {
                    return self.close(slot);
                }
                self.set_interest(slot, READABLE);
                self.respond_to_pipelined(slot);
            }
        }
    }

    /// Handles a pipelined request, if one is buffered.
    fn respond_to_pipelined(&mut self, slot: usize) {
        let Some(connection) = self.connections[slot].as_mut() else {
            return;
        };
        connection.state = State::Reading;
        if !connection.input.is_empty() {
            let input = std::mem::take(&mut connection.input);
            self.respond(slot, &input, wall_ns());
        }
    }
}
