//! Lets rustls exchange keys on the curve P-521.

use super::key_at;
use crate::rustls::crypto::{ActiveKeyExchange, SharedSecret, SupportedKxGroup};
use crate::rustls::{Error, NamedGroup, PeerMisbehaved};
use openssl::bn::BigNumContext;
use openssl::derive::Deriver;
use openssl::ec::{EcGroup, EcKey, PointConversionForm};
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};

/// The first byte of an uncompressed point, which is the only form that TLS allows.
const UNCOMPRESSED: u8 = 4;

#[derive(Debug)]
pub(super) struct P521;

impl SupportedKxGroup for P521 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let exchange = Exchange::new().map_err(|_| Error::FailedToGetRandomBytes)?;
        Ok(Box::new(exchange))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

struct Exchange {
    secret: PKey<Private>,
    public: Vec<u8>,
}

impl Exchange {
    fn new() -> Result<Self, ErrorStack> {
        let group = EcGroup::from_curve_name(Nid::SECP521R1)?;
        let key = EcKey::generate(&group)?;
        let mut scratch = BigNumContext::new()?;
        let form = PointConversionForm::UNCOMPRESSED;
        Ok(Self {
            public: key.public_key().to_bytes(&group, form, &mut scratch)?,
            secret: key.try_into()?,
        })
    }

    fn derive(&self, peer: &[u8]) -> Result<Vec<u8>, ErrorStack> {
        let peer = key_at(Nid::SECP521R1, peer)?;
        let mut deriver = Deriver::new(&self.secret)?;
        deriver.set_peer(&peer)?;
        deriver.derive_to_vec()
    }
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        let shared = self.derive(peer).ok();
        let shared = shared.filter(|_| peer.first() == Some(&UNCOMPRESSED));
        Ok(shared.ok_or(PeerMisbehaved::InvalidKeyShare)?.into())
    }

    fn pub_key(&self) -> &[u8] {
        &self.public
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}
