//! Reports this node's backlog to its backlog monitors, and acts as a monitor for other nodes.
//!
//! A *backlog monitor* is a peer that remembers how many unsent samples a node has, so that they
//! can be shown or counted as lost if that node dies. A backlog is *stranded* while its node is
//! down. See [`ringscrape_cluster::fitness::backlog_monitor`].

use crate::control::clustering::custodian::Custodian;
use crate::control::clustering::gossip::GossipPeers;
use crate::control::clustering::losses::LossTracker;
use crate::control::clustering::requests::{self, Request};
use crate::control::clustering::runs::RunFile;
use crate::control::endpoints::wal_sender::WalStats;
use crate::control::shards::{Shards, collect};
use crate::task;
use futures_util::future::join_all;
use ringscrape_api::cluster::peers::AskError;
use ringscrape_cluster::fitness::backlog_monitor::{Backlog, BacklogMonitor, NodeStatus};
use ringscrape_custody::StopNotice;
use ringscrape_metrics::endpoints::{books_by_identity, by_endpoint};
use ringscrape_runtime::clock;
use ringscrape_shard::internal::Message;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tracing::error;

const MONITORS: usize = 2;
/// The most peers that are asked to become a monitor. Peers of older releases refuse.
const CANDIDATES_MAX: usize = 6;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const PASS_ON_TIMEOUT: Duration = Duration::from_secs(3);
/// A node with a backlog reports it at shorter intervals than this.
const REPORT_INTERVAL_MS_MAX: u64 = 7_000;
/// Unsent samples count as a backlog from this lag on, or as soon as a request has failed. Other
/// samples are about to be sent.
const BACKLOG_LAG_MS: u64 = 10_000;
/// How long a report may be in transit. A stop notice that arrived up to this long before a report
/// may therefore be the newer of the two.
const TRANSIT_MS_MAX: u64 = 3_000;

/// Sends this node's backlog reports, and receives those of its peers.
#[derive(Clone)]
pub(in crate::control) struct BacklogReports(Arc<Shared>);

struct Shared {
    peers: Arc<GossipPeers>,
    runs: RunFile,
    losses: LossTracker,
    monitor: Mutex<BacklogMonitor>,
    /// The peers that hold this node's latest report. The lock is held during a round of reports.
    own_monitors: Arc<tokio::sync::Mutex<Vec<String>>>,
}

impl BacklogReports {
    pub(super) fn new(peers: Arc<GossipPeers>, runs: RunFile, losses: LossTracker) -> Self {
        let mut monitor = BacklogMonitor::default();
        for backlog in runs.with(|run, _| run.previous_stranded_backlogs()) {
            monitor.record(backlog, clock::monotonic_ms());
        }
        Self(Arc::new(Shared {
            peers,
            runs,
            losses,
            monitor: Mutex::new(monitor),
            own_monitors: Arc::default(),
        }))
    }

    /// Records a peer's report, if the request has one, and returns the random id of this node's
    /// disk.
    pub(in crate::control) fn receive_report(&self, backlog: Option<Backlog>) -> u64 {
        if let Some(backlog) = backlog {
            self.0.monitor().record(backlog, clock::monotonic_ms());
        }
        self.0.runs.disk_id()
    }

    /// Starts a round, unless one is running: reports this node's backlog, if it has any, and
    /// checks on peers whose reports are overdue.
    pub(super) fn start_round(&self, shards: &Shards, adopted: WalStats, custodian: &Custodian) {
        let Ok(mut monitors) = self.0.own_monitors.clone().try_lock_owned() else {
            return;
        };
        let this = self.0.clone();
        let custodian = custodian.clone();
        let stats = collect(shards.ask_unordered(Message::Metrics));
        task::spawn(async move {
            let Some(stats) = stats.await else {
                return;
            };
            let (shards, queues) = adopted.merge_with_own(stats);
            let books = books_by_identity(&queues);
            let mut samples = 0;
            for (name, parts) in by_endpoint(&shards) {
                let has_failed = parts
                    .latest(|part| &part.answer)
                    .is_some_and(|last| last.status / 100 != 2);
                if has_failed || parts.lag_ms() >= BACKLOG_LAG_MS {
                    samples += books.get(name).map_or(0, |book| book.0.pending);
                }
            }
            let backlog = Backlog {
                node: this.peers.node_name.to_string(),
                disk: this.runs.disk_id(),
                samples,
                before: Vec::new(),
            };
            *monitors = this
                .send_report(&backlog, std::mem::take(&mut *monitors))
                .await;
            this.check_overdue_nodes(&custodian, samples > 0).await;
        });
    }

