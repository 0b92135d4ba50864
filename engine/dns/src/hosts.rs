//! Looks up the addresses of host names for the whole process, on a thread of its own.
//!
//! The sources are `/etc/hosts`, then DNS, then the C library if it has others. Nothing is cached.

pub use crate::found::{Found, LookupError};

use crate::candidates::candidates;
use crate::lanes::Lanes;
use crate::search::Search;
use crate::settings::{CHECK_INTERVAL, Settings};
use crate::sockets::FILES_MAX;
use nix::sched::{sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use ringscrape_runtime::background::Background;
use ringscrape_runtime::task;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

/// How long a lookup may take if the caller has no limit of its own.
const LIMIT: Duration = Duration::from_secs(30);
/// How long the C library may take for a name that DNS did not supply.
const C_LIBRARY_LIMIT: Duration = Duration::from_secs(2);

static LANES: LazyLock<Lanes> = LazyLock::new(|| Lanes::new(*FILES_MAX));
/// Each call of the C library blocks a thread.
static C_LIBRARY_CALLS: Semaphore = Semaphore::const_new(8);

/// Starts a lookup that takes at most `limit`, and calls `done` with its result, usually on another
/// thread. `known_as` is [`Found::full_name`] of the previous result.
pub fn look_up(
    host: Arc<str>,
    known_as: Option<Arc<str>>,
    limit: Duration,
    done: Box<dyn FnOnce(Result<Found, LookupError>) + Send>,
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
        let found = timeout(limit, find(&host, known_as.as_deref())).await;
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
    look_up(host.into(), None, LIMIT, done);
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
    // A thread that a shard starts inherits the shard's one core. Give it those of the main thread.
    task::spawn(async {
        if let Ok(cores) = sched_getaffinity(Pid::this()) {
            let _ = sched_setaffinity(Pid::from_raw(0), &cores);
        }
    });
    Ok(thread)
}

async fn find(host: &str, known_as: Option<&str>) -> Result<Found, LookupError> {
    // Only the C library reads addresses such as `fe80::1%eth0` and `127.1`.
    if host.contains('%') || host.bytes().all(|one| one.is_ascii_digit() || one == b'.') {
        return ask_c_library(host).await.ok_or(LookupError::NoSuchHost);
    }
    let settings = Settings::current().map_err(LookupError::Failed)?;
    let mut listed = settings.listed(host);
    if listed.is_empty() && host.trim_end_matches('.').eq_ignore_ascii_case("localhost") {
        listed.push((Ipv4Addr::LOCALHOST, 0).into());
        listed.push((Ipv6Addr::LOCALHOST, 0).into());
    }
    if let Some(found) = without_ttl(listed) {
        return Ok(found);
    }
    let search = Search {
        servers: &settings.servers,
        candidates: &candidates(&settings.config, host),
        known_as,
        asks_for_ipv6: !settings.config.no_aaaa,
    };
    match LANES.run(|| search.run()).await {
        Err(error) if settings.has_other_sources && known_as.is_none() => {
            let found = timeout(C_LIBRARY_LIMIT, ask_c_library(host)).await;
            found.ok().flatten().ok_or(error)
        }
        result => result,
    }
}

async fn ask_c_library(host: &str) -> Option<Found> {
    let permit = C_LIBRARY_CALLS.acquire().await;
    let host = host.to_owned();
    let found = task::blocking(move || {
        let _permit = permit;
        (host, 0).to_socket_addrs()
    });
    without_ttl(found.await.ok()?.ok()?.collect())
}

/// The result for a source that has no TTL, unless `addresses` is empty.
fn without_ttl(addresses: Vec<SocketAddr>) -> Option<Found> {
    (!addresses.is_empty()).then_some(Found {
        addresses,
        ttl: CHECK_INTERVAL,
        full_name: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
