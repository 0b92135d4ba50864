//! Turns the `Location` header of a redirect into the next request.

use super::error::FetchError;
use super::request::FetchRequest;
use ringscrape_client::credentials::keeps_secrets;
use std::net::SocketAddr;
use std::sync::Arc;
use url::Url;

/// The maximum number of requests per scrape. As in Go's net/http, the tenth response must not be a
/// redirect.
const REQUESTS_MAX: u8 = 10;

/// The destination of a redirect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Hop {
    pub(super) request: Arc<FetchRequest>,
    pub(super) authority: Authority,
}

/// The server that a redirect points to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Authority {
    /// The same server as in the previous request.
    Same,
    /// A literal IP address.
    Address(SocketAddr),
    /// A name to resolve, and the port.
    Name(String, u16),
}

/// Whether `status` is a redirect that is followed with a GET.
pub(super) fn is_redirect(status: u16) -> bool {
    matches!(status, 301 | 302 | 303 | 307 | 308)
}

/// Resolves `location` against `request`. `requests` counts the requests made so far.
pub(super) fn hop(request: &FetchRequest, location: &str, requests: u8) -> Result<Hop, FetchError> {
    if requests >= REQUESTS_MAX {
        return Err(FetchError::Redirect(format!(
            "stopped after {REQUESTS_MAX} redirects"
        )));
    }
    let fault = |reason: String| {
        let shown: String = location.chars().take(200).collect();
        FetchError::Redirect(format!("failed to follow Location {shown:?}: {reason}"))
    };
    let scheme = if request.is_https() { "https" } else { "http" };
    let base = format!("{scheme}://{}{}", request.host(), request.path());
    let base = Url::parse(&base).map_err(|error| fault(error.to_string()))?;
    let next = base
        .join(location)
        .map_err(|error| fault(error.to_string()))?;
    if !matches!(next.scheme(), "http" | "https") {
        return Err(fault(format!("unsupported scheme {:?}", next.scheme())));
    }
    let Some(host) = next.host() else {
        return Err(fault("no host".to_owned()));
    };
    let host_field = match next.port() {
        Some(port) => format!("{host}:{port}"),
        None => host.to_string(),
    };
    let path = match next.query() {
        Some(query) => format!("{}?{query}", next.path()),
        None => next.path().to_owned(),
    };
    let keeps_secrets = keeps_secrets(&base, &next);
    let is_https = next.scheme() == "https";
    let next = FetchRequest::new(&host_field, &path, request.settings().clone())
        .map_err(|error| fault(error.to_string()))?;
    let next = request.redirected(next, is_https, keeps_secrets)?;
    let (host, port) = next.peer();
    let before = request.peer();
    let authority = match host.parse() {
        _ if host.eq_ignore_ascii_case(before.0) && port == before.1 => Authority::Same,
        Ok(ip) => Authority::Address(SocketAddr::new(ip, port)),
        Err(_) => Authority::Name(host.to_owned(), port),
    };
    Ok(Hop {
        request: Arc::new(next),
        authority,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::request;

    #[test]
    fn locations() {
        let base = request("exporter.example:9100", "/metrics?a=b");
        let name = |name: &str, port| Authority::Name(name.to_owned(), port);
        for (location, host, path, authority) in [
            ("/other", "exporter.example:9100", "/other", Authority::Same),
            ("x?c=d", "exporter.example:9100", "/x?c=d", Authority::Same),
            (
                "?c=d",
                "exporter.example:9100",
                "/metrics?c=d",
                Authority::Same,
            ),
            ("//h/x", "h", "/x", name("h", 80)),
            (
                "http://exporter.example:9100",
                "exporter.example:9100",
                "/",
                Authority::Same,
            ),
            (
                "http://exporter.example/x",
                "exporter.example",
                "/x",
                name("exporter.example", 80),
            ),
            (
                "http://127.0.0.1:1/x y",
                "127.0.0.1:1",
                "/x%20y",
                Authority::Address("127.0.0.1:1".parse().unwrap()),
            ),
            (
                "http://[::1]/",
                "[::1]",
                "/",
                Authority::Address("[::1]:80".parse().unwrap()),
            ),
        ] {
            let hop = hop(&base, location, 1).unwrap();
            assert_eq!(
                (hop.request.host(), hop.request.path()),
                (host, path),
                "{location}"
            );
            assert_eq!(hop.authority, authority, "{location}");
        }
    }

    #[test]
    fn what_is_not_followed() {
        let base = request("h", "/");
        for (location, requests, words) in [
            ("ftp://h/", 1, "unsupported scheme \"ftp\""),
            ("file:///etc/passwd", 1, "unsupported scheme \"file\""),
            ("http://", 1, "empty host"),
            ("http://h:99999/", 1, "invalid port"),
            ("/", 10, "stopped after 10 redirects"),
        ] {
            let error = hop(&base, location, requests).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
            assert_eq!(error.cause(), "redirect");
        }
        assert!(hop(&base, "/", 9).is_ok());
    }
}
