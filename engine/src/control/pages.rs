//! Answers the web UI's queries from the state of the control loop and the shards.

use super::Control;
use super::rate::Rate;
use super::shards::reply_with;
use crate::task;
use ringscrape_api::ProcessStatus;
use ringscrape_api::cluster::{
    AnswerView, ClusterView, EndpointView, Fleet, OverviewView, RefusedView, status,
};
use ringscrape_metrics::ShardFigures;
use ringscrape_metrics::endpoints::{EndpointParts, by_identity};
use ringscrape_metrics::shards::sum_by_name;
use ringscrape_remote_write::LastAnswer;
use ringscrape_runtime::clock;
use ringscrape_shard::mailbox::ToShard;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::oneshot;

/// State that only the web UI's queries need.
#[derive(Debug)]
pub(super) struct Pages {
    /// This node's name if it runs without a cluster.
    host: Arc<str>,
    samples: Arc<Mutex<Rate>>,
}

impl Pages {
    pub(super) fn new(now_ms: i64) -> Self {
        Self {
            host: host_name(),
            samples: Arc::new(Mutex::new(Rate::new(now_ms))),
        }
    }
}

/// The host name, or `localhost` if it cannot be read.
fn host_name() -> Arc<str> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    match name.trim() {
        "" => "localhost".into(),
        name => name.into(),
    }
}

impl Control {
    /// Who owns which targets.
    pub(super) fn fleet(&self) -> Fleet {
        if let Some(clustering) = &self.clustering {
            return clustering.fleet(&self.jobs);
        }
        Fleet {
            me: self.pages.host.clone(),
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
        let Some(clustering) = &self.clustering else {
            let _ = answer.send((status::unclustered(&fleet), fleet));
            return;
        };
        let figures = clustering.figures(&self.jobs);
        task::spawn(async move {
            if let Some(figures) = figures.await {
                let _ = answer.send((figures.view, fleet));
            }
        });
    }

    pub(super) fn process_status(&self) -> ProcessStatus {
        ProcessStatus {
            host: self.pages.host.clone(),
            flags: self.options.flags.clone(),
            files: self.config.texts.clone(),
            started_ms: self.figures.started_ms,
            loaded_ms: self.figures.reload_ok_ms,
            reload_error: self.figures.reload_error.clone(),
        }
    }

    pub(super) async fn overview(&self, answer: oneshot::Sender<OverviewView>) {
        let (started_ms, targets) = (self.figures.started_ms, self.jobs.active_count() as u64);
        let samples = self.pages.samples.clone();
        let not_done = self.config.not_done.clone();
        let asked = self.shards.ask(ToShard::Figures).await;
        reply_with(asked, answer, move |shards| {
            let mut view = overview(&shards);
            (view.started_ms, view.targets) = (started_ms, targets);
            view.now_ms = clock::now_ms();
            view.not_done = not_done;
            let mut rate = samples.lock().unwrap_or_else(PoisonError::into_inner);
            view.samples_per_second = rate.reading(view.now_ms, view.samples_total);
            view
        });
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
        left_samples: parts.sum(&|part| part.left.samples),
        left_seconds: parts.seconds_left(),
        pending: parts.sum(&|part| part.stats.samples_pending),
        sent: parts.sum(&|part| part.stats.samples_sent),
        failed: parts.sum(&|part| part.stats.samples_failed()),
        retried: parts.sum(&|part| part.stats.samples_retried),
        last_answer: parts.latest(|part| &part.answer).map(answer_view),
        last_error: parts.latest(|part| &part.error).map(answer_view),
        series_refused: parts.sum(&|part| part.stats.series_refused),
        refused: refused.collect(),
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
    use ringscrape_remote_write::progress::Left;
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
        assert_eq!((endpoint.left_bytes, endpoint.left_samples), (200, 30));
        assert_eq!(endpoint.left_seconds, Some(10.0));
        let answer = endpoint.last_answer.as_ref();
        assert_eq!(answer.map(|one| (one.status, one.since_ms)), Some((400, 7)));
        assert_eq!(endpoint.failed, 4, "what is too old was not refused");
    }
}
