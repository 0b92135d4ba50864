//! The stream protocol between two nodes: applies each received frame to the node's state and
//! returns the reply.
//!
//! Each stream has four frames. Two nodes either synchronise their tables:
//!
//! ```text
//! asker     Compare(hashes) ->             <- Answer(what I have where we differ)   answerer
//!           Counter(what you lack, what I want) ->    <- Done(what you wanted)
//! ```
//!
//! or one node sends the other a handover or a request:
//!
//! ```text
//! asker     Hello ->            <- Welcome                              answerer
//!           Handover | Request ->      <- Taken | Reply | Refused
//! ```
//!
//! To prevent replays, each side contributes a random number in the first two frames, and every
//! later frame carries both. An asker's data is not applied before its third frame, and an
//! answerer's only if its frame echoes the asker's number.

mod frame;

pub use frame::{ANSWER_BYTES_MAX, Body, Frame, HANDOVER_BYTES_MAX, LENGTH_BYTES, Speaker};

use crate::limits::{
    FIRST_FRAME_BYTES_MAX, FRAME_BYTES_MAX, HANDOVER_FRAME_BYTES_MAX, TEXT_BYTES_MAX,
};

use crate::member::Member;
use crate::now::Now;
use crate::packet::{Cause, Keys, Kind, Nonce, open, read_refusal, refusal, seal};
use crate::state::{Delta, State, Summary};
use core::net::SocketAddr;
use std::sync::Arc;

/// The state of one end of a stream between two nodes. The asker is the node that opened the
/// stream, and the answerer is the other.
#[derive(Debug)]
pub struct Stream {
    step: StreamStep,
    /// The random numbers that the opening node (`asker`) and the accepting node (`answerer`) chose
    /// to prevent replays; 0 if not known yet.
    opener_number: u64,
    acceptor_number: u64,
    /// When the last frame was sent, in monotonic ms.
    sent_ms: u64,
    /// When the first frame was sent, in monotonic ms.
    opened_ms: Option<u64>,
    /// The member that this table exchange is meant to reach; `None` for a join address.
    expected_peer: Option<Arc<str>>,
}

/// Why a node opens a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Purpose {
    /// Synchronise the membership tables.
    Exchange,
    /// Hand targets over to the node of this name.
    Handover(Arc<str>, Vec<u8>),
    /// Send an encoded request to the node of this name, and wait for its reply.
    Question(Arc<str>, Vec<u8>),
}

/// The frame or event that this side of a stream is waiting for.
#[derive(Debug)]
enum StreamStep {
    /// The accepting node waits for the first frame.
    First,
    /// The opening node has sent the hashes of its membership table and waits for the peer's
    /// `Answer` frame.
    Response,
    /// The accepting node waits for the `Counter` frame, with the table entries that it lacks.
    Counter,
    /// The opening node waits for the final `Done` frame.
    Done,
    /// The opening node waits for the named node to identify itself (`Welcome` frame), and will
    /// then send the handover or request held here.
    Welcome(Arc<str>, Box<Body>),
    /// The accepting node waits for the target handover or the request.
    Request(Speaker),
    /// The accepting node waits for its own scrape engine to reply to the handover or request.
    EngineReply,
    /// The opening node waits for the peer's reply to the handover or request.
    Reply,
    /// The stream has ended.
    Ended,
}

/// The result of processing a frame.
#[derive(Debug, PartialEq, Eq)]
pub struct Taken {
    /// A frame to send now.
    pub send: Option<Vec<u8>>,
    /// What the caller, which performs the I/O, must do next.
    pub then: Then,
}

/// What the caller must do after it has sent the reply to a frame.
#[derive(Debug, PartialEq, Eq)]
pub enum Then {
    /// Wait for the peer's next frame.
    Wait,
    /// Pass the targets that a peer hands over to the scrape engine, and the engine's reply to
    /// [`Conversation::verdict`].
    Handover {
        /// The name of the previous owner.
        from: Arc<str>,
        /// The encoded state of the targets.
        bytes: Vec<u8>,
    },
    /// Pass a peer's request to the scrape engine, and the engine's reply to
    /// [`Conversation::verdict`].
    Question {
        /// The name of the asking node.
        from: Arc<str>,
        /// The encoded request.
        bytes: Vec<u8>,
    },
    /// Close the stream. Holds the peer's reply if this node sent a request.
    Over(Option<Vec<u8>>),
    /// Close the stream, which has failed.
    Failed(Failure),
}

