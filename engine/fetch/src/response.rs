//! Reads an HTTP/1.1 response incrementally and returns its head and the ranges of its body.
//!
//! Nothing is copied, except a head that arrives in parts. Interim responses (1xx) are skipped. The
//! result does not depend on how the input is split.
//! Source: RFC 9112.

mod chunked;
mod head;

pub use head::{Encoding, Framing, HEAD_BYTES_MAX, Head};

use chunked::Chunked;
use std::ops::Range;

/// The maximum number of interim (1xx) responses skipped before the final one.
const INTERIM_MAX: u8 = 16;

/// A response that is not HTTP/1.1, or ends too early. The connection can't be used again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    /// The bytes do not begin as an HTTP/1 response.
    #[error("malformed HTTP response: it begins with {0:?}")]
    NotHttp(String),
    /// The status line or a header is malformed.
    #[error("malformed HTTP response: {0}")]
    Head(&'static str),
    /// The head exceeds the size limit.
    #[error("HTTP response head longer than {HEAD_BYTES_MAX} bytes")]
    HeadTooLong,
    /// There are more than `INTERIM_MAX` interim (1xx) responses.
    #[error("malformed HTTP response: more than {INTERIM_MAX} interim responses")]
    Interim,
    /// The server sent an unsolicited 101 Switching Protocols.
    #[error("malformed HTTP response: unexpected status 101 Switching Protocols")]
    Switching,
    /// `Content-Length` is not a number, or is repeated with different values.
    #[error("malformed HTTP response: bad Content-Length {0:?}")]
    ContentLength(String),
    /// A transfer coding other than `chunked`.
    #[error("malformed HTTP response: unsupported Transfer-Encoding {0:?}")]
    TransferEncoding(String),
    /// The chunked encoding is malformed.
    #[error("malformed chunked body: {0}")]
    Chunk(&'static str),
    /// The connection closed before the first byte, for example a stale keep-alive connection.
    #[error("EOF: the server closed the connection before it responded")]
    NoResponse,
    /// The connection closed in the middle of the response head.
    #[error("unexpected EOF: the server closed the connection inside the response head")]
    HeadTruncated,
    /// The connection closed before the end of the body.
    #[error("unexpected EOF: the server closed the connection before the end of the body")]
    BodyTruncated,
}

impl ResponseError {
    /// Whether the server closed the connection too early, as opposed to sending invalid bytes.
    pub fn is_early_close(&self) -> bool {
        matches!(
            self,
            Self::NoResponse | Self::HeadTruncated | Self::BodyTruncated
        )
    }
}

/// What [`ResponseReader::step`] found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The head is complete and has been written to the `head` argument.
    Head,
    /// A non-empty range of the input holds body bytes. They are not decompressed.
    Body(Range<usize>),
    /// All input was consumed and the response is not complete yet.
    NeedMore,
    /// The response has ended. Any remaining input is not part of it.
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Head,
    Length { remaining: u64 },
    Chunked(Chunked),
    Close,
    Done,
}

/// How much has been seen of the blank line that ends the response headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BlankLine {
    InLine,
    Lf,
    LfCr,
}

/// Reads one response incrementally. Holds no memory unless a head arrives in parts.
#[derive(Debug)]
pub struct ResponseReader {
    state: State,
    ending: BlankLine,
    interim: u8,
    /// Start of a head whose end has not arrived; at most `HEAD_BYTES_MAX`.
    partial_head: Vec<u8>,
    started: bool,
}

impl Default for ResponseReader {
    fn default() -> ResponseReader {
        ResponseReader {
            state: State::Head,
            ending: BlankLine::InLine,
            interim: 0,
            partial_head: Vec::new(),
            started: false,
        }
    }
}

impl ResponseReader {
    /// Continues at `input[*pos]` and advances `*pos`. Call it until it returns `NeedMore` or
    /// `End`. `head` is filled when it returns `Step::Head`.
    ///
    /// # Errors
    /// The bytes are not a valid HTTP/1 response. The reader must not be used afterwards.
    pub fn step(
        &mut self,
        input: &[u8],
        pos: &mut usize,
        head: &mut Head,
    ) -> Result<Step, ResponseError> {
        self.started |= *pos < input.len();
        loop {
            match &mut self.state {
                State::Head => match self.read_head(input, pos, head)? {
                    None => return Ok(Step::NeedMore),
                    Some(100..=199) => continue,
                    Some(_) => return Ok(Step::Head),
                },
                State::Length { remaining } => {
                    let available = input.len() - *pos;
                    if available == 0 {
                        return Ok(Step::NeedMore);
                    }
                    let used = usize::try_from(*remaining).map_or(available, |r| r.min(available));
                    *remaining -= used as u64;
                    if *remaining == 0 {
                        self.state = State::Done;
                    }
                    let range = *pos..*pos + used;
                    *pos += used;
                    return Ok(Step::Body(range));
                }
                State::Chunked(chunked) => match chunked.step(input, pos)? {
                    Some(range) => return Ok(Step::Body(range)),
                    None if *chunked == Chunked::Done => self.state = State::Done,
                    None => return Ok(Step::NeedMore),
                },
                State::Close if *pos < input.len() => {
                    let range = *pos..input.len();
                    *pos = input.len();
                    return Ok(Step::Body(range));
                }
                State::Close => return Ok(Step::NeedMore),
                State::Done => return Ok(Step::End),
            }
        }
    }

