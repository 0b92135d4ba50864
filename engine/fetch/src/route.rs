//! Determines which layers (TLS, proxy, tunnel) a connection needs for a URL and a job's HTTP
//! client settings.

use crate::error::FetchError;
use ringscrape_client::credentials::Field;
use ringscrape_client::proxy::{Proxies, Proxy, ProxyKind};
use ringscrape_client::rustls::ClientConfig;
use ringscrape_client::rustls::pki_types::ServerName;
use ringscrape_client::tls::{Tls, server_name};
use std::path::Path;
use std::sync::Arc;

/// A job's current credentials, TLS settings and proxies, with all files read.
#[derive(Debug, Clone)]
pub struct Access {
    /// `Authorization` and `http_headers`.
    pub fields: Arc<[Field]>,
    /// The TLS settings, or `None` if they are not loaded. A change closes the connections made
    /// with the old settings.
    pub tls: Option<Arc<Tls>>,
    /// Selects the proxy for each URL.
    pub proxies: Proxies,
}

impl PartialEq for Access {
    fn eq(&self, other: &Self) -> bool {
        (&self.fields, &self.proxies) == (&other.fields, &other.proxies)
            && self.tls.as_ref().map(Arc::as_ptr) == other.tls.as_ref().map(Arc::as_ptr)
    }
}

impl Eq for Access {}

/// How a request reaches its target: scheme, Unix socket and HTTP client settings.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Transport {
    /// Whether the scheme is `https`.
    pub is_https: bool,
    /// A Unix socket to connect to instead of any host or proxy.
    pub unix_socket: Option<Arc<Path>>,
    /// The job's HTTP client settings. `None` if it has none and has not needed TLS so far.
    pub access: Option<Arc<Access>>,
}

/// The TLS and proxy settings of a connection. A connection is only reused for requests with an
/// equal route.
#[derive(Debug, PartialEq, Eq, Default)]
pub(crate) struct Route {
    pub(crate) unix_socket: Option<Arc<Path>>,
    pub(crate) proxy: Option<Arc<Proxy>>,
    pub(crate) proxy_tls: Option<TlsPeer>,
    /// The host and port that the proxy tunnels to. With `None` the proxy forwards requests.
    pub(crate) tunnel: Option<(Box<str>, u16)>,
    pub(crate) tls: Option<TlsPeer>,
}

/// A TLS server's name and the client configuration used to verify it.
#[derive(Debug, Clone)]
pub(crate) struct TlsPeer {
    pub(crate) config: Arc<ClientConfig>,
    pub(crate) name: ServerName<'static>,
}

impl PartialEq for TlsPeer {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.config, &other.config) && self.name == other.name
    }
}

impl Eq for TlsPeer {}

impl Route {
    /// Returns the route to `host`, or `None` for plain TCP.
    pub(crate) fn new(
        transport: &Transport,
        host: &str,
        port: u16,
    ) -> Result<Option<Route>, FetchError> {
        let access = transport.access.as_deref();
        let mut route = Route {
            unix_socket: transport.unix_socket.clone(),
            ..Route::default()
        };
        let tls = || {
            access
                .and_then(|access| access.tls.as_ref())
                .ok_or(FetchError::NeedsTls)
        };
        if transport.is_https {
            route.tls = Some(TlsPeer::new(tls()?, tls()?.name_for(host))?);
        }
        if route.unix_socket.is_none()
            && let Some(access) = access
            && let Some(proxy) = access.proxies.choose(transport.is_https, host, port)
        {
            if proxy.kind == ProxyKind::Https {
                route.proxy_tls = Some(TlsPeer::new(
                    tls()?,
                    server_name(proxy.host.trim_matches(['[', ']'])),
                )?);
            }
            if transport.is_https || proxy.kind == ProxyKind::Socks5 {
                route.tunnel = Some((host.into(), port));
            }
            route.proxy = Some(proxy.clone());
        }
        Ok((route != Route::default()).then_some(route))
    }
}

impl TlsPeer {
    /// Whether the job has `enable_http2`.
    pub(crate) fn allows_http2(&self) -> bool {
        self.config.alpn_protocols.iter().any(|name| name == b"h2")
    }

    fn new(tls: &Tls, name: Result<ServerName<'static>, String>) -> Result<TlsPeer, FetchError> {
        Ok(TlsPeer {
            config: tls.config.clone(),
            name: name.map_err(FetchError::ServerName)?,
        })
    }
}
