//! Opens connections, directly or through a proxy, with or without TLS, and only to allowed
//! networks.

use crate::explain::{self, causes};
use crate::proxy::{Proxies, Proxy, ProxyKind};
use crate::rustls::ClientConfig;
use crate::rustls::pki_types::ServerName;
use crate::sessions::Sessions;
use crate::tls::{self, Tls};
use crate::{Pending, reach};
use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use ringscrape_model::networks::Networks;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tower_service::Service;

/// The default connect timeout. It also ends a connection attempt that the pool continues in the
/// background because another connection became free and served the request.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for the TCP connection to a host name. Its addresses share it evenly, so that one that
/// drops packets leaves time for the others and for the request.
const ADDRESSES_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum connect timeout per address, as in RFC 8305.
const ADDRESS_TIMEOUT_MIN: Duration = Duration::from_millis(250);
/// The idle time before a keep-alive probe.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// The size limit for a proxy's response to CONNECT.
const HEAD_BYTES_MAX: usize = 16 << 10;

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Makes the connections of one pool.
#[derive(Debug, Clone)]
pub(crate) struct Connector {
    pub(crate) resolver: Resolver,
    pub(crate) proxies: Arc<Proxies>,
    /// The TLS settings; `None` in a pool of connections without TLS.
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) offers_http2: bool,
    /// Whether HTTP/2 is spoken without negotiation, also without TLS.
    pub(crate) only_http2: bool,
    pub(crate) timeout: Duration,
    /// If set, all connections go to this Unix socket.
    pub(crate) unix_socket: Option<PathBuf>,
}

/// Returns the host and port of `origin`. An IPv6 address keeps its brackets.
fn host_and_port(origin: &Uri) -> (&str, u16) {
    let default_port = match origin.scheme_str() {
        Some("https") => 443,
        _ => 80,
    };
    let host = origin.host().unwrap_or_default();
    (host, origin.port_u16().unwrap_or(default_port))
}

impl Connector {
    async fn connect(self, origin: Uri) -> Result<Stream, String> {
        let is_https = origin.scheme_str() == Some("https");
        let (host, port) = host_and_port(&origin);
        let mut is_proxied = false;
        let mut is_http2 = false;
        let mut io = match self.proxies.choose(is_https, host, port) {
            None => self.direct(host, port).await?,
            Some(proxy) => {
                let needs_tunnel = is_https || self.only_http2;
                is_proxied = !needs_tunnel && proxy.kind != ProxyKind::Socks5;
                let io = self
                    .connect_via_proxy(proxy, needs_tunnel, host, port)
                    .await;
                io.map_err(|cause| format!("proxy {}:{}: {cause}", proxy.host, proxy.port))?
            }
        };
        if is_https {
            let name = self.tls()?.name_for(host)?;
            let secured = self
                .tls_handshake(io, host, port, name, self.offers_http2)
                .await?;
            is_http2 = secured.get_ref().1.alpn_protocol() == Some(b"h2");
            io = Box::new(secured);
        }
        Ok(Stream {
            io: TokioIo::new(io),
            is_proxied,
            is_http2,
        })
    }

    /// Makes the TLS handshake with the server at `host` and `port`.
    async fn tls_handshake(
        &self,
        io: Box<dyn Io>,
        host: &str,
        port: u16,
        name: ServerName<'static>,
        offers_http2: bool,
    ) -> Result<TlsStream<Box<dyn Io>>, String> {
        let mut config = ClientConfig::clone(&self.tls()?.config);
        if offers_http2 {
            config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        }
        let session = self.sessions.resume(host, port, &mut config);
        let secured = TlsConnector::from(Arc::new(config)).connect(name, io).await;
        let secured = secured.map_err(|error| causes(&error))?;
        session.established(secured.get_ref().1);
        Ok(secured)
    }

