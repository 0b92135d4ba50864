//! Asks the shards of this process about their targets and series, from any thread.
//!
//! Each request is a [`Task`] that a shard works on in slices. Dropping its future cancels it.

pub use super::Recipient;
pub use super::lookup::InspectError;
pub use super::raw_body::RawBody;
pub use super::series::SeriesBatches;
pub use crate::delivery::receivers::Receiver;
pub use crate::targets::recent::ScrapeStats;
pub use ringscrape_scrape::listing::SeriesStatus;

use super::lookup::{check_may_show_body, find, last_scrape_of};
use super::{InspectionTask, ShardView};
use crate::clock;
use crate::delivery::aggregating::Rule;
use crate::delivery::routing;
use crate::interface::sending_now;
use crate::interface::status::{Health, TargetMetadata, TargetStatus};
use crate::scraping::series_limits::SeriesUsage;
use crate::targets::cardinality::census::SeriesCounter;
use crate::targets::cardinality::{GroupBy, Question, Stage, Tally};
use crate::targets::{TargetEntry, Targets};
use futures_util::future::join_all;
use ringscrape_assignment::shard_of;
use ringscrape_cluster::member::JobId;
use ringscrape_target::{CompactTarget, Target};
use std::collections::HashSet;
use std::num::NonZeroI64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// How many entries of the target table one step visits.
const STEP_TARGETS: usize = 256;

/// What a shard knows of one target.
#[derive(Debug, Clone)]
pub struct TargetReport {
    /// The target's labels and settings.
    pub target: Arc<Target>,
    /// The last scrapes, the newest first.
    pub scrapes: Vec<ScrapeStats>,
    /// Whether each of the last 32 scrapes has succeeded, the newest first.
    pub results: Vec<bool>,
    /// The error of the last scrape.
    pub last_error: String,
    /// When the last scrape began.
    pub last_scrape_ms: Option<i64>,
    /// The start of the body that came with the error. It may hold secrets.
    pub error_body: Option<String>,
    /// The target's use of its series limit, if it has one.
    pub limit: Option<SeriesUsage>,
}

/// The size of a target's last body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct BodySize {
    /// The target's key.
    pub key: u64,
    /// The sample lines.
    pub samples: u32,
    /// The uncompressed bytes.
    pub bytes: u32,
    /// The series that a limit has left out.
    #[serde(default)]
    pub left_out: u32,
}

/// The few stats of a shard that the pages draw as graphs.
#[derive(Debug, Clone, Default)]
pub struct GraphStats {
    /// The samples appended to the WAL since the start.
    pub samples: u64,
    /// The series in the last scrapes.
    pub series: u64,
    /// The targets whose last scrape has failed.
    pub targets_down: u64,
    /// Each endpoint's name and lag.
    pub lags_ms: Vec<(String, u64)>,
}

/// The result of a target's last scrape, without its error.
#[derive(Debug, Clone, Copy)]
pub struct LastScrape {
    /// Whether the scrape succeeded.
    pub health: Health,
    /// How long the scrape took.
    pub duration_us: u32,
    at_ms: Option<NonZeroI64>,
}

// The size matters, because the targets page collects one for each target.
const _: () = assert!(size_of::<LastScrape>() <= 16);

impl LastScrape {
    /// The result of a scrape that began at `at_ms`.
    pub fn new(health: Health, at_ms: Option<i64>, duration_s: f64) -> Self {
        Self {
            health,
            duration_us: (duration_s * 1e6 + 0.5) as u32,
            at_ms: at_ms.and_then(NonZeroI64::new),
        }
    }

    /// When the scrape began.
    pub fn at_ms(&self) -> Option<i64> {
        self.at_ms.map(NonZeroI64::get)
    }
}

/// The shards of this process.
#[derive(Debug, Clone, Default)]
pub struct ShardInspector(Arc<Mutex<Vec<Arc<dyn Recipient>>>>);

impl ShardInspector {
    /// `shards` has a sender to each shard, in shard order.
    pub fn new(shards: impl Iterator<Item = Box<dyn Recipient>>) -> Self {
        Self(Arc::new(Mutex::new(shards.map(Arc::from).collect())))
    }

    /// Makes all clones ask these shards from now on.
    pub fn replace(&self, shards: impl Iterator<Item = Box<dyn Recipient>>) {
        *self.all() = shards.map(Arc::from).collect();
    }

