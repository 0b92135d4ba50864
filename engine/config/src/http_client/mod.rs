//! Parses the HTTP client settings of a job, a discovery configuration or a `remote_write` entry.
//! No file is opened, and no message quotes a secret.

pub(crate) mod cloud;
mod connection;
mod digest;
pub(crate) mod headers;
pub(crate) mod keys;
mod oauth2;
#[cfg(test)]
mod tests;

use crate::section::{Fields, Section};
use crate::yaml::Value;
use ringscrape_model::http_client::{Auth, HttpClientConfig, Secret, Source};
use std::path::Path;
use std::sync::Arc;

/// The lists of YAML keys that jobs, discovery configurations and endpoints all accept.
pub(crate) const SHARED_SECTIONS: &[&Section] = &[&keys::CLIENT, &keys::CONNECTION];

/// Whether `name` is an HTTP client key.
pub(crate) fn is_client_key(name: &str) -> bool {
    SHARED_SECTIONS
        .iter()
        .flat_map(|section| section.keys)
        .any(|key| key.name == name)
        || ["sigv4", "azuread", "google_iam", "authorization_header"].contains(&name)
}

/// Reads the HTTP client settings in one file or stored configuration.
#[derive(Clone, Copy)]
pub(crate) struct ClientReader<'a> {
    /// The base directory for relative paths.
    pub(crate) folder: &'a Path,
    pub(crate) is_stored: bool,
    /// The files that may be used despite `is_stored`, as pairs of a key and a path.
    allowed_files: &'a [(String, String)],
}

impl<'a> ClientReader<'a> {
    pub(crate) fn new(is_stored: bool, folder: &'a Path) -> Self {
        Self {
            folder,
            is_stored,
            allowed_files: &[],
        }
    }

    pub(crate) fn with_allowed_files(self, allowed_files: &'a [(String, String)]) -> Self {
        Self {
            allowed_files,
            ..self
        }
    }

    /// Reads the client settings of a job or a discovery configuration.
    pub(crate) fn client(self, fields: &Fields<'_>) -> Arc<HttpClientConfig> {
        Arc::new(HttpClientConfig {
            digest: digest::of_job(fields),
            ..self.common(fields, Vec::new())
        })
    }

    /// Reads the client settings of a discovery configuration that accepts only `tls_config`.
    pub(crate) fn tls_client(self, fields: &Fields<'_>) -> Arc<HttpClientConfig> {
        Arc::new(HttpClientConfig {
            digest: digest::of_job(fields),
            tls: self.tls(fields),
            ..HttpClientConfig::default()
        })
    }

    /// Reads the client settings of a remote-write endpoint.
    pub(crate) fn endpoint_client(self, fields: &Fields<'_>) -> Arc<HttpClientConfig> {
        let mut methods = self.cloud_auth_methods(fields);
        if let Some(header) = fields.non_empty("authorization_header").map(str::trim) {
            headers::check_header_value(fields, "authorization_header", header);
            let (kind, secret) = header.split_once(' ').unwrap_or(("", header));
            let kind = kind.to_owned();
            let credentials = Source::Inline(Secret::new(secret));
            let auth = Auth::Authorization { kind, credentials };
            methods.push(("authorization_header", auth));
        }
        let mut client = self.common(fields, methods);
        client.enable_http2 = fields.flag("enable_http2").unwrap_or(false);
        client.round_robin_dns = fields.flag("round_robin_dns").unwrap_or(false);
        client.digest = digest::of_endpoint(fields, &client);
        Arc::new(client)
    }

