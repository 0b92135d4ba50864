//! Defines the result of looking up a host name.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The addresses of a host name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The addresses in the order in which to try them, with port 0. Not empty.
    pub addresses: Vec<SocketAddr>,
    /// How long they stay valid.
    pub ttl: Duration,
    /// The fully qualified name under which DNS has them, if they are from DNS.
    pub full_name: Option<Arc<str>>,
}

impl Found {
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
}
