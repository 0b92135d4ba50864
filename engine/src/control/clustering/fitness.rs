//! Checks whether this node is clearly less healthy than its peers, and decides which targets it
//! should give up.
//!
//! A node checks itself every few seconds. It asks several peers for their health only while it has
//! a problem itself. Otherwise it asks a single peer now and then, to notice if its own discovery
//! results have gone stale.

mod findings;
mod judge;
mod report;
mod round;

use super::gossip::GossipPeers;
use super::relay::Links;
use super::runs::Runs;
use crate::control::jobs::{Jobs, discovered};
use crate::control::shards::{Shards, collect};
use crate::discovery::{Discovery, JobUpdate, State};
use crate::task;
use findings::Findings;
use futures_util::future::{join, join_all};
use judge::{Fault, Symptom};
use report::{JobReport, ReceiverReport, Report};
use ringscrape_cluster::member::{JobId, JobVersion};
use ringscrape_runtime::clock;
use ringscrape_shard::orders::{Condition, Order};
pub(super) use round::Round;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tracing::{info, warn};

const CHECK_PAUSE: Duration = Duration::from_secs(5);
/// The shorter pause between health checks that applies while a decision waits for the comparison
/// with the peers: whether to apply a suspicious discovery update, or whether a node that keeps
/// crashing may take targets. It applies for at most `URGENT_FOR`.
const URGENT_PAUSE: Duration = Duration::from_millis(300);
const URGENT_FOR: Duration = Duration::from_secs(5);
/// How often a healthy node compares its targets with one peer's.
const SAMPLE_PAUSE: Duration = Duration::from_secs(10);
/// The most peers that this node compares itself with. In a larger cluster they are chosen at
/// random.
const PEERS_MAX: usize = 12;
/// A discovery update that removes most of a job's targets needs the peers' confirmation. While
/// some peers do not answer, it is applied after this many checks in a row in which the others do
/// not contradict it.
const CLEAR_ROUNDS: u32 = 3;
/// The most problems that are listed or logged at once.
const PROBLEMS_MAX: usize = 20;
/// A receiver that has failed for this long is reported as a problem.
const PROBLEM_AFTER: Duration = Duration::from_secs(10);

/// The state of the checks that compare this node's health with that of its peers.
pub(super) struct Fitness {
    peers: Arc<GossipPeers>,
    links: Links,
    runs: Runs,
    /// When to check next; `None` while a check runs.
    pub(super) due: Option<Instant>,
    pub(super) rounds: mpsc::Receiver<Round>,
    finished: mpsc::Sender<Round>,
    urgent_until: Instant,
    sampled_at: Instant,
    /// Whether the peer in the last routine comparison had discovered other targets than this node.
    has_seen_difference: bool,
    /// Whether this node would take a share of the targets if it were healthy.
    is_willing: bool,
    /// Whether this node is in a crash loop, and does not know yet if its peers are too.
    awaits_verdict: bool,
    /// The shards' health counters, summed.
    condition: Condition,
    is_log_failing: bool,
    /// The jobs for which a discovery source reports an error.
    failing_jobs: BTreeSet<JobId>,
    /// Discovery updates that would remove most targets of a job. They are held back until the
    /// peers confirm the removal.
    doubted: BTreeMap<JobId, Doubted>,
    /// Discovery updates that were held back and may now be applied.
    confirmed: Vec<JobUpdate>,
    findings: Findings,
}

struct Doubted {
    update: JobUpdate,
    /// Whether the running comparison with the peers began after this discovery update arrived.
    is_asked: bool,
    /// The number of checks in a row in which the peers did not contradict this discovery update.
    clear_rounds: u32,
}

impl Fitness {
    pub(super) fn new(peers: Arc<GossipPeers>, links: Links, runs: Runs) -> Self {
        let (now, (finished, rounds)) = (Instant::now(), mpsc::channel(1));
        let is_urgent = runs.is_crash_looping();
        Self {
            due: Some(now + if is_urgent { URGENT_PAUSE } else { CHECK_PAUSE }),
            urgent_until: if is_urgent { now + URGENT_FOR } else { now },
            peers,
            links,
            runs,
            rounds,
            finished,
            sampled_at: now,
            has_seen_difference: false,
            is_willing: false,
            awaits_verdict: is_urgent,
            condition: Condition::default(),
            is_log_failing: false,
            failing_jobs: BTreeSet::new(),
            doubted: BTreeMap::new(),
            confirmed: Vec::new(),
            findings: Findings::default(),
        }
    }

