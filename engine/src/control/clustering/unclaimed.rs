//! Decides what becomes of handed-over targets that this node's discovery has not found.
//!
//! The node borrows them from their previous owner, and scrapes them. Either such a target no
//! longer exists, and its series need staleness markers, or this node's discovery is late. The
//! peers tell which. The last scrape of one that cannot be borrowed is kept until a node that has
//! found it becomes its owner, and that node counts the scrapes that were missed meanwhile.

use super::gossip::GossipPeers;
use super::requests::{self, Request};
use crate::control::jobs::{Jobs, Lent};
use crate::control::shards::Shards;
use crate::task;
use futures_util::future::join_all;
use ringscrape_api::cluster::peers::AskError;
use ringscrape_cluster::fitness::unclaimed::{self, Ages, Owner, PEERS_MAX, Verdict};
use ringscrape_cluster::{Timeline, View};
use ringscrape_custody::Source;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::aggregating::passed_on;
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::Scrape;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tracing::debug;

const PAUSE: Duration = Duration::from_millis(unclaimed::PAUSE_MS);
const SPREAD: Duration = Duration::from_millis(unclaimed::SPREAD_MS);
const KEPT_MAX: Duration = Duration::from_millis(unclaimed::KEPT_MS_MAX);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The labels of this many targets fit into one answer.
const LENT_AT_ONCE: usize = 500;

/// The last scrapes of the unknown targets of one handover.
pub(in crate::control) struct Batch {
    pub(super) from: String,
    pub(super) id: u64,
    pub(super) scrapes: Vec<Arc<Scrape>>,
    /// What the previous owner has lent, until the jobs have it.
    pub(super) lent: Option<Vec<Lent>>,
    has_loans: bool,
    /// False if it has been forwarded already: nodes that disagree would send it to and fro.
    pub(super) may_forward: bool,
    /// When this node first tried to pass them on, and so stopped aggregating them.
    passed_ms: Option<i64>,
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
    /// The batches about which the peers have been asked, which are to be settled.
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

/// Those of the targets that have no owner in `view` as far as this node knows.
pub(super) fn unknown(mut scrapes: Vec<Arc<Scrape>>, view: &View, jobs: &Jobs) -> Vec<Arc<Scrape>> {
    let mut owners = jobs.owners(&keys_and_jobs(&scrapes), view).into_iter();
    scrapes.retain(|_| !matches!(owners.next(), Some(Owner::Node(_))));
    scrapes
}

/// The current view, and those that are agreed for later.
fn coming(timeline: &Timeline) -> impl Iterator<Item = &View> {
    let times = std::iter::successors(Some(clock::now_ms()), |at| timeline.next_change_ms(*at));
    times.map(|at_ms| &**timeline.view_at(at_ms))
}

impl Batch {
    fn new((from, id): (&str, u64), scrapes: Vec<Arc<Scrape>>) -> Self {
        let arrived = Instant::now();
        Self {
            from: from.to_owned(),
            id,
            scrapes,
            lent: None,
            has_loans: false,
            may_forward: false,
            passed_ms: None,
            arrived,
            confirmed: arrived,
            due: arrived + PAUSE,
            answers: Vec::new(),
        }
    }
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

    /// Asks the previous owner to lend the targets. The result is ready when it has answered.
    pub(super) fn borrow(
        &self,
        handover: (&str, u64),
        scrapes: Vec<Arc<Scrape>>,
        may_forward: bool,
    ) -> JoinHandle<()> {
        let (peers, sender) = (self.peers.clone(), self.sender.clone());
        let mut batch = Batch::new(handover, scrapes);
        task::spawn(async move {
            let lend = |some| Request::Lend {
                targets: keys_and_jobs(some),
            };
            let all = Vec::from_iter(batch.scrapes.chunks(LENT_AT_ONCE).map(lend));
            let ask = |it| requests::ask(&*peers, &batch.from, (it, &[]), ANSWER_TIMEOUT);
            let answers: Vec<Result<Vec<Lent>, _>> = join_all(all.iter().map(ask)).await;
            if !answers.is_empty() {
                let lent = Vec::from_iter(answers.into_iter().flatten().flatten());
                (batch.has_loans, batch.may_forward) = (!lent.is_empty(), may_forward);
                batch.lent = Some(lent);
                // Ignore the error: the control loop may have ended.
                let _ = sender.send(batch);
            }
        })
    }

    /// Keeps a batch whose loans the jobs have taken, and counts the slots that have passed since.
    pub(super) fn keep(&mut self, mut batch: Batch, jobs: &Jobs, timeline: &Timeline) {
        let targets = keys_and_jobs(&batch.scrapes);
        let last_ms = batch.scrapes.iter().map(|last| last.timestamp_ms);
        let owners = jobs.next_owners(&targets, last_ms, timeline);
        let all = batch.scrapes.iter().zip(jobs.loans(&targets)).zip(owners);
        let own = all.filter(|((_, loan), owner)| loan.is_some() && *owner == Some(&self.peers.me));
        self.count_missed(&Vec::from_iter(own.map(|((it, _), _)| it.clone())), jobs);
        let is_foreign = |view: &View| jobs.owners(&targets, view).contains(&Owner::Undecided);
        // If the job keeps other settings than this node's, the handover was meant for a
        // change that has been called off. After the next one, no peer could name the owner.
        if coming(timeline).all(is_foreign) {
            batch.due = batch.due.min(Instant::now() + SPREAD);
        }
        self.waiting.push(batch);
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
        if !others.is_empty() {
            self.waiting.push(Batch::new(("", id), others));
        }
    }

