//! The interface that a running discovery mechanism uses to get its settings and API clients, and
//! to report targets and errors.

use crate::api::Api;
use crate::cell::{SourceCell, count_targets};
use crate::error::{Error, Result};
use crate::labels::{Target, group};
use crate::metrics::Metric;
use crate::monitors::MonitorStatus;
use crate::schedule::Schedule;
use crate::sync::lock;
use futures_util::future::BoxFuture;
use ringscrape_client::Client;
use ringscrape_config::sd::{SdConfig, Settings};
use ringscrape_model::http_client::{HIDDEN, HttpClientConfig};
use ringscrape_model::networks::Networks;
use ringscrape_runtime::task;
use ringscrape_target::TargetGroup;
use std::any::Any;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The time limit of all requests of one refresh together.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(600);
/// The size limit for all responses of one refresh together, if the configuration was submitted
/// through the scraping service's API.
const STORED_REFRESH_BYTES: i64 = 32 << 20;
/// Shorter secrets are not redacted from messages, because they would match ordinary text.
const SECRET_BYTES_MIN: usize = 4;

/// A function that lists the targets for one refresh of a discovery mechanism that polls.
type ListTargets = for<'a> fn(&'a Source, &'a Api) -> BoxFuture<'a, Result<Vec<Target>>>;

/// State shared by all sources of one `Discovery`.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedState {
    values: Arc<Mutex<Vec<Arc<dyn Any + Send + Sync>>>>,
    /// In tests, the origin to which all requests are diverted.
    pub(crate) origin_override: Option<String>,
}

impl SharedState {
    pub(crate) fn shared<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        let mut values = lock(&self.values);
        let known = values
            .iter()
            .find_map(|value| value.clone().downcast().ok());
        known.unwrap_or_else(|| {
            let value = Arc::<T>::default();
            values.push(value.clone());
            value
        })
    }
}

/// One running `*_sd_configs` entry of a registered discovery mechanism. It dereferences to the
/// entry's settings.
#[derive(Clone)]
pub struct Source(Arc<Inner>);

struct Inner {
    config: SdConfig,
    cell: Arc<SourceCell>,
    environment: SharedState,
    schedule: Mutex<Schedule>,
    byte_budget: Arc<AtomicI64>,
    /// The counter `prometheus_sd_KIND_failures_total` of this discovery mechanism, if it has one.
    failures: Arc<AtomicU64>,
}

impl std::ops::Deref for Source {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.0.config.settings
    }
}

impl Source {
    pub(crate) fn new(
        config: SdConfig,
        metrics: &[&'static Metric],
        cell: Arc<SourceCell>,
        environment: SharedState,
    ) -> Self {
        let mut failures = Arc::default();
        // Create the failure counters at 0, because otherwise alerts would miss the first failure.
        for metric in metrics
            .iter()
            .filter(|metric| metric.name.ends_with("_failures_total"))
        {
            let counter = cell.counters.series.counter(metric, &[]);
            if metric.name == format!("prometheus_sd_{}_failures_total", cell.kind) {
                failures = counter;
            }
        }
        Self(Arc::new(Inner {
            config,
            cell,
            environment,
            schedule: Mutex::default(),
            byte_budget: Arc::new(i64::MAX.into()),
            failures,
        }))
    }

    /// The settings of the entry's HTTP client.
    pub fn http(&self) -> &Arc<HttpClientConfig> {
        &self.0.config.http_client
    }

    /// The networks that the source may connect to; `None` allows all.
    pub fn networks(&self) -> Option<Arc<Networks>> {
        self.0.config.networks.clone()
    }

    /// Whether the entry is in a configuration submitted through the scraping service's API. Such
    /// an entry may not use the node's environment.
    pub fn is_stored(&self) -> bool {
        self.0.config.networks.is_some()
    }

    /// A client of the API at `base`, with the entry's HTTP settings.
    pub fn api(&self, base: &str) -> Api {
        self.api_on(base, Client::new(self.http().clone(), self.networks()))
    }

    /// A client of the API at `base` that uses `http` instead of the entry's HTTP settings.
    pub fn api_with(&self, base: &str, http: HttpClientConfig) -> Api {
        self.api_on(base, Client::new(Arc::new(http), self.networks()))
    }

    /// A client of the API at `base` that sends through `client`.
    pub fn api_on(&self, base: &str, client: Client) -> Api {
        Api::new(
            base,
            client,
            self.is_stored(),
            self.0.byte_budget.clone(),
            self.0.environment.origin_override.clone(),
        )
    }

    /// Returns a flag as a query parameter value: `true`, or empty so that the parameter is left
    /// out.
    pub fn query_flag(&self, key: &str) -> &'static str {
        if self.flag(key) { "true" } else { "" }
    }

    /// Returns the value of `key`, or else the current contents of the file named by `<key>_file`.
    pub async fn secret(&self, key: &str) -> Result<String> {
        let path = self.text(&format!("{key}_file"));
        if self.has(key) || path.is_empty() {
            return Ok(self.text(key).to_owned());
        }
        self.read_file(&format!("{key}_file"), path).await
    }

