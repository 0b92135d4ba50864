//! Collects the statistics of the control loop and all shards into the text of `/metrics`.

use super::Reporter;
use crate::control::cluster_stats;
use crate::control::jobs::JobStats;
use crate::control::shards::collect;
use crate::server::FiguresNow;
use crate::task;
use ringscrape_api::Readiness;
use ringscrape_api::cluster::FleetTargets;
use ringscrape_api::cluster::status::count_among;
use ringscrape_metrics::table::*;
use ringscrape_metrics::{Exposition, ProcessFigures};
use ringscrape_runtime::clock;
use ringscrape_shard::internal::Message;
use ringscrape_shard::internal::series_limits::LimitsMessage;
use ringscrape_store::StoreFigures;
use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::oneshot;

impl Reporter<'_> {
    /// Answers with the text of `/metrics`, once the shards have sent their counters and gauges.
    pub(in crate::control) fn metrics(&self, reply: oneshot::Sender<String>) {
        let mut out = Exposition::new();
        let is_ready = !matches!(self.readiness(), Readiness::Starting);
        out.sample(&READY, &[], is_ready.into());
        self.write_process(&mut out);
        self.write_sources(&mut out);
        write_web(&mut out, &self.web.stats());
        self.web
            .pushes
            .iter()
            .for_each(|pushes| pushes.write_metrics(&mut out));
        self.folder.write_metrics(&mut out);
        write_jobs(&mut out, &self.jobs.stats());
        ringscrape_metrics::aggregation::write(&mut out, self.aggregation, clock::now_ms());
        let clustering = self.clustering;
        let failed = clustering.map_or(0, |clustering| clustering.failed_handovers());
        let cluster = clustering.map(|clustering| {
            (
                clustering.stats(self.jobs),
                clustering.fleet(self.jobs),
                self.jobs.target_lists(),
            )
        });
        let condition = self.health();
        let is_clustered = clustering.is_some();
        let shared = self.shards.shared().clone();
        let speeds = self.readings.speeds.clone();
        let asked = self.shards.ask_unordered(Message::Metrics);
        let limits = self
            .shards
            .ask_unordered(|reply| Message::SeriesLimits(LimitsMessage::Stats(reply)));
        let costs = self
            .shards
            .ask_unordered(|reply| Message::Costs([].into(), reply));
        task::spawn(async move {
            let mut wanted_per_scraped = 1.0;
            if let Some((stats, fleet, lists)) = cluster
                && let Some(mut stats) = stats.await
            {
                let counted = task::blocking(move || {
                    count_among(&mut stats.view, &fleet, &FleetTargets::new(lists));
                    stats
                });
                if let Ok(stats) = counted.await {
                    cluster_stats::render(&mut out, &stats);
                    // Targets without room are assumed to be as large as the others.
                    let all = stats.view.targets;
                    let refused = stats.view.targets_refused;
                    wanted_per_scraped += refused as f64 / (all - refused).max(1) as f64;
                }
            }
            if let Some(responses) = collect(asked).await
                && let Some(limits) = collect(limits).await
                && let Some(costs) = collect(costs).await
            {
                let jobs = costs.iter().flat_map(|shard| &shard.jobs);
                let scraped = jobs.fold(0.0, |sum, job| sum + job.samples_per_s);
                out.sample(&WANTED_SAMPLES, &[], scraped * wanted_per_scraped);
                let (shards, routing) = condition.adopted_stats.clone().merge_with_own(responses);
                ringscrape_metrics::series_limits::write(&mut out, &limits);
                let mut speeds = speeds.lock().unwrap_or_else(PoisonError::into_inner);
                ringscrape_metrics::shard_sums::write(&mut out, &shards, &shared);
                let dropped = routing.iter().flatten().map(|stats| stats.dropped());
                condition.note_losses((&shards, &routing), shared.orphans());
                if is_clustered {
                    condition.write_metrics(&mut out);
                }
                ringscrape_metrics::endpoints::write_all(
                    &mut out,
                    (&shards, &routing),
                    dropped,
                    &mut speeds,
                );
                ringscrape_metrics::routing::write(&mut out, &routing);
                out.sample(&HANDOVER_TARGETS, &[("result", "failed")], failed as f64);
                let _ = reply.send(out.into_text());
            }
        });
    }

    fn write_process(&self, out: &mut Exposition) {
        let process = ProcessFigures::read();
        let build = [
            ("application", "ringscrape"),
            ("version", env!("CARGO_PKG_VERSION")),
            ("revision", ringscrape_runtime::revision::get()),
        ];
        out.sample(&BUILD_INFO, &build[1..], 1.0);
        out.sample(&PROMETHEUS_BUILD_INFO, &build[..2], 1.0);
        out.sample(&SHARDS, &[], self.shards.len() as f64);
        out.sample(&IO_INFO, &[("io", self.shards.io().as_str())], 1.0);
        out.sample(&START_TIME, &[], self.readings.started_ms as f64 / 1e3);
        out.sample(&CPU_SECONDS, &[], process.cpu_seconds);
        out.sample(&RESIDENT_BYTES, &[], process.resident_bytes as f64);
        out.sample(&OPEN_FDS, &[], process.open_fds as f64);
        out.sample(&CLOCK_SET_BACK, &[], self.clock_steps as f64);
        out.sample(&MAX_FDS, &[], process.max_fds as f64);
    }

    /// Writes the metrics of the configuration file, the store and discovery.
    fn write_sources(&self, out: &mut Exposition) {
        let [created, updated, deleted] = self.web.config_changes();
        let (loaded_ms, reload_error) = self.sources.last_reload();
        let discovery = self.discovery.counters();
        for (metric, value) in [
            (&CONFIG_SUCCESSFUL, u64::from(reload_error.is_none())),
            (&CONFIGS_CREATED, created),
            (&CONFIGS_UPDATED, updated),
            (&CONFIGS_DELETED, deleted),
            (&SD_FILE_ERRORS, discovery.file_read_errors.load(Relaxed)),
            (&SD_HTTP_FAILURES, discovery.http_failures.load(Relaxed)),
        ] {
            out.sample(metric, &[], value as f64);
        }
        out.sample(&CONFIG_SUCCESS_TIME, &[], loaded_ms as f64 / 1e3);
        if let Some(service) = self.sources.service() {
            write_store(out, &service.store_stats());
        }
        out.discovery(&self.discovery.status());
    }
}

