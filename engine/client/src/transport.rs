//! Sends HTTP requests over pooled connections, which are dropped when a certificate changes. It
//! follows no redirects and has no request timeout.
//!
//! A connection is served by the thread that opened it, so each thread has its own pools.

use crate::basic_auth::basic_of_url;
use crate::connect::{CONNECT_TIMEOUT, Connector, KEEP_ALIVE, Resolver};
use crate::explain::causes;
use crate::multiplex::{Multiplexer, Outcome, StreamPermit};
use crate::proxy::{Proxies, ProxyKind};
use crate::tls::{Tls, TlsSource};
use bytes::Bytes;
use http::header::{AUTHORIZATION, PROXY_AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use ringscrape_model::http_client::{HttpClientConfig, Secret, without_user};
use ringscrape_model::networks::Networks;
use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use url::{Position, Url};

/// How long an idle connection is kept; the same as in Prometheus.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5 * 60);
const AGENT: &str = concat!("ringscrape/", env!("CARGO_PKG_VERSION"));

/// An HTTP request with its whole body.
#[derive(Clone)]
pub struct Request {
    /// The HTTP method.
    pub method: Method,
    /// The URL. Credentials in it are sent as basic authentication unless `Authorization` is set.
    pub url: Url,
    /// The headers. Values marked as sensitive are dropped on a redirect to another host.
    pub headers: HeaderMap,
    /// The body, which may be empty.
    pub body: Bytes,
}

impl Request {
    /// Creates a GET request without headers or body.
    ///
    /// # Errors
    /// Fails if `url` is invalid. The message does not quote it.
    pub fn get(url: &str) -> Result<Self, String> {
        Ok(Self {
            method: Method::GET,
            url: Url::parse(url).map_err(|cause| format!("not a URL: {cause}"))?,
            headers: HeaderMap::new(),
            body: Bytes::new(),
        })
    }

    /// Adds a header field.
    ///
    /// # Errors
    /// Fails if the name or value is not valid in HTTP. The message does not quote the value.
    pub fn add(&mut self, name: &str, value: &str, is_secret: bool) -> Result<(), String> {
        let refused = || format!("header {name:?} cannot be sent");
        let mut value = HeaderValue::from_str(value).map_err(|_| refused())?;
        value.set_sensitive(is_secret);
        let name = HeaderName::try_from(name).map_err(|_| refused())?;
        self.headers
            .try_append(name, value)
            .map(|_| ())
            .map_err(|_| refused())
    }

    /// Moves user and password from the URL into `Authorization`.
    pub(crate) fn move_user(&mut self) -> Result<(), String> {
        let Some(credentials) = basic_of_url(&self.url) else {
            return Ok(());
        };
        self.url = without_user(self.url.clone());
        if self.headers.contains_key(AUTHORIZATION) {
            return Ok(());
        }
        self.add("authorization", credentials.expose(), true)
    }

    /// Returns the host and port as they appear in the `Host` header.
    pub(crate) fn authority(&self) -> &str {
        &self.url[Position::BeforeHost..Position::AfterPort]
    }
}

/// An HTTP response whose body has not been read yet.
#[derive(Debug)]
pub struct Response {
    /// The HTTP status code.
    pub status: StatusCode,
    /// The response headers.
    pub headers: HeaderMap,
    body: Incoming,
    trailers: Option<Box<HeaderMap>>,
    slot: Option<StreamPermit>,
    /// The request's headers that were marked as sensitive, kept for redacting the response.
    pub(crate) sent_secrets: Vec<(HeaderName, Secret)>,
}

impl Response {
    /// The first value of a header field, if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Whether the response shares an HTTP/2 connection, which fails if a ping gets no response.
    #[doc(hidden)]
    pub fn is_multiplexed(&self) -> bool {
        self.slot.is_some()
    }

    /// The fields after the body, once that has been read.
    #[doc(hidden)]
    pub fn trailers(&self) -> Option<&HeaderMap> {
        self.trailers.as_deref()
    }

    /// The next part of the body as it arrives; `None` at its end.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, String> {
        let frame = self
            .body
            .frame()
            .await
            .transpose()
            .map_err(|error| causes(&error))?;
        Ok(frame.map(|frame| {
            frame.into_data().unwrap_or_else(|other| {
                self.trailers = other.into_trailers().ok().map(Box::new);
                Bytes::new()
            })
        }))
    }

    /// Appends the body to `into`, up to a length of `bytes_max`. Returns whether the whole body
    /// fitted.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn read(&mut self, into: &mut Vec<u8>, bytes_max: usize) -> Result<bool, String> {
        while let Some(chunk) = self.chunk().await? {
            let capacity = bytes_max.saturating_sub(into.len());
            into.extend_from_slice(&chunk[..chunk.len().min(capacity)]);
            if chunk.len() > capacity {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Why a request got no response.
#[derive(Debug)]
pub struct Failure {
    /// The cause, without secrets.
    pub message: String,
    /// Whether the request may have reached the server.
    pub may_have_arrived: bool,
}

/// Converts an error message into a failure that occurred before anything was sent.
impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self {
            message,
            may_have_arrived: false,
        }
    }
}

/// The connections of one client.
#[derive(Debug)]
pub(crate) struct Transport {
    /// Opens the connections. Holds an error instead if the environment names a proxy that cannot
    /// be used.
    connector: Result<Connector, String>,
    tls: TlsSource,
    /// Whether requests over HTTP/2 go through a [`Multiplexer`].
    pub(crate) multiplexes: bool,
    pools: Mutex<Vec<ThreadPools>>,
}

thread_local! {
    /// Identifies the thread, and is dropped when it ends.
    static THREAD: Arc<()> = Arc::new(());
}

/// One thread's pool for plain connections, and its pool for TLS connections.
#[derive(Debug)]
struct ThreadPools {
    thread: Weak<()>,
    /// Set if all connections of these pools go to this one address of the host.
    address: Option<SocketAddr>,
    pools: [Option<Arc<Pool>>; 2],
}

#[derive(Debug)]
struct Pool {
    client: legacy::Client<Connector, Full<Bytes>>,
    multiplexer: Option<Multiplexer>,
    tls: Option<Arc<Tls>>,
}

impl Transport {
    /// Applies the TLS, proxy and connection settings of `config`, but not its credentials or
    /// headers.
    pub(crate) fn new(config: &HttpClientConfig, networks: Option<Arc<Networks>>) -> Self {
        let proxies = Proxies::new(&config.proxy, &|name| std::env::var(name).ok());
        Self {
            connector: proxies.map(|proxies| Connector {
                resolver: Resolver {
                    networks,
                    shuffles: config.round_robin_dns,
                    fixed_address: None,
                },
                proxies: Arc::new(proxies),
                tls: None,
                sessions: Arc::default(),
                offers_http2: config.enable_http2,
                only_http2: false,
                unix_socket: None,
                timeout: CONNECT_TIMEOUT,
            }),
            tls: TlsSource::new(config.tls.clone()),
            multiplexes: false,
            pools: Mutex::default(),
        }
    }

    pub(crate) fn set_connect_timeout(&mut self, timeout: Duration) {
        if let Ok(connector) = &mut self.connector {
            connector.timeout = timeout;
        }
    }

    pub(crate) fn use_only_http2(&mut self) {
        if let Ok(connector) = &mut self.connector {
            connector.offers_http2 = true;
            connector.only_http2 = true;
        }
    }

    /// Sends all requests to a Unix socket, through no proxy.
    pub(crate) fn use_unix_socket(&mut self, path: PathBuf) {
        if let Ok(connector) = &mut self.connector {
            connector.proxies = Arc::default();
            connector.unix_socket = Some(path);
        }
    }

    pub(crate) fn forget_connections(&self) {
        self.pools
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
    }

    pub(crate) async fn addresses(&self, url: &Url) -> Option<Vec<SocketAddr>> {
        let connector = self.connector.as_ref().ok()?;
        let is_direct = connector.proxies.for_url(url).is_none();
        let name = url.domain().filter(|_| is_direct)?;
        connector.resolver.resolve(name).await.ok()
    }

    pub(crate) async fn send(&self, request: Request) -> Result<Response, Failure> {
        self.send_to(request, None).await
    }

    pub(crate) async fn send_to(
        &self,
        mut request: Request,
        address: Option<SocketAddr>,
    ) -> Result<Response, Failure> {
        let connector = self.connector.as_ref().map_err(String::clone)?;
        let is_https = match request.url.scheme() {
            "http" => false,
            "https" => true,
            _ => {
                return Err("the URL must begin with http:// or https://"
                    .to_owned()
                    .into());
            }
        };
        let proxy = connector.proxies.for_url(&request.url);
        let tls = match is_https || proxy.is_some_and(|proxy| proxy.kind == ProxyKind::Https) {
            true => Some(self.tls.current().await?),
            false => None,
        };
        let forwarder = proxy
            .filter(|proxy| !is_https && !connector.only_http2 && proxy.kind != ProxyKind::Socks5);
        if let Some(value) = forwarder.and_then(|proxy| proxy.authorization()) {
            request.add(PROXY_AUTHORIZATION.as_str(), value.expose(), true)?;
        }
        if !request.headers.contains_key(USER_AGENT) {
            request.add(USER_AGENT.as_str(), AGENT, false)?;
        }
        request.move_user()?;
        let mut sent = Vec::new();
        for (name, value) in &request.headers {
            if value.is_sensitive() {
                let text = String::from_utf8_lossy(value.as_bytes());
                sent.push((name.clone(), Secret::new(text)));
            }
        }
        let mut outgoing = http::Request::new(Full::new(request.body));
        *outgoing.uri_mut() = request.url[..Position::AfterQuery]
            .parse()
            .map_err(|cause| format!("not a URL: {cause}"))?;
        *outgoing.method_mut() = request.method;
        *outgoing.headers_mut() = request.headers;
        let pool = self.pool(connector, tls, address);
        let outcome = match pool.multiplexer.as_ref().filter(|_| is_https) {
            Some(multiplexer) => {
                let outcome = Box::pin(multiplexer.send(outgoing)).await;
                outcome.map_err(|message| Failure {
                    message,
                    may_have_arrived: true,
                })?
            }
            None => Outcome::NotSent(outgoing),
        };
        let (response, slot) = match outcome {
            Outcome::Responded(response, slot) => (response, Some(slot)),
            Outcome::NotSent(outgoing) => {
                let response = pool.client.request(outgoing).await;
                (
                    response.map_err(|error| failure(&error, is_https, connector.only_http2))?,
                    None,
                )
            }
        };
        let (head, body) = response.into_parts();
        Ok(Response {
            status: head.status,
            headers: head.headers,
            body,
            trailers: None,
            slot,
            sent_secrets: sent,
        })
    }

    fn pool(
        &self,
        connector: &Connector,
        tls: Option<Arc<Tls>>,
        address: Option<SocketAddr>,
    ) -> Arc<Pool> {
        let thread = THREAD.with(Arc::downgrade);
        let mut all = self.pools.lock().unwrap_or_else(PoisonError::into_inner);
        let known = all
            .iter()
            .position(|pools| pools.thread.ptr_eq(&thread) && pools.address == address);
        let index = known.unwrap_or_else(|| {
            all.retain(|pools| pools.thread.strong_count() > 0);
            let pools = Default::default();
            all.push(ThreadPools {
                thread,
                address,
                pools,
            });
            all.len() - 1
        });
        let pool = &mut all[index].pools[usize::from(tls.is_some())];
        pool.take_if(|pool| pool.tls.as_ref().map(Arc::as_ptr) != tls.as_ref().map(Arc::as_ptr));
        let make = || {
            let mut connector = Connector {
                tls: tls.clone(),
                ..connector.clone()
            };
            connector.resolver.fixed_address = address;
            let multiplexer = (self.multiplexes && connector.offers_http2)
                .then(|| Multiplexer::new(connector.clone()));
            connector.offers_http2 &= multiplexer.is_none();
            let client = legacy::Client::builder(TokioExecutor::new())
                .timer(TokioTimer::new())
                .pool_timer(TokioTimer::new())
                .pool_idle_timeout(IDLE_TIMEOUT)
                // Pings detect a dead HTTP/2 connection, which a request timeout would not close.
                .http2_keep_alive_interval(KEEP_ALIVE)
                .http2_only(connector.only_http2)
                .build(connector);
            Arc::new(Pool {
                client,
                multiplexer,
                tls,
            })
        };
        pool.get_or_insert_with(make).clone()
    }
}

fn failure(error: &legacy::Error, is_https: bool, only_http2: bool) -> Failure {
    // Skip the outermost error, whose message only names a hyper type.
    let cause = error.source().unwrap_or(error);
    let mut message = causes(cause);
    if !is_https && cause.downcast_ref().is_some_and(hyper::Error::is_parse) {
        message.push_str(": if the server speaks TLS, use https instead of http");
    } else if only_http2 && !error.is_connect() {
        message.push_str(": if this lasts, check that the port serves gRPC, and the URL's scheme");
    }
    Failure {
        message,
        may_have_arrived: !error.is_connect(),
    }
}
