//! HTTP endpoint of a key-value server. Its errors tell whether a failed request may have been
//! executed.

use super::protocol::Failure;
use ringscrape_client::{Client, Request, Response, check, explain};
use ringscrape_config::scraping_service::EtcdTls;
use ringscrape_model::http_client::{HttpClientConfig, Source, TlsConfig};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use url::Url;

const BODY_BYTES_MAX: usize = 1 << 30;
const TLS_KEYS: [&str; 4] = [
    "tls_ca_path",
    "tls_cert_path",
    "tls_key_path",
    "tls_server_name",
];

pub(crate) struct Endpoint {
    /// Scheme, host and port.
    pub(crate) url: String,
    client: Client,
}

impl Endpoint {
    /// `address` is `host:port` or a URL. Fails if it is invalid or a TLS file cannot be used.
    pub(crate) fn new(
        address: &str,
        tls: Option<&EtcdTls>,
        connect_timeout: Duration,
    ) -> Result<Self, String> {
        let url = origin(address, tls.is_some())?;
        let config = HttpClientConfig {
            tls: tls.map(tls_config).unwrap_or_default(),
            follow_redirects: false,
            enable_http2: false,
            ..HttpClientConfig::default()
        };
        // Checking the client settings starts a new async runtime, so it must run on a thread that
        // has none.
        let problems = std::thread::scope(|scope| scope.spawn(|| check::problems(&config)).join());
        if let Some(problem) = problems.unwrap_or_default().pop() {
            return Err(problem);
        }
        let client = Client::new(Arc::new(config), None).with_connect_timeout(connect_timeout);
        Ok(Self { url, client })
    }

    /// A GET request for `path`. `token` is the name and the value of a secret header.
    pub(crate) fn request(
        &self,
        path: &str,
        token: Option<(&str, &str)>,
    ) -> Result<Request, Failure> {
        let build = || {
            let mut request = Request::get(&format!("{}{path}", self.url))?;
            // Do not reuse connections: if a pooled one had gone stale, the outcome of a write
            // would be unknown.
            request.add("connection", "close", false)?;
            request.add("content-type", "application/json", false)?;
            if let Some((name, value)) = token {
                request.add(name, value, true)?;
            }
            Ok(request)
        };
        build().map_err(Failure::Refused)
    }

    pub(crate) async fn send(&self, request: Request) -> Result<Response, Failure> {
        self.client.send(request).await.map_err(|failure| {
            let message = self.with_url(&explain::with_tls_names(&failure.message, TLS_KEYS));
            match failure.may_have_arrived {
                true => Failure::OutcomeUnknown(message),
                false => Failure::Unreachable(message),
            }
        })
    }

    pub(crate) async fn body(&self, response: &mut Response) -> Result<Vec<u8>, Failure> {
        let mut body = Vec::new();
        match response.read(&mut body, BODY_BYTES_MAX).await {
            Ok(true) => Ok(body),
            Ok(false) => Err(Failure::TooLarge(self.with_url("response over 1 GiB"))),
            Err(error) => Err(Failure::OutcomeUnknown(self.with_url(&error))),
        }
    }

    /// Prefixes a message with the endpoint's URL.
    pub(crate) fn with_url(&self, message: &str) -> String {
        format!("{}: {message}", self.url)
    }
}

fn tls_config(tls: &EtcdTls) -> TlsConfig {
    let file = |key, path: &Option<PathBuf>| path.clone().map(|path| Source::File { key, path });
    TlsConfig {
        ca: file("tls_ca_path", &tls.ca_path).filter(|_| !tls.insecure_skip_verify),
        identity: file("tls_cert_path", &tls.cert_path).zip(file("tls_key_path", &tls.key_path)),
        server_name: Some(tls.server_name.clone()).filter(|name| !name.is_empty()),
        insecure_skip_verify: tls.insecure_skip_verify,
        ..TlsConfig::default()
    }
}

fn origin(address: &str, has_tls: bool) -> Result<String, String> {
    let with_scheme = match (address.contains("://"), has_tls) {
        (true, _) => address.to_owned(),
        (false, true) => format!("https://{address}"),
        (false, false) => format!("http://{address}"),
    };
    let url = Url::parse(&with_scheme).map_err(|error| error.to_string())?;
    let origin = url.origin().ascii_serialization();
    match url.scheme() {
        "https" if !has_tls => Err("https needs tls_enabled".to_owned()),
        "http" | "https" if url.as_str().strip_suffix('/') == Some(&origin) => Ok(origin),
        _ => Err("expected host:port, or an http(s) URL without path or credentials".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_host_and_port_or_a_bare_url() {
        assert_eq!(origin("a:2379", false).unwrap(), "http://a:2379");
        assert_eq!(origin("http://a:2379/", false).unwrap(), "http://a:2379");
        assert_eq!(origin("[::1]:1", true).unwrap(), "https://[::1]:1");
        for wrong in [
            "https://a:1",
            "ftp://a",
            "http://a/b",
            "http://u:p@a",
            "http://",
        ] {
            assert!(origin(wrong, false).is_err(), "{wrong}");
        }
    }
}