/// Why a stream failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The peer cannot read this node's frames. Its refusal is not authenticated, so the cause that
    /// it gives is only a hint.
    #[error("refused by the peer: {0}")]
    RefusedByPeer(Cause),
    /// The peer's frame cannot be decrypted or decoded.
    #[error("cannot read the peer's frame: {0}")]
    Unreadable(Cause),
    /// The frame is out of order, or belongs to another stream.
    #[error("the peer broke the protocol")]
    OutOfTurn,
    /// The peer refused the target handover or the request, for the given reason.
    #[error("refused: {0}")]
    Refused(String),
    /// The node at the address is not the intended one. Holds its name.
    #[error("a different node, {0}, is listening at that address")]
    Another(Arc<str>),
    /// The other end of the stream is this node itself.
    #[error("the address is this node's own")]
    Own,
}

/// The identity of another node, as learnt from a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The peer's node name.
    pub name: Arc<str>,
    /// The peer's current incarnation.
    pub incarnation: u64,
    /// The peer's gossip address, if it sent one. It does so only when membership tables are
    /// synchronised.
    pub gossip_address: Option<SocketAddr>,
}

/// The parts of a node that a stream borrows to process one frame.
pub(crate) struct Conversation<'a> {
    pub(crate) state: &'a mut State,
    pub(crate) keys: &'a Keys,
    pub(crate) nonce: Nonce,
    /// A random number that is not 0.
    pub(crate) random: u64,
    pub(crate) now: Now,
    /// The peer, if the frame being processed proved that it is alive.
    pub(crate) live_peer: Option<Peer>,
    /// The members whose membership table entries arrived in this frame.
    pub(crate) members: Vec<Peer>,
    /// Whether processing this frame transferred any membership table entries.
    pub(crate) has_new_entries: bool,
}

impl Stream {
    /// Creates the accepting side of a stream, which waits for the first frame.
    pub fn answering() -> Self {
        Self {
            step: StreamStep::First,
            opener_number: 0,
            acceptor_number: 0,
            sent_ms: 0,
            opened_ms: None,
            expected_peer: None,
        }
    }

    /// Sets the member that this exchange is meant to reach, from its name in `Outbox::exchanges`.
    /// If that member's address has passed to a node of another cluster, the exchange then fails
    /// instead of merging the clusters.
    #[doc(hidden)]
    pub fn set_expected_peer(&mut self, name: &str) {
        self.expected_peer = (!name.is_empty()).then(|| name.into());
    }

    /// The random numbers that the opening and the accepting node chose to prevent replays; 0 if
    /// not known yet.
    pub(crate) fn numbers(&self) -> (u64, u64) {
        (self.opener_number, self.acceptor_number)
    }

    /// Whether the peer sends its next frame only after its scrape engine has handled the handover
    /// or request.
    pub fn awaits_program(&self) -> bool {
        matches!(self.step, StreamStep::Reply)
    }

    /// The size limit of the next frame, excluding its length prefix.
    pub fn frame_bytes_max(&self) -> usize {
        match self.step {
            StreamStep::First => FIRST_FRAME_BYTES_MAX,
            StreamStep::Request(_) => HANDOVER_FRAME_BYTES_MAX,
            _ => FRAME_BYTES_MAX,
        }
    }
}

