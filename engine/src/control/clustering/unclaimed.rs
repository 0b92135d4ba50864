//! Decides what becomes of handed-over targets that this node's discovery has not found.
//!
//! Either such a target no longer exists, and its series need staleness markers, or this node's
//! discovery is late. The peers tell which. A target that they know is kept until a node that has
//! found it becomes its owner, and that node counts the scrapes that were missed meanwhile.

use super::gossip::GossipPeers;
use super::requests::{self, Request};
use crate::control::jobs::Jobs;
use crate::control::shards::Shards;
use crate::task;
use futures_util::future::join_all;
use ringscrape_api::cluster::peers::AskError;
use ringscrape_cluster::View;
use ringscrape_cluster::fitness::unclaimed::{self, Ages, Owner, PEERS_MAX, Verdict};
use ringscrape_custody::Source;
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::Scrape;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tracing::debug;

const PAUSE: Duration = Duration::from_millis(unclaimed::PAUSE_MS);
const SPREAD: Duration = Duration::from_millis(unclaimed::SPREAD_MS);
const KEPT_MAX: Duration = Duration::from_millis(unclaimed::KEPT_MS_MAX);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The last scrapes of the unknown targets of one handover.
pub(in crate::control) struct Batch {
    from: String,
    id: u64,
    scrapes: Vec<Arc<Scrape>>,
    arrived: Instant,
    due: Instant,
    /// When the targets arrived, or a peer last confirmed that one of them exists.
    confirmed: Instant,
    /// What each peer that was asked knows of each target; empty for one that did not answer.
    answers: Vec<Vec<Owner>>,
}

/// The handed-over targets that no job on this node has.
pub(super) struct Unclaimed {
    peers: Arc<GossipPeers>,
    waiting: Vec<Batch>,
    sender: mpsc::UnboundedSender<Batch>,
    /// The batches about which the peers have been asked, which are to be passed to `conclude`.
    pub(super) answered: mpsc::UnboundedReceiver<Batch>,
    /// The scrapes that were missed because a target's owner had not found it.
    pub(super) slots_missed: u64,
}

/// The value of a target's `job` label, which is usually the name of its job.
pub(super) fn job_label(scrape: &Scrape) -> &str {
    let mut labels = scrape.target.labels.iter();
    let found = labels.find(|(name, _)| &**name == "job");
    found.map_or("", |(_, value)| value)
}

pub(super) fn keys_and_jobs(scrapes: &[Arc<Scrape>]) -> Vec<(u64, String)> {
    let target = |last: &Arc<Scrape>| (last.target.key, job_label(last).to_owned());
    scrapes.iter().map(target).collect()
}

impl Unclaimed {
    pub(super) fn new(peers: Arc<GossipPeers>) -> Self {
        let (sender, answered) = mpsc::unbounded_channel();
        Self {
            peers,
            waiting: Vec::new(),
            sender,
            answered,
            slots_missed: 0,
        }
    }

    pub(super) fn add(&mut self, (from, id): (&str, u64), scrapes: Vec<Arc<Scrape>>) {
        if !scrapes.is_empty() {
            let arrived = Instant::now();
            self.waiting.push(Batch {
                from: from.to_owned(),
                id,
                scrapes,
                arrived,
                confirmed: arrived,
                due: arrived + PAUSE,
                answers: Vec::new(),
            });
        }
    }

    /// Like `add`, for those of the targets that have no owner in `view` as far as this node knows.
    pub(super) fn add_unknown(
        &mut self,
        handover: (&str, u64),
        mut scrapes: Vec<Arc<Scrape>>,
        view: &View,
        jobs: &Jobs,
    ) {
        let mut owners = jobs.owners(&keys_and_jobs(&scrapes), view).into_iter();
        scrapes.retain(|_| !matches!(owners.next(), Some(Owner::Node(_))));
        self.add(handover, scrapes);
    }

    /// When to call `ask_if_due`.
    pub(super) fn due(&self) -> Option<Instant> {
        self.waiting.iter().map(|batch| batch.due).min()
    }

    /// Asks the peers soon, because the targets may get another owner.
    pub(super) fn hurry(&mut self) {
        let soon = Instant::now() + SPREAD;
        for batch in &mut self.waiting {
            batch.due = batch.due.min(soon);
        }
    }

    pub(super) fn ask_if_due(&mut self) {
        let now = Instant::now();
        for mut batch in self.waiting.extract_if(.., |batch| batch.due <= now) {
            let (peers, sender) = (self.peers.clone(), self.sender.clone());
            task::spawn(async move {
                batch.answers = ask(&peers, &batch).await;
                // Ignore the error: the control loop may have ended.
                let _ = sender.send(batch);
            });
        }
    }

    /// Takes the last scrapes that another node has passed on to this one as their owner.
    pub(super) fn receive(&mut self, id: u64, scrapes: Vec<Arc<Scrape>>, view: &View, jobs: &Jobs) {
        let mut owners = jobs.owners(&keys_and_jobs(&scrapes), view).into_iter();
        let me = Some(Owner::Node(self.peers.me.to_string()));
        let (own, others): (Vec<_>, _) = scrapes.into_iter().partition(|_| owners.next() == me);
        self.count_missed(&own, jobs);
        self.add(("", id), others);
    }

