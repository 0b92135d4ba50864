//! Keeps the addresses of host names, and decides how long they may be used and when they are
//! looked up again.

use crate::interface::{Addresses, HostPort};
use ringscrape_dns::hosts::{Family, HostAddresses, LookupError, interleave};
use std::collections::HashMap;
use std::sync::Arc;

/// How often a name in use is looked up in the background, whatever its TTL. This finds an open
/// connection to an address that the name has lost, and costs far less than a lookup per scrape.
const REFRESH_MS: u64 = 30_000;
/// Longer TTLs are cut to this. Docker's DNS gives 600 s, although a recreated container gets a new
/// address, and its old one may go to another container.
const TTL_MS_MAX: u64 = 5_000;
/// For how long after their TTL addresses serve for new connections while DNS fails.
const EXPIRED_USE_MS_MAX: u64 = 60 * 60_000;
/// How long an unused name stays cached.
const NAME_KEPT_MS_MAX: u64 = 10 * 60_000;

/// A shard's cache of resolved host names.
#[derive(Default)]
pub(super) struct HostCache {
    by_name: HashMap<HostPort, CachedHost>,
}

/// What is known about one name.
#[derive(Default)]
pub(super) struct CachedHost {
    /// The last response for each address family. Empty if there is no such host.
    pub(super) addresses: Addresses,
    /// The fully qualified name under which DNS has the addresses.
    full_name: Option<Arc<str>>,
    expires_at_ms: u64,
    /// When the TTL of the last response for each [`Family`] ends.
    family_expires_at_ms: [u64; 2],
    /// Why the last lookup failed, if DNS was the cause.
    pub(super) failure: Option<Arc<str>>,
    /// When the last lookup ended, successfully or not.
    looked_up_at_ms: u64,
    used_at_ms: u64,
    is_being_looked_up: bool,
    /// Indexes of the targets whose scrape began to wait for the running lookup.
    pub(super) waiting: Vec<usize>,
}

impl HostCache {
    /// The entry of `name`, which is empty at first.
    pub(super) fn get(&mut self, name: &HostPort, now_ms: u64) -> &mut CachedHost {
        let host = self.by_name.entry(name.clone()).or_default();
        host.used_at_ms = now_ms;
        host
    }

    /// Drops unused names, because redirects can add new ones without limit.
    pub(super) fn sweep(&mut self, now_ms: u64) {
        self.by_name.retain(|_, host| {
            host.is_being_looked_up || now_ms.saturating_sub(host.used_at_ms) < NAME_KEPT_MS_MAX
        });
    }
}

impl CachedHost {
    /// Whether a new connection needs a lookup first.
    pub(super) fn is_expired(&self, now_ms: u64) -> bool {
        now_ms >= self.expires_at_ms
    }

    /// Ends the TTL, because a failed fetch may mean that the host has moved.
    pub(super) fn expire(&mut self, now_ms: u64) {
        self.expires_at_ms = self.expires_at_ms.min(now_ms);
    }

