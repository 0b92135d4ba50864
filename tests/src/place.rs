//! Runs processes and requests on loopback or in a network namespace of the test.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::Arc;

use crate::engine::ringscrape;
use crate::http::{self, Response};
use crate::lan::Lan;
use crate::net;

/// Where a process runs.
#[derive(Debug, Clone)]
pub enum Place {
    /// The test's own loopback interface.
    Loopback,
    /// The host with this number in a test network.
    Host(Arc<Lan>, usize),
}

impl Place {
    /// The binary under test.
    pub fn command(&self) -> Command {
        match self {
            Self::Loopback => Command::new(ringscrape()),
            Self::Host(lan, host) => lan.command(*host, ringscrape()),
        }
    }

    /// Address that it is reached at.
    pub fn ip(&self) -> Ipv4Addr {
        match self {
            Self::Loopback => Ipv4Addr::LOCALHOST,
            Self::Host(lan, host) => lan.address(*host),
        }
    }

    /// An address there; on a host of its own no other process takes ports.
    pub fn address(&self, port: u16) -> SocketAddr {
        match self {
            Self::Loopback => net::free_address(),
            Self::Host(..) => SocketAddr::new(IpAddr::V4(self.ip()), port),
        }
    }

    /// Runs `request` so that its sockets are opened there.
    pub fn request(
        &self,
        request: impl FnOnce() -> io::Result<Response> + Send,
    ) -> io::Result<Response> {
        match self {
            Self::Loopback => request(),
            Self::Host(lan, host) => lan.within(*host, request)?,
        }
    }

    /// `GET path` from there.
    pub fn get(&self, address: SocketAddr, path: &str) -> io::Result<Response> {
        self.request(|| http::get(address, path))
    }
}