impl Conversation<'_> {
    /// Opens a stream. Returns this node's state for the stream and the first frame to send.
    pub(crate) fn open_stream(&mut self, purpose: Purpose) -> (Stream, Vec<u8>) {
        let mut stream = Stream::answering();
        stream.opener_number = self.random;
        let hello = || Body::Hello(self.me());
        let (step, body) = match purpose {
            Purpose::Exchange => {
                let summary = self.state.summary(None, self.now);
                (
                    StreamStep::Response,
                    Body::Compare(summary, self.state.sketch()),
                )
            }
            Purpose::Handover(to, bytes) => (
                StreamStep::Welcome(to, Box::new(Body::Handover(bytes))),
                hello(),
            ),
            Purpose::Question(to, bytes) => (
                StreamStep::Welcome(to, Box::new(Body::Question(bytes))),
                hello(),
            ),
        };
        stream.step = step;
        let frame = self.frame(&mut stream, body);
        (stream, frame)
    }

    /// Processes a received frame.
    pub(crate) fn handle_frame(&mut self, stream: &mut Stream, bytes: &[u8]) -> Taken {
        if let Some(cause) = read_refusal(bytes) {
            return failed(stream, None, Failure::RefusedByPeer(cause));
        }
        let read = open(self.keys, Kind::Frame, bytes).and_then(|plain| Frame::read(&plain));
        let frame = match read {
            Ok(frame) => frame,
            Err(cause) => {
                // Tell the peer why it is refused only if it is a ringscrape node. Traffic of other
                // protocols gets no reply.
                let is_ringscrape =
                    matches!(cause, Cause::Version | Cause::ClusterName | Cause::Key);
                let response = is_ringscrape.then(|| refusal(cause));
                return failed(stream, response, Failure::Unreadable(cause));
            }
        };
        let is_first = matches!(stream.step, StreamStep::First);
        if is_first && frame.answerer == 0 && frame.asker != 0 {
            stream.opener_number = frame.asker;
            stream.acceptor_number = self.random;
        } else if matches!(stream.step, StreamStep::Response | StreamStep::Welcome(..))
            && frame.answerer != 0
        {
            stream.acceptor_number = frame.answerer;
        }
        if stream.opener_number == 0 || frame.asker != stream.opener_number {
            return failed(stream, None, Failure::OutOfTurn);
        }
        if !is_first && frame.answerer != stream.acceptor_number {
            return failed(stream, None, Failure::OutOfTurn);
        }
        self.handle_body(stream, frame.body)
    }

    fn handle_body(&mut self, stream: &mut Stream, body: Body) -> Taken {
        let step = core::mem::replace(&mut stream.step, StreamStep::Ended);
        let round_trip_ms = self.now.monotonic_ms.saturating_sub(stream.sent_ms);
        match (step, body) {
            (StreamStep::First, Body::Compare(theirs, sketch)) => {
                let (delta, part) = self.state.answer(&theirs, &sketch);
                self.has_new_entries |= !delta.is_nothing();
                let own = self.state.summary(Some(&theirs.name), self.now);
                self.send(stream, Body::Answer(own, delta, part), StreamStep::Counter)
            }
            (StreamStep::Response, Body::Answer(theirs, ..))
            | (StreamStep::Counter, Body::Counter(theirs, ..))
                if self.is_own(&theirs.name, theirs.incarnation) =>
            {
                failed(stream, None, Failure::Own)
            }
            (StreamStep::Response, Body::Answer(theirs, delta, part)) => {
                if self
                    .state
                    .is_unrelated_node(&theirs, stream.expected_peer.as_deref())
                {
                    return failed(stream, None, Failure::Another(theirs.name));
                }
                self.merge(delta);
                self.live_peer(&theirs, round_trip_ms);
                let (delta, wants) = self.state.counter(&theirs, &part);
                if wants.is_nothing() {
                    self.state.answered(round_trip_ms, self.now);
                }
                self.has_new_entries |= !delta.is_nothing();
                let own = self.state.summary(Some(&theirs.name), self.now);
                self.send(stream, Body::Counter(own, delta, wants), StreamStep::Done)
            }
            (StreamStep::Counter, Body::Counter(theirs, delta, wants)) => {
                self.merge(delta);
                self.live_peer(&theirs, round_trip_ms);
                // This process may have been paused while the peer's first frame waited. The peer
                // has then sent only what differed before the pause, so this node is up to date
                // only if the digests match.
                if theirs.digest == self.state.digest() {
                    self.state.answered(round_trip_ms, self.now);
                }
                let delta = self.state.requested(&theirs, &wants);
                self.has_new_entries |= !delta.is_nothing();
                let own = self.state.summary(Some(&theirs.name), self.now);
                let send = Some(self.frame(stream, Body::Done(own, delta)));
                let then = Then::Over(None);
                Taken { send, then }
            }
            (StreamStep::Done, Body::Done(theirs, delta)) => {
                self.merge(delta);
                self.live_peer(&theirs, round_trip_ms);
                // The tables were compared when the stream began, which may have been before a
                // pause, so count the response from that time.
                let opened_ms = stream.opened_ms.unwrap_or_default();
                let age_ms = self.now.monotonic_ms.saturating_sub(opened_ms);
                self.state.answered(age_ms, self.now);
                then(Then::Over(None))
            }
            (StreamStep::First, Body::Hello(speaker)) => {
                if self.is_own(&speaker.name, speaker.incarnation) {
                    return failed(stream, None, Failure::Own);
                }
                let welcome = Body::Welcome(self.me());
                // The opening node's name is trusted only once its next frame has echoed this
                // node's random number.
                self.send(stream, welcome, StreamStep::Request(speaker))
            }
            (StreamStep::Welcome(to, request), Body::Welcome(speaker)) => {
                if to != speaker.name {
                    return failed(stream, None, Failure::Another(speaker.name));
                }
                self.contact(&speaker);
                self.send(stream, *request, StreamStep::Reply)
            }
            (StreamStep::Request(speaker), Body::Handover(bytes)) => {
                self.contact(&speaker);
                stream.step = StreamStep::EngineReply;
                let from = speaker.name;
                then(Then::Handover { from, bytes })
            }
            (StreamStep::Request(speaker), Body::Question(bytes)) => {
                self.contact(&speaker);
                stream.step = StreamStep::EngineReply;
                let from = speaker.name;
                then(Then::Question { from, bytes })
            }
            (StreamStep::Reply, Body::Taken) => then(Then::Over(None)),
            (StreamStep::Reply, Body::Reply(bytes)) => then(Then::Over(Some(bytes))),
            (StreamStep::Reply, Body::Refused(reason)) => {
                failed(stream, None, Failure::Refused(reason))
            }
            _ => failed(stream, None, Failure::OutOfTurn),
        }
    }

    /// Encodes the scrape engine's reply to a target handover or a request as the stream's last
    /// frame. `Ok(None)` accepts a handover.
    pub(crate) fn verdict(
        &mut self,
        stream: &mut Stream,
        verdict: Result<Option<Vec<u8>>, String>,
    ) -> Vec<u8> {
        let body = match verdict {
            Ok(None) => Body::Taken,
            Ok(Some(response)) if response.len() <= ANSWER_BYTES_MAX => Body::Reply(response),
            Ok(Some(_)) => Body::Refused("the response is too long".to_owned()),
            Err(mut reason) => {
                reason.truncate(reason.floor_char_boundary(TEXT_BYTES_MAX));
                Body::Refused(reason)
            }
        };
        stream.step = StreamStep::Ended;
        self.frame(stream, body)
    }

    fn me(&self) -> Speaker {
        Speaker {
            name: self.state.own().name.clone(),
            incarnation: self.state.incarnation(),
        }
    }

    fn is_own(&self, name: &str, incarnation: u64) -> bool {
        *name == *self.state.own().name && incarnation == self.state.incarnation()
    }

    fn merge(&mut self, delta: Delta) {
        let peer = |member: &Arc<Member>| Peer {
            name: member.name.clone(),
            incarnation: member.incarnation,
            gossip_address: Some(member.gossip_address),
        };
        self.has_new_entries |= !delta.is_nothing();
        self.members.extend(delta.members.iter().map(peer));
        self.state.merge(delta, self.now);
    }

    fn live_peer(&mut self, theirs: &Summary, round_trip_ms: u64) {
        self.live_peer = Some(Peer {
            name: theirs.name.clone(),
            incarnation: theirs.incarnation,
            gossip_address: Some(theirs.gossip_address),
        });
        self.state.heard(theirs, Some(round_trip_ms), self.now);
    }

    fn contact(&mut self, speaker: &Speaker) {
        let name = &speaker.name;
        let incarnation = speaker.incarnation;
        self.live_peer = Some(Peer {
            name: name.clone(),
            incarnation,
            gossip_address: None,
        });
    }

    fn send(&mut self, stream: &mut Stream, body: Body, step: StreamStep) -> Taken {
        stream.step = step;
        let send = Some(self.frame(stream, body));
        let then = Then::Wait;
        Taken { send, then }
    }

    fn frame(&mut self, stream: &mut Stream, body: Body) -> Vec<u8> {
        stream.sent_ms = self.now.monotonic_ms;
        stream.opened_ms.get_or_insert(stream.sent_ms);
        let frame = Frame {
            asker: stream.opener_number,
            answerer: stream.acceptor_number,
            body,
        };
        seal(self.keys, Kind::Frame, &self.nonce, &frame.write())
    }
}

fn then(then: Then) -> Taken {
    Taken { send: None, then }
}

fn failed(stream: &mut Stream, send: Option<Vec<u8>>, failure: Failure) -> Taken {
    stream.step = StreamStep::Ended;
    let then = Then::Failed(failure);
    Taken { send, then }
}

#[cfg(test)]
mod tests;
