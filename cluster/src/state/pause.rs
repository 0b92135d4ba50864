//! Notices that the process was paused, and stops its scraping until a peer has answered.
//!
//! The other members may have declared the node dead meanwhile, and taken over its targets.

use super::{Event, State};
use crate::now::Now;

/// How long the peers get to act on this node's entry, before their answers count.
const SPREAD_MS: u64 = 200;

/// Whether this node is waiting for an answer after a pause.
#[derive(Debug, Default)]
pub(super) struct Pause {
    /// When this node noticed that it had been paused; monotonic. `None` once it scrapes again.
    woke_ms: Option<u64>,
    /// Whether the peers may lack this node's entry. One that learns from it that the silent node
    /// has had targets declares it dead only then, which its first answer does not show.
    needs_second_answer: bool,
    /// Until this time, a node that had no targets may lack the news from its pause; monotonic.
    uninformed_until_ms: u64,
}

impl Pause {
    /// Whether others may have joined during a pause, unknown to this node.
    pub(super) fn may_hide_peers(&self, now: Now) -> bool {
        now.monotonic_ms < self.uninformed_until_ms
    }

    /// Whether this node, having been paused, has been waiting for a peer's answer for at least
    /// `least_ms`.
    pub(super) fn has_waited(&self, least_ms: u64, now: Now) -> bool {
        let is_over = |woke_ms| now.monotonic_ms.saturating_sub(woke_ms) >= least_ms;
        self.woke_ms.is_some_and(is_over)
    }

    /// Whether an answer that took `round_trip_ms` replies to a request sent after the process was
    /// paused. The answer to an earlier request may be outdated.
    fn is_ended_by_answer(&self, round_trip_ms: u64, now: Now) -> bool {
        let asked_ms = now.monotonic_ms.saturating_sub(round_trip_ms);
        self.woke_ms.is_some_and(|woke_ms| asked_ms >= woke_ms)
    }
}

impl State {
    /// Detects that the process was paused. Every method that handles an input calls this first.
    pub(super) fn detect_pause(&mut self, now: Now) {
        self.detect_clock_step(now);
        let late_ms = self.schedule.take_delay_ms(now);
        if late_ms <= self.own.detection_ms / 2 {
            return;
        }
        // Peers could not be heard while this process was paused, so that time does not count as
        // their silence.
        self.peers.restart_silences(now);
        // A node whose leave has taken effect meanwhile may have overdue slots too.
        let paused = Now {
            unix_ms: now.unix_ms.saturating_sub_unsigned(late_ms),
            ..now
        };
        if self.is_standing_still() {
            self.pause.woke_ms = Some(now.monotonic_ms);
        } else if self.is_member_scraping(now) || self.is_member_scraping(paused) {
            self.events.push(Event::StoodStill { late_ms });
            self.pause.woke_ms = Some(now.monotonic_ms);
            self.pause.needs_second_answer = !self.is_entry_confirmed();
        } else {
            self.pause.uninformed_until_ms = now.monotonic_ms.saturating_add(self.own.detection_ms);
        }
    }

    /// Whether any peer is known to have this node's present entry.
    fn is_entry_confirmed(&self) -> bool {
        self.table.member(&self.own.name).is_some_and(|own| {
            let mut peers = self.peers.iter();
            peers.any(|(_, peer)| peer.has_seen((own.incarnation, own.version)))
        })
    }

    /// Whether this node was paused, and scrapes nothing until a peer has answered.
    pub fn is_standing_still(&self) -> bool {
        self.pause.woke_ms.is_some()
    }

    /// Called when a peer has answered. Resumes scraping if this node was waiting after a pause.
    pub(super) fn wake(&mut self, round_trip_ms: u64, now: Now) {
        if !self.pause.is_ended_by_answer(round_trip_ms, now) {
            return;
        }
        if std::mem::take(&mut self.pause.needs_second_answer) {
            self.pause.woke_ms = Some(now.monotonic_ms + SPREAD_MS);
        } else {
            self.resume();
        }
    }

    pub(super) fn resume(&mut self) {
        debug_assert!(
            self.is_standing_still(),
            "BUG: resuming a node that was not paused"
        );
        self.pause.woke_ms = None;
        self.events.push(Event::GoOn);
    }
}
