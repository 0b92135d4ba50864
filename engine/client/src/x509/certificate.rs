//! Reads the parts of a certificate that are needed without OpenSSL, whose parser is slow, or that
//! Go reads in another way.

use super::constraints::Constraints;
use super::names::Name;
use super::refusal::Fault;
use super::schema::{self, Extension, SignedCertificate, TbsCertificate};
use super::{Peer, algorithms, libcrypto};
use crate::crypto::signature::PublicKey;
use der::asn1::{AnyRef, ObjectIdentifier};
use der::{DateTime, Decode, Tag, Tagged};
use openssl::x509::X509;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::ops::Range;

/// The encoded identifiers of the purposes `serverAuth`, `clientAuth` and `anyExtendedKeyUsage`.
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 0x25, 0];
/// The encoded identifier of the extension with name constraints.
const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
/// How version 3, the first with extensions, is encoded.
const VERSION_3: u8 = 2;

pub(crate) struct Certificate<'a> {
    pub(super) der: &'a [u8],
    parsed: OnceCell<Option<X509>>,
    tbs: TbsCertificate<'a>,
    /// The subject alternative names.
    pub(crate) names: Vec<Name<'a>>,
    /// The identifiers of its own key and of its issuer's. They are only hints.
    pub(super) key_id: Option<&'a [u8]>,
    pub(super) issuer_key_id: Option<&'a [u8]>,
    pub(super) is_ca: bool,
    is_for_servers: bool,
    is_for_clients: bool,
    pub(super) constraints: Constraints<'a>,
    /// The identifier of a critical extension that Go does not know. OpenSSL knows a few more.
    unknown_critical: Option<AnyRef<'a>>,
    has_malformed_extension: bool,
}

/// Reads only the key of a certificate.
pub(crate) fn key_of(der: &[u8]) -> Result<PublicKey<'_>, Fault> {
    let content: TbsCertificate<'_> = SignedCertificate::from_der(der)?.content.decode_as()?;
    algorithms::public_key(&content.key)
}

/// Reads only the Unix times at which a certificate is valid.
pub(crate) fn validity_of(der: &[u8]) -> Result<Range<u64>, Fault> {
    validity_s(&SignedCertificate::from_der(der)?.content.decode_as()?)
}

impl<'a> Certificate<'a> {
    pub(crate) fn read(der: &'a [u8]) -> Result<Self, Fault> {
        Self::read_with(der, |_| true)
    }

    /// Reads a trusted issuer. Of its extensions only the name constraints must be valid here, so
    /// that another fault is reported for the chains that lead to it.
    pub(super) fn read_trusted(der: &'a [u8]) -> Result<Self, Fault> {
        Self::read_with(der, |id| id == NAME_CONSTRAINTS)
    }

