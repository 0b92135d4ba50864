//! Allocates free loopback ports, which stay reserved until the test process exits.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::sync::{Mutex, PoisonError};

/// The port range lies below the kernel's ephemeral ports, so that an outgoing connection cannot
/// take the port of a node that is restarting.
const FIRST: u16 = 10_000;
const COUNT: u16 = 20_000;

/// The ports reserved against other test processes, even while nothing listens on them. Each
/// reservation is an abstract Unix socket named after the port, which the kernel releases when this
/// process exits.
static CLAIMS: Mutex<Vec<UnixDatagram>> = Mutex::new(Vec::new());

/// A loopback address whose port is free for both TCP and UDP. No other test gets the same port, in
/// this process or in a concurrent one.
///
/// # Panics
/// If loopback has no free port.
pub fn free_address() -> SocketAddr {
    let mut claims = CLAIMS.lock().unwrap_or_else(PoisonError::into_inner);
    // Start at an offset derived from the PID, so that concurrent processes probe different ports.
    let begin = std::process::id().wrapping_mul(97) as usize + claims.len();
    for number in 0..usize::from(COUNT) {
        let port = FIRST + ((begin + number) % usize::from(COUNT)) as u16;
        let Some(claim) = claim_port(port) else {
            continue;
        };
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok() {
            claims.push(claim);
            return address;
        }
    }
    panic!("cannot find a free loopback port");
}

/// Reserves a port against other tests in any process; `None` if it is already reserved.
fn claim_port(port: u16) -> Option<UnixDatagram> {
    let name = UnixAddress::from_abstract_name(format!("ringscrape-tests-port-{port}"));
    UnixDatagram::bind_addr(&name.ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_given_once_and_stays_claimed() {
        let ports: Vec<u16> = (0..50).map(|_| free_address().port()).collect();
        let mut distinct = ports.clone();
        distinct.sort_unstable();
        distinct.dedup();
        assert_eq!(distinct.len(), ports.len());
        // Reserving a port a second time, as another process might try, must fail.
        assert!(ports.iter().all(|port| claim_port(*port).is_none()));
    }
}
