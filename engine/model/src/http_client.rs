//! Defines the HTTP client settings that jobs, discovery and remote write share: credentials,
//! headers, TLS and proxy.

use crate::cloud::{AzureAd, SigV4};
pub use crate::secret::{HIDDEN, Secret, Source};

/// All settings of one client.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HttpClientConfig {
    /// The authentication method that produces the `Authorization` header.
    pub auth: Option<Auth>,
    /// `http_headers`, with one entry per header value.
    pub headers: Vec<Header>,
    /// The `tls_config` section.
    pub tls: TlsConfig,
    /// `proxy_url` and the related keys.
    pub proxy: ProxyConfig,
    /// `follow_redirects`, default true.
    pub follow_redirects: bool,
    /// `enable_http2`. Defaults to true, except in `remote_write`.
    pub enable_http2: bool,
    /// `round_robin_dns`, which only `remote_write` supports.
    pub round_robin_dns: bool,
    /// A hash of the HTTP client settings that is stable across releases. `None` if no setting is
    /// configured.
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
    /// The URLs of the proxies and of the OAuth 2.0 token endpoint. They may contain passwords.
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
    /// HTTP basic authentication, from `basic_auth`.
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
        /// The credentials, which follow the type (such as `Bearer`) in the `Authorization` header.
        credentials: Source,
    },
    /// A token from an OAuth 2.0 server.
    OAuth2(Box<OAuth2>),
    /// AWS request signing (`sigv4`). Only for `remote_write`.
    SigV4(Box<SigV4>),
    /// A Microsoft Entra ID token (`azuread`). Only for `remote_write`.
    AzureAd(Box<AzureAd>),
    /// A Google token (`google_iam`), with its `credentials_file`. Only for `remote_write`.
    GoogleIam(Option<Source>),
}

impl Auth {
    /// Sends `Authorization: Bearer` with this token.
    pub fn bearer(credentials: Source) -> Self {
        let kind = "Bearer".to_owned();
        Self::Authorization { kind, credentials }
    }
}

/// One value of `http_headers`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Header {
    /// The header's name as configured.
    pub name: String,
    /// The header's value.
    pub value: Source,
    /// Whether the value must be hidden: it comes from `secrets` or `files`, or the header's name
    /// suggests a credential.
    pub is_secret: bool,
}

/// Whether a header field of this name usually carries credentials.
pub fn is_secret_header(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let words = ["auth", "cookie", "key", "secret", "token", "password"];
    words.iter().any(|word| name.contains(word))
}

/// Removes the user name and password from a URL.
pub fn without_user(mut url: url::Url) -> url::Url {
    // The two setters fail only for URLs without a host, which have no user name or password to
    // remove.
    let _ = (url.set_username(""), url.set_password(None));
    url
}

/// The `oauth2` section.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct OAuth2 {
    /// The client's id at the token server.
    pub client_id: String,
    /// `token_url`; it may hold a password.
    pub token_url: Secret,
    /// `grant_type`, with the keys that belong to it.
    pub grant: Grant,
    /// The scopes to request.
    pub scopes: Vec<String>,
    /// Extra parameters of the token request.
    pub endpoint_params: Vec<(String, Secret)>,
    /// The TLS settings for token requests.
    pub tls: TlsConfig,
    /// The proxy settings for token requests.
    pub proxy: ProxyConfig,
}

/// How an OAuth 2.0 client authenticates.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Grant {
    /// The client authenticates with a shared `client_secret`.
    ClientCredentials(Source),
    /// The client authenticates with a signed JWT assertion (RFC 7523).
    JwtBearer {
        /// The RSA private key that signs the assertion, in PEM format (`client_certificate_key`).
        key: Source,
        /// The key's id, from `client_certificate_key_id`.
        key_id: Option<String>,
        /// How the assertion is signed, from `signature_algorithm`.
        algorithm: JwtAlgorithm,
        /// The JWT's claims, from the settings `iss`, `audience` and `claims`, each with a JSON
        /// value. Later entries override earlier ones.
        claims: Vec<(String, Secret)>,
    },
}

/// The `grant_type` of [`Grant::JwtBearer`].
pub const JWT_BEARER: &str = "urn:ietf:params:oauth:grant-type:jwt-bearer";

/// The algorithm that signs the JWT with which an OAuth 2.0 client authenticates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum JwtAlgorithm {
    Rs256,
    Rs384,
    Rs512,
}

/// The `tls_config` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct TlsConfig {
    /// The trusted CA certificates. `None` uses the system's.
    pub ca: Option<Source>,
    /// The client's certificate and its key.
    pub identity: Option<(Source, Source)>,
    /// `server_name`. Defaults to the host of the URL.
    pub server_name: Option<String>,
    /// Whether any server certificate is accepted.
    pub insecure_skip_verify: bool,
    /// The versions allowed by `min_version` and `max_version`.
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
    /// The comma-separated hosts and networks that bypass the proxy.
    pub no_proxy: String,
    /// Whether proxies come from environment variables (`proxy_from_environment`).
    pub from_environment: bool,
    /// `proxy_connect_header`, with one entry per header value.
    pub connect_headers: Vec<(String, Secret)>,
}