    /// Reads the keys that all clients share. `methods` are any extra authentication methods that
    /// the caller has already read.
    fn common(self, fields: &Fields<'_>, mut methods: Vec<(&str, Auth)>) -> HttpClientConfig {
        if let Some(basic) = block(fields, &keys::BASIC_AUTH) {
            let username = self.source(&basic, "username_file").unwrap_or_default();
            let password = self.source(&basic, "password_file").unwrap_or_default();
            methods.push(("basic_auth", Auth::Basic { username, password }));
        }
        if let Some(own) = block(fields, &keys::AUTHORIZATION) {
            let kind = own.non_empty("type").map_or("Bearer", str::trim).to_owned();
            if kind.eq_ignore_ascii_case("basic") {
                own.refuse("type", "`type` cannot be Basic: use `basic_auth`");
            }
            headers::check_header_value(&own, "type", &kind);
            let credentials = self.token(&own, "credentials_file").unwrap_or_default();
            methods.push(("authorization", Auth::Authorization { kind, credentials }));
        }
        if let Some(credentials) = self.token(fields, "bearer_token_file") {
            let name = match credentials {
                Source::Inline(_) => "bearer_token",
                Source::File { key, .. } => key,
            };
            methods.push((name, Auth::bearer(credentials)));
        }
        methods.extend(self.oauth2(fields).map(|auth| ("oauth2", auth)));
        HttpClientConfig {
            auth: at_most_one(fields, methods),
            headers: self.headers(fields),
            tls: self.tls(fields),
            proxy: self.proxy(fields),
            follow_redirects: fields.flag("follow_redirects").unwrap_or(true),
            enable_http2: fields.flag("enable_http2").unwrap_or(true),
            ..HttpClientConfig::default()
        }
    }

    /// Reads a setting that is given either as a file path under `file_key`, or inline under the
    /// same key without `_file`.
    fn source(self, fields: &Fields<'_>, file_key: &'static str) -> Option<Source> {
        let key = file_key.trim_end_matches("_file");
        let inline = fields
            .non_empty(key)
            .map(|text| (key, Source::Inline(Secret::new(text))));
        let file = self.file(fields, file_key).map(|file| (file_key, file));
        at_most_one(fields, inline.into_iter().chain(file).collect())
    }

    /// Reads a setting that is given inline or as a file, for use in a header. An inline value is
    /// trimmed, since a YAML block scalar ends with a line break.
    fn token(self, fields: &Fields<'_>, file_key: &'static str) -> Option<Source> {
        let mut source = self.source(fields, file_key)?;
        if let Source::Inline(text) = &mut source {
            *text = Secret::new(text.expose().trim());
            headers::check_header_value(fields, file_key.trim_end_matches("_file"), text.expose());
        }
        Some(source)
    }

    fn file(self, fields: &Fields<'_>, key: &'static str) -> Option<Source> {
        fields
            .non_empty(key)
            .map(|path| self.file_at(fields, key, path))
    }

    /// Resolves a file path. Every file that an HTTP client's settings name is resolved here, so
    /// this is where stored configurations are denied access to files.
    fn file_at(self, fields: &Fields<'_>, key: &'static str, path: &str) -> Source {
        let mut allowed = self.allowed_files.iter();
        if !allowed.any(|file| file.0 == key && file.1 == path) {
            self.refuse_stored(
                fields,
                key,
                "cannot read the node's files: give the value inline, or use `${secret:NAME}`",
            );
        }
        Source::File {
            key,
            path: self.folder.join(path),
        }
    }

    fn refuse_stored(self, fields: &Fields<'_>, key: &str, which: &str) {
        if self.is_stored {
            fields.refuse(
                key,
                format!("`{key}` is not for stored configurations, which {which}"),
            );
        }
    }
}

fn required(fields: &Fields<'_>, key: &str) -> String {
    let text = fields.non_empty(key);
    if text.is_none() {
        fields.refuse(key, format!("`{key}` is missing or empty"));
    }
    text.unwrap_or_default().to_owned()
}

/// The mapping under the key that `section` is named after.
fn block<'a>(fields: &Fields<'a>, section: &'static Section) -> Option<Fields<'a>> {
    let is_null = matches!(fields.node(section.path)?.value, Value::Null);
    (!is_null).then(|| fields.subsection(section.path, section))
}

/// Returns the value of one of several mutually exclusive keys, and refuses a second one.
fn at_most_one<T>(fields: &Fields<'_>, mut found: Vec<(&str, T)>) -> Option<T> {
    if let [(first, _), (second, _), ..] = found[..] {
        fields.refuse(second, format!("give only one of `{first}` and `{second}`"));
    }
    found.pop().map(|(_, value)| value)
}