    /// Whether the node should be an active member, one that takes targets. `is_willing` says
    /// whether it would be active if it were healthy.
    ///
    /// A node in a crash loop stays active, but announces no jobs, and so gets no targets. If it
    /// were inactive, it would not replace the membership entry of its previous run, and that entry
    /// would keep its targets.
    pub(super) fn is_active(&mut self, is_willing: bool) -> bool {
        self.is_willing = is_willing;
        is_willing && !self.awaits_verdict && (!self.is_unfit() || self.is_in_crash_loop())
    }

    fn is_in_crash_loop(&self) -> bool {
        (self.findings.confirmed()).any(|fault| *fault == Fault::CrashLoop)
    }

    /// Whether this node has given up at least one job, and every job that has no discovery result
    /// yet.
    pub(super) fn has_given_up_silent(&self, jobs: &Jobs) -> bool {
        let given_up = self.given_up();
        let mut silent = jobs.found().filter(|job| !job.has_answered);
        !given_up.is_empty() && silent.all(|job| given_up.contains(&job.id.0))
    }

    fn is_unfit(&self) -> bool {
        let mut confirmed = self.findings.confirmed();
        confirmed.any(|fault| !matches!(fault, Fault::Discovery(..)))
    }

    fn given_up(&self) -> BTreeSet<u64> {
        let job = |fault: &Fault| match fault {
            Fault::Discovery(id, _) => Some(*id),
            _ => None,
        };
        self.findings.confirmed().filter_map(job).collect()
    }

    /// The jobs that this node is healthy enough to scrape.
    pub(super) fn fit_jobs(&self, all: Arc<[JobVersion]>) -> Arc<[JobVersion]> {
        let given_up = self.given_up();
        if self.is_in_crash_loop() {
            return Arc::default();
        } else if given_up.is_empty() {
            return all;
        }
        let kept = all.iter().filter(|one| !given_up.contains(&one.job.0));
        kept.copied().collect()
    }

    /// Returns the discovery update, or holds it back if it would remove most of a job's targets:
    /// if the update were wrong, their series would be marked stale although other nodes can
    /// continue them. `before` is the job's number of targets so far, or `None` if no peer could
    /// confirm the update.
    pub(super) fn admit(&mut self, update: JobUpdate, before: Option<usize>) -> Option<JobUpdate> {
        let id = JobId::new(&update.job_name);
        self.confirmed.retain(|one| one.job_name != update.job_name);
        if before.is_none_or(|before| 2 * discovered(&update.groups) >= before) {
            self.doubted.remove(&id);
            return Some(update);
        }
        match self.doubted.entry(id) {
            Entry::Occupied(mut doubted) => doubted.get_mut().update = update,
            Entry::Vacant(place) => {
                place.insert(Doubted {
                    update,
                    is_asked: false,
                    clear_rounds: 0,
                });
                self.urgent_until = Instant::now() + URGENT_FOR;
                self.due = self.due.map(|_| Instant::now());
            }
        }
        None
    }

    /// Takes the discovery updates that were held back until the peers confirmed them, and may now
    /// be applied.
    pub(super) fn take_confirmed(&mut self) -> Vec<JobUpdate> {
        std::mem::take(&mut self.confirmed)
    }

    /// This node's health report for a peer. `digests` has a hash for each group of the peer's
    /// jobs; groups that are the same on this node are left out.
    pub(super) fn report_for(&self, digests: &[u64], jobs: &Jobs) -> Report {
        self.report(jobs).without_jobs_like(digests)
    }

    fn report(&self, jobs: &Jobs) -> Report {
        let ms_since = |at: Instant| at.elapsed().as_millis() as u64;
        let receivers = self.links.all().into_iter().map(|link| {
            let state = link.state();
            let report = ReceiverReport {
                hash: link.hash,
                failing_ms: state.failing_since.map(ms_since),
                worked_ms_ago: state.worked_at.map(ms_since),
            };
            (link.identity.clone(), report)
        });
        let given_up = self.given_up();
        let jobs = jobs.found().map(|job| {
            let doubted = self.doubted.get(&job.id);
            let count = doubted.map_or(job.discovered, |one| discovered(&one.update.groups));
            let report = JobReport {
                hash: job.hash,
                has_answered: job.has_answered,
                is_failing: self.failing_jobs.contains(&job.id),
                is_given_up: given_up.contains(&job.id.0),
                discovered: count as u64,
                digest: job.digest,
            };
            (job.id.0, report)
        });
        Report {
            is_scraping: self.is_willing && !self.is_unfit(),
            is_unfit: self.is_willing && self.is_unfit(),
            receivers: receivers.collect(),
            is_log_failing: self.is_log_failing,
            targets_up: self.condition.targets_up,
            targets_down: self.condition.targets_down,
            is_crash_looping: self.runs.is_crash_looping(),
            jobs: jobs.collect(),
            omitted: Vec::new(),
        }
    }

