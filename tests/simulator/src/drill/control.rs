//! Models a node's control loop: applies discovery updates and timelines, and proposes the state
//! that the real health checks allow.

use super::job::Change;
use super::node::{Phase, Update};
use super::plan::Kind;
use super::shard::{Io, Shard};
use super::targets::{EMPTY, JOBS, job_id};
use super::{Drill, Ms, now};
use crate::network::NodeId;
use ringscrape_assignment::Ending;
use ringscrape_cluster::member::{HeavyTarget, JobVersion};
use ringscrape_cluster::state::DesiredState;
use ringscrape_custody::AssignedTarget;

impl Drill {
    /// Calls into a node's shard.
    pub(super) fn on_shard(&mut self, id: NodeId, action: impl FnOnce(&mut Shard, &mut Io<'_>)) {
        let are_targets_up = self.fault(Kind::Unreachable, id).is_none();
        let node = &mut self.nodes[id];
        let (Some(wal), Some(folder)) =
            (node.wals.get_mut(&None), node.volume.folders.get_mut(&None))
        else {
            return;
        };
        let mut io = Io {
            node: id,
            now_ms: self.now_ms,
            are_targets_up,
            wal,
            logged: &mut folder.records,
            books: &mut self.books,
        };
        action(&mut node.shard, &mut io);
    }

    pub(super) fn control(&mut self, id: NodeId) {
        let has_timeline = self.nodes[id].apply_ms <= self.now_ms;
        if has_timeline {
            self.apply_timeline(id);
        }
        let has_polled = self.nodes[id].discover_ms <= self.now_ms;
        if has_polled {
            self.discover(id);
        }
        if self.check_health(id) || has_timeline || has_polled {
            for update in self.nodes[id].checks.take_confirmed() {
                self.apply_targets(id, update);
            }
            self.propose(id);
            self.count_gap(id);
        }
        self.send_handovers(id);
        self.inquire(id);
    }

    fn apply_timeline(&mut self, id: NodeId) {
        let now_ms = self.now_ms;
        let node = &mut self.nodes[id];
        let timeline = node.state.timeline().clone();
        node.apply_ms = timeline.next_change_ms(now_ms).unwrap_or(Ms::MAX);
        let before = std::mem::replace(&mut node.applied, timeline.clone());
        let mut change = Change::default();
        for job in &mut node.jobs {
            job.reconcile(&timeline, Some(&before), now_ms, &mut change);
        }
        self.on_custody(id, |custody, now| custody.set_timeline(timeline, now));
        self.assign(id, change, false);
    }

    /// Targets `are_new` if discovery has found them after its first response.
    fn assign(&mut self, id: NodeId, change: Change, are_new: bool) {
        self.tell_takeovers(id);
        for (key, series) in &change.removed {
            self.note(id, format_args!("removes {key:x}: {series:?}"));
        }
        for (target, own) in &change.added {
            self.note(
                id,
                format_args!("assigns t{} {:x}: {own:?}", target.instance, target.key),
            );
        }
        let removed = change
            .removed
            .iter()
            .map(|(key, ending)| (*key, *ending == Ending::Stale));
        let added = change.added.iter().map(|(target, slots)| AssignedTarget {
            key: target.key,
            job: job_id(target.job()),
            placement: target.placement(),
            from_ms: slots.from_ms,
            slots: target.slots(),
            is_ending: slots.until.is_some(),
            is_after_crash: slots.after_crash,
        });
        self.on_custody(id, |custody, now| {
            custody.assign(removed, added, false, now)
        });
        let custody = &self.nodes[id].custody;
        let now = now(self.now_ms);
        let added = Vec::from_iter(change.added.into_iter().map(|(target, slots)| {
            let is_new =
                are_new && !custody.had_other_owner(job_id(target.job()), &target.placement(), now);
            (target, (slots, is_new))
        }));
        self.on_shard(id, |shard, io| {
            change
                .removed
                .into_iter()
                .for_each(|(key, series)| shard.remove(key, series, io));
            added
                .into_iter()
                .for_each(|(target, ownership)| shard.assign(target, ownership, io));
        });
    }

    /// Reads the discovery source, which happens at least once a second.
    fn discover(&mut self, id: NodeId) {
        self.nodes[id].discover_ms = self.now_ms + self.random.between(200, 1_000) as Ms;
        for job in 0..JOBS {
            let fault = |kind| self.fault(kind, id).filter(|fault| fault.affects_job(job));
            let list = match (fault(Kind::DiscoveryEmpty), fault(Kind::DiscoveryLate)) {
                (_, Some(late)) if late.reports_errors() => continue,
                (Some(_), _) => EMPTY,
                (_, Some(_)) => self.nodes[id].listed[job],
                _ => self.world.newest(),
            };
            let is_relabelled = self.nodes[id].relabels;
            let node = &mut self.nodes[id];
            node.listed[job] = list;
            if node.discovered[job].replace(list) == Some(list) {
                continue;
            }
            let targets = self.world.targets(list, job, is_relabelled);
            let has_cluster = !node.applied.view_at(self.now_ms).members().is_empty();
            let counts = (
                has_cluster.then_some(node.jobs[job].version.found.len()),
                targets.len(),
            );
            let update = (job_id(job), (job, targets));
            if let Some(update) =
                node.checks
                    .admit_update(update, counts, now(self.now_ms).monotonic_ms)
            {
                self.apply_targets(id, update);
            }
        }
    }

    fn apply_targets(&mut self, id: NodeId, (job, targets): Update) {
        self.note(
            id,
            format_args!("finds {} targets of job {job}", targets.len()),
        );
        let are_new = self.nodes[id].jobs[job].has_responded;
        self.nodes[id].jobs[job].find(targets);
        self.reconcile(id, job, are_new);
    }

    /// Brings the shard in line with a job's targets.
    pub(super) fn reconcile(&mut self, id: NodeId, job: usize, are_new: bool) {
        let node = &mut self.nodes[id];
        let mut change = Change::default();
        node.jobs[job].reconcile(&node.applied, None, self.now_ms, &mut change);
        self.assign(id, change, are_new);
    }

    pub(super) fn propose(&mut self, id: NodeId) {
        // In the other runs, new settings may change any target.
        let layout = self.setup.is_long.then(|| JobVersion {
            job: HeavyTarget::LAYOUT,
            config_hash: 1 + u64::from(self.nodes[id].relabels),
            since_ms: 0,
        });
        let node = &mut self.nodes[id];
        let silent = || {
            (0..JOBS)
                .filter(|job| !node.jobs[*job].has_responded)
                .map(job_id)
        };
        let has_given_up = || node.checks.has_given_up(silent());
        let have_responded = |_| silent().next().is_none();
        let may_join = node
            .run
            .may_join(true, have_responded, has_given_up, now(self.now_ms));
        let is_willing = may_join && node.phase == Phase::Running;
        let versions = (0..JOBS).map(|job| JobVersion {
            job: job_id(job),
            config_hash: node.jobs[job].version.hash,
            since_ms: node.started_ms,
        });
        let desired = DesiredState {
            jobs: node.checks.fit_jobs(versions.chain(layout).collect()),
            is_active: node.checks.is_active(is_willing),
            weight: 1,
            heavy: None,
        };
        if node.proposed.as_ref() != Some(&desired) {
            let is_active = desired.is_active;
            let jobs = desired.jobs.len();
            node.state.set_desired(desired.clone(), now(self.now_ms));
            node.proposed = Some(desired);
            node.has_news = true;
            self.note(
                id,
                format_args!("desires active={is_active} with {jobs} jobs"),
            );
        }
    }

    /// Counts the slots that a node has missed between a crash and its return.
    fn count_gap(&mut self, id: NodeId) {
        let now_ms = self.now_ms;
        let node = &mut self.nodes[id];
        if let Some(from_ms) = node.run.set_ready(node.is_ready(now_ms)) {
            let assigned = node.jobs.iter().flat_map(|job| job.sent.values());
            let begun = assigned.filter(|(_, slots)| slots.from_ms <= now_ms);
            node.resumed = begun.map(|(target, _)| (target.key, *target)).collect();
            let counts = node.resumed.iter().map(|(key, target)| {
                let count = target.slots().number_at(now_ms) - target.slots().number_at(from_ms);
                (*key, count.max(0).unsigned_abs())
            });
            node.custody.set_missed_slots(counts.collect(), now(now_ms));
        }
        for (key, count) in node.custody.take_missed_slots(now(now_ms)) {
            self.books.count_missed(&node.resumed[&key], count as i64);
        }
    }
}
