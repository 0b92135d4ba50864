//! Socket helpers shared by the epoll and io_uring drivers: opening, and timestamped reads.

use super::driver::OpenError;
use nix::errno::Errno;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recv, recvmsg, setsockopt, sockopt};
use socket2::{SockAddr, Socket, TcpKeepalive, Type};
use std::io::{self, IoSliceMut};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

/// An idle connection is probed after this long. A NAT or firewall would forget it within a few
/// minutes, and the next scrape would time out. Usual scrape intervals are shorter.
const KEEP_ALIVE: Duration = Duration::from_secs(75);

/// A buffer for one timestamp control message, aligned for `cmsghdr`.
#[repr(align(8))]
struct Control([u8; 64]);

/// Opens a stream socket for `address` with receive timestamps. `flags` are passed to socket(2).
pub(super) fn open(address: &SockAddr, flags: libc::c_int) -> io::Result<Socket> {
    let kind = Type::from(libc::SOCK_STREAM | flags);
    let socket = Socket::new(address.domain(), kind, None)?;
    // A scrape works without these options, and emulators and sandboxes lack some of them.
    if !address.is_unix() {
        let _ = socket.set_tcp_nodelay(true);
        let _ = socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEP_ALIVE));
    }
    let _ = setsockopt(&socket, sockopt::ReceiveTimestampns, &true);
    Ok(socket)
}

pub(super) fn unix_address(path: &Path) -> Result<SockAddr, OpenError> {
    SockAddr::unix(path).map_err(|_| OpenError::Connect(libc::ENAMETOOLONG))
}

/// Whether neither data nor EOF is pending.
pub(super) fn is_quiet(socket: &Socket) -> bool {
    let flags = MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT;
    recv(socket.as_raw_fd(), &mut [0], flags) == Err(Errno::EAGAIN)
}

/// Receives into `space`. Returns the length, and the arrival time of the last byte in nanoseconds
/// since the Unix epoch.
pub(super) fn receive_with_time(fd: i32, space: &mut [u8]) -> io::Result<(usize, Option<i64>)> {
    let mut parts = [IoSliceMut::new(space)];
    let mut control = Control([0; 64]);
    let message = recvmsg::<()>(fd, &mut parts, Some(&mut control.0), MsgFlags::MSG_DONTWAIT)?;
    let mut controls = message.cmsgs().into_iter().flatten();
    let arrival = controls.find_map(|control| match control {
        ControlMessageOwned::ScmTimestampns(time) => {
            let whole_ns = time.tv_sec().checked_mul(1_000_000_000)?;
            whole_ns.checked_add(time.tv_nsec())
        }
        _ => None,
    });
    Ok((message.bytes, arrival))
}

/// Retries `call` for as long as it fails with `EINTR`.
pub(super) fn retry<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

pub(super) fn errno(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(libc::EIO)
}

pub(super) fn socket_error(error: io::Error) -> OpenError {
    OpenError::Socket(errno(&error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::socket::getsockopt;
    use std::net::SocketAddr;

    #[test]
    fn an_idle_connection_is_probed_within_two_minutes() {
        let socket = open(&SocketAddr::from(([127, 0, 0, 1], 9)).into(), 0).unwrap();
        assert!(socket.keepalive().unwrap());
        assert!((61..120).contains(&getsockopt(&socket, sockopt::TcpKeepIdle).unwrap()));
    }
}
