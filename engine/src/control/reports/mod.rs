//! Describes the other rooms for the API, the pages and `/metrics`, without changing them.
//!
//! An answer that needs the shards or the gossip thread is completed in a task. If they do not
//! reply, the sender is dropped, and the API reports that.

mod metrics;
mod rate;

use super::clustering::{Adopted, Clustering, Condition, Losses, Room};
use super::jobs::Jobs;
use super::shards::{Shards, flatten, reply_with};
use super::sources::Sources;
use super::web::Web;
use crate::options::Options;
use crate::storage::WatchedFolder;
use crate::task;
use rate::Rate;
use ringscrape_api::cluster::{
    AnswerView, ClusterView, EndpointView, Fleet, OverviewView, RefusedView, status,
};
use ringscrape_api::{Health, MoreQuery, ProcessStatus, Readiness, TargetStatus, TargetsView};
use ringscrape_cluster::member::JobId;
use ringscrape_discovery::Discovery;
use ringscrape_metrics::ShardFigures;
use ringscrape_metrics::endpoints::{EndpointParts, Speeds, books_by_identity, by_identity};
use ringscrape_metrics::shard_sums::sum_by_name;
use ringscrape_remote_write::LastAnswer;
use ringscrape_runtime::clock;
use ringscrape_service::status::{NodeConfig, NodeConfigs};
use ringscrape_shard::internal::Message;
use ringscrape_shard::internal::aggregating::Aggregation;
use ringscrape_shard::internal::aggregating::host_name;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::oneshot;

/// What a report may read.
pub(super) struct Reporter<'a> {
    pub(super) readings: &'a Readings,
    pub(super) sources: &'a Sources,
    pub(super) discovery: &'a Discovery,
    pub(super) clustering: Option<&'a Clustering>,
    pub(super) adopted: Option<&'a Adopted>,
    pub(super) jobs: &'a Jobs,
    pub(super) aggregation: &'a Aggregation,
    pub(super) shards: &'a Shards,
    pub(super) clock_steps: u64,
    pub(super) folder: &'a WatchedFolder,
    pub(super) web: &'a Web,
}

/// What is kept from one report to the next.
pub(super) struct Readings {
    /// This node's name if it runs without a cluster.
    host: Arc<str>,
    started_ms: i64,
    samples: Arc<Mutex<Rate>>,
    speeds: Arc<Mutex<Speeds>>,
    /// Those of a process without a cluster.
    losses: Losses,
    room: Room,
}

impl Readings {
    pub(super) fn new(started_ms: i64, options: &Options) -> Self {
        Self {
            host: host_name().into(),
            started_ms,
            samples: Arc::new(Mutex::new(Rate::new(started_ms))),
            speeds: Arc::default(),
            losses: Losses::default(),
            room: Room::new(options),
        }
    }
}

