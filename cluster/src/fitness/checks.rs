//! Paces a node's health checks, and turns their results into the jobs that it scrapes and the
//! discovery updates that it applies.
//!
//! A node checks itself every few seconds. It asks several peers for their health only while it has
//! a problem itself. Otherwise it asks a single peer now and then, to notice if its own discovery
//! results have gone stale. All times are monotonic.

use super::dead_targets::{DeadTargets, TargetHealth};
use super::findings::Findings;
use super::judge::{self, Fault};
use super::report::Report;
use crate::member::{JobId, JobVersion};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const CHECK_PAUSE_MS: u64 = 5_000;
/// The shorter pause between health checks that applies while a decision waits for the comparison
/// with the peers: whether to apply a suspicious discovery update, or whether a node that keeps
/// crashing may take targets. It applies for at most `URGENT_FOR_MS`.
const URGENT_PAUSE_MS: u64 = 300;
const URGENT_FOR_MS: u64 = 5_000;
/// How often a healthy node compares its targets with one peer's.
const SAMPLE_PAUSE_MS: u64 = 10_000;
/// The most peers that this node compares itself with. In a larger cluster they are chosen at
/// random.
const PEERS_MAX: usize = 12;
/// A discovery update that removes most of a job's targets needs the peers' confirmation. While
/// some peers do not answer, it is applied after this many checks in a row in which the others do
/// not contradict it.
const CLEAR_ROUNDS: u32 = 3;

/// The state of the checks that compare this node's health with that of its peers. `U` is a
/// discovery update.
#[derive(Debug)]
pub struct Checks<U> {
    /// When to check next; `None` while a check runs.
    due_ms: Option<u64>,
    urgent_until_ms: u64,
    sampled_ms: u64,
    /// Whether the peer in the last routine comparison had discovered other targets than this node.
    /// It is set at the start too, so that the first check asks enough peers.
    has_seen_difference: bool,
    /// Whether this node would take a share of the targets if it were healthy.
    is_willing: bool,
    /// Whether this node is in a crash loop, and does not know yet if its peers are too.
    awaits_verdict: bool,
    /// Discovery updates that would remove most targets of a job. They are held back until the
    /// peers confirm the removal.
    doubted: BTreeMap<JobId, Doubted<U>>,
    /// Discovery updates that were held back and may now be applied.
    confirmed: BTreeMap<JobId, U>,
    findings: Findings,
    dead: DeadTargets,
}

#[derive(Debug)]
struct Doubted<U> {
    update: U,
    /// The update's number of targets.
    discovered: usize,
    /// Whether the running comparison with the peers began after this discovery update arrived.
    is_asked: bool,
    /// The number of checks in a row in which the peers did not contradict this discovery update.
    clear_rounds: u32,
}

/// Whom one check asks.
#[derive(Debug, Clone, Copy)]
pub struct Asking {
    /// The most peers to ask, chosen at random.
    pub count: usize,
    /// Whether that is enough to decide if this node has a fault.
    pub is_full: bool,
}

fn pause_ms(is_urgent: bool) -> u64 {
    match is_urgent {
        true => URGENT_PAUSE_MS,
        false => CHECK_PAUSE_MS,
    }
}

impl<U> Checks<U> {
    pub fn new(is_crash_looping: bool, now_ms: u64) -> Self {
        Self {
            due_ms: Some(now_ms + pause_ms(is_crash_looping)),
            urgent_until_ms: now_ms + if is_crash_looping { URGENT_FOR_MS } else { 0 },
            sampled_ms: now_ms,
            has_seen_difference: true,
            is_willing: false,
            awaits_verdict: is_crash_looping,
            doubted: BTreeMap::new(),
            confirmed: BTreeMap::new(),
            findings: Findings::default(),
            dead: DeadTargets::default(),
        }
    }

    /// When to call [`Checks::begin`]; `None` while a check runs.
    pub fn due_ms(&self) -> Option<u64> {
        self.due_ms
    }

    /// The faults for which this node gives up targets.
    pub fn faults(&self) -> impl Iterator<Item = &Fault> {
        self.findings.confirmed()
    }

