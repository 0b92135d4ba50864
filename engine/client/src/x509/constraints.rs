//! Checks the name constraints of an authority (RFC 5280, section 4.2.1.10) as Go reads them.

use super::names::{Kinds, Name, address};
use super::refusal::Fault;
use super::schema::{NameConstraints, Subtree};
use der::Decode;
use der::asn1::ObjectIdentifier;
use std::mem::discriminant;
use std::net::IpAddr;

const EXTENSION: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.30");

#[derive(Default)]
pub(super) struct Constraints<'a> {
    permitted: Vec<Name<'a>>,
    excluded: Vec<Name<'a>>,
    /// The kinds of the constraints that cannot be checked, such as those on directory names.
    unknown: Kinds,
    is_critical: bool,
}

impl<'a> Constraints<'a> {
    pub(super) fn read(extension: &'a [u8], is_critical: bool) -> Result<Self, Fault> {
        let given = NameConstraints::from_der(extension)?;
        let mut unknown = Kinds::default();
        let mut read = |subtrees: Option<Vec<Subtree<'a>>>| {
            let mut names = Vec::new();
            for subtree in subtrees.unwrap_or_default() {
                match Name::read(subtree.base) {
                    Some(name) if is_constraint(name) => names.push(name),
                    Some(_) => return Err(Fault::Malformed),
                    None => unknown.add(subtree.base),
                }
            }
            Ok(names)
        };
        let constraints = Self {
            permitted: read(given.permitted)?,
            excluded: read(given.excluded)?,
            unknown,
            is_critical,
        };
        match constraints.count() > 0 || unknown != Kinds::default() {
            true => Ok(constraints),
            false => Err(Fault::Malformed),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.permitted.len() + self.excluded.len()
    }

    /// Refuses names of these kinds if a critical constraint on them cannot be checked.
    pub(super) fn check_other_kinds(&self, kinds: Kinds) -> Result<(), Fault> {
        match self.is_critical && self.unknown.overlaps(kinds) {
            true => Err(Fault::CriticalExtension(Some(EXTENSION))),
            false => Ok(()),
        }
    }

    /// Checks one name of a certificate below the authority.
    pub(super) fn check(&self, name: Name<'_>) -> Result<(), Fault> {
        // An IPv4-mapped address also matches the server with that IPv4 address.
        if let Name::Ip(bytes) = name
            && let Some(IpAddr::V6(ip)) = address(bytes)
            && let Some(ip) = ip.to_ipv4_mapped()
        {
            self.check(Name::Ip(&ip.octets()))?;
        }
        let is_of_kind = |base: &&Name<'_>| discriminant(*base) == discriminant(&name);
        let mut permitted = self.permitted.iter().filter(is_of_kind).peekable();
        let mut excluded = self.excluded.iter().filter(is_of_kind).peekable();
        if permitted.peek().is_none() && excluded.peek().is_none() {
            return Ok(());
        }
        let (what, host) = match name {
            Name::Ip(bytes) => ("an IP address", address(bytes).map(|_| "")),
            Name::Dns(host) => ("a DNS name", Some(host)),
            Name::Email(address) => ("an email address", mailbox(address).map(|(_, host)| host)),
            Name::Uri(uri) => ("a URI", host_of(uri)),
        };
        let refusal = Fault::NameConstraint(what);
        let Some(host) = host.filter(|host| is_domain(host)) else {
            return Err(refusal);
        };
        let is_permitted =
            permitted.peek().is_none() || permitted.any(|base| covers(*base, name, host));
        let is_excluded = excluded.any(|base| covers(*base, name, host) || overlaps(*base, host));
        match is_permitted && !is_excluded {
            true => Ok(()),
            false => Err(refusal),
        }
    }
}

/// Whether the constraint `base` includes `name`, whose domain is `host`.
fn covers(base: Name<'_>, name: Name<'_>, host: &str) -> bool {
    match (base, name) {
        (Name::Ip(network), Name::Ip(address)) => {
            let (first, mask) = network.split_at(network.len() / 2);
            first.len() == address.len()
                && (0..mask.len()).all(|at| (first[at] ^ address[at]) & mask[at] == 0)
        }
        (Name::Email(base), Name::Email(address)) if base.contains('@') => mailbox(base)
            .zip(mailbox(address))
            .is_some_and(|(base, own)| base.0 == own.0 && base.1.eq_ignore_ascii_case(own.1)),
        (Name::Dns(base) | Name::Email(base) | Name::Uri(base), _) => {
            let Some(at) = host.len().checked_sub(base.len()) else {
                return false;
            };
            let (front, end) = host.split_at(at);
            let is_between_labels = at == 0 || front.ends_with('.') || base.starts_with('.');
            base.is_empty() || (end.eq_ignore_ascii_case(base) && is_between_labels)
        }
        (Name::Ip(_), _) => false,
    }
}

