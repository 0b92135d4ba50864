//! Verifies the signatures of TLS handshakes.

use super::key_at;
use crate::rustls::SignatureScheme;
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::rsa::{Padding, Rsa};
use openssl::sign::{RsaPssSaltlen, Verifier};
use ring::signature::{self as by_ring, UnparsedPublicKey, VerificationAlgorithm};

/// The smallest RSA key that ring takes with every padding and hash.
pub(super) const RING_RSA_BITS_MIN: usize = 2048;

/// The kind of a public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyKind {
    Rsa { bits: usize },
    P256,
    P384,
    P521,
    Ed25519,
}

/// A public key as a certificate holds it: PKCS #1 for RSA, and otherwise the point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PublicKey<'a> {
    pub(crate) kind: KeyKind,
    pub(crate) bytes: &'a [u8],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Algorithm {
    RsaPkcs1(Hash),
    /// The salt is as long as the hash.
    RsaPss(Hash),
    Ecdsa(Hash),
    Ed25519,
}

/// The schemes that a client offers, in order of preference. ECDSA with SHA-512 is last, so that a
/// TLS 1.2 server does not choose it for a key that ring could verify.
pub(crate) const SCHEMES: [(SignatureScheme, Algorithm); 10] = {
    use {Algorithm::*, Hash::*};
    [
        (SignatureScheme::ECDSA_NISTP384_SHA384, Ecdsa(Sha384)),
        (SignatureScheme::ECDSA_NISTP256_SHA256, Ecdsa(Sha256)),
        (SignatureScheme::ED25519, Ed25519),
        (SignatureScheme::RSA_PSS_SHA512, RsaPss(Sha512)),
        (SignatureScheme::RSA_PSS_SHA384, RsaPss(Sha384)),
        (SignatureScheme::RSA_PSS_SHA256, RsaPss(Sha256)),
        (SignatureScheme::RSA_PKCS1_SHA512, RsaPkcs1(Sha512)),
        (SignatureScheme::RSA_PKCS1_SHA384, RsaPkcs1(Sha384)),
        (SignatureScheme::RSA_PKCS1_SHA256, RsaPkcs1(Sha256)),
        (SignatureScheme::ECDSA_NISTP521_SHA512, Ecdsa(Sha512)),
    ]
};

impl Algorithm {
    /// The algorithm of a handshake's signature, or `None` if the scheme was not offered.
    pub(crate) fn of(scheme: SignatureScheme) -> Option<Self> {
        let found = SCHEMES.iter().find(|(known, _)| *known == scheme);
        found.map(|(_, algorithm)| *algorithm)
    }

    /// Whether TLS 1.3 allows this for `key`: it binds each curve to one hash, and has no PKCS #1.
    pub(crate) fn suits_tls13(self, key: KeyKind) -> bool {
        matches!(
            (self, key),
            (Self::RsaPss(_), KeyKind::Rsa { .. })
                | (Self::Ecdsa(Hash::Sha256), KeyKind::P256)
                | (Self::Ecdsa(Hash::Sha384), KeyKind::P384)
                | (Self::Ecdsa(Hash::Sha512), KeyKind::P521)
                | (Self::Ed25519, KeyKind::Ed25519)
        )
    }
}

impl PublicKey<'_> {
    /// Whether ring supports keys of this kind and size.
    pub(crate) fn is_supported_by_ring(self) -> bool {
        match self.kind {
            KeyKind::Rsa { bits } => bits >= RING_RSA_BITS_MIN,
            kind => kind != KeyKind::P521,
        }
    }

    /// Whether `signature` is this key's signature of `message`.
    pub(crate) fn verifies(self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        if let Some(known) = ring_algorithm(self.kind, algorithm) {
            let key = UnparsedPublicKey::new(known, self.bytes);
            return key.verify(message, signature).is_ok();
        }
        self.verify_with_openssl(algorithm, message, signature)
            .unwrap_or(false)
    }

    fn verify_with_openssl(
        self,
        algorithm: Algorithm,
        message: &[u8],
        signature: &[u8],
    ) -> Result<bool, ErrorStack> {
        use Algorithm::{Ecdsa, RsaPkcs1, RsaPss};
        let (key, hash) = match (self.kind, algorithm) {
            (KeyKind::Rsa { .. }, RsaPkcs1(hash) | RsaPss(hash)) => (
                Rsa::public_key_from_der_pkcs1(self.bytes)?.try_into()?,
                hash,
            ),
            (KeyKind::P256, Ecdsa(hash)) => (key_at(Nid::X9_62_PRIME256V1, self.bytes)?, hash),
            (KeyKind::P384, Ecdsa(hash)) => (key_at(Nid::SECP384R1, self.bytes)?, hash),
            (KeyKind::P521, Ecdsa(hash)) => (key_at(Nid::SECP521R1, self.bytes)?, hash),
            _ => return Ok(false),
        };
        let digest = match hash {
            Hash::Sha256 => MessageDigest::sha256(),
            Hash::Sha384 => MessageDigest::sha384(),
            Hash::Sha512 => MessageDigest::sha512(),
        };
        let mut verifier = Verifier::new(digest, &key)?;
        if let RsaPss(_) = algorithm {
            verifier.set_rsa_padding(Padding::PKCS1_PSS)?;
            verifier.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
        }
        verifier.verify_oneshot(signature, message)
    }
}

fn ring_algorithm(
    key: KeyKind,
    algorithm: Algorithm,
) -> Option<&'static dyn VerificationAlgorithm> {
    use {Algorithm::*, Hash::*, KeyKind::Rsa};
    Some(match (key, algorithm) {
        (Rsa { bits }, _) if bits < RING_RSA_BITS_MIN => return None,
        (Rsa { .. }, RsaPkcs1(Sha256)) => &by_ring::RSA_PKCS1_2048_8192_SHA256,
        (Rsa { .. }, RsaPkcs1(Sha384)) => &by_ring::RSA_PKCS1_2048_8192_SHA384,
        (Rsa { .. }, RsaPkcs1(Sha512)) => &by_ring::RSA_PKCS1_2048_8192_SHA512,
        (Rsa { .. }, RsaPss(Sha256)) => &by_ring::RSA_PSS_2048_8192_SHA256,
        (Rsa { .. }, RsaPss(Sha384)) => &by_ring::RSA_PSS_2048_8192_SHA384,
        (Rsa { .. }, RsaPss(Sha512)) => &by_ring::RSA_PSS_2048_8192_SHA512,
        (KeyKind::P256, Ecdsa(Sha256)) => &by_ring::ECDSA_P256_SHA256_ASN1,
        (KeyKind::P256, Ecdsa(Sha384)) => &by_ring::ECDSA_P256_SHA384_ASN1,
        (KeyKind::P384, Ecdsa(Sha256)) => &by_ring::ECDSA_P384_SHA256_ASN1,
        (KeyKind::P384, Ecdsa(Sha384)) => &by_ring::ECDSA_P384_SHA384_ASN1,
        (KeyKind::Ed25519, Ed25519) => &by_ring::ED25519,
        _ => return None,
    })
}
