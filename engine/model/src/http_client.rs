//! The settings of an HTTP client, the same for jobs, discovery and remote write: credentials,
//! header fields, TLS and proxy.

use crate::cloud::{AzureAd, SigV4};
use std::fmt;
use std::path::PathBuf;

/// What is shown in place of a secret.
pub const HIDDEN: &str = "<secret>";

/// A text that is never printed: it has no `Display`, and its `Debug` is [`HIDDEN`].
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Secret(String);

impl Secret {
    /// Wraps a text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The text, to be sent or signed with.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

/// Where a value comes from: `password` or `password_file`, `ca` or `ca_file`, and so on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Source {
    /// The configuration itself.
    Inline(Secret),
    /// A file, which may change while the process runs.
    File {
        /// The key that names it, for messages.
        key: &'static str,
        /// Where it is.
        path: PathBuf,
    },
}

/// The empty text.
impl Default for Source {
    fn default() -> Self {
        Self::Inline(Secret::default())
    }
}

/// All settings of one client.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HttpClientConfig {
    /// How `Authorization` is made.
    pub auth: Option<Auth>,
    /// `http_headers`, one for each value.
    pub headers: Vec<Header>,
    /// `tls_config`.
    pub tls: TlsConfig,
    /// `proxy_url` and the keys that go with it.
    pub proxy: ProxyConfig,
    /// `follow_redirects`, default true.
    pub follow_redirects: bool,
    /// `enable_http2`, default true; in `remote_write` false.
    pub enable_http2: bool,
    /// `round_robin_dns`, of `remote_write` only.
    pub round_robin_dns: bool,
    /// A hash of these settings that is the same in all releases; `None` if none is given.
    pub digest: Option<u64>,
}

impl Default for HttpClientConfig {
    fn default() -> Self {
        Self {
            auth: None,
            headers: Vec::new(),
            tls: TlsConfig::default(),
            proxy: ProxyConfig::default(),
            follow_redirects: true,
            enable_http2: true,
            round_robin_dns: false,
            digest: None,
        }
    }
}

impl HttpClientConfig {
    /// The URLs of its proxies and of its token service; they may hold passwords.
    pub fn urls(&self) -> Vec<&str> {
        let mut urls = vec![self.proxy.url.as_ref()];
        if let Some(Auth::OAuth2(oauth2)) = &self.auth {
            urls.extend([Some(&oauth2.token_url), oauth2.proxy.url.as_ref()]);
        }
        urls.into_iter().flatten().map(Secret::expose).collect()
    }
}

/// One way to authenticate.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Auth {
    /// `basic_auth`.
    Basic {
        /// `username` or `username_file`.
        username: Source,
        /// `password` or `password_file`.
        password: Source,
    },
    /// `authorization`, `bearer_token` or `bearer_token_file`.
    Authorization {
        /// `type`, default `Bearer`.
        kind: String,
        /// What follows it.
        credentials: Source,
    },
    /// `oauth2`.
    OAuth2(Box<OAuth2>),
    /// `sigv4`, of `remote_write` only.
    SigV4(Box<SigV4>),
    /// `azuread`, of `remote_write` only.
    AzureAd(Box<AzureAd>),
    /// `google_iam`, of `remote_write` only, with its `credentials_file`.
    GoogleIam(Option<Source>),
}

/// One value of `http_headers`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Header {
    /// As it is written.
    pub name: String,
    /// Its value.
    pub value: Source,
    /// It is of `secrets` or `files`, or has a name as credentials have.
    pub is_secret: bool,
}

/// Whether a header field of this name usually carries credentials.
pub fn is_secret_header(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let words = ["auth", "cookie", "key", "secret", "token", "password"];
    words.iter().any(|word| name.contains(word))
}

/// `oauth2`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct OAuth2 {
    /// `client_id`.
    pub client_id: String,
    /// `token_url`; it may hold a password.
    pub token_url: Secret,
    /// `grant_type`, with the keys that belong to it.
    pub grant: Grant,
    /// `scopes`.
    pub scopes: Vec<String>,
    /// `endpoint_params`.
    pub endpoint_params: Vec<(String, Secret)>,
    /// For token requests only.
    pub tls: TlsConfig,
    /// For token requests only.
    pub proxy: ProxyConfig,
}

/// How a client of OAuth 2.0 proves who it is.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Grant {
    /// With `client_secret`.
    ClientCredentials(Source),
    /// With a signed assertion (RFC 7523).
    JwtBearer {
        /// `client_certificate_key`: RSA, in PEM.
        key: Source,
        /// `client_certificate_key_id`.
        key_id: Option<String>,
        /// `signature_algorithm`.
        algorithm: JwtAlgorithm,
        /// `iss`, `audience` and `claims`, each with its value as JSON; later ones win.
        claims: Vec<(String, Secret)>,
    },
}

/// The `grant_type` of [`Grant::JwtBearer`].
pub const JWT_BEARER: &str = "urn:ietf:params:oauth:grant-type:jwt-bearer";

/// How an assertion is signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum JwtAlgorithm {
    Rs256,
    Rs384,
    Rs512,
}

/// `tls_config`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct TlsConfig {
    /// The authorities that are trusted; `None`: the system's.
    pub ca: Option<Source>,
    /// The client's certificate and its key.
    pub identity: Option<(Source, Source)>,
    /// `server_name`; `None`: the host of the URL.
    pub server_name: Option<String>,
    /// `insecure_skip_verify`.
    pub insecure_skip_verify: bool,
    /// What `min_version` and `max_version` leave.
    pub versions: TlsVersions,
}

/// The versions of TLS that are offered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum TlsVersions {
    #[default]
    Both,
    Tls12,
    Tls13,
}

/// Which proxy is used.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ProxyConfig {
    /// `proxy_url`; it may hold a password.
    pub url: Option<Secret>,
    /// `no_proxy`.
    pub no_proxy: String,
    /// `proxy_from_environment`.
    pub from_environment: bool,
    /// `proxy_connect_header`, one for each value.
    pub connect_headers: Vec<(String, Secret)>,
}