    /// Whether a lookup is due although no scrape waits for one.
    pub(super) fn needs_refresh(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.looked_up_at_ms) >= REFRESH_MS
    }

    /// The addresses for a new connection while DNS fails.
    pub(super) fn fallback_addresses(&self, now_ms: u64) -> Option<Addresses> {
        let is_usable = now_ms.saturating_sub(self.expires_at_ms) < EXPIRED_USE_MS_MAX;
        (is_usable && !self.addresses.is_empty()).then(|| self.addresses.clone())
    }

    /// Notes that a lookup begins. Returns false if one is running already.
    pub(super) fn begin_lookup(&mut self) -> bool {
        !std::mem::replace(&mut self.is_being_looked_up, true)
    }

    /// The fully qualified name that a lookup should expect the host under.
    pub(super) fn expected_full_name(&self, now_ms: u64) -> Option<Arc<str>> {
        self.fallback_addresses(now_ms).and(self.full_name.clone())
    }

    /// Stores the result of a lookup.
    pub(super) fn end_lookup(
        &mut self,
        result: &Result<HostAddresses, LookupError>,
        port: u16,
        now_ms: u64,
    ) {
        self.is_being_looked_up = false;
        self.looked_up_at_ms = now_ms;
        self.failure = None;
        match result {
            Ok(found) => {
                let kept = found.unanswered.filter(|family| {
                    let expires_at_ms = self.family_expires_at_ms[*family as usize];
                    found.full_name == self.full_name
                        && now_ms.saturating_sub(expires_at_ms) < EXPIRED_USE_MS_MAX
                });
                let old = self.addresses.iter().copied();
                let old = old.filter(|address| Some(Family::of(address)) == kept);
                self.addresses = interleave(found.with_port(port), old).into_iter().collect();
                self.full_name = found.full_name.clone();
                self.expires_at_ms = now_ms + (found.ttl.as_millis() as u64).min(TTL_MS_MAX);
                for family in [Family::V4, Family::V6] {
                    if Some(family) != kept {
                        self.family_expires_at_ms[family as usize] = self.expires_at_ms;
                    }
                }
            }
            Err(LookupError::NoSuchHost) => {
                self.addresses = Addresses::default();
                self.expires_at_ms = 0;
            }
            Err(LookupError::Failed(cause)) => self.failure = Some(cause.as_str().into()),
            Err(LookupError::OneFamilyFailed {
                full_name,
                unanswered,
                cause,
            }) => {
                self.failure = Some(cause.as_str().into());
                if self.full_name.as_ref() == Some(full_name) {
                    let old = self.addresses.iter().copied();
                    self.addresses = old
                        .filter(|address| Family::of(address) == *unanswered)
                        .collect();
                    self.expires_at_ms = match self.addresses.is_empty() {
                        true => 0,
                        false => self.family_expires_at_ms[*unanswered as usize],
                    };
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// A host that was looked up at 1 s.
    fn known(ttl_s: u64) -> CachedHost {
        let found = HostAddresses {
            addresses: vec![([127, 0, 0, 1], 0).into()],
            ttl: Duration::from_secs(ttl_s),
            full_name: Some("a.test.".into()),
            unanswered: None,
        };
        let mut host = CachedHost::default();
        assert!(host.is_expired(0) && host.fallback_addresses(0).is_none());
        assert!(host.begin_lookup() && !host.begin_lookup());
        host.end_lookup(&Ok(found), 9, 1_000);
        host
    }

    #[test]
    fn addresses_expire_with_their_ttl_and_are_refreshed_regardless_of_it() {
        assert_eq!(known(5).addresses[0].to_string(), "127.0.0.1:9");
        assert!(!known(5).is_expired(5_999) && known(5).is_expired(6_000));
        assert!(known(0).is_expired(1_000));
        for host in [known(0), known(3_600)] {
            assert!(!host.needs_refresh(REFRESH_MS) && host.needs_refresh(REFRESH_MS + 1_000));
        }
    }

    #[test]
    fn a_long_ttl_is_capped_and_ends_with_a_failed_fetch() {
        let mut host = known(600);
        assert!(!host.is_expired(2_000) && host.is_expired(1_000 + TTL_MS_MAX));
        host.expire(2_000);
        assert!(host.is_expired(2_000) && host.fallback_addresses(2_000).is_some());
    }

    #[test]
    fn old_addresses_outlast_a_failure_of_dns_for_a_while() {
        let mut host = known(5);
        host.end_lookup(&Err(LookupError::Failed("silent".into())), 9, 7_000);
        assert_eq!(host.failure.as_deref(), Some("silent"));
        assert_eq!(host.fallback_addresses(7_000), Some(host.addresses.clone()));
        assert_eq!(host.expected_full_name(7_000).as_deref(), Some("a.test."));
        let late_ms = 6_000 + EXPIRED_USE_MS_MAX;
        assert!(
            host.fallback_addresses(late_ms).is_none()
                && host.expected_full_name(late_ms).is_none()
        );
    }

    #[test]
    fn a_deleted_name_loses_its_addresses_for_good() {
        let mut host = known(3_600);
        host.end_lookup(&Err(LookupError::NoSuchHost), 9, 2_000);
        assert!(host.is_expired(2_000) && host.addresses.is_empty());
        host.end_lookup(&Err(LookupError::Failed("silent".into())), 9, 3_000);
        assert!(host.fallback_addresses(3_000).is_none());
    }

    #[test]
    fn unused_names_are_forgotten_unless_a_lookup_is_running() {
        let mut names = HostCache::default();
        let name = |port| HostPort {
            host: "a".into(),
            port,
        };
        names.get(&name(1), 0);
        names.get(&name(2), 0).begin_lookup();
        names.get(&name(3), 1);
        names.sweep(NAME_KEPT_MS_MAX);
        let is_kept = |port| names.by_name.contains_key(&name(port));
        assert_eq!([1, 2, 3].map(is_kept), [false, true, true]);
    }

    fn found(
        name: &str,
        ips: &[&str],
        unanswered: Option<Family>,
    ) -> Result<HostAddresses, LookupError> {
        let address =
            |ip: &&str| std::net::SocketAddr::new(ip.parse().expect("it is an address"), 0);
        Ok(HostAddresses {
            addresses: ips.iter().map(address).collect(),
            ttl: Duration::from_secs(1),
            full_name: Some(name.into()),
            unanswered,
        })
    }

    /// Stores `result`, and returns the addresses as text.
    fn after(
        host: &mut CachedHost,
        result: &Result<HostAddresses, LookupError>,
        now_ms: u64,
    ) -> String {
        host.end_lookup(result, 9, now_ms);
        Vec::from_iter(
            host.addresses
                .iter()
                .map(|address| address.ip().to_string()),
        )
        .join(" ")
    }

    #[test]
    fn an_unanswered_family_keeps_its_addresses_for_a_while() {
        let host = &mut CachedHost::default();
        let both = found("a.", &["10.0.0.1", "::1"], None);
        let late = |name| found(name, &["10.0.0.2"], Some(Family::V6));
        after(host, &both, 0);
        assert_eq!(after(host, &late("a."), 2_000), "10.0.0.2 ::1");
        assert_eq!(after(host, &late("a."), EXPIRED_USE_MS_MAX), "10.0.0.2 ::1");
        assert_eq!(
            after(host, &late("a."), EXPIRED_USE_MS_MAX + 1_000),
            "10.0.0.2"
        );
        for replacing in [late("a.other."), found("a.", &["10.0.0.2"], None)] {
            after(host, &both, 2 * EXPIRED_USE_MS_MAX);
            assert_eq!(after(host, &replacing, 2 * EXPIRED_USE_MS_MAX), "10.0.0.2");
        }
    }

    #[test]
    fn a_denied_family_loses_its_addresses_although_the_other_is_unanswered() {
        let denied = Err(LookupError::OneFamilyFailed {
            full_name: "a.test.".into(),
            unanswered: Family::V6,
            cause: "silent".into(),
        });
        let host = &mut known(3_600);
        assert_eq!(after(host, &denied, 2_000), "");
        assert!(host.is_expired(2_000) && host.failure.is_some());
        after(host, &found("a.test.", &["10.0.0.1", "::1"], None), 3_000);
        assert_eq!(after(host, &denied, 5_000), "::1");
    }
}
