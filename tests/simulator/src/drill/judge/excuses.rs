//! Recognises the known limits of the product, each by its cause and only for the rules that it
//! can break.

use super::{AROUND_MS, RETRY_MS, Rule, SICK_MS, Watch};
use crate::drill::books::Record;
use crate::drill::limits::Limit;
use crate::drill::node::{Node, id_of};
use crate::drill::plan::{Fault, KILLS, Kind, RESTARTS, SICKNESSES, SILENCES};
use crate::drill::targets::{AUTOMATIC, Target, job_of};
use crate::drill::{Drill, Ms, SECOND, now};
use std::collections::BTreeSet;
use std::ops::Range;

/// A node that reaches none of its targets steps back only if it has at least this many.
const TARGETS_DOWN_MIN: u64 = 4;
/// The time from having that many until other nodes have sent samples of them.
const STEP_BACK_MS: Ms = 35 * SECOND;

/// Adds up the sizes of `excuses`, and returns the one with which they reach `size`. The error is
/// what all together leave unexplained.
pub(super) fn covering(
    excuses: impl IntoIterator<Item = (Limit, u64)>,
    mut size: u64,
) -> Result<Limit, u64> {
    for (limit, excused) in excuses {
        if excused >= size {
            return Ok(limit);
        }
        size -= excused;
    }
    Err(size)
}

impl Drill {
    /// The limit that explains why `rule` is broken for an instance from this time on, if any.
    pub(super) fn excuse(
        &self,
        rule: Rule,
        (instance, from_ms): (usize, Ms),
        watch: &Watch,
    ) -> Option<Limit> {
        use Rule::*;
        let covers = |limit| match limit {
            Limit::UnclaimedInRollout => rule == NoMarker,
            Limit::BlindWitness => rule == FalseMarker,
            _ => false,
        };
        // A limit also harms the older records that are still unsent when it is met, and the next
        // ones.
        let mut noted = self.books.accounts[instance].limits.iter();
        let noted = noted
            .find(|(limit, at_ms)| covers(*limit) && from_ms <= at_ms + 2 * self.world.interval_ms);
        noted.map(|(limit, _)| *limit).or_else(|| match rule {
            Stale => self.excuse_stale(instance, from_ms, watch),
            NoMarker
                if self.is_around(&[Kind::FullDisk], from_ms)
                    && self.has_lost_after(instance, from_ms) =>
            {
                Some(Limit::MemoryOnFullDisk)
            }
            FalseMarker
                if self.all_stopped().contains(&from_ms) && self.blind(instance).count() > 0 =>
            {
                Some(Limit::BlindWitness)
            }
            _ if self.was_revived(instance) => Some(Limit::RemovedTargetRevived),
            _ => None,
        })
    }

    /// The limits that can make an instance's count of missed slots wrong in the way of `rule`,
    /// each with the number of slots in the time of its cause.
    pub(super) fn slot_excuses(&self, rule: Rule, instance: usize) -> Vec<(Limit, u64)> {
        let slots_in = |span_ms: Ms| ((span_ms + AROUND_MS) / self.world.interval_ms + 1) as u64;
        let during = |fault: &Fault| slots_in(fault.to_ms - fault.from_ms);
        let during_any = |kinds: &[Kind]| {
            let faults = self.faults.iter();
            let faults = faults.filter(|fault| kinds.contains(&fault.kind));
            faults.map(during).sum()
        };
        let while_blind = self.blind(instance).map(during).sum();
        let mut excuses = Vec::new();
        let mut noted = self.books.accounts[instance].limits.iter();
        if noted.any(|(limit, _)| *limit == Limit::UnclaimedInRollout) {
            excuses.push((Limit::UnclaimedInRollout, during_any(&RESTARTS)));
        }
        if rule == Rule::Uncounted && self.faults.iter().any(Fault::relabels) {
            excuses.push((Limit::NewTargetUnseen, while_blind));
        }
        if self.was_revived(instance)
            && let Some(removed_ms) = self.world.lives[instance].removed_ms
            && let Some(last) = self.scrapes_of(instance).next_back()
        {
            let slots = slots_in(last.logged_ms - removed_ms);
            excuses.push((Limit::RemovedTargetRevived, slots));
        }
        // Each next run counts the slots since the last time that the disk has taken.
        let runs = self.books.ends_on_full_disk_ms.len() as u64;
        let while_full: u64 = during_any(&[Kind::FullDisk]);
        excuses.push((Limit::KillOnFullDisk, runs * while_full));
        if self.has_crash_without_discovery(instance) {
            excuses.push((Limit::TakeoverWithoutDiscovery, while_blind));
        }
        excuses
    }

