//! Signs requests to the OVHcloud and Oracle Cloud APIs.

use crate::hex;
use crate::tokens::jwt;
use crate::transport::Request;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use std::time::SystemTime;
use url::Position;

/// Signs a GET request for OVHcloud. `unix_s` is the current time according to the API server.
///
/// # Errors
/// Fails if a key is not a valid header value.
pub fn sign_for_ovhcloud(
    request: &mut Request,
    [application_key, application_secret, consumer_key]: [&str; 3],
    unix_s: u64,
) -> Result<(), String> {
    let text = format!(
        "{application_secret}+{consumer_key}+GET+{}++{unix_s}",
        request.url
    );
    let signature = hex(digest(&SHA1_FOR_LEGACY_USE_ONLY, text.as_bytes()).as_ref());
    request.add("x-ovh-application", application_key, false)?;
    request.add("x-ovh-consumer", consumer_key, true)?;
    request.add("x-ovh-timestamp", &unix_s.to_string(), false)?;
    request.add("x-ovh-signature", &format!("$1${signature}"), true)
}

/// An API key of Oracle Cloud.
pub struct OracleKey {
    id: String,
    pair: RsaKeyPair,
}

impl OracleKey {
    /// Parses the key in `pem`. `id` is `TENANCY/USER/FINGERPRINT`; `name` identifies the key in
    /// error messages.
    ///
    /// # Errors
    /// Fails if `pem` contains no usable RSA key.
    pub fn new(id: String, pem: &str, name: &str) -> Result<Self, String> {
        jwt::key(pem, name).map(|pair| Self { id, pair })
    }

    /// Signs a GET request.
    ///
    /// # Errors
    /// Fails if the key's id is not valid in a header.
    pub fn sign(&self, request: &mut Request) -> Result<(), String> {
        let date = httpdate::fmt_http_date(SystemTime::now().max(SystemTime::UNIX_EPOCH));
        let target = &request.url[Position::BeforePath..Position::AfterQuery];
        let host = request.authority();
        let text = format!("date: {date}\n(request-target): get {target}\nhost: {host}");
        let signature = jwt::rsa_signature(&self.pair, &RSA_PKCS1_SHA256, &text)?;
        let value = format!(
            "Signature version=\"1\",headers=\"date (request-target) host\",keyId=\"{}\",\
             algorithm=\"rsa-sha256\",signature=\"{}\"",
            self.id,
            BASE64_STANDARD.encode(signature)
        );
        request.add("date", &date, false)?;
        request.add("authorization", &value, true)
    }
}
