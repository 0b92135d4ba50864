//! Moves targets between [`Lifecycle`] states when they are removed, their assignment ends or
//! scraping pauses. Also starts handovers to other nodes. A slot is one scheduled scrape time.

use super::{Fetcher, Scrapes};
use crate::clock;
use crate::interface::{CompactAssignment, Ending, HANDOVERS_PER_MESSAGE_MAX, Removal, Until};
use crate::targets::{Departure, Lifecycle, TargetEntry};
use ringscrape_aggregation::Scraped;
use ringscrape_scrape::admission::AdmissionState;
use ringscrape_wal::definition::{Layout, Run, next_id};
use ringscrape_wal::scrape::Scrape;
use std::collections::HashSet;
use std::sync::Arc;

/// How long a last scrape received from a previous owner is kept if its target is not assigned to
/// this shard.
const UNCLAIMED_MS_MAX: u64 = 10 * 60_000;

impl Scrapes {
    pub(crate) fn add(&mut self, assignments: Vec<CompactAssignment>) {
        let now_ms = clock::now_ms();
        for assignment in assignments {
            self.series_limits.record_assignment(&assignment.target);
            let own = (
                assignment.target.key.0,
                assignment.slots.from_ms,
                assignment.is_new,
            );
            self.intake.assign(own, &mut self.wal.borrow_mut(), now_ms);
            self.assign(assignment, now_ms);
        }
    }

    /// Adds a target, or gives it a new assignment.
    pub(super) fn assign(&mut self, mut assignment: CompactAssignment, now_ms: i64) {
        let key = assignment.target.key.0;
        self.handovers.awaiting_markers.remove(&key);
        if let Some((scrape, next_ms)) = self.handovers.sent.remove(&key)
            && assignment.slots.from_ms.max(now_ms) <= next_ms
            && self.targets.find(key).is_none()
        {
            // An assignment that is sent again may arrive after its end, with its original start.
            let scraped_ms = scrape.timestamp_ms.saturating_add(1).min(now_ms);
            assignment.slots.from_ms = assignment.slots.from_ms.max(scraped_ms);
            let received = self.handovers.received.entry(key);
            received.or_insert((scrape, self.now.monotonic_ns / 1_000_000));
        }
        let overdue = self.targets.find_overdue(&assignment, now_ms);
        if let Some(index) = overdue {
            self.close_assignment(index);
        }
        let (index, to_schedule) = self.targets.add(assignment, now_ms);
        if (to_schedule || overdue.is_some()) && self.targets[index].running.is_none() {
            self.schedule(index);
        }
    }

    /// Ends a target's assignment: counts its unused slots as missed, and applies the queued
    /// assignment. If none is queued, returns how the assignment ends.
    fn close_assignment(&mut self, index: usize) -> Option<Until> {
        let entry = &mut self.targets[index];
        let Lifecycle::Ending(end) = &mut entry.lifecycle else {
            return None;
        };
        let until = end.until.clone();
        let replacement = end.replacement.take();
        let missed = entry.progress.close(&entry.slots, until.at_ms);
        self.count_missed(index, missed);
        let entry = &mut self.targets[index];
        if entry.problems.owner_crashed_ms.is_some() {
            entry.problems.owner_crashed_ms = None;
        }
        let Some(next) = replacement else {
            return Some(until);
        };
        // Another node scrapes the target until it returns.
        if let Ending::HandOverTo(node) = &until.series
            && next.slots.from_ms > until.at_ms
            && !next.slots.after_crash
            && entry.running.is_none()
        {
            self.hand_over(index, node, until.at_ms);
            self.handovers.needs_flush = true;
        }
        self.targets.replace(index, *next, until.at_ms);
        None
    }

