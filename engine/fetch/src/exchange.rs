//! The state of one fetch: consumes response bytes, passes the body to the `BodySink` and tells the
//! caller what to do next.
//!
//! It does not touch sockets.

use super::admission::HandshakePermit;
use super::body::Body;
use super::content_type;
use super::error::{FetchError, Phase};
use super::pool::BodyPool;
use super::redirect::{self, Hop};
use super::request::FetchRequest;
use super::response::{Encoding, Framing, Head, ResponseError, ResponseReader, Step};
use super::{BodySink, FetchStats, Now};
use ringscrape_client::explain::tls_complaint;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

/// A discarded body is read up to this size so that its connection can be reused.
const DRAIN_BYTES_MAX: usize = 64 * 1024;

/// What a fetch is currently waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Resolving,
    Connecting,
    /// A handshake with a proxy or a TLS server is running.
    Handshaking(Phase),
    /// The request is being sent. Holds the number of bytes sent so far.
    Sending(usize),
    Receiving,
}

/// The result of processing received bytes.
#[derive(Debug)]
pub(super) enum Flow {
    /// All bytes were consumed and the response is not complete yet.
    NeedMore,
    /// The byte budget of this `Fetcher::poll` call ran out. Bytes from this offset on are
    /// unprocessed.
    Paused(usize),
    /// The whole response has arrived, but the byte budget of this `Fetcher::poll` call ran out
    /// while decompressing it.
    Finishing,
    /// The response is complete. `keep_alive` says whether the connection can be reused.
    Ended { keep_alive: bool },
}

/// Where the body of the current response goes.
#[derive(Debug)]
enum Destination {
    /// The response head has not arrived yet.
    Unknown,
    Sink(Body),
    /// The body is read and discarded so that the connection can be reused. `then` is the next
    /// action.
    Drain {
        left: usize,
        then: AfterDrain,
    },
}

impl Destination {
    /// Whether the response fails the fetch, whatever its body is.
    fn is_error(&self) -> bool {
        match self {
            Self::Unknown => false,
            Self::Sink(body) => !body.has_format(),
            Self::Drain { then, .. } => matches!(then, AfterDrain::Fail(_)),
        }
    }
}

/// The action to take once a discarded body has been read.
#[derive(Debug)]
pub(super) enum AfterDrain {
    Fail(FetchError),
    Redirect(Hop),
}

/// The state of one fetch, including its redirects.
#[derive(Debug)]
pub(super) struct Exchange {
    pub(super) request: Arc<FetchRequest>,
    pub(super) addresses: Arc<[SocketAddr]>,
    /// Whether `addresses` must be looked up again before a connection is opened.
    pub(super) are_addresses_expired: bool,
    /// The index in `addresses` of the address that is tried first. `tried` counts how many
    /// addresses this fetch has moved on from there.
    pub(super) first_address: usize,
    pub(super) addresses_tried: usize,
    /// The error from connecting to the first address.
    pub(super) connect_error: Option<FetchError>,
    pub(super) stage: Stage,
    /// The connection has served a request before.
    pub(super) is_reused: bool,
    /// The request has already been retried once after a lost connection.
    pub(super) was_retried: bool,
    /// The peer was seen to close its side.
    pub(super) peer_closed: bool,
    /// Whether this fetch counts against the limit on responses that are read concurrently
    /// (`FetcherLimits::responses_max`).
    pub(super) has_response_slot: bool,
    pub(super) queued_for_slot: bool,
    /// Requests made, redirects included.
    pub(super) requests: u8,
    /// Received bytes that are not yet processed.
    pub(super) pending: Vec<u8>,
    /// How many of this fetch's unprocessed bytes are currently counted in the `BodyPool`'s total
    /// for all fetches.
    pub(super) pending_accounted_bytes: usize,
    /// Whether the whole response has arrived and only inflating it remains (`Flow::Finishing`).
    pub(super) is_finishing: bool,
    pub(super) permit: HandshakePermit,
    /// Whether the request has been queued in the connection's TLS and proxy layers (`Channel`).
    pub(super) is_request_queued: bool,
    pub(super) started: Now,
    last_arrival_unix_ns: Option<i64>,
    /// Bytes received, including response headers and redirects.
    pub(super) wire_bytes: u64,
    /// How much of the budgets of `Fetcher::poll` this fetch has used.
    pub(super) work_bytes: usize,
    /// How long this fetch was ready to make progress but waited for other fetches.
    pub(super) waited_ns: u64,
    reader: ResponseReader,
    keep_alive: bool,
    status: u16,
    destination: Destination,
}

