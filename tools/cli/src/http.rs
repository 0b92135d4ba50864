//! Blocking HTTP client for the commands that query a node, with their TLS and credential flags.
//!
//! The client follows no redirects, because a token or password must only go to the address that
//! the user gave.

use crate::trust::TrustFlags;
use clap::Args;
use http::Method;
use ringscrape_client::{Client, Request, check, explain};
use ringscrape_model::http_client::{Auth, HttpClientConfig, Secret, Source, TlsConfig};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;
use url::Url;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const TLS_FLAGS: [&str; 4] = ["--ca-file", "--cert-file", "--key-file", "--server-name"];

/// Why a command that queries a node over HTTP has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The input is invalid, or the node refused it.
    #[error("{0}")]
    Refused(String),
    #[error(
        "no response from {0}: {1}; set --address to the --web.listen-address of a running node"
    )]
    Unreachable(String, String),
}

impl Failure {
    /// The process exit code for this failure. It is never 2, which clap uses for an invalid
    /// command line.
    pub(crate) fn exit_code(&self) -> ExitCode {
        match self {
            Self::Refused(_) => ExitCode::FAILURE,
            Self::Unreachable(..) => ExitCode::from(3),
        }
    }

    /// Prints the failure and returns its exit code.
    pub(crate) fn report(self) -> ExitCode {
        say!("ringscrape: {self}");
        self.exit_code()
    }
}

/// Describes an HTTP error response whose body has no JSON error message.
pub(crate) fn describe_status(status: u16, body: &str) -> String {
    let shown: String = match status {
        401 => "the node requires a user and password (--username, --password-file)".into(),
        _ => body.trim().chars().take(200).collect(),
    };
    format!("status {status}: {shown}")
}

pub(crate) fn read_token(path: &Path) -> Result<String, String> {
    let text = ringscrape_config::text::read_small(path)
        .map_err(|error| format!("cannot read the token {}: {error}", path.display()))?;
    let token = text.trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!("{} contains no valid token", path.display()));
    }
    Ok(token.to_owned())
}

/// TLS and credentials for a node's web server.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Access")]
pub(crate) struct AccessArguments {
    /// CA certificates for verifying the node, in PEM format. Defaults to the system's CAs.
    #[arg(long, global = true, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Client certificate to present to the node, in PEM format.
    #[arg(long, global = true, value_name = "FILE", requires = "key_file")]
    cert_file: Option<PathBuf>,
    /// Private key of the client certificate, in PEM format.
    #[arg(long, global = true, value_name = "FILE", requires = "cert_file")]
    key_file: Option<PathBuf>,
    /// Name to expect in the node's certificate, if it differs from the host in the address.
    #[arg(long, global = true, value_name = "NAME")]
    server_name: Option<String>,
    /// User name for basic authentication, from the node's basic_auth_users.
    #[arg(long, global = true, value_name = "NAME", requires = "password_file")]
    username: Option<String>,
    /// File containing the password for --username.
    #[arg(long, global = true, value_name = "FILE", requires = "username")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    _trust: TrustFlags,
}

/// A client of one node's web server.
pub(crate) struct Http {
    /// The base URL, with a scheme and without a trailing slash.
    address: String,
    client: Client,
    timeout: Duration,
    runtime: Runtime,
}

