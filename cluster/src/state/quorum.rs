//! Records whether this node reaches enough members (a quorum) to declare others dead, and when it
//! next polls members to find out.
//!
//! The decisions are made in the module `isolation`.

use crate::now::Now;

/// In a large cluster, the minimum time between two polls that check whether a quorum of members is
/// reachable.
const POLL_INTERVAL_MS: u64 = 50;

/// The state of the checks for silent members: whether this node has a quorum, and when it polls
/// next.
#[derive(Debug, Default)]
pub(super) struct Quorum {
    /// When this node lost the quorum; monotonic. `None` while it is not isolated.
    isolated_since_ms: Option<u64>,
    /// Until this monotonic time, silent members are given extra time to respond, because a
    /// partition has just healed.
    healing_until_ms: u64,
    /// How long an isolated node waits before it declares silent members dead without a quorum; 0
    /// waits for ever.
    forget_after_ms: u64,
    /// Whether the last check found that a member is silent or that this process was paused.
    is_polling: bool,
    /// When this node, in a large cluster, may next poll members to check the quorum; monotonic.
    next_poll_ms: u64,
}

impl Quorum {
    pub(super) fn is_isolated(&self) -> bool {
        self.isolated_since_ms.is_some()
    }

    /// Whether this node has been isolated for at least `least_ms`.
    pub(super) fn is_isolated_for(&self, least_ms: u64, now: Now) -> bool {
        let is_over = |since_ms| now.monotonic_ms.saturating_sub(since_ms) >= least_ms;
        self.isolated_since_ms.is_some_and(is_over)
    }

    pub(super) fn lose(&mut self, now: Now) {
        debug_assert!(
            !self.is_isolated(),
            "BUG: lost a quorum that was already lost"
        );
        self.isolated_since_ms = Some(now.monotonic_ms);
    }

    pub(super) fn regain(&mut self, detection_ms: u64, now: Now) {
        debug_assert!(
            self.is_isolated(),
            "BUG: regained a quorum that was never lost"
        );
        self.isolated_since_ms = None;
        self.healing_until_ms = now.monotonic_ms.saturating_add(2 * detection_ms);
    }

    /// Whether a partition has only just healed, so that members that are still silent should get
    /// more time to respond.
    pub(super) fn is_healing(&self, now: Now) -> bool {
        now.monotonic_ms < self.healing_until_ms
    }

    pub(super) fn set_forget_after_ms(&mut self, after_ms: u64) {
        self.forget_after_ms = after_ms;
    }

    /// Whether this node is isolated, and a member that has been silent for `quiet_ms` has reached
    /// the timeout `forget_after_ms`.
    pub(super) fn is_forget_timeout_reached(&self, quiet_ms: u64) -> bool {
        self.is_isolated() && (1..=quiet_ms).contains(&self.forget_after_ms)
    }

    pub(super) fn is_polling(&self) -> bool {
        self.is_polling
    }

    pub(super) fn set_polling(&mut self, is_polling: bool) {
        self.is_polling = is_polling;
    }

    /// Whether members may be polled now. If so, starts the wait until the next poll.
    pub(super) fn take_poll_due(&mut self, is_large: bool, now: Now) -> bool {
        let is_due = !is_large || now.monotonic_ms >= self.next_poll_ms;
        if is_due {
            self.next_poll_ms = now.monotonic_ms.saturating_add(POLL_INTERVAL_MS);
        }
        is_due
    }

    pub(super) fn check_invariants(&self) {
        debug_assert!(
            self.is_polling || !self.is_isolated(),
            "BUG: a node without a quorum has stopped polling its peers"
        );
    }
}
