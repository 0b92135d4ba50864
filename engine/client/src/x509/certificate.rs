//! Reads a certificate, and makes the checks that need no other certificate.

use super::algorithms;
use super::constraints::Constraints;
use super::names::{Kinds, Name};
use super::policies::Policies;
use super::refusal::Fault;
use super::schema::{self, AlgorithmIdentifier, Content, Extension, Pair, Signed};
use crate::crypto::signature::{Algorithm, PublicKey};
use der::asn1::{AnyRef, BitStringRef, GeneralizedTime, ObjectIdentifier, UtcTime};
use der::{Decode, Encode, Tag, Tagged};
use std::collections::BTreeSet;

/// The encoded identifiers of the purposes `serverAuth` and `anyExtendedKeyUsage`.
const SERVER_PURPOSES: [&[u8]; 2] = [&[0x2b, 6, 1, 5, 5, 7, 3, 1], &[0x55, 0x1d, 0x25, 0]];
/// The position of `keyCertSign` in the key usage.
const KEY_CERT_SIGN: usize = 5;
/// The encoded identifier of the extension with name constraints.
const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
/// How version 3, the first with extensions, is encoded.
const VERSION_3: u8 = 2;

pub(crate) struct Certificate<'a> {
    signed: Signed<'a>,
    content: Content<'a>,
    /// The subject alternative names.
    pub(crate) names: Vec<Name<'a>>,
    /// The kinds of its names that are not in `names`. The subject is one of them.
    pub(super) other_names: Kinds,
    /// The identifiers of its own key and of its issuer's. They are only hints.
    pub(super) key_id: Option<&'a [u8]>,
    pub(super) issuer_key_id: Option<&'a [u8]>,
    pub(super) is_ca: bool,
    pub(super) path_length: Option<u64>,
    pub(super) may_sign_certificates: bool,
    pub(super) is_for_servers: bool,
    pub(super) constraints: Constraints<'a>,
    pub(super) policies: Policies<'a>,
    /// The identifier of a critical extension that is not understood.
    unknown_critical: Option<AnyRef<'a>>,
}

/// Reads only the key of a certificate.
pub(crate) fn key_of(der: &[u8]) -> Result<PublicKey<'_>, Fault> {
    let content: Content<'_> = Signed::from_der(der)?.content.decode_as()?;
    algorithms::public_key(&content.key)
}

impl<'a> Certificate<'a> {
    pub(crate) fn read(der: &'a [u8]) -> Result<Self, Fault> {
        Self::read_with(der, |_| true)
    }

    /// Reads a trusted issuer, of whose extensions only the name constraints must be valid.
    pub(super) fn read_trusted(der: &'a [u8]) -> Result<Self, Fault> {
        Self::read_with(der, |id| id == NAME_CONSTRAINTS)
    }

    /// `must_be_valid` is given the encoded identifier of an extension.
    fn read_with(der: &'a [u8], must_be_valid: fn(&[u8]) -> bool) -> Result<Self, Fault> {
        let signed = Signed::from_der(der)?;
        let mut content: Content<'a> = signed.content.decode_as()?;
        let extensions = content.extensions.take().unwrap_or_default();
        let version = content.version.unwrap_or(0);
        if content.algorithm != signed.algorithm
            || version > VERSION_3
            || (version < VERSION_3 && !extensions.is_empty())
        {
            return Err(Fault::Malformed);
        }
        let mut certificate = Self {
            names: Vec::new(),
            other_names: Kinds::DIRECTORY,
            key_id: None,
            issuer_key_id: None,
            is_ca: false,
            path_length: None,
            may_sign_certificates: true,
            is_for_servers: true,
            constraints: Constraints::default(),
            policies: Policies {
                is_self_issued: content.issuer == content.subject,
                ..Policies::default()
            },
            unknown_critical: None,
            signed,
            content,
        };
        let mut seen = BTreeSet::new();
        for extension in extensions {
            let id = identifier(extension.id)?;
            let is_understood = match seen.insert(id) {
                true => certificate.read_extension(&extension),
                false => Err(Fault::Malformed),
            };
            if must_be_valid(id) && !is_understood? && extension.is_critical == Some(true) {
                certificate.unknown_critical = Some(extension.id);
            }
        }
        Ok(certificate)
    }

