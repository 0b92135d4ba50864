//! Notices that the process was paused, and stops its scraping until a peer has responded.
//!
//! The other members may have declared the node dead meanwhile, and taken over its targets.

use super::{Event, State};
use crate::now::Now;

/// After a pause, the time that the peers get to act on this node's member entry before their
/// responses count.
const PROPAGATION_MS: u64 = 200;

/// Whether this node is waiting for a response after a pause.
#[derive(Debug, Default)]
pub(super) struct Pause {
    /// When this node noticed that it had been paused; monotonic. `None` once it scrapes again.
    woke_ms: Option<u64>,
    /// Whether the peers may not have this node's member entry yet. A peer that learns from the
    /// entry that this node had targets may then declare it dead, which only a second response
    /// would show.
    needs_second_response: bool,
    /// Until this monotonic time, a node that was paused without targets may not know what changed
    /// in the cluster meanwhile.
    uninformed_until_ms: u64,
}

impl Pause {
    /// Whether others may have joined during a pause, unknown to this node.
    pub(super) fn may_have_missed_joins(&self, now: Now) -> bool {
        now.monotonic_ms < self.uninformed_until_ms
    }

    /// Whether this node, having been paused, has been waiting for a peer's response for at least
    /// `least_ms`.
    pub(super) fn has_waited(&self, least_ms: u64, now: Now) -> bool {
        let is_over = |woke_ms| now.monotonic_ms.saturating_sub(woke_ms) >= least_ms;
        self.woke_ms.is_some_and(is_over)
    }

    /// Whether a response that took `round_trip_ms` replies to a request sent after the process was
    /// paused. The response to an earlier request may be outdated.
    fn is_ended_by_response(&self, round_trip_ms: u64, now: Now) -> bool {
        let requested_ms = now.monotonic_ms.saturating_sub(round_trip_ms);
        self.woke_ms.is_some_and(|woke_ms| requested_ms >= woke_ms)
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
        self.peers.reset_silence_timers(now);
        // A node whose leave took effect during the pause may have overdue scrapes too, so its
        // state before the pause is also checked.
        let paused = Now {
            unix_ms: now.unix_ms.saturating_sub_unsigned(late_ms),
            ..now
        };
        if self.is_standing_still() {
            self.pause.woke_ms = Some(now.monotonic_ms);
        } else if self.is_member_scraping(now) || self.is_member_scraping(paused) {
            self.events.push(Event::StoodStill { late_ms });
            self.pause.woke_ms = Some(now.monotonic_ms);
            self.pause.needs_second_response = !self.is_entry_confirmed();
        } else {
            self.pause.uninformed_until_ms = now.monotonic_ms.saturating_add(self.own.detection_ms);
        }
    }

    /// Whether any peer is known to have this node's present entry.
    fn is_entry_confirmed(&self) -> bool {
        self.table.member(&self.own.name).is_some_and(|member| {
            let mut peers = self.peers.iter();
            peers.any(|(_, peer)| peer.has_confirmed((member.incarnation, member.version)))
        })
    }

    /// Whether this node was paused, and scrapes nothing until a peer has responded.
    pub fn is_standing_still(&self) -> bool {
        self.pause.woke_ms.is_some()
    }

    /// Called when a peer has responded. Resumes scraping if this node was waiting after a pause.
    pub(super) fn resume_on_response(&mut self, round_trip_ms: u64, now: Now) {
        if !self.pause.is_ended_by_response(round_trip_ms, now) {
            return;
        }
        if std::mem::take(&mut self.pause.needs_second_response) {
            self.pause.woke_ms = Some(now.monotonic_ms + PROPAGATION_MS);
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
