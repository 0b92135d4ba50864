//! Takes the networks that a stored configuration may reach and a host, and gives the addresses
//! that may be connected to.
//!
//! Names are checked by the addresses they have when a connection is made.

use ringscrape_model::networks::Networks;
use std::net::SocketAddr;
use url::Url;

/// Checks a URL whose host is an address; names are checked when they are resolved.
///
/// # Errors
/// The address is not in the networks.
pub fn check(networks: &Networks, url: &Url) -> Result<(), String> {
    check_host(networks, url.host_str().unwrap_or_default())
}

/// The same for a host as a URL has it.
pub(crate) fn check_host(networks: &Networks, host: &str) -> Result<(), String> {
    let host = host.trim_matches(['[', ']']);
    match host.parse() {
        Ok(address) if !networks.allows(address) => Err(refusal(host)),
        _ => Ok(()),
    }
}

/// Checks a host that a proxy is to connect to: it may pick any of its addresses. A name that has
/// none here is left to the proxy.
pub(crate) async fn check_proxied(networks: &Networks, host: &str) -> Result<(), String> {
    let found = resolve(None, host.trim_matches(['[', ']']))
        .await
        .unwrap_or_default();
    match found.iter().all(|one| networks.allows(one.ip())) {
        true => Ok(()),
        false => Err(refusal(host)),
    }
}

/// The addresses of a name that may be reached; at least one.
pub(crate) async fn resolve(
    networks: Option<&Networks>,
    name: &str,
) -> Result<Vec<SocketAddr>, String> {
    let found = tokio::net::lookup_host((name, 0))
        .await
        .map_err(|error| format!("{name}: {error}"))?;
    let allowed: Vec<_> = found
        .filter(|one| networks.is_none_or(|networks| networks.allows(one.ip())))
        .collect();
    match allowed.is_empty() {
        true => Err(refusal(name)),
        false => Ok(allowed),
    }
}

/// The message for a host outside the allowed networks.
pub fn refusal(host: &str) -> String {
    format!(
        "{host} is in none of the networks that stored configurations may reach \
         (`scraping_service.allow_networks`)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_in_urls_are_checked() {
        let check = |url: &str| check(&Networks::default(), &Url::parse(url).unwrap());
        for closed in [
            "http://169.254.169.254/",
            "http://2852039166/",
            "http://[fe80::1]/",
            "http://[::ffff:a9fe:a9fe]/",
        ] {
            assert!(check(closed).is_err(), "{closed}");
        }
        assert_eq!(check("http://metadata/"), Ok(()));
        assert_eq!(check("http://10.0.0.1/"), Ok(()));
    }
}
