//! Provides an HTTP client's current credential headers and TLS settings.
//!
//! Runs on tokio. Both are returned as the same `Arc` until they change, so
//! `Arc::ptr_eq` detects a change. Files are read at most once a second.

use crate::basic_auth::basic_of_bytes;
pub use crate::basic_auth::{basic, user_of};
use crate::files::Files;
use crate::tls::{Tls, TlsSource};
use crate::tokens::Tokens;
use crate::tokens::renewal::UnauthorizedBackoff;
use ringscrape_model::http_client::{Auth, HttpClientConfig, Secret};
use ringscrape_model::networks::Networks;
use std::sync::{Arc, Mutex, PoisonError};

/// A request header whose name and value are valid in HTTP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Field {
    /// The name as it is configured.
    pub name: String,
    /// The current value.
    pub value: Secret,
    /// Whether the header is omitted after a redirect to another host: see [`keeps_secrets`].
    pub is_secret: bool,
}

/// The settings of one client that can change at run time: files and tokens.
#[derive(Debug)]
pub struct Credentials {
    config: Arc<HttpClientConfig>,
    files: Files,
    tls: TlsSource,
    pub(crate) tokens: Option<Box<Tokens>>,
    fields: Mutex<Arc<[Field]>>,
    refusals: Mutex<UnauthorizedBackoff>,
}

impl Credentials {
    /// Creates the credentials without reading any files yet. `networks` restricts where token
    /// requests may go; `None` allows any address.
    pub fn new(config: Arc<HttpClientConfig>, networks: Option<Arc<Networks>>) -> Self {
        Self {
            tls: TlsSource::new(config.tls.clone()),
            tokens: config
                .auth
                .as_ref()
                .and_then(|auth| Tokens::new(auth, networks, crate::aws::sign_for_google)),
            files: Files::default(),
            fields: Mutex::default(),
            refusals: Mutex::default(),
            config,
        }
    }

    /// Like [`Credentials::new`], but the TLS settings also tell the fetcher of `enable_http2`.
    #[doc(hidden)]
    pub fn for_scrapes(config: Arc<HttpClientConfig>, networks: Option<Arc<Networks>>) -> Self {
        let mut credentials = Self::new(config, networks);
        credentials.tls.allows_http2 = credentials.config.enable_http2;
        credentials
    }

    /// Notes that a scrape got status 401, which may mean that the token is revoked.
    #[doc(hidden)]
    pub fn note_unauthorized(&self) {
        let Some(tokens) = &self.tokens else { return };
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        if refusals.should_renew(tokio::time::Instant::now()) {
            tokens.renew();
        }
    }

    /// Returns the `Authorization` header and the `http_headers`. May wait up to 20 s for a token.
    ///
    /// # Errors
    /// Fails if a file is unusable or no token can be obtained. The message contains no secrets.
    pub async fn fields(&self) -> Result<Arc<[Field]>, String> {
        let mut fields = Vec::new();
        if let Some(value) = self.authorization().await? {
            fields.push(Field {
                name: "Authorization".to_owned(),
                value,
                is_secret: true,
            });
        }
        for header in &self.config.headers {
            fields.push(Field {
                name: header.name.clone(),
                value: self.files.line(&header.value, "http_headers").await?,
                is_secret: header.is_secret,
            });
        }
        let mut known = self.fields.lock().unwrap_or_else(PoisonError::into_inner);
        if **known != *fields {
            *known = fields.into();
        }
        Ok(known.clone())
    }

    /// Returns the settings for new TLS connections. Without `ca`, the first call in the process
    /// loads the system's CA bundle, so call it only for `https` URLs.
    ///
    /// # Errors
    /// Fails if a certificate or key is unusable. The message names the file.
    pub async fn tls(&self) -> Result<Arc<Tls>, String> {
        self.tls.current().await
    }

    async fn authorization(&self) -> Result<Option<Secret>, String> {
        if let Some(tokens) = &self.tokens {
            return tokens.authorization().await.map(Some);
        }
        Ok(Some(match &self.config.auth {
            Some(Auth::Basic { username, password }) => {
                let username = self.files.bytes(username).await?;
                basic_of_bytes(&username.0, &self.files.bytes(password).await?.0)
            }
            Some(Auth::Authorization { kind, credentials }) => {
                let credentials = self.files.line(credentials, "credentials").await?;
                Secret::new(format!("{kind} {}", credentials.expose()).trim())
            }
            // `sigv4` has no fixed header: each request is signed separately.
            _ => return Ok(None),
        }))
    }
}

/// Whether credentials for `first` may be sent after a redirect to `next`: only to the same host or
/// a subdomain, on any port, and never from https to http.
pub fn keeps_secrets(first: &url::Url, next: &url::Url) -> bool {
    let is_below = match (first.domain(), next.domain()) {
        (Some(first), Some(next)) => next
            .strip_suffix(first)
            .is_some_and(|rest| rest.ends_with('.')),
        _ => false,
    };
    (is_below || first.host() == next.host())
        && (first.scheme() == "http" || next.scheme() == "https")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_model::http_client::Source;
    use std::time::Duration;

    #[tokio::test]
    async fn fields_follow_their_file_and_are_the_same_until_it_changes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let credentials = Source::File {
            key: "credentials_file",
            path: path.clone(),
        };
        let auth = Some(Auth::bearer(credentials));
        let credentials = Credentials::new(
            Arc::new(HttpClientConfig {
                auth,
                ..Default::default()
            }),
            None,
        );
        let after = async |text: &str| {
            std::fs::write(&path, text).unwrap();
            tokio::time::sleep(Duration::from_millis(1_001)).await;
            credentials.fields().await
        };
        let missing = credentials.fields().await.unwrap_err();
        assert!(missing.contains(path.to_str().unwrap()), "{missing}");
        let first = after("hush\n").await.unwrap();
        assert_eq!(first[0].value.expose(), "Bearer hush");
        assert!(Arc::ptr_eq(&first, &after(" hush").await.unwrap()));
        let error = after("hush\r\nX-More: 1").await.unwrap_err();
        assert!(error.contains("one line"), "{error}");
        assert!(!format!("{error} {credentials:?}").contains("hush"));
    }

    #[test]
    fn secrets_stay_with_their_host() {
        for (first, next, kept) in [
            ("http://a.test/", "https://a.test:8443/x", true),
            ("https://a.test/", "https://b.a.test/", true),
            ("https://a.test/", "http://a.test/", false),
            ("https://a.test/", "https://ba.test/", false),
            ("https://b.a.test/", "https://a.test/", false),
            ("http://127.0.0.1/", "http://127.0.0.2/", false),
        ] {
            assert_eq!(
                keeps_secrets(&first.parse().unwrap(), &next.parse().unwrap()),
                kept,
                "{next}"
            );
        }
    }
}
