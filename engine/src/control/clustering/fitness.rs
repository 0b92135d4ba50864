//! Measures this node's health, asks the peers for theirs, and logs what
//! [`ringscrape_cluster::fitness`] decides from that.

mod backlogs;
mod round;

use super::gossip::GossipPeers;
use super::losses::LossTracker;
use super::relay::ReceiverLinks;
use super::runs::RunFile;
use super::serving::RequestHandler;
use crate::control::jobs::{DiscoveryUpdate, Jobs, discovered};
use crate::control::shards::{Shards, collect};
use crate::task;
use backlogs::BacklogReports;
use futures_util::future::{OptionFuture, join_all, join3};
use ringscrape_api::cluster::fitness::{Cause, Problem};
use ringscrape_cluster::fitness::{
    Checks, Fault, JobReport, Report, Symptom, can_relay, choose_relay,
};
use ringscrape_cluster::member::{JobId, JobVersion};
use ringscrape_discovery::{Discovery, State};
use ringscrape_runtime::clock;
use ringscrape_shard::internal::{Condition, Message};
pub(super) use round::HealthCheckResult;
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
pub(super) struct HealthChecker {
    peers: Arc<GossipPeers>,
    links: ReceiverLinks,
    runs: RunFile,
    checks: Checks<DiscoveryUpdate>,
    pub(super) losses: LossTracker,
    pub(super) backlogs: BacklogReports,
    pub(super) check_results: mpsc::Receiver<HealthCheckResult>,
    result_sender: mpsc::Sender<HealthCheckResult>,
    /// The shards' health counters, summed.
    shard_totals: Condition,
    is_wal_failing: bool,
    /// The jobs for which a discovery source reports an error.
    failing_jobs: BTreeSet<JobId>,
}

impl HealthChecker {
    pub(super) fn new(peers: Arc<GossipPeers>, links: ReceiverLinks, runs: RunFile) -> Self {
        let (finished, rounds) = mpsc::channel(1);
        let losses = LossTracker::default();
        Self {
            checks: Checks::new(runs.is_crash_looping(), clock::monotonic_ms()),
            backlogs: BacklogReports::new(peers.clone(), runs.clone(), losses.clone()),
            losses,
            peers,
            links,
            runs,
            check_results: rounds,
            result_sender: finished,
            shard_totals: Condition::default(),
            is_wal_failing: false,
            failing_jobs: BTreeSet::new(),
        }
    }

    /// When to check next; `None` while a check runs.
    pub(super) fn next_check(&self) -> Option<Instant> {
        let wait_ms = self.checks.due_ms()?.saturating_sub(clock::monotonic_ms());
        Some(Instant::now() + Duration::from_millis(wait_ms))
    }

    /// Whether this node should announce itself as an active member. `is_willing` says whether it
    /// would if it were healthy.
    pub(super) fn is_active(&mut self, is_willing: bool) -> bool {
        self.checks.is_active(is_willing)
    }

    /// Whether this node has given up at least one job, and has also given up every job that has no
    /// discovery result yet.
    pub(super) fn has_given_up_undiscovered_jobs(&self, jobs: &Jobs) -> bool {
        let silent = jobs.discovery_summaries().filter(|job| !job.has_responded);
        self.checks.has_given_up(silent.map(|job| job.id))
    }

    /// The jobs that this node is healthy enough to scrape.
    pub(super) fn healthy_jobs(&self, all: Arc<[JobVersion]>) -> Arc<[JobVersion]> {
        self.checks.fit_jobs(all)
    }

    /// Returns a discovery update if it may be applied now, or holds it back until the peers
    /// confirm it. `before` is the job's number of targets so far, or `None` if no peer could
    /// confirm the update.
    pub(super) fn admit_update(
        &mut self,
        update: DiscoveryUpdate,
        before: Option<usize>,
    ) -> Option<DiscoveryUpdate> {
        let id = JobId::new(&update.job_name);
        let counts = (before, discovered(&update.groups));
        self.checks
            .admit_update((id, update), counts, clock::monotonic_ms())
    }

    /// Takes the discovery updates that were held back and that the peers have now confirmed.
    pub(super) fn take_confirmed_updates(&mut self) -> Vec<DiscoveryUpdate> {
        self.checks.take_confirmed()
    }

    /// This node's health report for a peer. `digests` has a hash for each group of the peer's
    /// jobs; groups that are the same on this node are left out.
    pub(super) fn report_for(&self, digests: &[u64], jobs: &Jobs) -> Report {
        self.report(jobs).without_jobs_like(digests)
    }

