//! Sends what the storage directory of a stopped node still holds.

use crate::control::LogSender;
use crate::options::RunError;
use crate::storage::destinations;
use crate::task;
use ringscrape_config::Endpoint;
use ringscrape_metrics::EndpointFigures;
use ringscrape_shard::internal::Shared;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the recovery of the log may take. A limit is needed because recovery keeps retrying
/// files that cannot be read.
const OPEN_TIMEOUT: Duration = Duration::from_mins(10);

/// Sends the unsent samples of the log in `storage_path` to `endpoints`, and moves its cursors.
/// Gives up after `timeout` without progress. Returns the counters and backlog of each shard and
/// endpoint.
///
/// # Errors
/// The directory holds no log or is in use, or an endpoint cannot be used.
pub fn send_log(
    storage_path: &Path,
    endpoints: &[Arc<Endpoint>],
    timeout: Duration,
) -> Result<Vec<EndpointFigures>, RunError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| RunError::start("the control thread", &error))?;
    let result = task::block_on(&runtime, async {
        LogSender::catch_up_rules(storage_path, true, OPEN_TIMEOUT).await?;
        let mut sender = LogSender::open(storage_path, Shared::of_process(), 0)?;
        let mut endpoints = endpoints.to_vec();
        destinations::resume(storage_path, &mut endpoints);
        sender.keep_refused().await;
        sender.connect(&endpoints).await?;
        let (mut finished, mut progress_at) = (0, Instant::now());
        let opened_by = Instant::now() + OPEN_TIMEOUT;
        loop {
            // Recovering a large log takes time, which is no reason to give up.
            let Some(figures) = sender.poll().await? else {
                progress_at = Instant::now();
                if finished == 0 && progress_at > opened_by {
                    return Err(RunError::start("sending the WAL", &LogSender::UNREADABLE));
                }
                continue;
            };
            let of_part = |one: &EndpointFigures| {
                one.stats.samples_sent
                    + one.stats.samples_resent
                    + one.stats.samples_dropped.iter().sum::<u64>()
            };
            let now: u64 = figures.endpoints.iter().map(of_part).sum();
            if std::mem::replace(&mut finished, now) != now {
                progress_at = Instant::now();
            }
            if figures.lacking().is_empty() || progress_at.elapsed() > timeout {
                return Ok(sender.stop().await?.endpoints);
            }
        }
    });
    runtime.shutdown_background();
    result
}