    /// Called when this node stops. Passes the reports of stranded backlogs to new monitors, and
    /// saves those that no peer takes for this node's next run.
    pub(in crate::control) async fn transfer_reports(&self, custodian: &Custodian) {
        let mut left = self.0.stranded_reports(custodian).await;
        let passing = async {
            for backlog in left.clone() {
                let monitors = self.0.send_report(&backlog, Vec::new()).await;
                if !monitors.is_empty() {
                    left.retain(|other_backlog| *other_backlog != backlog);
                    self.0.withdraw_report(backlog, &monitors).await;
                }
            }
        };
        let _ = tokio::time::timeout(PASS_ON_TIMEOUT, passing).await;
        self.0.runs.with(|run, _| run.set_stranded_backlogs(left));
    }
}

impl Shared {
    fn monitor(&self) -> MutexGuard<'_, BacklogMonitor> {
        self.monitor.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn ask(&self, node: &str, backlog: Option<Backlog>) -> Result<u64, AskError> {
        let request = Request::Backlog(backlog);
        requests::ask(&*self.peers, node, &request, &[], RESPONSE_TIMEOUT).await
    }

    async fn active_peers(&self) -> Vec<String> {
        let active = self
            .peers
            .running_peers()
            .await
            .into_iter()
            .filter(|(_, is_active)| *is_active);
        active.map(|(name, _)| name.to_string()).collect()
    }

    /// Sends a backlog report to up to `MONITORS` peers, and returns the peers that now
    /// monitor it. `candidates` are the previous monitors, which are preferred as long as they
    /// respond.
    async fn send_report(&self, backlog: &Backlog, mut candidates: Vec<String>) -> Vec<String> {
        let mut next = backlog.clone();
        let is_behind = backlog.samples > 0;
        next.before.clear();
        if is_behind {
            let mut new = self.active_peers().await;
            new.retain(|name| !candidates.contains(name) && *name != backlog.node);
            candidates.extend(new);
        }
        for candidate in candidates.into_iter().take(CANDIDATES_MAX) {
            if next.before.len() < MONITORS
                && self.ask(&candidate, Some(next.clone())).await.is_ok()
                && is_behind
            {
                next.before.push(candidate);
            }
        }
        next.before
    }

    /// Makes all peers except `monitors` drop a report, so that its samples are counted only once.
    async fn withdraw_report(&self, mut backlog: Backlog, monitors: &[String]) {
        let mut others = self.active_peers().await;
        others.retain(|name| !monitors.contains(name));
        backlog.samples = 0;
        self.peers
            .notify(&others, &Request::Backlog(Some(backlog)))
            .await;
    }

    /// The reports of nodes that are down or have stopped reporting for that disk, unless the node
    /// has announced that no samples stay on its disk.
    async fn stranded_reports(&self, custodian: &Custodian) -> Vec<Backlog> {
        let mut all = Vec::from_iter(self.monitor().reports(clock::monotonic_ms()));
        all.retain(|(backlog, age_ms)| !is_backlog_resolved(custodian, &backlog.node, *age_ms));
        if !all.is_empty() {
            let running = self.peers.running_peers().await;
            let is_down = |node: &str| running.iter().all(|(name, _)| **name != *node);
            all.retain(|(backlog, age_ms)| {
                *age_ms > REPORT_INTERVAL_MS_MAX || is_down(&backlog.node)
            });
        }
        all.into_iter().map(|(backlog, _)| backlog).collect()
    }

