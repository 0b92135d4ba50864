//! Tells this node's backlog to its witnesses, and acts as the witness of other nodes; see
//! [`ringscrape_cluster::fitness::witness`].

use crate::control::clustering::custodian::Custodian;
use crate::control::clustering::gossip::GossipPeers;
use crate::control::clustering::losses::Losses;
use crate::control::clustering::requests::{self, Request};
use crate::control::endpoints::log_sender::LogFigures;
use crate::control::shards::{Shards, collect};
use crate::task;
use ringscrape_api::cluster::peers::AskError;
use ringscrape_cluster::Now;
use ringscrape_cluster::fitness::witness::{Backlog, Fate, Witness};
use ringscrape_custody::{Custody, Notice};
use ringscrape_metrics::endpoints::{books_by_identity, by_identity};
use ringscrape_runtime::clock;
use ringscrape_shard::internal::Message;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tracing::error;

const WITNESSES: usize = 2;
/// The most peers that are asked to be one. Those of older releases refuse.
const CANDIDATES_MAX: usize = 6;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Younger samples are a backlog only if a request has failed. Otherwise they are about to be sent.
const BEHIND_MS: u64 = 10_000;
/// A report may arrive this long after its samples were counted, and so after a later notice.
const UNDER_WAY_MS: u64 = 3_000;

/// Both sides of the reports of backlogs.
#[derive(Clone)]
pub(in crate::control) struct Backlogs(Arc<Shared>);

struct Shared {
    peers: Arc<GossipPeers>,
    disk: u64,
    losses: Losses,
    witness: Mutex<Witness>,
    /// The peers that have this node's report. It is locked during a round.
    told: Arc<tokio::sync::Mutex<Vec<String>>>,
}

impl Backlogs {
    pub(super) fn new(peers: Arc<GossipPeers>, disk: u64, losses: Losses) -> Self {
        Self(Arc::new(Shared {
            peers,
            disk,
            losses,
            witness: Mutex::default(),
            told: Arc::default(),
        }))
    }

    /// Takes a peer's report, if there is one, and returns the number of this node's disk.
    pub(in crate::control) fn hear(&self, backlog: Option<Backlog>) -> u64 {
        if let Some(backlog) = backlog {
            self.0.witness().hear(backlog, clock::monotonic_ms());
        }
        self.0.disk
    }

    /// Starts a round, unless one is running. A node that keeps up sends nothing.
    pub(super) fn start_round(&self, shards: &Shards, adopted: LogFigures, custodian: &Custodian) {
        let Ok(mut told) = self.0.told.clone().try_lock_owned() else {
            return;
        };
        let (this, custodian) = (self.0.clone(), custodian.clone());
        let figures = collect(shards.ask_aside(Message::Metrics));
        task::spawn(async move {
            let Some(figures) = figures.await else {
                return;
            };
            let (shards, queues) = adopted.and(figures);
            let (books, mut samples) = (books_by_identity(&queues), 0);
            for (name, parts) in by_identity(&shards) {
                let has_failed = parts
                    .latest(|part| &part.answer)
                    .is_some_and(|last| last.status / 100 != 2);
                if has_failed || parts.lag_ms() >= BEHIND_MS {
                    samples += books.get(name).map_or(0, |own| own.0.pending);
                }
            }
            this.report(samples, &mut told).await;
            this.inquire(&custodian).await;
        });
    }
}

impl Shared {
    fn witness(&self) -> MutexGuard<'_, Witness> {
        self.witness.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn ask(&self, node: &str, backlog: Option<Backlog>) -> Result<u64, AskError> {
        let request = (&Request::Backlog(backlog), &[][..]);
        requests::ask(&*self.peers, node, request, ANSWER_TIMEOUT).await
    }

    /// Tells the witnesses of `samples`. They stay the same for as long as they answer.
    async fn report(&self, samples: u64, told: &mut Vec<String>) {
        let mut candidates = std::mem::take(told);
        if samples > 0 {
            let running = self.peers.running().await;
            let active = running.iter().filter(|(_, is_active)| *is_active);
            let mut new = Vec::from_iter(active.map(|(name, _)| name.to_string()));
            new.retain(|name| !candidates.contains(name));
            candidates.extend(new);
        }
        for candidate in candidates.into_iter().take(CANDIDATES_MAX) {
            let backlog = Backlog {
                node: self.peers.me.to_string(),
                disk: self.disk,
                samples,
                before: told.clone(),
            };
            if told.len() < WITNESSES
                && self.ask(&candidate, Some(backlog)).await.is_ok()
                && samples > 0
            {
                told.push(candidate);
            }
        }
    }

    /// Finds out what has become of the nodes whose reports have ceased.
    async fn inquire(&self, custodian: &Custodian) {
        let overdue = self.witness().overdue(clock::monotonic_ms());
        for (backlog, age_ms) in overdue {
            let node = &*backlog.node;
            let is_settled = |custody: &mut Custody, now: Now| {
                has_settled(
                    custody.notices(),
                    node,
                    now.unix_ms.saturating_sub_unsigned(age_ms),
                )
            };
            let fate = match self.ask(node, None).await {
                _ if custodian.with(is_settled) => Fate::Settled,
                Ok(disk) => Fate::Runs(disk),
                Err(AskError::Unsupported(_)) => Fate::Settled,
                Err(_) => Fate::Silent,
            };
            let running = self.peers.running().await;
            let is_running = |name: &str| {
                running
                    .iter()
                    .any(|(one, is_active)| **one == *name && *is_active)
            };
            let samples =
                (self.witness()).conclude((&backlog, fate), is_running, clock::monotonic_ms());
            if samples > 0 {
                self.losses.count_abandoned(samples);
                error!(
                    node,
                    samples,
                    "a node has not come back with its unsent samples; if its disk is left, run \
                     `ringscrape wal send`"
                );
            }
        }
    }
}

/// Whether the last thing that `node` has said since the report that arrived at `heard_ms` is that
/// nothing stays on its disk.
fn has_settled<'a>(
    notices: impl DoubleEndedIterator<Item = &'a (i64, Notice)>,
    node: &str,
    heard_ms: i64,
) -> bool {
    let since_ms = heard_ms.saturating_sub_unsigned(UNDER_WAY_MS);
    let mut recent = notices.rev().filter(|(at_ms, _)| *at_ms >= since_ms);
    let last = recent.find_map(|(_, notice)| match notice {
        Notice::Moved { from, .. } => (from.node == node).then_some(true),
        Notice::Left { node: left } => (left == node).then_some(true),
        Notice::Stays { node: stays } => (stays == node).then_some(false),
    });
    last.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_that_a_notice_overtakes_is_settled() {
        let left = [(60_000, Notice::Left { node: "a".into() })];
        for (node, heard_ms, expected) in [
            ("a", 59_000, true),
            ("a", 60_900, true),
            ("a", 70_000, false),
            ("b", 59_000, false),
        ] {
            assert_eq!(
                has_settled(left.iter(), node, heard_ms),
                expected,
                "{heard_ms}"
            );
        }
    }
}
