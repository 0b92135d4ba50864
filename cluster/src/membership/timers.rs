//! The failure detector's timer queue. Time during which the process was paused does not count
//! towards a timer.

use super::Identity;
use foca::Timer;
use std::collections::BTreeSet;

/// Pending timers, ordered by due time.
#[derive(Debug, Default)]
pub(super) struct Timers {
    /// Due time, timer and serial number. foca defines the order of timers that are due together.
    queue: BTreeSet<(u64, Timer<Identity>, u64)>,
    /// The number of timers ever added; serves as the serial number that keeps equal timers in
    /// order.
    added: u64,
    /// The total time for which the process was paused. Timers are postponed by it, or peers whose
    /// responses still wait in the socket would seem silent.
    paused_ms: u64,
}

impl Timers {
    pub(super) fn add(&mut self, timer: Timer<Identity>, due_ms: u64) {
        self.added += 1;
        let due_ms = due_ms.saturating_sub(self.paused_ms);
        self.queue.insert((due_ms, timer, self.added));
    }

    /// When the next timer is due, in monotonic ms.
    pub(super) fn next_due_ms(&self) -> Option<u64> {
        let (due_ms, ..) = self.queue.first()?;
        Some(due_ms.saturating_add(self.paused_ms))
    }

    /// Removes and returns the next timer if it is due.
    pub(super) fn take_due(&mut self, now_ms: u64) -> Option<Timer<Identity>> {
        if self.next_due_ms()? > now_ms {
            return None;
        }
        self.queue.pop_first().map(|(_, timer, _)| timer)
    }

    /// Postpones all timers by the length of a pause.
    pub(super) fn postpone(&mut self, for_ms: u64) {
        self.paused_ms = self.paused_ms.saturating_add(for_ms);
    }
}
