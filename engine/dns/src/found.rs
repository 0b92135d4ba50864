//! Defines the result of looking up a host name.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// An address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    /// IPv4, from A records.
    V4,
    /// IPv6, from AAAA records.
    V6,
}

impl Family {
    /// The family of `address`.
    pub fn of(address: &SocketAddr) -> Self {
        if address.is_ipv4() {
            Self::V4
        } else {
            Self::V6
        }
    }
}

/// Alternates the addresses of two families, so that a broken one delays a connection only once.
pub fn interleave(
    first: impl Iterator<Item = SocketAddr>,
    second: impl Iterator<Item = SocketAddr>,
) -> Vec<SocketAddr> {
    let mut first = first.fuse();
    let mut second = second.fuse();
    let mut all = Vec::new();
    while let pair @ ([Some(_), _] | [_, Some(_)]) = [first.next(), second.next()] {
        all.extend(pair.into_iter().flatten());
    }
    all
}

/// The addresses of a host name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAddresses {
    /// The addresses in the order in which to try them, with port 0. Not empty.
    pub addresses: Vec<SocketAddr>,
    /// How long they stay valid.
    pub ttl: Duration,
    /// The fully qualified name under which DNS has them, if they are from DNS.
    pub full_name: Option<Arc<str>>,
    /// The family whose query failed, so that nothing is known about its addresses.
    pub unanswered: Option<Family>,
}

impl HostAddresses {
    /// The addresses with `port`.
    pub fn with_port(&self, port: u16) -> impl Iterator<Item = SocketAddr> {
        self.addresses.iter().copied().map(move |mut address| {
            address.set_port(port);
            address
        })
    }
}

/// Why a host name has no addresses.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    /// The name does not exist, or has no address.
    #[error("no such host")]
    NoSuchHost,
    /// DNS failed, so nothing is known about the name.
    #[error("{0}")]
    Failed(String),
    /// The query for one family failed, and the name has no address of the other.
    #[error("{cause}")]
    OneFamilyFailed {
        /// The fully qualified name that was asked for.
        full_name: Arc<str>,
        /// The family whose query failed.
        unanswered: Family,
        /// Why it failed.
        cause: String,
    },
}
