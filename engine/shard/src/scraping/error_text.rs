//! Turns the error of a scrape into the text shown for its target.
//!
//! A configuration stored through the API can make a node scrape any address that the node can
//! reach. To avoid leaking the response, the errors of targets from stored configurations never
//! quote it.

use ringscrape_client::rustls::{CertificateError, Error};
use ringscrape_fetch::FetchError;
use ringscrape_scrape::ScrapeError;
use ringscrape_target::TargetUrl;
use std::net::{IpAddr, SocketAddr};

/// The length limit for the scrape errors of targets from stored configurations.
const BYTES_MAX: usize = 300;

/// The text to show for a fetch error. `stored` is the target's URL if the target comes from a
/// configuration stored through the API, in which case the text is redacted.
pub(crate) fn fetch_error(error: &FetchError, stored: Option<&TargetUrl>) -> String {
    let Some(url) = stored else {
        return error.to_string();
    };
    bounded(match error {
        FetchError::Status { status, .. } => format!("server returned HTTP status {status}"),
        FetchError::Advised(error, advice) => format!("{}: {advice}", fetch_error(error, stored)),
        &FetchError::Unauthorized { has_credentials, .. } => {
            let challenge = None;
            FetchError::Unauthorized { has_credentials, challenge }.to_string()
        }
        FetchError::Tls(tls) | FetchError::ProxyTls(tls) => match *tls.0 {
            Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => {
                "the certificate does not match the host name: set `server_name` in `tls_config`"
                    .to_owned()
            }
            _ => error.to_string(),
        },
        FetchError::ServerName(_) => "the host name is not a valid TLS server name".to_owned(),
        FetchError::Redirect(_) => "the server's redirect cannot be followed".to_owned(),
        FetchError::ContentType { .. } => "the Content-Type is missing or unsupported, and \
                                           no fallback_scrape_protocol is set"
            .to_owned(),
        FetchError::Response { error, phase } if !error.is_early_close() => {
            format!("malformed HTTP response (while {phase})")
        }
        // Leave out the host name, because it may come from a redirect in the response.
        FetchError::Resolve { .. } => "dial tcp: the host lookup returned no address".to_owned(),
        FetchError::Network { .. }
        | FetchError::Connect { .. }
        | FetchError::Socket { .. }
        | FetchError::ConnectionsMax(_)
        | FetchError::Connection { .. }
        | FetchError::Timeout(_)
        | FetchError::Response { .. }
        | FetchError::ContentEncoding(_)
        | FetchError::Gzip(_)
        | FetchError::Access(_)
        | FetchError::NeedsTls
        | FetchError::TlsTruncated
        | FetchError::ProxyStatus(_)
        | FetchError::Socks(_)
        | FetchError::BodySizeLimit
        | FetchError::LineTooLong(_)
        | FetchError::CarryLimit(_)
        // A `Body` error only describes the target's own settings and never quotes the response, so
        // it is safe to show.
        | FetchError::Body { .. } => without_address(error, url),
    })
}

/// Formats `error`, hiding any address that is not in the target's URL. Such an address comes from
/// DNS or from a redirect, and must not be revealed.
fn without_address(error: &FetchError, url: &TargetUrl) -> String {
    let text = error.to_string();
    let given = url.host.parse::<IpAddr>().ok();
    let given = given.map(|address| SocketAddr::new(address, url.port));
    match error.address() {
        Some(address) if Some(address) != given => text
            .replace(&address.to_string(), "the host")
            .replace(&address.ip().to_string(), "the host"),
        _ => text,
    }
}

/// The text to show for an error in a response body. It does not quote the body if the target comes
/// from a configuration stored through the API (`is_stored`).
pub(crate) fn scrape_error(error: &ScrapeError, is_stored: bool) -> String {
    if !is_stored {
        return error.to_string();
    }
    bounded(match error {
        ScrapeError::Parse { line, column, .. } => {
            format!("line {line}, column {column}: the response body is malformed")
        }
        ScrapeError::Protobuf { offset, .. } => {
            format!("protobuf, from byte {offset} on: the response body is malformed")
        }
        ScrapeError::Histogram(_) => "a native histogram is inconsistent".to_owned(),
        ScrapeError::Series(_) => "a series in the response has invalid labels".to_owned(),
        // This reason names a rule, and quotes nothing of the response.
        ScrapeError::LabelLimit(reason) if reason.starts_with("`metric_relabel_configs`") => {
            reason.clone()
        }
        ScrapeError::LabelLimit(_) => "label_limit, label_name_length_limit or \
                                       label_value_length_limit exceeded"
            .to_owned(),
        ScrapeError::BucketLimit { .. }
        | ScrapeError::SampleLimit { .. }
        | ScrapeError::Incomplete
        | ScrapeError::Failed(_) => error.to_string(),
    })
}

/// Adds to a target's error, which may be empty, that it was scraped at an old address. The
/// `reason` has the addresses of name servers, so it is left out for a stored configuration.
pub(super) fn add_dns_failure(text: &mut String, reason: &str, is_stored: bool) {
    if !text.is_empty() {
        text.push_str("; ");
    }
    text.push_str("DNS fails, so the last known address is used");
    if !is_stored {
        text.push_str(&format!(" ({reason})"));
    }
}

