//! Defines the errors of a fetch, with messages in Prometheus' wording and a cause for metrics.

use super::inflate::GzipError;
use super::response::ResponseError;
use ringscrape_client::{explain, rustls};
use std::fmt;
use std::net::SocketAddr;

/// A rustls error, wrapped so that it can be compared.
#[derive(Debug, Clone)]
pub struct TlsError(pub Box<rustls::Error>);

impl PartialEq for TlsError {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_string() == other.0.to_string()
    }
}

impl Eq for TlsError {}

/// The step that a fetch has reached. Error messages show it as "while ...".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// A host name is being resolved.
    Resolve,
    /// The connection is being made.
    Connect(SocketAddr),
    /// Waiting because the limit of concurrent handshakes is reached.
    HandshakeQueue,
    /// The proxy is being asked for a connection.
    Proxy,
    /// The TLS handshake is running.
    Handshake,
    /// The job's credential files are being read, or its token is being fetched.
    Credentials,
    /// The request is being sent.
    Send,
    /// The request has been sent, and no response byte has arrived.
    Wait,
    /// Waiting because the limit of concurrent responses is reached.
    Queue,
    /// The status line and headers are being read.
    Head,
    /// The body is being read.
    Body {
        /// Uncompressed body bytes so far. For a gzip body that is buffered and inflated in one
        /// call, this counts compressed bytes.
        body_bytes: u64,
    },
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Phase::Resolve => f.write_str("resolving the host"),
            Phase::Connect(address) => write!(f, "connecting to {address}"),
            Phase::HandshakeQueue => f.write_str("waiting for other handshakes to end"),
            Phase::Proxy => f.write_str("connecting through the proxy"),
            Phase::Handshake => f.write_str("doing the TLS handshake"),
            Phase::Credentials => f.write_str("waiting for the job's credentials"),
            Phase::Send => f.write_str("sending the request"),
            Phase::Wait => f.write_str("waiting for the response"),
            Phase::Queue => f.write_str("waiting for a receive buffer, too many bodies in flight"),
            Phase::Head => f.write_str("reading the response head"),
            Phase::Body { body_bytes } => write!(f, "reading the body, {body_bytes} bytes so far"),
        }
    }
}

