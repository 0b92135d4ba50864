//! Exponential backoff for retries.

/// The pause before each retry, which doubles from a minimum to a maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    next_ms: u64,
    min_ms: u64,
    max_ms: u64,
}

impl Backoff {
    /// Starts at `min_ms` (at least 1) and grows to `max_ms` (at least `min_ms`).
    pub fn new(min_ms: u64, max_ms: u64) -> Self {
        let min_ms = min_ms.max(1);
        Self {
            next_ms: min_ms,
            min_ms,
            max_ms: max_ms.max(min_ms),
        }
    }

    /// Returns the next pause. A `Retry-After` value overrides it, and doubling continues from that
    /// value, up to the maximum. A value of zero is ignored: with clock skew, every `Retry-After`
    /// date could mean "retry at once".
    pub fn pause_ms(&mut self, retry_after_ms: Option<u64>) -> u64 {
        let delay_ms = retry_after_ms.filter(|delay_ms| *delay_ms > 0);
        let pause_ms = delay_ms.unwrap_or(self.next_ms);
        self.next_ms = pause_ms.saturating_mul(2).clamp(self.min_ms, self.max_ms);
        pause_ms
    }

    /// Resets the pause to the minimum.
    pub fn reset(&mut self) {
        self.next_ms = self.min_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_maximum() {
        let mut backoff = Backoff::new(30, 200);
        let pauses: Vec<u64> = (0..5).map(|_| backoff.pause_ms(None)).collect();
        assert_eq!(pauses, [30, 60, 120, 200, 200]);
        backoff.reset();
        assert_eq!(backoff.pause_ms(Some(50)), 50);
        assert_eq!(backoff.pause_ms(None), 100);
        assert_eq!(backoff.pause_ms(Some(10_000)), 10_000);
        assert_eq!(backoff.pause_ms(None), 200);
        // `Retry-After: 0` must not cause retries without a pause.
        backoff.reset();
        let pauses: Vec<u64> = (0..4).map(|_| backoff.pause_ms(Some(0))).collect();
        assert_eq!(pauses, [30, 60, 120, 200]);
    }
}