    /// Starts a health check if one is due. Its result arrives on the `rounds` channel.
    pub(super) fn check_if_due(&mut self, shards: &Shards, jobs: &Jobs, discovery: &Discovery) {
        if self.due.take_if(|due| *due <= Instant::now()).is_none() {
            return;
        }
        let sources = discovery.status().sources().into_iter();
        let failing = sources.filter(|source| source.state == State::Failing);
        let failing = failing.flat_map(|source| source.jobs);
        self.failing_jobs = failing.map(|name| JobId::new(&name)).collect();
        (self.doubted.values_mut()).for_each(|one| one.is_asked = true);
        let own = self.report(jobs);
        let is_full = judge::is_suspicious(&own)
            || std::mem::take(&mut self.has_seen_difference)
            || !(self.doubted.is_empty() && self.findings.is_empty());
        let count = match is_full {
            true => PEERS_MAX,
            false => usize::from(self.sampled_at.elapsed() >= SAMPLE_PAUSE),
        };
        if count > 0 {
            self.sampled_at = Instant::now();
        }
        let conditions = collect(shards.ask_by_order(Order::Condition));
        let (peers, links) = (self.peers.clone(), self.links.all());
        let finished = self.finished.clone();
        task::spawn(async move {
            let (conditions, peers) = join(conditions, round::ask_peers(&peers, count, &own)).await;
            // If a peer reaches a receiver that fails here, probe the receiver first: it may have
            // recovered while this node is still waiting to retry.
            let is_in_doubt = |identity: &str| {
                let mut reports = peers.iter().flat_map(|(_, report)| report);
                reports.any(|peer| judge::can_relay(&own, peer, identity))
            };
            let probed = links.into_iter().filter(|link| is_in_doubt(&link.identity));
            join_all(probed.map(|link| link.probe())).await;
            let round = Round {
                conditions,
                is_full,
                peers,
            };
            // Ignore the error: the control loop may have ended.
            let _ = finished.send(round).await;
        });
    }

    /// Acts on the result of a health check. `has_budgets` means that nodes limit their samples per
    /// second, so the peers may lack room for more targets. A node that cannot reach a receiver
    /// then keeps its targets, and only relays its requests through a peer.
    pub(super) fn conclude(&mut self, round: Round, jobs: &Jobs, has_budgets: bool) {
        if let Some(conditions) = &round.conditions {
            self.note_conditions(conditions);
        }
        let own = self.report(jobs);
        let peers = Vec::from_iter(round.peers.iter().map(|(_, report)| report.as_ref()));
        let mut is_urgent = !self.doubted.is_empty() && !round.is_full;
        if round.is_full {
            self.choose_relays(&own, &round);
            let mut faults = judge::faults(&own, &peers);
            faults.retain(|fault| !(has_budgets && matches!(fault, Fault::Receiver(_))));
            let is_settled = |id: &JobId, one: &mut Doubted| {
                let is_clear = !judge::is_shrink_contradicted(&own, &peers, id.0);
                one.clear_rounds = if one.is_asked && is_clear {
                    one.clear_rounds + 1
                } else {
                    0
                };
                one.clear_rounds
                    >= if peers.contains(&None) {
                        CLEAR_ROUNDS
                    } else {
                        1
                    }
            };
            let settled = self.doubted.extract_if(.., is_settled);
            self.confirmed.extend(settled.map(|(_, one)| one.update));
            self.observe(faults, &judge::Cover::of(&own, &peers), jobs);
        } else {
            self.has_seen_difference = peers.iter().flatten().any(|peer| peer.jobs != own.jobs);
            is_urgent |= self.has_seen_difference;
        }
        let is_early = Instant::now() < self.urgent_until;
        self.awaits_verdict &= is_early && peers.is_empty();
        is_urgent |= self.awaits_verdict || is_early && !self.doubted.is_empty();
        self.due = Some(Instant::now() + if is_urgent { URGENT_PAUSE } else { CHECK_PAUSE });
    }

