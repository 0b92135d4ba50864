//! Tells this node's backlog to its witnesses, and acts as the witness of other nodes; see
//! [`ringscrape_cluster::fitness::witness`].

use crate::control::clustering::custodian::Custodian;
use crate::control::clustering::gossip::GossipPeers;
use crate::control::clustering::losses::Losses;
use crate::control::clustering::requests::{self, Request};
use crate::control::clustering::runs::Runs;
use crate::control::endpoints::log_sender::LogFigures;
use crate::control::shards::{Shards, collect};
use crate::task;
use futures_util::future::join_all;
use ringscrape_api::cluster::peers::AskError;
use ringscrape_cluster::fitness::witness::{Backlog, Fate, Witness};
use ringscrape_custody::Notice;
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
const PASS_ON_TIMEOUT: Duration = Duration::from_secs(3);
/// A node that is behind reports more often than this.
const REPORT_MS_MAX: u64 = 7_000;
/// Younger samples are a backlog only if a request has failed. Otherwise they are about to be sent.
const BEHIND_MS: u64 = 10_000;
/// A report may arrive this long after its samples were counted, and so after a later notice.
const UNDER_WAY_MS: u64 = 3_000;

/// Both sides of the reports of backlogs.
#[derive(Clone)]
pub(in crate::control) struct Backlogs(Arc<Shared>);

struct Shared {
    peers: Arc<GossipPeers>,
    runs: Runs,
    losses: Losses,
    witness: Mutex<Witness>,
    /// The peers that have this node's report. It is locked during a round.
    told: Arc<tokio::sync::Mutex<Vec<String>>>,
}

impl Backlogs {
    pub(super) fn new(peers: Arc<GossipPeers>, runs: Runs, losses: Losses) -> Self {
        let mut witness = Witness::default();
        for backlog in runs.with(|run, _| run.stranded_before()) {
            witness.hear(backlog, clock::monotonic_ms());
        }
        Self(Arc::new(Shared {
            peers,
            runs,
            losses,
            witness: Mutex::new(witness),
            told: Arc::default(),
        }))
    }

    /// Takes a peer's report, if there is one, and returns the number of this node's disk.
    pub(in crate::control) fn hear(&self, backlog: Option<Backlog>) -> u64 {
        if let Some(backlog) = backlog {
            self.0.witness().hear(backlog, clock::monotonic_ms());
        }
        self.0.runs.disk()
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
            let backlog = Backlog {
                node: this.peers.me.to_string(),
                disk: this.runs.disk(),
                samples,
                before: Vec::new(),
            };
            *told = this.tell(&backlog, std::mem::take(&mut *told)).await;
            this.inquire(&custodian, samples > 0).await;
        });
    }

    /// Gives the reports that have ceased to new witnesses, or else to this node's next run.
    pub(in crate::control) async fn pass_on(&self, custodian: &Custodian) {
        let mut left = self.0.ceased(custodian).await;
        let passing = async {
            for backlog in left.clone() {
                let told = self.0.tell(&backlog, Vec::new()).await;
                if !told.is_empty() {
                    left.retain(|one| *one != backlog);
                    self.0.withdraw(backlog, &told).await;
                }
            }
        };
        let _ = tokio::time::timeout(PASS_ON_TIMEOUT, passing).await;
        self.0.runs.with(|run, _| run.leave_stranded(left));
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

    async fn active(&self) -> Vec<String> {
        let active = (self.peers.running().await.into_iter()).filter(|(_, is_active)| *is_active);
        active.map(|(name, _)| name.to_string()).collect()
    }

    /// Tells witnesses of a backlog, and returns them. The former ones stay as long as they answer.
    async fn tell(&self, backlog: &Backlog, mut candidates: Vec<String>) -> Vec<String> {
        let (mut next, is_behind) = (backlog.clone(), backlog.samples > 0);
        next.before.clear();
        if is_behind {
            let mut new = self.active().await;
            new.retain(|name| !candidates.contains(name) && *name != backlog.node);
            candidates.extend(new);
        }
        for candidate in candidates.into_iter().take(CANDIDATES_MAX) {
            if next.before.len() < WITNESSES
                && self.ask(&candidate, Some(next.clone())).await.is_ok()
                && is_behind
            {
                next.before.push(candidate);
            }
        }
        next.before
    }

    /// Has all peers but the `witnesses` drop a report, so that it is counted only once.
    async fn withdraw(&self, mut backlog: Backlog, witnesses: &[String]) {
        let mut others = self.active().await;
        others.retain(|name| !witnesses.contains(name));
        backlog.samples = 0;
        (self.peers.tell(&others, &Request::Backlog(Some(backlog)))).await;
    }

    /// The unsettled reports of nodes that are down, or have stopped reporting on that disk.
    async fn ceased(&self, custodian: &Custodian) -> Vec<Backlog> {
        let mut all = Vec::from_iter(self.witness().reports(clock::monotonic_ms()));
        all.retain(|(one, age_ms)| !is_settled(custodian, &one.node, *age_ms));
        if !all.is_empty() {
            let running = self.peers.running().await;
            let is_down = |node: &str| running.iter().all(|(name, _)| **name != *node);
            all.retain(|(one, age_ms)| *age_ms > REPORT_MS_MAX || is_down(&one.node));
        }
        all.into_iter().map(|(one, _)| one).collect()
    }

    /// Shows the backlogs of the nodes that are down, where this node is the first witness.
    async fn show_stranded(&self, custodian: &Custodian) {
        let mut all = self.ceased(custodian).await;
        if !all.is_empty() {
            for (name, is_active) in self.peers.running().await {
                let name = name.to_string();
                all.retain(|one| one.node != name && !(is_active && one.before.contains(&name)));
            }
        }
        (self.losses).set_stranded(all.into_iter().map(|it| (it.node, it.samples)).collect());
    }

    /// Whether one of these nodes has the disk, which may have come back under another name.
    async fn finds_disk(&self, disk: u64, nodes: &[String]) -> bool {
        let some = nodes.iter().take(CANDIDATES_MAX);
        let disks = join_all(Vec::from_iter(some.map(|node| self.ask(node, None)))).await;
        disk == self.runs.disk() || disks.iter().flatten().any(|it| *it == disk)
    }

    /// Finds out what has become of the nodes whose reports have ceased.
    async fn inquire(&self, custodian: &Custodian, is_behind: bool) {
        let overdue = self.witness().overdue(clock::monotonic_ms());
        for (backlog, age_ms) in overdue {
            let (node, active) = (&*backlog.node, self.active().await);
            let fate = match self.ask(node, None).await {
                _ if is_settled(custodian, node, age_ms) => Fate::Settled,
                Ok(disk) => Fate::Runs(disk),
                Err(AskError::Unsupported(_)) => Fate::Settled,
                Err(_) if self.finds_disk(backlog.disk, &active).await => Fate::Settled,
                // Nothing overtakes its samples during an outage, so they can still arrive.
                Err(_) if is_behind => continue,
                Err(_) => Fate::Silent,
            };
            let is_running = |name: &str| active.iter().any(|one| one == name);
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
                self.withdraw(backlog, &[]).await;
            }
        }
        self.show_stranded(custodian).await;
    }
}

fn is_settled(custodian: &Custodian, node: &str, age_ms: u64) -> bool {
    let heard_ms = clock::now_ms().saturating_sub_unsigned(age_ms);
    custodian.with(|custody, _| has_settled(custody.notices(), node, heard_ms))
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
