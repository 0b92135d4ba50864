//! Reads frames from TCP connections between nodes, called streams, passes them to the protocol's
//! state machine (`Node`), and writes its replies.
//!
//! Each step of a stream has a timeout, and the number of streams in each direction has a limit. An
//! outgoing request waits for a permit, and its timeouts begin when it has one. Exchanges of the
//! membership table need no permit, so many requests cannot make a node look dead.
//!
//! One IP address may use half of the incoming streams. At either limit, a new stream replaces the
//! oldest stream that has not sent a frame yet, so that silent clients cannot keep other nodes out.

use super::mailbox::{FromGossip, StoreQuestion};
use super::shared::{GossipState, now};
use rand::RngExt;
use ringscrape_cluster::exchange::{Failure, LENGTH_BYTES, Purpose, Stream, Taken, Then};
use ringscrape_cluster::store;
use ringscrape_runtime::task;
use std::cell::{Cell, RefCell};
use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::time::timeout;
use tracing::debug;

/// The base limit on streams in each direction. It grows by `STREAMS_PER_PEER` for each live peer.
pub(crate) const STREAMS_MIN: usize = 64;
const STREAMS_PER_PEER: usize = 4;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for transferring a frame. It is extended by the same amount for each full MiB of the
/// frame.
const FRAME_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the control loop may take to accept and respond to another node's handover or request.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(10);
/// The most bytes that are allocated for a frame before its data arrives, whatever length its
/// header claims.
const PREALLOCATED_BYTES_MAX: usize = 64 * 1_024;

