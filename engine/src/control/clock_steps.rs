//! Notices, logs and counts steps back of the wall clock.

use ringscrape_cluster::now::{ClockWatch, Now, SetBack};
use ringscrape_runtime::clock;
use std::time::Duration;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tracing::warn;

/// Steps that are shorter than this interval may pass unnoticed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct ClockSteps {
    watch: ClockWatch,
    checks: Interval,
    /// The number of steps so far.
    pub(super) count: u64,
}

impl ClockSteps {
    pub(super) fn new() -> Self {
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            watch: ClockWatch::new(now()),
            checks,
            count: 0,
        }
    }

    /// Waits for a step so large that scraping does not wait for the clock. Cancel safe.
    pub(super) async fn next_large(&mut self) {
        loop {
            self.checks.tick().await;
            if let Some(step) = self.watch.observe(now()) {
                self.count += 1;
                log(step);
                if step.is_large {
                    return;
                }
            }
        }
    }
}

fn log(step: SetBack) {
    let step_s = step.step_ms.saturating_add(500) / 1_000;
    match step.is_large {
        true => warn!(
            step_s,
            "the system clock was set back: scraping goes on with the new time; a receiver that \
             has later samples may refuse the new ones as out of order"
        ),
        false => warn!(
            step_s,
            "the system clock was set back: scraping waits until it has caught up, so that samples \
             stay in order"
        ),
    }
}

fn now() -> Now {
    Now {
        unix_ms: clock::now_ms(),
        monotonic_ms: clock::monotonic_ms(),
    }
}