    /// Handles a target after the last scrape of its assignment. Its series are continued by the
    /// next assignment, marked stale, or handed to the next owner.
    pub(super) fn end_assignment(&mut self, index: usize) {
        if !matches!(self.targets[index].lifecycle, Lifecycle::Ending(_)) {
            return;
        }
        let Some(until) = self.close_assignment(index) else {
            return self.schedule(index);
        };
        let entry = &mut self.targets[index];
        let next_owner = match until.series {
            Ending::Stale => return self.mark_removed(index, false),
            Ending::Replaced => return self.mark_removed(index, true),
            Ending::ContinuedElsewhere => None,
            Ending::HandOverTo(node) => {
                self.handovers.leaving.push_back(entry.target.key.0);
                Some(node)
            }
        };
        self.handovers.needs_flush = true;
        entry.lifecycle = Lifecycle::Leaving(Box::new(Departure {
            until_ms: until.at_ms,
            next_owner,
            is_handed_over: false,
            has_failed: false,
        }));
        self.set_timer(index, until.at_ms);
    }

    /// Stops scraping a target.
    pub(crate) fn remove(&mut self, fetcher: &mut Fetcher, removal: &Removal) {
        let Some(index) = self.targets.find(removal.key) else {
            return;
        };
        let entry = &mut self.targets[index];
        // A running fetch may continue until the staleness markers are due. It is cancelled if
        // another target continues the series, because its result could arrive out of order.
        let is_fetching = entry
            .running
            .as_ref()
            .is_some_and(|scrape| scrape.waits_for.is_none());
        let ends_elsewhere = self.intake.has_rules()
            && matches!(&entry.lifecycle, Lifecycle::Leaving(departure)
                if departure.is_handed_over && !departure.has_failed);
        if !is_fetching || ends_elsewhere || removal.series != Ending::Stale {
            fetcher.forget(index as u32);
            if entry.has_activity() {
                entry.running = None;
            }
        }
        match &removal.series {
            // By now the next owner's aggregation rules include the target, so that node ends its
            // series, unless the handover fails. Without rules, both nodes end them.
            Ending::Stale if ends_elsewhere => {
                if !entry.target.scrape_config.rules.options().no_stale_markers {
                    let next = entry
                        .progress
                        .next(&entry.slots, self.now.unix_ns / 1_000_000);
                    let times = (next.at_ms, self.now.monotonic_ns / 1_000_000);
                    self.handovers.awaiting_markers.insert(removal.key, times);
                }
            }
            Ending::Stale => return self.mark_removed(index, false),
            Ending::Replaced => return self.mark_removed(index, true),
            Ending::ContinuedElsewhere => {
                let target = (removal.key, entry.slots.interval_ms() as i64);
                self.intake
                    .withdraw(target, &mut self.wal.borrow_mut(), clock::now_ms());
            }
            Ending::HandOverTo(node) => self.hand_over(index, node, clock::now_ms()),
        }
        self.handovers.needs_flush = true;
        self.drop_moved_target(index);
    }

    /// Schedules a target's removal. Staleness markers are written unless the target comes back, or
    /// another target with the same labels continues its series.
    fn mark_removed(&mut self, index: usize, has_successor: bool) {
        let entry = &mut self.targets[index];
        let interval_ms = entry.slots.interval_ms() as i64;
        let now_ms = self.now.unix_ns / 1_000_000;
        let end_ms = entry.progress.next(&entry.slots, now_ms).at_ms;
        entry.lifecycle = Lifecycle::Removed {
            stale_at_ms: (!has_successor).then_some(end_ms),
        };
        self.notify_aggregation_of_removal(index);
        // Wait another 1.1 scrape intervals before writing staleness markers, as Prometheus does.
        // The target may come back meanwhile, or turn up in another job.
        self.set_timer(index, end_ms.max(now_ms) + interval_ms + interval_ms / 10);
    }

    /// Tells aggregation if the target's series are going to get staleness markers.
    fn notify_aggregation_of_removal(&mut self, index: usize) {
        let entry = &self.targets[index];
        let rules = &entry.target.scrape_config.rules;
        if let Lifecycle::Removed {
            stale_at_ms: Some(end_ms),
        } = entry.lifecycle
            && !rules.options().no_stale_markers
        {
            let removal = (entry.target.key.0, end_ms, rules.track_timestamps_staleness);
            self.intake
                .remove(removal, &mut self.wal.borrow_mut(), clock::now_ms());
        }
    }

