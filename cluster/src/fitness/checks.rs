//! Paces a node's health checks, and turns their results into the jobs that it scrapes and the
//! discovery updates that it applies.
//!
//! A node checks itself every few seconds. It asks several peers for their health only while it has
//! a problem itself. Otherwise it asks a single peer now and then, to notice if its own discovery
//! results have gone stale. All times are monotonic.

use super::dead_targets::{DeadTargets, TargetHealth};
use super::findings::FaultTracker;
use super::judge::{self, Fault};
use super::report::Report;
use crate::member::{JobId, JobVersion};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const CHECK_INTERVAL_MS: u64 = 5_000;
/// The shorter pause between health checks that applies while a decision waits for the comparison
/// with the peers: whether to apply a suspicious discovery update, or whether a node that keeps
/// crashing may take targets. It applies for at most `URGENT_FOR_MS`.
const URGENT_INTERVAL_MS: u64 = 300;
const URGENT_FOR_MS: u64 = 5_000;
/// How often a healthy node compares its targets with one peer's.
const COMPARISON_INTERVAL_MS: u64 = 10_000;
/// The most peers that this node compares itself with. In a larger cluster they are chosen at
/// random.
const PEERS_MAX: usize = 12;
/// A discovery update that removes most of a job's targets needs the peers' confirmation. While
/// some peers do not respond, it is applied after this many checks in a row in which the others do
/// not contradict it.
const UNCONTRADICTED_CHECKS_MIN: u32 = 3;

/// Schedules the checks that compare this node's health with its peers', and keeps their results.
/// `U` is the type of a discovery update.
#[derive(Debug)]
pub struct Checks<U> {
    /// When to check next; `None` while a check runs.
    due_ms: Option<u64>,
    urgent_until_ms: u64,
    last_comparison_ms: u64,
    /// Whether the peer in the last routine comparison had discovered other targets than this node.
    /// It is set at the start too, so that the first check asks enough peers.
    has_seen_difference: bool,
    /// Whether this node would take a share of the targets if it were healthy.
    wants_targets: bool,
    /// Whether this node is in a crash loop, and does not know yet if its peers are too.
    awaits_crash_loop_check: bool,
    /// Discovery updates that would remove most targets of a job. They are held back until the
    /// peers confirm the removal.
    held_updates: BTreeMap<JobId, HeldUpdate<U>>,
    /// Discovery updates that were held back and may now be applied.
    confirmed_updates: BTreeMap<JobId, U>,
    fault_tracker: FaultTracker,
    dead_targets: DeadTargets,
}

#[derive(Debug)]
struct HeldUpdate<U> {
    update: U,
    /// The update's number of targets.
    discovered: usize,
    /// Whether the running comparison with the peers began after this discovery update arrived.
    is_being_checked: bool,
    /// The number of checks in a row in which the peers did not contradict this discovery update.
    uncontradicted_checks: u32,
}

/// How many peers a health check asks for their reports.
#[derive(Debug, Clone, Copy)]
pub struct CheckScope {
    /// The most peers to ask, chosen at random.
    pub count: usize,
    /// Whether enough peers are asked to decide if this node has a fault.
    pub is_full: bool,
}

fn pause_ms(is_urgent: bool) -> u64 {
    match is_urgent {
        true => URGENT_INTERVAL_MS,
        false => CHECK_INTERVAL_MS,
    }
}

impl<U> Checks<U> {
    pub fn new(is_crash_looping: bool, now_ms: u64) -> Self {
        Self {
            due_ms: Some(now_ms + pause_ms(is_crash_looping)),
            urgent_until_ms: now_ms + if is_crash_looping { URGENT_FOR_MS } else { 0 },
            last_comparison_ms: now_ms,
            has_seen_difference: true,
            wants_targets: false,
            awaits_crash_loop_check: is_crash_looping,
            held_updates: BTreeMap::new(),
            confirmed_updates: BTreeMap::new(),
            fault_tracker: FaultTracker::default(),
            dead_targets: DeadTargets::default(),
        }
    }

    /// When to call [`Checks::begin`]; `None` while a check runs.
    pub fn due_ms(&self) -> Option<u64> {
        self.due_ms
    }

    /// The faults for which this node gives up targets.
    pub fn faults(&self) -> impl Iterator<Item = &Fault> {
        self.fault_tracker.confirmed()
    }

    /// Whether this node has given up the job for a fault of its discovery.
    pub fn has_faulty_discovery(&self, job: JobId) -> bool {
        self.faults()
            .any(|fault| matches!(fault, Fault::Discovery(id, _) if *id == job.0))
    }

