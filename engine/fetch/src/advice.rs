//! Appends troubleshooting advice to fetch errors that have a known remedy.

use crate::error::{FetchError, Phase};
use crate::request::FetchRequest;
use crate::response::ResponseError;
use ringscrape_client::rustls::{AlertDescription, Error};

/// Whether this error is typical of a server that speaks only HTTP/2 and got an HTTP/1.1 request.
/// `is_closing` says whether the server closed the connection after its response.
pub(crate) fn refuses_http1(error: &FetchError, is_closing: bool) -> bool {
    match error {
        FetchError::Response {
            error: ResponseError::NoResponse | ResponseError::NotHttp(_),
            phase,
        }
        | FetchError::Connection { phase, .. } => {
            matches!(phase, Phase::Send | Phase::Wait | Phase::Head)
        }
        FetchError::Status { status, .. } => {
            matches!(status, 421 | 426 | 505) || (is_closing && matches!(status, 400 | 403))
        }
        FetchError::Tls(tls) => {
            *tls.0 == Error::AlertReceived(AlertDescription::NoApplicationProtocol)
        }
        _ => false,
    }
}

pub(crate) fn explain(error: FetchError, request: &FetchRequest, is_closing: bool) -> FetchError {
    if let (Some(path), Some(address)) = (request.unix_socket(), error.address()) {
        let message = error.to_string().replacen("dial tcp", "dial unix", 1);
        return FetchError::Body {
            cause: error.cause(),
            message: message.replacen(&address.to_string(), &path.to_string_lossy(), 1),
        };
    }
    let advice = match &error {
        FetchError::Unauthorized { .. } if request.withholds_credentials() => {
            "credentials follow no redirect to another host or to http; scrape the final URL"
        }
        FetchError::Status { status: 407, .. } => return FetchError::ProxyStatus(407),
        FetchError::Unauthorized { .. }
        | FetchError::Status {
            status: 403 | 500..,
            ..
        } if request.forwarding_proxy().is_some() => "the proxy may have sent this status",
        FetchError::Connect { .. }
        | FetchError::Network { .. }
        | FetchError::Timeout(Phase::Connect(_))
            if request.has_proxy() =>
        {
            "this is the proxy's address, check proxy_url"
        }
        FetchError::Response {
            phase: Phase::Proxy,
            ..
        } => "check scheme and port of proxy_url",
        FetchError::Response {
            phase: Phase::Handshake,
            ..
        }
        | FetchError::Timeout(Phase::Handshake) => "check that the port speaks TLS 1.2 or 1.3",
        // A response that starts with byte 0x15 is a TLS alert.
        FetchError::Response {
            error: ResponseError::NotHttp(first),
            ..
        } if first == "\u{15}" => "the server speaks TLS on this port, use https instead of http",
        _ if request.allows_http2() == Some(false) && refuses_http1(&error, is_closing) => {
            "if the port speaks only HTTP/2, set `enable_http2: true`"
        }
        _ => return error,
    };
    error.advise(advice)
}