    /// See `Message::KeepSeries`.
    pub(crate) fn keep_series(&mut self, keys: &[u64]) {
        for key in keys {
            if let Some(index) = self.targets.find(*key)
                && let Lifecycle::Removed { stale_at_ms } = &mut self.targets[index].lifecycle
            {
                *stale_at_ms = None;
            }
        }
    }

    /// Drops a target whose series continue on another node.
    pub(super) fn drop_moved_target(&mut self, index: usize) {
        let entry = &mut self.targets[index];
        if let Some(timer) = entry.timer.take() {
            self.wheel.cancel(timer);
        }
        let now_ms = clock::now_ms();
        if let Lifecycle::Leaving(departure) = &entry.lifecycle
            && departure.next_owner.is_none()
            && departure.until_ms <= now_ms
        {
            let target = (entry.target.key.0, entry.slots.interval_ms() as i64);
            self.intake
                .note_unowned(target, &mut self.wal.borrow_mut(), now_ms);
        }
        self.hand_over_if_leaving(index);
        self.drop_target(index);
    }

    /// Drops a target that has no timer.
    pub(super) fn drop_target(&mut self, index: usize) {
        let entry = &mut self.targets[index];
        let mut wal = self.wal.borrow_mut();
        self.intake
            .forget(entry.target.key.0, &mut wal, clock::now_ms());
        wal.forget_target(entry.state().target().id);
        self.targets.remove(index);
    }

    /// Hands over one batch of leaving targets. Returns whether another batch can follow at once.
    pub(crate) fn hand_over_some(&mut self) -> bool {
        for _ in 0..HANDOVERS_PER_MESSAGE_MAX {
            if self.handovers.is_waiting() {
                break;
            }
            let Some(key) = self.handovers.leaving.pop_front() else {
                break;
            };
            // The target may have been reassigned or dropped since it was queued.
            if let Some(index) = self.targets.find(key) {
                self.hand_over_if_leaving(index);
            }
        }
        if !self.intake.is_idle() {
            self.intake
                .expire_unassigned(&mut self.wal.borrow_mut(), clock::now_ms());
            for (to, scrape) in self.intake.take_handovers(clock::now_ms()) {
                self.handovers.push(&to, scrape);
            }
        }
        self.handovers.send();
        !self.handovers.leaving.is_empty() && !self.handovers.is_waiting()
    }

    /// The number of targets whose assignment to this shard is about to end, plus the handovers not
    /// yet sent.
    pub(crate) fn remaining(&self) -> usize {
        let slots = self.targets.iter();
        let ending = slots
            .filter(|(_, entry)| entry.lifecycle.until_ms().is_some())
            .count();
        let waiting = self
            .handovers
            .outgoing
            .iter()
            .map(|(_, scrapes)| scrapes.len());
        ending + waiting.sum::<usize>() + self.intake.pending_handovers()
    }

    fn hand_over_if_leaving(&mut self, index: usize) {
        if let Lifecycle::Leaving(departure) = &self.targets[index].lifecycle
            && let Some(to) = &departure.next_owner
        {
            self.hand_over(index, &to.clone(), departure.until_ms);
        }
    }