    fn all(&self) -> MutexGuard<'_, Vec<Arc<dyn Recipient>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn get(&self, shard: usize) -> Result<Arc<dyn Recipient>, InspectError> {
        self.all()
            .get(shard)
            .cloned()
            .ok_or(InspectError::NoSuchTarget)
    }

    /// Counts series on each shard, and returns each shard's part of the response to `request`.
    pub async fn count(&self, request: &Question) -> Result<Vec<Tally>, InspectError> {
        let request = request.clone();
        self.ask_all(move || count_step(request)).await
    }

    /// What is known of the target `key`.
    pub async fn target(&self, key: u64) -> Result<TargetReport, InspectError> {
        let report = move |shard: &ShardView| {
            let entry = find(shard.scrapes.targets, key)?;
            Ok(TargetReport {
                target: Arc::new(entry.target.to_target()),
                scrapes: entry.recent.stats(entry.last_duration_s),
                results: entry.recent.results(),
                last_error: entry.problems.last_error.clone(),
                last_scrape_ms: entry.last_scrape_ms(),
                error_body: shard.scrapes.error_bodies.text(key),
                limit: SeriesUsage::of(entry),
            })
        };
        let step = move |shard: &ShardView| Some(report(shard));
        self.ask(self.shard_of(key), move || step).await?
    }

    /// The series of the target's last scrape.
    pub async fn series(&self, key: u64, stage: Stage) -> Result<SeriesBatches, InspectError> {
        Ok(SeriesBatches::ask(self.get(self.shard_of(key))?, key, stage).await)
    }

    /// Fetches the target `key` now. The body may hold secrets.
    pub async fn fetch(&self, key: u64) -> Result<RawBody, InspectError> {
        let target = self.target(key).await?.target;
        check_may_show_body(&target.scrape_config)?;
        Ok(super::raw_body::fetch(target).await)
    }

    /// The sizes of the last bodies of the targets with these keys, or else of all targets of
    /// `job`, or of all jobs.
    pub async fn sizes(
        &self,
        keys: Option<Vec<u64>>,
        job: Option<String>,
    ) -> Result<Vec<BodySize>, InspectError> {
        let size = |entry: &TargetEntry| {
            entry.recent.has_scrape().then(|| BodySize {
                key: entry.target.key.0,
                samples: entry.recent.samples,
                bytes: entry.recent.bytes,
                left_out: entry
                    .admitted()
                    .map_or(0, |admitted| admitted.refused().samples),
            })
        };
        let begin = move || {
            let mut walk = TargetScan::default();
            let mut sizes = Vec::new();
            move |shard: &ShardView| {
                let targets = shard.scrapes.targets;
                if let Some(keys) = &keys {
                    let entries = keys.iter().filter_map(|key| find(targets, *key).ok());
                    return Some(entries.filter_map(size).collect());
                }
                let entries = walk.step(targets).filter(|entry| {
                    job.as_ref()
                        .is_none_or(|job| *job == entry.target.scrape_config.job_name)
                });
                sizes.extend(entries.filter_map(size));
                walk.has_ended(targets).then(|| std::mem::take(&mut sizes))
            }
        };
        Ok(self.ask_all::<Vec<_>, _>(begin).await?.concat())
    }

    /// Waits until each shard has read its mailbox, or has ended.
    pub async fn ping(&self) {
        let _ = self.ask_all(|| |_: &ShardView| Some(())).await;
    }

    /// Each shard's stats for the graphs.
    pub async fn graph_stats(&self) -> Result<Vec<GraphStats>, InspectError> {
        let begin = || {
            let mut walk = TargetScan::default();
            let mut reading = GraphStats::default();
            move |shard: &ShardView| {
                for entry in walk.step(shard.scrapes.targets) {
                    let series =
                        last_scrape_of(shard, entry).map_or(0, |scraped| scraped.layout.len);
                    reading.series += u64::from(series);
                    reading.targets_down += u64::from(entry.health == Health::Down);
                }
                walk.has_ended(shard.scrapes.targets).then(|| {
                    let wal = shard.wal.borrow();
                    let endpoints = shard.delivery.endpoint_stats(&wal, clock::now_ms());
                    let lags = endpoints
                        .into_iter()
                        .map(|endpoint| (endpoint.identity, endpoint.lag_ms));
                    GraphStats {
                        samples: shard.scrapes.samples,
                        lags_ms: lags.collect(),
                        ..std::mem::take(&mut reading)
                    }
                })
            }
        };
        self.ask_all(begin).await
    }

    /// Whether there is no shard to ask.
    pub fn is_empty(&self) -> bool {
        self.all().is_empty()
    }

    /// The last scrapes of all targets, by key. Each shard includes at most `unknown_max` targets
    /// that have not been scraped yet.
    pub async fn last_scrapes(
        &self,
        mut unknown_max: usize,
    ) -> Result<Vec<(u64, LastScrape)>, InspectError> {
        let last_scrape = move |entry: &TargetEntry| {
            if entry.health == Health::Unknown {
                unknown_max = unknown_max.checked_sub(1)?;
            }
            let last = LastScrape::new(entry.health, entry.last_scrape_ms(), entry.last_duration_s);
            Some((entry.target.key.0, last))
        };
        let mut parts = self.map_targets(last_scrape).await?.into_iter();
        let mut all = parts.next().unwrap_or_default();
        parts.for_each(|part| all.extend(part));
        Ok(all)
    }

    /// The statuses of each shard's targets, or only of those of `job`.
    pub async fn statuses(
        &self,
        job: Option<JobId>,
    ) -> Result<Vec<Vec<TargetStatus>>, InspectError> {
        let is_wanted = move |entry: &TargetEntry| job.is_none_or(|job| job == entry.target.job);
        self.map_targets(move |entry| is_wanted(entry).then(|| entry.status())?)
            .await
    }

    async fn map_targets<T: Send + 'static>(
        &self,
        describe: impl FnMut(&TargetEntry) -> Option<T> + Clone + Send + 'static,
    ) -> Result<Vec<Vec<T>>, InspectError> {
        self.ask_all(move || describe_step(describe)).await
    }

    /// The endpoints of each of `jobs` that has targets here, once for each shard and tenant.
    pub async fn receivers_of_jobs(
        &self,
        jobs: Arc<HashSet<String>>,
    ) -> Result<Vec<Vec<(String, Vec<Receiver>)>>, InspectError> {
        let begin = move || {
            let mut walk = TargetScan::default();
            let mut seen = HashSet::new();
            let mut found = Vec::new();
            move |shard: &ShardView| {
                let targets = shard.scrapes.targets;
                let delivery = shard.delivery;
                for entry in walk.step(targets) {
                    let job = &entry.target.scrape_config.job_name;
                    if jobs.contains(job)
                        && seen.insert((entry.target.job, delivery.tenants(entry)))
                    {
                        let own = delivery.receivers(entry, shard.aggregating, sending_now());
                        found.push((job.clone(), own));
                    }
                }
                walk.has_ended(targets).then(|| std::mem::take(&mut found))
            }
        };
        self.ask_all(begin).await
    }

    /// The endpoints to which the samples of the target `key` go.
    pub async fn receivers(&self, key: u64) -> Result<Vec<Receiver>, InspectError> {
        let receivers = move |shard: &ShardView| {
            let entry = find(shard.scrapes.targets, key)?;
            Ok(shard
                .delivery
                .receivers(entry, shard.aggregating, sending_now()))
        };
        let step = move |shard: &ShardView| Some(receivers(shard));
        self.ask(self.shard_of(key), move || step).await?
    }

    /// The endpoints with `tenant`, `urls`, `rate_limit` or `fresh_first`.
    pub async fn routing(&self) -> Result<Vec<routing::Summary>, InspectError> {
        let step = |shard: &ShardView| Some(shard.delivery.routing_stats(sending_now()));
        Ok(routing::summarize(&self.ask_all(move || step).await?))
    }

    /// The aggregation rules of the process, which each shard knows.
    pub async fn aggregation_rules(&self) -> Result<Vec<Rule>, InspectError> {
        let step = |shard: &ShardView| Some(shard.aggregating.rules().to_vec());
        let mut all = self.ask_all::<Vec<_>, _>(move || step).await?;
        Ok(all.pop().unwrap_or_default())
    }

    /// The targets whose last successful scrape left series out because of a limit.
    pub async fn targets_at_series_limit(
        &self,
    ) -> Result<Vec<(Arc<CompactTarget>, SeriesUsage)>, InspectError> {
        let step =
            |shard: &ShardView| Some(shard.scrapes.limits.refusing_targets(shard.scrapes.targets));
        Ok(self.ask_all::<Vec<_>, _>(move || step).await?.concat())
    }

    fn shard_of(&self, key: u64) -> usize {
        shard_of(key, self.all().len().max(1))
    }

    async fn ask<T: Send + 'static, Step: FnMut(&ShardView) -> Option<T> + 'static>(
        &self,
        shard: usize,
        begin: impl FnOnce() -> Step + Send + 'static,
    ) -> Result<T, InspectError> {
        let (task, response) = InspectionTask::new(begin);
        self.get(shard)?.send(task).await;
        response.await.or(Err(InspectError::Stopping))
    }

    async fn ask_all<T: Send + 'static, Step: FnMut(&ShardView) -> Option<T> + 'static>(
        &self,
        begin: impl FnOnce() -> Step + Clone + Send + 'static,
    ) -> Result<Vec<T>, InspectError> {
        let asked = (0..self.all().len()).map(|shard| self.ask(shard, begin.clone()));
        join_all(asked).await.into_iter().collect()
    }
}

