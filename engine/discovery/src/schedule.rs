//! Schedules discovery refreshes: the normal interval after a success, backoff after a failure.

use crate::error::Error;
use ringscrape_base::backoff;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

const BACKOFF_MIN_MS: u64 = 1_000;
const BACKOFF_MAX_MS: u64 = 60_000;
const BACKOFF_MAX: Duration = Duration::from_millis(BACKOFF_MAX_MS);

/// A random duration of up to a tenth of `whole`.
fn jitter(whole: Duration) -> Duration {
    whole / 10_000 * (RandomState::new().hash_one(0) % 1_000) as u32
}

/// Exponential backoff for discovery, from one second to one minute, with jitter.
#[derive(Debug)]
pub struct Backoff(backoff::Backoff);

impl Default for Backoff {
    fn default() -> Self {
        Self(backoff::Backoff::new(BACKOFF_MIN_MS, BACKOFF_MAX_MS))
    }
}

impl Backoff {
    /// Sleeps until the next attempt is due.
    pub async fn wait(&mut self, error: &Error) {
        tokio::time::sleep(self.pause(error, BACKOFF_MAX)).await;
    }

    /// Resets the backoff to the shortest pause.
    pub fn reset(&mut self) {
        self.0.reset();
    }

    /// Returns the pause before the next retry. `Retry-After` is honoured up to a minute or
    /// `interval`, whichever is longer.
    fn pause(&mut self, error: &Error, interval: Duration) -> Duration {
        let pause = Duration::from_millis(self.0.pause_ms(None));
        let asked = error
            .retry_after
            .unwrap_or_default()
            .min(interval.max(BACKOFF_MAX));
        (pause - jitter(pause)).min(interval).max(asked)
    }
}

/// The refresh schedule of a discovery source that polls.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    backoff: Backoff,
    has_added_jitter: bool,
    /// The time to wait before the next refresh.
    pub(crate) pause: Duration,
}

impl Schedule {
    /// Sets the pause after a refresh. The first interval gets random jitter, so that nodes that
    /// started together do not keep polling at the same moment.
    pub(crate) fn advance(&mut self, interval: Duration, took: Duration, error: Option<&Error>) {
        if let Some(error) = error {
            self.pause = self.backoff.pause(error, interval);
            return;
        }
        self.backoff.reset();
        self.pause = interval.saturating_sub(took);
        if !std::mem::replace(&mut self.has_added_jitter, true) {
            self.pause += jitter(interval);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_retried_early_and_then_less_often() {
        let seconds = Duration::from_secs;
        let mut schedule = Schedule::default();
        let mut pause = |interval, error: Option<&Error>| {
            schedule.advance(seconds(interval), seconds(2), error);
            schedule.pause
        };
        assert!((seconds(298)..seconds(328)).contains(&pause(300, None)));
        let mut error = Error::default();
        for most in [1, 2, 4, 8, 16, 32, 60, 60].map(seconds) {
            assert!((most * 9 / 10..=most).contains(&pause(300, Some(&error))));
        }
        assert_eq!(pause(5, Some(&error)), seconds(5));
        assert_eq!(pause(300, None), seconds(298));
        error.retry_after = Some(seconds(20));
        assert_eq!(pause(300, Some(&error)), seconds(20));
        error.retry_after = Some(Duration::MAX);
        assert_eq!(pause(5, Some(&error)), seconds(60));
    }
}