    /// Notes the limits that a handed-over target meets when node `id` has not found it, and asks
    /// its peers. The `deniers` have not found it either.
    pub(in crate::drill) fn note_unclaimed(
        &mut self,
        id: usize,
        target: &Target,
        deniers: &[usize],
        is_found: bool,
    ) {
        let is_blind = |id: &usize| {
            let mut faults = self.blind(target.instance);
            faults.any(|fault| fault.node == Some(*id) && fault.from_ms <= self.now_ms)
        };
        let stopped = self.all_stopped();
        let is_restarting = (stopped.start..stopped.end + AROUND_MS).contains(&self.now_ms);
        let is_in_rollout =
            (is_found || is_blind(&id)) && (is_restarting || self.is_rolling(AROUND_MS));
        if !deniers.is_empty() && deniers.iter().all(is_blind) {
            self.books
                .note_limit(target, Limit::BlindWitness, self.now_ms);
        }
        if is_in_rollout {
            self.books
                .note_limit(target, Limit::UnclaimedInRollout, self.now_ms);
        }
    }

    /// From a restart of all nodes until the first scrapes after it.
    pub(in crate::drill) fn all_stopped(&self) -> Range<Ms> {
        let restart = self
            .restart()
            .filter(|fault| fault.kind == Kind::RestartAll);
        restart.map_or(0..0, |fault| {
            fault.from_ms..fault.to_ms + self.world.interval_ms
        })
    }

    pub(super) fn scrapes_of(&self, instance: usize) -> impl DoubleEndedIterator<Item = &Record> {
        let records = self.books.records.iter();
        records.filter(move |record| record.target.instance == instance && record.samples != 0)
    }

    /// Whether the record that follows this time has not reached the receiver.
    fn has_lost_after(&self, instance: usize, at_ms: Ms) -> bool {
        let mut records = self.books.records.iter();
        let next = records
            .find(|record| record.target.instance == instance && record.timestamp_ms > at_ms);
        next.is_some_and(|record| !self.is_delivered(record))
    }

    fn was_revived(&self, instance: usize) -> bool {
        let Some(removed_ms) = self.world.lives[instance].removed_ms else {
            return false;
        };
        let scrapes = Vec::from_iter(self.scrapes_of(instance));
        let is_new = |pair: &[&Record]| {
            pair[0].node != pair[1].node
                || pair[1].logged_ms - pair[0].logged_ms > 2 * self.world.interval_ms - SECOND
        };
        scrapes
            .windows(2)
            .any(|pair| pair[1].logged_ms > removed_ms && is_new(pair))
    }

    /// The faults of discovery that affect the instance's job.
    pub(in crate::drill) fn blind(&self, instance: usize) -> impl Iterator<Item = &Fault> {
        let of_job = self
            .faults
            .iter()
            .filter(move |fault| fault.affects_job(job_of(instance)));
        of_job.filter(|fault| matches!(fault.kind, Kind::DiscoveryEmpty | Kind::DiscoveryLate))
    }

    fn has_crash_without_discovery(&self, instance: usize) -> bool {
        let crashes = || {
            self.faults.iter().filter(|fault| {
                KILLS.contains(&fault.kind) || matches!(fault.kind, Kind::Pause | Kind::RestartAll)
            })
        };
        let mut blind = self.blind(instance);
        blind.any(|fault| {
            crashes()
                .any(|crash| crash.from_ms < fault.to_ms && fault.from_ms < crash.to_ms + AROUND_MS)
        })
    }

