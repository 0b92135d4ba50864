//! Damps oscillations of the cost estimate that a node publishes for all light (ordinary) targets.
//!
//! A node with few targets gets a different estimate from each set of them, and each estimate that
//! it publishes gives it a different set. No fixed tolerance ends that loop in all clusters, so the
//! tolerance doubles each time the estimate reverses its direction.

/// A change of the estimate within this time after the previous change may have been caused by it.
const FEEDBACK_WINDOW_MS: i64 = 900_000;

/// The numbers of targets and of members. When they change, a change of the estimate is expected
/// and does not count as an oscillation.
pub(super) type ClusterSize = (u64, usize);

/// The recent changes of the published estimate.
#[derive(Debug, Default)]
pub(super) struct OscillationDamper {
    size: ClusterSize,
    /// When the estimate last changed, and whether it rose.
    last_change: Option<(i64, bool)>,
    reversals: i32,
}

impl OscillationDamper {
    /// Records that the published estimate has changed.
    pub(super) fn record_change(&mut self, has_risen: bool, size: ClusterSize, now_ms: i64) {
        let last = self.last_change.replace((now_ms, has_risen));
        self.reversals = match last.filter(|_| size == self.size) {
            Some((at_ms, had_risen)) if now_ms.saturating_sub(at_ms) < FEEDBACK_WINDOW_MS => {
                self.reversals + i32::from(had_risen != has_risen)
            }
            _ => 0,
        };
        self.size = size;
    }

    /// The factor by which to multiply the tolerance for changes of the estimate. The first
    /// reversal does not raise it, since a real load may rise and fall again. A rise is never
    /// damped, because the nodes' limits on samples per second rely on it.
    pub(super) fn tolerance_factor(&self, has_risen: bool, size: ClusterSize) -> f64 {
        match !has_risen && size == self.size {
            true => 2_f64.powi((self.reversals - 1).max(0)),
            false => 1.0,
        }
    }
}
