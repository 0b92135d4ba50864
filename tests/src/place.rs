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
    /// A command that runs the `ringscrape` binary on this host.
    pub fn command(&self) -> Command {
        match self {
            Self::Loopback => Command::new(ringscrape()),
            Self::Host(lan, host) => lan.command(*host, ringscrape()),
        }
    }

    /// The IP address of this host.
    pub fn ip(&self) -> Ipv4Addr {
        match self {
            Self::Loopback => Ipv4Addr::LOCALHOST,
            Self::Host(lan, host) => lan.address(*host),
        }
    }

    /// A listen address: `port` in a namespace, which no other test shares, or any free port on
    /// loopback.
    pub fn address(&self, port: u16) -> SocketAddr {
        match self {
            Self::Loopback => net::free_address(),
            Self::Host(..) => SocketAddr::new(IpAddr::V4(self.ip()), port),
        }
    }

    /// Runs `request` in this host's network namespace.
    pub fn request(
        &self,
        request: impl FnOnce() -> io::Result<Response> + Send,
    ) -> io::Result<Response> {
        match self {
            Self::Loopback => request(),
            Self::Host(lan, host) => lan.within(*host, request)?,
        }
    }

    /// Sends `GET path` from this host's network namespace.
    pub fn get(&self, address: SocketAddr, path: &str) -> io::Result<Response> {
        self.request(|| http::get(address, path))
    }
}
