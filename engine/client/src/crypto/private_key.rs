//! Loads the key of a client certificate, and signs handshakes with keys that ring does not take.
//!
//! RSA keys are left to ring: the timing of the `rsa` crate can leak them (RUSTSEC-2023-0071).

use super::signature::RING_RSA_BITS_MIN;
use crate::rustls::crypto::ring::sign::any_supported_type;
use crate::rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use crate::rustls::sign::{Signer, SigningKey};
use crate::rustls::{Error, SignatureAlgorithm, SignatureScheme};
use der::Decode;
use der::asn1::{AnyRef, UintRef};
use p521::ecdsa::signature::Signer as _;
use p521::pkcs8::{DecodePrivateKey, EncodePrivateKey, EncodePublicKey};
use std::fmt;
use std::sync::Arc;

/// Why a client's key cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyError {
    #[error(
        "the RSA key has {0} bits, and a client's key below 2048 bits is refused: issue the \
         certificate again with a larger key"
    )]
    SmallRsa(usize),
    #[error(
        "the key is damaged or not supported: it must be RSA of 2048 to 4096 bits, ECDSA P-256, \
         P-384 or P-521, or Ed25519"
    )]
    Unsupported,
}

pub(crate) fn load(key: &PrivateKeyDer<'_>) -> Result<Arc<dyn SigningKey>, KeyError> {
    let loaded = any_supported_type(key).ok().or_else(|| load_ecdsa(key));
    loaded.ok_or_else(|| match rsa_bits(key) {
        Some(bits) if bits < RING_RSA_BITS_MIN => KeyError::SmallRsa(bits),
        _ => KeyError::Unsupported,
    })
}

/// The size of an RSA key in PKCS #1 (RFC 8017, appendix A.1.2), which PKCS #8 may wrap.
fn rsa_bits(key: &PrivateKeyDer<'_>) -> Option<usize> {
    let mut fields = Vec::<AnyRef<'_>>::from_der(key.secret_der()).ok()?;
    if let PrivateKeyDer::Pkcs8(_) = key {
        fields = Vec::from_der(fields.get(2)?.value()).ok()?;
    }
    let modulus = fields.get(1)?.decode_as::<UintRef<'_>>().ok()?.as_bytes();
    Some(modulus.len() * 8 - modulus.first()?.leading_zeros() as usize)
}

fn load_ecdsa(key: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    let bytes = key.secret_der();
    macro_rules! on {
        ($curve:ident) => {
            match key {
                PrivateKeyDer::Sec1(_) => $curve::SecretKey::from_sec1_der(bytes).ok(),
                _ => $curve::SecretKey::from_pkcs8_der(bytes).ok(),
            }
        };
    }
    // ring needs the public point, which Java's `keytool` leaves out. Encoding a key adds it.
    let with_point = on!(p256).map(|key| key.to_pkcs8_der());
    if let Some(complete) = with_point.or_else(|| on!(p384).map(|key| key.to_pkcs8_der())) {
        return any_supported_type(&PrivateKeyDer::Pkcs8(complete.ok()?.as_bytes().into())).ok();
    }
    let key = on!(p521)?;
    Some(Arc::new(P521Key {
        public: key.public_key().to_public_key_der().ok()?.into_vec(),
        secret: Arc::new(key.into()),
    }))
}

#[derive(Clone)]
struct P521Key {
    secret: Arc<p521::ecdsa::SigningKey>,
    public: Vec<u8>,
}

impl fmt::Debug for P521Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("P521Key")
    }
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        match offered.contains(&self.scheme()) {
            true => Some(Box::new(self.clone())),
            false => None,
        }
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.public.as_slice().into())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Option<p521::ecdsa::Signature> = self.secret.try_sign(message).ok();
        let signature = signature.map(|signature| signature.to_der().as_bytes().to_vec());
        signature.ok_or_else(|| Error::General("cannot sign with the client's key".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