impl Exchange {
    pub(super) fn new(
        request: Arc<FetchRequest>,
        addresses: Arc<[SocketAddr]>,
        started: Now,
    ) -> Exchange {
        Exchange {
            request,
            addresses,
            are_addresses_expired: false,
            first_address: 0,
            addresses_tried: 0,
            connect_error: None,
            stage: Stage::Connecting,
            is_reused: false,
            was_retried: false,
            peer_closed: false,
            has_response_slot: false,
            queued_for_slot: false,
            requests: 1,
            pending: Vec::new(),
            pending_accounted_bytes: 0,
            is_finishing: false,
            permit: HandshakePermit::None,
            is_request_queued: false,
            started,
            last_arrival_unix_ns: None,
            wire_bytes: 0,
            work_bytes: 0,
            waited_ns: 0,
            reader: ResponseReader::default(),
            keep_alive: false,
            status: 0,
            destination: Destination::Unknown,
        }
    }

    /// The address in use or to be tried next, or `None` if all have been tried.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        let len = self.addresses.len();
        (self.addresses_tried < len)
            .then(|| self.addresses[(self.first_address + self.addresses_tried) % len])
    }

    /// Whether any byte of the current response has arrived.
    pub(super) fn has_response(&self) -> bool {
        self.reader.has_started()
    }

    /// The phase to name in an error.
    pub(super) fn phase(&self) -> Phase {
        match (self.stage, &self.destination) {
            (Stage::Resolving, _) => Phase::Resolve,
            _ if self.permit == HandshakePermit::Waiting => Phase::HandshakeQueue,
            (Stage::Handshaking(phase), _) => phase,
            (Stage::Connecting, _) => match self.address().or(self.addresses.last().copied()) {
                Some(address) => Phase::Connect(address),
                None => Phase::Resolve,
            },
            (Stage::Sending(_), _) => Phase::Send,
            _ if self.queued_for_slot => Phase::Queue,
            (_, Destination::Sink(body)) => Phase::Body {
                body_bytes: body.bytes_so_far(),
            },
            (_, Destination::Drain { .. }) => Phase::Body { body_bytes: 0 },
            _ if self.has_response() => Phase::Head,
            _ => Phase::Wait,
        }
    }

    /// Processes `buffer[received]`, which must hold all unprocessed bytes.
    pub(super) fn receive<S: BodySink>(
        &mut self,
        id: u32,
        buffer: &mut [u8],
        received: Range<usize>,
        pool: &mut BodyPool,
        head: &mut Head,
        sink: &mut S,
    ) -> Result<Flow, FetchError> {
        let mut start = received.start;
        let end = received.end;
        let mut rest = 0..0;
        loop {
            let step = match self.reader.step(&buffer[..end], &mut start, head) {
                Ok(step) => step,
                Err(error) => return Err(self.response_error(error)),
            };
            if let Step::Body(range) = &step
                && self.destination.is_error()
            {
                sink.error_body(id, &buffer[range.clone()]);
            }
            match step {
                Step::Head => self.begin_body(id, head, pool, sink)?,
                Step::Body(range) => match &mut self.destination {
                    Destination::Sink(body) => {
                        let from = range.start;
                        let len = range.len();
                        let used = body.feed(id, buffer, range, &mut rest, pool, sink)?;
                        if used < len {
                            self.reader.unread(len - used);
                            body.save_unconsumed(buffer, rest, pool)?;
                            return Ok(Flow::Paused(from + used));
                        }
                    }
                    Destination::Drain {
                        then: AfterDrain::Fail(error),
                        ..
                    } if let Some(advice) = tls_complaint(
                        self.status,
                        &String::from_utf8_lossy(&buffer[range.clone()]),
                    ) =>
                    {
                        return Err(error.clone().advise(advice));
                    }
                    Destination::Drain { left, .. } if *left < range.len() => {
                        return Ok(Flow::Ended { keep_alive: false });
                    }
                    Destination::Drain { left, .. } => *left -= range.len(),
                    Destination::Unknown => {}
                },
                Step::NeedMore => {
                    if let Destination::Sink(body) = &mut self.destination {
                        body.save_unconsumed(buffer, rest, pool)?;
                    }
                    return Ok(Flow::NeedMore);
                }
                Step::End => {
                    // Extra bytes after the response make the connection unusable.
                    self.keep_alive &= start == end;
                    return self.finish(id, buffer, rest, pool, sink);
                }
            }
        }
    }

    /// Handles EOF after all received bytes.
    pub(super) fn closed<S: BodySink>(
        &mut self,
        id: u32,
        pool: &mut BodyPool,
        sink: &mut S,
    ) -> Result<Flow, FetchError> {
        self.peer_closed = true;
        match self.reader.closed() {
            Ok(()) => {}
            // A truncated body does not matter when only the status is used.
            Err(ResponseError::BodyTruncated)
                if matches!(self.destination, Destination::Drain { .. }) => {}
            Err(error) => return Err(self.response_error(error)),
        }
        self.finish(id, &[], 0..0, pool, sink)
    }

    /// Ends a complete response. `buffer[rest]` is the last part of its body.
    fn finish<S: BodySink>(
        &mut self,
        id: u32,
        buffer: &[u8],
        rest: Range<usize>,
        pool: &mut BodyPool,
        sink: &mut S,
    ) -> Result<Flow, FetchError> {
        if let Destination::Sink(body) = &mut self.destination
            && !body.finish(id, buffer, rest, pool, sink)?
        {
            self.is_finishing = true;
            return Ok(Flow::Finishing);
        }
        let keep_alive = self.keep_alive && !self.peer_closed;
        Ok(Flow::Ended { keep_alive })
    }

    pub(super) fn note_received(&mut self, bytes: usize, arrival_unix_ns: Option<i64>) {
        self.wire_bytes += bytes as u64;
        self.last_arrival_unix_ns = arrival_unix_ns;
    }

    /// Removes and returns the action to take after a discarded body has been read. Returns `None`
    /// if the body was passed to the sink instead.
    pub(super) fn take_after_drain(&mut self) -> Option<AfterDrain> {
        match std::mem::replace(&mut self.destination, Destination::Unknown) {
            Destination::Drain { then, .. } => Some(then),
            kept => {
                self.destination = kept;
                None
            }
        }
    }

    /// Resets the response state for a redirect or a retry.
    pub(super) fn expect_response(&mut self, pool: &mut BodyPool) {
        self.release(pool);
        self.reader = ResponseReader::default();
        self.keep_alive = false;
        self.peer_closed = false;
        self.is_finishing = false;
        self.is_request_queued = false;
    }

    /// The statistics of a fetch that ends now.
    pub(super) fn stats(&self, now: Now) -> FetchStats {
        let elapsed = now.monotonic_ns.saturating_sub(self.started.monotonic_ns);
        // The arrival time is wall clock time, which may have been stepped since the start.
        let duration_ns = self
            .last_arrival_unix_ns
            .and_then(|arrival| u64::try_from(arrival - self.started.unix_ns).ok())
            .map_or(elapsed, |duration| duration.min(elapsed));
        FetchStats {
            status: self.status,
            wire_bytes: self.wire_bytes,
            body_bytes: match &self.destination {
                Destination::Sink(body) => body.body_bytes(),
                _ => 0,
            },
            duration_ns,
            connection_reused: self.is_reused,
        }
    }

    /// Returns this fetch's buffers to the pool.
    pub(super) fn release(&mut self, pool: &mut BodyPool) {
        pool.return_buffer(std::mem::take(&mut self.pending));
        pool.count_pending(&mut self.pending_accounted_bytes, 0);
        if let Destination::Sink(body) =
            std::mem::replace(&mut self.destination, Destination::Unknown)
        {
            body.release(pool);
        }
    }

    /// Decides from the status and headers whether the body goes to the sink or is discarded.
    fn begin_body<S: BodySink>(
        &mut self,
        id: u32,
        head: &Head,
        pool: &mut BodyPool,
        sink: &mut S,
    ) -> Result<(), FetchError> {
        self.status = head.status;
        let settings = self.request.settings();
        self.keep_alive = head.keep_alive && settings.keeps_alive;
        let unwanted = if head.status == 200 {
            match head.encoding {
                Encoding::Unsupported(name) => AfterDrain::Fail(FetchError::ContentEncoding(name)),
                encoding => {
                    let dialect = content_type::dialect(
                        &head.content_type,
                        settings.fallback_scrape_protocol,
                    );
                    if let Ok(dialect) = dialect {
                        sink.head(id, dialect)?;
                    }
                    let received_bytes = match head.framing {
                        Framing::Length(bytes) => bytes,
                        _ => 0,
                    };
                    self.destination = Destination::Sink(Body::new(
                        dialect,
                        encoding == Encoding::Gzip,
                        received_bytes,
                        settings.body_size_limit_bytes,
                        pool,
                    ));
                    return Ok(());
                }
            }
        } else if settings.follow_redirects
            && redirect::is_redirect(head.status)
            && !head.location.is_empty()
        {
            match redirect::hop(&self.request, &head.location, self.requests) {
                Ok(hop) => AfterDrain::Redirect(hop),
                Err(error) => AfterDrain::Fail(error),
            }
        } else if head.status == 401 {
            AfterDrain::Fail(FetchError::Unauthorized {
                has_credentials: self.request.fields().any(|field| field.is_secret),
                challenge: Some(head.challenge.clone()).filter(|text| !text.is_empty()),
            })
        } else {
            AfterDrain::Fail(FetchError::Status {
                status: head.status,
                reason: head.reason.clone(),
            })
        };
        self.destination = Destination::Drain {
            left: DRAIN_BYTES_MAX,
            then: unwanted,
        };
        Ok(())
    }

    fn response_error(&self, error: ResponseError) -> FetchError {
        FetchError::Response {
            error,
            phase: self.phase(),
        }
    }
}
