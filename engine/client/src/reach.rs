//! Restricts the connections made for configurations from the scraping service's store to the
//! allowed networks.
//!
//! A host name is checked by the addresses it resolves to when the connection is made.

use ringscrape_model::networks::Networks;
use std::net::SocketAddr;
use url::Url;

/// Checks a URL whose host is an IP address. Host names are checked later, when they are resolved.
///
/// # Errors
/// Fails if the address is outside the allowed networks.
pub fn check(networks: &Networks, url: &Url) -> Result<(), String> {
    check_host(networks, url.host_str().unwrap_or_default())
}

/// Fails if `host` is an IP address outside the allowed networks. Host names are checked later,
/// when they are resolved.
pub(crate) fn check_host(networks: &Networks, host: &str) -> Result<(), String> {
    let host = host.trim_matches(['[', ']']);
    match host.parse() {
        Ok(address) if !networks.allows(address) => Err(refusal(host)),
        _ => Ok(()),
    }
}

/// Checks a host that is reached through a proxy. All of its addresses must be allowed, because the
/// proxy may pick any. A name that does not resolve locally is accepted.
pub(crate) async fn check_proxied(networks: &Networks, host: &str) -> Result<(), String> {
    let found = resolve(None, host.trim_matches(['[', ']']))
        .await
        .unwrap_or_default();
    match found.iter().all(|address| networks.allows(address.ip())) {
        true => Ok(()),
        false => Err(refusal(host)),
    }
}

/// Resolves `name` and returns its allowed addresses. Fails if there are none.
pub(crate) async fn resolve(
    networks: Option<&Networks>,
    name: &str,
) -> Result<Vec<SocketAddr>, String> {
    let found = ringscrape_dns::hosts::addresses(name, 0)
        .await
        .map_err(|error| format!("{name}: {error}"))?;
    let allowed: Vec<_> = found
        .into_iter()
        .filter(|address| networks.is_none_or(|networks| networks.allows(address.ip())))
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