impl Reporter<'_> {
    fn condition(&self) -> Condition {
        let Readings { losses, room, .. } = self.readings;
        let alone = || Condition::alone(losses.clone(), room.clone(), self.adopted);
        self.clustering.map_or_else(alone, Clustering::condition)
    }

    pub(super) fn readiness(&self) -> Readiness {
        match self.clustering {
            _ if !self.shards.are_ready() => Readiness::Starting,
            Some(clustering) => clustering.readiness(),
            None => Readiness::Ready,
        }
    }

    /// Who owns which targets.
    pub(super) fn fleet(&self) -> Fleet {
        if let Some(clustering) = self.clustering {
            return clustering.fleet(self.jobs);
        }
        Fleet {
            me: self.readings.host.clone(),
            now_ms: clock::now_ms(),
            targets: Vec::new(),
            timeline: None,
            local_jobs: self.jobs.local_names(),
            peers: None,
        }
    }

    /// Replies with the cluster's members, whose target counts are not filled in, and with a
    /// snapshot of the owners from which the caller can compute them.
    pub(super) fn cluster(&self, answer: oneshot::Sender<(ClusterView, Fleet)>) {
        let fleet = self.fleet();
        let Some(clustering) = self.clustering else {
            let _ = answer.send((status::unclustered(&fleet), fleet));
            return;
        };
        let figures = clustering.figures(self.jobs);
        task::spawn(async move {
            if let Some(figures) = figures.await {
                let _ = answer.send((figures.view, fleet));
            }
        });
    }

    pub(super) fn process_status(&self, options: &Options) -> ProcessStatus {
        let (loaded_ms, reload_error) = self.sources.last_reload();
        ProcessStatus {
            host: self.readings.host.clone(),
            flags: options.flags.clone(),
            files: self.sources.config().texts.clone(),
            started_ms: self.readings.started_ms,
            loaded_ms,
            reload_error: reload_error.cloned(),
        }
    }

    pub(super) async fn overview(&self, answer: oneshot::Sender<OverviewView>) {
        let (started_ms, targets) = (self.readings.started_ms, self.jobs.active_count() as u64);
        let samples = self.readings.samples.clone();
        let not_done = self.sources.config().not_done.clone();
        let shared = self.shards.shared().clone();
        let adopted = self.adopted.map(Adopted::figures).unwrap_or_default();
        let asked = self.shards.ask(Message::Metrics).await;
        reply_with(asked, answer, move |answers| {
            let (shards, queues) = adopted.and(answers);
            let (mut view, books) = (overview(&shards), books_by_identity(&queues));
            for endpoint in &mut view.endpoints {
                endpoint.left_samples = books.get(&*endpoint.name).map_or(0, |own| own.0.pending);
            }
            view.samples_lost += shared.orphans().samples_lost();
            (view.started_ms, view.targets) = (started_ms, targets);
            view.now_ms = clock::now_ms();
            view.not_done = not_done;
            let mut rate = samples.lock().unwrap_or_else(PoisonError::into_inner);
            view.samples_per_second = rate.reading(view.now_ms, view.samples_total);
            view
        });
    }

    pub(super) async fn answer_more(&self, query: MoreQuery) {
        match query {
            MoreQuery::Fitness(answer) => {
                let node = (self.readings.host.to_string(), Vec::new());
                let node = self.condition().complete(node, self.shards, self.jobs);
                task::spawn(async move {
                    if let Some(node) = node.await {
                        drop(answer.send(node));
                    }
                });
            }
            MoreQuery::Lists(answer) => drop(answer.send(self.jobs.lists())),
            MoreQuery::Targets {
                job,
                with_active: true,
                answer,
            } => self.targets(job, answer).await,
            MoreQuery::Targets { job, answer, .. } => {
                let (jobs, statuses) = (self.jobs.views(job.as_deref()), Vec::new());
                task::blocking(move || {
                    drop(answer.send(TargetsView {
                        statuses,
                        jobs: jobs(),
                    }))
                });
            }
        }
    }

    /// Answers with the targets of `job`, or of all jobs.
    pub(super) async fn targets(&self, job: Option<String>, answer: oneshot::Sender<TargetsView>) {
        let jobs = self.jobs.views(job.as_deref());
        let asked = (self.shards.all_statuses(job.as_deref().map(JobId::new))).await;
        let view = |answers| {
            let (jobs, mut statuses) = (jobs(), flatten(answers));
            statuses.sort_by(|a: &TargetStatus, b| {
                (a.job(), &a.target.scrape_url).cmp(&(b.job(), &b.target.scrape_url))
            });
            TargetsView { statuses, jobs }
        };
        task::spawn(async move {
            if let Some(answers) = asked.await {
                task::blocking(move || drop(answer.send(view(answers))));
            }
        });
    }

    /// Answers with this node's status of the named stored configurations, or of all.
    pub(super) async fn configs(
        &self,
        names: Option<Vec<String>>,
        answer: oneshot::Sender<NodeConfigs>,
    ) {
        let Some(service) = self.sources.service() else {
            return drop(answer.send(NodeConfigs::default()));
        };
        let mut view = service.status(names.as_deref());
        let names = names.unwrap_or_else(|| view.configs.keys().cloned().collect());
        let known = names.iter().filter(|name| view.configs.contains_key(*name));
        let keys = known.flat_map(|name| self.jobs.keys_of(name)).collect();
        let mut of_job = HashMap::new();
        for (name, config) in &view.configs {
            of_job.extend(config.jobs.iter().map(|job| (job.clone(), name.clone())));
        }
        let asked = self.shards.ask_statuses(keys).await;
        reply_with(asked, answer, move |answers| {
            for status in answers.iter().flatten() {
                let name = of_job.get(status.job());
                if let Some(config) = name.and_then(|name| view.configs.get_mut(name)) {
                    add_target(config, status);
                }
            }
            view
        });
    }
}