impl InspectionTask {
    /// Responds with the metric metadata of all targets.
    pub(crate) fn metadata(reply: oneshot::Sender<Vec<TargetMetadata>>) -> Self {
        Self::responding(reply, || describe_step(TargetEntry::metadata))
    }

    /// Responds with the statuses of the targets with these keys. Unknown keys are ignored.
    pub(crate) fn statuses_of(keys: Vec<u64>, reply: oneshot::Sender<Vec<TargetStatus>>) -> Self {
        let mut keys = keys.into_iter();
        let mut found = Vec::new();
        let step = move |shard: &ShardView| {
            let status = |key| find(shard.scrapes.targets, key).ok()?.status();
            found.extend(keys.by_ref().take(STEP_TARGETS).filter_map(status));
            (keys.len() == 0).then(|| std::mem::take(&mut found))
        };
        Self::responding(reply, move || step)
    }
}

fn describe_step<T>(
    mut describe: impl FnMut(&TargetEntry) -> Option<T>,
) -> impl FnMut(&ShardView) -> Option<Vec<T>> {
    let mut walk = TargetScan::default();
    let mut found = Vec::new();
    move |shard: &ShardView| {
        let targets = shard.scrapes.targets;
        found.extend(walk.step(targets).filter_map(&mut describe));
        walk.has_ended(targets).then(|| std::mem::take(&mut found))
    }
}

