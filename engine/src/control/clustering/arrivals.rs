//! Continues the series of targets that come to this node: by a handover, or by replacing a target
//! with the same labels.

use super::custodian::{Custodian, Finishing};
use super::gossip::GossipPeers;
use super::handover;
use super::requests::{self, Request};
use super::unclaimed::{job_label, keys_and_jobs};
use crate::control::jobs::{Change, Jobs};
use crate::control::shards::Shards;
use crate::task;
use ahash::AHashSet;
use ringscrape_assignment::Ending;
use ringscrape_cluster::{Timeline, View};
use ringscrape_custody::{Assigned, Reply, Source};
use ringscrape_model::labels::Labels;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::Message;
use ringscrape_shard::internal::aggregating::passed_on;
use ringscrape_wal::definition::Target;
use ringscrape_wal::scrape::Scrape;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::debug;

/// With more jobs than this, searching all of them for each handed-over target would take too long.
const JOBS_SEARCHED_MAX: usize = 100;
const ASSIGNED_KEPT_FOR: Duration = Duration::from_secs(1);
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the series of targets that move to this node continuous and in order.
pub(super) struct Arrivals {
    peers: Arc<GossipPeers>,
    custodian: Custodian,
    /// The cached keys of the targets assigned to this node, and when they were collected.
    assigned: Option<(Instant, AHashSet<u64>)>,
}

impl Arrivals {
    pub(super) fn new(peers: Arc<GossipPeers>, custodian: Custodian) -> Self {
        Self {
            peers,
            custodian,
            assigned: None,
        }
    }

    /// Passes handed-over last scrapes to the shards, and holds their targets' new samples back
    /// until the log `unsent_in` has sent the older ones. Confirm the handover once the result is
    /// ready, which is when that fence is saved.
    pub(super) async fn take(
        &self,
        unsent_in: Option<Source>,
        scrapes: &[Arc<Scrape>],
        shards: &Shards,
    ) -> Finishing {
        let keys = Vec::from_iter(scrapes.iter().map(|scrape| scrape.target.key));
        let last_ms = scrapes.iter().fold(0, |ms, last| last.timestamp_ms.max(ms));
        let saved = match unsent_in {
            Some(log) => {
                (self.custodian).call(|custody, now| custody.receive(log, (&keys, last_ms), now))
            }
            None => Box::pin(async { Reply::Done }),
        };
        self.custodian.reach_shards(None).await;
        for (shard, message) in handover::messages(scrapes, shards.len(), Message::TakeOver) {
            shards.send(shard, message).await;
        }
        saved
    }

    /// Forwards the last scrapes of targets that move on before this node has a slot of them. The
    /// node that scrapes them next must wait for `from` too.
    pub(super) async fn forward_passing(
        &self,
        (from, id): (&str, u64),
        scrapes: &[Arc<Scrape>],
        (shards, jobs): (&Shards, &Jobs),
        timeline: &Timeline,
    ) {
        let last_ms = scrapes.iter().map(|last| last.timestamp_ms);
        let owners = jobs.next_owners(&keys_and_jobs(scrapes), last_ms, timeline);
        let now_ms = clock::now_ms();
        let mut by_owner = BTreeMap::<&str, Vec<Arc<Scrape>>>::new();
        for (scrape, owner) in scrapes.iter().zip(owners) {
            if let Some(owner) = owner.filter(|owner| ![from, &*self.peers.me].contains(owner)) {
                by_owner
                    .entry(owner)
                    .or_default()
                    .push(passed_on(scrape, now_ms));
            }
        }
        let keys = Vec::from_iter(by_owner.values().flatten().map(|last| last.target.key));
        self.forward((from, id), by_owner);
        shards.passed_on(keys, now_ms).await;
    }

    /// Finds the handed-over targets that no job on this node has. If another target has the same
    /// labels, forwards the series to the node that owns that target according to `view`. Returns
    /// the others.
    pub(super) async fn redirect(
        &mut self,
        (from, id): (&str, u64),
        mut scrapes: Vec<Arc<Scrape>>,
        (shards, jobs): (&Shards, &Jobs),
        view: &View,
    ) -> Vec<Arc<Scrape>> {
        if jobs.count() > JOBS_SEARCHED_MAX {
            let assigned = self.assigned(jobs);
            scrapes.retain(|scrape| !assigned.contains(&scrape.target.key));
        }
        scrapes.retain(|scrape| !jobs.has_target(scrape.target.key, job_label(scrape)));
        let (mut keys, now_ms) = (Vec::new(), clock::now_ms());
        let mut forwarded = BTreeMap::<&str, Vec<Arc<Scrape>>>::new();
        scrapes.retain(|scrape| {
            let labels = Labels::from_pairs(scrape.target.labels.iter().cloned());
            let Some(successor) = jobs.with_labels(&labels) else {
                return true;
            };
            if let Some(owner) = view.owner_of(successor.job, &successor.spot) {
                keys.push(scrape.target.key);
                forwarded.entry(owner).or_default().push(Arc::new(Scrape {
                    target: Target::new(successor.key.0, scrape.target.labels.clone()),
                    ..Arc::unwrap_or_clone(passed_on(scrape, now_ms))
                }));
            }
            false
        });
        self.forward((from, id), forwarded);
        shards.passed_on(keys, now_ms).await;
        scrapes
    }

    fn forward(&self, (from, id): (&str, u64), by_owner: BTreeMap<&str, Vec<Arc<Scrape>>>) {
        for (owner, scrapes) in by_owner {
            let (peers, owner, from) = (self.peers.clone(), owner.to_owned(), from.to_owned());
            task::spawn(async move {
                let bytes = ringscrape_wal::handover::encode(&scrapes);
                let message = (&Request::Forward { from, id }, &bytes[..]);
                let sent = requests::ask::<()>(&*peers, &owner, message, FORWARD_TIMEOUT).await;
                if let Err(error) = sent {
                    debug!(node = owner, %error, "cannot forward handed-over series");
                }
            });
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

    /// Tells custody of `changes`, so that targets which come without a handover wait too. Call it
    /// before the shards get them.
    pub(super) async fn expect(&self, changes: &mut [Change], has_more: bool) {
        self.custodian.with(|custody, _| {
            for one in changes.iter_mut().flatten().flat_map(|(_, added)| added) {
                one.is_new =
                    one.is_new && !custody.had_other_owner(one.target.job, &one.target.spot);
            }
        });
        let all = || changes.iter().flatten();
        let removed = all().flat_map(|(removed, _)| removed);
        let removed = removed.map(|one| (one.key, one.series == Ending::Stale));
        let added = all().flat_map(|(_, added)| added).map(|one| Assigned {
            key: one.target.key.0,
            job: one.target.job,
            placement: one.target.spot,
            from_ms: one.slots.from_ms,
            is_ending: one.slots.until.is_some(),
            is_after_crash: one.slots.after_crash,
        });
        if (self.custodian).with(|custody, now| custody.assign(removed, added, has_more, now)) {
            self.custodian.reach_shards(None).await;
        }
    }
}
