//! Reports the state of running sources and jobs, for the API and for `/metrics`.

use crate::cell::{SourceCell, SourceStatus, State, Subscriber};
use crate::metrics::{self, Counters, Sample};
use crate::monitors::{self, MonitorStatus};
use crate::sync::lock;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{SystemTime, UNIX_EPOCH};

/// A fixed list of discovery sources and jobs. Any thread can use it to read their current state.
#[derive(Debug, Default)]
pub struct Status {
    pub(crate) cells: Vec<Arc<SourceCell>>,
    pub(crate) jobs: Vec<Arc<Subscriber>>,
    pub(crate) counters: Arc<Counters>,
}

impl Status {
    /// All sources, in the order of the names of their jobs.
    pub fn sources(&self) -> Vec<SourceStatus> {
        self.cells.iter().map(|cell| cell.status()).collect()
    }

    /// The objects of `kubernetes_monitors`, the worst states first; `None` until it has read them.
    #[doc(hidden)]
    pub fn monitors(&self) -> Option<Arc<[MonitorStatus]>> {
        let mut cells = self.cells.iter();
        cells.find_map(|cell| lock(&cell.monitors).clone())
    }

    /// The `data` of `/api/v1/discovery`.
    pub fn json(&self) -> Value {
        let time =
            |time: SystemTime| humantime::format_rfc3339_millis(time.max(UNIX_EPOCH)).to_string();
        let sources = self.sources().into_iter().map(|source| {
            json!({
                "kind": source.kind,
                "description": source.description,
                "jobs": source.jobs,
                "state": match source.state {
                    State::Starting => "starting",
                    State::Up => "up",
                    State::Failing => "failing",
                },
                "targets": source.targets,
                "lastSuccess": source.last_success.map(time),
                "lastFailure": source.last_failure.map(time),
                "lastError": source.last_error,
                "failures": source.failures,
                "lastDuration": source.last_duration.as_secs_f64(),
            })
        });
        let monitors = self.monitors().unwrap_or_default();
        json!({
            "sources": sources.collect::<Value>(),
            "monitors": monitors.iter().map(MonitorStatus::json).collect::<Value>(),
        })
    }

    /// The samples of all discovery metrics, sorted by metric name.
    pub fn samples(&self) -> Vec<Sample> {
        // Prometheus uses the `name` label to tell scrape discovery (`scrape`) from Alertmanager
        // discovery (`notify`).
        const NAME: (&str, &str) = ("name", "scrape");
        let mut samples = Vec::new();
        let failed = self
            .cells
            .iter()
            .filter(|cell| cell.has_only_failed())
            .count();
        for (metric, value) in [
            (&metrics::FAILED, failed as u64),
            (&metrics::RECEIVED, self.counters.received.load(Relaxed)),
            (&metrics::UPDATES, self.counters.updates.load(Relaxed)),
            (&metrics::DELAYED, self.counters.delayed.load(Relaxed)),
        ] {
            samples.push(Sample::new(metric, &[NAME], value as f64));
        }
        self.counters.series.collect(&mut samples);
        if let Some(found) = self.monitors() {
            monitors::collect(&found, &mut samples);
        }
        for job in &self.jobs {
            let labels = [("config", job.job_name.as_str()), NAME];
            let targets = job.targets.load(Relaxed);
            let updated_ms = job.updated_ms.load(Relaxed);
            samples.push(Sample::new(&metrics::DISCOVERED, &labels, targets as f64));
            samples.push(Sample::new(
                &metrics::LAST_UPDATE,
                &labels,
                updated_ms as f64 / 1e3,
            ));
            job.series.collect(&mut samples);
        }
        // Several sources may read the same file.
        let mut files = BTreeMap::new();
        for cell in &self.cells {
            files.extend(lock(&cell.files).iter().cloned());
        }
        for (path, time) in files {
            let seconds = time
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default()
                .as_secs();
            samples.push(Sample::new(
                &metrics::FILE_MTIME,
                &[("filename", &path)],
                seconds as f64,
            ));
        }
        samples.sort_by_key(|sample| sample.metric.name);
        samples
    }
}
