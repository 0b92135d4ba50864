//! Parses `--cluster.join-addresses`, and resolves them to socket addresses for each attempt to
//! join.

use ringscrape_dns::{Resolver, hosts};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// How long one look-up may take.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// One join address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum JoinAddress {
    /// A literal address.
    Ip(SocketAddr),
    /// A host name to resolve, and the port to use.
    Host(String, u16),
    /// A DNS name whose SRV records list the nodes.
    Service(String),
}

impl std::fmt::Display for JoinAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Host(name, _) | Self::Service(name) => name.fmt(f),
        }
    }
}

impl JoinAddress {
    /// Parses a join address; `port` is the default port.
    ///
    /// # Errors
    /// `text` is not in any of the supported forms.
    pub(super) fn parse(text: &str, port: u16) -> Result<Self, String> {
        let service = text
            .strip_prefix("dnssrv+")
            .or_else(|| text.strip_prefix("dnssrvnoa+"));
        if let Some(name) = service {
            return match name {
                "" => Err(format!("{text:?} has no SRV name after the \"+\"")),
                _ => Ok(Self::Service(name.to_owned())),
            };
        }
        let host = text.strip_prefix("dns+").unwrap_or(text);
        if let Ok(address) = host.parse::<SocketAddr>() {
            return Ok(Self::Ip(address));
        }
        if let Ok(ip) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Ok(Self::Ip(SocketAddr::new(ip, port)));
        }
        let (host, port) = match host.rsplit_once(':') {
            Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0)),
            None => (host, Some(port)),
        };
        let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        match port {
            Some(port) if !host.is_empty() && host.bytes().all(is_host_byte) => {
                Ok(Self::Host(host.to_owned(), port))
            }
            _ => Err(format!(
                "{text:?} is not IP[:port], host[:port], dns+host[:port], dnssrv+name or \
                 dnssrvnoa+name"
            )),
        }
    }
}

/// The result of resolving all join addresses.
#[derive(Debug, Default)]
pub(super) struct ResolvedAddresses {
    /// The addresses, without duplicates.
    pub(super) addresses: Vec<SocketAddr>,
    /// An error message for each join address that could not be resolved.
    pub(super) errors: Vec<String>,
}

/// Resolves all join addresses concurrently.
pub(super) async fn look_up(addresses: &[JoinAddress]) -> ResolvedAddresses {
    let look_ups = addresses.iter().map(|address| async move {
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, look_up_one(address)).await;
        found.unwrap_or_else(|_| Err(format!("{address}: the DNS lookup timed out")))
    });
    let mut all = BTreeSet::new();
    let mut errors = Vec::new();
    for found in futures_util::future::join_all(look_ups).await {
        match found {
            Ok(addresses) => all.extend(addresses),
            Err(error) => errors.push(error),
        }
    }
    let addresses = all.into_iter().collect();
    ResolvedAddresses { addresses, errors }
}

async fn look_up_one(address: &JoinAddress) -> Result<Vec<SocketAddr>, String> {
    match address {
        JoinAddress::Ip(address) => Ok(vec![*address]),
        JoinAddress::Host(host, port) => look_up_host(host, *port).await,
        JoinAddress::Service(name) => {
            let services = Resolver::read()?.services(name).await;
            let services = services.map_err(|error| format!("looking up {name}: {error}"))?;
            let hosts = services
                .iter()
                .map(|(host, port)| look_up_host(host, *port));
            let mut addresses = Vec::new();
            let mut errors = Vec::new();
            for found in futures_util::future::join_all(hosts).await {
                match found {
                    Ok(found) => addresses.extend(found),
                    Err(error) => errors.push(error),
                }
            }
            // Fail only if none of the hosts resolves.
            match errors.pop() {
                Some(error) if addresses.is_empty() => Err(error),
                _ => Ok(addresses),
            }
        }
    }
}

async fn look_up_host(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    let found = hosts::addresses(host, port).await;
    found.map_err(|error| format!("looking up {host}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms() {
        let parse = |text| JoinAddress::parse(text, 7_946);
        let ip = |text: &str| Ok(JoinAddress::Ip(text.parse().unwrap()));
        let host = |host: &str, port| Ok(JoinAddress::Host(host.to_owned(), port));
        let service = |name: &str| Ok(JoinAddress::Service(name.to_owned()));
        assert_eq!(parse("10.0.0.1"), ip("10.0.0.1:7946"));
        assert_eq!(parse("10.0.0.1:5"), ip("10.0.0.1:5"));
        assert_eq!(parse("::1"), ip("[::1]:7946"));
        assert_eq!(parse("[::1]:5"), ip("[::1]:5"));
        assert_eq!(parse("a.example"), host("a.example", 7_946));
        assert_eq!(parse("a.example:5"), host("a.example", 5));
        assert_eq!(parse("dns+a.example"), host("a.example", 7_946));
        assert_eq!(parse("dns+a.example:5"), host("a.example", 5));
        assert_eq!(parse("dnssrv+_g._udp.a"), service("_g._udp.a"));
        assert_eq!(parse("dnssrvnoa+_g._udp.a"), service("_g._udp.a"));
        for wrong in [
            "", "dns+", "dnssrv+", "a:", "a:0", "a:99999", "http://a", "a b",
        ] {
            assert!(parse(wrong).is_err(), "{wrong:?}");
        }
    }

    #[tokio::test]
    async fn what_is_not_found_is_named() {
        let of = |text| JoinAddress::parse(text, 1).unwrap();
        let addresses = [
            of("127.0.0.1"),
            of("127.0.0.1:1"),
            of("localhost"),
            // An address with an unknown zone fails without a query to a name server.
            JoinAddress::Host("fe80::1%no-such-zone".to_owned(), 1),
        ];
        let found = look_up(&addresses).await;
        assert!(found.addresses.contains(&"127.0.0.1:1".parse().unwrap()));
        let [error] = &found.errors[..] else {
            panic!("{found:?}");
        };
        assert!(error.contains("no-such-zone"), "{error}");
    }
}
