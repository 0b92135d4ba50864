//! Parses the web server settings in the `--web.config.file` file.
//!
//! The key names are those of Prometheus' exporter-toolkit, docs/web-configuration.md.

use super::error::ConfigError;
use super::section::{Fields, Problems, Section, key, one_of, parse_yaml, pick};
use super::yaml::Value;
use crate::web_settings::{ClientAuth, Pem, TlsSettings, TlsVersion, WebSettings};
use std::collections::BTreeMap;
use std::path::Path;
use tokio_rustls::rustls::{CipherSuite, NamedGroup};

/// The highest allowed bcrypt cost (log2 of the rounds). At this cost a check takes seconds.
const COST_MAX: u32 = 16;

/// The keys at the top level of the file.
pub(crate) const WEB: Section = Section::new(
    "the web configuration",
    &[
        key("tls_server_config", "mapping", "none: plain HTTP").doc("TLS of all connections."),
        key("http_server_config", "mapping", "none").doc("Settings for HTTP responses."),
        key(
            "basic_auth_users",
            "mapping of names to bcrypt hashes",
            "none: no login",
        )
        .doc("The users who may send requests. A bcrypt cost above 16 is refused."),
    ],
)
.hints(WEB_HINTS);

const WEB_HINTS: &[(&str, &str)] = &[(
    "rate_limit",
    "requests are not rate-limited, only connections are capped; use a proxy for that",
)];

pub(crate) const TLS_SERVER: Section = Section::new(
    "tls_server_config",
    &[
        key("cert_file", "path", "none")
            .doc("The server's certificate and any intermediate certificates, in PEM."),
        key("cert", "text", "none").doc("Inline PEM, instead of `cert_file`."),
        key("key_file", "path", "none").doc("The server's private key, in PEM."),
        key("key", "text", "none").doc("Inline PEM, instead of `key_file`."),
        key(
            "client_auth_type",
            "`NoClientCert`, `RequestClientCert`, `VerifyClientCertIfGiven` or \
             `RequireAndVerifyClientCert`",
            "`NoClientCert`",
        )
        .doc(
            "Whether clients must present a certificate. `RequestClientCert` admits everybody, \
             and acts as `NoClientCert`.",
        ),
        key("client_ca_file", "path", "none").doc("The CAs that sign client certificates, in PEM."),
        key("client_ca", "text", "none").doc("Inline PEM, instead of `client_ca_file`."),
        key("client_allowed_sans", "list of texts", "any").doc(
            "A client's certificate must have one of these as DNS name, mail address, URI or IP \
             address. With `RequireAndVerifyClientCert` only.",
        ),
        key("min_version", "`TLS10` to `TLS13`", "`TLS12`")
            .doc("The oldest TLS version; versions before 1.2 are never used."),
        key("max_version", "`TLS12` or `TLS13`", "`TLS13`").doc("The newest TLS version."),
        key("cipher_suites", "list of names as in Go", "all").doc(
            "TLS 1.2 suites in order of preference. Only those with ECDHE and AES-GCM or ChaCha20 \
             are supported. All TLS 1.3 suites are always enabled.",
        ),
        key("prefer_server_cipher_suites", "true or false", "true")
            .doc("Whether the server's order of suites overrides the client's."),
        key(
            "curve_preferences",
            "list of `CurveP256`, `CurveP384`, `X25519`",
            "all",
        )
        .doc("Curves in order of preference."),
    ],
);

pub(crate) const HTTP_SERVER: Section = Section::new(
    "http_server_config",
    &[
        key("http2", "true or false", "false").doc("No effect: the server speaks HTTP/1.1."),
        key("headers", "mapping of names to texts", "none").doc(
            "Headers added to each response. As in Prometheus, only `Strict-Transport-Security`, \
             `X-Content-Type-Options`, `X-Frame-Options`, `X-XSS-Protection`, \
             `Content-Security-Policy`.",
        ),
    ],
);

