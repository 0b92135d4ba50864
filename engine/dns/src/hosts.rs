//! Looks up the addresses of host names for the whole process, on a thread of its own.
//!
//! The sources are `/etc/hosts`, then DNS, then the C library if it has other sources. Nothing is
//! cached.

pub use crate::found::{Family, HostAddresses, LookupError, interleave};
pub use crate::sockets::lookup_sockets_max;

use crate::candidates::candidates;
use crate::search::Search;
use crate::settings::{CHECK_INTERVAL, Settings};
use crate::sockets::FILES_MAX;
use crate::tiers::Tiers;
use nix::sched::{sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use ringscrape_runtime::background::Background;
use ringscrape_runtime::task;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::pin::pin;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

/// How long a lookup may take if the caller has no limit of its own.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long DNS may be silent before the C library is asked too.
const DNS_HEAD_START: Duration = Duration::from_secs(2);
/// How long the C library may take once DNS has not supplied the name.
const C_LIBRARY_TIMEOUT: Duration = Duration::from_secs(2);

static TIERS: LazyLock<Tiers> = LazyLock::new(|| Tiers::new(lookup_sockets_max(*FILES_MAX)));
/// Each call of the C library blocks a thread.
static C_LIBRARY_CALLS: Semaphore = Semaphore::const_new(8);

/// Starts a lookup that takes at most `limit`, and calls `done` with its result, usually on another
/// thread. `previous_name` is [`HostAddresses::full_name`] of the previous result.
pub fn look_up(
    host: Arc<str>,
    previous_name: Option<Arc<str>>,
    limit: Duration,
    done: Box<dyn FnOnce(Result<HostAddresses, LookupError>) + Send>,
) {
    let _runtime = match thread() {
        Ok(thread) => thread.enter(),
        Err(cause) => {
            let cause = format!("cannot start the thread for lookups: {cause}");
            return done(Err(LookupError::Failed(cause)));
        }
    };
    task::spawn(async move {
        let late = |_| LookupError::Failed(format!("no answer from DNS within {limit:?}"));
        let found = timeout(limit, find(&host, previous_name.as_deref())).await;
        done(found.map_err(late).flatten());
    });
}

/// Returns the addresses of `host`, which may be an IP address, with `port`.
///
/// # Errors
/// The name does not exist, or DNS fails.
pub async fn addresses(host: &str, port: u16) -> Result<Vec<SocketAddr>, LookupError> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let (answer, answered) = oneshot::channel();
    // Ignore the error: the caller may have stopped waiting.
    let done = Box::new(|result| drop(answer.send(result)));
    look_up(host.into(), None, DEFAULT_TIMEOUT, done);
    let ended = |_| LookupError::Failed("BUG: the lookup ended without a result".to_owned());
    Ok(answered.await.map_err(ended)??.with_port(port).collect())
}

fn thread() -> std::io::Result<&'static Background> {
    static THREAD: OnceLock<Background> = OnceLock::new();
    if let Some(thread) = THREAD.get() {
        return Ok(thread);
    }
    let started = Background::start("names")?;
    let thread = THREAD.get_or_init(|| started);
    let _runtime = thread.enter();
    // A thread started by a shard inherits the shard's affinity to one core. Give it the main
    // thread's cores instead.
    task::spawn(async {
        if let Ok(cores) = sched_getaffinity(Pid::this()) {
            let _ = sched_setaffinity(Pid::from_raw(0), &cores);
        }
    });
    Ok(thread)
}

async fn find(host: &str, previous_name: Option<&str>) -> Result<HostAddresses, LookupError> {
    // Only the C library reads addresses such as `fe80::1%eth0` and `127.1`.
    if host.contains('%')
        || host
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.')
    {
        return ask_c_library(host).await.or(Err(LookupError::NoSuchHost));
    }
    let settings = Settings::current().map_err(LookupError::Failed)?;
    let mut listed = settings.hosts_file_addresses(host);
    if listed.is_empty() && host.trim_end_matches('.').eq_ignore_ascii_case("localhost") {
        listed.push((Ipv4Addr::LOCALHOST, 0).into());
        listed.push((Ipv6Addr::LOCALHOST, 0).into());
    }
    if let Some(found) = without_ttl(listed) {
        return Ok(found);
    }
    if settings.servers.count() == 0 {
        return ask_c_library(host).await;
    }
    let search = Search {
        tiers: &TIERS,
        servers: &settings.servers,
        candidates: &candidates(&settings.config, host),
        previous_name,
        asks_for_ipv6: !settings.config.no_aaaa,
    };
    match settings.has_other_sources && previous_name.is_none() {
        true => from_either(search.run(), ask_c_library(host)).await,
        false => search.run().await,
    }
}