fn add_target(config: &mut NodeConfig, status: &TargetStatus) {
    config.targets += 1;
    match status.health {
        Health::Up => config.up += 1,
        Health::Unknown => {}
        Health::Down => {
            config.down += 1;
            if status.last_scrape_ms > config.last_error_ms {
                config.last_error_ms = status.last_scrape_ms;
                config.last_error.clone_from(&status.last_error);
            }
        }
    }
}

fn overview(shards: &[ShardFigures]) -> OverviewView {
    let sum = |value: fn(&ShardFigures) -> u64| shards.iter().map(value).sum::<u64>();
    OverviewView {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        shards: shards.len() as u64,
        samples_total: sum(|shard| shard.samples),
        scrapes: sum_by_name(shards, |shard| &shard.scrapes),
        slots_missed: sum(|shard| shard.slots_missed_overrun + shard.slots_missed_late),
        samples_lost: sum(|shard| {
            shard.log.samples_dropped_bytes
                + shard.log.samples_dropped_age
                + shard.log.samples_dropped_not_durable
        }),
        endpoints: by_identity(shards).values().map(endpoint_view).collect(),
        ..OverviewView::default()
    }
}

fn endpoint_view(parts: &EndpointParts<'_>) -> EndpointView {
    let refused = parts.0.iter().flat_map(|part| &part.refused);
    let refused = refused.map(|one| RefusedView {
        series: one.labels.to_string(),
        answer: one.answer.to_string(),
        times: one.times,
    });
    EndpointView {
        name: parts.0[0].identity.clone(),
        url: parts.0[0].url.clone(),
        lag_ms: parts.lag_ms(),
        left_bytes: parts.sum(&|part| part.left.bytes),
        left_seconds: parts.seconds_left(),
        pending: parts.sum(&|part| part.stats.samples_pending),
        sent: parts.sum(&|part| part.stats.samples_sent),
        failed: parts.sum(&|part| part.stats.samples_failed()),
        retried: parts.sum(&|part| part.stats.samples_retried),
        last_answer: parts.latest(|part| &part.answer).map(answer_view),
        last_error: parts.latest(|part| &part.error).map(answer_view),
        series_refused: parts.sum(&|part| part.stats.series_refused),
        refused: refused.collect(),
        ..EndpointView::default()
    }
}

fn answer_view(answer: &LastAnswer) -> AnswerView {
    AnswerView {
        status: answer.status,
        text: answer.text.to_string(),
        since_ms: answer.since_ms,
        at_ms: answer.at_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_metrics::EndpointFigures;
    use ringscrape_remote_write::internal::Left;
    use ringscrape_remote_write::{DropCause, QueueStats};

    #[test]
    fn shards_add_up() {
        let shard = |samples, lag_ms| {
            let mut stats = QueueStats {
                samples_sent: samples,
                ..QueueStats::default()
            };
            stats.samples_dropped[DropCause::TooLarge as usize] = 2;
            stats.samples_dropped[DropCause::TooOld as usize] = 4;
            ShardFigures {
                samples,
                scrapes: [("ok", 3), ("timeout", 1)].into(),
                endpoints: vec![EndpointFigures {
                    identity: "one".to_owned(),
                    url: "http://a/".to_owned(),
                    stats,
                    lag_ms,
                    left: Left {
                        bytes: 100,
                        samples,
                    },
                    samples_fewer_per_s: 1.5,
                    answer: Some(LastAnswer {
                        status: if samples > 10 { 400 } else { 204 },
                        text: "no".into(),
                        since_ms: 7,
                        at_ms: samples as i64,
                    }),
                    ..EndpointFigures::default()
                }],
                ..ShardFigures::default()
            }
        };
        let view = overview(&[shard(10, 70_000), shard(20, 5)]);
        assert_eq!((view.samples_total, view.shards), (30, 2));
        assert_eq!(view.scrapes["ok"], 6);
        let [endpoint] = &view.endpoints[..] else {
            panic!("{:?}", view.endpoints);
        };
        assert_eq!((endpoint.lag_ms, endpoint.sent), (70_000, 30));
        assert_eq!(endpoint.left_bytes, 200);
        assert_eq!(endpoint.left_seconds, Some(10.0));
        let answer = endpoint.last_answer.as_ref();
        assert_eq!(answer.map(|one| (one.status, one.since_ms)), Some((400, 7)));
        assert_eq!(endpoint.failed, 4, "what is too old was not refused");
    }
}