fn write_jobs(out: &mut Exposition, jobs: &[JobStats]) {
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

/// Adds the web server's metrics. TLS, login and reload metrics need a web configuration file.
fn write_web(out: &mut Exposition, web: &FiguresNow) {
    out.sample(&WEB_CONNECTIONS, &[], web.connections as f64);
    out.sample(&WEB_EVICTED, &[], web.evicted as f64);
    let Some(is_loaded) = web.is_loaded else {
        return;
    };
    out.sample(&WEB_CONFIG_SUCCESSFUL, &[], is_loaded.into());
    out.sample(&WEB_CONFIG_TIME, &[], web.loaded_ms as f64 / 1e3);
    if let Some(expires_s) = web.certificate_expires_s {
        out.sample(&WEB_CERTIFICATE_EXPIRY, &[], expires_s as f64);
    }
    for (result, count) in web.handshakes {
        out.sample(&WEB_HANDSHAKES, &[("result", result)], count as f64);
    }
    for (cause, count) in web.unauthorized {
        out.sample(&WEB_UNAUTHORIZED, &[("cause", cause)], count as f64);
    }
}

/// Adds the store's metrics to the exposition.
fn write_store(out: &mut Exposition, store: &StoreFigures) {
    let labels = [("store", store.kind)];
    out.sample(&CONFIG_STORE_UP, &labels, store.is_connected.into());
    out.sample(&CONFIG_STORE_FROM_DISK, &[], store.is_from_disk.into());
    if let Some(succeeded_ms) = store.succeeded_ms {
        let seconds = succeeded_ms as f64 / 1e3;
        out.sample(&CONFIG_STORE_LAST_SUCCESS, &[], seconds);
    }
    out.sample(&CONFIG_STORE_ENTRIES, &[], store.entries as f64);
    out.sample(&CONFIG_STORE_BYTES, &[], store.bytes as f64);
    out.sample(&CONFIG_STORE_REVISION, &[], store.revision as f64);
    for (operation, result, count) in &store.operations {
        let labels = [("operation", *operation), ("result", *result)];
        out.sample(&CONFIG_STORE_OPERATIONS, &labels, *count as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_has_not_answered_yet() {
        let mut store = StoreFigures {
            kind: "etcd",
            is_connected: false,
            is_from_disk: true,
            succeeded_ms: None,
            entries: 2,
            bytes: 90,
            revision: 7,
            operations: vec![("read", "ok", 0), ("apply", "unconfirmed", 3)],
        };
        let text = |store: &StoreFigures| {
            let mut out = Exposition::new();
            write_store(&mut out, store);
            out.into_text()
        };
        let first = text(&store);
        for line in [
            "ringscrape_config_store_up{store=\"etcd\"} 0",
            "ringscrape_config_store_from_disk 1",
            "ringscrape_config_store_entries 2",
            "ringscrape_config_store_bytes 90",
            "ringscrape_config_store_revision 7",
            "ringscrape_config_store_operations_total{operation=\"apply\",\
             result=\"unconfirmed\"} 3",
        ] {
            assert!(first.lines().any(|have| have == line), "{line}: {first}");
        }
        assert!(!first.contains("last_success"));
        store.succeeded_ms = Some(1_500);
        let line = "ringscrape_config_store_last_success_timestamp_seconds 1.5";
        assert!(text(&store).lines().any(|have| have == line));
    }
}