    /// Handles EOF after all input.
    ///
    /// # Errors
    /// The response is incomplete.
    pub fn closed(&mut self) -> Result<(), ResponseError> {
        match self.state {
            State::Head if !self.started => Err(ResponseError::NoResponse),
            State::Head => Err(ResponseError::HeadTruncated),
            State::Length { .. } | State::Chunked(_) => Err(ResponseError::BodyTruncated),
            State::Close | State::Done => {
                self.state = State::Done;
                Ok(())
            }
        }
    }

    /// Marks the last `bytes` bytes of the most recently returned body range as unread. The caller
    /// must pass them again at the start of the next input.
    pub fn unread(&mut self, bytes: usize) {
        let bytes = bytes as u64;
        self.state = match self.state {
            State::Length { remaining } => State::Length {
                remaining: remaining + bytes,
            },
            State::Done => State::Length { remaining: bytes },
            State::Chunked(Chunked::Data { remaining }) => State::Chunked(Chunked::Data {
                remaining: remaining + bytes,
            }),
            State::Chunked(_) => State::Chunked(Chunked::Data { remaining: bytes }),
            state => state,
        };
    }

    /// Whether a byte of the response has been seen.
    pub fn has_started(&self) -> bool {
        self.started
    }

    /// Reads a head and returns its status once it is complete.
    fn read_head(
        &mut self,
        input: &[u8],
        pos: &mut usize,
        head: &mut Head,
    ) -> Result<Option<u16>, ResponseError> {
        let rest = &input[*pos..];
        if rest.is_empty() {
            return Ok(None);
        }
        self.check_beginning(rest)?;
        let Some(len) = self.find_end(rest) else {
            if self.partial_head.len() + rest.len() > HEAD_BYTES_MAX {
                return Err(ResponseError::HeadTooLong);
            }
            self.partial_head.extend_from_slice(rest);
            *pos = input.len();
            return Ok(None);
        };
        if self.partial_head.len() + len > HEAD_BYTES_MAX {
            return Err(ResponseError::HeadTooLong);
        }
        if self.partial_head.is_empty() {
            head::read(&rest[..len], head)?;
        } else {
            self.partial_head.extend_from_slice(&rest[..len]);
            head::read(&self.partial_head, head)?;
            self.partial_head = Vec::new();
        }
        *pos += len;
        match head.status {
            101 => return Err(ResponseError::Switching),
            100..=199 if self.interim == INTERIM_MAX => return Err(ResponseError::Interim),
            100..=199 => {
                self.interim += 1;
                return Ok(Some(head.status));
            }
            _ => {}
        }
        self.state = match head.framing {
            Framing::Empty => State::Done,
            Framing::Length(remaining) => State::Length { remaining },
            Framing::Chunked => State::Chunked(Chunked::START),
            Framing::Close => State::Close,
        };
        Ok(Some(head.status))
    }

    /// Rejects another protocol, such as TLS, at its first bytes instead of timing out.
    fn check_beginning(&self, rest: &[u8]) -> Result<(), ResponseError> {
        const BEGINNING: &[u8] = b"HTTP/";
        let seen = self.partial_head.len();
        let expected = BEGINNING.get(seen..).unwrap_or_default();
        let len = expected.len().min(rest.len());
        if expected[..len] == rest[..len] {
            return Ok(());
        }
        let known = &BEGINNING[..seen.min(BEGINNING.len())];
        let fault = expected
            .iter()
            .zip(rest)
            .take_while(|(e, r)| e == r)
            .count();
        let shown = [known, &rest[..fault + 1]].concat();
        Err(ResponseError::NotHttp(
            String::from_utf8_lossy(&shown).into_owned(),
        ))
    }

    /// If the head ends within `rest`, returns the offset just past its final blank line.
    fn find_end(&mut self, rest: &[u8]) -> Option<usize> {
        let mut at = 0;
        loop {
            // Inside a line, skip ahead to the newline.
            if self.ending == BlankLine::InLine {
                at += memchr::memchr(b'\n', &rest[at..])? + 1;
                self.ending = BlankLine::Lf;
            }
            let byte = *rest.get(at)?;
            at += 1;
            self.ending = match (self.ending, byte) {
                (_, b'\n') => {
                    self.ending = BlankLine::InLine;
                    return Some(at);
                }
                (BlankLine::Lf, b'\r') => BlankLine::LfCr,
                _ => BlankLine::InLine,
            };
        }
    }
}
