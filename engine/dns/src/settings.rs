//! Reads how this machine resolves host names from `/etc/hosts`, `/etc/resolv.conf` and
//! `/etc/nsswitch.conf`, and again when one of them changes.

use crate::query::{Options, parse_name};
use crate::servers::Servers;
use hickory_resolver::Hosts;
use hickory_resolver::proto::op::Query;
use hickory_resolver::proto::rr::RecordType;
use resolv_conf::{Config, ScopedIp};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const FILES: [&str; 3] = ["/etc/hosts", "/etc/resolv.conf", "/etc/nsswitch.conf"];
/// How often the files are checked for changes, while there are lookups.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How many `nameserver` lines count, as in glibc and Go.
const SERVERS_MAX: usize = 3;

/// Each file's inode, size and time of change.
type FileVersions = [Option<(u64, u64, i64, i64)>; 3];

static LOADED: Mutex<Option<(Instant, FileVersions, Arc<Settings>)>> = Mutex::new(None);

#[derive(Debug)]
pub(crate) struct Settings {
    hosts: Hosts,
    pub(crate) config: Config,
    pub(crate) servers: Servers,
    /// Whether the C library has a source of names that only it can ask, such as mDNS or LDAP.
    pub(crate) has_other_sources: bool,
}

impl Settings {
    /// The settings of the files as they are now. A missing file counts as empty.
    ///
    /// # Errors
    /// A file cannot be read now, and has not been read before.
    pub(crate) fn current() -> Result<Arc<Self>, String> {
        let mut loaded = LOADED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((checked, _, settings)) = &*loaded
            && checked.elapsed() < CHECK_INTERVAL
        {
            return Ok(settings.clone());
        }
        let versions = FILES.map(|path| {
            let file = std::fs::metadata(path).ok()?;
            Some((file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
        });
        let (versions, settings) = match loaded.take() {
            Some((_, before, settings)) if before == versions => (before, settings),
            before => match (Self::read(), before) {
                (Ok(settings), _) => (versions, Arc::new(settings)),
                (Err(_), Some((_, before, settings))) => (before, settings),
                (Err(error), None) => return Err(error),
            },
        };
        *loaded = Some((Instant::now(), versions, settings.clone()));
        Ok(settings)
    }

    fn read() -> Result<Self, String> {
        use std::io::ErrorKind::{IsADirectory, NotFound, PermissionDenied};
        let [hosts, resolv, nsswitch] = FILES.map(|path| match std::fs::read(path) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            Err(cause) if matches!(cause.kind(), NotFound | PermissionDenied | IsADirectory) => {
                Ok(String::new())
            }
            Err(cause) => Err(format!("cannot read {path}: {cause}")),
        });
        let mut resolv = resolv?;
        for (variable, key) in [("LOCALDOMAIN", "search"), ("RES_OPTIONS", "options")] {
            if let Ok(value) = std::env::var(variable) {
                resolv += &format!("\n{key} {value}");
            }
        }
        Ok(Self::parse(&hosts?, &resolv, &nsswitch?))
    }

    fn parse(hosts_text: &str, resolv: &str, nsswitch: &str) -> Self {
        let mut hosts = Hosts::default();
        // Reading from memory cannot fail, and lines that are not understood are skipped.
        let _ = hosts.read_hosts_conf(hosts_text.as_bytes());
        let mut config = Config::parse_with_errors(resolv.as_bytes()).0;
        if config.get_last_search_or_domain().next().is_none()
            && let Some(own) = config.get_system_domain()
        {
            config.set_domain(own);
        }
        // A name server whose address has a zone, such as `fe80::1%br-lan`, is left to the C
        // library. The parser drops the line unless the zone has only letters and digits.
        let has_zone = resolv.lines().any(|line| {
            let mut words = line.split_whitespace();
            words.next() == Some("nameserver") && words.next().is_some_and(|ip| ip.contains('%'))
        });
        let mut usable = match has_zone {
            true => config.nameservers.clone(),
            false => config.get_nameservers_or_local(),
        };
        usable.retain(|server| !matches!(server, ScopedIp::V6(_, Some(_))));
        usable.truncate(SERVERS_MAX);
        let addresses = usable.into_iter().map(|ip| SocketAddr::new(ip.into(), 53));
        Self {
            hosts,
            servers: Servers::new(addresses, Options::of(&config)),
            has_other_sources: has_zone || names_other_sources(nsswitch),
            config,
        }
    }

    /// The addresses that `/etc/hosts` has for `host`, those of IPv4 first.
    pub(crate) fn hosts_file_addresses(&self, host: &str) -> Vec<SocketAddr> {
        let Ok(name) = parse_name(host) else {
            return Vec::new();
        };
        let mut addresses = Vec::new();
        for kind in [RecordType::A, RecordType::AAAA] {
            let query = Query::query(name.clone(), kind);
            let lookup = self.hosts.lookup_static_host(&query);
            let records = lookup.iter().flat_map(|lookup| lookup.answers());
            let found = records.filter_map(|record| record.data.ip_addr());
            addresses.extend(found.map(|ip| SocketAddr::new(ip, 0)));
        }
        addresses
    }
}

/// Whether the `hosts:` line of `nsswitch.conf` has more than `files` and `dns`.
fn names_other_sources(nsswitch: &str) -> bool {
    let lines = nsswitch.lines().filter_map(|line| line.split('#').next());
    let lists = lines.filter_map(|line| line.trim_start().strip_prefix("hosts:"));
    lists
        .flat_map(str::split_whitespace)
        .any(|word| !matches!(word, "files" | "dns") && !word.contains(['[', '=', ']']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_file_has_aliases_comments_and_both_families() {
        let hosts = "::2 db\n10.0.0.1 db.test DB my_db # old\nnonsense x\n10.0.0.2\tdb\n";
        let settings = Settings::parse(hosts, "", "");
        let hosts_file_addresses = |host| {
            Vec::from_iter(
                settings
                    .hosts_file_addresses(host)
                    .iter()
                    .map(SocketAddr::ip),
            )
        };
        assert_eq!(
            format!("{:?}", hosts_file_addresses("Db")),
            "[10.0.0.1, 10.0.0.2, ::2]"
        );
        assert_eq!(format!("{:?}", hosts_file_addresses("my_db")), "[10.0.0.1]");
        assert!(hosts_file_addresses("old").is_empty() && hosts_file_addresses("x").is_empty());
    }

    #[test]
    fn sources_that_only_the_c_library_can_ask_are_noticed() {
        for (resolv, nsswitch, expected) in [
            ("", "passwd: ldap\nhosts: files dns # mdns", false),
            ("", "hosts: dns [!UNAVAIL=return] files", false),
            ("", "hosts: files mdns4_minimal [NOTFOUND=return] dns", true),
            ("nameserver fe80::1%eth0", "", true),
        ] {
            let settings = Settings::parse("", resolv, nsswitch);
            assert_eq!(settings.has_other_sources, expected, "{resolv}{nsswitch}");
        }
    }

    #[test]
    fn a_name_server_with_a_zone_is_left_to_the_c_library() {
        for (resolv, expected) in [
            ("nameserver fe80::1%br-lan", (0, true)),
            ("nameserver fe80::1%eth0.7\nnameserver 192.0.2.1", (1, true)),
            ("#nameserver fe80::1%eth0\nnameserver ::1 # 5%", (1, false)),
        ] {
            let settings = Settings::parse("", resolv, "");
            let found = (settings.servers.count(), settings.has_other_sources);
            assert_eq!(found, expected, "{resolv}");
        }
    }
}
