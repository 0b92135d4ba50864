//! Keeps the versions of one job's settings and their targets, and computes the assignments and
//! removals that bring the shards in line with them and with the cluster's ownership.
//!
//! Only the targets that may have changed are checked. If they are many, that takes several turns
//! of the control loop, which all use the time of the first.

use super::sent::Sent;
use super::successors::Gone;
use super::update::{Origin, Update};
use super::version::{Basis, FoundKeys, Version};
use ringscrape_assignment::{JobVersions, Ownership, VersionSlots, shard_of};
use ringscrape_cluster::member::{JobId, JobVersion};
use ringscrape_cluster::timeline::JobTimeline;
use ringscrape_cluster::{Timeline, View};
use ringscrape_config::ScrapeConfig;
use ringscrape_discovery::TargetGroup;
use ringscrape_model::labels::Labels;
use ringscrape_shard::internal::{CompactAssignment, Ending, ForcedError, OwnSlots, Removal};
use ringscrape_target::{CompactTarget, Identity, Prepared, TargetSet};
use ringscrape_wal::definition::Route;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::warn;

/// For each shard: the targets to remove, and those to add or to replace (by key).
pub(in crate::control) type Change = Vec<(Vec<Removal>, Vec<CompactAssignment>)>;

/// A job with its endpoints and the configuration that defines it.
#[derive(Debug, Clone)]
pub(in crate::control) struct Configured {
    pub(in crate::control) config: Arc<ScrapeConfig>,
    /// The endpoints that receive the job's samples; the same `Arc` while they do not change.
    pub(in crate::control) route: Arc<Route>,
    /// The stored configuration that defines the job; `None` if the file does.
    pub(in crate::control) stored_in: Option<Arc<str>>,
    /// The job's position in its stored configuration or in the file; jobs are shown in this order.
    pub(in crate::control) nth: usize,
}

/// A configured job, or a removed one whose targets are still scraped.
pub(super) struct Job {
    pub(super) name: String,
    pub(super) id: JobId,
    pub(super) groups: Vec<Arc<TargetGroup>>,
    /// The discovered labels of the targets that peers have lent, by key.
    pub(super) borrowed: BTreeMap<u64, Labels>,
    origin: Origin,
    /// Whether every discovery source of the job has answered at least once.
    is_complete: bool,
    /// Whether all sources had answered in the last update.
    was_complete: bool,
    /// Whether the shards have also been sent this node's part of those answers.
    pub(super) has_answered: bool,
    /// Versions of the job's settings, oldest first and never empty. The last is the configured
    /// one, unless that is `awaited`; older ones stay in use until the cluster switches over.
    pub(super) versions: Vec<Version>,
    /// Settings with other sources and other rules, which wait for the answer of those sources.
    awaited: Option<Version>,
    pub(super) is_removed: bool,
    pub(super) sent: Sent,
    /// The targets that have gone since `Jobs` last took them from here.
    pub(super) gone: Vec<Gone>,
    unchecked: Unchecked,
    /// The stored configuration that defines the job; `None` if the file does.
    pub(super) stored_in: Option<Arc<str>>,
    /// The job's position in its stored configuration or in the file.
    pub(super) nth: usize,
    /// The error with which every scrape fails while its stored configuration has too many targets.
    pub(super) limit_error: Option<ForcedError>,
    /// Whether the job's endpoints or `limit_error` have changed, so that all assignments must be
    /// sent again.
    resends_all: bool,
    pub(super) route: Arc<Route>,
    has_warned_of_loopback: bool,
    pub(super) has_had_targets: bool,
    pub(super) syncs: Syncs,
}

/// Totals over all the times that a job's targets were built from discovery results.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::control) struct Syncs {
    pub(in crate::control) count: u64,
    /// Total build time, including relabelling done in advance.
    pub(in crate::control) time: Duration,
    /// Targets that were invalid.
    pub(in crate::control) failed: u64,
}

/// A discovery update's targets, relabelled in advance.
#[derive(Default)]
pub(super) struct Relabelled {
    /// For each version of the job's settings, with its hash.
    pub(super) versions: Vec<(u64, Prepared)>,
    pub(super) took: Duration,
}

/// The keys of the targets whose assignments may be out of date. They are checked in the order of
/// the fields, so a target is removed before the one that continues its series is added.
#[derive(Default)]
struct Unchecked {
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
    /// Whether only a discovery update that follows a complete one has changed them, so that a
    /// target that the shards lack has just come into being.
    are_new: bool,
    /// The time for which they are checked.
    now_ms: i64,
}

