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
use tokio::time::{Instant, sleep, timeout};

/// A server that answers no query at all for this long counts as silent, and the next is asked too.
/// A lost query is sent again within this time.
const SILENCE_THRESHOLD: Duration = Duration::from_millis(500);
/// The additional delay before the next server is asked, if this server is answering other queries.
/// The servers may know different names, so their order matters.
const HEAD_START_OF_LIVE: Duration = Duration::from_millis(1_500);
/// The delay before the next server is asked, if this server counts as silent.
const HEAD_START_OF_SILENT: Duration = Duration::from_millis(50);
/// How long a negative answer waits for an earlier server that counts as dead.
const WAIT_FOR_DEAD_SERVER: Duration = Duration::from_millis(500);
/// How long a probe may take. A live server may never answer the name that a probe happens to have.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// What to do with a negative answer while an earlier server has not answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NegativeAnswerPolicy {
    Hold,
    Accept,
}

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
    /// Whether it has stayed silent while a negative answer waited for a whole timeout.
    is_dead: AtomicBool,
    is_being_probed: AtomicBool,
}

impl Servers {
    pub(crate) fn new(addresses: impl IntoIterator<Item = SocketAddr>, options: Options) -> Self {
        let server = |address| Server {
            address,
            options,
            answers: AtomicU64::new(0),
            is_silent: AtomicBool::new(false),
            is_dead: AtomicBool::new(false),
            is_being_probed: AtomicBool::new(false),
        };
        Self(addresses.into_iter().map(server).map(Arc::new).collect())
    }

    /// The number of servers, which is also the most sockets that a query holds.
    pub(crate) fn count(&self) -> u32 {
        self.0.len() as u32
    }

    /// Returns the first answer. The next server is asked when one fails or its head start is over.
    pub(crate) async fn ask(
        &self,
        name: &str,
        kind: RecordType,
        negative: NegativeAnswerPolicy,
    ) -> Answer {
        let began = Instant::now();
        let mut asked = FuturesUnordered::new();
        let mut causes = Vec::new();
        let mut has_failed = vec![false; self.0.len()];
        let mut left = self.0.iter().enumerate();
        let (mut from, mut records) = loop {
            let server = left.next();
            asked.extend(
                server.map(|(at, server)| async move { (at, server.ask(name, kind).await) }),
            );
            let head_start = async {
                match server.filter(|_| left.len() > 0) {
                    Some((_, server)) => server.head_start(name, kind).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                answer = asked.next() => match answer {
                    Some((at, Ok(records))) => break (at, records),
                    Some((at, Err(cause))) => {
                        has_failed[at] = true;
                        causes.push(cause);
                    }
                    None if causes.is_empty() => return Err("no usable name server".to_owned()),
                    None => return Err(causes.join("; ")),
                },
                () = head_start => {}
            }
        };
        // An earlier server may know more names, and the next search domain may have a different
        // host of the same name.
        let earlier = self.0[..from]
            .iter()
            .zip(&has_failed)
            .filter(|(_, failed)| !**failed);
        let earlier = Vec::from_iter(earlier.map(|(server, _)| server));
        let negative_answer_wait = earlier
            .iter()
            .map(|server| server.negative_answer_wait())
            .max();
        let earlier_answers = async {
            while negative == NegativeAnswerPolicy::Hold
                && !records
                    .iter()
                    .flatten()
                    .any(|record| record.record_type() == kind)
                && has_failed[..from].contains(&false)
                && let Some((at, answer)) = asked.next().await
            {
                match answer {
                    Ok(earlier) if at < from => {
                        from = at;
                        records = earlier;
                    }
                    Ok(_) => {}
                    Err(_) => has_failed[at] = true,
                }
            }
        };
        let _ = timeout(negative_answer_wait.unwrap_or_default(), earlier_answers).await;
        for server in earlier {
            if began.elapsed() >= server.options.timeout && server.is_silent.load(Relaxed) {
                server.is_dead.store(true, Relaxed);
            }
        }
        Ok(records)
    }
}

impl Server {
    async fn ask(&self, name: &str, kind: RecordType) -> Answer {
        let answer = query::ask(self.address, name, kind, self.options).await;
        if answer.is_ok() {
            self.answers.fetch_add(1, Relaxed);
            self.is_silent.store(false, Relaxed);
            self.is_dead.store(false, Relaxed);
        }
        answer
    }