    fn report(&self, jobs: &Jobs) -> Report {
        let links = self.links.all();
        let now_ms = clock::monotonic_ms();
        let receivers = links
            .iter()
            .map(|link| (link.identity.clone(), link.relay_state().report(now_ms)));
        let jobs = jobs.discovery_summaries().map(|job| {
            let report = JobReport {
                hash: job.hash,
                has_answered: job.has_responded,
                is_failing: self.failing_jobs.contains(&job.id),
                discovered: job.discovered_count as u64,
                digest: job.digest,
                ..JobReport::default()
            };
            (job.id.0, report)
        });
        self.checks.report(Report {
            receivers: receivers.collect(),
            is_log_failing: self.is_wal_failing,
            targets_up: self.shard_totals.targets_up,
            targets_down: self.shard_totals.targets_down,
            is_crash_looping: self.runs.is_crash_looping(),
            jobs: jobs.collect(),
            ..Report::default()
        })
    }

    /// Starts a health check if one is due. Its result arrives on the `check_results` channel.
    pub(super) fn check_if_due(
        &mut self,
        shards: &Shards,
        jobs: &Jobs,
        discovery: &Discovery,
        serving: &RequestHandler,
    ) {
        let now_ms = clock::monotonic_ms();
        if self.checks.due_ms().is_none_or(|due_ms| due_ms > now_ms) {
            return;
        }
        self.backlogs
            .start_round(shards, serving.adopted.stats(), &serving.custodian);
        let sources = discovery.status().sources().into_iter();
        let failing = sources.filter(|source| source.state == State::Failing);
        let failing = failing.flat_map(|source| source.jobs);
        self.failing_jobs = failing.map(|name| JobId::new(&name)).collect();
        let own_report = self.report(jobs);
        let asked = self.checks.begin(&own_report, now_ms);
        let conditions = collect(shards.ask_unordered(Message::Condition));
        let own_targets = self
            .checks
            .needs_own_targets(&own_report)
            .then(|| collect(shards.ask_unordered(Message::SharedHealth)));
        let moved = self.checks.targets_to_ask_about();
        let gossip = self.peers.clone();
        let links = self.links.all();
        let finished = self.result_sender.clone();
        let is_muted = serving
            .custodian
            .with(|custody, now| custody.needs_probes(now));
        let untried = self.checks.untried_receivers(&own_report);
        task::spawn(async move {
            let reports = round::fetch_peer_reports(&gossip, asked.count, &own_report);
            let own_targets = OptionFuture::from(own_targets);
            let (conditions, own_targets, peers) = join3(conditions, own_targets, reports).await;
            let moved_targets = round::fetch_target_health(&gossip, &peers, moved).await;
            // If a peer reaches a receiver that fails here, probe the receiver first: it may have
            // recovered while this node is still waiting to retry.
            let needs_probe = |identity: &str| {
                let mut reports = peers.iter().flat_map(|(_, report)| report);
                is_muted
                    || untried.iter().any(|receiver| receiver == identity)
                    || reports.any(|peer| can_relay(&own_report, peer, identity))
            };
            let probed = links.into_iter().filter(|link| needs_probe(&link.identity));
            join_all(probed.map(|link| link.probe())).await;
            let round = HealthCheckResult {
                shard_health: conditions,
                scope: asked,
                peer_reports: peers,
                own_targets: own_targets.flatten().map(|all| all.concat()),
                moved_targets,
            };
            // Ignore the error: the control loop may have ended.
            let _ = finished.send(round).await;
        });
    }

    /// Acts on the result of a health check; see [`Checks::conclude`].
    pub(super) fn apply_check_result(
        &mut self,
        round: HealthCheckResult,
        jobs: &Jobs,
        has_budgets: bool,
    ) {
        if let Some(conditions) = &round.shard_health {
            self.sum_shard_health(conditions);
        }
        let own_report = self.report(jobs);
        let peers = Vec::from_iter(round.peer_reports.iter().map(|(_, report)| report.as_ref()));
        if round.scope.is_full {
            self.choose_relays(&own_report, &round);
            let polls_ms = jobs
                .discovery_summaries()
                .map(|job| (job.id.0, job.poll_ms));
            self.checks.set_poll_intervals_ms(polls_ms.collect());
        }
        let before = BTreeSet::from_iter(self.checks.faults().cloned());
        let own_targets = round.own_targets.as_deref();
        let now_ms = clock::monotonic_ms();
        self.checks
            .record_target_health(own_targets, &round.moved_targets, now_ms);
        self.checks
            .conclude(round.scope, &own_report, &peers, has_budgets, now_ms);
        self.log_changes(&before, jobs);
    }

