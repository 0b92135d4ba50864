//! Measures this node's health, asks the peers for theirs, and logs what
//! [`ringscrape_cluster::fitness`] decides from that.

mod backlogs;
mod round;

use super::gossip::GossipPeers;
use super::losses::Losses;
use super::relay::Links;
use super::runs::Runs;
use super::serving::Serving;
use crate::control::jobs::{Jobs, Update, discovered};
use crate::control::shards::{Shards, collect};
use crate::task;
use backlogs::Backlogs;
use futures_util::future::{OptionFuture, join_all, join3};
use ringscrape_api::cluster::fitness::{Cause, Problem};
use ringscrape_cluster::fitness::{
    Checks, Fault, JobReport, Report, Symptom, can_relay, choose_relay,
};
use ringscrape_cluster::member::{JobId, JobVersion};
use ringscrape_discovery::{Discovery, State};
use ringscrape_runtime::clock;
use ringscrape_shard::internal::{Condition, Message};
pub(super) use round::Round;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tracing::{info, warn};

/// The most problems that are listed or logged at once.
const PROBLEMS_MAX: usize = 20;
/// A receiver that has failed for this long is reported as a problem.
const PROBLEM_AFTER_MS: u64 = 10_000;

/// The state of the checks that compare this node's health with that of its peers.
pub(super) struct Fitness {
    peers: Arc<GossipPeers>,
    links: Links,
    runs: Runs,
    checks: Checks<Update>,
    pub(super) losses: Losses,
    pub(super) backlogs: Backlogs,
    pub(super) rounds: mpsc::Receiver<Round>,
    finished: mpsc::Sender<Round>,
    /// The shards' health counters, summed.
    condition: Condition,
    is_log_failing: bool,
    /// The jobs for which a discovery source reports an error.
    failing_jobs: BTreeSet<JobId>,
}

impl Fitness {
    pub(super) fn new(peers: Arc<GossipPeers>, links: Links, runs: Runs) -> Self {
        let (finished, rounds) = mpsc::channel(1);
        let losses = Losses::default();
        Self {
            checks: Checks::new(runs.is_crash_looping(), clock::monotonic_ms()),
            backlogs: Backlogs::new(peers.clone(), runs.clone(), losses.clone()),
            losses,
            peers,
            links,
            runs,
            rounds,
            finished,
            condition: Condition::default(),
            is_log_failing: false,
            failing_jobs: BTreeSet::new(),
        }
    }

    /// When to check next; `None` while a check runs.
    pub(super) fn due(&self) -> Option<Instant> {
        let wait_ms = self.checks.due_ms()?.saturating_sub(clock::monotonic_ms());
        Some(Instant::now() + Duration::from_millis(wait_ms))
    }

    /// See [`Checks::is_active`].
    pub(super) fn is_active(&mut self, is_willing: bool) -> bool {
        self.checks.is_active(is_willing)
    }

    /// Whether this node has given up at least one job, and every job that has no discovery result
    /// yet.
    pub(super) fn has_given_up_silent(&self, jobs: &Jobs) -> bool {
        let silent = jobs.found().filter(|job| !job.has_answered);
        self.checks.has_given_up(silent.map(|job| job.id))
    }

    /// The jobs that this node is healthy enough to scrape.
    pub(super) fn fit_jobs(&self, all: Arc<[JobVersion]>) -> Arc<[JobVersion]> {
        self.checks.fit_jobs(all)
    }

    /// See [`Checks::admit`].
    pub(super) fn admit(&mut self, update: Update, before: Option<usize>) -> Option<Update> {
        let (id, counts) = (
            JobId::new(&update.job_name),
            (before, discovered(&update.groups)),
        );
        (self.checks).admit((id, update), counts, clock::monotonic_ms())
    }

    /// See [`Checks::take_confirmed`].
    pub(super) fn take_confirmed(&mut self) -> Vec<Update> {
        self.checks.take_confirmed()
    }

    /// This node's health report for a peer. `digests` has a hash for each group of the peer's
    /// jobs; groups that are the same on this node are left out.
    pub(super) fn report_for(&self, digests: &[u64], jobs: &Jobs) -> Report {
        self.report(jobs).without_jobs_like(digests)
    }

    fn report(&self, jobs: &Jobs) -> Report {
        let (links, now_ms) = (self.links.all(), clock::monotonic_ms());
        let receivers = (links.iter()).map(|it| (it.identity.clone(), it.way().report(now_ms)));
        let jobs = jobs.found().map(|job| {
            let report = JobReport {
                hash: job.hash,
                has_answered: job.has_answered,
                is_failing: self.failing_jobs.contains(&job.id),
                discovered: job.discovered as u64,
                digest: job.digest,
                ..JobReport::default()
            };
            (job.id.0, report)
        });
        self.checks.report(Report {
            receivers: receivers.collect(),
            is_log_failing: self.is_log_failing,
            targets_up: self.condition.targets_up,
            targets_down: self.condition.targets_down,
            is_crash_looping: self.runs.is_crash_looping(),
            jobs: jobs.collect(),
            ..Report::default()
        })
    }

