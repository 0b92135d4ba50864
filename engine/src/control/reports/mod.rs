//! Describes the other rooms for the API, the pages and `/metrics`, without changing them.
//!
//! A response that needs the shards or the gossip thread is completed in a task. If they do not
//! reply, the sender is dropped, and the API reports that.

mod metrics;
mod rate;

use super::clustering::{AdoptedWals, BacklogLimits, Clustering, Condition, LossTracker};
use super::jobs::Jobs;
use super::shards::{Shards, flatten, reply_with};
use super::sources::ConfigSources;
use super::web::Web;
use crate::options::EngineOptions;
use crate::storage::WatchedFolder;
use crate::task;
use rate::Rate;
use ringscrape_api::cluster::fitness::NodeFitness;
use ringscrape_api::cluster::{
    AnswerView, ClusterView, EndpointView, Fleet, OverviewView, RefusedView, status,
};
use ringscrape_api::{Health, ProcessStatus, Readiness, TargetStatus, TargetsView};
use ringscrape_cluster::member::JobId;
use ringscrape_discovery::Discovery;
use ringscrape_metrics::ShardStats;
use ringscrape_metrics::endpoints::{EndpointParts, Speeds, books_by_identity, by_endpoint};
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
    pub(super) sources: &'a ConfigSources,
    pub(super) discovery: &'a Discovery,
    pub(super) clustering: Option<&'a Clustering>,
    pub(super) adopted: Option<&'a AdoptedWals>,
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
    losses: LossTracker,
    backlog_limits: BacklogLimits,
}

impl Readings {
    pub(super) fn new(started_ms: i64, options: &EngineOptions) -> Self {
        Self {
            host: host_name().into(),
            started_ms,
            samples: Arc::new(Mutex::new(Rate::new(started_ms))),
            speeds: Arc::default(),
            losses: LossTracker::default(),
            backlog_limits: BacklogLimits::new(options),
        }
    }
}

