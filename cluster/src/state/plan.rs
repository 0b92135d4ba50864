//! Planned changes: turns the state that this node wants to have into a change that takes effect on
//! all nodes at the same time.
//!
//! The node proposes the change in its own entry of the membership table, collects every member's
//! confirmation, and then marks the change as agreed. A change that is not agreed never takes
//! effect, so it does no harm if a member misses a proposal.

mod poll;

use super::lead::{self, Confirmers, SKEW_MS_MAX};
use super::peers::Peer;
use super::{DesiredState, Event, State};
use crate::limits::{HEAVY_MAX, JOBS_MAX};
use crate::member::{HeavyTarget, JobId, JobVersion, Member, Planned, Stage};
use crate::now::Now;
use poll::Polling;
use std::collections::HashMap;
use std::sync::Arc;

/// A safety margin: members stop confirming a proposal this long before the proposer stops
/// accepting confirmations. The margin is capped at a fifth of the time between the proposal and
/// its taking effect.
const CONFIRM_MARGIN_MS: i64 = 400;
/// Once a change has been in force this long, this node's member entry is rewritten without the
/// state that preceded the change.
const COMPACT_AFTER_MS: i64 = 10_000;
/// An inactive node rewrites its entry this often, so that it does not expire.
const RENEW_MS: i64 = super::table::RETENTION_MS / 2;
/// The base length of a round: the period in which a large cluster batches proposals.
const ROUND_MS_MIN: u64 = 1_800;
/// The time added for each member to a round, the period in which a large cluster batches
/// proposals.
const ROUND_MS_PER_NODE: u64 = 5;

/// In a cluster where no member owns targets yet, a change is agreed only once one in this many
/// live members has proposed to join, or after `FIRST_OWNERS_MS_MAX`. Otherwise the first few
/// members would own every target.
const MEMBERS_PER_FIRST_OWNER: usize = 5;
const FIRST_OWNERS_MS_MAX: u64 = 30_000;

/// What this node wants to change, and how far it has got.
#[derive(Debug, Default)]
pub(super) struct Plan {
    desired: Option<DesiredState>,
    /// The pseudo-target that announces this node's layout in its list of heavy targets; see
    /// `HeavyTarget::LAYOUT`.
    layout: Option<HeavyTarget>,
    proposal: Option<Proposal>,
    /// When the engine became ready to scrape; monotonic.
    ready_since_ms: Option<u64>,
    /// When the desired state began to differ from the published one; monotonic.
    differs_since_ms: Option<u64>,
    /// When this node's entry was last written; monotonic.
    written_ms: u64,
    /// The job settings that this node or its previous incarnation last published.
    published_jobs: Arc<[JobVersion]>,
    polling: Polling,
}

/// This node's pending proposal, which other members have yet to confirm.
#[derive(Debug)]
struct Proposal {
    /// When it was first proposed; monotonic.
    first_ms: u64,
    lead_ms: i64,
    /// The number of failed attempts.
    failures: u32,
}

impl Plan {
    pub(super) fn desired(&self) -> Option<&DesiredState> {
        self.desired.as_ref()
    }

    pub(super) fn set_desired(&mut self, mut desired: DesiredState) {
        let layout = desired
            .jobs
            .last()
            .filter(|job| job.job == HeavyTarget::LAYOUT);
        self.layout = layout.map(|version| HeavyTarget {
            key: version.config_hash,
            job: version.job,
            ..HeavyTarget::budget(0)
        });
        if self.layout.is_some() {
            desired.jobs = desired.jobs[..desired.jobs.len() - 1].into();
        }
        // Truncate the lists, because peers would reject a member entry that exceeds the limits.
        if desired.jobs.len() > JOBS_MAX {
            desired.jobs = desired.jobs[..JOBS_MAX].into();
        }
        if let Some(heavy) = desired
            .heavy
            .as_mut()
            .filter(|heavy| heavy.len() > HEAVY_MAX)
        {
            *heavy = heavy[..HEAVY_MAX].into();
        }
        self.desired = Some(desired);
    }

    /// The list of heavy targets to publish: the result of `costs_to_publish`, with its layout
    /// entry replaced by the current one.
    fn heavy_targets(&self, desired: &DesiredState, before: &Stage) -> Arc<[HeavyTarget]> {
        let costs = costs_to_publish(desired, before);
        let mut all = Vec::from_iter(without_layout(&costs).copied());
        if let Some(layout) = self.layout.filter(|_| all.len() < HEAVY_MAX) {
            all.insert(all.partition_point(|target| *target < layout), layout);
        }
        all.into()
    }

