//! Builds the bytes of a scrape request from a target's URL and its job's settings.
//!
//! The parts common to all targets of a job are stored once, in [`RequestSettings`]. Each target
//! stores only its host and path.
//! Source: Prometheus scrape/scrape.go (`acceptHeader`, `targetScraper.scrape`).

use crate::error::FetchError;
use crate::route::{Route, Transport};
use ringscrape_client::credentials::Field;
use ringscrape_client::proxy::Proxy;
use ringscrape_model::names::Escaping;
use ringscrape_model::networks::Networks;
use ringscrape_model::settings::{ScrapeProtocol, ScrapeRules};
use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

/// Request settings shared by all targets of a job that have the same scrape timeout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestSettings {
    /// The headers after `Host`, including the final blank line.
    fields: Box<str>,
    /// Whether a connection may serve further requests.
    pub(crate) keeps_alive: bool,
    /// Uncompressed bytes at which a body fails the scrape; `u64::MAX` if there is no limit.
    pub body_size_limit_bytes: u64,
    /// Whether 301, 302, 303, 307 and 308 are followed.
    pub follow_redirects: bool,
    /// The format to assume if the `Content-Type` is missing or unknown.
    pub fallback_scrape_protocol: Option<ScrapeProtocol>,
    /// The networks that connections may reach. `None` allows all.
    pub networks: Option<Arc<Networks>>,
}

impl RequestSettings {
    /// Builds the settings for a job's targets that have a timeout of `scrape_timeout_ms`.
    pub fn new(rules: &ScrapeRules, scrape_timeout_ms: u64) -> RequestSettings {
        let encoding = match rules.enable_compression {
            true => "gzip",
            false => "identity",
        };
        let keeps_alive = !rules.options().disable_keepalive;
        let connection = if keeps_alive {
            ""
        } else {
            "Connection: close\r\n"
        };
        let fields = format!(
            "{connection}User-Agent: ringscrape/{}\r\nAccept: {}\r\nAccept-Encoding: {encoding}\r\n\
             X-Prometheus-Scrape-Timeout-Seconds: {}\r\n\r\n",
            env!("CARGO_PKG_VERSION"),
            accept_escaped(&rules.scrape_protocols, rules.escaping),
            scrape_timeout_ms as f64 / 1000.0,
        );
        RequestSettings {
            fields: fields.into(),
            keeps_alive,
            body_size_limit_bytes: match rules.body_size_limit_bytes {
                0 => u64::MAX,
                limit => limit,
            },
            follow_redirects: rules.follow_redirects,
            fallback_scrape_protocol: rules.fallback_scrape_protocol,
            networks: rules.networks.clone(),
        }
    }
}

/// The `Accept` header for `protocols`, byte for byte as Prometheus sends it: weights fall by 0.1
/// from 0.6 in order of preference, and anything is accepted last.
pub fn accept(protocols: &[ScrapeProtocol]) -> String {
    accept_escaped(protocols, Escaping::default())
}

/// Like [`accept`], but adds the `escaping` parameter to the protocols of version 1.0.0.
fn accept_escaped(protocols: &[ScrapeProtocol], escaping: Escaping) -> String {
    let escaping = escaping.name();
    let mut header = String::new();
    let mut weight = 6;
    for protocol in protocols {
        let media_type: &str = match protocol {
            ScrapeProtocol::OpenMetricsText1_0_0 => {
                &format!("application/openmetrics-text;version=1.0.0;escaping={escaping}")
            }
            ScrapeProtocol::OpenMetricsText0_0_1 => "application/openmetrics-text;version=0.0.1",
            ScrapeProtocol::PrometheusText1_0_0 => {
                &format!("text/plain;version=1.0.0;escaping={escaping}")
            }
            ScrapeProtocol::PrometheusText0_0_4 => "text/plain;version=0.0.4",
            ScrapeProtocol::PrometheusProto => {
                "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;\
                 encoding=delimited"
            }
        };
        let _ = write!(header, "{media_type};q=0.{weight},");
        weight -= 1;
    }
    let _ = write!(header, "*/*;q=0.{weight}");
    header
}

/// A URL that can't be written into a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The path is not absolute or holds a character that must be escaped.
    #[error("invalid path {0:?}: it must begin with '/' and be URL-escaped, printable ASCII")]
    Path(String),
    /// The host is empty or contains an invalid character.
    #[error("invalid host {0:?}: it must be HOST or HOST:PORT")]
    Host(String),
}

/// The request of one target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchRequest {
    host: Box<str>,
    path: Box<str>,
    settings: Arc<RequestSettings>,
    /// How the request reaches its target (TLS, proxy or Unix socket) and with which credentials.
    /// `None` for plain HTTP directly to the host.
    via: Option<Box<RequestPath>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct RequestPath {
    transport: Transport,
    route: Option<Arc<Route>>,
    /// Whether a redirect led away from the original host, so that credentials must be withheld.
    is_other_host: bool,
}