    fn tls(&self) -> Result<&Tls, &'static str> {
        self.tls
            .as_deref()
            .ok_or("BUG: this connection pool has no TLS settings")
    }

    /// A TCP connector, if `host` is allowed.
    async fn tcp(&self, host: &str) -> Result<HttpConnector<Resolved>, String> {
        // IP addresses bypass the resolver, so they are checked here.
        if let Some(networks) = &self.resolver.networks {
            reach::check_host(networks, host)?;
        }
        let found = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(_) => Ok(Vec::new()),
            Err(_) => self.resolver.resolve(host).await,
        };
        let count = found.as_ref().map_or(0, Vec::len);
        let mut tcp = HttpConnector::new_with_resolver(Resolved(found));
        if count > 0 {
            tcp.set_connect_timeout(Some(self.timeout.min(addresses_timeout(count))));
        }
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(KEEP_ALIVE));
        tcp.set_keepalive_interval(Some(KEEP_ALIVE));
        tcp.set_keepalive_retries(Some(3));
        Ok(tcp)
    }

    async fn direct(&self, host: &str, port: u16) -> Result<Box<dyn Io>, String> {
        if let Some(path) = &self.unix_socket {
            return match tokio::net::UnixStream::connect(path).await {
                Ok(stream) => Ok(Box::new(stream)),
                Err(error) => Err(format!("cannot connect to {}: {error}", path.display())),
            };
        }
        let stream = self.tcp(host).await?.call(uri(host, port)?).await;
        Ok(Box::new(
            stream.map_err(|error| causes(&error))?.into_inner(),
        ))
    }

    async fn connect_via_proxy(
        &self,
        proxy: &Proxy,
        needs_tunnel: bool,
        host: &str,
        port: u16,
    ) -> Result<Box<dyn Io>, String> {
        if let Some(networks) = &self.resolver.networks {
            reach::check_proxied(networks, host).await?;
        }
        if proxy.kind == ProxyKind::Socks5 {
            let mut socks =
                SocksV5::new(uri(&proxy.host, proxy.port)?, self.tcp(&proxy.host).await?);
            if let Some((user, password)) = &proxy.user {
                if user.len().max(password.expose().len()) > usize::from(u8::MAX) {
                    return Err("user name and password are limited to 255 bytes each".to_owned());
                }
                socks = socks.with_auth(user.clone(), password.expose().to_owned());
            }
            let stream = socks.call(uri(host, port)?).await;
            return Ok(Box::new(
                stream.map_err(|error| causes(&error))?.into_inner(),
            ));
        }
        let mut io = self.direct(&proxy.host, proxy.port).await?;
        if proxy.kind == ProxyKind::Https {
            let name = tls::server_name(proxy.host.trim_matches(['[', ']']))?;
            io = Box::new(
                self.tls_handshake(io, &proxy.host, proxy.port, name, false)
                    .await?,
            );
        }
        if needs_tunnel {
            let request = proxy.connect_request(&format!("{host}:{port}"));
            match tunnel(&mut io, request.expose()).await {
                Ok(200..=299) => {}
                Ok(status) => return Err(explain::proxy_refusal(status)),
                Err(error) => return Err(format!("no response to CONNECT: {}", causes(&error))),
            }
        }
        Ok(io)
    }
}

/// The time that `count` addresses of a host name share.
fn addresses_timeout(count: usize) -> Duration {
    ADDRESSES_TIMEOUT.max(ADDRESS_TIMEOUT_MIN * count as u32)
}

fn uri(host: &str, port: u16) -> Result<Uri, String> {
    format!("http://{host}:{port}")
        .parse()
        .map_err(|_| format!("{host:?} is not a host"))
}

