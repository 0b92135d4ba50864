//! Fetches the targets of one shard over HTTP and delivers their bodies as uncompressed windows.
//!
//! The shard's loop starts fetches and times them out, and a [`BodySink`] receives the bodies.
//! Nothing here spawns a task or reads a clock, and only [`Fetcher::wait`] blocks.
//!
//! Invariants:
//!
//! 1. Every started fetch ends in exactly one [`BodySink::done`], unless its id is forgotten.
//! 2. An idle connection costs a file descriptor, a table entry and its TLS keys, but no buffer,
//!    unless it speaks HTTP/2.
//! 3. [`FetcherLimits`] bounds the memory that a hostile server can occupy.
//!
//! Resolving names and reading credentials block, so the caller does them.

mod admission;
mod advice;
mod body;
mod channel;
pub mod content_type;
mod driver;
mod epoll;
mod error;
mod exchange;
mod fetcher;
pub mod fuzz;
mod http2;
mod http2_offer;
pub mod inflate;
mod limits;
mod pool;
mod redirect;
mod request;
pub mod response;
mod ring;
mod route;
mod socket;
mod sockets;
#[cfg(test)]
mod tests;
mod tls;
mod tunnel;
mod wake;
mod whole;

pub use driver::{Driver, EVENTS_MAX, Event, OpenError, Received};
pub use epoll::Epoll;
pub use error::{FetchError, Phase, TlsError};
pub use fetcher::Fetcher;
pub use limits::{FetcherLimits, MemoryUse};
pub use request::{FetchRequest, RequestError, RequestSettings, accept};
pub use ring::Uring;
pub use route::{Access, Transport};
pub use sockets::Sockets;
pub use wake::LoopWaker;

use ringscrape_exposition::Dialect;

/// Receives the response bodies. For each fetch, the fetcher calls `head`, then `window` for each
/// slice of the body until `last` is set, then `done`. After an error only `done` follows.
pub trait BodySink {
    /// Called when a body begins. `dialect` is its exposition format.
    ///
    /// # Errors
    /// Returning an error rejects the body and fails the fetch with that error.
    fn head(&mut self, id: u32, dialect: Dialect) -> Result<(), FetchError>;

    /// Receives the next slice of the uncompressed body, called a window, and returns how many
    /// bytes it consumed. Unconsumed bytes are passed again at the start of the next window.
    ///
    /// Each window has at least one new `\n`, except the final one, where `last` is set. The final
    /// window may be empty, and its return value is ignored. To skip a body but still learn its
    /// size and completeness, return `bytes.len()`.
    ///
    /// # Errors
    /// Returning an error closes the connection and fails the fetch with that error.
    fn window(&mut self, id: u32, bytes: &[u8], last: bool) -> Result<usize, FetchError>;

    /// Called when the fetch ends. `Ok` means that the status was 200 and the whole body was
    /// delivered.
    fn done(&mut self, id: u32, result: Result<FetchStats, FetchError>);

    /// Asks for the addresses of a redirect's host. Pass them to [`Fetcher::resolved`].
    fn need_address(&mut self, id: u32, host: &str, port: u16);

    /// Asks for the addresses of the target's own host, if the fetch was started with expired ones.
    /// Pass them to [`Fetcher::deliver_addresses`].
    #[doc(hidden)]
    fn need_current_addresses(&mut self, _id: u32) {}

    /// Receives the next bytes of a body that comes with an error status or in an unknown format.
    /// They are still compressed if they were sent so.
    #[doc(hidden)]
    fn error_body(&mut self, _id: u32, _bytes: &[u8]) {}
}

/// Statistics of one fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchStats {
    /// The HTTP status of the final response, which is always 200.
    pub status: u16,
    /// Bytes received, including response headers and redirects.
    pub wire_bytes: u64,
    /// Bytes of the uncompressed body.
    pub body_bytes: u64,
    /// From the start of the fetch to the arrival of its last byte in this machine's kernel.
    pub duration_ns: u64,
    /// Whether the request reused a keep-alive connection.
    pub connection_reused: bool,
}

/// The clocks at one moment, read by the caller once for each turn of its loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The monotonic clock.
    pub monotonic_ns: u64,
    /// The wall clock, which can jump.
    pub unix_ns: i64,
}
