//! Verifies the certificates of the web server's clients.

use super::{provider, read_roots, waive};
use crate::rustls::client::danger::HandshakeSignatureValid;
use crate::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use crate::rustls::pki_types::{CertificateDer, UnixTime};
use crate::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use crate::rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use crate::x509::roots::Roots;
use std::sync::Arc;

/// Returns a verifier of clients that trusts the certificates in the PEM `text`.
#[doc(hidden)]
pub fn client_verifier(
    text: &[u8],
    is_mandatory: bool,
) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let roots = read_roots(text)?.for_clients();
    Ok(Arc::new(ClientAuthorities {
        subjects: roots
            .subjects()
            .map(DistinguishedName::in_sequence)
            .collect(),
        roots,
        is_mandatory,
        algorithms: provider().signature_verification_algorithms,
    }))
}

#[derive(Debug)]
struct ClientAuthorities {
    roots: Roots,
    /// The subjects of the trusted CAs, which are sent to clients so that they can choose a
    /// certificate.
    subjects: Vec<DistinguishedName>,
    is_mandatory: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for ClientAuthorities {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.roots.verify(certificate, intermediates, now.as_secs());
        verified
            .or_else(|refusal| waive(refusal.of_client(), None))
            .map_err(|refusal| refusal.into_standard(now))?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