impl Http {
    /// Creates a client. Fails if the address, or a TLS or password file, cannot be used. The
    /// default scheme is `http`. A bearer token takes the place of user and password.
    pub(crate) fn new(
        address: &str,
        access: &AccessArguments,
        token: Option<String>,
        timeout: Duration,
    ) -> Result<Self, String> {
        let tls = access.tls();
        let address = checked_address(address, tls != TlsConfig::default())?;
        let bearer = token.map(|token| Auth::Authorization {
            kind: "Bearer".to_owned(),
            credentials: inline(token),
        });
        let config = HttpClientConfig {
            auth: bearer.or(access.basic_auth()?),
            tls,
            follow_redirects: false,
            enable_http2: false,
            ..HttpClientConfig::default()
        };
        if let Some(problem) = check::problems(&config).pop() {
            return Err(problem);
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        Ok(Self {
            address,
            client: Client::new(Arc::new(config), None).with_connect_timeout(CONNECT_TIMEOUT),
            timeout,
            runtime: runtime.map_err(|error| format!("cannot start: {error}"))?,
        })
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Builds the URL for `path` with query parameters.
    pub(crate) fn url(&self, path: &str, parameters: &[(&str, &str)]) -> Result<Url, String> {
        let text = format!("{}{path}", self.address);
        let mut url = Url::parse(&text).map_err(|error| error.to_string())?;
        if !parameters.is_empty() {
            url.query_pairs_mut().extend_pairs(parameters);
        }
        Ok(url)
    }

    /// Sends a request with the body `json`, which may be empty. Returns the response's status and
    /// text.
    pub(crate) fn send(
        &self,
        method: Method,
        url: &Url,
        json: String,
    ) -> Result<(u16, String), String> {
        let mut request = Request::get(url.as_str())?;
        // No keep-alive: the runtime is idle between requests and would not notice a closed
        // connection.
        request.add("connection", "close", false)?;
        if !json.is_empty() {
            request.add("content-type", "application/json", false)?;
        }
        request.method = method;
        request.body = json.into();
        let exchange = async {
            let mut response = self
                .client
                .send(request)
                .await
                .map_err(|failure| explain::with_tls_names(&failure.message, TLS_FLAGS))?;
            let mut body = Vec::new();
            response.read(&mut body, usize::MAX).await?;
            Ok((
                response.status.as_u16(),
                String::from_utf8_lossy(&body).into_owned(),
            ))
        };
        let result = self
            .runtime
            .block_on(async { tokio::time::timeout(self.timeout, exchange).await });
        result.map_err(|_| format!("timed out after {:?}", self.timeout))?
    }
}

fn checked_address(address: &str, has_tls_flags: bool) -> Result<String, String> {
    let address = match address.contains("://") {
        true => address.to_owned(),
        false => format!("http://{address}"),
    };
    let url = Url::parse(&address).map_err(|error| format!("--address {address}: {error}"))?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err("no credentials in --address: use --username and --password-file".to_owned());
    }
    let reason = match url.scheme() {
        _ if url.query().is_some() || url.fragment().is_some() => "use only host, port and path",
        "http" if has_tls_flags => "the TLS flags require an https:// address",
        "http" | "https" => return Ok(address.trim_end_matches('/').to_owned()),
        _ => "neither http nor https",
    };
    Err(format!("--address {address}: {reason}"))
}

fn inline(text: String) -> Source {
    Source::Inline(Secret::new(text))
}

impl AccessArguments {
    fn tls(&self) -> TlsConfig {
        let file =
            |key, path: &Option<PathBuf>| path.clone().map(|path| Source::File { key, path });
        TlsConfig {
            ca: file("--ca-file", &self.ca_file),
            identity: file("--cert-file", &self.cert_file).zip(file("--key-file", &self.key_file)),
            server_name: self.server_name.clone(),
            ..TlsConfig::default()
        }
    }

    fn basic_auth(&self) -> Result<Option<Auth>, String> {
        let (Some(name), Some(file)) = (&self.username, &self.password_file) else {
            return Ok(None);
        };
        if name.contains(':') {
            return Err("--username must not contain a colon".to_owned());
        }
        Ok(Some(Auth::Basic {
            username: inline(name.clone()),
            password: inline(read_secret(file)?),
        }))
    }
}

/// Reads a password file, stripping trailing newlines.
///
/// # Errors
/// The file cannot be read or is empty.
fn read_secret(path: &Path) -> Result<String, String> {
    let text = ringscrape_config::text::read_small(path)
        .map_err(|error| format!("cannot read password file {}: {error}", path.display()))?;
    let text = text.trim_end_matches(['\r', '\n']);
    match text.is_empty() {
        true => Err(format!("{} contains no password", path.display())),
        false => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new(address: &str, access: &AccessArguments) -> Result<Http, String> {
        Http::new(address, access, None, Duration::from_secs(1))
    }

    #[test]
    fn an_address_may_lack_its_scheme() {
        let http = new("10.0.0.1:9095/", &AccessArguments::default()).unwrap();
        let url = http
            .url("/api/v1/cluster/owner", &[("target", "a b&c")])
            .unwrap();
        assert_eq!(
            url.as_str(),
            "http://10.0.0.1:9095/api/v1/cluster/owner?target=a+b%26c"
        );
        let http = new("http://[::1]/prefix", &AccessArguments::default()).unwrap();
        let url = http.url("/x", &[]).unwrap();
        assert_eq!(url.as_str(), "http://[::1]/prefix/x");
    }

    #[test]
    fn bad_addresses_and_files_are_named() {
        let plain = AccessArguments::default();
        let with_ca = AccessArguments {
            ca_file: Some("nowhere.pem".into()),
            ..AccessArguments::default()
        };
        let with_user = AccessArguments {
            username: Some("ann".to_owned()),
            password_file: Some("nowhere".into()),
            ..AccessArguments::default()
        };
        for (address, access, wanted) in [
            ("ftp://x", &plain, "neither http nor https"),
            ("http://a:b@x", &plain, "--password-file"),
            ("http://x?a=b", &plain, "only"),
            ("http://x", &with_ca, "https://"),
            ("https://x", &with_ca, "nowhere.pem"),
            ("http://x", &with_user, "nowhere"),
            ("http://", &plain, "empty host"),
        ] {
            let error = new(address, access).map(drop).unwrap_err();
            assert!(error.contains(wanted), "{address}: {error}");
        }
    }
}