/// Sends CONNECT to a proxy and returns the response status. Reading the response cannot swallow
/// bytes of the tunnel, because a TLS server sends nothing before the client does.
async fn tunnel(io: &mut Box<dyn Io>, request: &str) -> io::Result<u16> {
    io.write_all(request.as_bytes()).await?;
    io.flush().await?;
    let mut head = Vec::with_capacity(1024);
    while head.len() < HEAD_BYTES_MAX && io.read_buf(&mut head).await? > 0 {
        let mut fields = [httparse::EMPTY_HEADER; 100];
        let mut response = httparse::Response::new(&mut fields);
        if response
            .parse(&head)
            .map_err(io::Error::other)?
            .is_complete()
        {
            return Ok(response.code.unwrap_or_default());
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}

impl Service<Uri> for Connector {
    type Response = Stream;
    type Error = String;
    type Future = Pending<'static, Stream>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), String>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, origin: Uri) -> Self::Future {
        let limit = self.timeout;
        let connecting = tokio::time::timeout(limit, self.clone().connect(origin));
        Box::pin(async move {
            connecting
                .await
                .map_err(|_| format!("no connection within {limit:?}"))?
        })
    }
}

/// Looks up host names, restricted to the allowed networks.
#[derive(Debug, Clone)]
pub(crate) struct Resolver {
    pub(crate) networks: Option<Arc<Networks>>,
    /// Whether `round_robin_dns` is set.
    pub(crate) shuffles: bool,
    /// If set, the address of every name. It comes from an earlier lookup.
    pub(crate) fixed_address: Option<SocketAddr>,
}

impl Resolver {
    pub(crate) async fn resolve(&self, host: &str) -> Result<Vec<SocketAddr>, String> {
        if let Some(address) = self.fixed_address {
            return Ok(vec![address]);
        }
        let found = reach::resolve(self.networks.as_deref(), host).await?;
        Ok(self.ordered(found))
    }

    /// Returns the addresses in the order in which to try them.
    fn ordered(&self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        if self.shuffles {
            let random = RandomState::new();
            addresses.sort_unstable_by_key(|address| random.hash_one(address));
        }
        addresses
    }
}

/// Hands hyper the result of a lookup, which is made first because the connect timeout depends on
/// the number of addresses.
#[derive(Debug, Clone)]
struct Resolved(Result<Vec<SocketAddr>, String>);

impl Service<Name> for Resolved {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = String;
    type Future = std::future::Ready<Result<Self::Response, String>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), String>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Name) -> Self::Future {
        std::future::ready(self.0.clone().map(Vec::into_iter))
    }
}

/// A connection, with the properties that the pool needs to know.
pub(crate) struct Stream {
    io: TokioIo<Box<dyn Io>>,
    /// Whether requests go to an HTTP proxy and so need an absolute URL.
    is_proxied: bool,
    is_http2: bool,
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        let info = Connected::new().proxy(self.is_proxied);
        if self.is_http2 {
            info.negotiated_h2()
        } else {
            info
        }
    }
}

impl Read for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl Write for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn a_url_without_a_port_has_that_of_its_scheme() {
        for (url, expected) in [
            ("http://[::1]/prefix", ("[::1]", 80)),
            ("https://a.test", ("a.test", 443)),
            ("https://[::1]:80", ("[::1]", 80)),
        ] {
            assert_eq!(host_and_port(&url.parse().unwrap()), expected);
        }
    }

    #[test]
    fn with_round_robin_dns_each_address_comes_first_at_times() {
        let addresses = [1, 2, 3].map(|last| SocketAddr::from(([127, 0, 0, last], 0)));
        for (shuffles, count) in [(false, 1), (true, 3)] {
            let resolver = Resolver {
                networks: None,
                fixed_address: None,
                shuffles,
            };
            let first: HashSet<_> = (0..200)
                .map(|_| resolver.ordered(addresses.to_vec())[0])
                .collect();
            assert_eq!(first.len(), count);
        }
    }

    #[test]
    fn each_of_many_addresses_gets_a_quarter_of_a_second() {
        let seconds = [1, 40, 100].map(|count| addresses_timeout(count).as_secs());
        assert_eq!(seconds, [10, 10, 25]);
    }
}
