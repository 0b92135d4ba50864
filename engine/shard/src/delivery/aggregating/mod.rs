//! Connects the aggregator to the process: each shard feeds it from its log (`feed`), and it runs
//! on a thread of its own (`thread`), so that neither many groups nor a slow disk delay a scrape.

mod feed;
mod files;
mod inquirer;
mod thread;

pub use feed::{Feed, Scraping};
pub use inquirer::Inquirer;
pub use ringscrape_aggregation::{
    Node, Rule, RuleFigures, Takeovers, keys_in_question, passed_on, question_pause_ms,
};
pub use thread::{Aggregation, catch_up, earlier_rules};

use crate::clock;
use crate::delivery::Delivery;
use futures_util::future::BoxFuture;
use ringscrape_aggregation::{Aggregator, Input, Intake, Reply, Settings};
use ringscrape_wal::log::ShardLog;
use std::sync::{Arc, mpsc};

/// How long a stop waits for the last results.
const STOP_MS_MAX: u64 = 10_000;

/// The value of `node_label` without a cluster. A DaemonSet's pods get new host names at each
/// rollout, so `NODE_NAME` goes first.
pub fn name_without_cluster() -> String {
    let named = std::env::var("NODE_NAME")
        .ok()
        .filter(|name| !name.is_empty());
    named.unwrap_or_else(host_name)
}

/// The host name, or `localhost` if it cannot be read.
pub fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    match name.trim() {
        "" => "localhost".into(),
        name => name.into(),
    }
}

/// A message for a shard about aggregation.
#[derive(Debug)]
pub struct Message(Content);

/// Passes a message to one shard. If that has stopped, the next run logs the results.
pub trait Recipient: Send + Sync {
    /// Waits for room in the mailbox.
    fn send(&self, message: Message) -> BoxFuture<'_, ()>;
    /// The same, for a thread without a runtime.
    fn blocking_send(&self, message: Message);
}

#[derive(Debug)]
enum Content {
    /// With the way to the aggregator, once there has been a rule.
    Settings(Arc<Settings>, Option<mpsc::Sender<Work>>),
    Reply(Reply),
    /// The aggregator has panicked, with this text.
    Failed(String),
}

/// A message for the aggregator's thread.
enum Work {
    Input(Input),
    Call(Box<dyn FnOnce(&mut Aggregator) + Send>),
    /// These shards have replaced all others.
    Shards(Vec<Arc<dyn Recipient>>),
}

/// One shard's end of the aggregator's messages.
pub(crate) struct Aggregating {
    feed: Feed,
    aggregator: Option<mpsc::Sender<Work>>,
    stopped_ms: Option<u64>,
    failure: Option<String>,
}

impl Aggregating {
    pub(crate) fn new(delivery: &Delivery) -> Self {
        Self {
            feed: Feed::new(delivery),
            aggregator: None,
            stopped_ms: None,
            failure: None,
        }
    }

    /// Whether a stop must wait for the last results.
    pub(crate) fn is_ending(&self) -> bool {
        let is_in_time = |at_ms| clock::monotonic_ms() < at_ms + STOP_MS_MAX;
        self.failure.is_none()
            && self.feed.awaits_results()
            && self.stopped_ms.is_some_and(is_in_time)
    }

    pub(crate) fn rules(&self) -> &[Rule] {
        self.feed.rules()
    }

    pub(crate) fn handle(
        &mut self,
        Message(content): Message,
        intake: &mut Intake,
        log: &mut ShardLog,
    ) {
        match content {
            Content::Settings(settings, aggregator) => {
                self.feed.configure(settings, intake, log);
                self.aggregator = aggregator;
            }
            Content::Reply(reply) => self.feed.take(reply, intake, log, clock::now_ms()),
            Content::Failed(text) => self.failure = Some(format!("aggregation has failed: {text}")),
        }
    }

    /// # Errors
    /// The aggregator has failed. The shard must end, and so end the process, because the inputs
    /// would be sent neither raw nor as results. The next process reads them again.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Call it after the last scrape.
    pub(crate) fn stop(&mut self) {
        self.stopped_ms.get_or_insert(clock::monotonic_ms());
        self.feed.stop();
    }

    /// Sends the aggregator what is due. Returns the latest monotonic time for the next call.
    pub(crate) fn advance(
        &mut self,
        scrapes: &dyn Scraping,
        delivery: &Delivery,
        log: &ShardLog,
    ) -> u64 {
        let Some(aggregator) = &self.aggregator else {
            return u64::MAX;
        };
        // Ignore the error: a thread that could not be started has been reported.
        let send = |input| drop(aggregator.send(Work::Input(input)));
        let now_ms = clock::now_ms();
        let due_ms = self.feed.poll((delivery, scrapes), log, send, now_ms);
        clock::monotonic_ms().saturating_add(due_ms.saturating_sub(now_ms).max(0).unsigned_abs())
    }
}