    /// Publishes the backlogs of nodes that are down, if this node is the first of their monitors
    /// that still runs.
    async fn publish_stranded(&self, custodian: &Custodian) {
        let mut all = self.stranded_reports(custodian).await;
        if !all.is_empty() {
            for (name, is_active) in self.peers.running_peers().await {
                let name = name.to_string();
                all.retain(|backlog| {
                    backlog.node != name && !(is_active && backlog.before.contains(&name))
                });
            }
        }
        self.losses.set_stranded(
            all.into_iter()
                .map(|backlog| (backlog.node, backlog.samples))
                .collect(),
        );
    }

    /// Whether this node or one of `nodes` has the disk with this id. A disk may come back under
    /// another node name.
    async fn is_disk_in_use(&self, disk: u64, nodes: &[String]) -> bool {
        let some = nodes.iter().take(CANDIDATES_MAX);
        let disks = join_all(Vec::from_iter(some.map(|node| self.ask(node, None)))).await;
        disk == self.runs.disk_id() || disks.iter().flatten().any(|peer_disk| *peer_disk == disk)
    }

    /// Finds out what has become of the nodes whose reports are overdue, and counts the backlogs
    /// that are lost.
    async fn check_overdue_nodes(&self, custodian: &Custodian, is_behind: bool) {
        let overdue = self.monitor().overdue(clock::monotonic_ms());
        for (backlog, age_ms) in overdue {
            let node = &*backlog.node;
            let active = self.active_peers().await;
            let fate = match self.ask(node, None).await {
                _ if is_backlog_resolved(custodian, node, age_ms) => NodeStatus::Settled,
                Ok(disk) => NodeStatus::Runs(disk),
                Err(AskError::Unsupported(_)) => NodeStatus::Settled,
                Err(_) if self.is_disk_in_use(backlog.disk, &active).await => NodeStatus::Settled,
                // This node has a backlog too, which suggests an outage. No newer samples reach the
                // receiver then, so the silent node's samples can still be accepted.
                Err(_) if is_behind => continue,
                Err(_) => NodeStatus::Silent,
            };
            let is_running = |name: &str| active.iter().any(|peer| peer == name);
            let samples =
                self.monitor()
                    .conclude(&backlog, fate, is_running, clock::monotonic_ms());
            if samples > 0 {
                self.losses.count_abandoned(samples);
                error!(
                    node,
                    samples,
                    "a node has not come back with its unsent samples; if its disk is left, run \
                     `ringscrape wal send`"
                );
                self.withdraw_report(backlog, &[]).await;
            }
        }
        self.publish_stranded(custodian).await;
    }
}

fn is_backlog_resolved(custodian: &Custodian, node: &str, age_ms: u64) -> bool {
    let report_ms = clock::now_ms().saturating_sub_unsigned(age_ms);
    custodian.with(|custody, _| has_announced_no_backlog(custody.notices(), node, report_ms))
}

/// Whether the latest notice of `node` says that no unsent samples stay on its disk. Only notices
/// since its report, which arrived at `report_ms`, count.
fn has_announced_no_backlog<'a>(
    notices: impl DoubleEndedIterator<Item = &'a (i64, StopNotice)>,
    node: &str,
    report_ms: i64,
) -> bool {
    let since_ms = report_ms.saturating_sub_unsigned(TRANSIT_MS_MAX);
    let mut recent = notices.rev().filter(|(at_ms, _)| *at_ms >= since_ms);
    let last = recent.find_map(|(_, notice)| match notice {
        StopNotice::Moved { from, .. } => (from.node == node).then_some(true),
        StopNotice::Left { node: left } => (left == node).then_some(true),
        StopNotice::Stays { node: stays } => (stays == node).then_some(false),
    });
    last.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_that_a_notice_overtakes_is_settled() {
        let left = [(60_000, StopNotice::Left { node: "a".into() })];
        for (node, report_ms, expected) in [
            ("a", 59_000, true),
            ("a", 60_900, true),
            ("a", 70_000, false),
            ("b", 59_000, false),
        ] {
            assert_eq!(
                has_announced_no_backlog(left.iter(), node, report_ms),
                expected,
                "{report_ms}"
            );
        }
    }
}