    /// Starts a health check if one is due. Its result arrives on the `rounds` channel.
    pub(super) fn check_if_due(
        &mut self,
        shards: &Shards,
        jobs: &Jobs,
        discovery: &Discovery,
        serving: &Serving,
    ) {
        let now_ms = clock::monotonic_ms();
        if self.checks.due_ms().is_none_or(|due_ms| due_ms > now_ms) {
            return;
        }
        (self.backlogs).start_round(shards, serving.adopted.figures(), &serving.custodian);
        let sources = discovery.status().sources().into_iter();
        let failing = sources.filter(|source| source.state == State::Failing);
        let failing = failing.flat_map(|source| source.jobs);
        self.failing_jobs = failing.map(|name| JobId::new(&name)).collect();
        let own = self.report(jobs);
        let asked = self.checks.begin(&own, now_ms);
        let conditions = collect(shards.ask_aside(Message::Condition));
        let own_targets = (self.checks.needs_own_targets(&own))
            .then(|| collect(shards.ask_aside(Message::SharedHealth)));
        let moved = self.checks.targets_to_ask_about();
        let (gossip, links) = (self.peers.clone(), self.links.all());
        let finished = self.finished.clone();
        let is_muted = (serving.custodian).with(|custody, now| custody.is_muted(now));
        let untried = self.checks.untried_receivers(&own);
        task::spawn(async move {
            let reports = round::ask_peers(&gossip, asked.count, &own);
            let own_targets = OptionFuture::from(own_targets);
            let (conditions, own_targets, peers) = join3(conditions, own_targets, reports).await;
            let moved_targets = round::ask_about_targets(&gossip, &peers, moved).await;
            // If a peer reaches a receiver that fails here, probe the receiver first: it may have
            // recovered while this node is still waiting to retry.
            let is_in_doubt = |identity: &str| {
                let mut reports = peers.iter().flat_map(|(_, report)| report);
                is_muted
                    || untried.iter().any(|one| one == identity)
                    || reports.any(|peer| can_relay(&own, peer, identity))
            };
            let probed = links.into_iter().filter(|link| is_in_doubt(&link.identity));
            join_all(probed.map(|link| link.probe())).await;
            let round = Round {
                conditions,
                asked,
                peers,
                own_targets: own_targets.flatten().map(|all| all.concat()),
                moved_targets,
            };
            // Ignore the error: the control loop may have ended.
            let _ = finished.send(round).await;
        });
    }

    /// Acts on the result of a health check; see [`Checks::conclude`].
    pub(super) fn conclude(&mut self, round: Round, jobs: &Jobs, has_budgets: bool) {
        if let Some(conditions) = &round.conditions {
            self.note_conditions(conditions);
        }
        let own = self.report(jobs);
        let peers = Vec::from_iter(round.peers.iter().map(|(_, report)| report.as_ref()));
        if round.asked.is_full {
            self.choose_relays(&own, &round);
            let polls_ms = jobs.found().map(|job| (job.id.0, job.poll_ms));
            self.checks.set_polls_ms(polls_ms.collect());
        }
        let before = BTreeSet::from_iter(self.checks.faults().cloned());
        let (own_targets, now_ms) = (round.own_targets.as_deref(), clock::monotonic_ms());
        (self.checks).note_targets(own_targets, &round.moved_targets, now_ms);
        (self.checks).conclude(round.asked, (&own, &peers), has_budgets, now_ms);
        self.log_changes(&before, jobs);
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
            let present = link.way().through();
            let chosen = choose_relay((own, &round.peers), &link.identity, present.as_ref());
            link.send_through(chosen.cloned());
        }
    }

    fn log_changes(&self, before: &BTreeSet<Fault>, jobs: &Jobs) {
        let after = BTreeSet::from_iter(self.checks.faults().cloned());
        for problem in describe_all(after.difference(before), jobs) {
            warn!(
                problem = problem.text,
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
        let has = |cause| self.checks.faults().any(|one| one.cause() == cause);
        Fault::CAUSES.map(|cause| (cause, has(cause)))
    }

    pub(super) fn has_faulty_discovery(&self, job: JobId) -> bool {
        self.checks.has_faulty_discovery(job)
    }

    /// What is wrong with this node, whether or not its peers are better off.
    pub(super) fn problems(&self, jobs: &Jobs) -> Vec<Problem> {
        let mut faults = BTreeSet::from_iter(self.checks.faults().cloned());
        for link in self.links.all() {
            if link.way().report(clock::monotonic_ms()).failing_ms >= Some(PROBLEM_AFTER_MS) {
                faults.insert(Fault::Receiver(link.identity.clone()));
            }
        }
        // The node keeps away from targets for a while after its disk has recovered.
        faults.remove(&Fault::Log);
        faults.extend(self.is_log_failing.then_some(Fault::Log));
        faults.extend(self.runs.is_crash_looping().then_some(Fault::CrashLoop));
        let shrunk = |id: JobId| Fault::Discovery(id.0, Symptom::Shrunk);
        faults.extend(self.checks.contradicted(clock::monotonic_ms()).map(shrunk));
        describe_all(faults.iter(), jobs)
    }
}

/// Describes up to `PROBLEMS_MAX` faults, each as a phrase to put after the node's name.
fn describe_all<'a>(faults: impl Iterator<Item = &'a Fault>, jobs: &Jobs) -> Vec<Problem> {
    let first = faults.take(PROBLEMS_MAX);
    let problem = |fault: &Fault| match fault {
        Fault::Receiver(identity) => Problem::of_endpoint(identity, describe(fault, jobs), None),
        Fault::Log => Problem::new(Cause::Disk, describe(fault, jobs)),
        _ => Problem::new(Cause::Unfit, describe(fault, jobs)),
    };
    first.map(problem).collect()
}

fn describe(fault: &Fault, jobs: &Jobs) -> String {
    let (id, symptom) = match fault {
        Fault::Receiver(identity) => return format!("cannot send to the endpoint {identity}"),
        Fault::Log => return super::condition::LOG_FAILS.to_owned(),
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
