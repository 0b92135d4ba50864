//! Computes the assignments and removals that bring the shards in line with a job's targets and the
//! cluster's ownership.
//!
//! Only the targets that may have changed are checked. If they are many, that takes several turns
//! of the control loop, which all use the time of the first.

use super::{Change, Job};
use crate::control::version::{FoundKeys, Version};
use ringscrape_assignment::{JobVersions, Ownership, VersionSlots, shard_of};
use ringscrape_cluster::Timeline;
use ringscrape_cluster::timeline::JobTimeline;
use ringscrape_shard::assignment::CompactAssignment;
use ringscrape_shard::mailbox::{Ending, OwnSlots, Removal};
use ringscrape_target::{CompactTarget, TargetSet};
use std::collections::VecDeque;
use std::sync::Arc;

/// The keys of the targets whose assignments may be out of date. They are checked in the order of
/// the fields, so a target is removed before the one that continues its series is added.
#[derive(Default)]
pub(super) struct Unchecked {
    /// Whether all are, and have yet to be listed.
    is_all: bool,
    /// Whether the shards may have targets that no version has any more.
    may_have_gone: bool,
    /// Those that the shards had, of which only the ones that have gone need a check.
    sent: Vec<u64>,
    changed: VecDeque<u64>,
    /// Those of each version of the job's settings. They are in the order in which the targets lie
    /// in memory, so that replacing them leaves no scattered gaps.
    found: Vec<FoundKeys>,
    /// The time for which they are checked.
    now_ms: i64,
}

impl Unchecked {
    pub(super) fn add(&mut self, keys: Vec<u64>) {
        match self.changed.is_empty() {
            true => self.changed = keys.into(),
            false => self.changed.extend(keys),
        }
    }

    pub(super) fn add_all(&mut self) {
        (self.is_all, self.may_have_gone) = (true, true);
    }

    /// Like `add_all`, if only the owners of the targets have changed.
    pub(super) fn add_found(&mut self) {
        self.may_have_gone |= !self.is_empty();
        self.is_all = true;
    }

    fn is_empty(&self) -> bool {
        let has_found = self.found.iter().any(|keys| !keys.0.is_empty());
        self.sent.is_empty() && self.changed.is_empty() && !has_found
    }

    /// Takes the next key. Returns `None` if it needs no check, because it comes again.
    fn next(&mut self, versions: &[Version]) -> Option<u64> {
        let is_in = |some: &[Version], key| some.iter().any(|one| one.found.contains(key));
        if let Some(key) = self.sent.pop() {
            return (!is_in(versions, key)).then_some(key);
        }
        self.changed.pop_front().or_else(|| {
            let mut found = self.found.iter_mut().enumerate();
            let (index, key) = found.find_map(|(index, keys)| Some((index, keys.0.next()?)))?;
            (!is_in(versions.get(..index).unwrap_or_default(), key)).then_some(key)
        })
    }
}

/// The assignment that a target should have.
struct DesiredAssignment<'a> {
    version: &'a Version,
    target: &'a Arc<CompactTarget>,
    slots: OwnSlots,
}

impl Job {
    /// Appends to `change` what the shards must add and remove to match `ownership`, for at most
    /// `count` targets. [`Job::resume`] checks the others.
    pub(in crate::control) fn reconcile(
        &mut self,
        ownership: Ownership<'_>,
        count: usize,
        change: &mut Change,
    ) {
        let id = self.id;
        let timeline = ownership.timeline.map(|timeline| timeline.of_job(id));
        let before = ownership.before.map(|before| before.of_job(id));
        let of_job = [timeline.as_ref(), before.as_ref()];
        self.drop_versions(ownership, of_job);
        if let Some(newest) = self.versions.last() {
            self.loopback.warn_once(newest, ownership);
            if ownership.timeline.is_none() || !newest.config.is_clustered {
                self.sent
                    .reserve(newest.found.len_without_replicas() as usize);
            }
        }
        if std::mem::take(&mut self.unchecked.is_all) {
            self.unchecked = Unchecked {
                sent: match self.unchecked.may_have_gone {
                    true => self.sent.keys().collect(),
                    false => Vec::new(),
                },
                found: self.versions.iter().map(Version::keys).collect(),
                ..Unchecked::default()
            };
        }
        self.unchecked.now_ms = ownership.now_ms;
        self.check_some(ownership, of_job, count, change);
    }

    /// Makes the next `reconcile` check the owner of every target.
    pub(in crate::control) fn check_owners(&mut self) {
        self.unchecked.add_found();
    }

