//! Holds the latest target groups and errors of one discovery source (a `*_sd_configs` entry), for
//! the jobs that use it.

use crate::error::Error;
use crate::metrics::{Counters, REFRESH_DURATION, REFRESH_FAILURES, REFRESH_HISTOGRAM, Registry};
use crate::monitors::MonitorStatus;
use crate::sync::lock;
use ringscrape_target::TargetGroup;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use tokio::sync::Notify;

/// The discovery state of one job. The job's discovery sources update it, and the metrics read it.
#[derive(Debug, Default)]
pub(crate) struct Subscriber {
    pub(crate) job_name: String,
    pub(crate) wake: Notify,
    pub(crate) targets: AtomicU64,
    pub(crate) updated_ms: AtomicU64,
    /// Metric series that are labelled with the job's name. They are removed with the job.
    pub(crate) series: Registry,
}

/// The health of a source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum State {
    /// The source has neither succeeded nor failed yet.
    #[default]
    Starting,
    /// The source's groups are current.
    Up,
    /// The last attempt failed; the previous groups stay in use.
    Failing,
}

/// A source as `/api/v1/discovery` shows it.
#[derive(Debug, Clone, Default)]
pub struct SourceStatus {
    /// The name of the discovery mechanism, such as `consul`.
    pub kind: &'static str,
    /// Identifies the source, for example by its server and role. Contains no secrets.
    pub description: String,
    /// The jobs that share the source.
    pub jobs: Vec<String>,
    /// The source's health.
    pub state: State,
    /// The number of the source's targets before relabelling.
    pub targets: usize,
    /// When the source last delivered its groups.
    pub last_success: Option<SystemTime>,
    /// When the source last failed.
    pub last_failure: Option<SystemTime>,
    /// The current error; empty unless the state is `Failing`.
    pub last_error: String,
    /// The number of failures since the source started.
    pub failures: u64,
    /// How long the last refresh took; zero for sources that watch instead of polling.
    pub last_duration: Duration,
}

/// The latest state of one source.
#[derive(Debug, Default)]
pub(crate) struct SourceCell {
    pub(crate) kind: &'static str,
    description: String,
    pub(crate) counters: Arc<Counters>,
    /// The latest groups; `None` until the source has succeeded once.
    pub(crate) groups: Mutex<Option<Vec<Arc<TargetGroup>>>>,
    /// The files of a `file_sd_configs` entry, with their times of modification.
    pub(crate) files: Mutex<Vec<(String, SystemTime)>>,
    /// The states of the objects of `kubernetes_monitors`; `None` until the source has read them.
    pub(crate) monitors: Mutex<Option<Arc<[MonitorStatus]>>>,
    last_status: Mutex<SourceStatus>,
    /// The current error of each failing part of the source, such as one watch.
    errors: Mutex<BTreeMap<String, String>>,
    subscribers: Mutex<BTreeMap<String, Arc<Subscriber>>>,
}

pub(crate) fn count_targets(groups: &[Arc<TargetGroup>]) -> usize {
    groups.iter().map(|group| group.target_count()).sum()
}

impl SourceCell {
    pub(crate) fn new(kind: &'static str, description: String, counters: Arc<Counters>) -> Self {
        Self {
            kind,
            description,
            counters,
            ..Self::default()
        }
    }

    pub(crate) fn subscribe(&self, job: &Arc<Subscriber>) {
        job.series.counter(&REFRESH_FAILURES, &self.labels(job));
        lock(&self.subscribers).insert(job.job_name.clone(), job.clone());
    }

    pub(crate) fn unsubscribe(&self, job_name: &str) {
        lock(&self.subscribers).remove(job_name);
    }

    pub(crate) fn is_used(&self) -> bool {
        !lock(&self.subscribers).is_empty()
    }

    fn labels<'a>(&self, job: &'a Subscriber) -> [(&'static str, &'a str); 2] {
        [("config", &job.job_name), ("mechanism", self.kind)]
    }

    /// Replaces all groups, and wakes the subscribed jobs if the groups have changed.
    pub(crate) fn publish(&self, groups: Vec<Arc<TargetGroup>>) {
        self.counters.received.fetch_add(1, Relaxed);
        let targets = count_targets(&groups);
        let mut current = lock(&self.groups);
        let former = (current.as_ref() != Some(&groups)).then(|| current.replace(groups));
        let mut history = lock(&self.last_status);
        history.targets = targets;
        history.last_success = Some(SystemTime::now());
        drop((current, history));
        if former.is_some() {
            for job in lock(&self.subscribers).values() {
                job.wake.notify_one();
            }
        }
    }

    /// Counts a failure of `part` of the source, such as one watch. Logs it unless it repeats that
    /// part's current error.
    pub(crate) fn record_failure(&self, part: &str, message: &str) {
        for job in lock(&self.subscribers).values() {
            job.series
                .counter(&REFRESH_FAILURES, &self.labels(job))
                .fetch_add(1, Relaxed);
        }
        let mut history = lock(&self.last_status);
        history.failures += 1;
        history.last_failure = Some(SystemTime::now());
        let kept = if history.targets > 0 {
            "; keeping the previous targets"
        } else {
            ""
        };
        drop(history);
        let message = message.replace(char::is_control, " ");
        let former = lock(&self.errors).insert(part.to_owned(), message.clone());
        if former.as_ref() != Some(&message) {
            tracing::warn!(
                source = self.description,
                "cannot refresh {}_sd: {message}{kept}",
                self.kind
            );
        }
    }

    pub(crate) fn record_recovery(&self, part: &str) {
        let mut errors = lock(&self.errors);
        if errors.remove(part).is_some() && errors.is_empty() {
            tracing::info!(source = self.description, "{}_sd works again", self.kind);
        }
    }

    /// Records one refresh of a source that polls.
    pub(crate) fn record_refresh(&self, took: Duration, error: Option<&Error>) {
        lock(&self.last_status).last_duration = took;
        self.counters
            .series
            .observe(&REFRESH_HISTOGRAM, &[("mechanism", self.kind)], took);
        for job in lock(&self.subscribers).values() {
            job.series
                .observe(&REFRESH_DURATION, &self.labels(job), took);
        }
        match error {
            Some(error) => self.record_failure("", &error.message),
            None => self.record_recovery(""),
        }
    }

    pub(crate) fn has_only_failed(&self) -> bool {
        let history = lock(&self.last_status);
        history.failures > 0 && history.last_success.is_none()
    }

    pub(crate) fn status(&self) -> SourceStatus {
        let error = lock(&self.errors).values().next().cloned();
        let history = lock(&self.last_status).clone();
        SourceStatus {
            kind: self.kind,
            description: self.description.clone(),
            jobs: lock(&self.subscribers).keys().cloned().collect(),
            state: match (&error, history.last_success) {
                (Some(_), _) => State::Failing,
                (None, Some(_)) => State::Up,
                (None, None) => State::Starting,
            },
            last_error: error.unwrap_or_default(),
            ..history
        }
    }
}