/// Why a stream failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamError {
    /// Too many streams are open.
    #[error("too many TCP connections between nodes are open")]
    TooMany,
    /// The connection failed.
    #[error("{0}")]
    Network(#[from] std::io::Error),
    /// The other side is too slow.
    #[error("{0} took too long")]
    Timeout(&'static str),
    /// A frame exceeds the size limit.
    #[error("a frame of {0} bytes exceeds the size limit")]
    TooLong(usize),
    /// The gossip protocol reported a failure on this connection.
    #[error(transparent)]
    Failure(#[from] Failure),
}

/// Counts the TCP connections to and from other nodes that are open.
#[derive(Debug)]
pub(super) struct OpenStreams {
    /// The limit for each direction. It does not shrink when peers die, since streams to dead hosts
    /// stay open longest.
    limit: usize,
    /// The permits for outgoing requests.
    request_permits: Rc<Semaphore>,
    outgoing_count: usize,
    /// The incoming streams, oldest first.
    incoming: Vec<Rc<IncomingStream>>,
}

/// A stream that another host has opened.
#[derive(Debug)]
struct IncomingStream {
    from: IpAddr,
    /// Whether a whole frame has arrived. A frame that lacks the cluster's key ends the stream, so
    /// this only stays set for members.
    has_sent_frame: Cell<bool>,
    evicted: Notify,
}

impl Default for OpenStreams {
    fn default() -> Self {
        Self {
            limit: STREAMS_MIN,
            request_permits: Rc::new(Semaphore::new(STREAMS_MIN)),
            outgoing_count: 0,
            incoming: Vec::new(),
        }
    }
}

impl OpenStreams {
    pub(super) fn raise_limit(&mut self, peers: usize) {
        let more = (STREAMS_MIN + STREAMS_PER_PEER * peers).saturating_sub(self.limit);
        self.limit += more;
        self.request_permits.add_permits(more);
    }

    /// Makes space for an incoming stream from this address, if necessary by evicting a stream that
    /// has sent no frame. Returns false if that is not possible.
    fn make_space(&mut self, from: IpAddr) -> bool {
        let of_address = self
            .incoming
            .iter()
            .filter(|incoming| incoming.from == from);
        let has_its_share = of_address.count() >= self.limit / 2;
        if !has_its_share && self.incoming.len() < self.limit {
            return true;
        }
        let is_evictable = |incoming: &Rc<IncomingStream>| {
            !incoming.has_sent_frame.get() && (!has_its_share || incoming.from == from)
        };
        let Some(index) = self.incoming.iter().position(is_evictable) else {
            return false;
        };
        self.incoming.remove(index).evicted.notify_one();
        true
    }

    pub(super) fn count(&self) -> u64 {
        (self.outgoing_count + self.incoming.len()) as u64
    }
}

/// Counts one stream as open until it is dropped.
struct StreamGuard {
    shared: StreamContext,
    /// `None` for an outgoing stream.
    incoming: Option<Rc<IncomingStream>>,
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let open = &mut self.shared.open.borrow_mut();
        match &self.incoming {
            None => open.outgoing_count -= 1,
            Some(own) => open.incoming.retain(|incoming| !Rc::ptr_eq(incoming, own)),
        }
    }
}

impl StreamGuard {
    fn outgoing(shared: &StreamContext) -> Self {
        shared.open.borrow_mut().outgoing_count += 1;
        Self {
            shared: shared.clone(),
            incoming: None,
        }
    }

    fn incoming(shared: &StreamContext, new: Rc<IncomingStream>) -> Option<Self> {
        let mut open = shared.open.borrow_mut();
        open.make_space(new.from).then(|| {
            open.incoming.push(new.clone());
            Self {
                shared: shared.clone(),
                incoming: Some(new),
            }
        })
    }
}

/// Starts a state exchange with the node at `address` over TCP. `name` is the node's name, or empty
/// for a join address.
pub(super) fn exchange(shared: &StreamContext, name: Arc<str>, address: SocketAddr) {
    let shared = shared.clone();
    task::spawn_local(async move {
        let result = ask(&shared, &name, address, Purpose::Exchange, pin!(pending())).await;
        if let Err(error) = &result {
            debug!(%name, %address, %error, "a state exchange with a peer failed");
        }
        if name.is_empty() {
            let core = &mut *shared.core.borrow_mut();
            core.record_join_result(address, result.as_ref().map(|_| ()));
        }
        shared.changed.notify_one();
    });
}

/// Completes when nobody waits for the reply to a request any more. A request that already has a
/// permit is still delivered. Its stream is then closed, so that the peer may stop working on it.
type Cancellation<'a> = Pin<&'a mut dyn Future<Output = ()>>;

/// Opens a TCP connection to another node and runs the protocol on it to the end. Returns the
/// peer's reply if the connection carries a request (`Question`).
async fn ask(
    shared: &StreamContext,
    name: &str,
    address: SocketAddr,
    purpose: Purpose,
    cancelled: Cancellation<'_>,
) -> Result<Option<Vec<u8>>, StreamError> {
    let _permit = StreamGuard::outgoing(shared);
    let result = run_outgoing(shared, name, address, purpose, cancelled).await;
    count(shared, &result);
    result
}

async fn run_outgoing(
    shared: &StreamContext,
    name: &str,
    address: SocketAddr,
    purpose: Purpose,
    mut cancelled: Cancellation<'_>,
) -> Result<Option<Vec<u8>>, StreamError> {
    let connecting = TcpStream::connect(address);
    let connected = timeout(CONNECT_TIMEOUT, connecting).await;
    let mut socket = connected.map_err(|_| StreamError::Timeout("connecting"))??;
    // Ignore the error: without `TCP_NODELAY` the exchange is only slower.
    let _ = socket.set_nodelay(true);
    let (mut stream, first) = shared.core.borrow_mut().node.ask(purpose, now());
    stream.set_expected_peer(name);
    write_frame(&mut socket, &first).await?;
    loop {
        let frame = tokio::select! {
            frame = read_frame(&mut socket, &stream) => frame?,
            () = &mut cancelled, if stream.awaits_program() => return Ok(None),
        };
        let Taken { send, then } = step(shared, &mut stream, &frame);
        if let Some(frame) = send {
            write_frame(&mut socket, &frame).await?;
        }
        match then {
            Then::Wait => {}
            Then::Over(response) => return Ok(response),
            Then::Failed(failure) => return Err(failure.into()),
            // Only the node that accepted the connection may receive requests.
            Then::Handover { .. } | Then::Question { .. } => {
                return Err(Failure::OutOfTurn.into());
            }
        }
    }
}

/// Serves an incoming stream.
pub(super) fn respond(shared: &StreamContext, socket: TcpStream, from: SocketAddr) {
    let incoming = Rc::new(IncomingStream {
        from: from.ip(),
        has_sent_frame: Cell::new(false),
        evicted: Notify::new(),
    });
    let Some(permit) = StreamGuard::incoming(shared, incoming.clone()) else {
        shared.core.borrow_mut().streams.turned_away += 1;
        return;
    };
    let shared = shared.clone();
    task::spawn_local(async move {
        let result = tokio::select! {
            biased;
            () = incoming.evicted.notified() => Err(StreamError::TooMany),
            result = run_incoming(&shared, socket, &incoming) => result,
        };
        if let Err(error) = &result {
            debug!(%from, %error, "an incoming gossip connection failed");
        }
        count(&shared, &result);
        drop(permit);
        shared.changed.notify_one();
    });
}

async fn run_incoming(
    shared: &StreamContext,
    mut socket: TcpStream,
    incoming: &IncomingStream,
) -> Result<(), StreamError> {
    let _ = socket.set_nodelay(true);
    let mut frames_left = frames_until_drop(shared);
    let mut stream = Stream::answering();
    loop {
        if frames_left == Some(0) {
            return Err(StreamError::TooMany);
        }
        frames_left = frames_left.map(|left| left - 1);
        let frame = read_frame(&mut socket, &stream).await?;
        incoming.has_sent_frame.set(true);
        let Taken { send, then } = step(shared, &mut stream, &frame);
        if let Some(frame) = send {
            write_frame(&mut socket, &frame).await?;
        }
        let verdict = match then {
            Then::Wait => continue,
            Then::Over(_) => return Ok(()),
            Then::Failed(failure) => return Err(failure.into()),
            Then::Handover { from, bytes } => {
                let (taken, reply) = oneshot::channel();
                let message = FromGossip::HandOver { from, bytes, taken };
                ask_control(shared, message, reply).await.map(|()| None)
            }
            Then::Question { bytes, .. } if bytes.first() == Some(&store::TAG) => {
                ask_store(shared, bytes).await.map(Some)
            }
            Then::Question { from, bytes } => {
                let (respond_to, reply) = oneshot::channel();
                let message = FromGossip::Question {
                    from,
                    bytes,
                    answer: respond_to,
                };
                tokio::select! {
                    // Pass the request to the control loop even if the peer has already closed the
                    // stream.
                    biased;
                    reply = ask_control(shared, message, reply) => reply.map(Some),
                    Err(_) = socket.read_u8() => return Ok(()),
                }
            }
        };
        let last = shared
            .core
            .borrow_mut()
            .node
            .verdict(&mut stream, verdict, now());
        return write_frame(&mut socket, &last).await;
    }
}

/// Fault injection: the number of frames after which to drop this stream; `None` to keep it.
fn frames_until_drop(shared: &StreamContext) -> Option<u32> {
    let core = &mut *shared.core.borrow_mut();
    let is_dropped = core.drop_fraction > 0.0 && core.rng.random::<f64>() < core.drop_fraction;
    is_dropped.then(|| core.rng.random_range(0..2))
}

async fn ask_control<T>(
    shared: &StreamContext,
    message: FromGossip,
    reply: oneshot::Receiver<Result<T, String>>,
) -> Result<T, String> {
    let control = shared.core.borrow().control.clone();
    send_and_wait(&control, message, reply).await
}

/// Sends `message` once the mailbox has space, and waits for the reply.
async fn send_and_wait<M, T>(
    mailbox: &mpsc::Sender<M>,
    message: M,
    reply: oneshot::Receiver<Result<T, String>>,
) -> Result<T, String> {
    let asking = async {
        // If the message cannot be sent, its reply channel is dropped with it, which ends the wait.
        let _ = mailbox.send(message).await;
        reply.await
    };
    match timeout(CONTROL_TIMEOUT, asking).await {
        Ok(Ok(reply)) => reply,
        Ok(Err(_)) => Err("the node dropped the request".to_owned()),
        Err(_) => Err("the node took too long to reply".to_owned()),
    }
}

/// Passes a request from another node's configuration store to this node's store.
async fn ask_store(shared: &StreamContext, bytes: Vec<u8>) -> Result<Vec<u8>, String> {
    let (respond_to, reply) = oneshot::channel();
    let store = shared.core.borrow().store.get().cloned();
    let store = store.ok_or_else(|| "this node has no gossip configuration store".to_owned())?;
    send_and_wait(
        &store,
        StoreQuestion {
            bytes,
            answer: respond_to,
        },
        reply,
    )
    .await
}

fn step(shared: &StreamContext, stream: &mut Stream, frame: &[u8]) -> Taken {
    let GossipState {
        node, outbox: out, ..
    } = &mut *shared.core.borrow_mut();
    let taken = node.take(stream, frame, now(), out);
    shared.changed.notify_one();
    taken
}

fn count<T>(shared: &StreamContext, result: &Result<T, StreamError>) {
    let counters = &mut shared.core.borrow_mut().streams;
    match result {
        Ok(_) => {}
        Err(StreamError::TooMany) => counters.turned_away += 1,
        Err(_) => counters.failed += 1,
    }
}

async fn write_frame(socket: &mut TcpStream, frame: &[u8]) -> Result<(), StreamError> {
    let len = u32::try_from(frame.len()).map_err(|_| StreamError::TooLong(frame.len()))?;
    let writing = async {
        socket.write_all(&len.to_be_bytes()).await?;
        socket.write_all(frame).await
    };
    let written = timeout(frame_timeout(frame.len()), writing).await;
    Ok(written.map_err(|_| StreamError::Timeout("writing a frame"))??)
}

async fn read_frame(socket: &mut TcpStream, stream: &Stream) -> Result<Vec<u8>, StreamError> {
    let mut len = [0; LENGTH_BYTES];
    let time_limit = match stream.awaits_program() {
        true => CONTROL_TIMEOUT + FRAME_TIMEOUT,
        false => FRAME_TIMEOUT,
    };
    let late = |_| StreamError::Timeout("reading a frame");
    timeout(time_limit, socket.read_exact(&mut len))
        .await
        .map_err(late)??;
    let len = u32::from_be_bytes(len) as usize;
    if len > stream.frame_bytes_max() {
        return Err(StreamError::TooLong(len));
    }
    // Allocate as bytes arrive: the claimed length is not trusted.
    let mut frame = Vec::with_capacity(len.min(PREALLOCATED_BYTES_MAX));
    let mut rest = socket.take(len as u64);
    let reading = rest.read_to_end(&mut frame);
    timeout(frame_timeout(len), reading).await.map_err(late)??;
    if frame.len() < len {
        return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
    }
    Ok(frame)
}

fn frame_timeout(len: usize) -> Duration {
    FRAME_TIMEOUT * (1 + (len >> 20) as u32)
}

/// Waits for a permit, opens a TCP connection to the node named `to`, and runs the protocol on it
/// to the end. Any error includes that name.
pub(super) async fn ask_node(
    shared: &StreamContext,
    to: &Arc<str>,
    address: Option<SocketAddr>,
    purpose: Purpose,
    mut cancelled: Cancellation<'_>,
) -> Result<Option<Vec<u8>>, String> {
    let address = address.ok_or_else(|| format!("the node {to} is not known"))?;
    let places = shared.open.borrow().request_permits.clone();
    let _place = tokio::select! {
        biased;
        place = places.acquire() => place,
        () = &mut cancelled => return Ok(None),
    };
    let response = ask(shared, to, address, purpose, cancelled).await;
    response.map_err(|error| format!("{to} ({address}): {error}"))
}

/// The handles that stream tasks share with the gossip loop.
#[derive(Clone)]
pub(super) struct StreamContext {
    pub(super) core: Rc<RefCell<GossipState>>,
    /// Wakes the gossip loop so that it sends the node's outgoing messages.
    pub(super) changed: Rc<Notify>,
    pub(super) open: Rc<RefCell<OpenStreams>>,
}

impl GossipState {
    /// Records the result of contacting a join address.
    pub(super) fn record_join_result(
        &mut self,
        address: SocketAddr,
        result: Result<(), &StreamError>,
    ) {
        let Some(round) = &mut self.join_round else {
            return;
        };
        round.pending_count = round.pending_count.saturating_sub(1);
        match result {
            Ok(()) => round.response_count += 1,
            Err(StreamError::Failure(Failure::Own)) => {}
            Err(StreamError::Failure(failure @ Failure::RefusedByPeer(_))) => {
                round.refusals.push(format!("{address}: {failure}"));
            }
            Err(error) => debug!(%address, %error, "a join address does not respond"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn silent_streams_make_room_and_others_do_not() {
        let host = |number: usize| IpAddr::from([10, 0, 0, number as u8]);
        let mut open = OpenStreams::default();
        for number in 0..STREAMS_MIN {
            assert!(open.make_space(host(number % 2)));
            open.incoming.push(Rc::new(IncomingStream {
                from: host(number % 2),
                has_sent_frame: Cell::new(![2, 4].contains(&number)),
                evicted: Notify::new(),
            }));
        }
        let [older, newer] = [2, 4].map(|index| open.incoming[index].clone());
        let is_evicted =
            |incoming: &IncomingStream| incoming.evicted.notified().now_or_never().is_some();
        assert!(!open.make_space(host(1)), "it has its share");
        assert!(open.make_space(host(2)));
        assert!(is_evicted(&older) && !is_evicted(&newer));
        assert_eq!(open.count(), STREAMS_MIN as u64 - 1);
    }
}