/// The step function that counts the series for `request` on one shard.
fn count_step(request: Question) -> impl FnMut(&ShardView) -> Option<Tally> {
    let mut census = SeriesCounter::new(request.clone());
    let mut walk = TargetScan::default();
    let mut has_begun = false;
    let mut is_counting = false;
    let mut has_all = false;
    move |shard: &ShardView| {
        let targets = shard.scrapes.targets;
        if !std::mem::replace(&mut has_begun, true) {
            shard.scrapes.changes.fill(&request, &mut census.tally);
        } else if is_counting {
            is_counting = census.step();
        } else if has_all || request.by == GroupBy::Change {
            return Some(std::mem::take(&mut census.tally));
        } else if let Some(key) = request.target {
            let target = find(targets, key)
                .ok()
                .and_then(|entry| last_scrape_of(shard, entry));
            target.into_iter().for_each(|scraped| census.add(scraped));
            has_all = true;
            is_counting = true;
        } else {
            for last_scrape in walk
                .step(targets)
                .filter_map(|entry| last_scrape_of(shard, entry))
            {
                census.add(last_scrape);
                if census.is_full() {
                    break;
                }
            }
            has_all = walk.has_ended(targets);
            is_counting = has_all || census.is_full();
        }
        None
    }
}

/// A pass over the table of targets, which may change between its steps.
#[derive(Default)]
struct TargetScan {
    next: usize,
}

impl TargetScan {
    /// The next few targets. Any that the caller does not consume are returned again by the next
    /// call.
    fn step<'a>(&mut self, targets: &'a Targets) -> impl Iterator<Item = &'a TargetEntry> {
        let places = self.next..self.next + STEP_TARGETS;
        let entries = places.filter_map(|place| {
            self.next = place + 1;
            targets.get(place)
        });
        entries.filter(|entry| !entry.lifecycle.is_removed())
    }

    fn has_ended(&self, targets: &Targets) -> bool {
        self.next >= targets.capacity()
    }
}
