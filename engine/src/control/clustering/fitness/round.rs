//! Collects the data for one health check of this node from the shards and the peers.

use crate::control::clustering::gossip::GossipPeers;
use crate::control::clustering::requests::{self, Request};
use futures_util::future::join_all;
use ringscrape_api::cluster::peers::{Answer, Question, ask};
use ringscrape_cluster::fitness::{Asking, Report, TargetHealth};
use ringscrape_shard::internal::Condition;
use std::sync::Arc;
use std::time::Duration;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of one check.
pub(in crate::control) struct Round {
    /// Each shard's health counters; `None` if a shard did not answer.
    pub(super) conditions: Option<Vec<Condition>>,
    pub(super) asked: Asking,
    pub(super) peers: Vec<(Arc<str>, Option<Report>)>,
    /// The health of this node's targets, if it was asked for and all shards answered.
    pub(super) own_targets: Option<Vec<TargetHealth>>,
    /// The health on the peers of targets that this node has given up.
    pub(super) moved_targets: Vec<TargetHealth>,
}

/// Asks the peers that scrape how these targets fare there. Older releases know this question too.
pub(super) async fn ask_about_targets(
    peers: &GossipPeers,
    reports: &[(Arc<str>, Option<Report>)],
    keys: Vec<u64>,
) -> Vec<TargetHealth> {
    if keys.is_empty() {
        return Vec::new();
    }
    let (question, mut asked, mut all) = (Question::Health(keys), Vec::new(), Vec::new());
    for (name, report) in reports {
        if report.as_ref().is_some_and(|one| one.is_scraping) {
            asked.push(ask(peers, name, &question, ANSWER_TIMEOUT));
        }
    }
    for answer in join_all(asked).await {
        if let Ok(Answer::Health { found, .. }) = answer {
            let is_up = |word: &str| matches!(word, "up" | "down").then_some(word == "up");
            all.extend(found.iter().map(|(key, one)| (*key, is_up(&one.health))));
        }
    }
    all
}

/// Asks up to `count` peers, chosen at random, for their reports.
pub(super) async fn ask_peers(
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
        let asked = requests::ask::<Report>(peers, &name, (request, &[]), ANSWER_TIMEOUT);
        let report = asked.await.ok().map(|report| report.with_jobs_of(own));
        // Leave out an inactive node that does not answer: it has probably stopped.
        (is_active || report.is_some()).then_some((name, report))
    };
    let asked = peers.running().await.into_iter().take(count).map(ask);
    join_all(asked).await.into_iter().flatten().collect()
}