    /// Whether a change is waiting to be proposed or confirmed.
    pub(super) fn is_pending(&self) -> bool {
        self.proposal.is_some() || self.differs_since_ms.is_some()
    }

    /// How long a change has been waiting to be proposed. The first call begins the wait.
    pub(super) fn wait_to_propose_ms(&mut self, now: Now) -> u64 {
        let wanted_ms = *self.differs_since_ms.get_or_insert(now.monotonic_ms);
        now.monotonic_ms.saturating_sub(wanted_ms)
    }

    pub(super) fn has_proposal(&self) -> bool {
        self.proposal.is_some()
    }

    /// Gives up the proposal, because the member entry that contains it is no longer valid.
    pub(super) fn drop_proposal(&mut self) {
        self.proposal = None;
    }

    /// Remembers the previous incarnation's job settings, so that unchanged settings keep the time
    /// at which they were first used.
    pub(super) fn inherit_jobs(&mut self, jobs: Arc<[JobVersion]>) {
        self.published_jobs = jobs;
    }

    pub(super) fn note_written(&mut self, now: Now) {
        self.written_ms = now.monotonic_ms;
    }
}

/// Whether this node may confirm a member's entry. It may not if the entry proposes a change so
/// close to its start that the news of the agreement could arrive after the change takes effect.
pub(super) fn may_confirm(member: &Member, now: Now) -> bool {
    let proposed = member.next.as_ref().filter(|next| !next.is_agreed);
    proposed.is_none_or(|next| {
        let lead_ms = lead_ms_of(next);
        let left_ms = lead::agreement_ms(lead_ms) + CONFIRM_MARGIN_MS.min(lead_ms / 5);
        now.unix_ms <= next.stage.from_ms.saturating_sub(left_ms)
    })
}

fn without_layout(all: &[HeavyTarget]) -> impl Iterator<Item = &HeavyTarget> {
    all.iter()
        .filter(|target| target.job != HeavyTarget::LAYOUT)
}

fn same_settings(a: &[JobVersion], b: &[JobVersion]) -> bool {
    let settings = |version: &JobVersion| (version.job, version.config_hash);
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| settings(a) == settings(b))
}

/// The target costs and load stats to publish. A restarted node knows only its budget (its limit
/// in samples per second), and keeps the rest of its previous report.
fn costs_to_publish(desired: &DesiredState, before: &Stage) -> Arc<[HeavyTarget]> {
    let Some(heavy) = &desired.heavy else {
        return before.heavy.clone();
    };
    let is_budget = |target: &&HeavyTarget| target.job == HeavyTarget::BUDGET;
    if heavy.is_empty() || !heavy.iter().all(|target| is_budget(&target)) {
        return heavy.clone();
    }
    let others = before.heavy.iter().filter(|target| !is_budget(target));
    let mut all: Vec<HeavyTarget> = others.chain(heavy.iter()).copied().collect();
    all.sort();
    all.into()
}

/// The jobs whose settings differ between `a` and `b`, or that are in only one of the lists.
fn changed_jobs(a: &[JobVersion], b: &[JobVersion]) -> Vec<JobId> {
    let differs = |version: &&JobVersion, others: &[JobVersion]| {
        let same = |other: &JobVersion| {
            (other.job, other.config_hash) == (version.job, version.config_hash)
        };
        !others.iter().any(same)
    };
    let gone = a.iter().filter(|version| differs(version, b));
    let fresh = b.iter().filter(|version| differs(version, a));
    gone.chain(fresh).map(|version| version.job).collect()
}

fn lead_ms_of(next: &Planned) -> i64 {
    next.stage.from_ms.saturating_sub(next.proposed_ms)
}

/// If the member's proposal arrived too late for this node to confirm, returns how long the member
/// may still accept confirmations.
pub(super) fn late_proposal_open_ms(member: &Member, now: Now) -> Option<u64> {
    let next = member.next.as_ref().filter(|_| !may_confirm(member, now))?;
    // The proposer gives up after at most half of the time between the proposal and its taking
    // effect. Rounding the start time up may have added up to `grid_ms` to that time.
    let open_ms = lead_ms_of(next).saturating_add(lead::MEMBERSHIP_CHANGE.grid_ms) / 2;
    Some(open_ms.clamp(0, 2 * SKEW_MS_MAX) as u64)
}

