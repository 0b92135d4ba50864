//! Cuts the final flush short if all unsent samples are for receivers that are down.

use ringscrape_metrics::EndpointStats;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::{Mailbox, Message};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::info;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until all unsent samples are for receivers that are down, then stops the shards at once.
/// The samples of the `awaited` shards count too.
pub(super) async fn cut_flush_short(shards: Vec<Mailbox>, awaited: Vec<Mailbox>) {
    let all = [&shards[..], &awaited].concat();
    while !is_waiting_futile(&all).await {
        sleep(POLL_INTERVAL).await;
    }
    info!("not waiting for receivers that are down: their samples are sent later");
    for shard in shards {
        let _ = shard.send(Message::Stop { deadline_ms: 0 }).await;
    }
}

/// Whether all unsent samples of these shards are for receivers that are down.
pub(in crate::control) async fn is_waiting_futile(shards: &[Mailbox]) -> bool {
    let mut stats = Vec::new();
    for shard in shards {
        let (reply, response) = oneshot::channel();
        let _ = shard.send(Message::Stats(reply)).await;
        match timeout(RESPONSE_TIMEOUT, response).await {
            // A shard that has ended does not respond, and has nothing to send.
            Ok(responded) => stats.extend(responded.into_iter().flat_map(|shard| shard.endpoints)),
            Err(_) => return false,
        }
    }
    ringscrape_custody::is_backlog_unsendable(&EndpointStats::states(stats), clock::now_ms())
}
