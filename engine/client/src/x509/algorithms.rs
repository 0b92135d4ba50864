//! Accepts only the key and signature algorithms that Go accepts, which are fewer than OpenSSL
//! supports.

use super::refusal::Fault;
use super::schema::{AlgorithmIdentifier, PssParameters, PublicKeyInfo, RsaPublicKey};
use crate::crypto::signature::{KeyKind, PublicKey};
use der::Decode;
use der::asn1::{AnyRef, ObjectIdentifier};

const fn id(text: &str) -> ObjectIdentifier {
    ObjectIdentifier::new_unwrap(text)
}

const RSA: ObjectIdentifier = id("1.2.840.113549.1.1.1");
const RSA_MD5: ObjectIdentifier = id("1.2.840.113549.1.1.4");
const RSA_SHA1: ObjectIdentifier = id("1.2.840.113549.1.1.5");
const RSA_PSS: ObjectIdentifier = id("1.2.840.113549.1.1.10");
const RSA_SHA256: ObjectIdentifier = id("1.2.840.113549.1.1.11");
const RSA_SHA384: ObjectIdentifier = id("1.2.840.113549.1.1.12");
const RSA_SHA512: ObjectIdentifier = id("1.2.840.113549.1.1.13");
const EC: ObjectIdentifier = id("1.2.840.10045.2.1");
const P256: ObjectIdentifier = id("1.2.840.10045.3.1.7");
const P384: ObjectIdentifier = id("1.3.132.0.34");
const P521: ObjectIdentifier = id("1.3.132.0.35");
const ECDSA_SHA1: ObjectIdentifier = id("1.2.840.10045.4.1");
const ECDSA_SHA256: ObjectIdentifier = id("1.2.840.10045.4.3.2");
const ECDSA_SHA384: ObjectIdentifier = id("1.2.840.10045.4.3.3");
const ECDSA_SHA512: ObjectIdentifier = id("1.2.840.10045.4.3.4");
const ED25519: ObjectIdentifier = id("1.3.101.112");
const SHA256: ObjectIdentifier = id("2.16.840.1.101.3.4.2.1");
const SHA384: ObjectIdentifier = id("2.16.840.1.101.3.4.2.2");
const SHA512: ObjectIdentifier = id("2.16.840.1.101.3.4.2.3");

fn decoded(id: AnyRef<'_>) -> Option<ObjectIdentifier> {
    id.decode_as().ok()
}

pub(super) fn public_key<'a>(info: &PublicKeyInfo<'a>) -> Result<PublicKey<'a>, Fault> {
    let bytes = info.key.as_bytes().ok_or(Fault::Malformed)?;
    let curve = info.algorithm.parameters.and_then(decoded);
    let kind = match (decoded(info.algorithm.id), curve) {
        (Some(RSA), _) => {
            let modulus = RsaPublicKey::from_der(bytes)?.modulus.as_bytes();
            let zeros = modulus.first().map_or(0, |first| first.leading_zeros());
            match modulus.len() * 8 - zeros as usize {
                bits @ 1024..=8192 => KeyKind::Rsa { bits },
                _ => return Err(Fault::KeyKind),
            }
        }
        (Some(EC), Some(P256)) => KeyKind::P256,
        (Some(EC), Some(P384)) => KeyKind::P384,
        (Some(EC), Some(P521)) => KeyKind::P521,
        (Some(ED25519), _) => KeyKind::Ed25519,
        _ => return Err(Fault::KeyKind),
    };
    Ok(PublicKey { kind, bytes })
}

pub(super) fn check_signature(algorithm: AlgorithmIdentifier<'_>) -> Result<(), Fault> {
    match decoded(algorithm.id) {
        Some(RSA_SHA256 | RSA_SHA384 | RSA_SHA512) => Ok(()),
        Some(ECDSA_SHA256 | ECDSA_SHA384 | ECDSA_SHA512 | ED25519) => Ok(()),
        Some(RSA_PSS) if is_usual_pss(algorithm) == Some(true) => Ok(()),
        Some(RSA_SHA1 | ECDSA_SHA1) => Err(Fault::BrokenHash("SHA-1")),
        Some(RSA_MD5) => Err(Fault::BrokenHash("MD5")),
        _ => Err(Fault::SignatureKind),
    }
}

/// Whether an RSA-PSS signature uses the same hash for its mask function, and a salt as long as
/// that hash.
fn is_usual_pss(algorithm: AlgorithmIdentifier<'_>) -> Option<bool> {
    let pss: PssParameters<'_> = algorithm.parameters?.decode_as().ok()?;
    let mask_hash: AlgorithmIdentifier<'_> = pss.mask.parameters?.decode_as().ok()?;
    let hash = (decoded(pss.hash.id)?, pss.salt_bytes);
    Some(mask_hash.id == pss.hash.id && matches!(hash, (SHA256, 32) | (SHA384, 48) | (SHA512, 64)))
}
