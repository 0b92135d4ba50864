//! The accept loop: serves HTTP over a bounded number of connections.
//!
//! At the limit, a new connection evicts another; the module `eviction` decides which.

use super::eviction::{Connection, Connections};
use super::handshake;
use super::small_reads::SmallReads;
use super::stats::ServerStats;
use super::{Peer, Site, Sites};
use axum::Router;
use axum::http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use nix::sys::socket::{setsockopt, sockopt};
use ringscrape_runtime::clock;
use ringscrape_runtime::task;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tracing::warn;

/// How long a client may read none of its response before the kernel ends the connection.
const UNREAD_MS_MAX: u32 = 30_000;
/// How long a connection may stay idle or take to send its request headers. Longer than usual
/// scrape intervals, so that scrapers keep their connections.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a running request may go on after its connection's TLS settings or certificate became
/// invalid.
const GRACE_PERIOD: Duration = Duration::from_secs(120);
/// The most that a request's head may take, with a URL of 64 KiB.
const HEAD_BYTES_MAX: usize = 80 << 10;
/// Pause after an accept error that affects more than one connection, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// Accepts and serves connections for ever.
pub async fn serve(listener: TcpListener, router: Router, sites: Arc<Sites>) {
    let mut connections = Connections::default();
    loop {
        let (socket, address) = accept(&listener).await;
        connections
            .make_space(sites.push_connections(), &sites.stats)
            .await;
        let router = router.clone();
        let sites = sites.clone();
        connections.add(address.ip(), |activity| {
            task::spawn(task::as_request(connection(
                socket, address, router, sites, activity,
            )))
        });
        // Let the new connection read its request before further ones can evict it.
        tokio::task::yield_now().await;
    }
}

async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    use std::io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                let of_one = [ConnectionAborted, ConnectionRefused, ConnectionReset];
                if !of_one.contains(&error.kind()) {
                    warn!(%error, "cannot accept an API connection; retrying");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

/// A guard that decrements the count of open connections when dropped.
struct OpenConnectionGuard<'a>(&'a AtomicU64);

impl Drop for OpenConnectionGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn connection(
    socket: TcpStream,
    address: SocketAddr,
    router: Router,
    sites: Arc<Sites>,
    activity: Connection,
) {
    ServerStats::add(&sites.stats.connections);
    let _open = OpenConnectionGuard(&sites.stats.connections);
    // Failing to set `TCP_NODELAY` only costs latency.
    let _ = socket.set_nodelay(true);
    // Without the timeout, an unread response stays in memory until its connection is evicted.
    let _ = setsockopt(&socket, sockopt::TcpUserTimeout, &UNREAD_MS_MAX);
    let mut changes = sites.watch();
    let site = changes.borrow_and_update().clone();
    let (stream, certificate): (Box<dyn Stream>, _) = match &site.tls {
        None => (Box::new(socket), None),
        Some(tls) => match handshake::accept(socket, address, tls, &sites.stats).await {
            Some(accepted) => (Box::new(accepted.stream), accepted.certificate),
            None => return,
        },
    };
    let peer = Peer {
        address,
        certificate,
    };
    serve_requests(stream, peer, router, &activity, changes, GRACE_PERIOD).await;
}

/// A plain or TLS client stream. A trait object, so that the HTTP code is compiled only once.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Serves requests until the client closes, or the settings that admitted it no longer apply.
async fn serve_requests(
    stream: Box<dyn Stream>,
    peer: Peer,
    router: Router,
    activity: &Connection,
    mut changes: watch::Receiver<Arc<Site>>,
    grace_period: Duration,
) {
    let expires_s = peer.certificate.as_ref().map(|identity| identity.expires_s);
    let service = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(peer.clone());
        request.extensions_mut().insert(activity.clone());
        activity.touch();
        TowerToHyperService::new(router.clone()).call(request)
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        // Do not copy responses: the router learns that a response has been sent when its bytes are
        // dropped.
        .writev(true)
        .serve_connection(TokioIo::new(SmallReads(stream)), service);
    let mut serving = pin!(serving);
    let ended = async {
        tokio::select! {
            changed = changes.changed() => drop(changed),
            () = sleep_until_expiry(expires_s) => {}
        }
    };
    tokio::select! {
        // Connection errors are the client's concern and are ignored.
        _ = serving.as_mut() => return,
        () = ended => {}
    }
    serving.as_mut().graceful_shutdown();
    let _ = tokio::time::timeout(grace_period, serving).await;
}

async fn sleep_until_expiry(expires_s: Option<i64>) {
    match expires_s {
        Some(expires_s) => {
            let left_s = expires_s.saturating_sub(clock::now_ms() / 1_000);
            let left_s = u64::try_from(left_s).unwrap_or(0);
            tokio::time::sleep(Duration::from_secs(left_s.saturating_add(1))).await;
        }
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::mpsc;

    #[tokio::test]
    async fn a_reload_ends_a_stuck_request_after_the_grace_period() {
        let (mut client, server) = tokio::io::duplex(1_024);
        let (asked, mut is_asked) = mpsc::channel(1);
        let response = || async move {
            asked.send(()).await.unwrap();
            std::future::pending::<&str>().await
        };
        let router = Router::new().route("/", get(response));
        let (site, changes) = watch::channel(Arc::default());
        let peer = Peer {
            address: "127.0.0.1:1".parse().unwrap(),
            certificate: None,
        };
        let activity = Connection::default();
        let patience = Duration::from_millis(10);
        tokio::spawn(async move {
            serve_requests(Box::new(server), peer, router, &activity, changes, patience).await
        });
        let request = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n";
        client.write_all(request).await.unwrap();
        is_asked.recv().await.unwrap();
        site.send_replace(Arc::default());
        let end = tokio::time::timeout(Duration::from_secs(30), client.read_u8()).await;
        assert!(end.expect("the connection ends").is_err());
    }
}
