//! Builds a target's URL from its scheme, address, path and parameters.
//!
//! Source: Go package `net/url` (`URL.String`, `Values.Encode`, `parseHost`), which Prometheus uses
//! to build a target's URL. The address is a `host`, `host:port`, `:port` or `[ipv6]:port`. No port
//! is added to it; only the connection uses the scheme's default port.

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;

/// A target's URL in the parts that a request needs.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TargetUrl {
    /// `http` or `https`.
    pub scheme: String,
    /// A name or an address to resolve; IPv6 without brackets, possibly with a `%zone`.
    pub host: String,
    /// The port in the address, or else the scheme's default.
    pub port: u16,
    /// The value of the `Host` header: the address as given, without an IPv6 zone.
    pub authority: String,
    /// The path and query for the request line: begins with `/`, percent-encoded, ASCII only.
    pub path_and_query: String,
    /// The Unix socket to connect to instead of the host, from `__unix_socket__`.
    pub unix_socket: Option<Arc<Path>>,
}

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

impl TargetUrl {
    /// Whether the target is scraped over TLS.
    pub fn is_https(&self) -> bool {
        self.scheme == "https"
    }

    /// A placeholder meaning that the parts can be derived from the target's whole URL.
    pub(super) const BLANK: Self = Self {
        scheme: String::new(),
        host: String::new(),
        port: 0,
        authority: String::new(),
        path_and_query: String::new(),
        unix_socket: None,
    };

    pub(super) fn is_blank(&self) -> bool {
        self.path_and_query.is_empty()
    }

    /// These parts, or if they are blank, those of the whole URL.
    pub(super) fn or_implied_by(&self, whole: &str) -> Cow<'_, Self> {
        let implied = self.is_blank().then(|| Self::implied_by(whole));
        implied.flatten().map_or(Cow::Borrowed(self), Cow::Owned)
    }

    /// The parts of a whole URL, if it is simple enough to be split.
    fn implied_by(whole: &str) -> Option<Self> {
        split_plain(whole).map(|plain| Self {
            scheme: plain.scheme.to_owned(),
            host: plain.host.to_owned(),
            port: plain.port,
            authority: plain.authority.to_owned(),
            path_and_query: plain.path_and_query.to_owned(),
            unix_socket: None,
        })
    }

    /// Whether [`TargetUrl::implied_by`] gives these parts.
    pub(super) fn is_implied_by(&self, whole: &str) -> bool {
        let own = PlainUrl {
            scheme: &self.scheme,
            host: &self.host,
            port: self.port,
            authority: &self.authority,
            path_and_query: &self.path_and_query,
        };
        self.unix_socket.is_none() && split_plain(whole) == Some(own)
    }

    /// Builds the URL, and also returns the reason if it cannot be scraped. `path` and `query`
    /// must be encoded, the latter without the `?`.
    pub(super) fn new(
        scheme: &str,
        address: &str,
        path: &str,
        query: &str,
    ) -> (Self, Option<String>) {
        let default_port = if scheme == "https" {
            HTTPS_PORT
        } else {
            HTTP_PORT
        };
        // As in Go, a port without a host means this host.
        let is_local = address
            .strip_prefix(':')
            .is_some_and(|port| !port.is_empty());
        let local = is_local.then(|| format!("127.0.0.1{address}"));
        let given = address;
        let address = local.as_deref().unwrap_or(address);
        let (host, port, blocked) = match split(address, default_port) {
            Ok((host, port)) => (host, port, None),
            Err(cause) => (
                String::new(),
                0,
                Some(format!("address {given:?}: {cause}")),
            ),
        };
        let blocked = match scheme {
            "http" | "https" => blocked,
            other => Some(format!(
                "scheme {other:?} is not supported; use http or https"
            )),
        };
        let mut path_and_query = path.to_owned();
        if path_and_query.is_empty() {
            path_and_query.push('/');
        }
        if !query.is_empty() {
            path_and_query.push('?');
            path_and_query.push_str(query);
        }
        let authority = match (address.find('%'), address.find(']')) {
            // A target that cannot be scraped sends no request, so it needs no `Host` header, and
            // its address may be malformed.
            _ if blocked.is_some() => String::new(),
            (Some(zone), Some(end)) if zone < end => {
                format!("{}{}", &address[..zone], &address[end..])
            }
            _ if address.is_ascii() => address.to_owned(),
            _ => address.replacen(address.split(':').next().unwrap_or_default(), &host, 1),
        };
        let scheme = scheme.to_owned();
        (
            Self {
                scheme,
                host,
                port,
                authority,
                path_and_query,
                unix_socket: None,
            },
            blocked,
        )
    }
}

/// The parts of a URL that needs no decoding.
#[derive(PartialEq, Eq)]
struct PlainUrl<'a> {
    scheme: &'a str,
    host: &'a str,
    port: u16,
    authority: &'a str,
    path_and_query: &'a str,
}

/// Splits a URL without validating or decoding it.
fn split_plain(whole: &str) -> Option<PlainUrl<'_>> {
    let (scheme, rest, default_port) = match whole.strip_prefix("http://") {
        Some(rest) => ("http", rest, HTTP_PORT),
        None => ("https", whole.strip_prefix("https://")?, HTTPS_PORT),
    };
    let (authority, path_and_query) = rest.split_at(rest.find('/')?);
    let (host, port) = split_authority(authority);
    Some(PlainUrl {
        scheme,
        host,
        port: port.map_or(Some(default_port), |port| port.parse().ok())?,
        authority,
        path_and_query,
    })
}

