//! Binds a UDP and a TCP socket to the same port.

use super::options::{GOSSIP_PORT, GossipError};
use nix::sys::socket::{Backlog, listen};
use std::net::SocketAddr;

/// The UDP and TCP sockets, bound to one port but not yet registered with a runtime.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) udp: std::net::UdpSocket,
    pub(super) tcp: std::net::TcpListener,
    /// The bound address, with the actual port.
    pub(super) address: SocketAddr,
}

impl Sockets {
    /// Binds the default port on all interfaces, or any port if that one is taken.
    pub(super) fn bind_everywhere() -> Result<Self, GossipError> {
        let bind = |port| Self::bind(SocketAddr::from(([0, 0, 0, 0], port)));
        bind(GOSSIP_PORT).or_else(|_| bind(0))
    }

    /// Binds both sockets. Port 0 picks a port that is free for both UDP and TCP.
    pub(super) fn bind(address: SocketAddr) -> Result<Self, GossipError> {
        let failed = |source| GossipError::Listen { address, source };
        let mut tries = 0;
        loop {
            tries += 1;
            let tcp = std::net::TcpListener::bind(address).map_err(failed)?;
            // All nodes may connect at once, and the standard library's listen backlog is only 128.
            listen(&tcp, Backlog::MAXCONN).map_err(|errno| failed(errno.into()))?;
            let real = tcp.local_addr().map_err(failed)?;
            match std::net::UdpSocket::bind(real) {
                Ok(udp) => {
                    tcp.set_nonblocking(true).map_err(failed)?;
                    udp.set_nonblocking(true).map_err(failed)?;
                    let address = real;
                    return Ok(Self { udp, tcp, address });
                }
                // The chosen port is free for TCP but taken for UDP; try another.
                Err(_) if address.port() == 0 && tries < 20 => {}
                Err(error) => return Err(failed(error)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpStream;
    use std::time::Duration;

    #[test]
    fn the_nodes_of_a_large_cluster_connect_before_any_is_accepted() {
        let sockets = Sockets::bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let connect = |_| TcpStream::connect_timeout(&sockets.address, Duration::from_secs(20));
        let streams: Result<Vec<_>, _> = (0..300).map(connect).collect();
        assert_eq!(streams.unwrap().len(), 300);
    }
}
