//! Loads the key of a client certificate, and signs handshakes with keys that ring does not take.

use super::signature::RING_RSA_BITS_MIN;
use crate::rustls::crypto::ring::sign::any_supported_type;
use crate::rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use crate::rustls::sign::{Signer, SigningKey};
use crate::rustls::{Error, SignatureAlgorithm, SignatureScheme};
use openssl::ec::EcKey;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{Id, PKey, Private};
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
    if let Ok(loaded) = any_supported_type(key) {
        return Ok(loaded);
    }
    let key = PKey::private_key_from_der(key.secret_der()).map_err(|_| KeyError::Unsupported)?;
    match (key.id(), key.bits() as usize) {
        (Id::RSA, bits @ ..RING_RSA_BITS_MIN) => Err(KeyError::SmallRsa(bits)),
        _ => load_ecdsa(&key).ok_or(KeyError::Unsupported),
    }
}

fn load_ecdsa(key: &PKey<Private>) -> Option<Arc<dyn SigningKey>> {
    let key = key.ec_key().ok()?;
    // ring needs the public point, which Java's `keytool` leaves out. Rebuilding the key from its
    // components adds it.
    let whole = EcKey::from_private_components(key.group(), key.private_key(), key.public_key());
    let secret = PKey::from_ec_key(whole.ok()?).ok()?;
    if key.group().curve_name()? != Nid::SECP521R1 {
        let encoded = secret.private_key_to_pkcs8().ok()?;
        return any_supported_type(&PrivateKeyDer::Pkcs8(encoded.into())).ok();
    }
    let public = secret.public_key_to_der().ok()?;
    Some(Arc::new(P521Key { secret, public }))
}

#[derive(Clone)]
struct P521Key {
    secret: PKey<Private>,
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
        openssl::sign::Signer::new(MessageDigest::sha512(), &self.secret)
            .and_then(|mut signer| signer.sign_oneshot_to_vec(message))
            .map_err(|_| Error::General("cannot sign with the client's key".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
