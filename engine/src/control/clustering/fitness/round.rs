//! Collects the data for one health check of this node from the shards and the peers.

use crate::control::clustering::gossip::GossipPeers;
use crate::control::clustering::requests::{self, Request};
use futures_util::future::join_all;
use ringscrape_api::cluster::peers::{Answer, Question, ask};
use ringscrape_cluster::fitness::{CheckScope, Report, TargetHealth};
use ringscrape_shard::internal::Condition;
use std::sync::Arc;
use std::time::Duration;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The data collected for one health check.
pub(in crate::control) struct HealthCheckResult {
    /// Each shard's health counters; `None` if a shard did not respond.
    pub(super) shard_health: Option<Vec<Condition>>,
    pub(super) scope: CheckScope,
    pub(super) peer_reports: Vec<(Arc<str>, Option<Report>)>,
    /// The health of this node's targets, if it was requested and all shards responded.
    pub(super) own_targets: Option<Vec<TargetHealth>>,
    /// The health of the targets that this node has given up, as seen by the peers that now scrape
    /// them.
    pub(super) moved_targets: Vec<TargetHealth>,
}

/// Asks the peers that are scraping whether the targets with these `keys` are up. Older releases
/// support this request too.
pub(super) async fn fetch_target_health(
    peers: &GossipPeers,
    reports: &[(Arc<str>, Option<Report>)],
    keys: Vec<u64>,
) -> Vec<TargetHealth> {
    if keys.is_empty() {
        return Vec::new();
    }
    let request = Question::Health(keys);
    let mut asked = Vec::new();
    let mut all = Vec::new();
    for (name, report) in reports {
        if report.as_ref().is_some_and(|report| report.is_scraping) {
            asked.push(ask(peers, name, &request, RESPONSE_TIMEOUT));
        }
    }
    for response in join_all(asked).await {
        if let Ok(Answer::Health { found, .. }) = response {
            let is_up = |word: &str| matches!(word, "up" | "down").then_some(word == "up");
            all.extend(found.iter().map(|(key, view)| (*key, is_up(&view.health))));
        }
    }
    all
}

/// Asks up to `count` peers, chosen at random, for their reports.
pub(super) async fn fetch_peer_reports(
    peers: &GossipPeers,
    count: usize,
    own: &Report,
) -> Vec<(Arc<str>, Option<Report>)> {
    if count == 0 {
        return Vec::new();
    }
    let digests = own.digests();
    let request = &Request::Report { digests };
    let ask = |(name, is_active): (Arc<str>, bool)| async move {
        let asked = requests::ask::<Report>(peers, &name, request, &[], RESPONSE_TIMEOUT);
        let report = asked.await.ok().map(|report| report.with_jobs_of(own));
        // Leave out an inactive node that does not respond: it has probably stopped.
        (is_active || report.is_some()).then_some((name, report))
    };
    let asked = peers.running_peers().await.into_iter().take(count).map(ask);
    join_all(asked).await.into_iter().flatten().collect()
}
