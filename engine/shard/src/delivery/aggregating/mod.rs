//! Connects the aggregator to the process: each shard feeds it from its WAL (`feed`), and it runs
//! on a thread of its own (`thread`), so that neither many groups nor a slow disk delay a scrape.

mod feed;
mod files;
mod inquirer;
mod thread;

pub use feed::{AggregatorFeed, ScrapeStatus};
pub use inquirer::Inquirer;
pub use ringscrape_aggregation::{
    Node, Rule, RuleStats, Takeovers, forwarded_handover, inquired_keys, inquiry_pause_ms,
};
pub use thread::{Aggregation, catch_up, load_previous_rules};

use crate::clock;
use crate::delivery::Delivery;
use futures_util::future::BoxFuture;
use ringscrape_aggregation::{Aggregator, AggregatorMessage, Intake, Reply, Settings};
use ringscrape_wal::log::ShardLog;
use std::sync::{Arc, mpsc};

/// How long a stop waits for the last results.
const STOP_TIMEOUT_MS: u64 = 10_000;

/// The node name in results' `node_label` when there is no cluster. The environment variable
/// `NODE_NAME` is preferred to the host name, because a DaemonSet's pods get new host names at each
/// rollout.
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
pub struct Message(MessageKind);

/// Delivers messages to one shard. If the shard has stopped, they are dropped, and the next run
/// appends the results from the checkpoint.
pub trait ShardMailbox: Send + Sync {
    /// Sends a message, waiting for space in the shard's mailbox.
    fn send(&self, message: Message) -> BoxFuture<'_, ()>;
    /// Like `send`, but blocks, for a thread without an async runtime.
    fn blocking_send(&self, message: Message);
}

#[derive(Debug)]
enum MessageKind {
    /// New settings, and the channel to the aggregator's thread if that has been started.
    Settings(Arc<Settings>, Option<mpsc::Sender<ThreadMessage>>),
    Reply(Reply),
    /// The aggregator has panicked, with this text.
    Failed(String),
}

/// A message for the aggregator's thread.
enum ThreadMessage {
    Input(AggregatorMessage),
    Call(Box<dyn FnOnce(&mut Aggregator) + Send>),
    /// These shards have replaced all others.
    Shards(Vec<Arc<dyn ShardMailbox>>),
}

/// One shard's connection to the aggregator's thread.
pub(crate) struct AggregatorLink {
    feed: AggregatorFeed,
    aggregator: Option<mpsc::Sender<ThreadMessage>>,
    stopped_ms: Option<u64>,
    failure: Option<String>,
}

impl AggregatorLink {
    pub(crate) fn new(delivery: &Delivery) -> Self {
        Self {
            feed: AggregatorFeed::new(delivery),
            aggregator: None,
            stopped_ms: None,
            failure: None,
        }
    }

    /// Whether a stop must wait for the last results.
    pub(crate) fn awaits_last_results(&self) -> bool {
        let is_in_time = |at_ms| clock::monotonic_ms() < at_ms + STOP_TIMEOUT_MS;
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
        wal: &mut ShardLog,
    ) {
        match content {
            MessageKind::Settings(settings, aggregator) => {
                self.feed.configure(settings, intake, wal);
                self.aggregator = aggregator;
            }
            MessageKind::Reply(reply) => {
                self.feed.handle_reply(reply, intake, wal, clock::now_ms())
            }
            MessageKind::Failed(text) => {
                self.failure = Some(format!("aggregation has failed: {text}"))
            }
        }
    }

    /// Checks that the aggregator is still running.
    ///
    /// # Errors
    /// The aggregator has failed. The shard must then stop, and with it the process, because the
    /// inputs would be sent neither raw nor as results. The next process reads them again.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Starts the shutdown of aggregation in this shard. Call it after the last scrape.
    pub(crate) fn stop(&mut self) {
        self.stopped_ms.get_or_insert(clock::monotonic_ms());
        self.feed.stop();
    }

    /// Sends the messages that are due to the aggregator. Returns the monotonic time by which it
    /// must be called again.
    pub(crate) fn advance(
        &mut self,
        scrapes: &dyn ScrapeStatus,
        delivery: &Delivery,
        wal: &ShardLog,
    ) -> u64 {
        let Some(aggregator) = &self.aggregator else {
            return u64::MAX;
        };
        // Ignore the error: a thread that could not be started has been reported.
        let send = |input| drop(aggregator.send(ThreadMessage::Input(input)));
        let now_ms = clock::now_ms();
        let due_ms = self.feed.poll((delivery, scrapes), wal, send, now_ms);
        clock::monotonic_ms().saturating_add(due_ms.saturating_sub(now_ms).max(0).unsigned_abs())
    }
}
