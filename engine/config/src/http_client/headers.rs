//! Parses and validates `http_headers` and `proxy_connect_header`.

use super::{ClientReader, keys};
use crate::section::{Fields, texts};
use crate::yaml::{Entry, Value};
use ringscrape_model::http_client::{Header, Secret, Source, is_secret_header};

/// Headers that the protocols set themselves.
pub(crate) const RESERVED_HEADERS: [&str; 15] = [
    "accept-encoding",
    "authorization",
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "host",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "transfer-encoding",
    "user-agent",
    "www-authenticate",
    "x-prometheus-remote-write-version",
    "x-victoriametrics-remote-write-version",
];

/// Further headers that `http_headers` may not set.
const RESERVED_IN_HTTP_HEADERS: [&str; 5] = [
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-security-token",
    "x-prometheus-remote-read-version",
    "x-prometheus-scrape-timeout-seconds",
];

/// Headers that `proxy_connect_header` may not set, as they would change the meaning of CONNECT.
const RESERVED_CONNECT: [&str; 3] = ["content-length", "host", "transfer-encoding"];

impl ClientReader<'_> {
    pub(super) fn headers(self, client: &Fields<'_>) -> Vec<Header> {
        let mut headers = Vec::new();
        for entry in client.map("http_headers") {
            check_name(
                client,
                "http_headers",
                entry,
                &[&RESERVED_HEADERS, &RESERVED_IN_HTTP_HEADERS],
            );
            if matches!(entry.node.value, Value::Text(_) | Value::List(_)) {
                let message = format!(
                    "`http_headers`: {:?} must be a mapping, such as `{{values: [text]}}`",
                    entry.key
                );
                client.refuse_at(entry.node.at, message);
                continue;
            }
            let fields = Fields::new(&entry.node, &keys::HEADER, client.problems);
            for key in ["values", "secrets", "files"] {
                for text in fields.texts(key).unwrap_or_default() {
                    check_header_value(&fields, key, text.trim());
                    headers.push(Header {
                        name: entry.key.clone(),
                        value: match key {
                            "files" => self.file_at(&fields, key, &text),
                            _ => Source::Inline(Secret::new(text.trim())),
                        },
                        is_secret: key != "values" || is_secret_header(&entry.key),
                    });
                }
            }
        }
        headers
    }
}

pub(super) fn connect_headers(fields: &Fields<'_>) -> Vec<(String, Secret)> {
    const KEY: &str = "proxy_connect_header";
    let mut headers = Vec::new();
    for entry in fields.map(KEY) {
        check_name(fields, KEY, entry, &[&RESERVED_CONNECT]);
        match &entry.node.value {
            Value::Null => {}
            Value::List(items) => {
                for text in texts(KEY, items, fields.problems) {
                    check_header_value(fields, KEY, text.trim());
                    headers.push((entry.key.clone(), Secret::new(text.trim())));
                }
            }
            _ => fields.refuse_at(
                entry.node.at,
                format!("`{KEY}`: {:?} must be a list", entry.key),
            ),
        }
    }
    headers
}

fn check_name(fields: &Fields<'_>, key: &str, entry: &Entry, reserved: &[&[&str]]) {
    if let Some(problem) = name_problem(&entry.key, reserved) {
        fields.refuse_at(entry.key_at, format!("`{key}`: {problem}"));
    }
}

/// Returns an error message if `name` is an invalid or reserved header name.
pub(crate) fn name_problem(name: &str, reserved: &[&[&str]]) -> Option<String> {
    let Ok(lower) = http::HeaderName::from_bytes(name.as_bytes()) else {
        return Some(format!(
            "{:?} is not a header name",
            crate::section::without_value(name)
        ));
    };
    let advice = match lower == http::header::AUTHORIZATION {
        true => ": use `authorization` or `basic_auth`",
        false => "",
    };
    let is_reserved = reserved.iter().any(|names| names.contains(&lower.as_str()));
    is_reserved.then(|| format!("{name:?} is set by ringscrape itself{advice}"))
}

/// Reports a problem with `key` if `text` is not a valid header value.
pub(super) fn check_header_value(fields: &Fields<'_>, key: &str, text: &str) {
    if http::HeaderValue::from_str(text).is_err() {
        fields.refuse(
            key,
            format!("`{key}` must be one line without control characters"),
        );
    }
}
