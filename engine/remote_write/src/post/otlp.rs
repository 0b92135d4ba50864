//! Frames OTLP requests for HTTP or gRPC, and parses the responses.
//!
//! Source: <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>.

use crate::otlp::body::uncompress;
use crate::otlp::response::OtlpResponse;
use crate::queue::causes::Cause;
use crate::queue::receivers::known_error;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderValue, TE};
use percent_encoding::percent_decode;
use ringscrape_client::Response;
use ringscrape_model::otlp::{Encoding, Otlp, Transport};
use url::Url;

const HTTP_PATH: &str = "/v1/metrics";
const GRPC_PATH: &str = "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export";
/// The limit that the specification recommends. A response that is cut short cannot be read.
pub(super) const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// Adds the protocol's default path to a URL without one. For gRPC, a given path is used as a
/// prefix.
pub(super) fn complete_url(url: &mut Url, otlp: Otlp) {
    let given = url.path().trim_end_matches('/');
    match otlp.transport {
        Transport::Http if given.is_empty() => url.set_path(HTTP_PATH),
        Transport::Grpc if !given.ends_with(GRPC_PATH) => {
            url.set_path(&[given, GRPC_PATH].concat())
        }
        _ => {}
    }
}

/// Sets the headers for a compressed message, and returns the body. An empty message, which tests
/// the receiver, is not compressed.
pub(super) fn frame(message: &Bytes, otlp: Otlp, headers: &mut HeaderMap) -> Bytes {
    let is_compressed = otlp.encoding != Encoding::None && !message.is_empty();
    if is_compressed {
        let name = HeaderValue::from_static(otlp.encoding.name());
        match otlp.transport {
            Transport::Http => headers.insert(CONTENT_ENCODING, name),
            Transport::Grpc => headers.insert("grpc-encoding", name),
        };
    }
    if otlp.transport == Transport::Http {
        return message.clone();
    }
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert(TE, HeaderValue::from_static("trailers"));
    let len = (message.len() as u32).to_be_bytes();
    [&[u8::from(is_compressed)][..], &len, message]
        .concat()
        .into()
}

/// Reads a response and its `body`. Returns `None` if a gRPC call has ended without a
/// `grpc-status`.
pub(super) fn parse_response(response: &Response, body: &[u8], otlp: Otlp) -> Option<OtlpResponse> {
    let field = |name: &str| {
        let trailer = response.trailers().and_then(|all| all.get(name));
        Some(trailer.or(response.headers.get(name))?.as_bytes())
    };
    let decoded = |body: &[u8], header: &str| {
        let is_named = |encoding: &Encoding| field(header) == Some(encoding.name().as_bytes());
        let encoding = [Encoding::Gzip, Encoding::Zstd].into_iter().find(is_named);
        uncompress(body, encoding.unwrap_or(Encoding::None), RESPONSE_BYTES_MAX).unwrap_or_default()
    };
    let code = response.status.as_u16();
    let is_grpc = otlp.transport == Transport::Grpc;
    // A gRPC server may refuse plain HTTP with a 200, so check `grpc-status` for both transports.
    let outcome = field("grpc-status").and_then(|text| str::from_utf8(text).ok()?.parse().ok());
    let mut response = match (outcome, body.split_first_chunk::<5>()) {
        (Some(error @ 1..), _) => {
            let message = percent_decode(field("grpc-message").unwrap_or_default());
            let details = field("grpc-status-details-bin").unwrap_or_default();
            let details = details
                .split(|byte| *byte == b'=')
                .next()
                .unwrap_or_default();
            let details = STANDARD_NO_PAD.decode(details).unwrap_or_default();
            OtlpResponse::from_grpc(error, &message.decode_utf8_lossy(), &details)
        }
        _ if !is_grpc || code / 100 != 2 => {
            OtlpResponse::from_http(code, &decoded(body, "content-encoding"))
        }
        (None, _) => return None,
        (_, Some(([1, ..], message))) => {
            OtlpResponse::from_http(code, &decoded(message, "grpc-encoding"))
        }
        (_, framed) => OtlpResponse::from_http(code, framed.map_or(&[], |(_, message)| message)),
    };
    if response.code == 500 && is_prometheus_refusal(&response.message) {
        response.code = 400;
    }
    Some(response)
}

/// Whether this is the text of the 500 that Prometheus 3.5 gives to samples it will never take.
fn is_prometheus_refusal(text: &str) -> bool {
    known_error(400, text).is_some_and(|known| known.cause == Cause::OutOfOrder)
}

#[cfg(test)]
mod tests {
    use super::is_prometheus_refusal;

    #[test]
    fn a_fault_with_similar_words_is_no_refusal() {
        assert!(is_prometheus_refusal("too old sample"));
        assert!(is_prometheus_refusal("out of bounds"));
        for text in ["index out of bounds", "snapshot too old", "user=a: failed"] {
            assert!(!is_prometheus_refusal(text), "{text}");
        }
    }
}