/// The length of a round: the period in which a large cluster batches proposals. It is long enough
/// to collect all confirmations, and equal for similar member counts.
pub(super) fn round_ms(members: usize) -> i64 {
    let agreed_ms = ROUND_MS_MIN + ROUND_MS_PER_NODE * members as u64;
    agreed_ms.div_ceil(1_000).next_power_of_two() as i64 * 1_000
}

impl State {
    /// Advances this node's entry towards the desired state.
    pub(super) fn plan_step(&mut self, now: Now) {
        if !self.may_gossip() {
            return;
        }
        let own = self.table.member(&self.own.name).cloned();
        let Some(own) = own.filter(|member| member.incarnation == self.own.incarnation) else {
            return;
        };
        let proposed = own.next.as_ref().filter(|next| !next.is_agreed);
        if let Some(proposed) = proposed {
            self.agree_or_retry(&own, proposed, now);
            return;
        }
        let in_force = own.next.as_ref().filter(|n| n.stage.from_ms <= now.unix_ms);
        if own.next.is_some() && in_force.is_none() {
            return;
        }
        let stage = own.stage_at(now.unix_ms);
        let wanted = self.desired_change(stage, now);
        if wanted.is_none() {
            self.plan.differs_since_ms = None;
        }
        if let Some(wanted) = wanted {
            if let Some(from_ms) = self.time_to_propose(now) {
                self.propose(stage.clone(), wanted, from_ms, None, now);
            }
        } else if in_force
            .is_some_and(|n| n.stage.from_ms.saturating_add(COMPACT_AFTER_MS) <= now.unix_ms)
        {
            self.write_own_entry(stage.clone(), None, now);
        } else if in_force.is_none()
            && !stage.is_active
            && stage.from_ms.saturating_add(RENEW_MS) <= now.unix_ms
        {
            let from_ms = now.unix_ms;
            self.write_own_entry(
                Stage {
                    from_ms,
                    ..stage.clone()
                },
                None,
                now,
            );
        }
    }

    /// The desired state, if it differs from the published state in `stage`.
    fn desired_change(&mut self, stage: &Stage, now: Now) -> Option<DesiredState> {
        let desired = self.plan.desired.clone()?;
        let may_start = stage.is_active || desired.is_active && self.has_min_size(now);
        let is_same = if desired.is_active && may_start {
            stage.is_active
                && stage.weight == desired.weight
                && same_settings(&stage.jobs, &desired.jobs)
                && stage.heavy == self.plan.heavy_targets(&desired, stage)
        } else {
            !stage.is_active
        };
        (!is_same).then_some(desired)
    }

    /// Sets each job's `since_ms` to the earliest time at which any member is known to have used
    /// the same settings, so that a restart does not make the settings look newer.
    fn backdate_jobs(&mut self, jobs: &[JobVersion]) -> Arc<[JobVersion]> {
        let mut first = HashMap::<(JobId, u64), i64>::new();
        for version in jobs {
            first.insert((version.job, version.config_hash), version.since_ms);
        }
        let mut note = |version: &JobVersion| {
            if let Some(since_ms) = first.get_mut(&(version.job, version.config_hash)) {
                *since_ms = version.since_ms.min(*since_ms);
            }
        };
        self.plan.published_jobs.iter().for_each(&mut note);
        for member in self.table.members() {
            let next = member.next.as_ref().map(|next| &next.stage);
            let stages = next.into_iter().chain([&member.now]);
            stages.flat_map(|stage| &*stage.jobs).for_each(&mut note);
        }
        let since = |version: &JobVersion| {
            let first = first.get(&(version.job, version.config_hash));
            JobVersion {
                since_ms: first.copied().unwrap_or(version.since_ms),
                ..*version
            }
        };
        self.plan.published_jobs = jobs.iter().map(since).collect();
        self.plan.published_jobs.clone()
    }

    /// Whether the cluster has reached `wait_for_size`, or the wait has timed out.
    fn has_min_size(&mut self, now: Now) -> bool {
        let since_ms = *self.plan.ready_since_ms.get_or_insert(now.monotonic_ms);
        let waited_ms = now.monotonic_ms.saturating_sub(since_ms);
        let timeout_ms = self.own.wait_timeout_ms;
        if timeout_ms > 0 && waited_ms >= timeout_ms {
            return true;
        }
        let alive = self.table.members().filter(|member| {
            member.name == self.own.name || !self.is_dead(member) && self.is_up(member)
        });
        let least = self.own.wait_for_size as usize;
        alive.take(least).count() == least
    }

