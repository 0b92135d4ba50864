//! Removes credentials that a server has echoed in its response.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ringscrape_model::http_client::HIDDEN;

/// Shorter secrets are not redacted, because they would match ordinary text.
const SECRET_BYTES_MIN: usize = 4;

/// Redacts the header or form values in `sent` from `text`, as well as the token inside a `Bearer`
/// value and the password inside a `Basic` value.
pub(crate) fn redact(text: &str, sent: Vec<&str>) -> String {
    if text.is_empty() {
        return String::new();
    }
    let mut secrets = Vec::new();
    for value in sent {
        secrets.push(value.to_owned());
        secrets.extend(value.split_ascii_whitespace().last().map(str::to_owned));
        secrets.extend(password(value));
    }
    secrets.retain(|secret| secret.len() >= SECRET_BYTES_MIN);
    secrets.sort_unstable_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets
        .iter()
        .fold(text.to_owned(), |text, secret| text.replace(secret, HIDDEN))
}

fn password(value: &str) -> Option<String> {
    let pair = BASE64_STANDARD.decode(value.strip_prefix("Basic ")?).ok()?;
    Some(String::from_utf8_lossy(&pair).split_once(':')?.1.to_owned())
}
