//! Runs the aggregator's thread for the control loop, and tells it and the shards of changes.

use super::files::Files;
use super::{Content, Message, Recipient};
use crate::clock;
use ringscrape_aggregation::{Aggregator, Checkpoints, Input, Node, Rule, Rules, Takeovers};
use ringscrape_assignment::shard_of;
use ringscrape_config::{Endpoint, ScrapeConfig, settings_hash};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use tracing::error;

/// The aggregation rules of a process.
pub struct Aggregation {
    storage_path: PathBuf,
    is_clustered: bool,
    started_ms: i64,
    shards: Vec<Arc<dyn Recipient>>,
    rules: Rules,
    takeovers: Option<Takeovers>,
    /// The way to the thread, which is started for the first rule.
    aggregator: Option<mpsc::Sender<Input>>,
}

impl Aggregation {
    /// No rules yet.
    pub fn new(storage_path: &Path, node: Node, shards: Vec<Arc<dyn Recipient>>) -> Self {
        Self {
            storage_path: storage_path.to_owned(),
            is_clustered: node.is_clustered,
            started_ms: clock::now_ms(),
            shards,
            rules: Rules::new(node),
            takeovers: None,
            aggregator: None,
        }
    }

    /// Applies the downsampling and the rules of these endpoints from now on. Call it before the
    /// shards get the endpoints or the jobs' targets.
    pub async fn apply(
        &mut self,
        endpoints: &[Arc<Endpoint>],
        jobs: &[Arc<ScrapeConfig>],
        now_ms: i64,
    ) {
        let mut shapings = endpoints.iter().filter_map(|one| one.shaping());
        let has_rules = shapings.any(|shaping| !shaping.rules.is_empty());
        let jobs = jobs.iter().filter(|_| has_rules);
        let jobs_hash = jobs.fold(0, |sum: u64, job| sum.wrapping_add(settings_hash(job)));
        if !self.rules.apply(endpoints, jobs_hash, now_ms) {
            return;
        }
        let settings = self.rules.settings().clone();
        if has_rules && self.aggregator.is_none() {
            self.aggregator = Some(self.start());
            self.takeovers = None;
        } else if settings.generation == 1 {
            Files::new(&self.storage_path).keep_only(&[]);
        }
        self.send(Input::Settings(settings.clone()));
        for shard in &self.shards {
            let content = Content::Settings(settings.clone(), self.aggregator.clone());
            shard.send(Message(content)).await;
        }
    }

    /// Passes on what the cluster knows, if that is news. Call it before the shards get the targets
    /// that follow from it.
    pub fn set_takeovers(&mut self, takeovers: impl FnOnce() -> Takeovers) {
        let takeovers = self.aggregator.as_ref().map(|_| takeovers());
        if let Some(takeovers) = takeovers.filter(|own| self.takeovers.as_ref() != Some(own)) {
            self.send(Input::Takeovers(takeovers.clone()));
            self.takeovers = Some(takeovers);
        }
    }

    /// See `Rules::keys`.
    pub fn keys(&self) -> (Vec<u64>, Vec<u64>) {
        self.rules.keys()
    }

    /// The running rules.
    pub fn rules(&self) -> &[Rule] {
        &self.rules.settings().rules
    }

    fn send(&self, input: Input) {
        if let Some(aggregator) = &self.aggregator {
            // Ignore the error: a thread that could not be started has been reported.
            let _ = aggregator.send(input);
        }
    }

    /// Starts the thread, which ends when all senders are dropped.
    fn start(&self) -> mpsc::Sender<Input> {
        let (sender, inputs) = mpsc::channel();
        let (shards, mut files) = (self.shards.clone(), Files::new(&self.storage_path));
        let mut aggregator =
            Aggregator::new((shards.len(), shard_of), self.is_clustered, self.started_ms);
        let run = move || {
            for input in inputs {
                for (shard, reply) in aggregator.take(input, &mut files, clock::now_ms()) {
                    shards[shard].blocking_send(Message(Content::Reply(reply)));
                }
            }
        };
        if let Err(error) = std::thread::Builder::new()
            .name("aggregation".to_owned())
            .spawn(run)
        {
            error!(%error, "cannot start a thread for aggregation; its inputs wait in the log");
        }
        sender
    }
}