    /// `must_be_valid` is given the encoded identifier of an extension.
    fn read_with(der: &'a [u8], must_be_valid: fn(&[u8]) -> bool) -> Result<Self, Fault> {
        let signed = SignedCertificate::from_der(der)?;
        let mut content: TbsCertificate<'a> = signed.content.decode_as()?;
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
            key_id: None,
            issuer_key_id: None,
            is_ca: false,
            is_for_servers: true,
            is_for_clients: true,
            constraints: Constraints::default(),
            unknown_critical: None,
            has_malformed_extension: false,
            der,
            parsed: OnceCell::new(),
            tbs: content,
        };
        let mut seen = BTreeSet::new();
        for extension in extensions {
            let id = identifier(extension.id)?;
            let is_understood = match seen.insert(id) {
                true => certificate.read_extension(&extension),
                false => Err(Fault::Malformed),
            };
            match is_understood {
                Ok(false) if extension.is_critical == Some(true) => {
                    certificate.unknown_critical = Some(extension.id);
                }
                Ok(_) => {}
                Err(fault) if must_be_valid(id) => return Err(fault),
                Err(_) => certificate.has_malformed_extension = true,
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
            17 => {
                let names = Vec::<AnyRef<'a>>::from_der(value)?;
                self.names.extend(names.into_iter().filter_map(Name::read));
                return Ok(!self.names.is_empty());
            }
            19 => self.is_ca = schema::BasicConstraints::from_der(value)?.is_ca == Some(true),
            30 => {
                let is_critical = extension.is_critical == Some(true);
                self.constraints = Constraints::read(value, is_critical)?;
            }
            // Where revocation lists are. As in Go, they are not fetched.
            31 => {}
            // The key usage and the policies are left to OpenSSL.
            15 | 32 | 33 | 36 | 54 => {}
            37 => {
                let purposes = Vec::<AnyRef<'a>>::from_der(value)?;
                self.is_for_servers = purposes.is_empty();
                self.is_for_clients = purposes.is_empty();
                for purpose in purposes {
                    let purpose = identifier(purpose)?;
                    self.is_for_servers |= matches!(purpose, SERVER_AUTH | ANY_PURPOSE);
                    self.is_for_clients |= matches!(purpose, CLIENT_AUTH | ANY_PURPOSE);
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn subject(&self) -> &'a [u8] {
        self.tbs.subject.value()
    }

    pub(super) fn issuer(&self) -> &'a [u8] {
        self.tbs.issuer.value()
    }

    /// Whether both are for the same subject and key, as cross-signed certificates are.
    pub(super) fn has_same_subject_and_key(&self, other: &Certificate<'a>) -> bool {
        self.subject() == other.subject()
            && self.tbs.key == other.tbs.key
            && self.names == other.names
    }

    /// Whether its version is too old to say if it is an authority.
    pub(super) fn predates_extensions(&self) -> bool {
        self.tbs.version != Some(VERSION_3)
    }

    pub(super) fn validity_s(&self) -> Result<Range<u64>, Fault> {
        validity_s(&self.tbs)
    }

    /// Checks the validity period and the extensions.
    pub(super) fn check_alone(&self, now_s: u64) -> Result<(), Fault> {
        let Range { start, end } = self.validity_s()?;
        match self.unknown_critical {
            Some(id) => Err(Fault::CriticalExtension(
                id.decode_as::<ObjectIdentifier>().ok(),
            )),
            None if self.has_malformed_extension => Err(Fault::Malformed),
            None if now_s < start => Err(Fault::NotValidYet(start)),
            None if now_s >= end => Err(Fault::Expired(end - 1)),
            None => Ok(()),
        }
    }

    /// OpenSSL's own purposes refuse `anyExtendedKeyUsage` and some key usages that Go accepts.
    pub(super) fn check_purpose(&self, peer: Peer) -> Result<(), Fault> {
        match peer {
            Peer::Server if !self.is_for_servers => Err(Fault::NotForServers),
            Peer::Client if !self.is_for_clients => Err(Fault::NotForClients),
            _ => Ok(()),
        }
    }

    pub(super) fn key(&self) -> Result<PublicKey<'a>, Fault> {
        algorithms::public_key(&self.tbs.key)
    }

    pub(super) fn check_algorithm(&self) -> Result<(), Fault> {
        algorithms::check_signature(self.tbs.algorithm)
    }

    /// The certificate as OpenSSL reads it.
    pub(super) fn parsed(&self, is_issuer: bool) -> Result<&X509, Fault> {
        let parsed = self.parsed.get_or_init(|| match is_issuer {
            true => libcrypto::parse_issuer(self.der).ok(),
            false => X509::from_der(self.der).ok(),
        });
        parsed.as_ref().ok_or(Fault::Malformed)
    }
}

/// The encoded form of an object identifier.
fn identifier(id: AnyRef<'_>) -> Result<&[u8], Fault> {
    match id.tag() {
        Tag::ObjectIdentifier => Ok(id.value()),
        _ => Err(Fault::Malformed),
    }
}

fn validity_s(content: &TbsCertificate<'_>) -> Result<Range<u64>, Fault> {
    let read = |time| unix_s(time).ok_or(Fault::Malformed);
    Ok(read(content.validity.from)?..read(content.validity.to)? + 1)
}

/// Reads a time. Unlike OpenSSL and `der`, Go takes one with a zone offset or without seconds. One
/// before 1970, which devices without a clock write, becomes 0.
fn unix_s(time: AnyRef<'_>) -> Option<u64> {
    let pairs = |text: &[u8]| -> Option<Vec<u8>> {
        let pair = |pair: &[u8]| match *pair {
            [tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => Some((tens - b'0') * 10 + (ones - b'0')),
            _ => None,
        };
        text.chunks(2).map(pair).collect()
    };
    let text = time.value();
    let (digits, zone) = text.split_at(text.iter().position(|byte| !byte.is_ascii_digit())?);
    let mut fields = pairs(digits)?;
    match (time.tag(), fields.len()) {
        (Tag::UtcTime, 5 | 6) => fields.insert(0, if fields[0] < 50 { 20 } else { 19 }),
        (Tag::GeneralizedTime, 7) => {}
        _ => return None,
    }
    fields.resize(7, 0);
    let [century, year, month, day, hour, minute, second] = fields.try_into().ok()?;
    let year = u16::from(century) * 100 + u16::from(year);
    if year < 1970 {
        return Some(0);
    }
    let local = DateTime::new(year, month, day, hour, minute, second).ok()?;
    let local_s = local.unix_duration().as_secs();
    let offset_s = |hours, minutes| u64::from(hours) * 3600 + u64::from(minutes) * 60;
    match (zone[0], &*pairs(&zone[1..])?) {
        (b'Z', []) => Some(local_s),
        (b'+', &[hours @ ..24, minutes @ ..60]) => {
            Some(local_s.saturating_sub(offset_s(hours, minutes)))
        }
        (b'-', &[hours @ ..24, minutes @ ..60]) => Some(local_s + offset_s(hours, minutes)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_may_have_a_zone_and_lack_seconds() {
        for (tag, text, expected) in [
            (Tag::UtcTime, "231114221320Z", Some(1_700_000_000)),
            (Tag::UtcTime, "2311142213Z", Some(1_699_999_980)),
            (Tag::UtcTime, "231114234320+0130", Some(1_700_000_000)),
            (Tag::UtcTime, "690101000000Z", Some(0)),
            (Tag::UtcTime, "231114221320", None),
            (Tag::UtcTime, "231314221320Z", None),
            (Tag::UtcTime, "Z", None),
            (
                Tag::GeneralizedTime,
                "20231114201320-0200",
                Some(1_700_000_000),
            ),
            (Tag::GeneralizedTime, "202311142213Z", None),
            (Tag::GeneralizedTime, "20231114221320.5Z", None),
        ] {
            let time = AnyRef::new(tag, text.as_bytes()).unwrap();
            assert_eq!(unix_s(time), expected, "{text}");
        }
    }
}
