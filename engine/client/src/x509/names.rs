//! Reads the names in a certificate, and matches them with the server's name.

use crate::rustls::pki_types::ServerName;
use der::asn1::AnyRef;
use der::{Tag, Tagged};
use std::net::IpAddr;

/// Stands for a name that is not ASCII. It matches no server, and satisfies no constraint.
const NOT_ASCII: &str = "\u{fffd}";

/// A `GeneralName` of a kind that is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Name<'a> {
    Email(&'a str),
    Dns(&'a str),
    Uri(&'a str),
    /// In a name constraint, a mask follows the address.
    Ip(&'a [u8]),
}

impl<'a> Name<'a> {
    /// Returns `None` for a name of another kind.
    pub(super) fn read(name: AnyRef<'a>) -> Option<Self> {
        let Tag::ContextSpecific {
            constructed: false,
            number,
        } = name.tag()
        else {
            return None;
        };
        let text = str::from_utf8(name.value()).ok();
        let text = text.filter(|text| text.is_ascii()).unwrap_or(NOT_ASCII);
        Some(match number.value() {
            1 => Name::Email(text),
            2 => Name::Dns(text),
            6 => Name::Uri(text),
            7 => Name::Ip(name.value()),
            _ => return None,
        })
    }

    /// Whether a certificate with this name is valid for `server`.
    pub(crate) fn matches(self, server: &ServerName<'_>) -> bool {
        match (self, server) {
            (Name::Ip(bytes), ServerName::IpAddress(server)) => {
                let server = IpAddr::from(*server).to_canonical();
                address(bytes).is_some_and(|address| address.to_canonical() == server)
            }
            (Name::Dns(pattern), ServerName::DnsName(server)) => {
                let host: &str = server.as_ref();
                let relative = host.strip_suffix('.').unwrap_or(host);
                let parent = relative.split_once('.').map(|(_, parent)| parent);
                match pattern.strip_prefix("*.") {
                    Some(below) => parent.is_some_and(|parent| parent.eq_ignore_ascii_case(below)),
                    None => [host, relative]
                        .iter()
                        .any(|host| host.eq_ignore_ascii_case(pattern)),
                }
            }
            _ => false,
        }
    }

    /// The name as text, if it can be that of a server.
    pub(crate) fn of_server(self) -> Option<String> {
        match self {
            Name::Dns(name) => Some(name.to_owned()),
            Name::Ip(bytes) => address(bytes).map(|address| address.to_string()),
            Name::Email(_) | Name::Uri(_) => None,
        }
    }
}

pub(super) fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_one_whole_first_label() {
        for (name, server, matches) in [
            (Name::Dns("A.test"), "a.TEST.", true),
            (Name::Dns("a.test."), "a.test", false),
            (Name::Dns("*.test"), "a.test", true),
            (Name::Dns("*.test"), "test", false),
            (Name::Dns("*.test"), "a.b.test", false),
            (Name::Dns("a*.test"), "ab.test", false),
            (Name::Dns("a.*.test"), "a.b.test", false),
            (Name::Dns("*"), "test", false),
            (Name::Dns("*."), "test.", false),
            (Name::Dns("a.test\0.b.test"), "a.test", false),
            (Name::Dns("127.0.0.1"), "127.0.0.1", false),
            (Name::Uri("a.test"), "a.test", false),
            (Name::Ip(&[127, 0, 0, 1]), "::ffff:127.0.0.1", true),
            (Name::Ip(&[127, 0, 0, 1]), "127.0.0.2", false),
        ] {
            let server = ServerName::try_from(server).unwrap();
            assert_eq!(name.matches(&server), matches, "{name:?} {server:?}");
        }
    }
}