    /// Marks the batch's targets as stale, passes them to their owners, or keeps them.
    pub(super) async fn conclude(
        &mut self,
        mut batch: Batch,
        view: &View,
        jobs: &Jobs,
        shards: &Shards,
    ) {
        let (mut ended, mut by_owner) = (Vec::new(), BTreeMap::<String, Vec<_>>::new());
        let ages = Ages {
            arrived_ms: batch.arrived.elapsed().as_millis() as u64,
            confirmed_ms: batch.confirmed.elapsed().as_millis() as u64,
        };
        let own = jobs.owners(&keys_and_jobs(&batch.scrapes), view);
        for (index, scrape) in std::mem::take(&mut batch.scrapes).into_iter().enumerate() {
            let of_peers = Vec::from_iter(batch.answers.iter().map(|all| all.get(index)));
            match unclaimed::decide((&self.peers.me, &own[index]), &of_peers, ages) {
                Verdict::GoesTo(owner) => {
                    by_owner.entry(owner.to_owned()).or_default().push(scrape)
                }
                Verdict::Exists => {
                    batch.confirmed = Instant::now();
                    batch.scrapes.push(scrape);
                }
                Verdict::Open => batch.scrapes.push(scrape),
                Verdict::Ended if !jobs.is_in_use(scrape.target.key) => ended.push(scrape),
                Verdict::Ended | Verdict::Dropped => {}
            }
        }
        end_series(ended, jobs, shards).await;
        for (owner, scrapes) in by_owner {
            match *owner == *self.peers.me {
                true => self.count_missed(&scrapes, jobs),
                false => self.pass_on(owner, &batch, scrapes),
            }
        }
        if !batch.scrapes.is_empty() {
            batch.due =
                Instant::now() + Duration::from_millis(unclaimed::pause_ms(ages.arrived_ms));
            self.waiting.push(batch);
        }
    }

    /// Counts the scrapes that were due between these last ones and this node's first.
    fn count_missed(&mut self, scrapes: &[Arc<Scrape>], jobs: &Jobs) {
        let last_ms = scrapes.iter().map(|last| last.timestamp_ms);
        self.slots_missed += jobs.slots_before_own(&keys_and_jobs(scrapes), last_ms);
    }

    /// Sends last scrapes to their targets' owner. If it does not answer, they are kept.
    fn pass_on(&self, owner: String, batch: &Batch, scrapes: Vec<Arc<Scrape>>) {
        let (peers, sender, id) = (self.peers.clone(), self.sender.clone(), batch.id);
        // This node's log waits for the previous owner's.
        let unsent_in = Some(Source::own_log_of(&peers.me));
        let kept = Batch {
            from: batch.from.clone(),
            scrapes,
            confirmed: Instant::now(),
            answers: vec![Vec::new()],
            ..*batch
        };
        task::spawn(async move {
            let bytes = ringscrape_wal::handover::encode(&kept.scrapes);
            let message = (&Request::PassOn { id, unsent_in }, &bytes[..]);
            let sent = requests::ask::<()>(&*peers, &owner, message, ANSWER_TIMEOUT).await;
            if let Err(AskError::Unavailable(error)) = sent {
                debug!(
                    node = owner,
                    error, "cannot pass handed-over series on to their owner"
                );
                tokio::time::sleep(PAUSE).await;
                if kept.arrived.elapsed() < KEPT_MAX {
                    // Ignore the error: the control loop may have ended.
                    let _ = sender.send(kept);
                }
            }
        });
    }
}

/// Asks peers about the batch's targets. Their previous owner is left out, since it may be the late
/// one, and so are nodes of a release that cannot answer.
async fn ask(peers: &GossipPeers, batch: &Batch) -> Vec<Vec<Owner>> {
    let targets = keys_and_jobs(&batch.scrapes);
    let request = &Request::Owners { targets };
    let mut others = peers.running().await;
    others.retain(|(name, _)| **name != *batch.from);
    let ask = |name| requests::ask(peers, name, (request, &[]), ANSWER_TIMEOUT);
    let mut answers = join_all(others.iter().take(PEERS_MAX).map(|(name, _)| ask(name))).await;
    answers.retain(|answer| !matches!(answer, Err(AskError::Unsupported(_))));
    answers.into_iter().map(Result::unwrap_or_default).collect()
}

/// Writes staleness markers. A handover from an older release does not say which endpoints get the
/// series, so they are marked only if all jobs here send to the same endpoints.
async fn end_series(scrapes: Vec<Arc<Scrape>>, jobs: &Jobs, shards: &Shards) {
    if scrapes.is_empty() {
        return;
    }
    debug!(
        targets = scrapes.len(),
        "handed-over targets no longer exist; marking their series stale"
    );
    let only_route = jobs.only_route();
    let routed = |scrape: Arc<Scrape>| match scrape.route.endpoints.is_empty() {
        true => only_route.clone().map(|route| rerouted(&scrape, route)),
        false => Some(scrape),
    };
    let scrapes = scrapes.into_iter().filter_map(routed).collect();
    shards.end_series(scrapes).await;
}

fn rerouted(scrape: &Scrape, route: Arc<Route>) -> Arc<Scrape> {
    Arc::new(Scrape {
        route,
        ..scrape.clone()
    })
}