    /// Proposes `desired`, to take effect at `least_ms` or later.
    fn propose(
        &mut self,
        before: Stage,
        desired: DesiredState,
        least_ms: i64,
        failed: Option<Proposal>,
        now: Now,
    ) {
        let mut stage = Stage {
            from_ms: now.unix_ms,
            is_active: desired.is_active,
            weight: desired.weight,
            jobs: self.backdate_jobs(&desired.jobs),
            heavy: self.plan.heavy_targets(&desired, &before),
        };
        self.plan.differs_since_ms = None;
        let proposed_ms = now.unix_ms;
        let others = self.confirmers(now).count();
        let is_alone = others == 0 && !self.pause.may_have_missed_joins(now);
        // A change that needs no other member's confirmation is agreed at once, unless this node
        // has lost the quorum: then it must not act as if it were the only member.
        if is_alone && !self.quorum.is_isolated() && !self.may_have_rival(now) {
            let from_ms = stage.from_ms;
            let next = Planned {
                stage,
                is_agreed: true,
                proposed_ms,
            };
            self.write_own_entry(before, Some(next), now);
            self.plan.proposal = None;
            let after_ms = failed.map_or(0, |f| now.monotonic_ms.saturating_sub(f.first_ms));
            self.events.push(Event::Agreed { from_ms, after_ms });
            return;
        }
        let failures = failed.as_ref().map_or(0, |failed| {
            failed.failures + u32::from(!self.awaits_first_owners(failed.first_ms, now))
        });
        let is_of_jobs = before.is_active
            && stage.is_active
            && before.weight == stage.weight
            && without_layout(&before.heavy).eq(without_layout(&stage.heavy))
            && !self.is_large()
            && !self.has_heavy_target(&changed_jobs(&before.jobs, &stage.jobs));
        let lead = match is_of_jobs {
            true => lead::JOB_CHANGE,
            false => lead::MEMBERSHIP_CHANGE,
        };
        let lead_ms = lead.ms(self.confirmer_stats(others, now), failures);
        let earliest_ms = now.unix_ms.saturating_add(lead_ms);
        let from_ms = earliest_ms
            .div_euclid(lead.grid_ms)
            .saturating_add(1)
            .saturating_mul(lead.grid_ms);
        let (from_ms, lead_ms) = match from_ms < least_ms {
            true => (least_ms, least_ms.saturating_sub(now.unix_ms)),
            false => (from_ms, lead_ms),
        };
        debug_assert!(
            lead_ms > 0 && from_ms > now.unix_ms,
            "BUG: a proposal leaves no time to confirm it"
        );
        stage.from_ms = from_ms;
        let next = Planned {
            stage,
            is_agreed: false,
            proposed_ms,
        };
        self.write_own_entry(before, Some(next), now);
        self.plan.proposal = Some(Proposal {
            first_ms: failed.map_or(now.monotonic_ms, |failed| failed.first_ms),
            lead_ms,
            failures,
        });
        let others = others as u32;
        self.events.push(Event::Proposed { from_ms, others });
    }

    /// Whether any of `jobs` has a target so expensive that its owner is chosen by load rather than
    /// by the hash ring. Moving that target would move targets of other jobs too.
    fn has_heavy_target(&self, jobs: &[JobId]) -> bool {
        let mut stages = self.table.members().flat_map(|member| {
            let next = member.next.as_ref().map(|next| &next.stage);
            next.into_iter().chain([&member.now])
        });
        let is_of_changed_job = |target: &HeavyTarget| jobs.contains(&target.job);
        stages.any(|stage| stage.heavy.iter().any(is_of_changed_job))
    }

    /// The worst round trip time and clock skew among the members that have to confirm a change.
    fn confirmer_stats(&self, count: usize, now: Now) -> Confirmers {
        let peers = || self.confirmers(now).filter_map(|o| self.peers.get(&o.name));
        let skews = peers().filter_map(|peer| peer.skew_ms);
        let round_trips = peers().filter_map(|peer| peer.round_trip_ms);
        Confirmers {
            count,
            round_trip_ms: round_trips.max().unwrap_or(0),
            skew_ms: skews.map(i64::saturating_abs).max().unwrap_or(0),
        }
    }

