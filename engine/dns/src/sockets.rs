//! Opens the sockets of queries, and says how many file descriptors lookups may hold.

use nix::sys::resource::{Resource, getrlimit};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::net::UdpSocket;

/// The process's limit on open files.
pub(crate) static FILES_MAX: LazyLock<u64> =
    LazyLock::new(|| getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft));
/// How many descriptors queries leave free, above all for the WAL.
const RESERVED_FILES_MAX: u64 = 64;
/// How often a query looks whether a descriptor has become free.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The most sockets that lookups of host names hold in a process that may open `files_max` files.
pub fn lookup_sockets_max(files_max: u64) -> u64 {
    (files_max / 16).clamp(24, 8_192)
}

/// Opens a UDP socket. It is connected, so that a query to a closed port fails at once.
pub(crate) async fn connect(server: SocketAddr) -> io::Result<UdpSocket> {
    let local = match server {
        SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
    };
    let first_spared = *FILES_MAX - RESERVED_FILES_MAX.min(*FILES_MAX / 16);
    loop {
        let socket = UdpSocket::bind(local).await?;
        // The kernel gives out the lowest free descriptor, so all below it are in use.
        if u64::from(socket.as_raw_fd().unsigned_abs()) < first_spared {
            socket.connect(server).await?;
            return Ok(socket);
        }
        drop(socket);
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