/// The host without brackets, and the port. Neither is validated.
pub(super) fn split_authority(authority: &str) -> (&str, Option<&str>) {
    let (host, port) = match authority.bytes().rposition(|byte| byte == b':') {
        Some(colon) if !authority.ends_with(']') => {
            (&authority[..colon], Some(&authority[colon + 1..]))
        }
        _ => (authority, None),
    };
    (host.trim_matches(['[', ']']), port)
}

/// Host and port of an address.
fn split(address: &str, default_port: u16) -> Result<(String, u16), &'static str> {
    let (host, port) = match address.strip_prefix('[') {
        Some(rest) => {
            let (host, port) = rest.split_once(']').ok_or("the bracket is not closed")?;
            let bare = host.split('%').next().unwrap_or_default();
            if bare.parse::<core::net::Ipv6Addr>().is_err() {
                return Err("the text in brackets is not an IPv6 address");
            }
            match port {
                "" => (host.to_owned(), ""),
                _ => (
                    host.to_owned(),
                    port.strip_prefix(':').ok_or("no `:` before the port")?,
                ),
            }
        }
        None => {
            let (host, port) = address.split_once(':').unwrap_or((address, ""));
            if port.contains(':') {
                return Err("an IPv6 address must be in brackets");
            }
            (name(host)?, port)
        }
    };
    let digits = port.bytes().all(|b| b.is_ascii_digit());
    match port {
        "" => Ok((host, default_port)),
        _ if !digits => Err("the port is not a number"),
        _ => Ok((host, port.parse().map_err(|_| "the port is above 65535")?)),
    }
}

/// Validates a host name or IPv4 address, converting non-ASCII names to their IDNA form.
fn name(host: &str) -> Result<String, &'static str> {
    const INVALID: &str = "the host name is not valid";
    if host.is_empty() {
        return Err("the host name is empty");
    }
    if !host.is_ascii() {
        return match ::url::Host::parse(host) {
            Ok(::url::Host::Domain(name)) => Ok(name),
            _ => Err(INVALID),
        };
    }
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=".contains(&b);
    if host.bytes().all(allowed) {
        Ok(host.to_owned())
    } else {
        Err(INVALID)
    }
}

/// The whole URL as Go's `URL.String` writes it. `path` and `query` must be encoded.
pub(super) fn display(scheme: &str, address: &str, path: &str, query: &str) -> String {
    let colon = if scheme.is_empty() { "" } else { ":" };
    let request = if query.is_empty() { "" } else { "?" };
    let host = percent_encode(address, |b| b"-._~!$&'()*+,;=:[]<>\"".contains(&b));
    // Unlike `format!`, this allocates no more than is needed.
    [scheme, colon, "//", &host, path, request, query].concat()
}

/// Percent-encodes a path and makes it absolute. An empty path stays empty.
pub(super) fn encode_path(path: &str) -> String {
    let encoded = percent_encode(path, |b| b"-._~$&+,/:;=@".contains(&b));
    if encoded.is_empty() || encoded.starts_with('/') {
        encoded
    } else {
        format!("/{encoded}")
    }
}

/// Splits an address that may be a URL into its scheme, its `host:port`, and its path with the
/// query. The first and the last may be empty.
///
/// Source: VictoriaMetrics lib/promrelabel/scrape_url.go.
pub(super) fn split_address(address: &str) -> (&str, &str, &str) {
    let (scheme, rest) = match address.split_once("://") {
        Some((scheme @ ("http" | "https"), rest)) => (scheme, rest),
        _ => ("", address),
    };
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    (scheme, host, path)
}

/// Splits a part of a URL into its path and its query, to which `params` are added. What is encoded
/// already stays as it is.
pub(super) fn split_path(text: &str, params: &str) -> (String, String) {
    let text = text.split('#').next().unwrap_or_default();
    let (path, own) = text.split_once('?').unwrap_or((text, ""));
    let encode = |text| percent_encode(text, |b| b"-._~$&+,/:;=@!'()*[]%?".contains(&b));
    let slash = if path.starts_with('/') { "" } else { "/" };
    let both = if own.is_empty() || params.is_empty() {
        ""
    } else {
        "&"
    };
    // vmagent sends special characters in a query, such as the braces of a selector, as they are.
    let own = percent_encode(own, |b| b.is_ascii_graphic());
    ([slash, &encode(path)].concat(), own + both + params)
}

/// The address with the scheme's port, if it has no colon.
pub(super) fn with_default_port(address: &str, scheme: &str) -> String {
    match (address.contains(':'), scheme) {
        (true, _) => address.to_owned(),
        (false, "https") => format!("{address}:{HTTPS_PORT}"),
        (false, _) => format!("{address}:{HTTP_PORT}"),
    }
}

/// Encodes parameters as `k=v&k=v2`, in the order given. The caller should sort the keys.
pub(super) fn encode_query(params: &[(String, Vec<String>)]) -> String {
    let mut query = String::new();
    for (name, values) in params {
        for value in values {
            if !query.is_empty() {
                query.push('&');
            }
            query.push_str(&encode_component(name));
            query.push('=');
            query.push_str(&encode_component(value));
        }
    }
    query
}

fn encode_component(text: &str) -> String {
    // Spaces become `+`. A literal `+` is percent-encoded first, so the two cannot be confused.
    percent_encode(text, |b| b"-._~ ".contains(&b)).replace(' ', "+")
}

fn percent_encode(text: &str, is_plain: impl Fn(u8) -> bool) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || is_plain(byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}