/// The headers that may be added to responses, with their allowed values (empty: any).
const HEADERS: &[(&str, &[&str])] = &[
    ("Strict-Transport-Security", &[]),
    ("X-Content-Type-Options", &["nosniff"]),
    ("X-Frame-Options", &["deny", "sameorigin"]),
    ("X-XSS-Protection", &[]),
    ("Content-Security-Policy", &[]),
];

const CLIENT_AUTH: &[(ClientAuth, &str)] = &[
    (ClientAuth::None, "NoClientCert"),
    (ClientAuth::IfGiven, "VerifyClientCertIfGiven"),
    (ClientAuth::Required, "RequireAndVerifyClientCert"),
    (ClientAuth::None, "RequestClientCert"),
];

/// Values of `client_auth_type` that require a certificate without verifying it.
const UNVERIFIED_AUTH_TYPES: &[&str] = &["RequireAnyClientCert", "RequireClientCert"];

const VERSIONS: &[(TlsVersion, &str)] =
    &[(TlsVersion::Tls12, "TLS12"), (TlsVersion::Tls13, "TLS13")];

const SUITES: [CipherSuite; 9] = [
    CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS13_AES_128_GCM_SHA256,
    CipherSuite::TLS13_AES_256_GCM_SHA384,
    CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
];

/// The supported curves, with their names in Go's crypto/tls.
const CURVES: &[(NamedGroup, &str)] = &[
    (NamedGroup::secp256r1, "CurveP256"),
    (NamedGroup::secp384r1, "CurveP384"),
    (NamedGroup::X25519, "X25519"),
];

/// Substrings of the names of the curves and cipher suites that Go supports and rustls does not.
const ONLY_IN_GO: [&str; 3] = ["CurveP521", "_CBC_SHA", "TLS_RSA_WITH_AES_"];

/// The cost of a bcrypt hash.
///
/// # Errors
/// The text is not a bcrypt hash.
pub fn cost(hash: &str) -> Result<u32, String> {
    let parts: Result<bcrypt::HashParts, _> = hash.parse();
    parts
        .map(|parts| parts.get_cost())
        .map_err(|_| "not a bcrypt hash; make one with: htpasswd -nBC 10 \"\"".to_owned())
}

/// Parses `text`, the contents of the file at `path`. Relative paths are resolved against the
/// file's directory; no file is read.
///
/// # Errors
/// Fails with all problems found if the text is not YAML or has invalid settings.
pub fn read(path: &Path, text: &str) -> Result<WebSettings, ConfigError> {
    read_with_skipped(path, text).map(|(settings, _)| settings)
}

/// Like `read_web`, but also returns the values that Prometheus would use and that are skipped
/// here. Skipping them admits no client that Prometheus would refuse.
///
/// # Errors
/// As for `read_web`.
pub fn read_with_skipped(
    path: &Path,
    text: &str,
) -> Result<(WebSettings, Vec<String>), ConfigError> {
    let mut skipped = Vec::new();
    let in_file = |problems| ConfigError::new(path, problems);
    let root = parse_yaml(text).map_err(in_file)?;
    let problems = Problems::default();
    let file = Fields::new(&root, &WEB, &problems);
    let folder = path.parent().unwrap_or(Path::new(""));
    let settings = WebSettings {
        tls: tls(&file, folder, &mut skipped),
        headers: headers(&file),
        users: users(&file),
    };
    problems.finish().map_err(in_file)?;
    Ok((settings, skipped))
}

