//! Collects the statistics of the control loop and all shards into the text of `/metrics`.

use super::jobs::JobFigures;
use super::shards::collect;
use super::{Control, cluster_figures, store_figures, web_figures};
use crate::task;
use ringscrape_api::cluster::FleetTargets;
use ringscrape_api::cluster::status::count_among;
use ringscrape_metrics::endpoints::Speeds;
use ringscrape_metrics::table::CLOCK_SET_BACK;
use ringscrape_metrics::table::*;
use ringscrape_metrics::{Exposition, ProcessFigures};
use ringscrape_runtime::clock;
use ringscrape_shard::ShardThread;
use ringscrape_shard::mailbox::ToShard;
use ringscrape_shard::orders::Order;
use ringscrape_shard::series_limits::Message;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::oneshot;

/// The control loop's own statistics.
#[derive(Debug)]
pub(super) struct ControlFigures {
    pub(super) started_ms: i64,
    /// Why the last reload failed, if it did.
    pub(super) reload_error: Option<String>,
    pub(super) reload_ok_ms: i64,
    speeds: Arc<Mutex<Speeds>>,
    targets_warned_of: u64,
}

impl ControlFigures {
    pub(super) fn new() -> Self {
        let now_ms = clock::now_ms();
        Self {
            started_ms: now_ms,
            reload_error: None,
            speeds: Arc::default(),
            reload_ok_ms: now_ms,
            targets_warned_of: 0,
        }
    }

    pub(super) fn reloaded(&mut self, error: Option<String>) {
        self.reload_error = error;
        if self.reload_error.is_none() {
            self.reload_ok_ms = clock::now_ms();
        }
    }

    /// Whether to warn about too many targets: the first time, and after each growth by a tenth.
    pub(super) fn first_time_too_many(&mut self, targets: u64) -> bool {
        let new = targets > self.targets_warned_of + self.targets_warned_of / 10;
        if new {
            self.targets_warned_of = targets;
        }
        new
    }
}

impl Control {
    /// Answers with the text of `/metrics`, once the shards have sent their counters and gauges.
    pub(super) async fn metrics(&self, answer: oneshot::Sender<String>) {
        let mut out = Exposition::new();
        self.write_process(&mut out);
        self.write_sources(&mut out);
        web_figures::write(&mut out, &self.sites.figures_now());
        self.folder.write_metrics(&mut out);
        write_jobs(&mut out, &self.jobs.figures());
        ringscrape_metrics::aggregation::write(&mut out, &self.aggregation, clock::now_ms());
        let clustering = self.clustering.as_ref();
        let failed = clustering.map_or(0, |one| one.outgoing.failed());
        let cluster = clustering.map(|one| {
            (
                one.figures(&self.jobs),
                one.fleet(&self.jobs),
                self.jobs.lists(),
            )
        });
        let condition = clustering.map(|one| one.condition());
        let speeds = self.figures.speeds.clone();
        let asked = self.shards.ask(ToShard::Figures).await;
        let limits = self
            .shards
            .ask_by_order(|answer| Order::SeriesLimits(Message::Figures(answer)));
        let routing = self.shards.ask_by_order(Order::Routing);
        task::spawn(async move {
            if let Some((figures, fleet, lists)) = cluster
                && let Some(mut figures) = figures.await
            {
                let counted = task::blocking(move || {
                    count_among(&mut figures.view, &fleet, &FleetTargets::new(lists));
                    figures
                });
                if let Ok(figures) = counted.await {
                    cluster_figures::render(&mut out, &figures);
                }
            }
            if let Some(mut shards) = collect(asked).await
                && let Some(limits) = collect(limits).await
                && let Some(routing) = collect(routing).await
            {
                ringscrape_metrics::series_limits::write(&mut out, &limits);
                let mut speeds = speeds.lock().unwrap_or_else(PoisonError::into_inner);
                ringscrape_metrics::shards::write(&mut out, &shards);
                if let (Some(condition), Some(first)) = (condition, shards.first_mut()) {
                    condition.write(&mut out);
                    first.endpoints.extend(condition.adopted);
                }
                ringscrape_metrics::endpoints::write(&mut out, &shards, &mut speeds);
                ringscrape_metrics::routing::write(&mut out, &routing);
                out.sample(&HANDOVER_TARGETS, &[("result", "failed")], failed as f64);
                let _ = answer.send(out.into_text());
            }
        });
    }

    fn write_process(&self, out: &mut Exposition) {
        let process = ProcessFigures::read();
        let build = [
            ("application", "ringscrape"),
            ("version", env!("CARGO_PKG_VERSION")),
        ];
        let io = self.shards.threads().first().map(ShardThread::io);
        out.sample(&BUILD_INFO, &build[1..], 1.0);
        out.sample(&PROMETHEUS_BUILD_INFO, &build, 1.0);
        out.sample(&SHARDS, &[], self.shards.len() as f64);
        out.sample(&IO_INFO, &[("io", io.unwrap_or_default().as_str())], 1.0);
        out.sample(&START_TIME, &[], self.figures.started_ms as f64 / 1e3);
        out.sample(&CPU_SECONDS, &[], process.cpu_seconds);
        out.sample(&RESIDENT_BYTES, &[], process.resident_bytes as f64);
        out.sample(&OPEN_FDS, &[], process.open_fds as f64);
        out.sample(&CLOCK_SET_BACK, &[], self.clock_steps.count as f64);
        out.sample(&MAX_FDS, &[], process.max_fds as f64);
    }

    /// Writes the metrics of the configuration file, the store and discovery.
    fn write_sources(&self, out: &mut Exposition) {
        let [created, updated, deleted] = self.config_changes.counters.read();
        let (own, discovery) = (&self.figures, self.discovery.counters());
        for (metric, value) in [
            (&CONFIG_SUCCESSFUL, u64::from(own.reload_error.is_none())),
            (&CONFIGS_CREATED, created),
            (&CONFIGS_UPDATED, updated),
            (&CONFIGS_DELETED, deleted),
            (&SD_FILE_ERRORS, discovery.file_read_errors.load(Relaxed)),
            (&SD_HTTP_FAILURES, discovery.http_failures.load(Relaxed)),
        ] {
            out.sample(metric, &[], value as f64);
        }
        out.sample(&CONFIG_SUCCESS_TIME, &[], own.reload_ok_ms as f64 / 1e3);
        if let Some(service) = &self.service {
            store_figures::render(out, &service.store.figures());
        }
        out.discovery(&self.discovery.status());
    }
}

fn write_jobs(out: &mut Exposition, jobs: &[JobFigures]) {
    for job in jobs {
        let labels = [("scrape_job", job.name.as_str())];
        let mut add = |metric, value: u64| out.sample(metric, &labels, value as f64);
        add(&POOL_TARGETS, job.active as u64);
        add(&POOL_EXCEEDED_LIMIT, job.limit_exceeded.into());
        add(&POOL_DROPPED, job.dropped);
        add(&POOL_FAILED, job.failed);
        add(&SYNC_FAILED, job.syncs.failed);
        let seconds = job.syncs.time.as_secs_f64();
        out.totals(&SYNC_LENGTH, &labels, seconds, job.syncs.count);
    }
}
