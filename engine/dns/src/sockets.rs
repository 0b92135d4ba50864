//! Gives hickory its sockets. Unlike its own UDP sockets these are connected, so that a query to a
//! closed port fails at once, and they leave the process its last file descriptors.

use hickory_resolver::net::runtime::{
    DnsUdpSocket, RuntimeProvider, TokioHandle, TokioRuntimeProvider, TokioTime,
};
use nix::sys::resource::{Resource, getrlimit};
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::sync::Notify;

/// The process's limit on open files.
pub(crate) static FILES_MAX: LazyLock<u64> =
    LazyLock::new(|| getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft));
/// How many descriptors queries leave free, above all for the log.
const FILES_SPARED_MAX: u64 = 64;
/// How often a query looks whether a descriptor has become free.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Tells a query that waits for a descriptor that another query's socket is being closed.
static CLOSED: Notify = Notify::const_new();

type Opening<T> = Pin<Box<dyn Send + Future<Output = io::Result<T>>>>;

#[derive(Clone, Default)]
pub(crate) struct Sockets(TokioRuntimeProvider);

impl RuntimeProvider for Sockets {
    type Handle = TokioHandle;
    type Timer = TokioTime;
    type Udp = Connected;
    type Tcp = <TokioRuntimeProvider as RuntimeProvider>::Tcp;

    fn create_handle(&self) -> TokioHandle {
        self.0.create_handle()
    }

    fn connect_tcp(
        &self,
        server: SocketAddr,
        local: Option<SocketAddr>,
        timeout: Option<Duration>,
    ) -> Opening<Self::Tcp> {
        self.0.connect_tcp(server, local, timeout)
    }

    fn bind_udp(&self, local: SocketAddr, server: SocketAddr) -> Opening<Connected> {
        Box::pin(async move {
            let first_spared = *FILES_MAX - FILES_SPARED_MAX.min(*FILES_MAX / 16);
            loop {
                let socket = UdpSocket::bind(local).await?;
                // The kernel gives out the lowest free descriptor, so all below it are in use.
                if u64::from(socket.as_raw_fd().unsigned_abs()) < first_spared {
                    socket.connect(server).await?;
                    return Ok(Connected(socket));
                }
                drop(socket);
                let _ = tokio::time::timeout(RETRY_INTERVAL, CLOSED.notified()).await;
            }
        })
    }
}

/// A UDP socket that is connected to a name server.
pub(crate) struct Connected(UdpSocket);

impl Drop for Connected {
    fn drop(&mut self) {
        CLOSED.notify_one();
    }
}

#[async_trait::async_trait]
impl DnsUdpSocket for Connected {
    type Time = TokioTime;

    /// Unlike `poll_recv_from`, tokio's `recv_from` wakes up for an ICMP error.
    async fn recv_from(&self, bytes: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.0.recv_from(bytes).await
    }

    fn poll_recv_from(
        &self,
        context: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        DnsUdpSocket::poll_recv_from(&self.0, context, bytes)
    }

    fn poll_send_to(
        &self,
        context: &mut Context<'_>,
        bytes: &[u8],
        _: SocketAddr,
    ) -> Poll<io::Result<usize>> {
        self.0.poll_send(context, bytes)
    }
}
