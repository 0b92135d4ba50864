//! Continues the series of targets that come to this node: by a handover, after a crash, or by
//! replacing a target with the same labels. Marks as stale the series that no node continues.

use super::gossip::GossipPeers;
use super::handover::{self, by_shard};
use super::predecessors::{Cause, Predecessors};
use super::requests::{self, Request};
use crate::control::jobs::{Change, Jobs};
use crate::control::shards::Shards;
use crate::labels::Labels;
use crate::task;
use ahash::AHashSet;
use ringscrape_cluster::{Timeline, View};
use ringscrape_runtime::clock;
use ringscrape_wal::definition::{Route, Target};
use ringscrape_wal::scrape::Scrape;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::debug;

/// How long a handed-over target may be unknown here before its series are marked stale. A handover
/// can arrive early, by at most the time between agreeing on a change and its taking effect.
const UNCLAIMED_AFTER: Duration = Duration::from_secs(4);
/// With more jobs than this, searching all of them for each handed-over target would take too long.
const JOBS_SEARCHED_MAX: usize = 100;
const ASSIGNED_KEPT_FOR: Duration = Duration::from_secs(1);
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the series of targets that move to this node continuous and in order.
pub(super) struct Arrivals {
    peers: Arc<GossipPeers>,
    predecessors: Predecessors,
    /// The last scrapes of handed-over targets that no job here has, and when to mark their series
    /// stale.
    unclaimed: VecDeque<(Instant, Vec<Arc<Scrape>>)>,
    /// The cached keys of the targets assigned to this node, and when they were collected.
    assigned: Option<(Instant, AHashSet<u64>)>,
}

impl Arrivals {
    pub(super) fn new(peers: Arc<GossipPeers>, predecessors: Predecessors) -> Self {
        Self {
            peers,
            predecessors,
            unclaimed: VecDeque::new(),
            assigned: None,
        }
    }

    /// Holds back the samples of the targets in handover `id`, and passes their last scrapes to the
    /// shards.
    pub(super) async fn take(&self, from: &str, id: u64, scrapes: &[Arc<Scrape>], shards: &Shards) {
        let keys = scrapes.iter().map(|scrape| scrape.target.key);
        let targets = by_shard(keys, shards.len());
        (self.predecessors.follow(from, id, targets, Cause::Handover)).await;
        for (shard, message) in handover::messages(scrapes, shards.len()) {
            shards.send(shard, message).await;
        }
    }

    /// Finds the handed-over targets that no job on this node has. If another target has the same
    /// labels, forwards the series to the node that owns that target according to `view`. Otherwise
    /// the series are marked stale soon.
    pub(super) fn redirect(
        &mut self,
        (from, id): (&str, u64),
        mut scrapes: Vec<Arc<Scrape>>,
        jobs: &Jobs,
        view: &View,
    ) {
        if jobs.count() > JOBS_SEARCHED_MAX {
            let assigned = self.assigned(jobs);
            scrapes.retain(|scrape| !assigned.contains(&scrape.target.key));
        }
        scrapes.retain(|scrape| !jobs.has_target(scrape.target.key, job_label(scrape)));
        let mut forwarded = BTreeMap::<&str, Vec<Arc<Scrape>>>::new();
        scrapes.retain(|scrape| {
            let labels = Labels::from_pairs(scrape.target.labels.iter().cloned());
            let Some(successor) = jobs.with_labels(&labels) else {
                return true;
            };
            if let Some(owner) = view.owner_of(successor.job, &successor.spot) {
                forwarded.entry(owner).or_default().push(Arc::new(Scrape {
                    target: Target::new(successor.key.0, scrape.target.labels.clone()),
                    ..Scrape::clone(scrape)
                }));
            }
            false
        });
        for (owner, scrapes) in forwarded {
            let (peers, owner, from) = (self.peers.clone(), owner.to_owned(), from.to_owned());
            task::spawn(async move {
                let bytes = ringscrape_wal::handover::encode(&scrapes);
                let message = (&Request::Forward { from, id }, &bytes[..]);
                let sent = requests::ask::<()>(&*peers, &owner, message, FORWARD_TIMEOUT).await;
                if let Err(error) = sent {
                    debug!(node = owner, %error, "cannot forward the series of replaced targets");
                }
            });
        }
        if !scrapes.is_empty() {
            (self.unclaimed).push_back((Instant::now() + UNCLAIMED_AFTER, scrapes));
        }
    }

