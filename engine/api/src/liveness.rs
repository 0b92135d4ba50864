//! Notices that a shard or a loop has stopped answering, and makes the probes fail meanwhile.

use axum::http::StatusCode;
use ringscrape_shard::internal::questions::Shards;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::timeout;
use tracing::{error, info};

/// A part gets many short waits to answer, so a pause of the whole process uses up only one.
const WAIT: Duration = Duration::from_secs(1);
const WAITS_MAX: u32 = 30;
const STUCK: &str = "a shard does not answer, so its targets are not scraped; check the disk, and \
                     restart the process";

/// Whether all shards and loops answer.
#[derive(Debug, Clone, Default)]
pub(crate) struct Liveness {
    /// A message for each part that does not.
    stuck: Arc<Mutex<BTreeSet<&'static str>>>,
}

impl Liveness {
    /// Waits for `answers` of `shards`. If they take long, finds out whether a shard is stuck or
    /// only has much to do.
    pub(crate) async fn watch<T>(&self, shards: &Shards, answers: impl Future<Output = T>) -> T {
        let mut answers = pin!(answers);
        loop {
            match timeout(WAIT, &mut answers).await {
                Ok(answers) => return answers,
                Err(_) => self.expect(STUCK, shards.ping()).await,
            }
        }
    }

    fn stuck(&self) -> MutexGuard<'_, BTreeSet<&'static str>> {
        self.stuck.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the probes fail with `problem` while `answer` is overdue.
    pub(crate) async fn expect(&self, problem: &'static str, answer: impl Future) {
        let mut answered = pin!(answer);
        for _ in 0..WAITS_MAX {
            if timeout(WAIT, &mut answered).await.is_ok() {
                return;
            }
        }
        self.stuck().insert(problem);
        error!("{problem}");
        answered.await;
        self.stuck().remove(problem);
        info!(problem, "this problem has ended");
    }

    /// Fails with the response to a probe if a part is stuck.
    pub(crate) fn check(&self) -> Result<(), (StatusCode, String)> {
        match self.stuck().first() {
            Some(problem) => Err((StatusCode::SERVICE_UNAVAILABLE, format!("{problem}\n"))),
            None => Ok(()),
        }
    }
}