    /// Returns whether the extension is understood.
    fn read_extension(&mut self, extension: &Extension<'a>) -> Result<bool, Fault> {
        let value = extension.value.as_bytes();
        // All known extensions are 2.5.29.N.
        let &[0x55, 0x1d, number] = extension.id.value() else {
            return Ok(false);
        };
        match number {
            // Neither key identifier may be critical, so they do not count as understood.
            14 => {
                self.key_id = AnyRef::from_der(value).ok().map(|id| id.value());
                return Ok(false);
            }
            35 => {
                let fields = Vec::<AnyRef<'a>>::from_der(value).unwrap_or_default();
                let id = fields.first().filter(|id| id.tag().number().value() == 0);
                self.issuer_key_id = id.map(|id| id.value());
                return Ok(false);
            }
            15 => {
                let usage = BitStringRef::from_der(value)?;
                self.may_sign_certificates =
                    usage.get(KEY_CERT_SIGN) == Some(true) || !usage.bits().any(|bit| bit);
            }
            17 => {
                for name in Vec::<AnyRef<'a>>::from_der(value)? {
                    match Name::read(name) {
                        Some(name) => self.names.push(name),
                        None => self.other_names.add(name),
                    }
                }
                return Ok(!self.names.is_empty());
            }
            19 => {
                let basic = schema::BasicConstraints::from_der(value)?;
                (self.is_ca, self.path_length) = (basic.is_ca == Some(true), basic.path_length);
            }
            30 => {
                let is_critical = extension.is_critical == Some(true);
                self.constraints = Constraints::read(value, is_critical)?;
            }
            // Where revocation lists are. As in Go, they are not fetched.
            31 => {}
            32 => {
                for policy in Vec::<AlgorithmIdentifier<'a>>::from_der(value)? {
                    if !self.policies.own.insert(identifier(policy.id)?) {
                        return Err(Fault::Malformed);
                    }
                }
            }
            33 => {
                for Pair { from, to } in Vec::<Pair<'a>>::from_der(value)? {
                    let mapped = self.policies.mappings.entry(identifier(from)?);
                    mapped.or_default().push(identifier(to)?);
                }
            }
            36 => self.policies.constraints = Decode::from_der(value)?,
            37 => {
                let purposes = Vec::<AnyRef<'a>>::from_der(value)?;
                self.is_for_servers = purposes.is_empty();
                for purpose in purposes {
                    self.is_for_servers |= SERVER_PURPOSES.contains(&identifier(purpose)?);
                }
            }
            54 => self.policies.inhibit_any = Some(u64::from_der(value)?),
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn subject(&self) -> &'a [u8] {
        self.content.subject.value()
    }

    pub(super) fn issuer(&self) -> &'a [u8] {
        self.content.issuer.value()
    }

    /// Whether both are for the same subject and key, as cross-signed certificates are.
    pub(super) fn is_like(&self, other: &Certificate<'a>) -> bool {
        self.subject() == other.subject()
            && self.content.key == other.content.key
            && self.names == other.names
    }

    /// Checks the validity period and the critical extensions.
    pub(super) fn check_alone(&self, now_s: u64) -> Result<(), Fault> {
        let Pair { from, to } = self.content.validity;
        let (from_s, to_s) = (unix_s(from)?, unix_s(to)?);
        match self.unknown_critical {
            Some(id) => Err(Fault::CriticalExtension(
                id.decode_as::<ObjectIdentifier>().ok(),
            )),
            None if now_s < from_s => Err(Fault::NotValidYet(from_s)),
            None if now_s > to_s => Err(Fault::Expired(to_s)),
            None => Ok(()),
        }
    }

    pub(super) fn key(&self) -> Result<PublicKey<'a>, Fault> {
        algorithms::public_key(&self.content.key)
    }

    pub(super) fn algorithm(&self) -> Result<Algorithm, Fault> {
        algorithms::signature(self.signed.algorithm)
    }

    pub(super) fn check_signature(&self, issuer: PublicKey<'_>) -> Result<(), Fault> {
        let algorithm = self.algorithm()?;
        let signature = self.signed.signature.as_bytes().ok_or(Fault::Malformed)?;
        match issuer.signed(algorithm, &self.signed.content.to_der()?, signature) {
            true => Ok(()),
            false => Err(Fault::BadSignature),
        }
    }
}

/// The encoded form of an object identifier.
fn identifier(id: AnyRef<'_>) -> Result<&[u8], Fault> {
    match id.tag() {
        Tag::ObjectIdentifier => Ok(id.value()),
        _ => Err(Fault::Malformed),
    }
}

/// Reads a time. One before 1970, which devices without a clock write and `der` refuses, becomes 0.
fn unix_s(time: AnyRef<'_>) -> Result<u64, Fault> {
    let since = match (time.tag(), time.value()) {
        (Tag::UtcTime, [b'5' | b'6', ..]) => return Ok(0),
        (Tag::UtcTime, _) => time.decode_as::<UtcTime>()?.to_unix_duration(),
        (Tag::GeneralizedTime, text) if text < &b"1970"[..] => return Ok(0),
        _ => time.decode_as::<GeneralizedTime>()?.to_unix_duration(),
    };
    Ok(since.as_secs())
}