    fn sum_shard_health(&mut self, conditions: &[Condition]) {
        let mut sum = Condition::default();
        for shard in conditions {
            sum.targets_up += shard.targets_up;
            sum.targets_down += shard.targets_down;
            sum.write_failures += shard.write_failures;
            sum.is_wal_suspended |= shard.is_wal_suspended;
        }
        self.is_wal_failing =
            sum.is_wal_suspended || sum.write_failures > self.shard_totals.write_failures;
        self.shard_totals = sum;
    }

    /// For each receiver that this node cannot reach but a peer can, sends the requests through
    /// that peer.
    fn choose_relays(&self, own_report: &Report, round: &HealthCheckResult) {
        for link in self.links.all() {
            let present = link.relay_state().relay_peer();
            let chosen = choose_relay(
                own_report,
                &round.peer_reports,
                &link.identity,
                present.as_ref(),
            );
            link.set_relay_peer(chosen.cloned());
        }
    }

    fn log_changes(&self, before: &BTreeSet<Fault>, jobs: &Jobs) {
        let after = BTreeSet::from_iter(self.checks.faults().cloned());
        for problem in describe_faults(after.difference(before), jobs) {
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
    pub(super) fn unfit_causes(&self) -> [(&'static str, bool); 5] {
        let has = |cause| self.checks.faults().any(|fault| fault.cause() == cause);
        Fault::CAUSES.map(|cause| (cause, has(cause)))
    }

    pub(super) fn has_faulty_discovery(&self, job: JobId) -> bool {
        self.checks.has_faulty_discovery(job)
    }

    /// What is wrong with this node, even if its peers have the same problems.
    pub(super) fn problems(&self, jobs: &Jobs) -> Vec<Problem> {
        let mut faults = BTreeSet::from_iter(self.checks.faults().cloned());
        for link in self.links.all() {
            if link.relay_state().report(clock::monotonic_ms()).failing_ms >= Some(PROBLEM_AFTER_MS)
            {
                faults.insert(Fault::Receiver(link.identity.clone()));
            }
        }
        // `Fault::Wal` lasts for a while after the disk has recovered, so report it only if the WAL
        // is failing now.
        faults.remove(&Fault::Wal);
        faults.extend(self.is_wal_failing.then_some(Fault::Wal));
        faults.extend(self.runs.is_crash_looping().then_some(Fault::CrashLoop));
        let shrunk = |id: JobId| Fault::Discovery(id.0, Symptom::TooFewTargets);
        faults.extend(
            self.checks
                .unconfirmed_jobs(clock::monotonic_ms())
                .map(shrunk),
        );
        describe_faults(faults.iter(), jobs)
    }
}

/// Describes up to `PROBLEMS_MAX` faults, each as a phrase to put after the node's name.
fn describe_faults<'a>(faults: impl Iterator<Item = &'a Fault>, jobs: &Jobs) -> Vec<Problem> {
    let first = faults.take(PROBLEMS_MAX);
    let problem = |fault: &Fault| match fault {
        Fault::Receiver(identity) => Problem::of_endpoint(identity, describe(fault, jobs), None),
        Fault::Wal => Problem::new(Cause::Disk, describe(fault, jobs)),
        _ => Problem::new(Cause::Unfit, describe(fault, jobs)),
    };
    first.map(problem).collect()
}

fn describe(fault: &Fault, jobs: &Jobs) -> String {
    let (id, symptom) = match fault {
        Fault::Receiver(identity) => return format!("cannot send to the endpoint {identity}"),
        Fault::Wal => return super::condition::WAL_FAILURE_TEXT.to_owned(),
        Fault::Targets => return "could not reach most of its targets".to_owned(),
        Fault::CrashLoop => return "keeps crashing: check why it exits".to_owned(),
        Fault::Discovery(id, symptom) => (id, symptom),
    };
    let name = jobs.name_of(JobId(*id)).unwrap_or("(removed)");
    match symptom {
        Symptom::NoResponse => format!("has no response from the discovery of job {name}"),
        Symptom::TooFewTargets => {
            format!("discovers far fewer targets of job {name} than its peers")
        }
        Symptom::Failing => format!("has an error in the discovery of job {name}"),
        Symptom::Differs => format!("disagrees with its peers on the targets of job {name}"),
    }
}
