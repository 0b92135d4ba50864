//! Decides whether a scrape configuration submitted through the scraping service's API may connect
//! to an address.

use core::net::IpAddr;

/// Networks that may be reached.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub enum Networks {
    /// All networks except link-local ones, where cloud metadata services hand out the machine's
    /// credentials.
    #[default]
    AllButLinkLocal,
    /// Only the listed networks.
    Listed(Vec<Network>),
}

/// A network in CIDR notation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Network {
    address: IpAddr,
    prefix_bits: u8,
}

impl Network {
    /// Parses `10.0.0.0/8`, `fd00::/8` or a single address.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, prefix_bits) = match text.split_once('/') {
            Some((address, bits)) => (address, Some(bits.parse().ok()?)),
            None => (text, None),
        };
        let address: IpAddr = address.parse().ok()?;
        let bits_max = if address.is_ipv4() { 32 } else { 128 };
        let prefix_bits = prefix_bits.unwrap_or(bits_max);
        (prefix_bits <= bits_max).then_some(Self {
            address,
            prefix_bits,
        })
    }

    /// Whether `address` is in this network.
    pub fn contains(&self, address: IpAddr) -> bool {
        let (own, other, width) = match (self.address, address) {
            (IpAddr::V4(own), IpAddr::V4(other)) => {
                (own.to_bits().into(), other.to_bits().into(), 32)
            }
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits(), other.to_bits(), 128),
            _ => return false,
        };
        let shift = width - u32::from(self.prefix_bits);
        let differing: u128 = own ^ other;
        differing.checked_shr(shift).unwrap_or(0) == 0
    }
}

impl Networks {
    /// Whether `address` may be connected to. An IPv4-mapped address counts as its IPv4 address.
    pub fn allows(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        match self {
            Self::AllButLinkLocal => match address {
                IpAddr::V4(address) => !address.is_link_local(),
                IpAddr::V6(address) => !address.is_unicast_link_local(),
            },
            Self::Listed(networks) => networks.iter().any(|network| network.contains(address)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(networks: &[&str]) -> Networks {
        let parse = |text: &&str| Network::parse(text).unwrap();
        Networks::Listed(networks.iter().map(parse).collect())
    }

    #[test]
    fn link_local_addresses_are_closed_by_default_also_inside_ipv6() {
        let networks = Networks::default();
        let allows = |address: &str| networks.allows(address.parse().unwrap());
        for closed in ["169.254.169.254", "fe80::1", "::ffff:169.254.169.254"] {
            assert!(!allows(closed), "{closed}");
        }
        for open in ["127.0.0.1", "10.0.0.1", "::1", "fd00::1", "8.8.8.8"] {
            assert!(allows(open), "{open}");
        }
    }

    #[test]
    fn only_listed_networks_are_reached() {
        let networks = listed(&["10.0.0.0/8", "192.0.2.7", "fd00::/8"]);
        let allows = |address: &str| networks.allows(address.parse().unwrap());
        for open in ["10.255.0.1", "192.0.2.7", "fdff::1", "::ffff:10.1.1.1"] {
            assert!(allows(open), "{open}");
        }
        for closed in ["11.0.0.1", "192.0.2.8", "fe00::1", "127.0.0.1"] {
            assert!(!allows(closed), "{closed}");
        }
        assert!(listed(&["0.0.0.0/0"]).allows("1.2.3.4".parse().unwrap()));
        assert!(!listed(&["0.0.0.0/0"]).allows("::1".parse().unwrap()));
        for wrong in ["", "10.0.0.0/33", "fd00::/129", "a/8", "10.0.0.0/"] {
            assert_eq!(Network::parse(wrong), None, "{wrong}");
        }
    }
}
