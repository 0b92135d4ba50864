//! Logs and counts backward jumps (steps) of the wall clock.

use super::Shards;
use ringscrape_cluster::now::{ClockStep, Now};
use ringscrape_runtime::clock;
use ringscrape_shard::internal::Message;
use tokio::sync::mpsc;
use tracing::warn;

pub(in crate::control) struct ClockSteps {
    steps: mpsc::UnboundedReceiver<ClockStep>,
    /// The number of steps so far.
    pub(in crate::control) count: u64,
}

impl ClockSteps {
    /// Makes the first shard report the steps, since it checks the clock at least once a second
    /// anyway.
    pub(in crate::control) fn new(shards: &Shards) -> Self {
        let (reports, steps) = mpsc::unbounded_channel();
        let now = Now {
            unix_ms: clock::now_ms(),
            monotonic_ms: clock::monotonic_ms(),
        };
        if let Some(shard) = shards.threads.first() {
            let mailbox = shard.mailbox.clone();
            let message = Message::WatchClock(reports, now);
            // Ignore the error: a shard that has ended reports that itself.
            crate::task::spawn(async move { drop(mailbox.send(message).await) });
        }
        Self { steps, count: 0 }
    }

    /// Waits for a step so large that scraping continues at the new time instead of waiting for the
    /// clock to catch up. Cancel safe.
    pub(in crate::control) async fn next_large(&mut self) {
        while let Some(step) = self.steps.recv().await {
            self.count += 1;
            log(step);
            if step.is_large {
                return;
            }
        }
        std::future::pending().await
    }
}

fn log(step: ClockStep) {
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