    /// The trimmed text of a file. An error names `key` and `path`.
    pub async fn read_file(&self, key: &str, path: &str) -> Result<String> {
        let owned = path.to_owned();
        match task::blocking(|| ringscrape_config::text::read_small(owned)).await {
            Ok(Ok(text)) => Ok(text.trim().to_owned()),
            Ok(Err(cause)) => Err(format!("cannot read `{key}` {path}: {cause}").into()),
            Err(_) => Err("the runtime is shutting down".into()),
        }
    }

    /// Polls the API at `base` with `list`, until the future is dropped.
    pub fn poll_api(&self, base: &str, list: ListTargets) -> BoxFuture<'static, ()> {
        self.poll_with(self.api(base), list)
    }

    /// Like [`Source::poll_api`], with a client that the caller has set up.
    pub fn poll_with(&self, api: Api, list: ListTargets) -> BoxFuture<'static, ()> {
        let source = self.clone();
        Box::pin(async move {
            loop {
                source.poll(list(&source, &api)).await;
            }
        })
    }

    /// Waits until a refresh is due, runs it, and publishes its targets. After a failure the
    /// previous targets stay in use. Returns whether the refresh succeeded.
    pub fn poll<'a>(&'a self, refresh: BoxFuture<'a, Result<Vec<Target>>>) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let pause = lock(&self.0.schedule).pause;
            tokio::time::sleep(pause).await;
            if self.is_stored() {
                self.0.byte_budget.store(STORED_REFRESH_BYTES, Relaxed);
            }
            let began = Instant::now();
            let error = match tokio::time::timeout(REFRESH_TIMEOUT, refresh).await {
                Ok(Ok(targets)) => {
                    self.publish(vec![group(self.0.cell.kind, targets)]);
                    None
                }
                Ok(Err(error)) => Some(Error {
                    message: self.redacted(&error),
                    ..error
                }),
                Err(_) => Some(format!("the refresh took more than {REFRESH_TIMEOUT:?}").into()),
            };
            let took = began.elapsed();
            let interval = self.duration("refresh_interval");
            self.0.failures.fetch_add(error.is_some().into(), Relaxed);
            self.0.cell.record_refresh(took, error.as_ref());
            lock(&self.0.schedule).advance(interval, took, error.as_ref());
            error.is_none()
        })
    }

    /// Replaces all groups. Their order must be stable, and unchanged ones should be the same
    /// `Arc`.
    pub fn publish(&self, groups: Vec<Arc<TargetGroup>>) {
        const PART: &str = "limit of targets";
        if let Some(most) = self.0.config.targets_max {
            let targets = count_targets(&groups);
            if targets as u64 > most {
                let message = format!("there are {targets} targets; at most {most} are allowed");
                return self.0.cell.record_failure(PART, &message);
            }
            self.recovered(PART);
        }
        self.0.cell.publish(groups);
    }

    /// Marks a part of the source, such as one watch, as failing until `recovered` is called for
    /// it.
    pub fn failed(&self, part: &str, error: &Error) {
        self.0.cell.record_failure(part, &self.redacted(error));
    }

    /// Clears the error of a part of the source that works again or no longer exists.
    pub fn recovered(&self, part: &str) {
        self.0.cell.record_recovery(part);
    }

    fn redacted(&self, error: &Error) -> String {
        let secrets = self
            .secrets()
            .into_iter()
            .filter(|secret| secret.len() >= SECRET_BYTES_MIN);
        secrets.fold(error.message.clone(), |text, secret| {
            text.replace(secret, HIDDEN)
        })
    }

    /// Returns the instance of `T` that all sources share, creating it on first use.
    pub fn shared<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.0.environment.shared()
    }

    /// Returns the atomic that holds the value of one counter or gauge series. The series appears
    /// in `/metrics` from the first call on.
    pub fn counter(
        &self,
        metric: &'static Metric,
        labels: &[(&'static str, &str)],
    ) -> Arc<AtomicU64> {
        self.0.cell.counters.series.counter(metric, labels)
    }

    /// Adds 1 to a counter without labels.
    pub fn add(&self, metric: &'static Metric) {
        self.counter(metric, &[]).fetch_add(1, Relaxed);
    }

    /// Adds a duration to a summary.
    pub fn observe(
        &self,
        metric: &'static Metric,
        labels: &[(&'static str, &str)],
        took: Duration,
    ) {
        self.0.cell.counters.series.observe(metric, labels, took);
    }
}

#[doc(hidden)]
impl Source {
    /// A copy of the source with the same settings and counters, for a task that may outlive the
    /// original. It does not keep the original's targets in memory, and what it publishes reaches
    /// no job.
    pub fn detached(&self) -> Self {
        let inner = &*self.0;
        let counters = inner.cell.counters.clone();
        let cell = Arc::new(SourceCell::new(inner.cell.kind, String::new(), counters));
        Self::new(inner.config.clone(), &[], cell, inner.environment.clone())
    }

    /// Replaces the states of the objects of `kubernetes_monitors`.
    pub fn publish_monitors(&self, monitors: Vec<MonitorStatus>) {
        *lock(&self.0.cell.monitors) = Some(monitors.into());
    }
}
