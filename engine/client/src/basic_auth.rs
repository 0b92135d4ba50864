//! Builds header values for HTTP basic authentication.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ringscrape_model::http_client::Secret;

/// The value of `Authorization` or `Proxy-Authorization` for a user and a password.
pub fn basic(username: &str, password: &str) -> Secret {
    basic_of_bytes(username.as_bytes(), password.as_bytes())
}

/// Like [`basic`], for a user and a password in any encoding.
pub(crate) fn basic_of_bytes(username: &[u8], password: &[u8]) -> Secret {
    let encoded = BASE64_STANDARD.encode([username, b":", password].concat());
    Secret::new(format!("Basic {encoded}"))
}

/// The value of `Authorization` for the user and password of a URL, if it has any.
pub(crate) fn basic_of_url(url: &url::Url) -> Option<Secret> {
    let decode = |text| percent_encoding::percent_decode_str(text).collect::<Vec<u8>>();
    let password = decode(url.password().unwrap_or_default());
    user_of(url).map(|_| basic_of_bytes(&decode(url.username()), &password))
}

/// Returns the percent-decoded user name and password of a URL, if it has any.
pub fn user_of(url: &url::Url) -> Option<(String, Secret)> {
    let decode = |text| percent_encoding::percent_decode_str(text).decode_utf8_lossy();
    let password = Secret::new(decode(url.password().unwrap_or_default()));
    let is_given = !url.username().is_empty() || url.password().is_some();
    is_given.then(|| (decode(url.username()).into_owned(), password))
}
