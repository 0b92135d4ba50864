//! Reads frames from TCP connections between nodes, called streams, passes them to the protocol's
//! state machine (`Node`), and writes its replies.
//!
//! Each step of a stream has a timeout, and the number of streams in each direction has a limit. An
//! outgoing request waits for a place, and its timeouts begin when it has one. Table exchanges need
//! none, so requests cannot make a node look dead.
//!
//! One IP address may use half of the incoming streams. At either limit, a new stream replaces the
//! oldest one that has not sent a frame yet, so that silent clients cannot keep other nodes out.

use super::mailbox::{FromGossip, StoreQuestion};
use super::shared::{Core, now};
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

/// Each direction allows so many streams, and so many more for each peer that has been alive.
pub(crate) const STREAMS_MIN: usize = 64;
const STREAMS_PER_PEER: usize = 4;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for transferring a frame. It is extended by the same amount for each full MiB of the
/// frame.
const FRAME_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the control loop may take to accept and answer another node's handover or request.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(10);
/// The most bytes that are allocated for a frame before its data arrives, whatever length its
/// header claims.
const READ_BYTES: usize = 64 * 1_024;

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
pub(super) struct Open {
    /// The limit for each direction. It does not shrink, since dead hosts hold streams longest.
    limit: usize,
    /// The free places for outgoing requests.
    places: Rc<Semaphore>,
    asking: usize,
    /// The incoming streams, oldest first.
    answering: Vec<Rc<Incoming>>,
}

/// A stream that another host has opened.
#[derive(Debug)]
struct Incoming {
    from: IpAddr,
    /// Whether a whole frame has arrived. One without the cluster's key ends the stream.
    has_spoken: Cell<bool>,
    evicted: Notify,
}

impl Default for Open {
    fn default() -> Self {
        Self {
            limit: STREAMS_MIN,
            places: Rc::new(Semaphore::new(STREAMS_MIN)),
            asking: 0,
            answering: Vec::new(),
        }
    }
}

impl Open {
    pub(super) fn allow_for(&mut self, peers: usize) {
        let more = (STREAMS_MIN + STREAMS_PER_PEER * peers).saturating_sub(self.limit);
        self.limit += more;
        self.places.add_permits(more);
    }

    /// Makes room for a stream from this address. Returns false if there is none to be made.
    fn make_room(&mut self, from: IpAddr) -> bool {
        let of_address = self.answering.iter().filter(|one| one.from == from);
        let has_its_share = of_address.count() >= self.limit / 2;
        if !has_its_share && self.answering.len() < self.limit {
            return true;
        }
        let may_go =
            |one: &Rc<Incoming>| !one.has_spoken.get() && (!has_its_share || one.from == from);
        let Some(index) = self.answering.iter().position(may_go) else {
            return false;
        };
        self.answering.remove(index).evicted.notify_one();
        true
    }

    pub(super) fn count(&self) -> u64 {
        (self.asking + self.answering.len()) as u64
    }
}

/// A permit for one open stream, returned when dropped.
struct Permit {
    shared: Shared,
    /// `None` for an outgoing stream.
    incoming: Option<Rc<Incoming>>,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let open = &mut self.shared.open.borrow_mut();
        match &self.incoming {
            None => open.asking -= 1,
            Some(own) => open.answering.retain(|one| !Rc::ptr_eq(one, own)),
        }
    }
}

impl Permit {
    fn outgoing(shared: &Shared) -> Self {
        shared.open.borrow_mut().asking += 1;
        Self {
            shared: shared.clone(),
            incoming: None,
        }
    }

    fn incoming(shared: &Shared, new: Rc<Incoming>) -> Option<Self> {
        let mut open = shared.open.borrow_mut();
        open.make_room(new.from).then(|| {
            open.answering.push(new.clone());
            Self {
                shared: shared.clone(),
                incoming: Some(new),
            }
        })
    }
}

