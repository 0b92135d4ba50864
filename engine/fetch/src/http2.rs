//! Translates between the fetcher's HTTP/1.1 and a connection that speaks HTTP/2, without a socket.
//!
//! The `h2` crate does the protocol, and is polled whenever bytes arrive. A response leaves here in
//! chunked HTTP/1.1, so limits, timeouts, redirects and gzip work as for any other.

use crate::error::{FetchError, Phase};
use crate::pool::BodyPool;
use crate::response::{HEAD_BYTES_MAX, ResponseError};
use crate::tls::Input;
use h2::client::{Builder, Connection, ResponseFuture, SendRequest};
use h2::{Reason, RecvStream};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How much a server may send before it waits for us. These bytes are held by the kernel and the
/// server: what is read from the socket is passed on at once.
const WINDOW_BYTES: u32 = 4 << 20;
/// Header fields that belong to a connection of HTTP/1.1 (RFC 9113, section 8.2.2).
const CONNECTION_FIELDS: [&str; 6] = [
    "connection",
    "keep-alive",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// One connection, with at most one request in flight.
pub(crate) struct Http2 {
    pipe: Pipe,
    /// `None` once the connection has ended.
    connection: Option<Connection<Pipe>>,
    requests: SendRequest<bytes::Bytes>,
    response: Response,
    /// Whether the connection must not serve another request.
    pub(crate) is_last: bool,
}

enum Response {
    None,
    Head(ResponseFuture),
    Body(RecvStream),
}

fn context() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

impl Http2 {
    pub(crate) fn new() -> Result<Http2, FetchError> {
        let pipe = Pipe::default();
        let handshake = Builder::new()
            .enable_push(false)
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_header_list_size(HEAD_BYTES_MAX as u32)
            .handshake(pipe.clone());
        // The handshake only writes, which never blocks.
        let Poll::Ready(Ok((requests, connection))) = pin!(handshake).poll(&mut context()) else {
            return Err(malformed("the connection cannot be set up"));
        };
        Ok(Http2 {
            pipe,
            connection: Some(connection),
            requests,
            response: Response::None,
            is_last: false,
        })
    }

    /// Returns the frames to send for `request`, which is in HTTP/1.1.
    pub(crate) fn send(&mut self, request: &[u8]) -> Result<Vec<u8>, FetchError> {
        let request = translate(request).ok_or_else(|| malformed("the URL cannot be sent"))?;
        let sent = self.requests.send_request(request, true);
        self.response = Response::Head(sent.map_err(|error| failure(&error, false))?.0);
        Ok(self.frames())
    }

    /// Replaces the frames in `input` with bytes of the response. Returns the frames to send.
    pub(crate) fn receive(
        &mut self,
        input: &mut Input<'_>,
        pool: &mut BodyPool,
    ) -> Result<Vec<u8>, FetchError> {
        self.pipe.buffers().received.extend(input.bytes());
        self.drive();
        let mut response = pool.take_buffer();
        let result = self.read_response(&mut response);
        input.range = 0..response.len();
        pool.return_buffer(std::mem::replace(&mut input.owned, response));
        result.map(|()| self.frames())
    }

    /// Lets `h2` read and write all that it can. The response reports a failure of the connection.
    fn drive(&mut self) {
        let is_over = |connection: &mut Connection<Pipe>| {
            Pin::new(connection).poll(&mut context()).is_ready()
        };
        self.connection.take_if(is_over);
        if self.connection.is_none() {
            self.is_last = true;
            self.pipe.buffers().received.clear();
        }
    }

    fn frames(&mut self) -> Vec<u8> {
        self.drive();
        std::mem::take(&mut self.pipe.buffers().unsent)
    }

    fn read_response(&mut self, output: &mut Vec<u8>) -> Result<(), FetchError> {
        if let Response::Head(head) = &mut self.response
            && let Poll::Ready(head) = Pin::new(head).poll(&mut context())
        {
            let (head, body) = head.map_err(|error| failure(&error, false))?.into_parts();
            let reason = head.status.canonical_reason().unwrap_or_default();
            let _ = write!(output, "HTTP/1.1 {} {reason}\r\n", head.status.as_u16());
            for (name, value) in &head.headers {
                // `h2` itself compares the length with the body.
                if name != http::header::CONTENT_LENGTH {
                    let line = [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"];
                    output.extend(line.concat());
                }
            }
            output.extend_from_slice(b"transfer-encoding: chunked\r\n\r\n");
            self.response = Response::Body(body);
        }
        while let Response::Body(body) = &mut self.response
            && let Poll::Ready(data) = body.poll_data(&mut context())
        {
            let data = data.transpose().map_err(|error| failure(&error, true))?;
            match data {
                // An empty chunk would end the body.
                Some(data) if data.is_empty() => {}
                Some(data) => {
                    // This fails only if more is released than was received.
                    let _ = body.flow_control().release_capacity(data.len());
                    let _ = write!(output, "{:x}\r\n", data.len());
                    output.extend_from_slice(&data);
                    output.extend_from_slice(b"\r\n");
                }
                None => {
                    output.extend_from_slice(b"0\r\n\r\n");
                    self.response = Response::None;
                }
            }
        }
        Ok(())
    }
}

fn translate(request: &[u8]) -> Option<http::Request<()>> {
    let mut fields = vec![httparse::EMPTY_HEADER; memchr::memchr_iter(b'\n', request).count()];
    let mut parsed = httparse::Request::new(&mut fields);
    parsed.parse(request).ok()?;
    let mut uri = http::Uri::builder().scheme("https");
    let mut request = http::Request::builder().version(http::Version::HTTP_2);
    for field in parsed.headers.iter() {
        let name = field.name.to_ascii_lowercase();
        if name == "host" {
            uri = uri.authority(field.value);
        } else if !CONNECTION_FIELDS.contains(&name.as_str()) {
            request = request.header(name, field.value);
        }
    }
    let uri = uri.path_and_query(parsed.path?).build().ok()?;
    request.uri(uri).body(()).ok()
}

pub(crate) fn malformed(what: impl std::fmt::Display) -> FetchError {
    FetchError::Body {
        cause: "malformed_response",
        message: format!("HTTP/2: {what}"),
    }
}

/// The error's own text is not used, because it may quote bytes from the server.
fn failure(error: &h2::Error, has_head: bool) -> FetchError {
    match error.reason() {
        Some(reason) if error.is_library() && reason != Reason::NO_ERROR => malformed(
            format_args!("the response is malformed or too large: {reason}"),
        ),
        // The server did not take the request, so it can be repeated on a new connection.
        None | Some(Reason::NO_ERROR | Reason::REFUSED_STREAM) if !has_head => {
            FetchError::Response {
                error: ResponseError::NoResponse,
                phase: Phase::Wait,
            }
        }
        reason => FetchError::Body {
            cause: "closed",
            message: format!(
                "HTTP/2: the server broke off the response: {}",
                reason.unwrap_or(Reason::CANCEL)
            ),
        },
    }
}

/// The in-memory stream that `h2` uses instead of a socket. It needs no waker, because it is polled
/// after each change.
#[derive(Clone, Default)]
struct Pipe(Arc<Mutex<Buffers>>);

#[derive(Default)]
struct Buffers {
    received: VecDeque<u8>,
    unsent: Vec<u8>,
}

impl Pipe {
    fn buffers(&self) -> MutexGuard<'_, Buffers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let received = &mut self.buffers().received;
        if received.is_empty() {
            *received = VecDeque::new();
            return Poll::Pending;
        }
        let front = received.as_slices().0;
        let len = front.len().min(buffer.remaining());
        buffer.put_slice(&front[..len]);
        received.drain(..len);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.buffers().unsent.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
