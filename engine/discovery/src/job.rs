//! Merges the target groups from all discovery sources of one job, and sends them as rate-limited
//! updates.

use crate::cell::{SourceCell, Subscriber, count_targets};
use crate::metrics::Counters;
use crate::sync::{AbortOnDrop, lock};
use ringscrape_config::ScrapeConfig;
use ringscrape_runtime::{clock, task};
use ringscrape_target::{TargetGroup, groups};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// Shortest time between two updates of a job.
const UPDATE_PAUSE: Duration = Duration::from_millis(250);

/// How long a job keeps its old targets while it waits for newly added sources to respond. Without
/// this, a reload would make targets vanish for a moment.
const HOLD_TIME: Duration = Duration::from_secs(5);
/// How long a job keeps its old targets while it waits for newly added sources, if it uses a
/// discovery mechanism other than `file` and `http`. The first listing of those mechanisms may take
/// many requests.
const HOLD_TIME_REGISTERED: Duration = Duration::from_secs(60);

/// A snapshot of all target groups of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobUpdate {
    /// The job's name. The receiver must ignore the update if the job has since been removed.
    pub job_name: String,
    /// The groups in configuration order, replacing those of the previous update. Unchanged groups
    /// are the same `Arc`s.
    pub groups: Vec<Arc<TargetGroup>>,
    /// Whether every source of the job has responded at least once.
    pub complete: bool,
}

/// Whether two versions of a job's settings have the same static targets and discovery entries.
pub fn has_same_sources(a: &ScrapeConfig, b: &ScrapeConfig) -> bool {
    std::ptr::eq(a, b)
        || (a.file_sd_configs == b.file_sd_configs
            && a.http_sd_configs == b.http_sd_configs
            && a.sd_configs == b.sd_configs
            && a.static_configs == b.static_configs)
}

/// The channel to which the jobs send their updates.
#[derive(Debug, Clone)]
pub(crate) enum Updates {
    Plain(mpsc::Sender<JobUpdate>),
    WithSettings(mpsc::Sender<(JobUpdate, Arc<ScrapeConfig>)>),
}

impl Updates {
    fn is_full(&self) -> bool {
        match self {
            Self::Plain(sender) => sender.capacity() == 0,
            Self::WithSettings(sender) => sender.capacity() == 0,
        }
    }

    /// Returns whether the receiver still exists.
    async fn send(&self, update: JobUpdate, config: Arc<ScrapeConfig>) -> bool {
        match self {
            Self::Plain(sender) => sender.send(update).await.is_ok(),
            Self::WithSettings(sender) => sender.send((update, config)).await.is_ok(),
        }
    }
}

/// A job for which discovery is running.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) config: Arc<ScrapeConfig>,
    pub(crate) subscriber: Arc<Subscriber>,
    inputs: watch::Sender<Inputs>,
    _collector: AbortOnDrop,
}

/// The static target groups and discovery sources whose targets are merged into a job's updates.
#[derive(Debug, Clone)]
struct Inputs {
    config: Arc<ScrapeConfig>,
    /// Incremented whenever the job's sources or static groups change.
    generation: u64,
    hold_time: Duration,
    static_groups: Vec<Arc<TargetGroup>>,
    cells: Vec<Arc<SourceCell>>,
}

impl Job {
    pub(crate) fn start(
        config: &Arc<ScrapeConfig>,
        cells: Vec<Arc<SourceCell>>,
        updates: Updates,
        counters: Arc<Counters>,
    ) -> Self {
        let subscriber = Arc::new(Subscriber {
            job_name: config.job_name.clone(),
            ..Subscriber::default()
        });
        let (inputs, receiver) = watch::channel(Inputs {
            config: config.clone(),
            generation: 0,
            hold_time: HOLD_TIME,
            static_groups: Vec::new(),
            cells: Vec::new(),
        });
        let collector = Collector {
            job: subscriber.clone(),
            inputs: receiver,
            updates,
            counters,
        };
        let mut job = Self {
            config: config.clone(),
            subscriber,
            inputs,
            _collector: AbortOnDrop(task::spawn(collector.run())),
        };
        job.configure(config, cells);
        job
    }