    /// Whether this node has given up the job for a fault of its discovery.
    pub fn has_faulty_discovery(&self, job: JobId) -> bool {
        (self.faults()).any(|one| matches!(one, Fault::Discovery(id, _) if *id == job.0))
    }

    /// The receivers without any result yet, as after a reload, if this node has given up its
    /// targets for a receiver. It must probe them, or it would take having nothing to send for a
    /// recovery.
    pub fn untried_receivers(&self, own: &Report) -> Vec<String> {
        let is_cut_off = self.faults().any(|one| matches!(one, Fault::Receiver(_)));
        let untried = (own.receivers.iter())
            .filter(|(_, one)| is_cut_off && one.failing_ms.or(one.worked_ms_ago).is_none());
        untried.map(|(identity, _)| identity.clone()).collect()
    }

    /// The jobs with a discovery update that the peers have not confirmed in the usual time.
    pub fn contradicted(&self, now_ms: u64) -> impl Iterator<Item = JobId> {
        let is_late = now_ms > self.urgent_until_ms;
        self.doubted.keys().copied().filter(move |_| is_late)
    }

    /// Whether the node should be an active member, one that takes targets. `is_willing` says
    /// whether it would be active if it were healthy.
    ///
    /// A node in a crash loop stays active, but announces no jobs, and so gets no targets. If it
    /// were inactive, it would not replace the membership entry of its previous run, and that entry
    /// would keep its targets.
    pub fn is_active(&mut self, is_willing: bool) -> bool {
        self.is_willing = is_willing;
        is_willing && !self.awaits_verdict && (!self.is_unfit() || self.is_in_crash_loop())
    }

    fn is_in_crash_loop(&self) -> bool {
        self.faults().any(|fault| *fault == Fault::CrashLoop)
    }

    /// Whether this node has given up at least one job, and each of the `silent` ones, which have
    /// no discovery result yet.
    pub fn has_given_up(&self, mut silent: impl Iterator<Item = JobId>) -> bool {
        let given_up = self.given_up();
        !given_up.is_empty() && silent.all(|job| given_up.contains(&job.0))
    }

    fn is_unfit(&self) -> bool {
        (self.faults()).any(|fault| !matches!(fault, Fault::Discovery(..)))
    }

    fn given_up(&self) -> BTreeSet<u64> {
        let job = |fault: &Fault| match fault {
            Fault::Discovery(id, _) => Some(*id),
            _ => None,
        };
        self.faults().filter_map(job).collect()
    }

