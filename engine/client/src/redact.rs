//! Takes what a server has answered, and gives it without the credentials that it repeats.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ringscrape_model::http_client::HIDDEN;

/// Shorter texts are found in any answer.
const SECRET_BYTES_MIN: usize = 4;

/// `sent`: values of header fields or forms. The token of `Bearer TOKEN` and the password of
/// `Basic ...` go as well.
pub(crate) fn without(text: &str, sent: Vec<&str>) -> String {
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
    Some(str::from_utf8(&pair).ok()?.split_once(':')?.1.to_owned())
}
