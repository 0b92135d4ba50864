//! Moves the targets' schedules to the true time after the wall clock has been set far back.
//!
//! After a small step nothing is done: each target waits for the slot after its last one, so that
//! its samples stay in order.

use super::Scrapes;
use crate::targets::schedule::SlotProgress;
use crate::targets::{Lifecycle, TargetEntry};
use ringscrape_cluster::now::{CLOCK_WAIT_MS_MAX, ClockStep, ClockWatch, Now};
use tokio::sync::mpsc::UnboundedSender;

/// A shorter step is not worth a warning.
const REPORTED_MS_MIN: i64 = 1_000;

pub(super) fn in_ms(now: ringscrape_fetch::Now) -> Now {
    Now {
        unix_ms: now.unix_ns / 1_000_000,
        monotonic_ms: now.monotonic_ns / 1_000_000,
    }
}

impl Scrapes {
    /// Reports steps from now on, and one that came after `since` while this shard was starting.
    pub(crate) fn watch_clock(&mut self, reports: UnboundedSender<ClockStep>, since: Now) {
        self.clock_reports = Some(reports);
        self.report_step(ClockWatch::new(since).observe(in_ms(super::now())));
    }

    fn report_step(&self, step: Option<ClockStep>) {
        if let Some(step) = step.filter(|step| step.is_large || step.step_ms >= REPORTED_MS_MIN)
            && let Some(reports) = &self.clock_reports
        {
            // Ignore the error: the control loop may be stopping.
            let _ = reports.send(step);
        }
    }

    /// Checks the clock. Call it first in each iteration of the loop.
    pub(crate) fn follow_clock(&mut self, now: ringscrape_fetch::Now) {
        let step = self.clock_watch.observe(in_ms(now));
        self.report_step(step);
        let Some(step) = step.filter(|step| step.is_large) else {
            return;
        };
        let now_ms = in_ms(now).unix_ms;
        self.now = now;
        let highest_ms = &mut self.stats.highest_timestamp_ms;
        *highest_ms = now_ms.min(*highest_ms);
        let mut waiting = Vec::new();
        for (index, entry) in self.targets.iter_mut() {
            apply_clock_step(entry, step, now_ms);
            let is_scraped = matches!(
                entry.lifecycle,
                Lifecycle::Assigned | Lifecycle::Ending { .. }
            );
            if is_scraped && entry.running.is_none() {
                waiting.push(index);
            }
        }
        for index in waiting {
            self.schedule(index);
        }
    }
}

fn apply_clock_step(entry: &mut TargetEntry, step: ClockStep, now_ms: i64) {
    // If the assignment had not begun before the step, the control loop decides again when it
    // begins.
    if entry.from_ms <= step.latest_ms {
        entry.from_ms = entry.from_ms.min(now_ms);
    }
    // With a long interval, the last scrape may be so old that its next slot comes soon enough.
    let wait_ms = entry.progress.next(&entry.slots, now_ms).at_ms - now_ms;
    if wait_ms <= entry.slots.interval_ms() as i64 + CLOCK_WAIT_MS_MAX {
        return;
    }
    let corrected = |ms: i64| ms.saturating_sub(step.latest_ms - now_ms);
    if let Lifecycle::Removed { stale_at_ms } = &mut entry.lifecycle {
        *stale_at_ms = stale_at_ms.map(corrected);
    }
    entry.progress = SlotProgress::starting_at(&entry.slots, entry.from_ms.max(now_ms + 1));
    if !entry.has_activity() {
        return;
    }
    entry.forget_times();
    if let Some(start) = &mut entry.last_start {
        start.timestamp_ms = corrected(start.timestamp_ms);
    }
    if let Some(trouble) = entry.problems.existing() {
        trouble.owner_crashed_ms = trouble.owner_crashed_ms.map(corrected);
    }
    if let Some(running) = &mut entry.running {
        running.timestamp_ms = corrected(running.timestamp_ms).min(now_ms);
    }
}
