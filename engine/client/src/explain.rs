//! Turns TLS errors and rejections by servers or proxies into messages that say what to do.

use crate::rustls::pki_types::UnixTime;
use crate::rustls::{
    AlertDescription as Alert, CertificateError, Error, InvalidMessage, OtherError,
    PeerIncompatible,
};
use crate::x509::refusal::Refusal;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The most host names of a certificate that a message lists.
const NAMES_MAX: usize = 10;
/// The length of the longest host name.
const NAME_CHARS_MAX: usize = 253;
/// The Unix time of the last second of the year 9999.
const YEAR_9999_S: u64 = 253_402_300_799;

const UNTRUSTED_CLIENT: &str = "the server requires a client certificate that it trusts: check \
                                `cert_file` and `key_file` in `tls_config`";

const SUITES: &str = "only TLS 1.2 and 1.3 are supported, with ECDHE (X25519, P-256, P-384, P-521) \
                      and AES-GCM or ChaCha20; CBC, DHE and RSA key exchange are not";

/// What the alert `handshake_failure` means, which depends on when the server sends it.
#[derive(Debug, thiserror::Error)]
enum HandshakeFailure {
    #[error("the server takes none of the cipher suites, curves or signatures offered: {SUITES}")]
    Offer,
    #[error("{UNTRUSTED_CLIENT}")]
    Client,
}

/// Narrows down the cause of a refused handshake, for [`tls_error`]. `is_first_record` says whether
/// the error came with the server's first record.
#[doc(hidden)]
pub fn in_handshake(error: Error, is_first_record: bool) -> Error {
    let Error::AlertReceived(Alert::HandshakeFailure | Alert::InsufficientSecurity) = error else {
        return error;
    };
    Error::Other(OtherError(Arc::new(match is_first_record {
        true => HandshakeFailure::Offer,
        false => HandshakeFailure::Client,
    })))
}

/// Explains why a TLS connection failed.
pub fn tls_error(error: &Error) -> String {
    let advice: &str = match error {
        Error::InvalidCertificate(error) => return certificate_error(error),
        Error::InvalidMessage(
            InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
        ) => {
            return "the server does not respond with TLS: if it speaks plain HTTP, use http \
                    instead of https"
                .to_owned();
        }
        Error::InvalidMessage(
            InvalidMessage::HandshakePayloadTooLarge | InvalidMessage::CertificatePayloadTooLarge,
        ) => {
            return "the server's certificates or another of its handshake messages exceed 64 KiB, \
                    which is not supported: use a certificate with fewer names"
                .to_owned();
        }
        Error::Other(other) if other.0.is::<HandshakeFailure>() => return other.0.to_string(),
        Error::AlertReceived(Alert::NoApplicationProtocol) => {
            "the server speaks none of the offered versions of HTTP: check `enable_http2`"
        }
        Error::AlertReceived(Alert::CertificateRequired) => {
            "the server requires a client certificate: set `cert_file` and `key_file` in \
             `tls_config`"
        }
        Error::AlertReceived(
            Alert::BadCertificate
            | Alert::UnknownCA
            | Alert::CertificateUnknown
            | Alert::CertificateExpired
            | Alert::CertificateRevoked
            | Alert::UnsupportedCertificate
            | Alert::AccessDenied,
        ) => UNTRUSTED_CLIENT,
        Error::AlertReceived(Alert::ProtocolVersion)
        | Error::PeerIncompatible(
            PeerIncompatible::ServerDoesNotSupportTls12Or13
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
        ) => {
            "no TLS version in common with the server: check `min_version` and `max_version` in \
             `tls_config`; versions before 1.2 are not supported"
        }
        Error::AlertReceived(Alert::HandshakeFailure | Alert::InsufficientSecurity) => &format!(
            "the server refuses the TLS handshake: it requires a client certificate, or has no \
                 cipher suite in common; {SUITES}"
        ),
        Error::AlertReceived(Alert::UnrecognisedName) => {
            "the server has no certificate for this name: check `server_name` in `tls_config`"
        }
        _ => return format!("TLS failed: {error}"),
    };
    format!("{advice} ({error})")
}