    /// The receivers to probe, if this node has given up its targets because it cannot reach a
    /// receiver. These are the receivers without a result yet, as after a reload. Without a probe,
    /// having nothing to send would look like a recovery.
    pub fn untried_receivers(&self, own: &Report) -> Vec<String> {
        let is_cut_off = self
            .faults()
            .any(|fault| matches!(fault, Fault::Receiver(_)));
        let untried = own.receivers.iter().filter(|(_, report)| {
            is_cut_off && report.failing_ms.or(report.worked_ms_ago).is_none()
        });
        untried.map(|(identity, _)| identity.clone()).collect()
    }

    /// The jobs with a discovery update that the peers have not confirmed in the usual time.
    pub fn unconfirmed_jobs(&self, now_ms: u64) -> impl Iterator<Item = JobId> {
        let is_late = now_ms > self.urgent_until_ms;
        self.held_updates.keys().copied().filter(move |_| is_late)
    }

    /// Whether the node should be an active member, one that takes targets. `wants_targets` says
    /// whether it would be active if it were healthy.
    ///
    /// A node in a crash loop stays active, but announces no jobs, and so gets no targets. If it
    /// were inactive, it would not replace the membership entry of its previous run, and that entry
    /// would keep its targets.
    pub fn is_active(&mut self, wants_targets: bool) -> bool {
        self.wants_targets = wants_targets;
        wants_targets
            && !self.awaits_crash_loop_check
            && (!self.is_unfit() || self.is_in_crash_loop())
    }

    fn is_in_crash_loop(&self) -> bool {
        self.faults().any(|fault| *fault == Fault::CrashLoop)
    }

    /// Whether this node has given up at least one job, including all the `silent` jobs, which have
    /// no discovery result yet.
    pub fn has_given_up(&self, mut silent: impl Iterator<Item = JobId>) -> bool {
        let given_up = self.given_up_jobs();
        !given_up.is_empty() && silent.all(|job| given_up.contains(&job.0))
    }

    fn is_unfit(&self) -> bool {
        self.faults()
            .any(|fault| !matches!(fault, Fault::Discovery(..)))
    }

    fn given_up_jobs(&self) -> BTreeSet<u64> {
        let job = |fault: &Fault| match fault {
            Fault::Discovery(id, _) => Some(*id),
            _ => None,
        };
        self.faults().filter_map(job).collect()
    }

    /// The jobs that this node is healthy enough to scrape.
    pub fn fit_jobs(&self, all: Arc<[JobVersion]>) -> Arc<[JobVersion]> {
        let given_up = self.given_up_jobs();
        if self.is_in_crash_loop() {
            return Arc::default();
        } else if given_up.is_empty() {
            return all;
        }
        let kept = all
            .iter()
            .filter(|version| !given_up.contains(&version.job.0));
        kept.copied().collect()
    }

    /// Returns the discovery update, or holds it back if it would remove most of a job's targets:
    /// if the update were wrong, their series would be marked stale although other nodes can
    /// continue them. `before` is the job's number of targets so far, or `None` if no peer could
    /// confirm the update; `discovered` is the update's.
    pub fn admit_update(
        &mut self,
        (id, update): (JobId, U),
        (before, discovered): (Option<usize>, usize),
        now_ms: u64,
    ) -> Option<U> {
        self.confirmed_updates.remove(&id);
        if before.is_none_or(|before| 2 * discovered >= before) {
            self.held_updates.remove(&id);
            return Some(update);
        }
        match self.held_updates.entry(id) {
            Entry::Occupied(held) => {
                let held = held.into_mut();
                held.update = update;
                held.discovered = discovered;
            }
            Entry::Vacant(place) => {
                place.insert(HeldUpdate {
                    update,
                    discovered,
                    is_being_checked: false,
                    uncontradicted_checks: 0,
                });
                self.urgent_until_ms = now_ms + URGENT_FOR_MS;
                self.due_ms = self.due_ms.map(|_| now_ms);
            }
        }
        None
    }

    /// Takes the discovery updates that were held back until the peers confirmed them, and may now
    /// be applied.
    pub fn take_confirmed(&mut self) -> Vec<U> {
        std::mem::take(&mut self.confirmed_updates)
            .into_values()
            .collect()
    }

    /// Adds this node's decisions to the `measured` facts about it.
    pub fn report(&self, mut measured: Report) -> Report {
        measured.is_scraping = self.wants_targets && !self.is_unfit();
        measured.is_unfit = self.wants_targets && self.is_unfit();
        let given_up = self.given_up_jobs();
        for (id, job) in &mut measured.jobs {
            job.is_given_up = given_up.contains(id);
            if let Some(held) = self.held_updates.get(&JobId(*id)) {
                job.discovered = held.discovered as u64;
            }
        }
        measured
    }