    /// Applies new job settings. `cells` hold the state of the discovery sources that those
    /// settings use.
    pub(crate) fn configure(&mut self, config: &Arc<ScrapeConfig>, cells: Vec<Arc<SourceCell>>) {
        self.config = config.clone();
        for cell in &cells {
            cell.subscribe(&self.subscriber);
        }
        let former = self.inputs.borrow().clone();
        if former.generation > 0 && has_same_sources(&former.config, config) {
            return self
                .inputs
                .send_modify(|inputs| inputs.config = config.clone());
        }
        for cell in &former.cells {
            if !cells.iter().any(|kept| Arc::ptr_eq(kept, cell)) {
                cell.unsubscribe(&config.job_name);
            }
        }
        let hold = if config.sd_configs.is_empty() {
            HOLD_TIME
        } else {
            HOLD_TIME_REGISTERED
        };
        self.inputs.send_replace(Inputs {
            config: config.clone(),
            generation: former.generation + 1,
            hold_time: hold,
            static_groups: static_groups(config),
            cells,
        });
        self.subscriber.wake.notify_one();
    }

    pub(crate) fn cells(&self) -> Vec<Arc<SourceCell>> {
        self.inputs.borrow().cells.clone()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        for cell in self.cells() {
            cell.unsubscribe(&self.config.job_name);
        }
    }
}

fn static_groups(config: &ScrapeConfig) -> Vec<Arc<TargetGroup>> {
    let groups = config
        .static_configs
        .iter()
        .enumerate()
        .map(|(index, group)| {
            Arc::new(TargetGroup {
                source: index.to_string(),
                targets: groups::addresses(&group.targets),
                labels: group.labels.clone(),
                objects: None,
            })
        });
    groups.collect()
}

struct Collector {
    job: Arc<Subscriber>,
    inputs: watch::Receiver<Inputs>,
    updates: Updates,
    counters: Arc<Counters>,
}

impl Collector {
    /// Sends an update whenever the job's groups or sources change. Ends when the receiver is
    /// dropped.
    async fn run(mut self) {
        let mut sent = None::<(u64, JobUpdate)>;
        let mut generation = 1;
        // The sources that the job had before a reload. An update is only held back for sources
        // that are not among them.
        let mut former = Vec::new();
        let mut hold_until = None::<Instant>;
        loop {
            match hold_until {
                None => self.job.wake.notified().await,
                Some(end) => {
                    tokio::select! {
                        () = self.job.wake.notified() => {}
                        () = sleep_until(end) => {}
                    }
                }
            }
            let inputs = self.inputs.borrow_and_update().clone();
            if inputs.generation != generation {
                generation = inputs.generation;
                // Before the first update there are no old targets to keep.
                hold_until = sent.is_some().then(|| Instant::now() + inputs.hold_time);
            }
            let is_new = |cell| !former.iter().any(|other| Arc::ptr_eq(other, cell));
            let awaits_new = inputs
                .cells
                .iter()
                .any(|cell| is_new(cell) && lock(&cell.groups).is_none());
            let update = self.update(&inputs);
            let held = hold_until.is_some_and(|end| Instant::now() < end) && awaits_new;
            let nothing_yet = sent.is_none() && update.groups.is_empty() && !update.complete;
            if held || nothing_yet {
                continue;
            }
            hold_until = None;
            former = inputs.cells;
            if sent
                .as_ref()
                .is_some_and(|(of, sent)| *of == generation && *sent == update)
            {
                continue;
            }
            self.job
                .targets
                .store(count_targets(&update.groups) as u64, Relaxed);
            self.job.updated_ms.store(clock::now_ms() as u64, Relaxed);
            if self.updates.is_full() {
                self.counters.delayed.fetch_add(1, Relaxed);
            }
            if !self.updates.send(update.clone(), inputs.config).await {
                return;
            }
            self.counters.updates.fetch_add(1, Relaxed);
            sent = Some((generation, update));
            tokio::time::sleep(UPDATE_PAUSE).await;
        }
    }

    fn update(&self, inputs: &Inputs) -> JobUpdate {
        let mut groups = inputs.static_groups.clone();
        let mut complete = true;
        for cell in &inputs.cells {
            match &*lock(&cell.groups) {
                Some(found) => groups.extend(found.iter().cloned()),
                None => complete = false,
            }
        }
        JobUpdate {
            job_name: self.job.job_name.clone(),
            groups,
            complete,
        }
    }
}
