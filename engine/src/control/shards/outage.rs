//! Finds out from the shards which receivers are down, and cuts the final flush short if all unsent
//! samples are for those receivers.

use super::{ask_each, collect};
use ringscrape_metrics::ShardFigures;
use ringscrape_metrics::endpoints::by_identity;
use ringscrape_remote_write::LastAnswer;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::routing::split_lacking;
use ringscrape_shard::internal::{Mailbox, Message};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::info;

/// A receiver that has failed for this long counts as down.
const DOWN_AFTER_MS: i64 = 2_000;
/// An endpoint with less lag is not behind.
const USUAL_LAG_MS: i64 = 10_000;
const POLL: Duration = Duration::from_millis(200);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until all unsent samples are for receivers that are down, then stops the shards at once.
pub(super) async fn cut_flush_short(shards: Vec<Mailbox>) {
    while !is_waiting_futile(&shards).await {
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
            Ok(answered) => figures.extend(answered),
            Err(_) => return false,
        }
    }
    only_down_receivers_lack(&figures, clock::now_ms())
}

/// The endpoints and tenants to which samples from `since_ms` on could not be sent yet, because
/// requests fail or older samples go first. `None` if a shard does not answer.
pub(in crate::control) async fn endpoints_behind(
    shards: &[Mailbox],
    since_ms: i64,
    are_all_held: bool,
) -> Option<Vec<String>> {
    let question = |answer| Message::Behind(since_ms - USUAL_LAG_MS, answer);
    let mut behind = collect(ask_each(shards, question).await).await?.concat();
    // The latest response also speaks for the tenants that have had no request from this node. But
    // if all new samples are held back, only those that are behind make requests.
    let figures = collect(ask_each(shards, Message::Figures).await).await?;
    let mut endpoints = by_identity(&figures);
    endpoints.retain(|_, parts| {
        let is_retrying = parts.sum(&|part| part.stats.batches_pending.into()) > 0;
        let answer = parts.latest(|part| &part.answer);
        is_retrying && answer.is_some_and(|one| is_outage(one) || one.status == 429)
    });
    for entry in behind.iter().filter(|_| are_all_held) {
        endpoints.remove(split_lacking(entry).0);
    }
    behind.extend(endpoints.into_keys().map(str::to_owned));
    Some(behind)
}

fn is_outage(answer: &LastAnswer) -> bool {
    matches!(answer.status, 0 | 401..=405 | 500..)
}

fn only_down_receivers_lack(shards: &[ShardFigures], now_ms: i64) -> bool {
    let mut lacking = by_identity(shards);
    lacking.retain(|_, parts| parts.0.iter().any(|part| !part.is_drained));
    let mut answers = lacking
        .values()
        .map(|parts| parts.latest(|part| &part.answer));
    !lacking.is_empty()
        && answers.all(|answer| {
            answer.is_some_and(|one| is_outage(one) && now_ms - one.since_ms >= DOWN_AFTER_MS)
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_metrics::EndpointFigures;

    #[test]
    fn a_receiver_that_works_or_has_only_just_failed_is_waited_for() {
        let endpoint = |status: u16, since_ms, is_drained| EndpointFigures {
            identity: status.to_string(),
            is_drained,
            answer: Some(LastAnswer {
                status,
                text: "".into(),
                since_ms,
                at_ms: since_ms,
            }),
            ..EndpointFigures::default()
        };
        for (other, is_futile) in [
            (endpoint(204, 0, true), true),
            (endpoint(503, 0, false), true),
            (endpoint(204, 0, false), false),
            (endpoint(429, 0, false), false),
            (endpoint(503, 4_000, false), false),
        ] {
            let shard = ShardFigures {
                endpoints: vec![endpoint(0, 0, false), other],
                ..ShardFigures::default()
            };
            assert_eq!(only_down_receivers_lack(&[shard], 5_000), is_futile);
        }
    }
}