fn certificate_error(error: &CertificateError) -> String {
    let what = match error {
        CertificateError::Other(other) if other.0.is::<Refusal>() => return other.0.to_string(),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!(
                "is signed by an unknown authority ({error:?}): name that authority in `ca_file` of `tls_config`"
            )
        }
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            "has no subject alternative name, and its common name is ignored: issue it again \
             with one"
                .to_owned()
        }
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => {
            let mut names: Vec<_> = presented
                .iter()
                .take(NAMES_MAX)
                .map(|name| bare_name(name))
                .collect();
            if presented.len() > NAMES_MAX {
                names.push(format!("{} more", presented.len() - NAMES_MAX));
            }
            format!(
                "is valid for {}, not for {}: use one of these names, or set it as `server_name` \
                 in `tls_config` (certificate not valid for name)",
                names.join(", "),
                expected.to_str()
            )
        }
        CertificateError::ExpiredContext { not_after, .. } => {
            format!(
                "expired at {}: renew it, or check this machine's clock",
                date(*not_after)
            )
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!(
                "is not valid before {}: check this machine's clock",
                date(*not_before)
            )
        }
        other => format!("cannot be used: {other}"),
    };
    format!("the server's certificate {what}")
}

/// Extracts the name from its debug form: `DnsName("a")` becomes `a`.
fn bare_name(name: &str) -> String {
    let inner = name.split_once('(').map_or(name, |(_, inner)| inner);
    let shown = inner.trim_matches(['"', ')']).escape_debug();
    shown.take(NAME_CHARS_MAX).collect()
}

fn date(time: UnixTime) -> String {
    let since = Duration::from_secs(time.as_secs().min(YEAR_9999_S));
    humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + since).to_string()
}

/// Rewrites advice about TLS for a client that is not configured through `tls_config`. `names` are
/// that client's configuration keys in place of `ca_file`, `cert_file`, `key_file` and
/// `server_name`.
pub fn with_tls_names(message: &str, names: [&str; 4]) -> String {
    let message = message
        .replace(" in `tls_config`", "")
        .replace(" of `tls_config`", "");
    let keys = ["`ca_file`", "`cert_file`", "`key_file`", "`server_name`"];
    keys.iter()
        .zip(names)
        .fold(message, |message, (key, name)| message.replace(key, name))
}

/// Returns advice for status 401. `challenge` is the response's `WWW-Authenticate` header.
pub fn unauthorized(has_credentials: bool, challenge: Option<&str>) -> String {
    let advice = match has_credentials {
        true => "the server refuses the credentials: check user, password or token",
        false => "no credentials were sent: set `basic_auth`, `authorization` or `oauth2`",
    };
    match challenge {
        Some(challenge) => format!("{advice}; it asks for {challenge:.200}"),
        None => advice.to_owned(),
    }
}

/// Returns advice for a proxy that responds with `status`.
pub fn proxy_refusal(status: u16) -> String {
    let advice = match status {
        401 | 407 => "check user and password in `proxy_url`, or `proxy_connect_header`",
        500.. => "it cannot reach the server",
        _ => "allow this host and port there, or name the host in `no_proxy`",
    };
    format!("the proxy refuses with status {status}: {advice}")
}

/// Returns advice if the response is one of the TLS error pages of Go's HTTP server, nginx or
/// Apache.
pub fn tls_complaint(status: u16, body: &str) -> Option<&'static str> {
    // Look for the error page's text only at the start of the body or in HTML, because a receiver's
    // error message may quote the same text from a label value.
    let is_it =
        |text: &&str| body.starts_with(text) || (body.starts_with('<') && body.contains(text));
    let says = |texts: &[&str]| matches!(status, 400 | 495..=497) && texts.iter().any(is_it);
    if says(&[
        "Client sent an HTTP request to an HTTPS server",
        "<title>400 The plain HTTP request was sent to HTTPS port",
        "speaking plain HTTP to an SSL-enabled server port",
    ]) {
        return Some("the server speaks TLS on this port: use https instead of http");
    }
    says(&[
        "<title>400 No required SSL certificate",
        "<title>400 The SSL certificate error",
    ])
    .then_some(UNTRUSTED_CLIENT)
}

/// Formats an error with its chain of causes. A TLS error is explained by [`tls_error`] instead.
pub fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut texts = Vec::new();
    for cause in std::iter::successors(Some(error), |error| error.source()) {
        let inner = cause.downcast_ref().and_then(std::io::Error::get_ref);
        if let Some(error) = inner.and_then(|inner| inner.downcast_ref()) {
            return tls_error(error);
        }
        texts.push(cause.to_string());
    }
    texts.join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_complaint_that_is_quoted_from_a_label_is_none() {
        let complaint = "Client sent an HTTP request to an HTTPS server.";
        assert!(tls_complaint(400, complaint).is_some());
        let refusal = format!("label value too long: x{{error={complaint:?}}}");
        assert_eq!(tls_complaint(400, &refusal), None);
    }
}
