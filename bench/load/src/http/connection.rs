//! Holds the state of an accepted connection and writes replies to it.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::stream::Stream;

/// A reply in up to three parts, so that shared bodies are never copied.
pub(crate) struct Reply {
    /// Status line, headers and the first bytes of the body.
    pub(crate) head: Vec<u8>,
    /// The shared middle of the body.
    pub(crate) rest: Option<Arc<[u8]>>,
    /// The last bytes of the body.
    pub(crate) back: [u8; 8],
    /// How many bytes of `back` are sent.
    pub(crate) back_len: usize,
    pub(crate) delivery: Delivery,
    /// Passed to `Handler::completed` once the whole reply has been written to the socket.
    pub(crate) token: u64,
    /// Closes the connection after the reply.
    pub(crate) close: bool,
}

/// How a reply is sent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Delivery {
    /// Sent completely and without delay.
    Plain,
    /// Sent after a pause.
    Late(Duration),
    /// Sent in 16 pieces with this pause between them.
    Dribble(Duration),
    /// About half of the body is sent, then the connection is closed.
    Cut,
    /// Nothing is sent, and the connection is closed.
    HangUp,
}

impl Reply {
    pub(crate) fn json(value: &impl serde::Serialize) -> Reply {
        let json =
            serde_json::to_vec_pretty(value).expect("BUG: a report cannot be serialised as JSON");
        Reply::new("200 OK", "application/json", &json)
    }

    /// A whole reply with a body; `status` is e.g. `200 OK`.
    pub(crate) fn new(status: &str, content_type: &str, body: &[u8]) -> Reply {
        Reply::with_headers(status, &format!("Content-Type: {content_type}\r\n"), body)
    }

    /// A whole reply; `headers` are complete lines.
    pub(crate) fn with_headers(status: &str, headers: &str, body: &[u8]) -> Reply {
        let length = if status.starts_with("204") {
            String::new()
        } else {
            format!("Content-Length: {}\r\n", body.len())
        };
        let mut front = format!("HTTP/1.1 {status}\r\n{headers}{length}\r\n").into_bytes();
        front.extend_from_slice(body);
        Reply::of(front)
    }

    /// A reply whose bytes are all in `head`.
    pub(crate) fn of(front: Vec<u8>) -> Reply {
        Reply {
            head: front,
            rest: None,
            back: [0; 8],
            back_len: 0,
            delivery: Delivery::Plain,
            token: 0,
            close: false,
        }
    }

    fn len(&self) -> usize {
        self.head.len() + self.rest.as_ref().map_or(0, |rest| rest.len()) + self.back_len
    }
}

/// What a connection waits for.
pub(crate) enum State {
    /// Waiting for the rest of a request.
    Reading,
    /// Waiting for a timer, after which sending starts or resumes. The number is the bytes sent so
    /// far.
    Held(Reply, usize),
    /// Waiting for the socket to become writable. The number is the bytes sent so far.
    Writing(Reply, usize),
}

/// A connection of a server.
pub(crate) struct Connection {
    pub(crate) stream: Stream,
    pub(crate) input: Vec<u8>,
    /// The total length of the request being read, or 0 if unknown.
    pub(crate) wanted: usize,
    pub(crate) state: State,
    /// The epoll events that the socket is registered for.
    pub(crate) interest: crate::sys::Interest,
    /// Distinguishes successive connections that reuse one index in the server's connection table.
    pub(crate) generation: u32,
}

/// The outcome of an attempt to send a reply.
pub(crate) enum Sent {
    /// The whole reply has been written to the socket.
    Whole,
    /// The socket buffer is full. Holds the total bytes sent so far.
    Part(usize),
    /// Sending pauses on purpose. Holds the total bytes sent so far and the time to resume.
    Pause(usize, Instant),
    /// The connection must be closed, because the reply was cut on purpose or the peer is gone.
    Over,
}

impl Connection {
    /// Sends as much of `reply` as possible, starting at byte offset `sent`.
    pub(crate) fn send(&mut self, reply: &Reply, sent: usize) -> Sent {
        let total = reply.len();
        let (end, pause) = match reply.delivery {
            Delivery::Plain | Delivery::Late(_) => (total, None),
            Delivery::Cut => (reply.head.len() + (total - reply.head.len()) / 2, None),
            Delivery::Dribble(pause) => ((sent + total / 16 + 1).min(total), Some(pause)),
            Delivery::HangUp => return Sent::Over,
        };
        let mut sent = sent;
        while sent < end {
            match self.write(reply, sent, end) {
                Ok(0) => return Sent::Over,
                Ok(length) => sent += length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Sent::Part(sent),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return Sent::Over,
            }
        }
        match self.stream.flush() {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Sent::Part(sent),
            Err(_) => return Sent::Over,
        }
        match pause {
            Some(pause) if sent < total => Sent::Pause(sent, Instant::now() + pause),
            _ if sent < total => Sent::Over,
            _ => Sent::Whole,
        }
    }

    fn write(&mut self, reply: &Reply, sent: usize, end: usize) -> io::Result<usize> {
        let parts: [&[u8]; 3] = [
            &reply.head,
            reply.rest.as_deref().unwrap_or_default(),
            &reply.back[..reply.back_len],
        ];
        let mut slices = [IoSlice::new(&[]), IoSlice::new(&[]), IoSlice::new(&[])];
        let mut start = 0;
        let mut used = 0;
        for part in parts {
            let from = sent.max(start);
            let to = end.min(start + part.len());
            if from < to {
                slices[used] = IoSlice::new(&part[from - start..to - start]);
                used += 1;
            }
            start += part.len();
        }
        self.stream.write(&slices[..used])
    }
}