    /// The keys of the targets assigned to this node. The set is cached, so it may be slightly out
    /// of date.
    fn assigned(&mut self, jobs: &Jobs) -> &AHashSet<u64> {
        self.assigned
            .take_if(|(at, _)| at.elapsed() > ASSIGNED_KEPT_FOR);
        let fresh = || (Instant::now(), jobs.assigned_keys().collect());
        &self.assigned.get_or_insert_with(fresh).1
    }

    /// When to next mark as stale the series of handed-over targets that no job on this node has.
    pub(super) fn due(&self) -> Option<Instant> {
        self.unclaimed.front().map(|(due, _)| *due)
    }

    /// Marks as stale the series of handed-over targets that no job on this node has by `now`. A
    /// handover from an older release does not say which endpoints get the series, so they are
    /// marked only if all jobs here send to the same endpoints.
    pub(super) fn end_unclaimed(&mut self, now: Instant, jobs: &Jobs, shards: &Shards) {
        while let Some((_, scrapes)) = self.unclaimed.pop_front_if(|(due, _)| *due <= now) {
            let only_route = jobs.only_route();
            let routed = |scrape: Arc<Scrape>| match scrape.route.endpoints.is_empty() {
                true => only_route.clone().map(|route| rerouted(&scrape, route)),
                false => Some(scrape),
            };
            let is_unclaimed = |scrape: &Arc<Scrape>| !jobs.is_in_use(scrape.target.key);
            let ended = Vec::from_iter(scrapes.into_iter().filter(is_unclaimed).filter_map(routed));
            if !ended.is_empty() {
                let targets = ended.len();
                debug!(
                    targets,
                    "handed-over targets no longer exist; marking their series stale"
                );
                shards.end_series(ended);
            }
        }
    }

    /// Holds back the samples of the targets that `changes` takes over from crashed nodes, in case
    /// those nodes return with a backlog. `before` is the ownership before the crash was known.
    /// Call it before assigning the targets.
    pub(super) async fn hold_orphans(
        &self,
        changes: &[Change],
        before: &Timeline,
        shards: &Shards,
    ) {
        let view = before.view_at(clock::now_ms());
        let mut by_owner = BTreeMap::<&str, Vec<u64>>::new();
        let added = changes.iter().flatten().flat_map(|(_, added)| added);
        for target in added
            .filter(|one| one.slots.after_crash)
            .map(|one| &one.target)
        {
            let owner = view.owner_of(target.job, &target.spot);
            if let Some(owner) = owner.filter(|owner| **owner != *self.peers.me) {
                by_owner.entry(owner).or_default().push(target.key.0);
            }
        }
        for (owner, keys) in by_owner {
            // Make up a handover id. The crashed node has recorded no log position under it, so if
            // the node returns and is asked, it answers with the current end of its logs.
            let id = keys[0] ^ clock::now_us();
            let targets = by_shard(keys, shards.len());
            (self.predecessors.follow(owner, id, targets, Cause::Crash)).await;
        }
    }
}

/// The value of a target's `job` label, which is usually the name of its job.
fn job_label(scrape: &Scrape) -> &str {
    let mut labels = scrape.target.labels.iter();
    let found = labels.find(|(name, _)| &**name == "job");
    found.map_or("", |(_, value)| value)
}

fn rerouted(scrape: &Scrape, route: Arc<Route>) -> Arc<Scrape> {
    Arc::new(Scrape {
        route,
        ..scrape.clone()
    })
}
