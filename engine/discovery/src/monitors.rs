//! Describes what became of each object that `kubernetes_monitors` has read, for the API, the
//! command line and `/metrics`.

use crate::metrics::{Metric, MetricType, Sample};
use serde_json::{Value, json};

/// Counts the objects in each state.
pub static COUNT: Metric = Metric {
    name: "ringscrape_kubernetes_monitors",
    kind: MetricType::Gauge,
    help: "ServiceMonitors, PodMonitors, Probes and ScrapeConfigs, by `state`.",
};

/// Names the objects that need attention.
pub static PROBLEM: Metric = Metric {
    name: "ringscrape_kubernetes_monitor_problem",
    kind: MetricType::Gauge,
    help: "1 for each `object` whose `state` is `refused` or `stale`.",
};

/// What became of an object, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MonitorState {
    /// It has no jobs, and will have none until something is corrected.
    Refused,
    /// Its jobs run with earlier values, because a Secret or ConfigMap cannot be read.
    Stale,
    /// A Secret or ConfigMap is being read for the first time.
    Waiting,
    /// Its namespace is not selected.
    Ignored,
    /// Its jobs are up to date.
    Accepted,
}

impl MonitorState {
    const ALL: [Self; 5] = [
        Self::Refused,
        Self::Stale,
        Self::Waiting,
        Self::Ignored,
        Self::Accepted,
    ];

    /// The name in the API and in labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Stale => "stale",
            Self::Waiting => "waiting",
            Self::Ignored => "ignored",
            Self::Accepted => "accepted",
        }
    }

    /// Whether somebody has to act if the state lasts.
    pub fn is_problem(self) -> bool {
        matches!(self, Self::Refused | Self::Stale)
    }
}

/// One object and its state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MonitorStatus {
    /// `KIND/NAMESPACE/NAME`, with which the names of its jobs begin.
    pub name: String,
    /// What became of it.
    pub state: MonitorState,
    /// Why it is in this state; empty if it is accepted. Contains no secrets.
    pub reason: String,
    /// The names of its jobs.
    pub jobs: Vec<String>,
}

impl MonitorStatus {
    pub(crate) fn json(&self) -> Value {
        json!({
            "name": self.name,
            "state": self.state.name(),
            "reason": self.reason,
            "jobs": self.jobs,
        })
    }
}

pub(crate) fn collect(monitors: &[MonitorStatus], into: &mut Vec<Sample>) {
    for state in MonitorState::ALL {
        let count = monitors.iter().filter(|one| one.state == state).count();
        into.push(Sample::new(
            &COUNT,
            &[("state", state.name())],
            count as f64,
        ));
    }
    for one in monitors.iter().filter(|one| one.state.is_problem()) {
        let labels = [("object", one.name.as_str()), ("state", one.state.name())];
        into.push(Sample::new(&PROBLEM, &labels, 1.0));
    }
}
