//! Chooses the gossip addresses to bind and to advertise, from the flags and the host's interfaces.

use super::options::{ClusterOptions, GOSSIP_PORT, GossipError};
use nix::net::if_::InterfaceFlags;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs};

/// The configured listen address, or [`GOSSIP_PORT`] on the API's host. `0.0.0.0` becomes `[::]` if
/// an IPv6 address is advertised, since peers send to that.
pub(super) fn listen_address(options: &ClusterOptions, api_address: SocketAddr) -> SocketAddr {
    let default = || SocketAddr::new(api_address.ip(), GOSSIP_PORT);
    let mut address = options.listen_address.unwrap_or_else(default);
    let is_ipv6 = |text: &str| resolve(text, GOSSIP_PORT).is_ok_and(|address| address.is_ipv6());
    if address.ip().is_unspecified() && options.advertise_address.as_deref().is_some_and(is_ipv6) {
        address.set_ip(Ipv6Addr::UNSPECIFIED.into());
    }
    address
}

/// The address to advertise. `bound` is the listen address with its real port.
///
/// # Errors
/// There is no address that other nodes could reach.
pub(super) fn advertise_address(
    options: &ClusterOptions,
    bound: SocketAddr,
) -> Result<SocketAddr, GossipError> {
    let address = match &options.advertise_address {
        Some(text) => resolve(text, bound.port())?,
        None if !bound.ip().is_unspecified() => bound,
        None => {
            let ip = best_interface_address(&options.advertise_interfaces, bound, &interfaces()?)?;
            SocketAddr::new(ip, bound.port())
        }
    };
    if address.ip().is_unspecified() || address.port() == 0 {
        return Err(flag(format!(
            "{address} is not an address that other nodes can reach"
        )));
    }
    Ok(address)
}

/// Like [`advertise_address`], for a node that was not given `--cluster.enabled` and so must be
/// able to start on any host. If the default interfaces have no address, it tries the interface of
/// the default route, then all interfaces, and finally falls back to loopback.
pub(super) fn guess_advertise_address(
    options: &ClusterOptions,
    bound: SocketAddr,
) -> Result<SocketAddr, GossipError> {
    let is_chosen = options.advertise_address.is_some()
        || options.advertise_interfaces != ClusterOptions::default().advertise_interfaces;
    match advertise_address(options, bound) {
        Err(_) if !is_chosen => {}
        result => return result,
    }
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let available = interfaces().unwrap_or_default();
    let mut names = default_route(&routes).into_iter().chain(["all"]);
    let ip =
        names.find_map(|name| best_interface_address(&[name.to_owned()], bound, &available).ok());
    let ip = ip.unwrap_or_else(|| {
        tracing::warn!("this host has no address, so nodes on other hosts cannot reach this one");
        IpAddr::from([127, 0, 0, 1])
    });
    Ok(SocketAddr::new(ip, bound.port()))
}

/// The interface of the default route, given the text of `/proc/net/route`.
fn default_route(routes: &str) -> Option<&str> {
    routes.lines().find_map(|line| {
        let mut columns = line.split_whitespace();
        let name = columns.next()?;
        (columns.next()? == "00000000").then_some(name)
    })
}

/// Refuses to run without an encryption key if other hosts can reach the gossip port.
///
/// # Errors
/// Other hosts can reach the port, and there is neither a key file nor `--cluster.insecure`.
pub(super) fn check_encryption(
    options: &ClusterOptions,
    listen: SocketAddr,
    advertise: SocketAddr,
) -> Result<(), GossipError> {
    let is_open = !listen.ip().is_loopback() || !advertise.ip().is_loopback();
    if is_open && options.key_file.is_none() && !options.insecure {
        return Err(GossipError::Flag {
            flag: "--cluster.key-file",
            reason: format!(
                "required, because other hosts can reach {listen} (advertised as {advertise}): \
                 create a key with `openssl rand -base64 32 > key` and give it to all nodes, or \
                 pass --cluster.insecure to let anybody join"
            ),
        });
    }
    Ok(())
}

fn resolve(text: &str, port: u16) -> Result<SocketAddr, GossipError> {
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, port));
    }
    let with_port = match text.rsplit_once(':') {
        Some((_, after)) if after.parse::<u16>().is_ok() => text.to_owned(),
        _ => format!("{text}:{port}"),
    };
    let mut found = with_port
        .to_socket_addrs()
        .map_err(|error| flag(format!("cannot look up {text:?}: {error}")))?;
    found
        .next()
        .ok_or_else(|| flag(format!("looking up {text:?} gave no address")))
}

fn flag(reason: String) -> GossipError {
    GossipError::Flag {
        flag: "--cluster.advertise-address",
        reason,
    }
}

/// Returns the best address to advertise among those of the named network interfaces. In a tie, the
/// interface that is named first wins.
fn best_interface_address(
    names: &[String],
    bound: SocketAddr,
    interfaces: &[(String, IpAddr)],
) -> Result<IpAddr, GossipError> {
    let is_any = names.iter().any(|name| name == "all");
    let order = |name: &String| names.iter().position(|wanted| wanted == name);
    let candidates = interfaces.iter().filter_map(|(name, ip)| {
        let order = if is_any { 0 } else { order(name)? };
        // A socket bound to an IPv4 address cannot be reached over IPv6.
        (bound.is_ipv6() || ip.is_ipv4()).then_some(())?;
        Some((rank(ip)?, order, *ip))
    });
    let best = candidates.min();
    best.map(|(_, _, ip)| ip).ok_or_else(|| {
        let available: Vec<String> = interfaces
            .iter()
            .map(|(n, ip)| format!("{n} {ip}"))
            .collect();
        flag(format!(
            "not set, and the interfaces {} have no address that other nodes could reach; set \
             this flag or --cluster.advertise-interfaces (`all` for any); addresses found: {}",
            names.join(", "),
            available.join(", ")
        ))
    })
}

