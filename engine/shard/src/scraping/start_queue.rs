//! Decides which of the due scrapes start now, so that a shard that is short of CPU finishes what
//! it has begun and starts less.
//!
//! Scrapes that are on time start together. Once they are late, or responses have been left unread
//! for a while, they wait here, and a few start after each poll that has read all responses.

use std::collections::VecDeque;

/// How late a scrape may be, and how long responses may be unread, before starts are paced.
const ON_TIME_MS: u64 = 100;
/// How many late scrapes start in one iteration of the shard's loop.
const LATE_STARTS_MAX: usize = 16;
/// A shortage of CPU has ended when it has cost no scrape for this long.
const SHORTAGE_MS: u64 = 60_000;

/// The indexes of the targets whose scrapes are due, first in, first out. Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct StartQueue {
    waiting: VecDeque<usize>,
    /// When the queue was last empty.
    emptied_ms: u64,
    /// Since when every poll has left responses unread.
    unread_since_ms: Option<u64>,
    late_starts_left: usize,
    /// When waiting in this queue last made a target miss a scrape.
    skipped_ms: Option<u64>,
}

impl StartQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Begins an iteration of the loop.
    pub(super) fn begin_turn(&mut self, now_ms: u64) {
        if self.waiting.is_empty() {
            self.emptied_ms = now_ms;
        }
        self.late_starts_left = match self.unread_since_ms {
            None => LATE_STARTS_MAX,
            Some(_) => 0,
        };
    }

    /// Adds a target. One that `is_leaving` goes first, because its next owner waits for it.
    pub(super) fn push(&mut self, index: usize, is_leaving: bool) {
        match is_leaving {
            true => self.waiting.push_front(index),
            false => self.waiting.push_back(index),
        }
    }

    /// Takes the next target if it may start. `late_ms` gives the lateness of a target's scrape, or
    /// `None` if it is no longer due.
    pub(super) fn pop(
        &mut self,
        now_ms: u64,
        late_ms: impl Fn(usize) -> Option<u64>,
    ) -> Option<usize> {
        let unread_ms = now_ms.saturating_sub(self.unread_since_ms.unwrap_or(now_ms));
        loop {
            let Some(late_ms) = late_ms(*self.waiting.front()?) else {
                self.waiting.pop_front();
                continue;
            };
            if late_ms.max(unread_ms) > ON_TIME_MS {
                self.late_starts_left = self.late_starts_left.checked_sub(1)?;
            }
            return self.waiting.pop_front();
        }
    }

    /// Records whether a poll of the sockets has left responses unread.
    pub(super) fn record_poll(&mut self, is_behind: bool, now_ms: u64) {
        self.unread_since_ms = is_behind.then(|| self.unread_since_ms.unwrap_or(now_ms));
    }

    /// Records that a target has missed a slot. Returns whether that begins a shortage of CPU. If
    /// the queue was empty within the last interval, CPU was not the cause: the process was paused
    /// or the clock has jumped.
    pub(super) fn record_missed(&mut self, interval_ms: u64, now_ms: u64) -> bool {
        if now_ms.saturating_sub(self.emptied_ms) < interval_ms {
            return false;
        }
        let was_short = self.is_short_of_cpu(now_ms);
        self.skipped_ms = Some(now_ms);
        !was_short
    }

    pub(super) fn is_short_of_cpu(&self, now_ms: u64) -> bool {
        self.skipped_ms
            .is_some_and(|skipped_ms| now_ms < skipped_ms + SHORTAGE_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue_of(count: usize) -> StartQueue {
        let mut queue = StartQueue::default();
        (0..count).for_each(|index| queue.push(index, false));
        queue
    }

    fn turn(queue: &mut StartQueue, now_ms: u64, late_ms: u64) -> Vec<usize> {
        queue.begin_turn(now_ms);
        std::iter::from_fn(|| queue.pop(now_ms, |_| Some(late_ms))).collect()
    }

    #[test]
    fn scrapes_that_are_on_time_start_together_even_while_a_body_is_read() {
        let mut queue = queue_of(1_000);
        queue.record_poll(true, 0);
        assert_eq!(turn(&mut queue, ON_TIME_MS, ON_TIME_MS).len(), 1_000);
    }

    #[test]
    fn nothing_starts_while_responses_stay_unread() {
        let mut queue = queue_of(40);
        queue.record_poll(true, 0);
        queue.record_poll(true, ON_TIME_MS);
        assert_eq!(turn(&mut queue, ON_TIME_MS + 1, 0), [0; 0]);
        queue.record_poll(false, ON_TIME_MS + 1);
        assert_eq!(turn(&mut queue, ON_TIME_MS + 2, 2).len(), 40);
    }

    #[test]
    fn a_few_late_scrapes_start_in_order_after_each_poll_that_has_read_all() {
        let mut queue = queue_of(40);
        assert_eq!(turn(&mut queue, 0, 500), Vec::from_iter(0..16));
        queue.record_poll(true, 0);
        assert_eq!(turn(&mut queue, 1, 500), [0; 0]);
        queue.record_poll(false, 1);
        queue.push(99, true);
        let expected = Vec::from_iter([99].into_iter().chain(16..31));
        assert_eq!(turn(&mut queue, 2, 500), expected);
    }

    #[test]
    fn a_target_that_is_no_longer_due_takes_no_start() {
        let mut queue = queue_of(100);
        queue.begin_turn(0);
        let late_ms = |index| (index >= 90).then_some(500);
        let started = Vec::from_iter(std::iter::from_fn(|| queue.pop(0, late_ms)));
        assert_eq!(started, Vec::from_iter(90..100));
    }

    #[test]
    fn cpu_is_short_only_if_the_wait_costs_a_slot() {
        let mut queue = StartQueue::default();
        queue.begin_turn(50_000);
        queue.push(0, false);
        assert!(!queue.record_missed(10_000, 50_000), "after a standstill");
        assert!(!queue.is_short_of_cpu(50_000));
        queue.begin_turn(60_000);
        assert!(queue.record_missed(10_000, 60_000));
        assert!(!queue.record_missed(10_000, 70_000), "the same shortage");
        assert!(queue.is_short_of_cpu(70_000 + SHORTAGE_MS - 1));
        assert!(!queue.is_short_of_cpu(70_000 + SHORTAGE_MS));
    }
}
