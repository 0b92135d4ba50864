//! Wraps both I/O backends in one [`Driver`], so that the fetcher is compiled only once.

use super::driver::{Driver, Event, OpenError, Received};
use super::epoll::Epoll;
use super::ring::{RingConnection, Uring};
use super::wake::LoopWaker;
use socket2::Socket;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A socket driver that uses either epoll or io_uring.
#[derive(Debug)]
pub enum Sockets {
    /// epoll, which needs one system call for each send and receive.
    Epoll(Epoll),
    /// io_uring, which submits connects and requests in batches and receives into shared buffers.
    Uring(Box<Uring>),
}

/// A connection of either backend.
#[derive(Debug)]
pub enum Connection {
    /// A socket registered with epoll.
    Epoll(Socket),
    /// A connection of the io_uring driver.
    Uring(RingConnection),
}

const WRONG_BACKEND: &str = "BUG: the connection belongs to the other I/O backend";

impl Driver for Sockets {
    type Connection = Connection;

    fn connect(&mut self, token: u64, address: SocketAddr) -> Result<Connection, OpenError> {
        match self {
            Self::Epoll(driver) => driver.connect(token, address).map(Connection::Epoll),
            Self::Uring(driver) => driver.connect(token, address).map(Connection::Uring),
        }
    }

    fn connect_unix(&mut self, token: u64, path: &Path) -> Result<Connection, OpenError> {
        match self {
            Self::Epoll(driver) => driver.connect_unix(token, path).map(Connection::Epoll),
            Self::Uring(driver) => driver.connect_unix(token, path).map(Connection::Uring),
        }
    }

    fn send(&mut self, connection: &mut Connection, bytes: &[u8]) -> io::Result<usize> {
        match (self, connection) {
            (Self::Epoll(driver), Connection::Epoll(own)) => driver.send(own, bytes),
            (Self::Uring(driver), Connection::Uring(own)) => driver.send(own, bytes),
            _ => panic!("{WRONG_BACKEND}"),
        }
    }

    fn receive(&mut self, connection: &mut Connection) -> io::Result<Received<'_>> {
        match (self, connection) {
            (Self::Epoll(driver), Connection::Epoll(own)) => driver.receive(own),
            (Self::Uring(driver), Connection::Uring(own)) => driver.receive(own),
            _ => panic!("{WRONG_BACKEND}"),
        }
    }

    fn is_quiet(&mut self, connection: &mut Connection) -> bool {
        match (self, connection) {
            (Self::Epoll(driver), Connection::Epoll(own)) => driver.is_quiet(own),
            (Self::Uring(driver), Connection::Uring(own)) => driver.is_quiet(own),
            _ => panic!("{WRONG_BACKEND}"),
        }
    }

    fn close(&mut self, connection: Connection) {
        match (self, connection) {
            (Self::Epoll(driver), Connection::Epoll(own)) => driver.close(own),
            (Self::Uring(driver), Connection::Uring(own)) => driver.close(own),
            _ => panic!("{WRONG_BACKEND}"),
        }
    }

    fn events(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        match self {
            Self::Epoll(driver) => driver.events(events),
            Self::Uring(driver) => driver.events(events),
        }
    }

    fn has_more_events(&mut self) -> bool {
        match self {
            Self::Epoll(driver) => driver.has_more_events(),
            Self::Uring(driver) => driver.has_more_events(),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Epoll(driver) => driver.flush(),
            Self::Uring(driver) => driver.flush(),
        }
    }

    fn wait(&mut self, timeout: Option<Duration>, wake_on_readable: bool) -> io::Result<()> {
        match self {
            Self::Epoll(driver) => driver.wait(timeout, wake_on_readable),
            Self::Uring(driver) => driver.wait(timeout, wake_on_readable),
        }
    }

    fn waker(&self) -> Arc<LoopWaker> {
        match self {
            Self::Epoll(driver) => driver.waker(),
            Self::Uring(driver) => driver.waker(),
        }
    }

    fn memory_bytes(&self) -> usize {
        match self {
            Self::Epoll(driver) => driver.memory_bytes(),
            Self::Uring(driver) => driver.memory_bytes(),
        }
    }
}