fn tls(file: &Fields<'_>, folder: &Path, skipped: &mut Vec<String>) -> Option<TlsSettings> {
    // An empty mapping means plain HTTP.
    let is_empty = match &file.node("tls_server_config")?.value {
        Value::Null => true,
        Value::Map(entries) => entries.is_empty(),
        _ => false,
    };
    if is_empty {
        return None;
    }
    let fields = file.subsection("tls_server_config", &TLS_SERVER);
    let client_auth = client_auth(&fields);
    let mut client_authorities = pem(&fields, "client_ca_file", "client_ca", folder);
    let mut skips = |key, values: &[&str]| {
        let found = fields.text(key).filter(|text| values.contains(text));
        skipped.extend(found.map(str::to_owned));
        found.is_some()
    };
    if skips("client_auth_type", &["RequestClientCert"]) {
        client_authorities = None;
    }
    match (client_auth, &client_authorities) {
        (ClientAuth::None, Some(_)) => {
            let message = "`client_ca_file` without a `client_auth_type`: give \
                           RequireAndVerifyClientCert or VerifyClientCertIfGiven";
            fields.refuse_at(fields.at, message);
        }
        (ClientAuth::IfGiven | ClientAuth::Required, None) => {
            fields.refuse("client_auth_type", "`client_ca_file` is missing");
        }
        _ => {}
    }
    let allowed_sans = fields.texts("client_allowed_sans").unwrap_or_default();
    if fields.list("client_allowed_sans").is_some() && client_auth != ClientAuth::Required {
        let message = "`client_allowed_sans` needs `client_auth_type: RequireAndVerifyClientCert`";
        fields.refuse("client_allowed_sans", message);
    }
    if fields.list("client_allowed_sans").is_some() && allowed_sans.is_empty() {
        fields.refuse("client_allowed_sans", "`client_allowed_sans` is empty");
    }
    let version_min = match skips("min_version", &["TLS10", "TLS11"]) {
        true => TlsVersion::Tls12,
        false => version(&fields, "min_version").unwrap_or(TlsVersion::Tls12),
    };
    let version_max = version(&fields, "max_version").unwrap_or(TlsVersion::Tls13);
    if version_min > version_max {
        fields.refuse("min_version", "`min_version` is newer than `max_version`");
    }
    let cipher_suites = cipher_suites(&fields, version_max, skipped);
    let hint = "this curve is not supported";
    let curves = look_up_names(&fields, "curve_preferences", CURVES, hint, skipped);
    let certificate = pem(&fields, "cert_file", "cert", folder);
    let key = pem(&fields, "key_file", "key", folder);
    for (name, found) in [("cert_file", &certificate), ("key_file", &key)] {
        if found.is_none() {
            fields.refuse_at(fields.at, format!("`{name}` is missing"));
        }
    }
    Some(TlsSettings {
        certificate: certificate?,
        key: key?,
        client_authorities,
        client_auth,
        allowed_sans,
        version_min,
        version_max,
        cipher_suites,
        prefers_own_order: fields.flag("prefer_server_cipher_suites").unwrap_or(true),
        curves,
    })
}

fn cipher_suites(
    fields: &Fields<'_>,
    version_max: TlsVersion,
    skipped: &mut Vec<String>,
) -> Vec<CipherSuite> {
    let name = |suite: &CipherSuite| suite.as_str().unwrap_or_default();
    // Go's names for cipher suites begin with `TLS_` where those of rustls begin with `TLS13_`, and
    // are otherwise equal.
    let go_names = SUITES.map(|suite| name(&suite).replace("TLS13_", "TLS_"));
    let known = Vec::from_iter(SUITES.into_iter().zip(go_names.iter().map(String::as_str)));
    let hint = "only suites with ECDHE and an AEAD are supported";
    let suites = look_up_names(fields, "cipher_suites", &known, hint, skipped);
    let are_all_tls13 = suites.iter().all(|suite| name(suite).starts_with("TLS13_"));
    if version_max == TlsVersion::Tls12 && !suites.is_empty() && are_all_tls13 {
        fields.refuse("cipher_suites", "`cipher_suites` has no suite for TLS 1.2");
    }
    suites
}

fn pem(fields: &Fields<'_>, file: &str, inline: &str, folder: &Path) -> Option<Pem> {
    match (fields.non_empty(file), fields.non_empty(inline)) {
        (Some(_), Some(_)) => {
            fields.refuse(inline, format!("give `{file}` or `{inline}`, not both"));
            None
        }
        (Some(path), None) => Some(Pem::File(folder.join(path))),
        (None, text) => text.map(|text| Pem::Text(text.to_owned())),
    }
}