/// Asks DNS, and the C library too if DNS is silent or does not supply the name.
async fn from_either(
    dns: impl Future<Output = Result<HostAddresses, LookupError>>,
    c_library: impl Future<Output = Result<HostAddresses, LookupError>>,
) -> Result<HostAddresses, LookupError> {
    let mut dns = pin!(dns);
    let mut c_library = pin!(c_library);
    let (of_dns, of_c_library) = match timeout(DNS_HEAD_START, &mut dns).await {
        Ok(result) => (result, None),
        Err(_) => tokio::select! {
            biased;
            result = &mut dns => (result, None),
            result = &mut c_library => match result {
                Ok(found) => return Ok(found),
                failed => (dns.await, Some(failed)),
            },
        },
    };
    let Err(of_dns) = of_dns else {
        return of_dns;
    };
    let late = || format!("no answer from the C library within {C_LIBRARY_TIMEOUT:?}");
    let of_c_library = match of_c_library {
        Some(result) => result,
        None => timeout(C_LIBRARY_TIMEOUT, c_library)
            .await
            .unwrap_or_else(|_| Err(LookupError::Failed(late()))),
    };
    // The name does not exist only if both say so.
    of_c_library.map_err(|error| match of_dns {
        LookupError::NoSuchHost => error,
        failed => failed,
    })
}

async fn ask_c_library(host: &str) -> Result<HostAddresses, LookupError> {
    let permit = C_LIBRARY_CALLS.acquire().await;
    let host = host.to_owned();
    let found = task::blocking(move || {
        let _permit = permit;
        (host, 0).to_socket_addrs()
    });
    match found.await {
        Ok(Ok(addresses)) => without_ttl(addresses.collect()).ok_or(LookupError::NoSuchHost),
        Ok(Err(cause)) => Err(c_library_error(cause.to_string())),
        Err(cause) => Err(LookupError::Failed(cause.to_string())),
    }
}

/// Classifies an error of `getaddrinfo`, of which the standard library passes on only the text.
fn c_library_error(text: String) -> LookupError {
    // `EAI_NONAME` and `EAI_NODATA`, in glibc and in musl.
    let denials = [
        "Name or service not known",
        "No address associated with hostname",
        "Name does not resolve",
        "Name has no usable address",
    ];
    match denials.iter().any(|denial| text.ends_with(denial)) {
        true => LookupError::NoSuchHost,
        false => LookupError::Failed(text),
    }
}

/// The result for a source that has no TTL, unless `addresses` is empty.
fn without_ttl(addresses: Vec<SocketAddr>) -> Option<HostAddresses> {
    (!addresses.is_empty()).then_some(HostAddresses {
        addresses,
        ttl: CHECK_INTERVAL,
        full_name: None,
        unanswered: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use LookupError::{Failed, NoSuchHost};
    use std::future::{pending, ready};

    #[tokio::test]
    async fn addresses_in_other_notations_and_localhost_need_no_dns() {
        for (host, expected) in [
            ("::1", "[::1]:9"),
            ("127.1", "127.0.0.1:9"),
            ("fe80::1%lo", "[fe80::1%1]:9"),
            ("LocalHost.", "127.0.0.1:9"),
        ] {
            assert_eq!(addresses(host, 9).await.unwrap()[0].to_string(), expected);
        }
    }

    #[tokio::test]
    async fn the_c_library_is_asked_while_dns_is_silent() {
        let found = from_either(pending(), ask_c_library("127.1"));
        let found = timeout(Duration::from_secs(60), found).await.unwrap();
        assert_eq!(found.unwrap().addresses[0].to_string(), "127.0.0.1:0");
    }

    #[tokio::test]
    async fn a_name_is_gone_only_if_dns_and_the_c_library_deny_it() {
        let denied = || ready(Err(NoSuchHost));
        let failed = || ready(Err(Failed("x".into())));
        assert_eq!(from_either(denied(), denied()).await, Err(NoSuchHost));
        assert_eq!(from_either(failed(), denied()).await, failed().await);
        assert_eq!(from_either(denied(), failed()).await, failed().await);
        let late = from_either(denied(), pending()).await;
        assert!(matches!(late, Err(Failed(_))), "{late:?}");
    }

    #[tokio::test]
    async fn a_denial_by_the_c_library_differs_from_its_failure() {
        // An address with an unknown zone is denied without a query.
        assert_eq!(ask_c_library("fe80::1%no-such-zone").await, Err(NoSuchHost));
        let again = "Temporary failure in name resolution";
        assert_eq!(c_library_error(again.into()), Failed(again.into()));
    }
}