    /// How long the negative answer of a later server waits for this one.
    fn negative_answer_wait(&self) -> Duration {
        match self.is_dead.load(Relaxed) {
            true => WAIT_FOR_DEAD_SERVER,
            false => self.options.timeout,
        }
    }

    /// Waits until the next server should be asked too.
    async fn head_start(self: &Arc<Self>, name: &str, kind: RecordType) {
        if self.is_silent.load(Relaxed) {
            self.probe(name, kind);
            return sleep(HEAD_START_OF_SILENT).await;
        }
        let answers = self.answers.load(Relaxed);
        sleep(SILENCE_THRESHOLD).await;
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
            let server = Arc::clone(self);
            let name = name.to_owned();
            task::spawn(async move {
                let _ = timeout(PROBE_TIMEOUT, server.ask(&name, kind)).await;
                server.is_being_probed.store(false, Relaxed);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Reply, name_server, servers, slow_name_server};
    use NegativeAnswerPolicy::Hold;

    #[tokio::test]
    async fn a_silent_server_is_passed_over_until_it_answers_again() {
        let is_back = Arc::new(AtomicBool::new(false));
        let seen = is_back.clone();
        let first = name_server(move |_, _| match seen.load(Relaxed) {
            true => Reply::NoSuchName,
            false => Reply::Silence,
        });
        let servers = servers(&[first, name_server(|_, _| Reply::NoRecords)]);
        let ask = || servers.ask("a.test.", RecordType::A, Hold);
        assert_eq!(ask().await, Ok(Some(Vec::new())));
        assert!(servers.0[0].is_silent.load(Relaxed));
        assert_eq!(servers.0[0].negative_answer_wait(), WAIT_FOR_DEAD_SERVER);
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
        assert_eq!(servers.ask("a.test.", RecordType::A, Hold).await, Ok(None));
        let error = servers
            .ask("b.test.", RecordType::A, Hold)
            .await
            .unwrap_err();
        for server in [failing, second] {
            let cause = format!("{server}: Server Failure");
            assert!(error.contains(&cause), "{error}");
        }
    }

    #[tokio::test]
    async fn a_negative_answer_waits_for_a_slower_earlier_server() {
        let delay = WAIT_FOR_DEAD_SERVER * 2;
        // On a busy machine the slower server can take longer than the answer is held.
        for _ in 0..20 {
            let first = slow_name_server(delay, |_, _| Reply::Address("192.0.2.1", 1));
            let servers = servers(&[first, name_server(|_, _| Reply::NoSuchName)]);
            servers.0[0].is_silent.store(true, Relaxed);
            servers.0[0].is_being_probed.store(true, Relaxed);
            if let Some(records) = servers.ask("a.test.", RecordType::A, Hold).await.unwrap() {
                return assert_eq!(records.len(), 1);
            }
        }
        panic!("the negative answer never waited");
    }

    #[tokio::test]
    async fn a_probe_without_an_answer_makes_way_for_the_next() {
        let servers = servers(&[name_server(|_, _| Reply::Silence)]);
        servers.0[0].probe("a.test.", RecordType::A);
        let ended = async {
            while servers.0[0].is_being_probed.load(Relaxed) {
                sleep(HEAD_START_OF_SILENT).await;
            }
        };
        timeout(Duration::from_secs(60), ended).await.unwrap();
    }

    #[tokio::test]
    async fn a_server_without_authority_or_recursion_is_passed_over() {
        let first = name_server(|_, _| Reply::Referral);
        let servers = servers(&[first, name_server(|_, _| Reply::Address("192.0.2.1", 1))]);
        let answer = servers.ask("a.test.", RecordType::A, Hold).await;
        assert_eq!(answer.unwrap().map(|records| records.len()), Some(1));
    }
}
