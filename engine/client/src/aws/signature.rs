//! Signs a request with AWS Signature Version 4.

use crate::transport::Request;
use crate::{escape, hex};
use ring::{digest, hmac};
use ringscrape_model::http_client::Secret;
use std::time::SystemTime;

/// Headers that are signed if present, in addition to `host` and `x-amz-*`.
const SIGNED_HEADERS: [&str; 4] = [
    "content-encoding",
    "content-type",
    "x-goog-cloud-target-resource",
    "x-prometheus-remote-write-version",
];

#[derive(Debug, Clone, Default)]
pub(super) struct Keys {
    pub(super) id: Secret,
    pub(super) secret: Secret,
    /// The session token of temporary keys.
    pub(super) session: Option<Secret>,
}

impl Keys {
    /// Builds the keys from their three values. Returns `None` if `id` or `secret` is missing.
    pub(super) fn of([id, secret, session]: [Option<&str>; 3]) -> Option<Self> {
        Some(Self {
            id: Secret::new(id?),
            secret: Secret::new(secret?),
            session: session.map(Secret::new),
        })
    }
}

pub(super) fn sign(
    request: &mut Request,
    keys: &Keys,
    region: &str,
    service: &str,
    now: SystemTime,
) -> Result<(), String> {
    let time = humantime::format_rfc3339_seconds(now.max(SystemTime::UNIX_EPOCH))
        .to_string()
        .replace(['-', ':'], "");
    for name in ["authorization", "x-amz-date", "x-amz-security-token"] {
        request.headers.remove(name);
    }
    request.add("x-amz-date", &time, false)?;
    if let Some(session) = &keys.session {
        request.add("x-amz-security-token", session.expose(), true)?;
    }
    // As Prometheus does: repeated and trailing slashes are removed.
    let segments: Vec<_> = request
        .url
        .path()
        .split('/')
        .filter(|segment| !segment.is_empty())
        .collect();
    request.url.set_path(&segments.join("/"));
    let (canonical, names) = canonical(request);
    let scope = [&time[..8], region, service, "aws4_request"];
    let credential = scope.join("/");
    let text = format!(
        "AWS4-HMAC-SHA256\n{time}\n{credential}\n{}",
        sha256(canonical.as_bytes())
    );
    let mut key = format!("AWS4{}", keys.secret.expose()).into_bytes();
    for part in scope.into_iter().chain([text.as_str()]) {
        key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes())
            .as_ref()
            .to_vec();
    }
    let id = keys.id.expose();
    let signature = hex(&key);
    let value = format!(
        "AWS4-HMAC-SHA256 Credential={id}/{credential}, SignedHeaders={names}, \
         Signature={signature}"
    );
    request.add("authorization", &value, true)
}

/// Returns the canonical request and the names of the signed headers.
fn canonical(request: &Request) -> (String, String) {
    let path: Vec<_> = request.url.path().split('/').map(escape).collect();
    let mut query: Vec<_> = request
        .url
        .query_pairs()
        .map(|(name, value)| [escape(&name), escape(&value)])
        .collect();
    query.sort_unstable();
    let query: Vec<_> = query.iter().map(|pair| pair.join("=")).collect();
    let mut fields = vec![["host".to_owned(), request.authority().to_owned()]];
    for name in request.headers.keys().map(http::HeaderName::as_str) {
        if SIGNED_HEADERS.contains(&name) || name.starts_with("x-amz-") {
            let values = request.headers.get_all(name).iter().map(|value| {
                String::from_utf8_lossy(value.as_bytes())
                    .split_ascii_whitespace()
                    .collect::<Vec<_>>()
                    .join(" ")
            });
            fields.push([name.to_owned(), values.collect::<Vec<_>>().join(",")]);
        }
    }
    fields.sort_unstable();
    let lines: String = fields.iter().map(|pair| pair.join(":") + "\n").collect();
    let names = fields
        .iter()
        .map(|[name, _]| name.as_str())
        .collect::<Vec<_>>()
        .join(";");
    let parts = [
        request.method.as_str(),
        &path.join("/"),
        &query.join("&"),
        &lines,
        &names,
        &sha256(&request.body),
    ];
    (parts.join("\n"), names)
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signature_is_the_one_that_botocore_makes() {
        let mut request = Request::get("https://aps.test:8443//a%20b/write/?z=1&a=x%2Fy").unwrap();
        request.method = http::Method::POST;
        request.body = "body".into();
        request
            .add("content-type", "application/x-protobuf", false)
            .unwrap();
        request.add("retry-attempt", "1", false).unwrap();
        let keys = Keys::of(["id", "secret", "session"].map(Some)).unwrap();
        let now = humantime::parse_rfc3339("2026-01-02T03:04:05Z").unwrap();
        sign(&mut request, &keys, "eu-west-1", "aps", now).unwrap();
        assert_eq!(
            request.headers["authorization"].to_str().unwrap(),
            "AWS4-HMAC-SHA256 Credential=id/20260102/eu-west-1/aps/aws4_request, \
             SignedHeaders=content-type;host;x-amz-date;x-amz-security-token, \
             Signature=5e94154a6a1eb946bd2d4b18b5a72e219295cdd76f288749059070c6c9a00a96"
        );
    }
}
