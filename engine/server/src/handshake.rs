//! Performs the TLS handshake on an accepted connection and extracts the client's identity.

use super::identity::Identity;
use super::stats::ServerStats;
use ringscrape_runtime::clock;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::{debug, warn};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to keep reading and discarding the request of a client that speaks plain HTTP to the
/// TLS port, so that the client can read the error response.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The first byte of a TLS connection: the handshake record type (RFC 8446, 5.1).
const HANDSHAKE_RECORD_TYPE: u8 = 22;
/// Minimum time between warnings about failed handshakes.
const WARN_EVERY_MS: u64 = 10_000;

const PLAIN_RESPONSE: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\
    Content-Type: text/plain; charset=utf-8\r\n\
    Content-Length: 44\r\n\
    Connection: close\r\n\r\n\
    this port speaks TLS: use https in its URL.\n";

/// A connection with TLS.
pub(super) struct TlsConnection {
    pub(super) stream: TlsStream<TcpStream>,
    pub(super) certificate: Option<Arc<Identity>>,
}

enum HandshakeError {
    /// The client sent nothing, as a TCP probe does.
    Nothing,
    Plain,
    Because(String),
}

/// Runs the handshake. A failure is counted and logged.
pub(super) async fn accept(
    mut socket: TcpStream,
    address: SocketAddr,
    acceptor: &TlsAcceptor,
    stats: &ServerStats,
) -> Option<TlsConnection> {
    let handshake = async {
        let mut first = [0];
        match socket.peek(&mut first).await {
            Ok(0) => return Err(HandshakeError::Nothing),
            Ok(_) if first[0] == HANDSHAKE_RECORD_TYPE => {}
            Ok(_) => {
                respond_plain(&mut socket).await;
                return Err(HandshakeError::Plain);
            }
            Err(error) => return Err(HandshakeError::Because(error.to_string())),
        }
        let stream = acceptor.accept(socket).await;
        let stream = stream.map_err(|error| HandshakeError::Because(error.to_string()))?;
        let shown = stream.get_ref().1.peer_certificates();
        let identity = shown
            .and_then(<[_]>::first)
            .map(|der| Identity::read(der).map(Arc::new))
            .transpose();
        Ok(TlsConnection {
            certificate: identity.map_err(HandshakeError::Because)?,
            stream,
        })
    };
    let reason = match timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(connection)) => {
            ServerStats::add(&stats.handshakes);
            return Some(connection);
        }
        Ok(Err(HandshakeError::Nothing)) => return None,
        Ok(Err(HandshakeError::Plain)) => {
            ServerStats::add(&stats.handshakes_plain);
            return None;
        }
        Ok(Err(HandshakeError::Because(reason))) => {
            ServerStats::add(&stats.handshakes_refused);
            reason
        }
        Err(_) => {
            ServerStats::add(&stats.handshakes_timed_out);
            format!("timed out after {HANDSHAKE_TIMEOUT:?}")
        }
    };
    if is_worth_a_warning() {
        warn!(from = %address.ip(), reason, "a TLS handshake failed; muting this warning for 10 s");
    } else {
        debug!(from = %address.ip(), reason, "a TLS handshake failed");
    }
    None
}

/// Tells a client that speaks plain HTTP to use HTTPS.
async fn respond_plain(socket: &mut TcpStream) {
    let reply = async {
        socket.write_all(PLAIN_RESPONSE).await?;
        socket.shutdown().await?;
        // Closing with unread bytes would reset the connection and discard the response.
        let mut rest = [0; 1 << 10];
        while socket.read(&mut rest).await? > 0 {}
        Ok::<(), std::io::Error>(())
    };
    let _ = timeout(DRAIN_TIMEOUT, reply).await;
}

fn is_worth_a_warning() -> bool {
    static WARNED_MS: AtomicU64 = AtomicU64::new(0);
    let now_ms = clock::monotonic_ms().max(1);
    let warned_ms = WARNED_MS.load(Ordering::Relaxed);
    let is_due = warned_ms == 0 || now_ms >= warned_ms.saturating_add(WARN_EVERY_MS);
    if is_due {
        WARNED_MS.store(now_ms, Ordering::Relaxed);
    }
    is_due
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_to_plain_clients_is_as_long_as_it_says() {
        let text = std::str::from_utf8(PLAIN_RESPONSE).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())));
    }
}
