//! Runs the aggregator's thread for the control loop, and tells it and the shards of changes.

use super::files::Files;
use super::{Content, Inquirer, Message, Recipient, Work};
use crate::clock;
use crate::executor::panic_text;
use ringscrape_aggregation::{
    Aggregator, Checkpoints, Earlier, Input, JobHashes, Node, Rule, Rules, Takeovers,
};
use ringscrape_assignment::shard_of;
use ringscrape_config::{Endpoint, ScrapeConfig, read_aggregation_rule, settings_hash};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use tokio::sync::{Notify, oneshot};
use tracing::error;

/// The aggregation rules of a process.
pub struct Aggregation {
    storage_path: PathBuf,
    is_clustered: bool,
    started_ms: i64,
    shards: Vec<Arc<dyn Recipient>>,
    rules: Rules,
    takeovers: Option<Takeovers>,
    inquirer: Inquirer,
}

impl Aggregation {
    /// No rules yet. Blocks on the disk.
    pub fn new(storage_path: &Path, node: Node, shards: Vec<Arc<dyn Recipient>>) -> Self {
        Self {
            storage_path: storage_path.to_owned(),
            is_clustered: node.is_clustered,
            started_ms: clock::now_ms(),
            shards,
            rules: Rules::new(node, earlier_rules(storage_path)),
            takeovers: None,
            inquirer: Inquirer::default(),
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
        let mut hashes = JobHashes::default();
        for job in jobs.iter().filter(|_| has_rules) {
            let hash = settings_hash(job);
            hashes.all = hashes.all.wrapping_add(hash);
            if job.is_clustered {
                hashes.clustered = hashes.clustered.wrapping_add(hash);
            }
        }
        if !self.rules.apply(endpoints, hashes, now_ms) {
            return;
        }
        let settings = self.rules.settings().clone();
        if settings.all_rules().next().is_some() && self.inquirer.thread.get().is_none() {
            let process = (self.is_clustered, self.started_ms);
            let Inquirer {
                thread,
                has_question,
            } = self.inquirer.clone();
            thread.get_or_init(|| start(&self.storage_path, process, &self.shards, has_question).0);
            self.takeovers = None;
        } else if settings.generation == 1 {
            Files::new(&self.storage_path).keep_only(&[]);
        }
        self.send(Input::Settings(settings.clone()));
        for shard in &self.shards {
            shard.send(self.settings()).await;
        }
    }

    /// Passes on what the cluster knows, if that is news. Call it before the shards get the targets
    /// that follow from it.
    pub fn set_takeovers(&mut self, takeovers: impl FnOnce() -> Takeovers) {
        let takeovers = self.inquirer.thread.get().map(|_| takeovers());
        if let Some(takeovers) = takeovers.filter(|own| self.takeovers.as_ref() != Some(own)) {
            self.send(Input::Takeovers(takeovers.clone()));
            self.takeovers = Some(takeovers);
        }
    }

    /// See `Aggregator::expect_new_shards`.
    pub async fn expect_new_shards(&self) -> bool {
        self.inquirer.call(Aggregator::expect_new_shards).await != Some(false)
    }

    /// Goes on with these shards, once all earlier ones have stopped. Each must have got `settings`
    /// before its first scrape, and gets its endpoints afterwards.
    pub fn replace_shards(&mut self, shards: Vec<Arc<dyn Recipient>>) {
        if let Some(aggregator) = self.inquirer.thread.get() {
            // Ignore the error: a thread that could not be started has been reported.
            let _ = aggregator.send(Work::Shards(shards.clone()));
        }
        self.shards = shards;
    }

    /// The message that gives a shard the present rules.
    pub fn settings(&self) -> Message {
        let aggregator = self.inquirer.thread.get().cloned();
        Message(Content::Settings(self.rules.settings().clone(), aggregator))
    }

    /// For the questions between nodes.
    pub fn inquirer(&self) -> Inquirer {
        self.inquirer.clone()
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
        if let Some(aggregator) = self.inquirer.thread.get() {
            // Ignore the error: a thread that could not be started has been reported.
            let _ = aggregator.send(Work::Input(input));
        }
    }
}

/// The rules of the last process that has used a storage directory. Blocks on the disk.
pub fn earlier_rules(storage_path: &Path) -> Earlier {
    Earlier::load(&mut Files::new(storage_path), read_aggregation_rule)
}

/// Runs `Earlier::catching_up` on shards without targets, until they have all results. Returns
/// false if the thread has failed.
pub async fn catch_up(
    storage_path: &Path,
    earlier: Earlier,
    flushes: bool,
    shards: &[Arc<dyn Recipient>],
) -> bool {
    let (aggregator, idle) = start(
        storage_path,
        (earlier.is_clustered, clock::now_ms()),
        shards,
        Arc::default(),
    );
    let settings = Arc::new(earlier.catching_up(flushes));
    // Ignore the error: a thread that could not be started has been reported.
    let _ = aggregator.send(Work::Input(Input::Settings(settings.clone())));
    for shard in shards {
        let content = Content::Settings(settings.clone(), Some(aggregator.clone()));
        shard.send(Message(content)).await;
    }
    idle.await.is_ok()
}

/// Starts the thread, which ends when all senders are dropped. The second channel tells when no
/// rule is left.
fn start(
    storage_path: &Path,
    (is_clustered, started_ms): (bool, i64),
    shards: &[Arc<dyn Recipient>],
    has_question: Arc<Notify>,
) -> (mpsc::Sender<Work>, oneshot::Receiver<()>) {
    let ((sender, inputs), (busy, idle)) = (mpsc::channel(), oneshot::channel());
    let (mut shards, mut files) = (shards.to_vec(), Files::new(storage_path));
    let mut aggregator = Aggregator::new((shards.len(), shard_of), is_clustered, started_ms);
    let work = move |shards: &mut Vec<Arc<dyn Recipient>>| {
        let mut busy = Some(busy);
        for work in inputs {
            let replies = match work {
                Work::Input(input) => aggregator.take(input, &mut files, clock::now_ms()),
                Work::Shards(new) => {
                    *shards = new;
                    aggregator.replace_shards(shards.len())
                }
                Work::Call(call) => {
                    call(&mut aggregator);
                    continue;
                }
            };
            for (shard, reply) in replies {
                shards[shard].blocking_send(Message(Content::Reply(reply)));
            }
            if aggregator.has_question() {
                has_question.notify_one();
            }
            if let Some(busy) = busy.take_if(|_| aggregator.is_idle()) {
                let _nobody_waits = busy.send(());
            }
        }
    };
    let run = move || {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| work(&mut shards))) {
            for shard in &shards {
                shard.blocking_send(Message(Content::Failed(panic_text(&*panic))));
            }
        }
    };
    let thread = std::thread::Builder::new().name("aggregation".to_owned());
    if let Err(error) = thread.spawn(run) {
        error!(%error, "cannot start a thread for aggregation; its inputs wait in the WAL");
    }
    (sender, idle)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::BoxFuture;

    impl Recipient for mpsc::Sender<Message> {
        fn send(&self, message: Message) -> BoxFuture<'_, ()> {
            Box::pin(async { self.blocking_send(message) })
        }

        fn blocking_send(&self, message: Message) {
            mpsc::Sender::send(self, message).expect("the test waits");
        }
    }

    #[test]
    fn the_shards_are_told_of_a_panic() {
        let (shard, messages) = mpsc::channel::<Message>();
        let (thread, _) = start(
            Path::new(""),
            (false, 0),
            &[Arc::new(shard)],
            Arc::default(),
        );
        let work = Work::Call(Box::new(|_| panic!("on purpose")));
        thread.send(work).unwrap();
        let Message(content) = messages.recv().unwrap();
        assert!(matches!(content, Content::Failed(text) if text == "BUG: on purpose"));
    }
}