impl Reporter<'_> {
    fn health(&self) -> Condition {
        let Readings {
            losses,
            backlog_limits,
            ..
        } = self.readings;
        let alone = || Condition::standalone(losses.clone(), backlog_limits.clone(), self.adopted);
        self.clustering.map_or_else(alone, Clustering::health)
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
    pub(super) fn cluster(&self, reply: oneshot::Sender<(ClusterView, Fleet)>) {
        let fleet = self.fleet();
        let Some(clustering) = self.clustering else {
            let _ = reply.send((status::unclustered(&fleet), fleet));
            return;
        };
        let stats = clustering.stats(self.jobs);
        task::spawn(async move {
            if let Some(stats) = stats.await {
                let _ = reply.send((stats.view, fleet));
            }
        });
    }

    pub(super) fn process_status(&self, options: &EngineOptions) -> ProcessStatus {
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

    pub(super) async fn overview(&self, reply: oneshot::Sender<OverviewView>) {
        let started_ms = self.readings.started_ms;
        let targets = self.jobs.active_count() as u64;
        let samples = self.readings.samples.clone();
        let not_done = self.sources.config().not_done.clone();
        let shared = self.shards.shared().clone();
        let adopted = self.adopted.map(AdoptedWals::stats).unwrap_or_default();
        let asked = self.shards.ask(Message::Metrics).await;
        reply_with(asked, reply, move |responses| {
            let (shards, queues) = adopted.merge_with_own(responses);
            let mut view = overview(&shards);
            let books = books_by_identity(&queues);
            for endpoint in &mut view.endpoints {
                endpoint.left_samples = books.get(&*endpoint.name).map_or(0, |book| book.0.pending);
            }
            view.samples_lost += shared.orphans().samples_lost();
            view.started_ms = started_ms;
            view.targets = targets;
            view.now_ms = clock::now_ms();
            view.not_done = not_done;
            let mut rate = samples.lock().unwrap_or_else(PoisonError::into_inner);
            view.samples_per_second = rate.reading(view.now_ms, view.samples_total);
            view
        });
    }

    /// Responds with the problems of a process without a cluster.
    pub(super) fn fitness(&self, reply: oneshot::Sender<Option<NodeFitness>>) {
        let node = (self.readings.host.to_string(), Vec::new());
        let node = self
            .health()
            .with_shard_health(node, self.shards, self.jobs);
        task::spawn(async move {
            if let Some(node) = node.await {
                drop(reply.send(Some(node)));
            }
        });
    }

    /// Like [`Self::targets`], without the active targets.
    pub(super) fn jobs(&self, job: Option<&str>, reply: oneshot::Sender<TargetsView>) {
        let jobs = self.jobs.views(job);
        task::blocking(move || {
            let view = TargetsView {
                statuses: Vec::new(),
                jobs: jobs(),
            };
            drop(reply.send(view));
        });
    }

    /// Responds with the targets of `job`, or of all jobs.
    pub(super) async fn targets(&self, job: Option<String>, reply: oneshot::Sender<TargetsView>) {
        let jobs = self.jobs.views(job.as_deref());
        let asked = self
            .shards
            .all_statuses(job.as_deref().map(JobId::new))
            .await;
        let view = |responses| {
            let jobs = jobs();
            let mut statuses = flatten(responses);
            statuses.sort_by(|a: &TargetStatus, b| {
                (a.job(), &a.target.scrape_url).cmp(&(b.job(), &b.target.scrape_url))
            });
            TargetsView { statuses, jobs }
        };
        task::spawn(async move {
            if let Some(responses) = asked.await {
                task::blocking(move || drop(reply.send(view(responses))));
            }
        });
    }

    /// Responds with this node's status of the named stored configurations, or of all.
    pub(super) async fn configs(
        &self,
        names: Option<Vec<String>>,
        reply: oneshot::Sender<NodeConfigs>,
    ) {
        let Some(service) = self.sources.service() else {
            return drop(reply.send(NodeConfigs::default()));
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
        reply_with(asked, reply, move |responses| {
            for status in responses.iter().flatten() {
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

fn overview(shards: &[ShardStats]) -> OverviewView {
    let sum = |value: fn(&ShardStats) -> u64| shards.iter().map(value).sum::<u64>();
    OverviewView {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        shards: shards.len() as u64,
        samples_total: sum(|shard| shard.samples),
        scrapes: sum_by_name(shards, |shard| &shard.scrapes),
        slots_missed: sum(|shard| shard.slots_missed_overrun + shard.slots_missed_late),
        samples_lost: sum(|shard| {
            shard.wal.samples_dropped_bytes
                + shard.wal.samples_dropped_age
                + shard.wal.samples_dropped_not_durable
        }),
        endpoints: by_endpoint(shards).values().map(endpoint_view).collect(),
        ..OverviewView::default()
    }
}

fn endpoint_view(parts: &EndpointParts<'_>) -> EndpointView {
    let refused = parts.0.iter().flat_map(|part| &part.refused);
    let refused = refused.map(|series| RefusedView {
        series: series.labels.to_string(),
        answer: series.answer.to_string(),
        times: series.times,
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
        last_answer: parts.latest(|part| &part.answer).map(response_view),
        last_error: parts.latest(|part| &part.error).map(response_view),
        series_refused: parts.sum(&|part| part.stats.series_refused),
        refused: refused.collect(),
        ..EndpointView::default()
    }
}

fn response_view(response: &LastAnswer) -> AnswerView {
    AnswerView {
        status: response.status,
        text: response.text.to_string(),
        since_ms: response.since_ms,
        at_ms: response.at_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_metrics::EndpointStats;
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
            ShardStats {
                samples,
                scrapes: [("ok", 3), ("timeout", 1)].into(),
                endpoints: vec![EndpointStats {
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
                    ..EndpointStats::default()
                }],
                ..ShardStats::default()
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
        let response = endpoint.last_answer.as_ref();
        assert_eq!(
            response.map(|view| (view.status, view.since_ms)),
            Some((400, 7))
        );
        assert_eq!(endpoint.failed, 4, "what is too old was not refused");
    }
}
