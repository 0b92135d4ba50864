//! Takes texts in PEM, and gives the certificates, keys and authorities in them.

use crate::rustls::RootCertStore;
use crate::rustls::pki_types::pem::PemObject;
use crate::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::path::PathBuf;

/// Where systems keep the authorities that they trust; as in Go's crypto/x509, root_linux.go.
const SYSTEM_AUTHORITIES: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The file of the authorities that the system trusts: `SSL_CERT_FILE`, else the usual one.
///
/// # Errors
/// There is none.
pub fn system_authorities() -> Result<PathBuf, String> {
    let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
    let usual = || {
        SYSTEM_AUTHORITIES
            .iter()
            .map(PathBuf::from)
            .find(|path| path.is_file())
    };
    let missing = "this system has no authorities to trust: install ca-certificates, or name a \
                   file of them";
    named
        .map(PathBuf::from)
        .or_else(usual)
        .ok_or_else(|| missing.to_owned())
}

/// All certificates in a text, in order.
///
/// # Errors
/// There is none.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match all {
        Ok(all) if all.is_empty() => Err("no certificate in it".to_owned()),
        Ok(all) => Ok(all),
        // The parser's message might quote a private key.
        Err(_) => Err("its PEM is damaged: are its line breaks kept?".to_owned()),
    }
}

/// The first key in a text.
///
/// # Errors
/// There is none.
pub fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    // What the library says of a text without a key is about its own types.
    PrivateKeyDer::from_pem_slice(pem).map_err(|_| "no usable private key in it".to_owned())
}

/// The CA certificates in a text. Unusable ones are skipped.
///
/// # Errors
/// There is none.
pub fn roots(pem: &[u8]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    match roots.add_parsable_certificates(certificates(pem)?) {
        (0, ignored) => Err(format!("{ignored} certificates, none of them usable")),
        _ => Ok(roots),
    }
}