    fn hand_over(&mut self, index: usize, to: &Arc<str>, until_ms: i64) {
        let entry = &mut self.targets[index];
        if let Lifecycle::Leaving(departure) = &mut entry.lifecycle
            && std::mem::replace(&mut departure.is_handed_over, true)
        {
            return;
        }
        if let Some(claim) = entry
            .state()
            .admitted_mut()
            .and_then(AdmissionState::take_priority_record)
        {
            self.series_limits
                .claims
                .insert(claim, clock::monotonic_ms());
        }
        // The new owner needs the route if it has to end the series.
        let route = entry.route.clone();
        let known = match entry.last_scrape_ms() {
            Some(at_ms) => entry
                .state()
                .hand_over(&mut self.tables, at_ms)
                .map(|scrape| Arc::new(Scrape { route, ..scrape })),
            None => self.handovers.take(entry.target.key.0),
        };
        if let Some(scrape) = known {
            // Keep a copy of which series are admitted under the limit. If the new owner crashes
            // before it has sent its own copies, the target probably comes back here.
            if entry
                .admitted()
                .is_some_and(|admitted| admitted.series_to_preserve().is_some())
            {
                self.series_limits
                    .copies
                    .keep(vec![scrape.clone()], clock::monotonic_ms());
            }
            self.stats.handovers_sent += 1;
            let times = (
                until_ms,
                entry.slots.time_ms(entry.slots.number_from(until_ms)),
            );
            self.handovers
                .sent
                .insert(scrape.target.key, (scrape.clone(), times.1));
            let wal = &mut self.wal.borrow_mut();
            self.intake
                .hand_over((to.clone(), scrape), times, wal, clock::now_ms());
        }
    }

    /// Handles a failed handover, after which this node must end the target's series itself.
    pub(crate) fn fail_handover(&mut self, last: &Scrape) {
        if let Some((next_ms, _)) = self.handovers.awaiting_markers.remove(&last.target.key) {
            // Date the markers before the next slot: the next owner may still scrape the target,
            // and its samples must not be refused as out of order.
            self.append_markers(last, clock::now_ms().min(next_ms - 1));
        } else if let Some(index) = self.targets.find(last.target.key)
            && let Lifecycle::Leaving(departure) = &mut self.targets[index].lifecycle
        {
            departure.has_failed = true;
        }
    }

    /// Appends staleness markers for the series of a handed-over target that no node continues.
    pub(crate) fn end_unclaimed(&mut self, last: &Scrape) {
        if self.handovers.received.remove(&last.target.key).is_some() {
            self.stats.handovers_unused += 1;
        }
        let now_ms = clock::now_ms();
        self.append_markers(last, now_ms);
        self.intake
            .forget(last.target.key, &mut self.wal.borrow_mut(), now_ms);
    }

    /// Ends the series of an inherited scrape at `at_ms`.
    pub(super) fn append_markers(&mut self, last: &Scrape, at_ms: i64) {
        let stale = tracked_runs(last);
        let count: u32 = stale.iter().map(|run| run.to - run.from).sum();
        self.stats.stale_markers += u64::from(count);
        let now_ms = clock::now_ms();
        let markers = Scrape {
            target: last.target.clone(),
            route: last.route.clone(),
            timestamp_ms: at_ms.max(last.timestamp_ms.saturating_add(1)),
            layout: Arc::new(Layout {
                id: next_id(),
                runs: Box::default(),
                len: 0,
            }),
            values: Vec::new(),
            stale: stale.into(),
            sides: None,
        };
        let mut wal = self.wal.borrow_mut();
        let markers = self
            .intake
            .decide(markers, Scraped::default, &mut wal, now_ms);
        wal.append(Arc::new(markers), now_ms);
        wal.forget_target(last.target.id);
    }

    /// See `Message::PassedOn`.
    pub(crate) fn pass_on(&mut self, keys: &[u64], at_ms: i64) {
        for key in keys {
            self.intake
                .note_forwarded(*key, &mut self.wal.borrow_mut(), at_ms);
        }
    }

