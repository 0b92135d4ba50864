//! Sends the unsent samples in the storage directory of a stopped node.

use crate::control::WalSender;
use crate::options::RunError;
use crate::storage::destinations;
use crate::task;
use ringscrape_config::EndpointConfig;
use ringscrape_metrics::EndpointStats;
use ringscrape_shard::internal::Shared;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the recovery of the WAL may take. A limit is needed because recovery keeps retrying
/// files that cannot be read.
const OPEN_TIMEOUT: Duration = Duration::from_mins(10);

/// Sends the unsent samples of the WAL in `storage_path` to `endpoints`, and moves its cursors.
/// Gives up after `timeout` without progress. Returns the counters and backlog of each shard and
/// endpoint.
///
/// # Errors
/// The directory holds no WAL or is in use, or an endpoint cannot be used.
pub fn send_wal(
    storage_path: &Path,
    endpoints: &[Arc<EndpointConfig>],
    timeout: Duration,
) -> Result<Vec<EndpointStats>, RunError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| RunError::start("the control thread", &error))?;
    let result = task::block_on(&runtime, async {
        WalSender::catch_up_rules(storage_path, true, OPEN_TIMEOUT).await?;
        let mut sender = WalSender::open(storage_path, Shared::of_process(), 0)?;
        let mut endpoints = endpoints.to_vec();
        destinations::resume(storage_path, &mut endpoints);
        sender.keep_refused().await;
        sender.connect(&endpoints).await?;
        let mut finished = 0;
        let mut progress_at = Instant::now();
        let opened_by = Instant::now() + OPEN_TIMEOUT;
        loop {
            // Recovering a large WAL takes time, which does not count as a lack of progress.
            let Some(stats) = sender.poll().await? else {
                progress_at = Instant::now();
                if finished == 0 && progress_at > opened_by {
                    return Err(RunError::start("sending the WAL", &WalSender::UNREADABLE));
                }
                continue;
            };
            let of_part = |stats: &EndpointStats| {
                stats.stats.samples_sent
                    + stats.stats.samples_resent
                    + stats.stats.samples_dropped.iter().sum::<u64>()
            };
            let now: u64 = stats.endpoints.iter().map(of_part).sum();
            if std::mem::replace(&mut finished, now) != now {
                progress_at = Instant::now();
            }
            if stats.endpoints_with_backlog().is_empty() || progress_at.elapsed() > timeout {
                return Ok(sender.stop().await?.endpoints);
            }
        }
    });
    runtime.shutdown_background();
    result
}