/// Ranks an address for advertising: IPv4 first, then IPv6, then link-local IPv4. Loopback is never
/// advertised.
fn rank(ip: &IpAddr) -> Option<u8> {
    match ip {
        _ if ip.is_loopback() || ip.is_unspecified() => None,
        IpAddr::V4(v4) if !v4.is_link_local() => Some(0),
        IpAddr::V6(v6) if !v6.is_unicast_link_local() => Some(1),
        IpAddr::V4(_) => Some(2),
        // A link-local IPv6 address needs a scope ID, which is meaningless on other hosts.
        IpAddr::V6(_) => None,
    }
}

/// Names and addresses of the interfaces that are up.
fn interfaces() -> Result<Vec<(String, IpAddr)>, GossipError> {
    let all = nix::ifaddrs::getifaddrs().map_err(std::io::Error::from);
    let unlisted = |error| format!("not set, and the interfaces cannot be listed: {error}");
    let all = all.map_err(unlisted).map_err(flag)?;
    let up = all.filter(|entry| entry.flags.contains(InterfaceFlags::IFF_UP));
    let found = up.filter_map(|entry| {
        let address = entry.address?;
        let ip = match address.as_sockaddr_in() {
            Some(v4) => v4.ip().into(),
            None => address.as_sockaddr_in6()?.ip().into(),
        };
        Some((entry.interface_name, ip))
    });
    Ok(found.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANY: &str = "0.0.0.0:7946";

    fn bound(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn the_best_interface_wins() {
        let available: Vec<(String, IpAddr)> = [
            ("lo", "127.0.0.1"),
            ("eth1", "169.254.0.1"),
            ("eth1", "fe80::1"),
            ("eth1", "2001:db8::1"),
            ("eth2", "10.0.0.2"),
        ]
        .map(|(name, ip)| (name.to_owned(), ip.parse().unwrap()))
        .to_vec();
        let best = |names: &[&str], on: &str| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            best_interface_address(&names, bound(on), &available).map(|ip| ip.to_string())
        };
        assert_eq!(best(&["eth1", "eth2"], ANY).unwrap(), "10.0.0.2");
        assert_eq!(best(&["all"], ANY).unwrap(), "10.0.0.2");
        assert_eq!(best(&["eth1"], ANY).unwrap(), "169.254.0.1");
        assert_eq!(best(&["eth1"], "[::]:1").unwrap(), "2001:db8::1");
        for names in [&["lo"][..], &["eth0", "en0"], &[]] {
            let error = best(names, ANY).unwrap_err().to_string();
            assert!(error.contains("eth2 10.0.0.2"), "{error}");
        }
    }

    #[test]
    fn the_default_route_is_found() {
        let routes = "Iface\tDestination\tGateway\ndocker0\t000011AC\t00000000\n\
                      ens3\t00000000\t0100000A\n";
        assert_eq!(default_route(routes), Some("ens3"));
        assert_eq!(default_route(""), None);
    }

    #[test]
    fn the_advertise_flag_wins() {
        let advertise = |text: &str, on: &str| {
            let options = ClusterOptions {
                advertise_address: Some(text.to_owned()),
                ..ClusterOptions::default()
            };
            advertise_address(&options, bound(on)).map(|address| address.to_string())
        };
        assert_eq!(advertise("10.0.0.9", ANY).unwrap(), "10.0.0.9:7946");
        assert_eq!(advertise("10.0.0.9:1", ANY).unwrap(), "10.0.0.9:1");
        assert_eq!(advertise("::1", ANY).unwrap(), "[::1]:7946");
        assert_eq!(advertise("[::1]:5", ANY).unwrap(), "[::1]:5");
        assert!(advertise("0.0.0.0", ANY).is_err());
        assert!(advertise("no such host", ANY).is_err());
        let specific = advertise_address(&ClusterOptions::default(), bound("10.0.0.1:5"));
        assert_eq!(specific.unwrap(), bound("10.0.0.1:5"));
    }

    #[test]
    fn all_addresses_include_the_advertised_family() {
        for (listen, advertise, expected) in [
            (ANY, "fd00::1", "[::]:7946"),
            (ANY, "10.0.0.1", ANY),
            ("10.0.0.1:5", "fd00::1", "10.0.0.1:5"),
        ] {
            let options = ClusterOptions {
                listen_address: Some(bound(listen)),
                advertise_address: Some(advertise.to_owned()),
                ..ClusterOptions::default()
            };
            assert_eq!(listen_address(&options, bound(ANY)), bound(expected));
        }
    }

    #[test]
    fn loopback_alone_needs_no_key() {
        let mut options = ClusterOptions::default();
        let local = bound("127.0.0.1:1");
        let open = bound("10.0.0.1:1");
        assert!(check_encryption(&options, local, local).is_ok());
        for (listen, advertise) in [(open, open), (bound(ANY), local), (local, open)] {
            let error = check_encryption(&options, listen, advertise).unwrap_err();
            assert!(error.to_string().contains("--cluster.insecure"));
        }
        options.insecure = true;
        assert!(check_encryption(&options, open, open).is_ok());
    }

    #[test]
    fn this_host_has_interfaces() {
        let found = interfaces().unwrap();
        assert!(found.iter().any(|(_, ip)| ip.is_loopback()), "{found:?}");
    }
}
