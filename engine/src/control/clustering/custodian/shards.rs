//! Passes custody's messages to the shards of one log, in order, and collects their answers.

use super::Finishing;
use crate::control::shards::outage::queue_states;
use crate::control::shards::{ask_each, collect};
use crate::task;
use ringscrape_custody::{Reply, ShardQuestion, ShardState};
use ringscrape_shard::internal::{Mailbox, Message};
use tokio::sync::{mpsc, oneshot};

/// Each log has one, so that a shard which is stuck holds up no other log.
pub(super) type Queue = mpsc::UnboundedSender<Job>;

pub(super) enum Job {
    Ask(ShardQuestion, oneshot::Sender<Finishing>),
    Tell(Box<dyn Fn() -> Message + Send>),
    /// Confirm that the earlier jobs are in the mailboxes.
    Confirm(oneshot::Sender<()>),
}

/// Starts the task that works on a queue until that is dropped.
pub(super) fn start(shards: Vec<Mailbox>) -> Queue {
    let (queue, mut jobs) = mpsc::unbounded_channel();
    task::spawn(async move {
        // Errors are ignored: a shard that has ended is reported elsewhere.
        while let Some(job) = jobs.recv().await {
            match job {
                Job::Ask(question, asked) => drop(asked.send(send(&shards, question).await)),
                Job::Confirm(reached) => drop(reached.send(())),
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
                let endpoints = figures.into_iter().map(|it| queue_states(it.endpoints));
                let state = |(behind, endpoints)| ShardState { behind, endpoints };
                Reply::ShardStates(behind.into_iter().zip(endpoints).map(state).collect())
            })
        }
    }
}