    fn excuse_stale(&self, instance: usize, newest_ms: Ms, watch: &Watch) -> Option<Limit> {
        let mut since = self
            .scrapes_of(instance)
            .rev()
            .take_while(|record| record.logged_ms > newest_ms);
        if let Some(failed) = since.find(|record| record.samples == AUTOMATIC) {
            let node = &self.nodes[failed.node];
            if watch
                .has_given_up_targets((failed.node, node.started_ms), failed.logged_ms - RETRY_MS)
            {
                return Some(Limit::TargetsTriedAgain);
            } else if self.now_ms - watch.few_down_ms < STEP_BACK_MS {
                return Some(Limit::FewTargets);
            }
        }
        let is_unsent = self
            .scrapes_of(instance)
            .next_back()
            .is_some_and(|record| !self.is_delivered(record));
        if let Some(limit) = self.blocked_by(watch).filter(|_| is_unsent) {
            return Some(limit);
        }
        let is_recent = |ended_ms: &Ms| self.now_ms < ended_ms + RETRY_MS;
        if is_unsent && self.books.ends_on_full_disk_ms.iter().any(is_recent) {
            return Some(Limit::KillOnFullDisk);
        }
        // The faults that may have kept the instance from being scraped or sent since `newest_ms`.
        let lasting = || {
            self.faults
                .iter()
                .filter(|fault| fault.from_ms <= self.now_ms)
        };
        let sicknesses = || {
            lasting().filter(|fault| SICKNESSES.contains(&fault.kind) && newest_ms < fault.to_ms)
        };
        let is_forgotten = |fault: &Fault| {
            let started_ms = fault.node.map_or(Ms::MIN, |id| self.nodes[id].started_ms);
            // It cannot notice that its targets are unreachable before it has found them.
            let blind = self.blind(instance).filter(|other_fault| {
                fault.kind == Kind::Unreachable
                    && other_fault.node == fault.node
                    && other_fault.to_ms <= self.now_ms
            });
            fault.kind != Kind::CrashLoop
                && started_ms > fault.from_ms
                && self.now_ms < blind.map(|fault| fault.to_ms).fold(started_ms, Ms::max) + SICK_MS
        };
        if sicknesses().any(is_forgotten) {
            return Some(Limit::SicknessForgotten);
        } else if sicknesses().next().is_some() && self.is_rolling(SICK_MS) {
            return Some(Limit::SickInRollout);
        }
        let gone = lasting().filter(|fault| {
            matches!(fault.kind, Kind::Leave | Kind::KillForGood)
                || SICKNESSES.contains(&fault.kind)
        });
        let unwell = BTreeSet::from_iter(gone.filter_map(|fault| fault.node));
        (sicknesses().next().is_some() && unwell.len() >= 3).then_some(Limit::TooFewWell)
    }

    /// The limit for which records were held back a moment ago.
    fn blocked_by(&self, watch: &Watch) -> Option<Limit> {
        let mut held = watch.held_for.iter();
        held.find_map(|(limit, at_ms)| (self.now_ms - at_ms < AROUND_MS).then_some(*limit))
    }

    /// Notes the causes of limits that can be seen only while they last.
    pub(super) fn note_causes(&mut self) {
        if self
            .stores
            .iter()
            .any(|store| self.now_ms - store.refused_ms <= SECOND)
        {
            self.watch
                .held_for
                .insert(Limit::SlowDuplicates, self.now_ms);
        }
        for node in self.nodes.iter().filter(|node| node.is_up()) {
            let is_looping = |node: &Node| node.is_crash_looping(self.now_ms);
            let awaited = node.custody.awaited_nodes(0, now(self.now_ms));
            let mut awaited = awaited.iter().map(|name| &self.nodes[id_of(name)]);
            if awaited.any(|other| is_looping(other) || is_looping(node) && !other.is_up()) {
                self.watch
                    .held_for
                    .insert(Limit::CrashLoopAwaited, self.now_ms);
            }
            let (up, down) = node.shard.up_and_down();
            if down > 0 && up + down < TARGETS_DOWN_MIN {
                self.watch.few_down_ms = self.now_ms;
            }
        }
    }

    /// The number of kills and pauses.
    pub(super) fn crashes(&self) -> usize {
        let pauses = self
            .faults
            .iter()
            .filter(|fault| SILENCES.contains(&fault.kind));
        self.kills.len() + pauses.count()
    }
}
