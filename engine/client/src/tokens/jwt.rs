//! Creates JSON Web Tokens (RFC 7519) signed with an RSA key.

use super::issuer::unix_s;
use crate::rustls::pki_types::PrivateKeyDer;
use crate::{hex, pem};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{
    RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512, RsaEncoding, RsaKeyPair,
};
use ringscrape_model::http_client::JwtAlgorithm;
use serde_json::{Value, json};

/// How long an assertion is valid.
const LIFE_S: u64 = 600;

/// Parses an RSA key in PEM format. `name` identifies the key in error messages.
pub(crate) fn key(text: &str, name: &str) -> Result<RsaKeyPair, String> {
    let pair = match pem::private_key(text.as_bytes()) {
        Ok(PrivateKeyDer::Pkcs1(key)) => RsaKeyPair::from_der(key.secret_pkcs1_der()).ok(),
        Ok(PrivateKeyDer::Pkcs8(key)) => RsaKeyPair::from_pkcs8(key.secret_pkcs8_der()).ok(),
        _ => None,
    };
    pair.ok_or_else(|| {
        format!("{name} must hold an unencrypted RSA key of 2048 to 4096 bits in PEM")
    })
}

/// Builds the claims of a new client assertion, with `client` as issuer and subject.
pub(super) fn claims(client: &str, audience: &str) -> Result<Value, String> {
    let mut id = [0; 16];
    SystemRandom::new()
        .fill(&mut id)
        .map_err(|_| "cannot get random numbers from the system")?;
    // Set the version and variant bits of a UUID: Azure and STACKIT document the token's id as a
    // UUID.
    (id[6], id[8]) = (id[6] & 0x0f | 0x40, id[8] & 0x3f | 0x80);
    let id = [0..4, 4..6, 6..8, 8..10, 10..16].map(|part| hex(&id[part]));
    let now = unix_s();
    let id = id.join("-");
    Ok(
        json!({"iss": client, "sub": client, "aud": audience, "iat": now, "exp": now + LIFE_S, "jti": id}),
    )
}

/// Returns the signed token. `head` is a JSON object with any header fields other than `typ` and
/// `alg`.
pub(super) fn sign(
    key: &RsaKeyPair,
    algorithm: JwtAlgorithm,
    mut head: Value,
    claims: &Value,
) -> Result<String, String> {
    let (name, padding): (_, &dyn RsaEncoding) = match algorithm {
        JwtAlgorithm::Rs256 => ("RS256", &RSA_PKCS1_SHA256),
        JwtAlgorithm::Rs384 => ("RS384", &RSA_PKCS1_SHA384),
        JwtAlgorithm::Rs512 => ("RS512", &RSA_PKCS1_SHA512),
    };
    head["typ"] = "JWT".into();
    head["alg"] = name.into();
    let text = [&head, claims]
        .map(|part| BASE64.encode(part.to_string()))
        .join(".");
    let signature = rsa_signature(key, padding, &text)?;
    Ok(format!("{text}.{}", BASE64.encode(signature)))
}

pub(crate) fn rsa_signature(
    key: &RsaKeyPair,
    padding: &'static dyn RsaEncoding,
    text: &str,
) -> Result<Vec<u8>, String> {
    let mut signature = vec![0; key.public().modulus_len()];
    key.sign(
        padding,
        &SystemRandom::new(),
        text.as_bytes(),
        &mut signature,
    )
    .map_err(|_| "cannot sign with the RSA key")?;
    Ok(signature)
}
