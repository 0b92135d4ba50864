//! Notices that a shard or an event loop has stopped responding, and makes the probes fail
//! meanwhile.

use axum::http::StatusCode;
use ringscrape_shard::internal::requests::ShardInspector;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::timeout;
use tracing::{error, info};

/// The deadline consists of many short waits, so that a pause of the whole process uses up only one
/// of them.
const WAIT_STEP: Duration = Duration::from_secs(1);
const WAIT_STEPS_MAX: u32 = 30;
const SHARD_STUCK_MESSAGE: &str = "a shard does not respond, so its targets are not scraped; check the disk, and \
                     restart the process";

/// Tracks whether all shards and event loops respond.
#[derive(Debug, Clone, Default)]
pub(crate) struct Liveness {
    /// A message for each component that does not respond.
    stuck: Arc<Mutex<BTreeSet<&'static str>>>,
}

impl Liveness {
    /// Waits for the `responses` of `shards`. If they take long, finds out whether a shard is stuck
    /// or merely busy.
    pub(crate) async fn watch<T>(
        &self,
        shards: &ShardInspector,
        responses: impl Future<Output = T>,
    ) -> T {
        let mut responses = pin!(responses);
        loop {
            match timeout(WAIT_STEP, &mut responses).await {
                Ok(responses) => return responses,
                Err(_) => {
                    self.watch_response(SHARD_STUCK_MESSAGE, shards.ping())
                        .await
                }
            }
        }
    }

    fn stuck(&self) -> MutexGuard<'_, BTreeSet<&'static str>> {
        self.stuck.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the probes fail with `problem` while `response` is overdue.
    pub(crate) async fn watch_response(&self, problem: &'static str, response: impl Future) {
        let mut responded = pin!(response);
        for _ in 0..WAIT_STEPS_MAX {
            if timeout(WAIT_STEP, &mut responded).await.is_ok() {
                return;
            }
        }
        self.stuck().insert(problem);
        error!("{problem}");
        responded.await;
        self.stuck().remove(problem);
        info!(problem, "this problem has ended");
    }

    /// Returns the probe's error response if a component is stuck.
    pub(crate) fn check(&self) -> Result<(), (StatusCode, String)> {
        match self.stuck().first() {
            Some(problem) => Err((StatusCode::SERVICE_UNAVAILABLE, format!("{problem}\n"))),
            None => Ok(()),
        }
    }
}
