//! Defines the settings of `--web.config.file`: TLS, headers and users of the web server.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use tokio_rustls::rustls::{CipherSuite, NamedGroup};

/// The validated web configuration, with defaults filled in.
pub struct WebSettings {
    /// `tls_server_config`; `None`: plain HTTP.
    pub tls: Option<TlsSettings>,
    /// `http_server_config.headers`: added to each response.
    pub headers: Vec<(String, String)>,
    /// `basic_auth_users`: names and the bcrypt hashes of their passwords.
    pub users: BTreeMap<String, String>,
}

/// The settings in `tls_server_config`.
#[derive(Debug)]
pub struct TlsSettings {
    /// The server's certificate, from `cert` or `cert_file`.
    pub certificate: Pem,
    /// The server's private key, from `key` or `key_file`.
    pub key: Pem,
    /// The CAs that sign client certificates, from `client_ca` or `client_ca_file`. Set only if
    /// client certificates are requested.
    pub client_authorities: Option<Pem>,
    /// `client_auth_type`: whether clients must present a certificate.
    pub client_auth: ClientAuth,
    /// `client_allowed_sans`: the subject alternative names of which a client's certificate must
    /// have one. Empty allows any name.
    pub allowed_sans: Vec<String>,
    /// `min_version`: the oldest accepted version of TLS.
    pub version_min: TlsVersion,
    /// `max_version`: the newest accepted version of TLS.
    pub version_max: TlsVersion,
    /// `cipher_suites`, for TLS 1.2; empty means all supported suites.
    pub cipher_suites: Vec<CipherSuite>,
    /// `prefer_server_cipher_suites`: whether the server's order of cipher suites overrides the
    /// client's.
    pub prefers_own_order: bool,
    /// `curve_preferences`; empty means all supported curves.
    pub curves: Vec<NamedGroup>,
}

/// Whether clients must present a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAuth {
    /// `NoClientCert`: no certificate is requested.
    None,
    /// `VerifyClientCertIfGiven`: a certificate is optional, but is verified if the client sends
    /// one.
    IfGiven,
    /// `RequireAndVerifyClientCert`: the client must send a valid certificate.
    Required,
}

/// A version of TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum TlsVersion {
    Tls12,
    Tls13,
}

/// PEM data with certificates or a key, given inline or as a file.
#[derive(Clone, PartialEq, Eq)]
pub enum Pem {
    /// The path of a PEM file.
    File(PathBuf),
    /// PEM data that is written inline in the configuration.
    Text(String),
}

/// Leaves out inline PEM data, which may be a private key.
impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.fmt(f),
            Self::Text(_) => f.write_str("..."),
        }
    }
}