    /// Accepts the previous owners' last scrapes of targets that move to this node. The first
    /// scrape here uses them to detect vanished series.
    pub(crate) fn receive_handovers(&mut self, scrapes: Vec<Arc<Scrape>>) {
        for scrape in scrapes {
            let key = scrape.target.key;
            let index = self.targets.find(key);
            let stays =
                |index: usize| !matches!(self.targets[index].lifecycle, Lifecycle::Leaving(_));
            let is_assigned = index.is_some_and(stays);
            self.intake.receive_handover(
                &scrape,
                is_assigned,
                &mut self.wal.borrow_mut(),
                clock::now_ms(),
            );
            // If the target was removed before its handover arrived, the aggregation inputs in the
            // handover end too.
            if let Some(index) = index {
                self.notify_aggregation_of_removal(index);
            }
            match index.filter(|index| self.targets[*index].last_scrape_ms().is_some()) {
                // A handover that arrives while the target's first scrape is still running is in
                // time.
                Some(index) => match self.targets[index].state().take_over(&scrape) {
                    true => self.stats.handovers_used += 1,
                    false => self.stats.handovers_late += 1,
                },
                None => {
                    let now_ms = self.now.monotonic_ns / 1_000_000;
                    self.handovers.received.insert(key, (scrape, now_ms));
                }
            }
        }
    }

    /// Drops old handovers whose targets were never assigned to this shard.
    pub(super) fn expire_handovers(&mut self, now_ms: u64) {
        self.handovers
            .awaiting_markers
            .retain(|_, (_, at_ms)| now_ms.saturating_sub(*at_ms) < UNCLAIMED_MS_MAX);
        let unix_ms = self.now.unix_ns / 1_000_000;
        self.handovers
            .sent
            .retain(|_, (_, next_ms)| *next_ms >= unix_ms);
        let targets = &self.targets;
        let before = self.handovers.received.len();
        self.handovers.received.retain(|key, (_, came_ms)| {
            // Keep the previous owner's last scrape for a target that is assigned here, however
            // late its first scrape on this node is.
            now_ms.saturating_sub(*came_ms) < UNCLAIMED_MS_MAX || targets.find(*key).is_some()
        });
        self.stats.handovers_unused += (before - self.handovers.received.len()) as u64;
    }

    /// Counts a target's missed scrapes, by the cause of the miss.
    pub(super) fn count_missed(&mut self, index: usize, missed: u64) {
        let entry = &mut self.targets[index];
        let was_paused = std::mem::take(&mut entry.was_paused);
        let stats = &mut self.stats;
        if entry.problems.owner_crashed_ms.is_some() {
            stats.slots_missed_takeover += missed;
        } else if was_paused {
            stats.slots_missed_held += missed;
        } else {
            stats.slots_missed_late += missed;
        }
    }

    /// Pauses scraping if the loop is so late that other nodes may have taken the targets.
    pub(crate) fn pause_if_stalled(&mut self, late_ms: u64) {
        if self.standstill_ms > 0 && late_ms > self.standstill_ms {
            self.pause_after_stall();
        }
    }

    pub(crate) fn pause(&mut self) {
        self.is_paused = true;
    }

    pub(super) fn pause_after_stall(&mut self) {
        self.is_paused = true;
        self.handovers.has_stalled = true;
    }

    /// Resumes scraping after a pause.
    pub(crate) fn resume(&mut self) {
        self.is_paused = false;
        let paused = |(index, entry): (usize, &TargetEntry)| {
            let idle = entry.running.is_none() && entry.timer.is_none();
            (entry.was_paused && idle).then_some(index)
        };
        let paused: Vec<usize> = self.targets.iter().filter_map(paused).collect();
        for index in paused {
            self.schedule(index);
        }
    }
}

/// The index ranges of the series in a handed-over scrape that get staleness markers: all except
/// those with explicit timestamps.
fn tracked_runs(last: &Scrape) -> Vec<Run> {
    let sides = last.sides.iter();
    let untracked: HashSet<u32> = sides.flat_map(|sides| &sides.skipped).copied().collect();
    let runs = last.layout.runs.iter();
    let series = runs.flat_map(|run| (run.from..run.to).map(move |index| (&run.block, index)));
    let mut tracked = Vec::<Run>::new();
    for ((block, index), position) in series.zip(0_u32..) {
        match tracked.last_mut() {
            _ if untracked.contains(&position) => {}
            Some(run) if Arc::ptr_eq(&run.block, block) && run.to == index => run.to += 1,
            _ => tracked.push(Run {
                block: block.clone(),
                from: index,
                to: index + 1,
            }),
        }
    }
    tracked
}