    /// Marks the batch's targets as stale, passes them to their owners, or keeps them. Returns the
    /// keys of the borrowed ones that are to be given back.
    pub(super) async fn conclude(
        &mut self,
        mut batch: Batch,
        timeline: &Timeline,
        jobs: &Jobs,
        shards: &Shards,
    ) -> Vec<u64> {
        let (mut ended, mut by_owner) = (Vec::new(), BTreeMap::<String, Vec<_>>::new());
        let ages = Ages {
            arrived_ms: batch.arrived.elapsed().as_millis() as u64,
            confirmed_ms: batch.confirmed.elapsed().as_millis() as u64,
        };
        let (targets, mut needless) = (keys_and_jobs(&batch.scrapes), Vec::new());
        let by_view = Vec::from_iter(coming(timeline).map(|view| jobs.owners(&targets, view)));
        let (own, earlier) = by_view.split_last().expect("BUG: there is no current view");
        let loans = jobs.loans(&targets);
        for (index, scrape) in std::mem::take(&mut batch.scrapes).into_iter().enumerate() {
            let of_peers = Vec::from_iter(batch.answers.iter().map(|all| all.get(index)));
            let own = (&*self.peers.me, &own[index]);
            // Peers answer for the last view. Until that, other settings may bring the target back.
            let may_return = *own.1 == Owner::NotFound
                && earlier.iter().any(|all| all[index] == Owner::Undecided);
            match unclaimed::decide(own, loans[index], &of_peers, ages) {
                Verdict::GiveBack => needless.push(scrape.target.key),
                Verdict::GoesTo(owner) => {
                    by_owner.entry(owner.to_owned()).or_default().push(scrape)
                }
                Verdict::Exists => {
                    batch.confirmed = Instant::now();
                    batch.scrapes.push(scrape);
                }
                Verdict::Open => batch.scrapes.push(scrape),
                Verdict::Ended if may_return => batch.scrapes.push(scrape),
                Verdict::Ended if !jobs.is_in_use(scrape.target.key) => ended.push(scrape),
                Verdict::Ended | Verdict::Dropped => {}
            }
        }
        end_series(ended, jobs, shards).await;
        for (owner, scrapes) in by_owner {
            match *owner == *self.peers.me {
                true => self.count_missed(&scrapes, jobs),
                false => {
                    let keys = Vec::from_iter(scrapes.iter().map(|last| last.target.key));
                    let at_ms = batch.passed_ms.unwrap_or_else(clock::now_ms);
                    self.pass_on((owner, at_ms), &batch, scrapes);
                    if batch.passed_ms.is_none() {
                        shards.passed_on(keys, at_ms).await;
                    }
                }
            }
        }
        if !batch.scrapes.is_empty() {
            batch.due =
                Instant::now() + Duration::from_millis(unclaimed::pause_ms(ages.arrived_ms));
            self.waiting.push(batch);
        }
        needless
    }

    /// Counts the scrapes that were due between these last ones and this node's first.
    fn count_missed(&mut self, scrapes: &[Arc<Scrape>], jobs: &Jobs) {
        let last_ms = scrapes.iter().map(|last| last.timestamp_ms);
        self.slots_missed += jobs.slots_before_own(&keys_and_jobs(scrapes), last_ms);
    }

    /// Sends last scrapes to their targets' owner. If it does not answer, they are kept.
    fn pass_on(&self, (owner, at_ms): (String, i64), batch: &Batch, scrapes: Vec<Arc<Scrape>>) {
        let (peers, sender, id) = (self.peers.clone(), self.sender.clone(), batch.id);
        // This node's log waits for the previous owner's.
        let unsent_in = Some(Source::own_log_of(&peers.me));
        let kept = Batch {
            from: batch.from.clone(),
            scrapes,
            lent: None,
            passed_ms: Some(at_ms),
            confirmed: Instant::now(),
            answers: vec![Vec::new()],
            ..*batch
        };
        task::spawn(async move {
            let passed = Vec::from_iter(kept.scrapes.iter().map(|last| passed_on(last, at_ms)));
            let bytes = ringscrape_wal::handover::encode(&passed);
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

/// Asks peers about the batch's targets. Their previous owner may be the late one, so it is asked
/// only about its loans, and only as the sole peer. Nodes of a release that cannot answer are left
/// out.
async fn ask(peers: &GossipPeers, batch: &Batch) -> Vec<Vec<Owner>> {
    let targets = keys_and_jobs(&batch.scrapes);
    let request = &Request::Owners { targets };
    let mut others = peers.running().await;
    if others.len() > 1 || !batch.has_loans {
        others.retain(|(name, _)| **name != *batch.from);
    }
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
