//! Says why a certificate is refused, and what to do.
//!
//! No message quotes a name that the server has sent, because stored configurations may not see
//! those.

use super::Peer;
use crate::rustls::pki_types::UnixTime;
use crate::rustls::{CertificateError, OtherError};
use der::DateTime;
use der::asn1::ObjectIdentifier;
use openssl::x509::X509;
use std::fmt;
use std::time::Duration;

/// How much of a subject a message shows.
const SUBJECT_CHARS_MAX: usize = 60;

/// What is wrong with one certificate. The text continues a sentence that names the certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    #[error("is not valid X.509: issue it again")]
    Malformed,
    #[error("expired at {}: renew it, or check this machine's clock", date(*.0))]
    Expired(u64),
    #[error("is not valid before {}: check this machine's clock", date(*.0))]
    NotValidYet(u64),
    #[error(
        "has a critical extension{} that is not supported: issue it again without that",
        .0.map(|id| format!(" ({id})")).unwrap_or_default()
    )]
    CriticalExtension(Option<ObjectIdentifier>),
    #[error(
        "has a key that is not supported: it must be RSA of 1024 to 8192 bits, ECDSA P-256, P-384 \
         or P-521, or Ed25519"
    )]
    KeyKind,
    #[error("is signed with {0}, which is insecure: issue it again with SHA-256")]
    BrokenHash(&'static str),
    #[error(
        "is signed with an algorithm that is not supported: it must be RSA or ECDSA with SHA-256, \
         SHA-384 or SHA-512, or Ed25519; the salt of RSA-PSS must be as long as the hash"
    )]
    SignatureKind,
    #[error(
        "is not signed by the known authority that has its issuer's name (BadSignature): if that \
         authority has a new key, update `ca_file` of `tls_config`"
    )]
    BadSignature,
    #[error(
        "is signed by an unknown authority (UnknownIssuer): name that authority in `ca_file` of \
         `tls_config`, or let the server send its intermediate certificates{}",
        damaged_note(*.damaged)
    )]
    UnknownIssuer { damaged: usize },
    #[error("is not an authority: its basic constraints lack CA:TRUE")]
    NotAuthority,
    #[error("may not sign certificates: its key usage lacks keyCertSign")]
    KeyUsage,
    #[error("allows at most {0} intermediate authorities below it (path length constraint)")]
    PathLength(u32),
    #[error("is not for servers: its extended key usage lacks serverAuth")]
    NotForServers,
    #[error("is not for clients: its extended key usage lacks clientAuth")]
    NotForClients,
    #[error("has name constraints that do not allow {0} of a certificate below it")]
    NameConstraint(&'static str),
    #[error("has an email address, a URI or another name that breaks an issuer's name constraints")]
    OtherName,
    #[error("is refused by OpenSSL ({0}): issue it again")]
    Other(&'static str),
    #[error("lacks a certificate policy that its authorities require")]
    Policy,
    #[error("has a chain with too many candidates or name constraints to check")]
    TooComplex,
    #[error("does not have the key that signed the handshake")]
    HandshakeSignature,
}

impl From<der::Error> for Fault {
    fn from(_: der::Error) -> Self {
        Self::Malformed
    }
}

impl Fault {
    /// Attributes the fault to the certificate `depth` steps above the server's own.
    pub(crate) fn at(self, depth: usize) -> Refusal {
        Refusal {
            depth,
            fault: self,
            peer: Peer::Server,
            trusted_subject: None,
            is_waivable: false,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// 0 for the server's own certificate, 1 for its issuer, and so on.
    pub(super) depth: usize,
    pub(super) fault: Fault,
    peer: Peer,
    trusted_subject: Option<String>,
    /// Whether `--tls.allow-invalid-issuers` accepts the chain.
    pub(crate) is_waivable: bool,
}

impl Refusal {
    pub(crate) fn of_client(self) -> Self {
        Self {
            peer: Peer::Client,
            ..self
        }
    }

    /// Uses the errors of rustls for the usual faults, which also chooses the alert for the peer.
    pub(crate) fn into_standard(self, time: UnixTime) -> CertificateError {
        let at = |unix_s| UnixTime::since_unix_epoch(Duration::from_secs(unix_s));
        match (&self.fault, self.depth) {
            (Fault::UnknownIssuer { .. }, _) => CertificateError::UnknownIssuer,
            (Fault::BadSignature, _) => CertificateError::BadSignature,
            (&Fault::Expired(end), 0) => CertificateError::ExpiredContext {
                time,
                not_after: at(end),
            },
            (&Fault::NotValidYet(start), 0) => CertificateError::NotValidYetContext {
                time,
                not_before: at(start),
            },
            _ => {
                // rustls shows such an error with `Debug`, so it gets the finished sentence.
                let text: Box<dyn std::error::Error + Send + Sync> = self.to_string().into();
                CertificateError::Other(OtherError(text.into()))
            }
        }
    }

    pub(super) fn waivable_if(self, is_waivable: bool) -> Self {
        Self {
            is_waivable,
            ..self
        }
    }

    /// Names the trusted certificate that has the fault, with the most specific part first.
    pub(super) fn of_trusted(mut self, certificate: &X509) -> Self {
        let parts = certificate.subject_name().entries().map(|entry| {
            let key = entry.object().nid().short_name().unwrap_or("?");
            format!("{key}={}", entry.data().to_string().unwrap_or_default())
        });
        let mut parts = Vec::from_iter(parts);
        parts.reverse();
        let subject = parts.join(",");
        self.trusted_subject = Some(subject.escape_debug().take(SUBJECT_CHARS_MAX).collect());
        self
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.depth {
            0 => {}
            1 => f.write_str("the issuer of ")?,
            depth => write!(f, "the issuer {depth} steps above ")?,
        }
        let (peer, key) = match self.peer {
            Peer::Server => ("server", "ca_file"),
            Peer::Client => ("client", "client_ca_file"),
        };
        write!(f, "the {peer}'s certificate")?;
        if let Some(subject) = &self.trusted_subject {
            write!(f, ", the trusted `{subject}`,")?;
        }
        write!(f, " {}", self.fault)?;
        if let (Fault::BrokenHash(_), Peer::Server) = (&self.fault, self.peer) {
            f.write_str(", or name this very certificate in `ca_file` of `tls_config`")?;
        }
        if self.is_waivable {
            write!(
                f,
                "; use a valid authority, name the {peer}'s own certificate in `{key}`, or pass \
                 --tls.allow-invalid-issuers",
            )?;
        }
        Ok(())
    }
}

impl std::error::Error for Refusal {}

fn date(unix_s: u64) -> DateTime {
    DateTime::from_unix_duration(Duration::from_secs(unix_s)).unwrap_or(DateTime::INFINITY)
}

fn damaged_note(count: usize) -> String {
    match count {
        0 => String::new(),
        _ => format!("; damaged certificates in the CA file: {count}"),
    }
}
