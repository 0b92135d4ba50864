//! Parses certificates, private keys and CA bundles in PEM format.

use crate::rustls::RootCertStore;
use crate::rustls::pki_types::pem::PemObject;
use crate::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::path::PathBuf;

/// The usual locations of the system's CA bundle, as in Go's crypto/x509, root_linux.go.
const SYSTEM_AUTHORITIES: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Finds the system's CA bundle: `SSL_CERT_FILE`, or else the first standard location that exists.
///
/// # Errors
/// Fails if there is no CA bundle.
pub fn system_authorities() -> Result<PathBuf, String> {
    let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
    let usual = || {
        SYSTEM_AUTHORITIES
            .iter()
            .map(PathBuf::from)
            .find(|path| path.is_file())
    };
    let missing = "this system has no CA certificates: install ca-certificates, or specify a CA \
                   file";
    named
        .map(PathBuf::from)
        .or_else(usual)
        .ok_or_else(|| missing.to_owned())
}

/// Parses all certificates in `pem`, in order.
///
/// # Errors
/// Fails if the PEM is malformed or contains no certificate.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match all {
        Ok(all) if all.is_empty() => Err("no certificate in it".to_owned()),
        Ok(all) => Ok(all),
        // Do not pass on the parser's message: it might quote a private key.
        Err(_) => Err("its PEM is damaged: check that its line breaks are intact".to_owned()),
    }
}

/// Parses the first private key in `pem`.
///
/// # Errors
/// Fails if there is no usable key.
pub fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    // Do not pass on the library's error: it refers to the library's own types, which would not
    // help a user.
    PrivateKeyDer::from_pem_slice(pem).map_err(|_| {
        match String::from_utf8_lossy(pem).contains("ENCRYPTED") {
            true => "the private key is encrypted: decrypt it with `openssl pkey`".to_owned(),
            false => "no usable private key in it".to_owned(),
        }
    })
}

/// Parses each certificate block on its own, so that a damaged one, which becomes `None`, does not
/// take the next with it.
pub(crate) fn certificate_blocks(pem: &[u8]) -> Vec<Option<CertificateDer<'static>>> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    let text = String::from_utf8_lossy(pem);
    let is_line_start = |at: &usize| *at == 0 || text[..*at].ends_with(['\n', '\r']);
    let starts = text.match_indices(BEGIN).map(|(at, _)| at);
    let mut bounds: Vec<_> = starts.filter(is_line_start).collect();
    bounds.push(text.len());
    let blocks = bounds.windows(2).map(|at| &text.as_bytes()[at[0]..at[1]]);
    blocks
        .map(|block| CertificateDer::from_pem_slice(block).ok())
        .collect()
}

/// Says why `pem` has no usable CA certificate.
pub(crate) fn why_unusable(pem: &[u8]) -> String {
    match certificates(pem) {
        Ok(all) => format!("{} certificates, none of them usable", all.len()),
        Err(reason) => reason,
    }
}

/// Parses the CA certificates in `pem`, skipping unusable ones.
///
/// # Errors
/// Fails if there is no usable certificate.
pub fn roots(pem: &[u8]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    match roots.add_parsable_certificates(certificate_blocks(pem).into_iter().flatten()) {
        (0, _) => Err(why_unusable(pem)),
        _ => Ok(roots),
    }
}
