//! Checks the names that can identify a server against an authority's name constraints.
//!
//! OpenSSL checks all kinds of names, but lets a wildcard, a trailing dot or an IPv4-mapped address
//! get around an exclusion.

use super::names::{Name, address};
use super::refusal::Fault;
use super::schema::{NameConstraints, Subtree};
use der::asn1::ObjectIdentifier;
use der::{Decode, Tagged};
use std::mem::discriminant;
use std::net::IpAddr;

const EXTENSION: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.30");
/// The tag number of a directory name.
const DIRECTORY: u32 = 4;
/// The most comparisons of names with the constraints of one authority, as in Go.
const COMPARISONS_MAX: usize = 250_000;

#[derive(Default)]
pub(super) struct Constraints<'a> {
    permitted: Vec<Name<'a>>,
    excluded: Vec<Name<'a>>,
    /// The tag numbers of the constraints that Go does not know.
    other_kinds: Vec<u32>,
    is_critical: bool,
}

impl<'a> Constraints<'a> {
    pub(super) fn read(extension: &'a [u8], is_critical: bool) -> Result<Self, Fault> {
        let given = NameConstraints::from_der(extension)?;
        let mut other_kinds = Vec::new();
        let mut read = |subtrees: Option<Vec<Subtree<'a>>>| {
            let mut names = Vec::new();
            for subtree in subtrees.unwrap_or_default() {
                match Name::read(subtree.base) {
                    Some(name) if is_constraint(name) => names.push(name),
                    Some(_) => return Err(Fault::Malformed),
                    None => other_kinds.push(subtree.base.tag().number().value()),
                }
            }
            Ok(names)
        };
        let permitted = read(given.permitted)?;
        let excluded = read(given.excluded)?;
        if permitted.is_empty() && excluded.is_empty() && other_kinds.is_empty() {
            return Err(Fault::Malformed);
        }
        Ok(Self {
            permitted,
            excluded,
            other_kinds,
            is_critical,
        })
    }

    /// Whether there are constraints that Go ignores and OpenSSL enforces.
    pub(super) fn has_optional_kinds(&self) -> bool {
        !self.is_critical && !self.other_kinds.is_empty()
    }

    /// Checks the names of the certificates below the authority.
    pub(super) fn check<'n>(
        &self,
        below: impl Iterator<Item = &'n [Name<'n>]>,
    ) -> Result<(), Fault> {
        if self.is_critical && self.other_kinds.contains(&DIRECTORY) {
            return Err(Fault::CriticalExtension(Some(EXTENSION)));
        }
        for (before, name) in below.flatten().enumerate() {
            if before * (self.permitted.len() + self.excluded.len()) > COMPARISONS_MAX {
                return Err(Fault::TooComplex);
            }
            self.check_name(*name)?;
        }
        Ok(())
    }

    fn check_name(&self, name: Name<'_>) -> Result<(), Fault> {
        // An IPv4-mapped address also matches the server with that IPv4 address.
        if let Name::Ip(bytes) = name
            && let Some(IpAddr::V6(ip)) = address(bytes)
            && let Some(ip) = ip.to_ipv4_mapped()
        {
            self.check_name(Name::Ip(&ip.octets()))?;
        }
        let is_of_kind = |base: &&Name<'_>| discriminant(*base) == discriminant(&name);
        let mut permitted = self.permitted.iter().filter(is_of_kind).peekable();
        let mut excluded = self.excluded.iter().filter(is_of_kind).peekable();
        if permitted.peek().is_none() && excluded.peek().is_none() {
            return Ok(());
        }
        let is_inside = (permitted.peek().is_none() || permitted.any(|base| covers(*base, name)))
            && !excluded.any(|base| covers(*base, name) || overlaps(*base, name));
        let (what, is_allowed) = match name {
            Name::Ip(bytes) => ("an IP address", is_inside && address(bytes).is_some()),
            Name::Dns(host) => ("a DNS name", is_inside && is_domain(host)),
            Name::Email(text) => ("an email address", text.is_ascii()),
            Name::Uri(text) => ("a URI", text.is_ascii()),
        };
        is_allowed.then_some(()).ok_or(Fault::NameConstraint(what))
    }
}

/// Whether the constraint `base` includes `name`.
fn covers(base: Name<'_>, name: Name<'_>) -> bool {
    match (base, name) {
        (Name::Ip(network), Name::Ip(address)) => {
            let (first, mask) = network.split_at(network.len() / 2);
            first.len() == address.len()
                && (0..mask.len()).all(|at| (first[at] ^ address[at]) & mask[at] == 0)
        }
        (Name::Dns(base), Name::Dns(host)) => {
            let at = host.len().checked_sub(base.len());
            let Some((front, end)) = at.and_then(|at| host.split_at_checked(at)) else {
                return false;
            };
            let is_between_labels =
                front.is_empty() || front.ends_with('.') || base.starts_with('.');
            base.is_empty() || (end.eq_ignore_ascii_case(base) && is_between_labels)
        }
        _ => false,
    }
}

/// Whether `name` is a wildcard that can stand for the domain `base`.
fn overlaps(base: Name<'_>, name: Name<'_>) -> bool {
    let (Name::Dns(base), Name::Dns(host)) = (base, name) else {
        return false;
    };
    let parents = base.split_once('.').zip(host.split_once('.'));
    host.starts_with('*') && parents.is_some_and(|(base, name)| base.1.eq_ignore_ascii_case(name.1))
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
        Name::Uri(text) if text.parse::<IpAddr>().is_ok() => false,
        Name::Dns(text) | Name::Email(text) | Name::Uri(text) => is_base(text),
    }
}

/// Whether `text` is empty, or consists of non-empty printable labels.
fn is_domain(text: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|b| b.is_ascii_graphic());
    text.is_empty() || text.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Name::{Dns, Ip, Uri};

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
        ] {
            assert!(is_constraint(base), "{base:?}");
            let allows = |permitted, excluded| {
                let constraints = Constraints {
                    permitted,
                    excluded,
                    ..Constraints::default()
                };
                constraints.check_name(name).is_ok()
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