fn client_auth(fields: &Fields<'_>) -> ClientAuth {
    match fields.text("client_auth_type") {
        None | Some("") => ClientAuth::None,
        Some(name) if UNVERIFIED_AUTH_TYPES.contains(&name) => {
            let message = format!(
                "`{name}` asks for certificates and verifies none, so they prove nothing: \
                 give RequireAndVerifyClientCert or VerifyClientCertIfGiven"
            );
            fields.refuse("client_auth_type", message);
            ClientAuth::Required
        }
        Some(_) => fields
            .choice("client_auth_type", CLIENT_AUTH)
            .unwrap_or(ClientAuth::Required),
    }
}

fn version(fields: &Fields<'_>, name: &'static str) -> Option<TlsVersion> {
    if matches!(fields.text(name), Some("TLS10" | "TLS11")) {
        fields.refuse(
            name,
            format!("`{name}`: TLS before 1.2 is not supported: give TLS12"),
        );
        return None;
    }
    fields.choice(name, VERSIONS)
}

/// Looks up each string of the list `name` in `known`, and reports unknown ones with `hint`. Values
/// that only Go supports are skipped, unless none would be left.
fn look_up_names<T: Copy>(
    fields: &Fields<'_>,
    name: &str,
    known: &[(T, &str)],
    hint: &str,
    skipped: &mut Vec<String>,
) -> Vec<T> {
    let texts = fields.texts(name).unwrap_or_default();
    let has_known = texts.iter().any(|text| pick(text, known).is_some());
    let found = texts.iter().filter_map(|text| {
        let found = pick(text, known);
        if has_known && ONLY_IN_GO.iter().any(|part| text.contains(part)) {
            skipped.push(text.clone());
        } else if found.is_none() {
            let known = one_of(known.iter().map(|(_, name)| *name));
            fields.refuse(name, format!("`{name}`: {text:?}: {hint}; give {known}"));
        }
        found
    });
    found.collect()
}

fn headers(file: &Fields<'_>) -> Vec<(String, String)> {
    let fields = file.subsection("http_server_config", &HTTP_SERVER);
    fields.flag("http2");
    let mut headers = Vec::new();
    for (name, value, at) in fields.text_map("headers") {
        let known = HEADERS.iter().find(|(known, _)| *known == name);
        match known {
            None => {
                let known = one_of(HEADERS.iter().map(|(name, _)| *name));
                let message = format!("`headers`: {name:?} cannot be set; give {known}");
                file.refuse_at(at, message);
            }
            Some(_) if value.is_empty() => {}
            Some((_, values)) if !values.is_empty() && !values.contains(&value) => {
                let values = one_of(values.iter().copied());
                file.refuse_at(at, format!("`headers`: {name}: {value:?}; give {values}"));
            }
            Some(_) if value.chars().any(char::is_control) => {
                file.refuse_at(at, format!("`headers`: {name} has control characters"));
            }
            Some(_) => headers.push((name.to_owned(), value.to_owned())),
        }
    }
    headers
}

fn users(file: &Fields<'_>) -> BTreeMap<String, String> {
    let mut users = BTreeMap::new();
    for (name, hash, at) in file.text_map("basic_auth_users") {
        let wrong = |reason: &str| {
            file.refuse_at(at, format!("`basic_auth_users`: {name:?}: {reason}"));
        };
        if name.is_empty() || name.contains(':') || name.chars().any(char::is_control) {
            wrong("a name must not be empty or contain a colon or control character");
        }
        match cost(hash) {
            Ok(cost) if cost > COST_MAX => {
                wrong(&format!(
                    "a cost of {cost} takes too long: give {COST_MAX} or less"
                ));
            }
            Ok(_) => {
                users.insert(name.to_owned(), hash.to_owned());
            }
            Err(reason) => wrong(&reason),
        }
    }
    users
}
