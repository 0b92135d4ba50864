//! Runs after each input: recomputes the dead members and the timeline of target owners, and
//! advances this node's join, crash detection and planned changes.

use super::State;
use crate::now::Now;

/// The tick interval while something is pending.
const BUSY_TICK_MS: u64 = 50;
/// The tick interval while something is pending in a large cluster, where each tick visits many
/// members.
const LARGE_CLUSTER_BUSY_TICK_MS: u64 = 200;
/// The tick interval when idle. A late tick reveals a pause of the process.
const TICK_MS: u64 = 500;
/// The interval at which expired entries are removed.
const CLEANUP_INTERVAL_MS: u64 = 10_000;

/// When periodic work is due, on the monotonic clock.
#[derive(Debug)]
pub(super) struct Schedule {
    /// The time of the next tick.
    due_ms: u64,
    /// When expired entries are next removed.
    next_cleanup_ms: u64,
}

impl Schedule {
    pub(super) fn new(now: Now) -> Self {
        Self {
            due_ms: now.monotonic_ms,
            next_cleanup_ms: now.monotonic_ms.saturating_add(CLEANUP_INTERVAL_MS),
        }
    }

    pub(super) fn due_ms(&self) -> u64 {
        self.due_ms
    }

    /// Returns how long the tick is overdue, and resets its due time to now so that the same delay
    /// is not reported twice.
    pub(super) fn take_delay_ms(&mut self, now: Now) -> u64 {
        let late_ms = now.monotonic_ms.saturating_sub(self.due_ms);
        self.due_ms = self.due_ms.max(now.monotonic_ms);
        late_ms
    }

    /// Whether expired table entries are to be removed now. If so, schedules the next removal.
    pub(super) fn take_cleanup_due(&mut self, now: Now) -> bool {
        let is_due = now.monotonic_ms >= self.next_cleanup_ms;
        if is_due {
            self.next_cleanup_ms = now.monotonic_ms.saturating_add(CLEANUP_INTERVAL_MS);
        }
        is_due
    }

    fn tick_within(&mut self, wait_ms: u64, is_tick: bool, now: Now) {
        let due_ms = now.monotonic_ms.saturating_add(wait_ms);
        // Messages must not postpone the next tick.
        self.due_ms = match is_tick {
            true => due_ms,
            false => due_ms.min(self.due_ms),
        };
        debug_assert!(
            self.due_ms >= now.monotonic_ms,
            "BUG: an input was handled without checking whether the process had been paused"
        );
    }
}

impl State {
    /// Updates everything that is derived from the table, after any input.
    pub(super) fn settle(&mut self, now: Now) {
        self.settle_all(!self.is_large(), now);
    }

    /// Updates everything that is derived from the membership table. Crash detection and planned
    /// changes run only if `is_tick` is set, since both visit all members.
    pub(super) fn settle_all(&mut self, is_tick: bool, now: Now) {
        self.refresh(now);
        self.rejoin_after_death(now);
        self.advance_join(now);
        self.refresh(now);
        if is_tick {
            let is_polling = self.detect_crashes(now);
            self.quorum.set_polling(is_polling);
            self.refresh(now);
            self.plan_step(now);
            self.refresh(now);
        }
        self.begin_epoch(now);
        let is_busy = self.plan.is_pending()
            || !self.join.is_published()
            || self.has_upcoming_change(now)
            || self.quorum.is_polling()
            || self.derived.has_batched_changes();
        let wait_ms = match (is_busy, self.is_large()) {
            (true, false) => BUSY_TICK_MS,
            (true, true) => LARGE_CLUSTER_BUSY_TICK_MS,
            (false, _) => TICK_MS,
        };
        self.schedule.tick_within(wait_ms, is_tick, now);
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Whether this node has an agreed change that is not yet in force, which all members must
    /// learn of in time.
    fn has_upcoming_change(&self, now: Now) -> bool {
        let own = self.table.member(&self.own.name);
        let next = own.and_then(|member| member.next.as_ref());
        next.is_some_and(|next| next.is_agreed && next.stage.from_ms > now.unix_ms)
    }
}
