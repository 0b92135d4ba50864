//! The configuration keys of an HTTP client, used for validation and for the reference page.

use crate::section::{Section, key};

const FLAG: &str = "true or false";
const FROM_FILE: &str = "As above, but read from a file.";

/// The HTTP client keys that jobs, discovery configurations and endpoints all accept.
pub(crate) const CLIENT: Section = Section::new(
    "HTTP client",
    &[
        key("basic_auth", "mapping", "none").doc("User and password."),
        key("authorization", "mapping", "none").doc("A token."),
        key("bearer_token", "secret", "none").doc("Older form of `authorization`."),
        key("bearer_token_file", "path", "none").doc(FROM_FILE),
        key("oauth2", "mapping", "none").doc("Tokens from an OAuth 2.0 server."),
        key("http_headers", "mapping of names", "none").doc("Extra request headers."),
        key("follow_redirects", FLAG, "true")
            .doc("Whether redirects are followed; `remote_write` follows only 307 and 308."),
        key("enable_http2", FLAG, "true; `remote_write`: false").doc(
            "Whether HTTP/2 is offered over TLS; by scrapes only if a target refuses HTTP/1.1.",
        ),
    ],
);

/// The TLS and proxy keys of every HTTP client and of `oauth2`.
pub(crate) const CONNECTION: Section = Section::new(
    "HTTP client",
    &[
        key("tls_config", "mapping", "none").doc("TLS settings for `https`."),
        key("proxy_url", "URL", "none").doc(
            "An `http`, `https`, `socks5` or `socks5h` proxy, with `user:password@` if needed.",
        ),
        key("no_proxy", "text", "none")
            .doc("Comma-separated domains, addresses and networks that bypass the proxy."),
        key("proxy_from_environment", FLAG, "false")
            .doc("Whether `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` are used instead."),
        key(
            "proxy_connect_header",
            "mapping of lists of secrets",
            "none",
        )
        .doc("Headers for CONNECT requests, which are used only for `https`."),
    ],
);

pub(crate) const BASIC_AUTH: Section = Section::new(
    "basic_auth",
    &[
        key("username", "text", "empty").doc("The user."),
        key("username_file", "path", "none").doc(FROM_FILE),
        key("password", "secret", "empty").doc("The password."),
        key("password_file", "path", "none").doc(FROM_FILE),
    ],
)
.unsupported(&["username_ref", "password_ref"]);

pub(crate) const AUTHORIZATION: Section = Section::new(
    "authorization",
    &[
        key("type", "text", "`Bearer`").doc("First word of `Authorization`; not `Basic`."),
        key("credentials", "secret", "empty").doc("The token that follows the type."),
        key("credentials_file", "path", "none").doc(FROM_FILE),
    ],
)
.unsupported(&["credentials_ref"]);

pub(crate) const HEADER: Section = Section::new(
    "http_headers",
    &[
        key("values", "list of texts", "none").doc("Each value is sent as a header line."),
        key("secrets", "list of secrets", "none")
            .doc("Like `values`, but not sent to another host after a redirect."),
        key("files", "list of paths", "none").doc("Like `secrets`, but read from files."),
    ],
);

pub(crate) const TLS: Section = Section::new(
    "tls_config",
    &[
        key("ca", "PEM", "the system's").doc("The only CA certificates to trust."),
        key("ca_file", "path", "none").doc(FROM_FILE),
        key("cert", "PEM", "none").doc("The client's certificate."),
        key("cert_file", "path", "none").doc(FROM_FILE),
        key("key", "PEM, secret", "none").doc("The client's private key."),
        key("key_file", "path", "none").doc(FROM_FILE),
        key("server_name", "text", "the URL's host")
            .doc("The name that is sent (SNI) and that the certificate must have."),
        key("insecure_skip_verify", FLAG, "false").doc("Whether any certificate is accepted."),
        key("min_version", "`TLS10` to `TLS13`", "`TLS12`")
            .doc("The oldest TLS version; versions before 1.2 are never used."),
        key("max_version", "`TLS12` or `TLS13`", "`TLS13`").doc("The newest TLS version."),
    ],
)
.unsupported(&["ca_ref", "cert_ref", "key_ref"]);

pub(crate) const OAUTH2: Section = Section::new(
    "oauth2",
    &[
        key("client_id", "text", "required").doc("The OAuth 2.0 client ID."),
        key("token_url", "URL", "required").doc("Where tokens are requested."),
        key("grant_type", "text", "`client_credentials`").doc(
            "Or `urn:ietf:params:oauth:grant-type:jwt-bearer`, which sends a signed assertion.",
        ),
        key("client_secret", "secret", "empty")
            .doc("Sent as basic authentication, and in the form if that is refused."),
        key("client_secret_file", "path", "none").doc(FROM_FILE),
        key("scopes", "list of texts", "none").doc("The scopes to request."),
        key("endpoint_params", "mapping of texts", "none")
            .doc("Extra token request fields; may override `grant_type`, as with `password`."),
        key("client_certificate_key", "PEM, secret", "none")
            .doc("The RSA key that signs the assertion."),
        key("client_certificate_key_file", "path", "none").doc(FROM_FILE),
        key("client_certificate_key_id", "text", "none").doc("The assertion's `kid`."),
        key(
            "signature_algorithm",
            "`RS256`, `RS384` or `RS512`",
            "`RS256`",
        )
        .doc("The assertion's `alg`."),
        key("iss", "text", "`client_id`").doc("The assertion's issuer."),
        key("audience", "text", "`token_url`").doc("The assertion's audience."),
        key("claims", "mapping", "none").doc("More claims; they replace those of the same name."),
    ],
)
.sharing(&[&CONNECTION])
.unsupported(&["client_secret_ref", "client_certificate_key_ref"]);
