//! The web server: accepts HTTP and HTTPS connections and passes each request, with the client's
//! identity, to a router.
//!
//! It runs on the network thread. `--web.config.file` and the files that it names are reloaded when
//! they change. If they are invalid, the previous settings stay.

#![forbid(unsafe_code)]

mod certificates;
mod eviction;
mod fair_queue;
mod handshake;
mod identity;
mod listen;
mod mount;
mod passwords;
mod sites;
mod small_reads;
mod stats;
#[cfg(test)]
mod tests;

pub use sites::check_web_config;

#[doc(hidden)]
pub use eviction::{CONNECTIONS_MAX, Connection, EvictionGuard};
pub use identity::Identity;
pub use listen::serve;
pub use mount::Mount;
pub use passwords::Verdict;
pub use sites::{Site, Sites};
pub use stats::FiguresNow;

use std::net::SocketAddr;
use std::sync::Arc;

/// The client of a connection. Attached to each request as an extension.
#[derive(Debug, Clone)]
pub struct Peer {
    /// The client's socket address.
    pub address: SocketAddr,
    /// The identity in the client's certificate, if that was verified.
    pub certificate: Option<Arc<Identity>>,
}
