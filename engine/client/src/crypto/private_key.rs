//! Loads the key of a client certificate, and signs handshakes with keys that ring does not take.

use super::signature::{Algorithm, Hash};
use crate::rustls::crypto::ring::sign::any_supported_type;
use crate::rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use crate::rustls::sign::{Signer, SigningKey};
use crate::rustls::{Error, SignatureAlgorithm, SignatureScheme};
use p521::ecdsa::signature::Signer as _;
use p521::pkcs8::{DecodePrivateKey, EncodePrivateKey, EncodePublicKey};
use rsa::pkcs1::DecodeRsaPrivateKey;
use rsa::sha2::Sha256;
use std::fmt;
use std::sync::Arc;

/// Returns `None` if the key is damaged or of an unsupported kind.
pub(crate) fn load(key: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    if let Ok(key) = any_supported_type(key) {
        return Some(key);
    }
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
    let (public, secret) = match on!(p521) {
        Some(key) => (
            key.public_key().to_public_key_der(),
            Secret::P521(key.into()),
        ),
        None => {
            let key = match key {
                PrivateKeyDer::Pkcs1(_) => rsa::PrivateKey::from_pkcs1_der(bytes).ok()?,
                _ => rsa::PrivateKey::from_pkcs8_der(bytes).ok()?,
            };
            (key.as_public_key().to_public_key_der(), Secret::Rsa(key))
        }
    };
    Some(Arc::new(Key {
        secret: Arc::new(secret),
        public: public.ok()?.into_vec(),
    }))
}

enum Secret {
    P521(p521::ecdsa::SigningKey),
    Rsa(rsa::PrivateKey),
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

#[derive(Debug)]
struct Key {
    secret: Arc<Secret>,
    public: Vec<u8>,
}

impl SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let own: &[_] = match *self.secret {
            Secret::P521(_) => &[SignatureScheme::ECDSA_NISTP521_SHA512],
            Secret::Rsa(_) => &[
                SignatureScheme::RSA_PSS_SHA256,
                SignatureScheme::RSA_PKCS1_SHA256,
            ],
        };
        let scheme = *own.iter().find(|scheme| offered.contains(scheme))?;
        Some(Box::new(Chosen(self.secret.clone(), scheme)))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.public.as_slice().into())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match *self.secret {
            Secret::P521(_) => SignatureAlgorithm::ECDSA,
            Secret::Rsa(_) => SignatureAlgorithm::RSA,
        }
    }
}

#[derive(Debug)]
struct Chosen(Arc<Secret>, SignatureScheme);

impl Signer for Chosen {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = match (&*self.0, Algorithm::of(self.1)) {
            (Secret::P521(key), _) => {
                let signature: Option<p521::ecdsa::Signature> = key.try_sign(message).ok();
                signature.map(|signature| signature.to_der().as_bytes().to_vec())
            }
            (Secret::Rsa(key), Some(Algorithm::RsaPss(Hash::Sha256))) => {
                key.pss_sign::<Sha256>(message).ok()
            }
            (Secret::Rsa(key), _) => key.pkcs1v15_sign::<Sha256>(message).ok(),
        };
        signature.ok_or_else(|| Error::General("cannot sign with the client's key".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.1
    }
}
