//! Cuts the final flush short if all unsent samples are for receivers that are down.

use ringscrape_metrics::EndpointFigures;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::{Mailbox, Message};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::info;

const POLL: Duration = Duration::from_millis(200);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until all unsent samples are for receivers that are down, then stops the shards at once.
/// The samples of the `awaited` shards count too.
pub(super) async fn cut_flush_short(shards: Vec<Mailbox>, awaited: Vec<Mailbox>) {
    let all = [&shards[..], &awaited].concat();
    while !is_waiting_futile(&all).await {
        sleep(POLL).await;
    }
    info!("not waiting for receivers that are down: their samples are sent later");
    for shard in shards {
        let _ = shard.send(Message::Stop { deadline_ms: 0 }).await;
    }
}

pub(in crate::control) async fn is_waiting_futile(shards: &[Mailbox]) -> bool {
    let mut figures = Vec::new();
    for shard in shards {
        let (answer, answered) = oneshot::channel();
        let _ = shard.send(Message::Figures(answer)).await;
        match timeout(ANSWER_TIMEOUT, answered).await {
            // A shard that has ended does not answer, and has nothing to send.
            Ok(answered) => figures.extend(answered.into_iter().flat_map(|one| one.endpoints)),
            Err(_) => return false,
        }
    }
    ringscrape_custody::is_waiting_futile(&EndpointFigures::states(figures), clock::now_ms())
}