fn bounded(mut text: String) -> String {
    if text.len() > BYTES_MAX {
        text.truncate(text.floor_char_boundary(BYTES_MAX));
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_fetch::Phase;
    use ringscrape_fetch::response::ResponseError;
    use ringscrape_scrape::Failure;

    const SECRET: &str = "hush";

    fn url(host: &str) -> TargetUrl {
        TargetUrl {
            scheme: "http".to_owned(),
            host: host.to_owned(),
            port: 80,
            unix_socket: None,
            authority: host.to_owned(),
            path_and_query: "/".to_owned(),
        }
    }

    /// Every kind of error that can quote the response.
    fn errors() -> (Vec<FetchError>, Vec<ScrapeError>) {
        let secret = || SECRET.to_owned();
        let response = |error| FetchError::Response {
            error,
            phase: Phase::Head,
        };
        let of_fetch = vec![
            FetchError::Status {
                status: 503,
                reason: secret(),
            },
            FetchError::Redirect(secret()),
            FetchError::ContentType {
                reason: secret(),
                body_bytes: 1,
            },
            response(ResponseError::NotHttp(secret())),
            response(ResponseError::ContentLength(secret())),
            response(ResponseError::TransferEncoding(secret())),
            FetchError::Resolve {
                host: secret(),
                reason: secret(),
            },
        ];
        let of_scrape = vec![
            ScrapeError::Parse {
                line: 3,
                column: 5,
                reason: secret(),
                near: secret(),
            },
            ScrapeError::Protobuf {
                offset: 9,
                reason: secret(),
            },
            ScrapeError::Histogram(secret()),
            ScrapeError::Series(secret()),
            ScrapeError::LabelLimit(secret()),
        ];
        (of_fetch, of_scrape)
    }

    #[test]
    fn errors_of_stored_configurations_quote_nothing_of_a_target() {
        let (of_fetch, of_scrape) = errors();
        let url = url("10.0.0.1");
        let all = |is_stored: bool| -> Vec<String> {
            let stored = is_stored.then_some(&url);
            let fetch = of_fetch.iter().map(|error| fetch_error(error, stored));
            let scrape = of_scrape.iter().map(|error| scrape_error(error, is_stored));
            fetch.chain(scrape).collect()
        };
        for text in all(false) {
            assert!(text.contains(SECRET), "{text}: the file's jobs show all");
        }
        let shown = all(true);
        for text in &shown {
            assert!(!text.contains(SECRET) && !text.is_empty(), "{text}");
        }
        assert_eq!(shown[0], "server returned HTTP status 503");
        assert!(shown[7].starts_with("line 3, column 5: "), "{}", shown[7]);
        assert!(shown[8].contains("from byte 9 on: "), "{}", shown[8]);
    }

    #[test]
    fn errors_of_stored_configurations_name_no_address_but_the_one_in_the_url() {
        for ip in ["10.7.7.7", "fd00::77"] {
            let address = SocketAddr::new(ip.parse().unwrap(), 80);
            let errno = libc::ECONNREFUSED;
            let phase = Phase::Connect(address);
            for error in [
                FetchError::Network { address },
                FetchError::Connect { address, errno },
                FetchError::Socket { address, errno },
                FetchError::Connection {
                    address,
                    errno,
                    phase,
                },
                FetchError::Timeout(phase),
                FetchError::Response {
                    error: ResponseError::NoResponse,
                    phase,
                },
            ] {
                assert!(error.to_string().contains(ip), "{error}");
                assert_eq!(fetch_error(&error, None), error.to_string());
                assert_eq!(fetch_error(&error, Some(&url(ip))), error.to_string());
                // The address came from DNS or from a redirect.
                for other in ["a.example", "10.7.7.8"] {
                    let text = fetch_error(&error, Some(&url(other)));
                    assert!(!text.contains(ip) && text.contains("the host"), "{text}");
                }
            }
        }
    }

    #[test]
    fn errors_of_stored_configurations_quote_no_challenge_and_no_name_of_a_certificate() {
        let unauthorized = FetchError::Unauthorized {
            has_credentials: true,
            challenge: Some(SECRET.to_owned()),
        };
        let names = CertificateError::NotValidForNameContext {
            expected: "a".try_into().unwrap(),
            presented: vec![SECRET.to_owned()],
        };
        for error in [
            FetchError::Advised(Box::new(unauthorized), "advice"),
            FetchError::Tls(ringscrape_fetch::TlsError(Box::new(names.into()))),
            FetchError::ServerName(SECRET.to_owned()),
        ] {
            assert!(fetch_error(&error, None).contains(SECRET));
            assert!(!fetch_error(&error, Some(&url("a"))).contains(SECRET));
        }
    }

    #[test]
    fn only_errors_of_stored_configurations_are_truncated() {
        let closed = FetchError::Response {
            error: ResponseError::NoResponse,
            phase: Phase::Wait,
        };
        assert_eq!(fetch_error(&closed, Some(&url("a"))), closed.to_string());
        let long = ScrapeError::Failed(Failure::Other("é".repeat(BYTES_MAX)));
        let text = scrape_error(&long, true);
        assert!(text.len() <= BYTES_MAX + '…'.len_utf8(), "{}", text.len());
        assert!(text.ends_with("é…"), "{text}");
    }
}