/// Why a fetch failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    /// The host name could not be resolved.
    #[error("dial tcp: lookup {host}: {reason}")]
    Resolve {
        /// The host name that was looked up.
        host: String,
        /// The resolver's error message.
        reason: String,
    },
    /// All of the target's addresses are outside the networks that the job may connect to.
    #[error(
        "{} is in none of the networks that stored configurations may reach \
         (`scraping_service.allow_networks`)",
        address.ip()
    )]
    Network {
        /// The first of the target's forbidden addresses.
        address: SocketAddr,
    },
    /// Connecting failed for all addresses.
    #[error("dial tcp {address}: connect: {}", errno_text(*.errno))]
    Connect {
        /// The address that was tried first.
        address: SocketAddr,
        /// `errno` of connect(2).
        errno: i32,
    },
    /// No socket could be opened.
    #[error("dial tcp {address}: socket: {}{}", errno_text(*.errno), files_hint(*.errno))]
    Socket {
        /// The address that the socket was for.
        address: SocketAddr,
        /// `errno` of socket(2) or of setting the socket up.
        errno: i32,
    },
    /// This shard (scraping thread) has used up its share of the open file limit, and none of its
    /// connections is idle.
    #[error(
        "all {0} connections that the limit of open files allows are in use: raise the limit \
         (ulimit -n, LimitNOFILE=)"
    )]
    ConnectionsMax(usize),
    /// The connection broke.
    #[error("connection to {address} failed: {} (while {phase})", errno_text(*.errno))]
    Connection {
        /// The server's address.
        address: SocketAddr,
        /// `errno` of the failed read or write.
        errno: i32,
        /// The phase in which the fetch failed.
        phase: Phase,
    },
    /// The job's credentials or TLS settings cannot be loaded.
    #[error("{0}")]
    Access(String),
    /// A URL is `https`, and the request has no TLS settings.
    #[error("the TLS settings of the job are not loaded")]
    NeedsTls,
    /// TLS with the target failed.
    #[error("{}", explain::tls_error(&.0.0))]
    Tls(TlsError),
    /// TLS with the proxy failed.
    #[error("connecting to the proxy: {}", explain::tls_error(&.0.0))]
    ProxyTls(TlsError),
    /// The connection ended in the middle of a TLS record.
    #[error("unexpected EOF: the server closed the connection inside a TLS record")]
    TlsTruncated,
    /// The proxy refused the request with this HTTP status.
    #[error("{}", explain::proxy_refusal(*.0))]
    ProxyStatus(u16),
    /// The server answered with status 401.
    #[error("server returned HTTP status 401 Unauthorized: {}", explain::unauthorized(*has_credentials, challenge.as_deref()))]
    Unauthorized {
        /// Whether the request carried credentials.
        has_credentials: bool,
        /// The server's `WWW-Authenticate` challenge.
        challenge: Option<String>,
    },
    /// The host is not a valid TLS server name, so its certificate cannot be verified.
    #[error("{0}: set `server_name` in `tls_config`")]
    ServerName(String),
    /// A SOCKS5 proxy failed to connect to the target.
    #[error("SOCKS5 proxy: {0}")]
    Socks(&'static str),
    /// Wraps another error with advice on how to fix it.
    #[error("{0}: {1}")]
    Advised(Box<FetchError>, &'static str),
    /// The scrape timed out.
    #[error("context deadline exceeded (while {0})")]
    Timeout(Phase),
    /// The response is malformed or truncated.
    #[error("{error} (while {phase})")]
    Response {
        /// What was wrong.
        error: ResponseError,
        /// The phase in which the fetch failed.
        phase: Phase,
    },
    /// The server answered with a status other than 200.
    #[error("server returned HTTP status {status}{}{reason}", if reason.is_empty() { "" } else { " " })]
    Status {
        /// The status code.
        status: u16,
        /// The server's reason phrase, may be empty.
        reason: String,
    },
    /// A redirect that can't be followed.
    #[error("{0}")]
    Redirect(String),
    /// The response uses a `Content-Encoding` that was not requested.
    #[error("server sent Content-Encoding {0:?}, which was not asked for")]
    ContentEncoding(&'static str),
    /// The compressed body is damaged.
    #[error("{0}")]
    Gzip(GzipError),
    /// The body is not empty and its format is unknown.
    #[error("{reason}")]
    ContentType {
        /// What is wrong with the Content-Type.
        reason: String,
        /// Uncompressed size of the body.
        body_bytes: u64,
    },
    /// The body reached `body_size_limit`.
    #[error("body size limit exceeded (body_size_limit)")]
    BodySizeLimit,
    /// A line, or the comments before a sample, exceeded the length limit.
    #[error("a line, or the comments before a sample, is longer than {0} bytes")]
    LineTooLong(usize),
    /// The incomplete lines buffered by all scrapes of one shard (scraping thread) together
    /// exceeded their size limit.
    #[error("the incomplete lines buffered by this shard's scrapes exceed {0} bytes")]
    CarryLimit(usize),
    /// The `BodySink`, which parses the body, rejected it.
    #[error("{message}")]
    Body {
        /// The cause as a metric label.
        cause: &'static str,
        /// The error shown for the target.
        message: String,
    },
}

impl FetchError {
    pub(crate) fn advise(self, advice: &'static str) -> FetchError {
        FetchError::Advised(Box::new(self), advice)
    }

    pub(crate) fn of_tls(error: rustls::Error) -> FetchError {
        FetchError::Tls(TlsError(Box::new(error)))
    }

    pub(crate) fn of_proxy_tls(error: rustls::Error) -> FetchError {
        FetchError::ProxyTls(TlsError(Box::new(error)))
    }

    /// The address in the error message. After a redirect it is the redirect's destination.
    pub fn address(&self) -> Option<SocketAddr> {
        let phase = match self {
            FetchError::Network { address }
            | FetchError::Connect { address, .. }
            | FetchError::Socket { address, .. }
            | FetchError::Connection { address, .. } => return Some(*address),
            FetchError::Timeout(phase) | FetchError::Response { phase, .. } => phase,
            FetchError::Advised(error, _) => return error.address(),
            FetchError::Resolve { .. }
            | FetchError::Access(_)
            | FetchError::NeedsTls
            | FetchError::Tls(_)
            | FetchError::ProxyTls(_)
            | FetchError::TlsTruncated
            | FetchError::ProxyStatus(_)
            | FetchError::ServerName(_)
            | FetchError::Unauthorized { .. }
            | FetchError::Socks(_)
            | FetchError::ConnectionsMax(_)
            | FetchError::Status { .. }
            | FetchError::Redirect(_)
            | FetchError::ContentEncoding(_)
            | FetchError::Gzip(_)
            | FetchError::ContentType { .. }
            | FetchError::BodySizeLimit
            | FetchError::LineTooLong(_)
            | FetchError::CarryLimit(_)
            | FetchError::Body { .. } => return None,
        };
        match phase {
            Phase::Connect(address) => Some(*address),
            Phase::Resolve
            | Phase::HandshakeQueue
            | Phase::Proxy
            | Phase::Handshake
            | Phase::Credentials
            | Phase::Send
            | Phase::Wait
            | Phase::Queue
            | Phase::Head
            | Phase::Body { .. } => None,
        }
    }

    /// The cause as a metric label value. The possible values are fixed, except that the body's
    /// parser (`BodySink`) chooses those of `FetchError::Body`.
    pub fn cause(&self) -> &'static str {
        match self {
            FetchError::Resolve { .. } => "resolve",
            FetchError::Network { .. } => "network",
            FetchError::Connect { errno, .. } => match *errno {
                libc::ECONNREFUSED => "connection_refused",
                libc::ENETUNREACH | libc::EHOSTUNREACH => "unreachable",
                libc::EADDRNOTAVAIL => "no_local_port",
                libc::ETIMEDOUT => "timeout_connect",
                _ => "connect",
            },
            FetchError::Socket { errno, .. } => match *errno {
                libc::EMFILE | libc::ENFILE => "no_file_descriptor",
                libc::ENOBUFS | libc::ENOMEM => "no_memory",
                _ => "socket",
            },
            FetchError::ConnectionsMax(_) => "no_file_descriptor",
            FetchError::Connection { .. } => "connection",
            FetchError::Access(_) | FetchError::NeedsTls => "credentials",
            FetchError::Tls(_) | FetchError::ServerName(_) => "tls",
            FetchError::TlsTruncated => "closed",
            FetchError::ProxyTls(_) | FetchError::ProxyStatus(_) | FetchError::Socks(_) => "proxy",
            FetchError::Advised(error, _) => error.cause(),
            FetchError::Timeout(phase) => match phase {
                Phase::Resolve => "timeout_resolve",
                Phase::Connect(_) => "timeout_connect",
                Phase::Send => "timeout_send",
                Phase::Wait => "timeout_wait",
                Phase::Queue | Phase::HandshakeQueue => "timeout_queue",
                Phase::Proxy => "timeout_proxy",
                Phase::Handshake => "timeout_tls",
                Phase::Credentials => "timeout_credentials",
                Phase::Head => "timeout_head",
                Phase::Body { .. } => "timeout_body",
            },
            FetchError::Response { error, .. } if error.is_early_close() => "closed",
            FetchError::Response { .. } => "malformed_response",
            FetchError::Status { .. } | FetchError::Unauthorized { .. } => "http_status",
            FetchError::Redirect(_) => "redirect",
            FetchError::ContentEncoding(_) => "content_encoding",
            FetchError::Gzip(_) => "gzip",
            FetchError::ContentType { .. } => "content_type",
            FetchError::BodySizeLimit => "body_size_limit",
            FetchError::LineTooLong(_) => "line_too_long",
            FetchError::CarryLimit(_) => "carry_limit",
            FetchError::Body { cause, .. } => cause,
        }
    }
}

/// The OS message for `errno`, formatted as in Go: "connection refused".
fn errno_text(errno: i32) -> String {
    let mut text = std::io::Error::from_raw_os_error(errno).to_string();
    if let Some(end) = text.rfind(" (os error") {
        text.truncate(end);
    }
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_lowercase();
    }
    text
}

fn files_hint(errno: i32) -> &'static str {
    match errno {
        libc::EMFILE => " (raise this process' limit: ulimit -n, LimitNOFILE=)",
        libc::ENFILE => " (raise the system's limit: sysctl fs.file-max)",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_of_prometheus() {
        let address = "127.0.0.1:9100".parse().unwrap();
        let refused = FetchError::Connect {
            address,
            errno: libc::ECONNREFUSED,
        };
        assert_eq!(
            refused.to_string(),
            "dial tcp 127.0.0.1:9100: connect: connection refused"
        );
        assert_eq!(refused.cause(), "connection_refused");
        let status = |reason: &str| FetchError::Status {
            status: 500,
            reason: reason.to_owned(),
        };
        assert_eq!(
            status("Internal Server Error").to_string(),
            "server returned HTTP status 500 Internal Server Error"
        );
        assert_eq!(status("").to_string(), "server returned HTTP status 500");
        assert_eq!(
            FetchError::Timeout(Phase::Body { body_bytes: 17 }).to_string(),
            "context deadline exceeded (while reading the body, 17 bytes so far)"
        );
        let files = FetchError::Socket {
            address,
            errno: libc::EMFILE,
        };
        assert!(files.to_string().contains("too many open files (raise"));
    }
}
