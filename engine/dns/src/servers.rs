//! Asks the name servers in their order, without waiting long for one that is silent.

use crate::query::{self, Answer, Options};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hickory_resolver::proto::rr::RecordType;
use ringscrape_runtime::task;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::time::sleep;

/// A server that answers no query at all for this long counts as silent, and the next is asked too.
/// A lost query is sent again within this time.
const SILENCE: Duration = Duration::from_millis(500);
/// How much longer the next server is left alone if this one answers other queries. The servers may
/// know different names, so their order counts.
const HEAD_START_OF_LIVE: Duration = Duration::from_millis(1_500);
/// The head start of a server that counts as silent.
const HEAD_START_OF_SILENT: Duration = Duration::from_millis(50);

/// The name servers, in the order of `/etc/resolv.conf`.
#[derive(Debug)]
pub(crate) struct Servers(Vec<Arc<Server>>);

#[derive(Debug)]
struct Server {
    address: SocketAddr,
    options: Options,
    /// Counts the queries that it has answered.
    answers: AtomicU64,
    is_silent: AtomicBool,
    is_being_probed: AtomicBool,
}

impl Servers {
    pub(crate) fn new(addresses: impl IntoIterator<Item = SocketAddr>, options: Options) -> Self {
        let server = |address| Server {
            address,
            options,
            answers: AtomicU64::new(0),
            is_silent: AtomicBool::new(false),
            is_being_probed: AtomicBool::new(false),
        };
        Self(addresses.into_iter().map(server).map(Arc::new).collect())
    }

    /// Returns the first answer. The next server is asked when one fails or its head start is over.
    pub(crate) async fn ask(&self, name: &str, kind: RecordType) -> Answer {
        let mut asked = FuturesUnordered::new();
        let mut causes = Vec::new();
        let mut left = self.0.iter();
        loop {
            let server = left.next();
            asked.extend(server.map(|server| server.ask(name, kind)));
            let head_start = async {
                match server.filter(|_| left.len() > 0) {
                    Some(server) => server.head_start(name, kind).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                answer = asked.next() => match answer {
                    Some(Ok(records)) => return Ok(records),
                    Some(Err(cause)) => causes.push(cause),
                    None if causes.is_empty() => return Err("no usable name server".to_owned()),
                    None => return Err(causes.join("; ")),
                },
                () = head_start => {}
            }
        }
    }
}

impl Server {
    async fn ask(&self, name: &str, kind: RecordType) -> Answer {
        let answer = query::ask(self.address, name, kind, self.options).await;
        if answer.is_ok() {
            self.answers.fetch_add(1, Relaxed);
            self.is_silent.store(false, Relaxed);
        }
        answer
    }

    /// Waits until the next server should be asked too.
    async fn head_start(self: &Arc<Self>, name: &str, kind: RecordType) {
        if self.is_silent.load(Relaxed) {
            self.probe(name, kind);
            return sleep(HEAD_START_OF_SILENT).await;
        }
        let answers = self.answers.load(Relaxed);
        sleep(SILENCE).await;
        if self.answers.load(Relaxed) == answers {
            self.is_silent.store(true, Relaxed);
        } else {
            sleep(HEAD_START_OF_LIVE).await;
        }
    }

    /// Keeps one query open that another server's answer does not cancel. Otherwise a distant
    /// server would count as silent for ever.
    fn probe(self: &Arc<Self>, name: &str, kind: RecordType) {
        if !self.is_being_probed.swap(true, Relaxed) {
            let (server, name) = (Arc::clone(self), name.to_owned());
            task::spawn(async move {
                let _ = server.ask(&name, kind).await;
                server.is_being_probed.store(false, Relaxed);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Reply, name_server, servers};

    #[tokio::test]
    async fn a_silent_server_is_passed_over_until_it_answers_again() {
        let is_back = Arc::new(AtomicBool::new(false));
        let seen = is_back.clone();
        let first = name_server(move |_, _| match seen.load(Relaxed) {
            true => Reply::NoSuchName,
            false => Reply::Silence,
        });
        let servers = servers(&[first, name_server(|_, _| Reply::NoRecords)]);
        let ask = || servers.ask("a.test.", RecordType::A);
        assert_eq!(ask().await, Ok(Some(Vec::new())));
        assert!(servers.0[0].is_silent.load(Relaxed));
        is_back.store(true, Relaxed);
        while ask().await != Ok(None) {}
        assert!(!servers.0[0].is_silent.load(Relaxed));
    }

    #[tokio::test]
    async fn a_failing_server_is_passed_over_and_all_causes_are_named() {
        let failing = name_server(|_, _| Reply::Failure);
        let second = name_server(|name, _| match name {
            "a.test." => Reply::NoSuchName,
            _ => Reply::Failure,
        });
        let servers = servers(&[failing, second]);
        assert_eq!(servers.ask("a.test.", RecordType::A).await, Ok(None));
        let error = servers.ask("b.test.", RecordType::A).await.unwrap_err();
        for server in [failing, second] {
            let cause = format!("{server}: Server Failure");
            assert!(error.contains(&cause), "{error}");
        }
    }
}
