//! Extracts the subject, alternative names and expiry from an X.509 certificate.

use core::net::IpAddr;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// The names and expiry of a certificate. Parsing does not verify the certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The subject in RFC 4514 format, such as `CN=ci,O=Example`.
    pub subject: String,
    /// Its alternative names: DNS names, mail addresses, URIs and IP addresses.
    pub sans: Vec<String>,
    /// The expiry time, in seconds since the Unix epoch.
    pub expires_s: i64,
}

impl Identity {
    /// Parses a DER-encoded certificate.
    ///
    /// # Errors
    /// The bytes are not a valid certificate.
    pub fn read(der: &[u8]) -> Result<Self, String> {
        let read = || -> Result<Self, x509_cert::der::Error> {
            let certificate = Certificate::from_der(der)?;
            let inner = certificate.tbs_certificate();
            let names = inner.get_extension::<SubjectAltName>()?;
            let names = names.map(|(_, names)| names.0).unwrap_or_default();
            let ends = inner.validity().not_after.to_unix_duration();
            Ok(Self {
                subject: inner.subject().to_string(),
                sans: names.iter().filter_map(alternative).collect(),
                expires_s: i64::try_from(ends.as_secs()).unwrap_or(i64::MAX),
            })
        };
        read().map_err(|error| format!("the certificate cannot be read: {error}"))
    }
}

/// Formats a subject alternative name; `None` for kinds that cannot identify a client.
fn alternative(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(text)
        | GeneralName::Rfc822Name(text)
        | GeneralName::UniformResourceIdentifier(text) => Some(text.to_string()),
        GeneralName::IpAddress(bytes) => address(bytes.as_bytes()).map(|ip| ip.to_string()),
        _ => None,
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
