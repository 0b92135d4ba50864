//! Parses the durations, sizes and addresses that flags take.

use ringscrape_config::{parse_duration_ms, parse_size_bytes};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

pub(crate) fn duration_ms(text: &str) -> Result<u64, String> {
    parse_duration_ms(text).ok_or_else(|| "not a duration such as 30s, 1m or 4h".to_owned())
}

pub(crate) fn seconds_or_duration_ms(text: &str) -> Result<u64, String> {
    match text.parse::<u64>() {
        Ok(seconds) => Ok(seconds.saturating_mul(1_000)),
        Err(_) => duration_ms(text),
    }
}

pub(crate) fn size_bytes(text: &str) -> Result<u64, String> {
    let plain = text.parse().ok();
    plain
        .or_else(|| parse_size_bytes(text))
        // Kubernetes writes 8GiB as 8Gi.
        .or_else(|| parse_size_bytes(&format!("{}iB", text.strip_suffix('i')?)))
        .ok_or_else(|| "neither a number of bytes nor a size such as 512MB or 10GB".to_owned())
}

pub(crate) fn memory_bytes(text: &str) -> Result<u64, String> {
    let bytes = Some(size_bytes(text)?).filter(|bytes| *bytes >= 64 << 20);
    bytes.ok_or_else(|| "the process needs at least 64MB".to_owned())
}

/// Parses a listen address such as `127.0.0.1:9095`, `[::1]:9095`, `localhost:9095` or `:9095`.
pub(crate) fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let port = text.strip_prefix(':').and_then(|port| port.parse().ok());
    if let Some(port) = port {
        // Listen on IPv4 and IPv6 if the host has IPv6.
        let both = SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
        let has_ipv6 = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok();
        return Ok(if has_ipv6 {
            both
        } else {
            (Ipv4Addr::UNSPECIFIED, port).into()
        });
    }
    let mut found = text.to_socket_addrs().map_err(|error| match error.kind() {
        std::io::ErrorKind::InvalidInput => {
            "not a HOST:PORT such as 127.0.0.1:9095 or :9095".to_owned()
        }
        _ => error.to_string(),
    })?;
    found
        .next()
        .ok_or_else(|| "the host name resolves to no address".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_as_people_type_them() {
        assert_eq!(size_bytes("10GB"), Ok(10 << 30));
        assert_eq!(size_bytes("8Gi"), Ok(8 << 30));
        assert_eq!(size_bytes("5000"), Ok(5_000));
        assert!(size_bytes("much").is_err());
        assert_eq!(seconds_or_duration_ms("7"), Ok(7_000));
        assert_eq!(seconds_or_duration_ms("1m"), Ok(60_000));
        let address = |text| listen_address(text).map(|address| address.to_string());
        assert_eq!(address("127.0.0.1:9095"), Ok("127.0.0.1:9095".to_owned()));
        assert_eq!(address("[::1]:9095"), Ok("[::1]:9095".to_owned()));
        assert!(listen_address("localhost:9095").unwrap().ip().is_loopback());
        assert!(listen_address(":9095").unwrap().ip().is_unspecified());
        assert!(address("9095").unwrap_err().contains("HOST:PORT"));
    }
}