impl Unchecked {
    fn add(&mut self, keys: Vec<u64>) {
        self.are_new = false;
        match self.changed.is_empty() {
            true => self.changed = keys.into(),
            false => self.changed.extend(keys),
        }
    }

    fn add_all(&mut self) {
        (self.is_all, self.may_have_gone, self.are_new) = (true, true, false);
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
    pub(super) fn new(version: Version, route: Arc<Route>) -> Self {
        let name = version.config.job_name.clone();
        Self {
            id: JobId::new(&name),
            name,
            groups: Vec::new(),
            borrowed: BTreeMap::new(),
            origin: Origin::default(),
            is_complete: false,
            was_complete: false,
            has_answered: false,
            versions: vec![version],
            awaited: None,
            is_removed: false,
            sent: Sent::default(),
            gone: Vec::new(),
            unchecked: Unchecked::default(),
            stored_in: None,
            nth: 0,
            limit_error: None,
            resends_all: false,
            route,
            has_warned_of_loopback: false,
            has_had_targets: false,
            syncs: Syncs::default(),
        }
    }

    pub(super) fn awaited(&self) -> Option<&Version> {
        self.awaited.as_ref()
    }

    /// Makes the next settings apply at once to the present groups, whatever their sources.
    pub(super) fn forget_origin(&mut self) {
        self.origin = Origin::default();
    }

    /// Applies the awaited settings to the present groups.
    pub(super) fn stop_waiting(&mut self, now_ms: i64) {
        self.forget_origin();
        if let Some(mut awaited) = self.awaited.take() {
            awaited.since_ms = now_ms;
            self.make_newest(awaited, None);
            self.build(Relabelled::default());
        }
    }

    pub(super) fn is_configured_as(&self, wanted: &Configured) -> bool {
        let newest = self.awaited().or(self.versions.last());
        !self.is_removed
            && newest.is_some_and(|newest| Arc::ptr_eq(&newest.config, &wanted.config))
            && Arc::ptr_eq(&self.route, &wanted.route)
            && self.stored_in == wanted.stored_in
    }

    /// Whether somebody other than the author of the file chose a server that the job's discovery
    /// asks: in a stored configuration, or in an object of `kubernetes_monitors`.
    pub(super) fn has_foreign_discovery(&self) -> bool {
        let is_restricted = |config: &ScrapeConfig| {
            (config.http_sd_configs.iter()).any(|one| one.networks.is_some())
                || config.sd_configs.iter().any(|one| one.networks.is_some())
        };
        self.stored_in.is_some()
            || (self.versions.last()).is_some_and(|one| is_restricted(&one.config))
    }

    /// The version that this node announces to the cluster; `None` if the job is removed or not
    /// clustered.
    pub(super) fn shared_version(&self) -> Option<JobVersion> {
        let newest = self.versions.last()?;
        (!self.is_removed && newest.config.is_clustered).then_some(JobVersion {
            job: self.id,
            config_hash: newest.hash,
            since_ms: newest.since_ms,
        })
    }

    /// Updates the job's endpoints, the configuration that defines it, and its position there.
    pub(super) fn configure(&mut self, wanted: &Configured) {
        self.set_removed(false);
        self.nth = wanted.nth;
        if !Arc::ptr_eq(&self.route, &wanted.route) {
            self.route = wanted.route.clone();
            self.resend_all();
        }
        if self.stored_in != wanted.stored_in {
            self.set_limit_error(None);
            self.stored_in.clone_from(&wanted.stored_in);
        }
    }

    pub(super) fn set_removed(&mut self, is_removed: bool) {
        self.awaited.take_if(|_| is_removed);
        if std::mem::replace(&mut self.is_removed, is_removed) != is_removed {
            self.check_all();
        }
    }

    /// Returns whether the error has come or gone. If only the target count in its message has
    /// changed, the assignments are not sent again.
    pub(super) fn set_limit_error(&mut self, error: Option<&ForcedError>) -> bool {
        let has_changed = self.limit_error.is_some() != error.is_some();
        if has_changed {
            self.limit_error = error.cloned();
            self.resend_all();
        }
        has_changed
    }

    fn resend_all(&mut self) {
        self.resends_all = true;
        self.check_all();
    }

    /// What relabels the job's targets for new settings; `None` if that needs no relabelling.
    pub(super) fn basis_for(
        &self,
        config: &Arc<ScrapeConfig>,
        identity: Identity,
    ) -> Option<Basis> {
        let is_known = self.versions.iter().any(|one| one.found.holds_for(config));
        let newest = self.versions.last()?;
        let found = newest.found.clone();
        let is_needed = !is_known && !self.groups.is_empty() && !self.must_await(config);
        is_needed.then(|| Basis::new(found, config.clone(), identity))
    }

    /// Whether `config` has rules that were not written for the present groups.
    pub(super) fn must_await(&self, config: &ScrapeConfig) -> bool {
        let in_force = self.versions.last().filter(|_| !self.is_removed);
        let is_foreign = |one: &Version| !self.origin.suits(config, &one.config);
        !self.groups.is_empty() && in_force.is_some_and(is_foreign)
    }

    /// Makes `fresh` the newest version of the job's settings, now or when its sources answer. It
    /// starts from the `upcoming` targets if they were relabelled for it, and else from those of an
    /// earlier version.
    pub(super) fn take(&mut self, mut fresh: Version, upcoming: Option<TargetSet>) {
        let upcoming = upcoming.filter(|found| found.holds_for(&fresh.config));
        let must_await = self.must_await(&fresh.config);
        if must_await || self.versions.iter().all(|one| one.hash != fresh.hash) {
            let mut known = self.versions.iter().rev().map(|version| &version.found);
            let newest = known.clone().next();
            let known = known.find(|found| found.holds_for(&fresh.config));
            let found = upcoming.as_ref().or(known).or(newest);
            fresh.replace_found(found.cloned().unwrap_or_default());
        }
        self.awaited = None;
        match must_await {
            true => self.awaited = Some(fresh),
            false => self.make_newest(fresh, upcoming),
        }
    }

    fn make_newest(&mut self, fresh: Version, upcoming: Option<TargetSet>) {
        let same = |version: &Version| version.hash == fresh.hash;
        let Some(index) = self.versions.iter().position(same) else {
            self.versions.push(fresh);
            return self.check_all();
        };
        let mut known = self.versions.remove(index);
        if index < self.versions.len() {
            // A reload has gone back to earlier settings, so they count as new from now on.
            known.since_ms = fresh.since_ms;
            self.check_all();
        }
        if let Some(upcoming) = upcoming {
            known.replace_found(upcoming);
            self.check_all();
        }
        known.config = fresh.config.clone();
        self.versions.push(known);
    }

    /// The newest version once `update` is applied.
    pub(super) fn version_for(&self, update: &Update) -> Option<&Version> {
        let is_answered = |one: &&Version| update.origin.has_sources_of(&one.config);
        self.awaited().filter(is_answered).or(self.versions.last())
    }

    /// The versions that relabel an update. The others keep their targets.
    fn versions_for(&self, update: &Update) -> impl Iterator<Item = &Version> {
        let newest = self.version_for(update);
        let suits = move |one: &&Version| {
            newest.is_some_and(|newest| update.origin.suits(&one.config, &newest.config))
        };
        self.versions.iter().chain(self.awaited()).filter(suits)
    }

    /// What relabels an update, for each version that does so, with its hash.
    pub(super) fn bases_for(&self, update: &Update) -> Vec<(u64, Basis)> {
        let versions = self.versions_for(update);
        versions.map(|one| (one.hash, one.basis())).collect()
    }

    /// Whether the job's settings and targets are still those that `relabelled` started from.
    pub(super) fn accepts(&self, update: &Update, relabelled: &Relabelled) -> bool {
        self.versions_for(update).all(|version| {
            let mut all = relabelled.versions.iter();
            all.any(|(hash, prepared)| *hash == version.hash && version.accepts(prepared))
        })
    }

    /// Replaces the job's groups with those of a discovery update. Returns whether that has put
    /// the awaited settings in force.
    pub(super) fn discover(&mut self, update: Update, relabelled: Relabelled, now_ms: i64) -> bool {
        let origin = update.origin;
        let answered = (self.awaited).take_if(|one| origin.has_sources_of(&one.config));
        let is_answer = answered.is_some();
        if let Some(mut answered) = answered {
            answered.since_ms = now_ms;
            self.make_newest(answered, None);
        }
        // Otherwise a reload has given up the update's sources, and another update follows.
        if (self.versions.last()).is_some_and(|one| origin.is_related_to(&one.config)) {
            let follows = std::mem::replace(&mut self.was_complete, update.is_complete)
                && self.origin.is_like(&origin);
            let unchecked = &self.unchecked;
            let is_only_cause = unchecked.are_new || unchecked.is_empty() && !unchecked.is_all;
            (self.groups, self.origin) = (update.groups, origin);
            self.is_complete |= update.is_complete;
            self.build(relabelled);
            self.unchecked.are_new = follows && is_only_cause;
        }
        is_answer
    }

    /// Builds the targets for every version of the job's settings that suits the groups. Relabels
    /// here what `relabelled` lacks.
    pub(super) fn build(&mut self, mut relabelled: Relabelled) {
        let started = Instant::now();
        let newest = self.versions.len() - 1;
        let intended = self.versions[newest].config.clone();
        for (index, version) in self.versions.iter_mut().enumerate() {
            let mut all = relabelled.versions.iter();
            let own = all.position(|(hash, one)| *hash == version.hash && version.accepts(one));
            let prepared = own.map(|own| relabelled.versions.swap_remove(own).1);
            let suits = self.origin.suits(&version.config, &intended);
            let groups = suits.then_some(&self.groups[..]);
            match version.build(groups, prepared, index == newest && !self.is_removed) {
                Some(keys) => self.unchecked.add(keys),
                None => self.unchecked.add_all(),
            }
        }
        self.build_borrowed();
        self.has_had_targets |= !self.versions[newest].found.is_empty();
        self.syncs.count += 1;
        self.syncs.time += relabelled.took + started.elapsed();
        self.syncs.failed += self.versions[newest].found.failed_count();
    }

    /// Relabels the borrowed targets, and drops those that get other keys than on their lender.
    pub(super) fn build_borrowed(&mut self) {
        for version in &mut self.versions {
            self.unchecked.add(version.build_borrowed(&self.borrowed));
        }
        let has = |key: &u64| (self.versions.iter()).any(|one| one.borrowed.contains_key(key));
        self.borrowed.retain(|key, _| has(key));
    }

    /// Leaves the targets with these keys out of each version, and takes those back that were left
    /// out before. Returns whether that changes any.
    pub(super) fn leave_out(&mut self, keys: &[Vec<u64>]) -> bool {
        let (newest, mut has_changed) = (self.versions.len() - 1, false);
        for (index, (version, keys)) in self.versions.iter_mut().zip(keys).enumerate() {
            let changed = version.found.leave_out(keys);
            if changed.is_empty() {
                continue;
            }
            has_changed = true;
            self.unchecked.add(changed);
            // This relabels nothing, but compares the new number of targets with `target_limit`.
            match version.build(None, None, index == newest && !self.is_removed) {
                Some(keys) => self.unchecked.add(keys),
                None => self.unchecked.add_all(),
            }
        }
        has_changed
    }

    /// Makes the next `reconcile` check every target.
    fn check_all(&mut self) {
        self.unchecked.add_all();
    }

    /// Appends to `change` what the shards must add and remove to match `ownership`, for at most
    /// `count` targets. [`Job::resume`] checks the others.
    pub(super) fn reconcile(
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
        self.warn_of_loopback(ownership);
        self.resends_all |= self.may_shift_otherwise(ownership);
        if let Some(newest) = self.versions.last()
            && (ownership.timeline.is_none() || !newest.config.is_clustered)
        {
            self.sent
                .reserve(newest.found.len_without_replicas() as usize);
        }
        if std::mem::take(&mut self.unchecked.is_all) {
            self.unchecked = Unchecked {
                sent: match self.unchecked.may_have_gone {
                    true => self.sent.keys().collect(),
                    false => Vec::new(),
                },
                changed: self.borrowed.keys().copied().collect(),
                found: self.versions.iter().map(Version::keys).collect(),
                are_new: self.unchecked.are_new,
                ..Unchecked::default()
            };
        }
        self.unchecked.now_ms = ownership.now_ms;
        self.check_some(ownership, of_job, count, change);
    }

    fn warn_of_loopback(&mut self, ownership: Ownership<'_>) {
        let (Some(timeline), Some(newest)) = (ownership.timeline, self.versions.last()) else {
            return;
        };
        let is_shared = timeline.view_at(ownership.now_ms).members().len() > 1;
        if self.has_warned_of_loopback || !is_shared || !newest.config.is_clustered {
            return;
        }
        if let Some(target) = newest.found.loopback() {
            self.has_warned_of_loopback = true;
            warn!(
                job = newest.config.job_name,
                target = target.scrape_url(),
                "a loopback address refers to a different process on each node, but only one node \
                 scrapes it; set `clustering: {{enabled: false}}` in the job to make each node \
                 scrape its own"
            );
        }
    }

    /// Makes the next `reconcile` check the owner of every target.
    pub(super) fn check_owners(&mut self) {
        self.unchecked.may_have_gone |= self.is_unfinished();
        (self.unchecked.is_all, self.unchecked.are_new) = (true, false);
    }

    /// Whether `reconcile` has left targets unchecked.
    pub(super) fn is_unfinished(&self) -> bool {
        !self.unchecked.is_empty()
    }

    /// Continues `reconcile`, which must have had the same `timeline` and `before`.
    pub(super) fn resume(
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
            if let Some(from_ms) = from_ms
                && let Some(target) = self.sent.remove(key)
            {
                let series = self.ending(&target, from_ms, ownership);
                if series == Ending::Stale {
                    self.note_gone(target, 0);
                }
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
            added.push(CompactAssignment {
                is_new: self.unchecked.are_new && known.is_none(),
                ..self.assignment(&first, ownership)
            });
        }
        if let Some(second) = second.as_ref().filter(|_| sends_second) {
            added.push(self.assignment(second, ownership));
        }
        // An equal copy of the target is not sent, but recorded: the next check is then quick.
        let is_copy = known.is_some_and(|known| !Arc::ptr_eq(&known.target, first.target));
        if sends_first || sends_second || is_copy {
            let next = second.map(|second| (second.target.clone(), second.slots));
            let (target, slots) = (first.target.clone(), first.slots);
            let (last, last_slots) = next.as_ref().map_or((&target, &slots), |it| (&it.0, &it.1));
            if let Some(until) = &last_slots.until
                && until.series == Ending::Stale
            {
                self.note_gone(last.clone(), until.at_ms.saturating_sub(ownership.now_ms));
            }
            self.sent.insert(target, slots, next);
        }
    }

    fn note_gone(&mut self, target: Arc<CompactTarget>, left_ms: i64) {
        self.gone.push(Gone {
            target,
            route: self.route.clone(),
            left_ms: left_ms.max(0).unsigned_abs(),
        });
    }

    /// Decides what happens to the series of a target that is no longer assigned to this node.
    fn ending(&self, target: &CompactTarget, from_ms: i64, ownership: Ownership<'_>) -> Ending {
        let newest = self.versions.last().filter(|_| !self.is_removed);
        let view = ownership.timeline.map(|one| one.view_at(ownership.now_ms));
        let ring = view.and_then(|view| view.job(self.id));
        let stays_elsewhere = self.is_removed && ring.is_some();
        let placement = &target.spot;
        let has_no_owner =
            ring.is_some_and(|one| one.is_refused(placement) || one.is_spare(placement));
        let mut versions = self.versions.iter();
        let is_found = versions.any(|version| version.get(target.key.0).is_some());
        match newest {
            _ if has_no_owner => Ending::Stale,
            _ if stays_elsewhere => Ending::ContinuedElsewhere,
            _ if is_found && view.is_some() => {
                ownership.unplanned_ending(self.id, placement, from_ms)
            }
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
        let target = version.get(key)?;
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
            is_new: false,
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

    /// Whether a new timeline may shift a boundary that it leaves where it was, because another
    /// view now lies next to it.
    fn may_shift_otherwise(&self, ownership: Ownership<'_>) -> bool {
        let (Some(timeline), Some(before)) = (ownership.timeline, ownership.before) else {
            return false;
        };
        let is_by_url = |view: &View| {
            let hash = view.job(self.id).map(|ring| ring.config_hash);
            hash.is_some() && self.versions.iter().any(|one| one.hash_by_url() == hash)
        };
        [timeline, before].into_iter().any(|one| {
            let mut later = one
                .views()
                .iter()
                .filter(|(at_ms, _)| *at_ms > ownership.now_ms);
            is_by_url(one.view_at(ownership.now_ms)) || later.any(|(_, view)| is_by_url(view))
        })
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
            self.borrowed.clear();
            self.build_borrowed();
            self.versions[0].replace_found(TargetSet::default());
            self.check_all();
        }
    }
}