/// Starts a state exchange with the node at `address` over TCP. `name` is the node's name, or empty
/// for a join address.
pub(super) fn exchange(shared: &Shared, name: Arc<str>, address: SocketAddr) {
    let shared = shared.clone();
    task::spawn_local(async move {
        let result = ask(
            &shared,
            (&name, address),
            Purpose::Exchange,
            pin!(pending()),
        )
        .await;
        if let Err(error) = &result {
            debug!(%name, %address, %error, "a state exchange with a peer failed");
        }
        if name.is_empty() {
            let core = &mut *shared.core.borrow_mut();
            core.join_ended(address, result.as_ref().map(|_| ()));
        }
        shared.changed.notify_one();
    });
}

/// Completes when nobody waits for the reply to a request any more. One that has a place is
/// delivered all the same. Then its stream is closed, so that the peer may stop working on it.
type Withdrawn<'a> = Pin<&'a mut dyn Future<Output = ()>>;

/// Opens a TCP connection to another node and runs the protocol on it to the end. Returns the
/// peer's reply if the connection carries a request (`Question`).
async fn ask(
    shared: &Shared,
    peer: (&str, SocketAddr),
    purpose: Purpose,
    withdrawn: Withdrawn<'_>,
) -> Result<Option<Vec<u8>>, StreamError> {
    let _permit = Permit::outgoing(shared);
    let result = run_outgoing(shared, peer, purpose, withdrawn).await;
    count(shared, &result);
    result
}

async fn run_outgoing(
    shared: &Shared,
    (name, address): (&str, SocketAddr),
    purpose: Purpose,
    mut withdrawn: Withdrawn<'_>,
) -> Result<Option<Vec<u8>>, StreamError> {
    let connecting = TcpStream::connect(address);
    let connected = timeout(CONNECT_TIMEOUT, connecting).await;
    let mut socket = connected.map_err(|_| StreamError::Timeout("connecting"))??;
    // Without this option the exchange is only slower.
    let _ = socket.set_nodelay(true);
    let (mut stream, first) = shared.core.borrow_mut().node.ask(purpose, now());
    stream.set_meant(name);
    write_frame(&mut socket, &first).await?;
    loop {
        let frame = tokio::select! {
            frame = read_frame(&mut socket, &stream) => frame?,
            () = &mut withdrawn, if stream.awaits_program() => return Ok(None),
        };
        let Taken { send, then } = step(shared, &mut stream, &frame);
        if let Some(frame) = send {
            write_frame(&mut socket, &frame).await?;
        }
        match then {
            Then::Wait => {}
            Then::Over(answer) => return Ok(answer),
            Then::Failed(failure) => return Err(failure.into()),
            // Only the node that accepted the connection may receive requests.
            Then::Handover { .. } | Then::Question { .. } => {
                return Err(Failure::OutOfTurn.into());
            }
        }
    }
}