impl FetchRequest {
    /// Whether a connection to `address` may be made.
    pub fn allows(&self, address: IpAddr) -> bool {
        let networks = self.settings.networks.as_ref();
        networks.is_none_or(|networks| networks.allows(address))
    }

    /// Creates a plain HTTP request. `host` is `HOST` or `HOST:PORT`, with an IPv6 address in
    /// brackets. `path` is the escaped path and query, starting with `/`.
    ///
    /// # Errors
    /// `host` or `path` contains a character that would corrupt the request.
    pub fn new(
        host: &str,
        path: &str,
        settings: Arc<RequestSettings>,
    ) -> Result<FetchRequest, RequestError> {
        if !path.starts_with('/') || !path.bytes().all(|b| b.is_ascii_graphic() && b != b'#') {
            return Err(RequestError::Path(path.to_owned()));
        }
        let in_host = |b: u8| b.is_ascii_graphic() && !b"/?#@\\".contains(&b);
        if host.is_empty() || !host.bytes().all(in_host) {
            return Err(RequestError::Host(host.to_owned()));
        }
        Ok(FetchRequest {
            host: host.into(),
            path: path.into(),
            settings,
            via: None,
        })
    }

    /// Sets the request's transport: TLS, proxy, Unix socket and credentials.
    ///
    /// # Errors
    /// The request needs TLS settings that `transport` lacks, or a proxy would forward it to an
    /// address that the job may not reach.
    pub fn via(mut self, transport: Transport) -> Result<FetchRequest, FetchError> {
        let (host, port) = self.host_and_port(transport.is_https);
        let route = Route::new(&transport, host, port)?.map(Arc::new);
        let is_proxied = route.as_ref().is_some_and(|route| route.proxy.is_some());
        if is_proxied && self.settings.networks.is_some() {
            // The proxy resolves host names, so only an IP address can be checked here.
            let ip = host.parse().map_err(|_| {
                let reason = "behind a proxy the target of a stored configuration must be an IP \
                              address, so that `allow_networks` can be checked";
                FetchError::Access(reason.into())
            })?;
            if !self.allows(ip) {
                let address = SocketAddr::new(ip, port);
                return Err(FetchError::Network { address });
            }
        }
        let via = RequestPath {
            transport,
            route,
            is_other_host: false,
        };
        self.via = (via.transport != Transport::default()).then(|| Box::new(via));
        Ok(self)
    }

    /// Turns `next` into the follow-up request of a redirect, inheriting this request's transport.
    pub(crate) fn redirected(
        &self,
        next: FetchRequest,
        is_https: bool,
        keeps_secrets: bool,
    ) -> Result<FetchRequest, FetchError> {
        let transport = self.via.as_ref().map(|via| via.transport.clone());
        let mut next = next.via(Transport {
            is_https,
            ..transport.unwrap_or_default()
        })?;
        if let Some(via) = &mut next.via {
            via.is_other_host = !keeps_secrets || self.withholds_credentials();
        }
        Ok(next)
    }

    fn host_and_port(&self, is_https: bool) -> (&str, u16) {
        let parts = self
            .host
            .rsplit_once(':')
            .filter(|_| !self.host.ends_with(']'));
        let (host, port) = parts.unwrap_or((&self.host, ""));
        let default_port = if is_https { 443 } else { 80 };
        (
            host.trim_matches(['[', ']']),
            port.parse().unwrap_or(default_port),
        )
    }

    /// The host and port to connect to, which are the proxy's if there is one. For a Unix socket
    /// this is a placeholder.
    pub fn peer(&self) -> (&str, u16) {
        match self.route().map(Arc::as_ref) {
            Some(Route {
                unix_socket: Some(_),
                ..
            }) => ("0.0.0.0", 0),
            Some(Route {
                proxy: Some(proxy), ..
            }) => (proxy.host.trim_matches(['[', ']']), proxy.port),
            _ => self.host_and_port(self.is_https()),
        }
    }

    /// Whether [`FetchRequest::peer`] is the host of the URL.
    pub fn is_direct(&self) -> bool {
        !self.has_proxy() && self.unix_socket().is_none()
    }

    /// The credentials and TLS settings that the request was built with.
    pub fn access(&self) -> Option<&Arc<crate::Access>> {
        self.via.as_ref()?.transport.access.as_ref()
    }

    pub(crate) fn route(&self) -> Option<&Arc<Route>> {
        self.via.as_ref()?.route.as_ref()
    }

    pub(crate) fn is_https(&self) -> bool {
        self.via.as_ref().is_some_and(|via| via.transport.is_https)
    }

    /// Whether the job has `enable_http2`, or `None` for a request without TLS.
    pub(crate) fn allows_http2(&self) -> Option<bool> {
        Some(self.route()?.tls.as_ref()?.allows_http2())
    }

    pub(crate) fn unix_socket(&self) -> Option<&Path> {
        self.route()?.unix_socket.as_deref()
    }