/// Whether `host` is a wildcard that can stand for the domain `base`.
fn overlaps(base: Name<'_>, host: &str) -> bool {
    let (Name::Dns(base) | Name::Email(base) | Name::Uri(base)) = base else {
        return false;
    };
    let parents = base.split_once('.').zip(host.split_once('.'));
    host.starts_with('*') && parents.is_some_and(|(base, own)| base.1.eq_ignore_ascii_case(own.1))
}

fn is_constraint(name: Name<'_>) -> bool {
    let is_base = |text: &str| text != "." && is_domain(text.strip_prefix('.').unwrap_or(text));
    match name {
        Name::Ip(network) => {
            let mask = &network[network.len() / 2..];
            let ones: u32 = mask.iter().map(|byte| byte.count_ones()).sum();
            let is_set = |bit: u32| mask[bit as usize / 8] & (0x80 >> (bit % 8)) != 0;
            matches!(network.len(), 8 | 32) && (0..ones).all(is_set)
        }
        Name::Email(text) if text.contains('@') => mailbox(text).is_some(),
        Name::Uri(text) if text.parse::<IpAddr>().is_ok() => false,
        Name::Dns(text) | Name::Email(text) | Name::Uri(text) => is_base(text),
    }
}

/// Whether `text` is empty, or consists of printable labels that are not.
fn is_domain(text: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|b| b.is_ascii_graphic());
    text.is_empty() || text.split('.').all(is_label)
}

/// Splits an email address. One with quotes or escapes is refused, as it has several spellings.
fn mailbox(address: &str) -> Option<(&str, &str)> {
    let (user, host) = address.split_once('@')?;
    let is_plain = |part: &str| !part.is_empty() && !part.contains(['"', '\\', '@']);
    [user, host]
        .iter()
        .all(|part| is_plain(part) && is_domain(part))
        .then_some((user, host))
}

/// The host of a URI, if it is a domain and written without escapes.
fn host_of(uri: &str) -> Option<&str> {
    let url = url::Url::parse(uri).ok()?;
    let domain = url.domain().filter(|domain| !domain.is_empty())?;
    if domain.contains('%') || domain.parse::<IpAddr>().is_ok() {
        return None;
    }
    let at = uri
        .to_ascii_lowercase()
        .find(&domain.to_ascii_lowercase())?;
    uri.get(at..at + domain.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use Name::{Dns, Email, Ip, Uri};

    #[test]
    fn a_constraint_covers_whole_labels_of_its_own_kind() {
        let network = Ip(&[10, 0, 0, 0, 255, 254, 0, 0]);
        let mapped = std::net::Ipv4Addr::new(10, 1, 2, 3)
            .to_ipv6_mapped()
            .octets();
        for (base, name, is_permitted, is_excluded) in [
            (Dns("a.test"), Dns("A.test"), true, true),
            (Dns("a.test"), Dns("b.a.test"), true, true),
            (Dns("a.test"), Dns("ba.test"), false, false),
            (Dns(".a.test"), Dns("a.test"), false, false),
            (Dns(".a.test"), Dns("b.a.test"), true, true),
            (Dns(""), Dns("a.test"), true, true),
            (Dns("a.test"), Dns("*.test"), false, true),
            (Dns("a.test"), Dns("*.a.test"), true, true),
            (Dns("a.test"), Dns("a.test."), false, true),
            (Dns("a.test"), Ip(&[10, 0, 0, 1]), true, false),
            (network, Ip(&[10, 1, 2, 3]), true, true),
            (network, Ip(&[10, 2, 0, 0]), false, false),
            (network, Ip(&[10; 16]), false, false),
            (network, Ip(&mapped), false, true),
            (Ip(&[0; 32]), Ip(&mapped), false, true),
            (network, Ip(&[10; 5]), false, true),
            (Dns("a.test"), Uri("urn:a"), true, false),
            (Uri("a.test"), Uri("spiffe://A.test:1/b"), true, true),
            (Uri("a.test"), Uri("https://a.test@b.test/"), false, false),
            (Uri("a.test"), Uri("spiffe://10.0.0.1/"), false, true),
            (Uri("a.test"), Uri("urn:a.test"), false, true),
            (Email("a.test"), Email("me@a.test"), true, true),
            (Email("me@a.test"), Email("me@A.test"), true, true),
            (Email("me@a.test"), Email("you@a.test"), false, false),
            (Email("me@a.test"), Email("\"me\"@a.test"), false, true),
        ] {
            assert!(is_constraint(base), "{base:?}");
            let allows = |permitted, excluded| {
                let constraints = Constraints {
                    permitted,
                    excluded,
                    ..Constraints::default()
                };
                constraints.check(name).is_ok()
            };
            assert_eq!(
                (allows(vec![base], vec![]), !allows(vec![], vec![base])),
                (is_permitted, is_excluded),
                "{base:?} {name:?}"
            );
        }
        let gap = Ip(&[10, 0, 0, 0, 255, 0, 255, 0]);
        for base in [gap, Ip(&[10, 0, 0, 0]), Dns("a..test"), Uri("10.0.0.1")] {
            assert!(!is_constraint(base), "{base:?}");
        }
    }
}