    /// Sets the time between two polls of discovery, by job id, for the jobs whose sources poll.
    pub fn set_poll_intervals_ms(&mut self, polls_ms: BTreeMap<u64, u64>) {
        self.fault_tracker.set_poll_intervals_ms(polls_ms);
    }

    /// Starts a check. `own` is this node's report. Pass the responses to [`Checks::conclude`].
    pub fn begin(&mut self, own: &Report, now_ms: u64) -> CheckScope {
        self.due_ms = None;
        self.held_updates
            .values_mut()
            .for_each(|held| held.is_being_checked = true);
        let is_full = judge::is_suspicious(own)
            || std::mem::take(&mut self.has_seen_difference)
            || !(self.held_updates.is_empty() && self.fault_tracker.is_empty());
        let count = match is_full {
            true => PEERS_MAX,
            false => usize::from(now_ms - self.last_comparison_ms >= COMPARISON_INTERVAL_MS),
        };
        if count > 0 {
            self.last_comparison_ms = now_ms;
        }
        CheckScope { count, is_full }
    }

    fn has_lost_targets(&self) -> bool {
        self.faults().any(|fault| *fault == Fault::Targets)
    }

    /// Whether this check needs the health of each of this node's shared targets.
    pub fn needs_own_targets(&self, own: &Report) -> bool {
        !self.has_lost_targets()
            && (judge::are_most_targets_down(own) || !self.dead_targets.is_empty())
    }

    /// The keys of the targets whose health this check should ask the scraping peers for.
    pub fn targets_to_ask_about(&self) -> Vec<u64> {
        match self.has_lost_targets() {
            true => self.dead_targets.sample(),
            false => Vec::new(),
        }
    }

    /// Records the health of targets on this node (`own`) or on its peers (`elsewhere`). Call it
    /// before [`Checks::conclude`]. The node takes its targets back if they fail on the peers too.
    pub fn record_target_health(
        &mut self,
        own: Option<&[TargetHealth]>,
        elsewhere: &[TargetHealth],
        now_ms: u64,
    ) {
        if let Some(own) = own {
            self.dead_targets.record_local_health(own, now_ms);
        } else if self.dead_targets.record_peer_health(elsewhere, now_ms) {
            self.fault_tracker.dismiss(|fault| *fault == Fault::Targets);
        }
    }

    /// Acts on the result of a check. A peer that did not report is `None`. `has_budgets` means
    /// that nodes limit their samples per second, so the peers may lack the capacity for more
    /// targets. A node that cannot reach a receiver then keeps its targets, and only relays its
    /// requests through a peer.
    pub fn conclude(
        &mut self,
        asked: CheckScope,
        own: &Report,
        peers: &[Option<&Report>],
        has_budgets: bool,
        now_ms: u64,
    ) {
        let mut is_urgent = !self.held_updates.is_empty() && !asked.is_full;
        self.fault_tracker.record_matches(own, peers);
        if asked.is_full {
            self.confirm_held_updates(own, peers);
            let known = Vec::from_iter(self.faults().cloned());
            let mut faults = judge::faults(own, peers, &known);
            let cover = judge::PeerCoverage::of(own, peers);
            faults.retain(|fault| !(has_budgets && matches!(fault, Fault::Receiver(_))));
            faults.retain(|fault| {
                !(self.dead_targets.is_cause_of_failures && *fault == Fault::Targets)
            });
            faults.retain(|fault| cover.allows(fault));
            self.fault_tracker.dismiss(|fault| !cover.allows(fault));
            self.fault_tracker.observe(&faults, now_ms);
        } else {
            self.has_seen_difference = peers.iter().flatten().any(|peer| peer.jobs != own.jobs);
            is_urgent |= self.has_seen_difference;
        }
        let is_early = now_ms < self.urgent_until_ms;
        self.awaits_crash_loop_check &= is_early && peers.is_empty();
        is_urgent |= self.awaits_crash_loop_check || is_early && !self.held_updates.is_empty();
        self.due_ms = Some(now_ms + pause_ms(is_urgent));
    }

    fn confirm_held_updates(&mut self, own: &Report, peers: &[Option<&Report>]) {
        let needed = match peers.contains(&None) {
            true => UNCONTRADICTED_CHECKS_MIN,
            false => 1,
        };
        let is_settled = |id: &JobId, held: &mut HeldUpdate<U>| {
            let is_clear =
                held.is_being_checked && !judge::is_shrink_contradicted(own, peers, id.0);
            held.uncontradicted_checks = if is_clear {
                held.uncontradicted_checks + 1
            } else {
                0
            };
            held.uncontradicted_checks >= needed
        };
        let settled = self.held_updates.extract_if(.., is_settled);
        self.confirmed_updates
            .extend(settled.map(|(id, held)| (id, held.update)));
    }
}