    /// Marks the proposal as agreed once all members have confirmed it. If its deadline passes
    /// first, proposes it again.
    fn agree_or_retry(&mut self, own: &Member, proposed: &Planned, now: Now) {
        let proposal = self.plan.proposal.as_ref();
        let Some((first_ms, lead_ms)) =
            proposal.map(|proposal| (proposal.first_ms, proposal.lead_ms))
        else {
            self.write_own_entry(own.now.clone(), None, now);
            return;
        };
        // A node that has no targets stops at once, so its join must not take effect afterwards.
        if !own.now.is_active && self.plan.desired().is_some_and(|state| !state.is_active) {
            self.plan.drop_proposal();
            return self.write_own_entry(own.now.clone(), None, now);
        }
        let from_ms = proposed.stage.from_ms;
        let is_late = now.unix_ms > from_ms.saturating_sub(lead::agreement_ms(lead_ms));
        let entry = (own.incarnation, own.version);
        if is_late {
            self.plan
                .differs_since_ms
                .get_or_insert(self.plan.written_ms);
            let Some(least_ms) = self.time_to_propose(now) else {
                return;
            };
            let failed = self.plan.proposal.take();
            match self.desired_change(&own.now, now) {
                Some(desired) => self.propose(own.now.clone(), desired, least_ms, failed, now),
                None => self.write_own_entry(own.now.clone(), None, now),
            }
        } else if !self.quorum.is_isolated()
            && self.is_confirmed_by_all(entry, now)
            && !self.awaits_first_owners(first_ms, now)
        {
            let after_ms = now.monotonic_ms.saturating_sub(first_ms);
            let agreed = Planned {
                is_agreed: true,
                proposed_ms: proposed.proposed_ms,
                stage: proposed.stage.clone(),
            };
            self.plan.proposal = None;
            self.write_own_entry(own.now.clone(), Some(agreed), now);
            // Tell the peers at once that the change is agreed, even those that were just
            // contacted.
            self.peers.reset_retries();
            self.events.push(Event::Agreed { from_ms, after_ms });
        }
    }

    /// Whether a proposal that was first made at `first_ms` must wait for more members to propose
    /// joining; see `MEMBERS_PER_FIRST_OWNER`.
    fn awaits_first_owners(&self, first_ms: u64, now: Now) -> bool {
        let living = || self.table.members().filter(|member| !self.is_dead(member));
        let is_owner = |member: &Arc<Member>| {
            member.stage_at(i64::MAX).is_active || member.stage_at(now.unix_ms).is_active
        };
        if now.monotonic_ms >= first_ms.saturating_add(FIRST_OWNERS_MS_MAX)
            || living().any(is_owner)
        {
            return false;
        }
        let live = || living().filter(|member| member.name == self.own.name || self.is_up(member));
        let has_proposed =
            |member: &&Arc<Member>| member.next.iter().any(|next| next.stage.is_active);
        live().filter(has_proposed).count() < live().count() / MEMBERS_PER_FIRST_OWNER
    }

    /// Writes the next version of this node's entry.
    fn write_own_entry(&mut self, stage: Stage, next: Option<Planned>, now: Now) {
        let version = self
            .table
            .member(&self.own.name)
            .map_or(0, |member| member.version);
        let member = Member {
            version: version.saturating_add(1),
            now: stage,
            next,
            ..self.inactive_entry(now)
        };
        self.put_own_entry(member, now);
    }

    /// The members that must learn of a change before it takes effect: all that are not dead and
    /// that scrape, will scrape, or could start to.
    fn confirmers(&self, now: Now) -> impl Iterator<Item = &Arc<Member>> {
        self.table
            .members()
            .filter(move |member| self.must_confirm(member, now))
    }

    fn must_confirm(&self, member: &Member, now: Now) -> bool {
        let peer = self.peers.get(&member.name);
        // An inactive node is never declared dead. If it vanishes while joining, it must not block
        // the changes of others.
        let is_gone = || peer.is_some_and(|peer| peer.has_detector_report && !peer.is_up);
        let is_coming = member.next.as_ref().is_some_and(|next| {
            let may_be_agreed = || next.stage.from_ms > now.unix_ms && !is_gone();
            next.stage.is_active && (next.is_agreed || may_be_agreed())
        });
        // A member that has left and stopped cannot confirm anything, so an inactive member counts
        // only while it is up.
        let is_active = member.stage_at(now.unix_ms).is_active || is_coming;
        member.name != self.own.name && (is_active || is_up(member, peer)) && !self.is_dead(member)
    }

    fn is_up(&self, member: &Member) -> bool {
        is_up(member, self.peers.get(&member.name))
    }
}

/// Whether the failure detector reports this incarnation of a member, or a later one, as up.
fn is_up(member: &Member, peer: Option<&Peer>) -> bool {
    peer.is_some_and(|peer| peer.is_up && peer.incarnation >= member.incarnation)
}