    fn note_conditions(&mut self, conditions: &[Condition]) {
        let mut sum = Condition::default();
        for shard in conditions {
            sum.targets_up += shard.targets_up;
            sum.targets_down += shard.targets_down;
            sum.write_failures += shard.write_failures;
            sum.is_log_suspended |= shard.is_log_suspended;
        }
        self.is_log_failing =
            sum.is_log_suspended || sum.write_failures > self.condition.write_failures;
        self.condition = sum;
    }

    /// For each receiver that this node cannot reach but a peer can, sends the requests through
    /// that peer.
    fn choose_relays(&self, own: &Report, round: &Round) {
        for link in self.links.all() {
            let able = round.peers.iter().filter(|(_, report)| {
                (report.as_ref()).is_some_and(|peer| judge::can_relay(own, peer, &link.identity))
            });
            let present = link.state().through;
            let chosen = able.min_by_key(|(name, _)| Some(name) != present.as_ref());
            link.send_through(chosen.map(|(name, _)| name.clone()));
        }
    }

    fn observe(&mut self, mut faults: BTreeSet<Fault>, cover: &judge::Cover, jobs: &Jobs) {
        let before = BTreeSet::from_iter(self.findings.confirmed().cloned());
        faults.retain(|fault| cover.allows(fault));
        self.findings.dismiss(|fault| !cover.allows(fault));
        let polls_ms = jobs.found().map(|job| (job.id.0, job.poll_ms));
        self.findings.set_polls_ms(polls_ms.collect());
        self.findings.observe(&faults, clock::monotonic_ms());
        let after = BTreeSet::from_iter(self.findings.confirmed().cloned());
        for problem in describe_all(after.difference(&before), jobs) {
            warn!(
                problem,
                "this node is less healthy than its peers and gives up targets"
            );
        }
        for fault in before.difference(&after).take(PROBLEMS_MAX) {
            info!(cause = fault.cause(), "this node takes its targets back");
        }
    }

    /// Each reason for giving up targets (the `cause` label), and whether it currently applies to
    /// this node.
    pub(super) fn causes(&self) -> [(&'static str, bool); 5] {
        let has = |cause| self.findings.confirmed().any(|one| one.cause() == cause);
        Fault::CAUSES.map(|cause| (cause, has(cause)))
    }

    /// What is wrong with this node, whether or not its peers are better off.
    pub(super) fn problems(&self, jobs: &Jobs) -> Vec<String> {
        let mut faults = BTreeSet::from_iter(self.findings.confirmed().cloned());
        for link in self.links.all() {
            let since = link.state().failing_since;
            if since.is_some_and(|since| since.elapsed() >= PROBLEM_AFTER) {
                faults.insert(Fault::Receiver(link.identity.clone()));
            }
        }
        faults.extend(self.is_log_failing.then_some(Fault::Log));
        faults.extend(self.runs.is_crash_looping().then_some(Fault::CrashLoop));
        if Instant::now() > self.urgent_until {
            let shrunk = |id: &JobId| Fault::Discovery(id.0, Symptom::Shrunk);
            faults.extend(self.doubted.keys().map(shrunk));
        }
        describe_all(faults.iter(), jobs)
    }
}

/// Describes up to `PROBLEMS_MAX` faults, each as a phrase to put after the node's name.
fn describe_all<'a>(faults: impl Iterator<Item = &'a Fault>, jobs: &Jobs) -> Vec<String> {
    let first = faults.take(PROBLEMS_MAX);
    first.map(|fault| describe(fault, jobs)).collect()
}

fn describe(fault: &Fault, jobs: &Jobs) -> String {
    let (id, symptom) = match fault {
        Fault::Receiver(identity) => return format!("cannot send to the endpoint {identity}"),
        Fault::Log => return "cannot write its log: check its disk".to_owned(),
        Fault::Targets => return "could not reach most of its targets".to_owned(),
        Fault::CrashLoop => return "keeps crashing: check why it exits".to_owned(),
        Fault::Discovery(id, symptom) => (id, symptom),
    };
    let name = jobs.name_of(JobId(*id)).unwrap_or("(removed)");
    match symptom {
        Symptom::Silent => format!("has no answer from the discovery of job {name}"),
        Symptom::Shrunk => format!("discovers far fewer targets of job {name} than its peers"),
        Symptom::Failing => format!("has an error in the discovery of job {name}"),
        Symptom::Differs => format!("disagrees with its peers on the targets of job {name}"),
    }
}
