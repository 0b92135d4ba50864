//! Passes the messages of `Custody` to the shards of one WAL, in order, and collects their
//! responses.

use super::ReplyFuture;
use crate::control::shards::{ask_each, collect};
use crate::task;
use ringscrape_assignment::shard_of;
use ringscrape_custody::{HandoverEvent, LastScrapes, Reply, ShardRequest, ShardState};
use ringscrape_metrics::EndpointStats;
use ringscrape_shard::internal::{Mailbox, Message, ShardIndex, TARGETS_PER_MESSAGE_MAX};
use tokio::sync::{mpsc, oneshot};

/// The commands for the shards of one WAL. Each WAL has its own queue, so that a stuck shard delays
/// no other WAL.
pub(super) type ShardQueue = mpsc::UnboundedSender<ShardCommand>;

pub(super) enum ShardCommand {
    Ask(ShardRequest, oneshot::Sender<ReplyFuture>),
    Broadcast(Box<dyn Fn() -> Message + Send>),
    NotifyOwners(HandoverEvent, LastScrapes),
    /// Signals when all earlier commands have reached the shards' mailboxes.
    ConfirmDelivery(oneshot::Sender<()>),
    /// Signals like `ConfirmDelivery`, then waits for the mailboxes of new shards, which get all
    /// later commands.
    ReplaceShards(oneshot::Sender<()>, oneshot::Receiver<Vec<Mailbox>>),
}

/// Starts a task that executes a queue's commands until the queue is dropped.
pub(super) fn start(mut shards: Vec<Mailbox>) -> ShardQueue {
    let (queue, mut jobs) = mpsc::unbounded_channel();
    task::spawn(async move {
        // Errors are ignored: a shard that has ended is reported elsewhere.
        while let Some(job) = jobs.recv().await {
            match job {
                ShardCommand::Ask(request, asked) => drop(asked.send(send(&shards, request).await)),
                ShardCommand::ConfirmDelivery(reached) => drop(reached.send(())),
                ShardCommand::NotifyOwners(news, scrapes) => {
                    for (shard, message) in messages_by_shard(news, scrapes, shards.len()) {
                        let _ = shards[shard].send(message).await;
                    }
                }
                ShardCommand::ReplaceShards(reached, next) => {
                    let _ = reached.send(());
                    shards = next.await.unwrap_or(shards);
                }
                ShardCommand::Broadcast(message) => {
                    for shard in &shards {
                        let message = message();
                        let _ = shard.send(message).await;
                    }
                }
            }
        }
    });
    queue
}

/// Splits `scrapes` by shard, and builds the messages that give each shard the `news` about its
/// targets.
fn messages_by_shard(
    news: HandoverEvent,
    scrapes: LastScrapes,
    shard_count: usize,
) -> Vec<(ShardIndex, Message)> {
    let mut by_shard = vec![Vec::new(); shard_count];
    for scrape in scrapes {
        by_shard[shard_of(scrape.target.key, shard_count)].push(scrape);
    }
    let message = move |some: LastScrapes| match news {
        HandoverEvent::TakenOver => Message::TakeOver(some),
        HandoverEvent::NotHandedOver => Message::NotHandedOver(some),
        HandoverEvent::Ended => Message::EndSeries(some),
        HandoverEvent::PassedOn(at_ms) => {
            Message::PassedOn(some.iter().map(|last| last.target.key).collect(), at_ms)
        }
    };
    let messages_by_shard = by_shard.iter().enumerate().flat_map(|(shard, scrapes)| {
        scrapes
            .chunks(TARGETS_PER_MESSAGE_MAX)
            .map(move |some| (shard, message(some.to_vec())))
    });
    messages_by_shard.collect()
}

/// Queues a request immediately, and returns a future for the reply. `queue` is `None` if the WAL
/// has no shards, in which case the request fails.
pub(super) fn ask(queue: Option<&ShardQueue>, request: ShardRequest) -> ReplyFuture {
    let (asked, has_asked) = oneshot::channel();
    if let Some(queue) = queue {
        let _ = queue.send(ShardCommand::Ask(request, asked));
    }
    Box::pin(async {
        match has_asked.await {
            Ok(responses) => responses.await,
            Err(_) => Reply::Failed,
        }
    })
}

async fn send(shards: &[Mailbox], request: ShardRequest) -> ReplyFuture {
    fn gather<T: Send + 'static>(
        asked: Vec<oneshot::Receiver<T>>,
        reply: fn(Vec<T>) -> Reply,
    ) -> ReplyFuture {
        Box::pin(async move { collect(asked).await.map_or(Reply::Failed, reply) })
    }
    match request {
        ShardRequest::CloseFence {
            fence: handover,
            targets,
            from,
        } => {
            let hold = |at| Message::HoldBack {
                handover,
                targets: targets.clone(),
                from: from.clone(),
                at,
            };
            gather(ask_each(shards, hold).await, Reply::Positions)
        }
        ShardRequest::EndPosition => {
            gather(ask_each(shards, Message::WalEnd).await, Reply::Positions)
        }
        ShardRequest::Unacknowledged(marks) => {
            let unacknowledged = |reply| Message::Unacknowledged(marks.clone(), reply);
            gather(
                ask_each(shards, unacknowledged).await,
                Reply::ShardsUnacknowledged,
            )
        }
        ShardRequest::QueueStates(before_ms) => {
            let behind = ask_each(shards, |reply| Message::Behind(before_ms, reply)).await;
            let stats = ask_each(shards, Message::Stats).await;
            Box::pin(async {
                let Some((behind, stats)) = collect(behind).await.zip(collect(stats).await) else {
                    return Reply::Failed;
                };
                let endpoints = stats
                    .into_iter()
                    .map(|shard| EndpointStats::states(shard.endpoints));
                let state = |((behind, awaits_first_success), endpoints)| ShardState {
                    lagging: behind,
                    awaits_first_success,
                    endpoints,
                };
                Reply::ShardStates(behind.into_iter().zip(endpoints).map(state).collect())
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::tests::empty_scrape;

    #[test]
    fn each_shard_gets_its_targets() {
        let scrapes = (0..2_000).map(|n: u64| empty_scrape(n << 53, n as i64));
        let mut came = 0;
        for (shard, message) in messages_by_shard(HandoverEvent::TakenOver, scrapes.collect(), 3) {
            let Message::TakeOver(scrapes) = message else {
                panic!("{message:?}");
            };
            assert!(scrapes.len() <= TARGETS_PER_MESSAGE_MAX);
            assert!(scrapes.iter().all(|s| shard_of(s.target.key, 3) == shard));
            came += scrapes.len();
        }
        assert_eq!(came, 2_000);
    }
}