    /// The jobs that this node is healthy enough to scrape.
    pub fn fit_jobs(&self, all: Arc<[JobVersion]>) -> Arc<[JobVersion]> {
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
    /// confirm the update; `discovered` is the update's.
    pub fn admit(
        &mut self,
        (id, update): (JobId, U),
        (before, discovered): (Option<usize>, usize),
        now_ms: u64,
    ) -> Option<U> {
        self.confirmed.remove(&id);
        if before.is_none_or(|before| 2 * discovered >= before) {
            self.doubted.remove(&id);
            return Some(update);
        }
        match self.doubted.entry(id) {
            Entry::Occupied(doubted) => {
                let doubted = doubted.into_mut();
                (doubted.update, doubted.discovered) = (update, discovered);
            }
            Entry::Vacant(place) => {
                place.insert(Doubted {
                    update,
                    discovered,
                    is_asked: false,
                    clear_rounds: 0,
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
        std::mem::take(&mut self.confirmed).into_values().collect()
    }

    /// Adds this node's decisions to the `measured` facts about it.
    pub fn report(&self, mut measured: Report) -> Report {
        measured.is_scraping = self.is_willing && !self.is_unfit();
        measured.is_unfit = self.is_willing && self.is_unfit();
        let given_up = self.given_up();
        for (id, job) in &mut measured.jobs {
            job.is_given_up = given_up.contains(id);
            if let Some(doubted) = self.doubted.get(&JobId(*id)) {
                job.discovered = doubted.discovered as u64;
            }
        }
        measured
    }

    /// Sets the time between two polls of discovery, by job id, for the jobs whose sources poll.
    pub fn set_polls_ms(&mut self, polls_ms: BTreeMap<u64, u64>) {
        self.findings.set_polls_ms(polls_ms);
    }

    /// Starts a check. `own` is this node's report. Pass the answers to [`Checks::conclude`].
    pub fn begin(&mut self, own: &Report, now_ms: u64) -> Asking {
        self.due_ms = None;
        (self.doubted.values_mut()).for_each(|one| one.is_asked = true);
        let is_full = judge::is_suspicious(own)
            || std::mem::take(&mut self.has_seen_difference)
            || !(self.doubted.is_empty() && self.findings.is_empty());
        let count = match is_full {
            true => PEERS_MAX,
            false => usize::from(now_ms - self.sampled_ms >= SAMPLE_PAUSE_MS),
        };
        if count > 0 {
            self.sampled_ms = now_ms;
        }
        Asking { count, is_full }
    }

    fn has_lost_targets(&self) -> bool {
        self.faults().any(|fault| *fault == Fault::Targets)
    }

    /// Whether this check needs the health of each of this node's shared targets.
    pub fn needs_own_targets(&self, own: &Report) -> bool {
        !self.has_lost_targets() && (judge::are_most_targets_down(own) || !self.dead.is_empty())
    }

    /// The keys of the targets whose health this check should ask the scraping peers for.
    pub fn targets_to_ask_about(&self) -> Vec<u64> {
        match self.has_lost_targets() {
            true => self.dead.sample(),
            false => Vec::new(),
        }
    }

    /// Takes the health of targets on this node and on its peers, before [`Checks::conclude`]. The
    /// node takes its targets back if they fail on the peers too.
    pub fn note_targets(
        &mut self,
        own: Option<&[TargetHealth]>,
        elsewhere: &[TargetHealth],
        now_ms: u64,
    ) {
        if let Some(own) = own {
            self.dead.note_own(own, now_ms);
        } else if self.dead.note_elsewhere(elsewhere, now_ms) {
            self.findings.dismiss(|fault| *fault == Fault::Targets);
        }
    }

    /// Acts on the result of a check. A peer that did not report is `None`. `has_budgets` means
    /// that nodes limit their samples per second, so the peers may lack room for more targets. A
    /// node that cannot reach a receiver then keeps its targets, and only relays its requests
    /// through a peer.
    pub fn conclude(
        &mut self,
        asked: Asking,
        (own, peers): (&Report, &[Option<&Report>]),
        has_budgets: bool,
        now_ms: u64,
    ) {
        let mut is_urgent = !self.doubted.is_empty() && !asked.is_full;
        self.findings.note_matches(own, peers);
        if asked.is_full {
            self.settle_doubts(own, peers);
            let known = Vec::from_iter(self.faults().cloned());
            let mut faults = judge::faults(own, peers, &known);
            let cover = judge::Cover::of(own, peers);
            faults.retain(|fault| !(has_budgets && matches!(fault, Fault::Receiver(_))));
            faults.retain(|fault| !(self.dead.are_to_blame && *fault == Fault::Targets));
            faults.retain(|fault| cover.allows(fault));
            self.findings.dismiss(|fault| !cover.allows(fault));
            self.findings.observe(&faults, now_ms);
        } else {
            self.has_seen_difference = peers.iter().flatten().any(|peer| peer.jobs != own.jobs);
            is_urgent |= self.has_seen_difference;
        }
        let is_early = now_ms < self.urgent_until_ms;
        self.awaits_verdict &= is_early && peers.is_empty();
        is_urgent |= self.awaits_verdict || is_early && !self.doubted.is_empty();
        self.due_ms = Some(now_ms + pause_ms(is_urgent));
    }

    fn settle_doubts(&mut self, own: &Report, peers: &[Option<&Report>]) {
        let needed = match peers.contains(&None) {
            true => CLEAR_ROUNDS,
            false => 1,
        };
        let is_settled = |id: &JobId, one: &mut Doubted<U>| {
            let is_clear = one.is_asked && !judge::is_shrink_contradicted(own, peers, id.0);
            one.clear_rounds = if is_clear { one.clear_rounds + 1 } else { 0 };
            one.clear_rounds >= needed
        };
        let settled = self.doubted.extract_if(.., is_settled);
        (self.confirmed).extend(settled.map(|(id, one)| (id, one.update)));
    }
}