    pub(crate) fn has_proxy(&self) -> bool {
        self.route().is_some_and(|route| route.proxy.is_some())
    }

    /// The proxy, if it forwards the request instead of tunnelling it.
    pub(crate) fn forwarding_proxy(&self) -> Option<&Proxy> {
        self.route()
            .filter(|route| route.tunnel.is_none())?
            .proxy
            .as_deref()
    }

    pub(crate) fn withholds_credentials(&self) -> bool {
        self.via.as_ref().is_some_and(|via| via.is_other_host)
    }

    /// The job's headers that are sent with this request.
    pub(crate) fn fields(&self) -> impl Iterator<Item = &Field> {
        let all = self.access().map_or(&[][..], |access| &access.fields);
        all.iter()
            .filter(|field| !(field.is_secret && self.withholds_credentials()))
    }

    /// Host and, if given, port, as in the `Host` field.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Path and query.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The settings shared with the job's other requests.
    pub fn settings(&self) -> &Arc<RequestSettings> {
        &self.settings
    }

    /// Writes the whole request into `buffer`, cleared first.
    pub fn write(&self, buffer: &mut Vec<u8>) {
        buffer.clear();
        let proxy = self.forwarding_proxy();
        buffer.extend_from_slice(b"GET ");
        if proxy.is_some() {
            buffer.extend_from_slice(b"http://");
            buffer.extend_from_slice(self.host.as_bytes());
        }
        for part in [&self.path, " HTTP/1.1\r\nHost: ", &self.host, "\r\n"] {
            buffer.extend_from_slice(part.as_bytes());
        }
        let mut write_field = |name: &str, value: &str| {
            for part in [name, ": ", value, "\r\n"] {
                buffer.extend_from_slice(part.as_bytes());
            }
        };
        if let Some(value) = proxy.and_then(Proxy::authorization) {
            write_field("Proxy-Authorization", value.expose());
        }
        for field in self.fields() {
            write_field(&field.name, field.value.expose());
        }
        buffer.extend_from_slice(self.settings.fields.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::rules;

    #[test]
    fn accept_as_prometheus() {
        use ScrapeProtocol::*;
        assert_eq!(
            accept(&[
                OpenMetricsText1_0_0,
                OpenMetricsText0_0_1,
                PrometheusText1_0_0,
                PrometheusText0_0_4
            ]),
            "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,\
             application/openmetrics-text;version=0.0.1;q=0.5,\
             text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4,\
             text/plain;version=0.0.4;q=0.3,*/*;q=0.2"
        );
        assert_eq!(
            accept(&[PrometheusText0_0_4]),
            "text/plain;version=0.0.4;q=0.6,*/*;q=0.5"
        );
        assert_eq!(
            accept(&[PrometheusProto, OpenMetricsText1_0_0, PrometheusText0_0_4]),
            "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;\
             encoding=delimited;q=0.6,\
             application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.5,\
             text/plain;version=0.0.4;q=0.4,*/*;q=0.3"
        );
        assert_eq!(accept(&[]), "*/*;q=0.6");
    }

    #[test]
    fn request_bytes() {
        let mut rules = rules();
        rules.scrape_protocols = vec![ScrapeProtocol::PrometheusText0_0_4];
        for (timeout_ms, compress, seconds, encoding) in [
            (10_000, true, "10", "gzip"),
            (500, false, "0.5", "identity"),
            (1, true, "0.001", "gzip"),
        ] {
            rules.enable_compression = compress;
            let settings = Arc::new(RequestSettings::new(&rules, timeout_ms));
            let request = FetchRequest::new("[::1]:9100", "/metrics?a=b", settings).unwrap();
            let mut bytes = b"rest".to_vec();
            request.write(&mut bytes);
            assert_eq!(
                String::from_utf8(bytes).unwrap(),
                format!(
                    "GET /metrics?a=b HTTP/1.1\r\nHost: [::1]:9100\r\n\
                     User-Agent: ringscrape/{}\r\n\
                     Accept: text/plain;version=0.0.4;q=0.6,*/*;q=0.5\r\n\
                     Accept-Encoding: {encoding}\r\n\
                     X-Prometheus-Scrape-Timeout-Seconds: {seconds}\r\n\r\n",
                    env!("CARGO_PKG_VERSION")
                )
            );
        }
    }

    #[test]
    fn what_would_break_a_request_is_refused() {
        let settings = Arc::new(RequestSettings::new(&rules(), 1000));
        for path in [
            "",
            "metrics",
            "/a b",
            "/a\r\nX: y",
            "/\u{e4}",
            "/a#b",
            "/\0",
        ] {
            let result = FetchRequest::new("h", path, settings.clone());
            assert_eq!(result, Err(RequestError::Path(path.to_owned())));
        }
        for host in ["", "a b", "a\r\nX: y", "user@h", "h/x", "\u{e4}"] {
            let result = FetchRequest::new(host, "/", settings.clone());
            assert_eq!(result, Err(RequestError::Host(host.to_owned())));
        }
    }
}
