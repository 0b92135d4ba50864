//! Notices when the wall clock is set back.

use super::Now;

/// Up to this step size, it is better to wait for a wall clock that was set back than to produce
/// samples that are out of order.
pub const CLOCK_WAIT_MS_MAX: i64 = 60_000;

/// Compares successive readings of the clocks.
#[derive(Debug, Clone, Copy)]
pub struct ClockWatch {
    last: Now,
    /// The latest time that the wall clock has shown since the last large step.
    latest_ms: i64,
}

/// A step back of the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockStep {
    /// The size of the step.
    pub step_ms: i64,
    /// The latest time that the clock had shown.
    pub latest_ms: i64,
    /// Whether that time is now more than [`CLOCK_WAIT_MS_MAX`] ahead, perhaps after several steps.
    pub is_large: bool,
}

impl ClockWatch {
    /// Starts with a first reading.
    pub fn new(now: Now) -> Self {
        Self {
            last: now,
            latest_ms: now.unix_ms,
        }
    }

    /// Returns the step if the wall clock shows an earlier time than at the last call. A change in
    /// its offset from the monotonic clock does not prove a step, because a thread may be paused
    /// between reading the two clocks.
    pub fn observe(&mut self, now: Now) -> Option<ClockStep> {
        let last = std::mem::replace(&mut self.last, now);
        if now.unix_ms >= last.unix_ms {
            self.latest_ms = self.latest_ms.max(now.unix_ms);
            return None;
        }
        let latest_ms = self.latest_ms;
        let is_large = latest_ms.saturating_sub(now.unix_ms) > CLOCK_WAIT_MS_MAX;
        if is_large {
            self.latest_ms = now.unix_ms;
        }
        let passed_ms = now.monotonic_ms.saturating_sub(last.monotonic_ms);
        let back_ms = last.unix_ms.saturating_sub(now.unix_ms);
        Some(ClockStep {
            step_ms: back_ms.saturating_add_unsigned(passed_ms),
            latest_ms,
            is_large,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_measured_and_small_ones_add_up() {
        let now = |unix_s: i64, monotonic_s: u64| Now {
            unix_ms: unix_s * 1_000,
            monotonic_ms: monotonic_s * 1_000,
        };
        let mut watch = ClockWatch::new(now(10_000, 0));
        for (unix_s, monotonic_s, expected) in [
            (10_001, 1, None),
            // The thread was paused between its two readings.
            (10_500, 2, None),
            (10_501, 501, None),
            (6_902, 502, Some((3_600_000, true))),
            (6_903, 503, None),
            (6_864, 504, Some((40_000, false))),
            (6_825, 505, Some((40_000, true))),
            (6_816, 506, Some((10_000, false))),
        ] {
            let step = watch.observe(now(unix_s, monotonic_s));
            assert_eq!(step.map(|back| (back.step_ms, back.is_large)), expected);
        }
    }
}
