//! Lets the cluster's tasks carry questions and answers between the aggregators of two nodes.

use super::Work;
use ringscrape_aggregation::Aggregator;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, mpsc};
use tokio::sync::{Notify, oneshot};

/// The way to the aggregator's thread, which is started for the first rule.
#[derive(Clone, Default)]
pub struct Inquirer {
    pub(super) thread: Arc<OnceLock<mpsc::Sender<Work>>>,
    pub(super) has_question: Arc<Notify>,
}

impl Inquirer {
    /// Waits until there is a question for the other nodes.
    pub async fn question(&self) -> Vec<u8> {
        loop {
            match self.call(|it| it.question()).await.flatten() {
                Some(question) => return question,
                None => self.has_question.notified().await,
            }
        }
    }

    /// The answer to another node's question. It is empty without rules. `found` has the keys of
    /// those of its targets that this node has discovered.
    pub async fn answer(&self, question: Vec<u8>, found: BTreeSet<u64>) -> Vec<u8> {
        let answer = self.call(move |it| {
            it.answer(
                &question,
                &|key| found.contains(&key),
                crate::clock::now_ms(),
            )
        });
        answer.await.unwrap_or_default()
    }

    /// See `Aggregator::hear`.
    pub async fn hear(&self, question: Vec<u8>, answers: Vec<Vec<u8>>, silent: Vec<String>) {
        self.call(move |it| it.hear(&question, &answers, &silent, crate::clock::now_ms()))
            .await;
    }

    /// See `Aggregator::owes_inputs`.
    pub async fn owes_inputs(&self) -> bool {
        self.call(|it| it.owes_inputs(crate::clock::now_ms())).await == Some(true)
    }

    pub(super) async fn call<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut Aggregator) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        let work = Work::Call(Box::new(|it| drop(sender.send(action(it)))));
        self.thread.get()?.send(work).ok()?;
        result.await.ok()
    }
}