    /// Whether `reconcile` has left targets unchecked.
    pub(in crate::control) fn is_unfinished(&self) -> bool {
        !self.unchecked.is_empty()
    }

    /// Continues `reconcile`, which must have had the same `timeline` and `before`.
    pub(in crate::control) fn resume(
        &mut self,
        [timeline, before]: [Option<&Timeline>; 2],
        count: usize,
        change: &mut Change,
    ) {
        let ownership = Ownership {
            timeline,
            before,
            now_ms: self.unchecked.now_ms,
        };
        let of_job = [timeline, before].map(|one| one.map(|one| one.of_job(self.id)));
        self.check_some(
            ownership,
            of_job.each_ref().map(Option::as_ref),
            count,
            change,
        );
    }

    fn check_some(
        &mut self,
        ownership: Ownership<'_>,
        of_job: [Option<&JobTimeline<'_>>; 2],
        count: usize,
        change: &mut Change,
    ) {
        for _ in 0..count {
            if self.unchecked.is_empty() {
                break;
            }
            if let Some(key) = self.unchecked.next(&self.versions) {
                let shard = shard_of(key, change.len());
                self.check(key, ownership, of_job, &mut change[shard]);
            }
        }
        if !self.is_unfinished() && !self.unchecked.is_all {
            self.unchecked = Unchecked::default();
            self.sent.shrink_if_sparse();
            self.has_answered = self.is_complete;
            self.resends_all = false;
            for version in &mut self.versions {
                version.changes_all = false;
            }
        }
    }

    /// Appends a target's removal, or its current and next assignment, as far as they differ from
    /// what its shard has.
    fn check(
        &mut self,
        key: u64,
        ownership: Ownership<'_>,
        of_job: [Option<&JobTimeline<'_>>; 2],
        (removed, added): &mut (Vec<Removal>, Vec<CompactAssignment>),
    ) {
        self.sent.settle(key, ownership.now_ms);
        let known = self.sent.get(key);
        let from_ms = known.map(|known| known.from_ms);
        let (first, second) = ownership.own_slots(self.versions(of_job), key, from_ms);
        let wanted = |own| self.wanted(key, own, ownership);
        let Some(first) = first.and_then(wanted) else {
            if let Some(target) = known.is_some().then(|| self.sent.remove(key)).flatten() {
                let series = self.ending(&target, ownership);
                removed.push(Removal { key, series });
            }
            return;
        };
        let second = second.and_then(wanted);
        let unchanged = |want: &DesiredAssignment<'_>, target: &CompactTarget, slots: &OwnSlots| {
            let same = !self.resends_all && !want.version.changes_all && want.slots == *slots;
            same && target.is_same_as(want.target)
        };
        let plan = known.map(|known| (known, self.sent.plan(known)));
        let known_next = plan.as_ref().and_then(|(_, (_, next))| *next);
        // When the shard gets a new current assignment, it drops the queued next one. So the
        // current one is also sent to cancel the next, and a next one that is still wanted must be
        // sent again.
        let sends_first = plan.as_ref().is_none_or(|(known, (slots, _))| {
            !unchanged(&first, &known.target, slots) || (second.is_none() && known_next.is_some())
        });
        let sends_second = second.as_ref().is_some_and(|second| {
            sends_first
                || known_next.is_none_or(|(target, slots)| !unchanged(second, target, slots))
        });
        if sends_first {
            added.push(self.assignment(&first, ownership));
        }
        if let Some(second) = second.as_ref().filter(|_| sends_second) {
            added.push(self.assignment(second, ownership));
        }
        // An equal copy of the target is not sent, but recorded: the next check is then quick.
        let is_copy = known.is_some_and(|known| !Arc::ptr_eq(&known.target, first.target));
        if sends_first || sends_second || is_copy {
            let next = second.map(|second| (second.target.clone(), second.slots));
            let (target, slots) = (first.target.clone(), first.slots);
            self.sent.insert(target, slots, next);
        }
    }

    /// Decides what happens to the series of a target that is no longer assigned to this node.
    fn ending(&self, target: &CompactTarget, ownership: Ownership<'_>) -> Ending {
        let newest = self.versions.last().filter(|_| !self.is_removed);
        let view = ownership.timeline.map(|one| one.view_at(ownership.now_ms));
        let ring = view.and_then(|view| view.job(self.id));
        let stays_elsewhere = self.is_removed && ring.is_some();
        let placement = &target.spot;
        let has_no_owner =
            ring.is_some_and(|one| one.is_refused(placement) || one.is_spare(placement));
        let mut versions = self.versions.iter();
        let is_found = versions.any(|version| version.found.contains(target.key.0));
        match newest {
            _ if has_no_owner => Ending::Stale,
            _ if stays_elsewhere || (is_found && view.is_some()) => Ending::ContinuedElsewhere,
            Some(newest) if newest.with_labels(&target.labels).is_some() => {
                self.replacement(target, ownership, ownership.now_ms)
            }
            _ => Ending::Stale,
        }
    }

    /// Bundles the versions of the job's settings with `of_job`: the job's current and previous
    /// schedule of target ownership.
    fn versions<'a>(
        &'a self,
        of_job: [Option<&'a JobTimeline<'a>>; 2],
    ) -> JobVersions<'a, Version> {
        let [timeline, before] = of_job;
        JobVersions {
            id: self.id,
            versions: &self.versions,
            is_removed: self.is_removed,
            timeline,
            before,
        }
    }

    fn wanted(
        &self,
        key: u64,
        mut own: VersionSlots,
        ownership: Ownership<'_>,
    ) -> Option<DesiredAssignment<'_>> {
        let version = &self.versions[own.version];
        let target = version.found.get(key)?;
        if let Some(until) = &mut own.slots.until
            && until.series == Ending::Replaced
        {
            until.series = self.replacement(target, ownership, until.at_ms);
        }
        Some(DesiredAssignment {
            version,
            target,
            slots: own.slots,
        })
    }

    /// Decides what happens to the series of a target that is replaced by one with the same labels.
    /// In a cluster they are handed over to the new target's owner.
    fn replacement(&self, target: &CompactTarget, ownership: Ownership<'_>, at_ms: i64) -> Ending {
        let owner = ownership.timeline.and_then(|timeline| {
            let view = timeline.view_at(at_ms);
            let hash = view.job(self.id)?.config_hash;
            let version = self.versions.iter().find(|one| one.hash == hash)?;
            view.owner_of(self.id, &version.with_labels(&target.labels)?.spot)
        });
        owner.map_or(Ending::Replaced, |node| Ending::HandOverTo(node.into()))
    }

    fn assignment(
        &self,
        wanted: &DesiredAssignment<'_>,
        ownership: Ownership<'_>,
    ) -> CompactAssignment {
        let forced = wanted.version.forced_error(wanted.target);
        CompactAssignment {
            target: wanted.target.clone(),
            route: self.route.clone(),
            forced_error: forced.or_else(|| self.limit_error.clone()),
            slots: self.shifted_slots(wanted, ownership),
        }
    }

    /// The slots as the shard is to get them. Where the kind of key changes, a target's slots may
    /// move a little. The boundary moves with them, so that none is missed or scraped twice.
    fn shifted_slots(&self, wanted: &DesiredAssignment<'_>, ownership: Ownership<'_>) -> OwnSlots {
        let mut slots = wanted.slots.clone();
        let (Some(timeline), Some(other)) = (ownership.timeline, wanted.version.hash_by_url())
        else {
            return slots;
        };
        let is_by_url = |at_ms| {
            let ring = timeline.view_at(at_ms).job(self.id);
            ring.is_some_and(|ring| ring.config_hash == other)
        };
        if is_by_url(slots.from_ms.saturating_sub(1)) {
            slots.from_ms = slots.from_ms.saturating_sub(wanted.target.lead_ms());
        }
        if let Some(until) = slots.until.as_mut().filter(|until| is_by_url(until.at_ms)) {
            until.at_ms -= wanted.target.lead_ms();
        }
        slots
    }

    fn drop_versions(&mut self, ownership: Ownership<'_>, of_job: [Option<&JobTimeline<'_>>; 2]) {
        if self.versions.len() == 1 && !self.is_removed {
            return;
        }
        let job = self.versions(of_job);
        let each = job.versions.iter();
        let needed: Vec<bool> = each
            .map(|version| ownership.is_needed(job, version))
            .collect();
        let newest = needed.len() - 1;
        let may_force_errors = self.versions.iter().any(Version::may_force_errors);
        let mut index = 0;
        self.versions.retain(|_| {
            index += 1;
            needed[index - 1] || index - 1 == newest
        });
        if self.versions.len() < needed.len() {
            // Versions share equal targets, although only one of them may exceed `target_limit`.
            self.resends_all |= may_force_errors;
            self.check_all();
        }
        if self.is_removed && !needed[newest] && self.versions.len() == 1 {
            // The job is removed and no longer scraped.
            self.groups.clear();
            self.versions[0].replace_found(TargetSet::default());
            self.check_all();
        }
    }
}
