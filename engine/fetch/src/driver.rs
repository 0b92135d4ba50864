//! Defines the socket operations that the fetcher needs; `epoll.rs` and `ring.rs` implement them.

use super::wake::LoopWaker;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Non-blocking connections with an event queue.
///
/// After `io::ErrorKind::WouldBlock` an event will follow. Only [`Driver::wait`] blocks.
pub trait Driver {
    /// An open or pending connection, which must be passed to [`Driver::close`].
    type Connection;

    /// Starts connecting. Events carry `token`. The first result of [`Driver::send`] other than
    /// `WouldBlock` shows whether the connect succeeded.
    ///
    /// # Errors
    /// socket(2) or connect(2) failed at once. Nothing is left open.
    fn connect(&mut self, token: u64, address: SocketAddr) -> Result<Self::Connection, OpenError>;

    /// Like [`Driver::connect`], for a Unix socket.
    ///
    /// # Errors
    /// socket(2) or connect(2) failed at once, or the driver does not support Unix sockets.
    fn connect_unix(&mut self, _token: u64, _path: &Path) -> Result<Self::Connection, OpenError> {
        Err(OpenError::Socket(libc::EAFNOSUPPORT))
    }

    /// Sends a non-empty prefix of `bytes` and returns its length.
    ///
    /// # Errors
    /// `WouldBlock`, or the connection or the connect failed.
    fn send(&mut self, connection: &mut Self::Connection, bytes: &[u8]) -> io::Result<usize>;

    /// Borrows the bytes that have arrived.
    ///
    /// # Errors
    /// `WouldBlock`, or the connection failed.
    fn receive(&mut self, connection: &mut Self::Connection) -> io::Result<Received<'_>>;

    /// Whether an idle connection can be reused, because neither data nor EOF is pending.
    fn is_quiet(&mut self, connection: &mut Self::Connection) -> bool;

    /// Closes a connection. Events with its token may still be queued.
    fn close(&mut self, connection: Self::Connection);

    /// Appends up to [`EVENTS_MAX`] new events without blocking.
    ///
    /// # Errors
    /// The event queue failed, which is fatal for the shard.
    fn events(&mut self, events: &mut Vec<Event>) -> io::Result<()>;

    /// Whether more events are pending although [`Driver::events`] returned fewer than its maximum.
    fn has_more_events(&mut self) -> bool {
        false
    }

    /// Submits queued operations. [`Driver::events`] and [`Driver::wait`] also do this.
    ///
    /// # Errors
    /// The event queue failed, which is fatal for the shard.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Blocks until [`Driver::waker`] is used or `timeout` passes. If `wake_on_readable` is set,
    /// socket events also end the wait. May return early.
    ///
    /// # Errors
    /// The wait system call failed for lack of memory.
    fn wait(&mut self, timeout: Option<Duration>, wake_on_readable: bool) -> io::Result<()>;

    /// A handle with which any thread can end the current or next [`Driver::wait`].
    fn waker(&self) -> Arc<LoopWaker>;

    /// The size of the driver's buffers. Connections have none of their own.
    fn memory_bytes(&self) -> usize;
}

/// The maximum number of events that one call of [`Driver::events`] returns.
pub const EVENTS_MAX: usize = 1024;

/// A change of a connection's readiness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Event {
    /// The token passed to [`Driver::connect`].
    pub token: u64,
    /// The peer closed its side or the connection failed. A read will not block.
    pub closed: bool,
    /// Data may be ready to read.
    pub readable: bool,
}

/// Received bytes in `buffer[start..end]`. The caller may overwrite the space before them.
#[derive(Debug)]
pub struct Received<'a> {
    /// The driver's receive buffer.
    pub buffer: &'a mut [u8],
    /// Where the bytes begin.
    pub start: usize,
    /// Where the bytes end. An empty range means EOF.
    pub end: usize,
    /// When the last byte arrived, in ns since the Unix epoch, if the kernel reported it.
    pub arrival_unix_ns: Option<i64>,
    /// Whether all available data has been read from the socket, so that further data will raise a
    /// new event.
    pub drained: bool,
}

/// Why a connection could not be opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenError {
    /// socket(2) failed, or the socket could not be registered for events. Holds the `errno`.
    Socket(i32),
    /// connect(2) failed immediately with this `errno`.
    Connect(i32),
}
