//! Notices that a shard has stopped answering, and makes the probes fail meanwhile.

use axum::http::StatusCode;
use ringscrape_shard::internal::questions::Shards;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::timeout;
use tracing::{error, info};

/// A shard gets many short waits to answer, so a pause of the whole process uses up only one.
const WAIT: Duration = Duration::from_secs(1);
const WAITS_MAX: u32 = 30;
const STUCK: &str = "a shard does not answer, so its targets are not scraped; check the disk, and \
                     restart the process";

/// Whether all shards answer.
#[derive(Debug, Clone, Default)]
pub(crate) struct Liveness {
    is_stuck: Arc<AtomicBool>,
}

impl Liveness {
    /// Waits for `answers` of `shards`. If they take long, finds out whether a shard is stuck or
    /// only has much to do.
    pub(crate) async fn watch<T>(&self, shards: &Shards, answers: impl Future<Output = T>) -> T {
        let mut answers = pin!(answers);
        loop {
            match timeout(WAIT, &mut answers).await {
                Ok(answers) => return answers,
                Err(_) => self.ping(shards).await,
            }
        }
    }

    async fn ping(&self, shards: &Shards) {
        let mut answered = pin!(shards.ping());
        for _ in 0..WAITS_MAX {
            if timeout(WAIT, &mut answered).await.is_ok() {
                return;
            }
        }
        self.is_stuck.store(true, Relaxed);
        error!("{STUCK}");
        answered.await;
        self.is_stuck.store(false, Relaxed);
        info!("no shard is stuck any more");
    }

    /// Fails with the response to a probe if a shard is stuck.
    pub(crate) fn check(&self) -> Result<(), (StatusCode, String)> {
        match self.is_stuck.load(Relaxed) {
            true => Err((StatusCode::SERVICE_UNAVAILABLE, format!("{STUCK}\n"))),
            false => Ok(()),
        }
    }
}