/// Serves an incoming stream.
pub(super) fn answer(shared: &Shared, socket: TcpStream, from: SocketAddr) {
    let incoming = Rc::new(Incoming {
        from: from.ip(),
        has_spoken: Cell::new(false),
        evicted: Notify::new(),
    });
    let Some(permit) = Permit::incoming(shared, incoming.clone()) else {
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
    shared: &Shared,
    mut socket: TcpStream,
    incoming: &Incoming,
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
        incoming.has_spoken.set(true);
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
                let (answer, reply) = oneshot::channel();
                let message = FromGossip::Question {
                    from,
                    bytes,
                    answer,
                };
                tokio::select! {
                    // Control gets the request even if the stream is closed already.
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
fn frames_until_drop(shared: &Shared) -> Option<u32> {
    let core = &mut *shared.core.borrow_mut();
    let is_dropped = core.drop_share > 0.0 && core.rng.random::<f64>() < core.drop_share;
    is_dropped.then(|| core.rng.random_range(0..2))
}

async fn ask_control<T>(
    shared: &Shared,
    message: FromGossip,
    reply: oneshot::Receiver<Result<T, String>>,
) -> Result<T, String> {
    let control = shared.core.borrow().control.clone();
    pass_on(&control, message, reply).await
}

/// Waits for room in a mailbox, and then for the reply to the message.
async fn pass_on<M, T>(
    mailbox: &mpsc::Sender<M>,
    message: M,
    reply: oneshot::Receiver<Result<T, String>>,
) -> Result<T, String> {
    let asking = async {
        // A message that cannot be sent is dropped, and with it the way to reply.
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
async fn ask_store(shared: &Shared, bytes: Vec<u8>) -> Result<Vec<u8>, String> {
    let (answer, reply) = oneshot::channel();
    let store = shared.core.borrow().store.get().cloned();
    let store = store.ok_or_else(|| "this node has no gossip configuration store".to_owned())?;
    pass_on(&store, StoreQuestion { bytes, answer }, reply).await
}

fn step(shared: &Shared, stream: &mut Stream, frame: &[u8]) -> Taken {
    let Core { node, out, .. } = &mut *shared.core.borrow_mut();
    let taken = node.take(stream, frame, now(), out);
    shared.changed.notify_one();
    taken
}

fn count<T>(shared: &Shared, result: &Result<T, StreamError>) {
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
    let mut frame = Vec::with_capacity(len.min(READ_BYTES));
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

/// Waits for a place, opens a TCP connection to the node named `to`, and runs the protocol on it to
/// the end. Any error includes that name.
pub(super) async fn ask_node(
    shared: &Shared,
    to: &Arc<str>,
    address: Option<SocketAddr>,
    purpose: Purpose,
    mut withdrawn: Withdrawn<'_>,
) -> Result<Option<Vec<u8>>, String> {
    let address = address.ok_or_else(|| format!("the node {to} is not known"))?;
    let places = shared.open.borrow().places.clone();
    let _place = tokio::select! {
        biased;
        place = places.acquire() => place,
        () = &mut withdrawn => return Ok(None),
    };
    let answer = ask(shared, (to, address), purpose, withdrawn).await;
    answer.map_err(|error| format!("{to} ({address}): {error}"))
}

/// The handles that stream tasks share with the gossip loop.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) core: Rc<RefCell<Core>>,
    /// Wakes the gossip loop so that it sends the node's outgoing messages.
    pub(super) changed: Rc<Notify>,
    pub(super) open: Rc<RefCell<Open>>,
}

impl Core {
    /// Records the result of contacting a join address.
    pub(super) fn join_ended(&mut self, address: SocketAddr, result: Result<(), &StreamError>) {
        let Some(round) = &mut self.join else {
            return;
        };
        round.left = round.left.saturating_sub(1);
        match result {
            Ok(()) => round.answered += 1,
            Err(StreamError::Failure(Failure::Own)) => {}
            Err(StreamError::Failure(failure @ Failure::RefusedByPeer(_))) => {
                round.refusals.push(format!("{address}: {failure}"));
            }
            Err(error) => debug!(%address, %error, "a join address does not answer"),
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
        let mut open = Open::default();
        for number in 0..STREAMS_MIN {
            assert!(open.make_room(host(number % 2)));
            open.answering.push(Rc::new(Incoming {
                from: host(number % 2),
                has_spoken: Cell::new(![2, 4].contains(&number)),
                evicted: Notify::new(),
            }));
        }
        let [older, newer] = [2, 4].map(|index| open.answering[index].clone());
        let is_evicted = |one: &Incoming| one.evicted.notified().now_or_never().is_some();
        assert!(!open.make_room(host(1)), "it has its share");
        assert!(open.make_room(host(2)));
        assert!(is_evicted(&older) && !is_evicted(&newer));
        assert_eq!(open.count(), STREAMS_MIN as u64 - 1);
    }
}
