//! Implements the fetcher's [`Driver`] with non-blocking sockets and edge-triggered epoll.
//!
//! Each socket is registered with epoll once. Sockets report kernel arrival times
//! (`SO_TIMESTAMPNS`), because the scraping thread may not read the data until the next iteration
//! of its loop.

use super::driver::{Driver, EVENTS_MAX, Event, OpenError, Received};
use super::socket::{errno, is_quiet, open, receive_with_time, retry, socket_error, unix_address};
use super::wake::LoopWaker;
use nix::sys::epoll::{self, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use socket2::{SockAddr, Socket};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Size of the shared receive buffer, in bytes.
const RECEIVE_BYTES: usize = 64 * 1024;
/// Free space before the received bytes, into which an incomplete line from the previous read is
/// copied.
const HEADROOM_BYTES: usize = 8 * 1024;

/// The epoll driver.
#[derive(Debug)]
pub struct Epoll {
    epoll: epoll::Epoll,
    events: Vec<EpollEvent>,
    buffer: Box<[u8]>,
    waker: Arc<LoopWaker>,
}

impl Epoll {
    /// Creates a driver with no connections.
    ///
    /// # Errors
    /// epoll_create1(2) or eventfd(2) failed: too many open files, or no memory.
    pub fn new() -> io::Result<Epoll> {
        Ok(Epoll {
            epoll: epoll::Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            events: vec![EpollEvent::empty(); EVENTS_MAX],
            buffer: vec![0; HEADROOM_BYTES + RECEIVE_BYTES].into(),
            waker: LoopWaker::new()?,
        })
    }

    fn open(&self, token: u64, address: &SockAddr) -> Result<Socket, OpenError> {
        let socket = open(address, libc::SOCK_NONBLOCK).map_err(socket_error)?;
        match socket.connect(address) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => {
                return Err(OpenError::Connect(errno(&error)));
            }
            _ => {}
        }
        // Register after connect, because an unconnected socket reports a hang-up.
        let flags = EpollFlags::EPOLLIN
            | EpollFlags::EPOLLOUT
            | EpollFlags::EPOLLRDHUP
            | EpollFlags::EPOLLET;
        let added = self.epoll.add(&socket, EpollEvent::new(flags, token));
        added.map_err(|errno| OpenError::Socket(errno as i32))?;
        Ok(socket)
    }
}

impl AsFd for Epoll {
    /// The epoll descriptor, for the shard's loop to poll. It is readable when events are pending.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.0.as_fd()
    }
}

impl Driver for Epoll {
    type Connection = Socket;

    fn connect(&mut self, token: u64, address: SocketAddr) -> Result<Socket, OpenError> {
        self.open(token, &address.into())
    }

    fn connect_unix(&mut self, token: u64, path: &Path) -> Result<Socket, OpenError> {
        self.open(token, &unix_address(path)?)
    }

    fn send(&mut self, connection: &mut Socket, bytes: &[u8]) -> io::Result<usize> {
        // Pass MSG_NOSIGNAL, which socket2 does not add by itself, so that a closed connection does
        // not raise SIGPIPE.
        retry(|| connection.send_with_flags(bytes, libc::MSG_NOSIGNAL))
    }

    fn receive(&mut self, connection: &mut Socket) -> io::Result<Received<'_>> {
        let fd = connection.as_raw_fd();
        let space = &mut self.buffer[HEADROOM_BYTES..];
        let (len, arrival_unix_ns) = retry(|| receive_with_time(fd, space))?;
        Ok(Received {
            start: HEADROOM_BYTES,
            end: HEADROOM_BYTES + len,
            arrival_unix_ns,
            // On a stream socket, a short read means that the kernel's buffer is empty (epoll(7)).
            // A later FIN triggers its own event.
            drained: len < RECEIVE_BYTES,
            buffer: &mut self.buffer,
        })
    }

    fn is_quiet(&mut self, connection: &mut Socket) -> bool {
        is_quiet(connection)
    }

    fn close(&mut self, connection: Socket) {
        // Closing the last descriptor removes the socket from the epoll set.
        drop(connection);
    }

    fn events(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        let count = retry(|| Ok(self.epoll.wait(&mut self.events, EpollTimeout::ZERO)?))?;
        let closed = EpollFlags::EPOLLRDHUP | EpollFlags::EPOLLHUP | EpollFlags::EPOLLERR;
        events.extend(self.events[..count].iter().map(|event| Event {
            token: event.data(),
            closed: event.events().intersects(closed),
            readable: event.events().contains(EpollFlags::EPOLLIN),
        }));
        Ok(())
    }

    fn wait(&mut self, timeout: Option<Duration>, wake_on_readable: bool) -> io::Result<()> {
        // The waker is not in the epoll set, so a shard can wait for it alone and not be woken by
        // incoming data.
        let sockets = wake_on_readable.then(|| self.epoll.0.as_fd());
        self.waker.wait(timeout, sockets)
    }

    fn waker(&self) -> Arc<LoopWaker> {
        Arc::clone(&self.waker)
    }

    fn memory_bytes(&self) -> usize {
        self.buffer.len() + size_of_val(&self.events[..])
    }
}
