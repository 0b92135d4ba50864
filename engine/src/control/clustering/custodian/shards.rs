//! Passes custody's messages to the shards of one log, in order, and collects their answers.

use super::Finishing;
use crate::control::shards::{ask_each, collect};
use crate::task;
use ringscrape_assignment::shard_of;
use ringscrape_custody::{Reply, Scrapes, ShardNews, ShardQuestion, ShardState};
use ringscrape_metrics::EndpointFigures;
use ringscrape_shard::internal::{Mailbox, Message, ShardIndex, TARGETS_PER_MESSAGE_MAX};
use tokio::sync::{mpsc, oneshot};

/// Each log has one, so that a shard which is stuck holds up no other log.
pub(super) type Queue = mpsc::UnboundedSender<Job>;

pub(super) enum Job {
    Ask(ShardQuestion, oneshot::Sender<Finishing>),
    Tell(Box<dyn Fn() -> Message + Send>),
    News(ShardNews, Scrapes),
    /// Confirm that the earlier jobs are in the mailboxes.
    Confirm(oneshot::Sender<()>),
    /// Confirm that too, and keep the later jobs for the shards that replace the present ones.
    Replace(oneshot::Sender<()>, oneshot::Receiver<Vec<Mailbox>>),
}

/// Starts the task that works on a queue until that is dropped.
pub(super) fn start(mut shards: Vec<Mailbox>) -> Queue {
    let (queue, mut jobs) = mpsc::unbounded_channel();
    task::spawn(async move {
        // Errors are ignored: a shard that has ended is reported elsewhere.
        while let Some(job) = jobs.recv().await {
            match job {
                Job::Ask(question, asked) => drop(asked.send(send(&shards, question).await)),
                Job::Confirm(reached) => drop(reached.send(())),
                Job::News(news, scrapes) => {
                    for (shard, message) in messages(news, scrapes, shards.len()) {
                        let _ = shards[shard].send(message).await;
                    }
                }
                Job::Replace(reached, next) => {
                    let _ = reached.send(());
                    shards = next.await.unwrap_or(shards);
                }
                Job::Tell(message) => {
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

/// The messages that tell each shard about its own targets.
fn messages(news: ShardNews, scrapes: Scrapes, shard_count: usize) -> Vec<(ShardIndex, Message)> {
    let mut of_shards = vec![Vec::new(); shard_count];
    for scrape in scrapes {
        of_shards[shard_of(scrape.target.key, shard_count)].push(scrape);
    }
    let message = move |some: Scrapes| match news {
        ShardNews::TakeOver => Message::TakeOver(some),
        ShardNews::NotHandedOver => Message::NotHandedOver(some),
        ShardNews::Ended => Message::EndSeries(some),
        ShardNews::PassedOn(at_ms) => {
            Message::PassedOn(some.iter().map(|last| last.target.key).collect(), at_ms)
        }
    };
    let messages = of_shards.iter().enumerate().flat_map(|(shard, scrapes)| {
        (scrapes.chunks(TARGETS_PER_MESSAGE_MAX)).map(move |some| (shard, message(some.to_vec())))
    });
    messages.collect()
}

/// Queues a question at once. A log without a queue has no shards.
pub(super) fn ask(queue: Option<&Queue>, question: ShardQuestion) -> Finishing {
    let (asked, has_asked) = oneshot::channel();
    if let Some(queue) = queue {
        let _ = queue.send(Job::Ask(question, asked));
    }
    Box::pin(async {
        match has_asked.await {
            Ok(answers) => answers.await,
            Err(_) => Reply::Failed,
        }
    })
}

async fn send(shards: &[Mailbox], question: ShardQuestion) -> Finishing {
    fn gather<T: Send + 'static>(
        asked: Vec<oneshot::Receiver<T>>,
        reply: fn(Vec<T>) -> Reply,
    ) -> Finishing {
        Box::pin(async move { collect(asked).await.map_or(Reply::Failed, reply) })
    }
    match question {
        ShardQuestion::Hold {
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
        ShardQuestion::End => gather(ask_each(shards, Message::LogEnd).await, Reply::Positions),
        ShardQuestion::Lacking(marks) => {
            let lacking = |answer| Message::Lacking(marks.clone(), answer);
            gather(ask_each(shards, lacking).await, Reply::ShardsLack)
        }
        ShardQuestion::Behind(before_ms) => {
            let behind = ask_each(shards, |answer| Message::Behind(before_ms, answer)).await;
            let figures = ask_each(shards, Message::Figures).await;
            Box::pin(async {
                let Some((behind, figures)) = collect(behind).await.zip(collect(figures).await)
                else {
                    return Reply::Failed;
                };
                let endpoints = figures
                    .into_iter()
                    .map(|it| EndpointFigures::states(it.endpoints));
                let state = |((behind, awaits_first_success), endpoints)| ShardState {
                    behind,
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
        for (shard, message) in messages(ShardNews::TakeOver, scrapes.collect(), 3) {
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
