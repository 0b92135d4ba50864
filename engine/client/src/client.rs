//! The HTTP client for discovery and remote write: adds the configured credentials and follows
//! redirects. Runs on tokio; the caller applies the timeout.

use crate::aws::Signer;
use crate::credentials::{Credentials, keeps_secrets};
use crate::tokens::Tokens;
use crate::transport::{Failure, Request, Response, Transport};
use crate::{explain, redact};
use http::header::AUTHORIZATION;
use http::{HeaderValue, Method};
use ringscrape_model::http_client::{Auth, HttpClientConfig, is_secret_header};
use ringscrape_model::networks::Networks;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use url::Url;

/// The most redirects that are followed for one request.
const REDIRECTS_MAX: usize = 10;

/// The HTTP client of one discovery source or remote-write endpoint.
#[derive(Debug)]
pub struct Client {
    config: Arc<HttpClientConfig>,
    credentials: Credentials,
    signer: Option<Box<Signer>>,
    transport: Transport,
}

impl Client {
    /// Creates a client without reading files or connecting. `networks` restricts the addresses it
    /// may connect to; `None` allows all.
    pub fn new(config: Arc<HttpClientConfig>, networks: Option<Arc<Networks>>) -> Self {
        Self {
            credentials: Credentials::new(config.clone(), networks.clone()),
            signer: match &config.auth {
                Some(Auth::SigV4(settings)) => {
                    Some(Box::new(Signer::new(settings, networks.clone())))
                }
                _ => None,
            },
            transport: Transport::new(&config, networks),
            config,
        }
    }

    /// A client whose requests all go to a Unix socket, whatever host their URLs name.
    pub fn on_unix_socket(config: Arc<HttpClientConfig>, path: PathBuf) -> Self {
        let mut client = Self::new(config, None);
        client.transport.use_unix_socket(path);
        client
    }

    /// A client for AWS discovery. Requests to assume a role also use the `proxy_url` of `config`.
    pub fn for_aws(config: HttpClientConfig, networks: Option<Arc<Networks>>) -> Self {
        let mut client = Self::new(Arc::new(config), networks.clone());
        if let (Some(signer), Some(_)) = (&mut client.signer, &client.config.proxy.url) {
            signer.sources.token_transport = Transport::new(&client.config, networks);
        }
        client
    }

    /// A client with Google's Application Default Credentials and the proxy of the environment.
    pub fn for_google(scope: &'static str, networks: Option<Arc<Networks>>) -> Self {
        let mut config = HttpClientConfig::default();
        config.proxy.from_environment = networks.is_none();
        let mut client = Self::new(Arc::new(config), networks.clone());
        client.credentials.tokens = Some(Tokens::of_google(
            scope,
            networks,
            crate::aws::sign_for_google,
        ));
        client
    }

    /// Limits the time for making a connection, including TLS. The default is one minute.
    pub fn with_connect_timeout(mut self, timeout: std::time::Duration) -> Self {
        self.transport.set_connect_timeout(timeout);
        self
    }

