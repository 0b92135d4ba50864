//! Widens the tolerance for a node's estimate of the light targets while it swings up and down.
//!
//! A node with few targets gets another estimate from each set of them, and each estimate that it
//! publishes gives it another set. No fixed tolerance ends that for all fleets.

/// A change that comes later than this after the one before is not taken for its effect.
const EFFECT_MS: i64 = 900_000;

/// The numbers of targets and of members. While they change, an estimate has reason to.
pub(super) type Size = (u64, usize);

/// The recent changes of the published estimate.
#[derive(Debug, Default)]
pub(super) struct Swings {
    size: Size,
    /// When it last changed, and whether it rose.
    last: Option<(i64, bool)>,
    turns: i32,
}

impl Swings {
    /// Records that the published estimate has changed.
    pub(super) fn note(&mut self, has_risen: bool, size: Size, now_ms: i64) {
        let last = self.last.replace((now_ms, has_risen));
        self.turns = match last.filter(|_| size == self.size) {
            Some((at_ms, had_risen)) if now_ms.saturating_sub(at_ms) < EFFECT_MS => {
                self.turns + i32::from(had_risen != has_risen)
            }
            _ => 0,
        };
        self.size = size;
    }

    /// The factor for the tolerance. One turn is free: a load may well rise and fall again. A rise
    /// is never held back, because budgets rely on it.
    pub(super) fn tolerance(&self, has_risen: bool, size: Size) -> f64 {
        match !has_risen && size == self.size {
            true => 2_f64.powi((self.turns - 1).max(0)),
            false => 1.0,
        }
    }
}