    /// Sends a request. A redirect that is not followed is returned as the response.
    ///
    /// # Errors
    /// Fails if credentials cannot be obtained, the connection fails or no response arrives.
    // Boxed, so that it is compiled here and not in each caller's package.
    pub fn send(
        &self,
        request: Request,
    ) -> Pin<Box<dyn Future<Output = Result<Response, Failure>> + Send + '_>> {
        Box::pin(self.send_to(request, None))
    }

    /// Like `send`, but can direct the request to one specific address out of the host's
    /// `addresses`.
    #[doc(hidden)]
    pub async fn send_to(
        &self,
        mut request: Request,
        mut address: Option<SocketAddr>,
    ) -> Result<Response, Failure> {
        for field in self.credentials.fields().await?.iter() {
            request.add(&field.name, field.value.expose(), field.is_secret)?;
        }
        request.move_user()?;
        let first = request.url.clone();
        let mut redirects = 0;
        loop {
            let mut hop = request.clone();
            if let Some(signer) = &self.signer {
                Box::pin(signer.sign(&mut hop))
                    .await
                    .map_err(|cause| format!("sigv4: {cause}"))?;
            }
            let response = self.transport.send_to(hop, address.take()).await?;
            let may_follow = self.config.follow_redirects && redirects < REDIRECTS_MAX;
            let Some(next) = location(&request, &response).filter(|_| may_follow) else {
                return Ok(response);
            };
            let is_downgrade = request.url.scheme() == "https" && next.scheme() == "http";
            if is_downgrade || !keeps_secrets(&first, &next) {
                // Do not follow this redirect with a request that writes: samples sent without
                // their credentials or tenant header might be stored under another tenant.
                let has_secrets = request.headers.values().any(HeaderValue::is_sensitive)
                    || self.config.tls.identity.is_some();
                let must_stay = has_secrets || is_downgrade;
                if self.signer.is_some() || (must_stay && request.method != Method::GET) {
                    return Ok(response);
                }
                let open = request
                    .headers
                    .iter()
                    .filter(|(_, value)| !value.is_sensitive());
                request.headers = open
                    .map(|(name, value)| (name.clone(), value.clone()))
                    .collect();
            }
            request.url = next;
            redirects += 1;
        }
    }

    /// Redacts from `text`, an excerpt of `response`, the credentials that the request carried.
    pub fn redacted(&self, response: &Response, text: &str) -> String {
        let is_configured = |name: &str| {
            self.config
                .headers
                .iter()
                .any(|header| header.name.eq_ignore_ascii_case(name))
        };
        let sent = response
            .sent_secrets
            .iter()
            .filter(|(name, _)| is_secret_header(name.as_str()) || is_configured(name.as_str()));
        redact::redact(text, sent.map(|(_, value)| value.expose()).collect())
    }

    /// Returns advice for the user if the status is a redirect or an authentication failure.
    pub fn advice(&self, response: &Response) -> Option<String> {
        Some(match response.status.as_u16() {
            300..=399 => {
                "this redirect is not followed: give the final address as `url`".to_owned()
            }
            401 => {
                let has_credentials = response
                    .sent_secrets
                    .iter()
                    .any(|(name, _)| name == AUTHORIZATION);
                let challenge = response
                    .header("www-authenticate")
                    .map(|text| self.redacted(response, text));
                explain::unauthorized(has_credentials, challenge.as_deref())
            }
            407 => explain::proxy_refusal(407),
            _ => return None,
        })
    }
}

#[doc(hidden)]
impl Client {
    /// Prepares the client for many responses that stay open for long, such as watches. They share
    /// as few HTTP/2 connections as the server allows, and pings check each connection.
    pub fn for_long_responses(mut self) -> Self {
        self.transport.multiplexes = true;
        self
    }

    /// Makes the client speak HTTP/2 with and without TLS, as gRPC needs.
    pub fn with_only_http2(mut self) -> Self {
        self.transport.use_only_http2();
        self
    }

    /// Looks up the allowed addresses of a host name, unless a proxy does that.
    pub async fn addresses(&self, url: &Url) -> Option<Vec<SocketAddr>> {
        self.transport.addresses(url).await
    }

    /// Makes later requests open new connections, and so look the host's name up again. Requests
    /// under way keep theirs.
    pub fn forget_connections(&self) {
        self.transport.forget_connections();
    }

    /// Makes the next request fetch a new token or new keys. If that fails, the old ones stay.
    pub fn renew_token(&self) {
        if let Some(tokens) = &self.credentials.tokens {
            tokens.renew();
        }
        if let Some(signer) = &self.signer {
            signer.renew();
        }
    }
}

/// Returns the redirect's destination, if following it keeps the request's method and body.
fn location(request: &Request, response: &Response) -> Option<Url> {
    match response.status.as_u16() {
        307 | 308 => {}
        301..=303 if request.method == Method::GET => {}
        _ => return None,
    }
    let next = request.url.join(response.header("location")?).ok()?;
    ["http", "https"].contains(&next.scheme()).then_some(next)
}
