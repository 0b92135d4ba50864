//! Describes what became of each object that `kubernetes_monitors` has read, for the API, the
//! command line and `/metrics`.

use crate::metrics::{Metric, MetricType, Sample};
use serde_json::{Value, json};

/// Counts the objects in each state.
pub static MONITORS_METRIC: Metric = Metric {
    name: "ringscrape_kubernetes_monitors",
    kind: MetricType::Gauge,
    help: "ServiceMonitors, PodMonitors, Probes and ScrapeConfigs, by `state`.",
};

/// Names the objects that need attention.
pub static MONITOR_PROBLEM_METRIC: Metric = Metric {
    name: "ringscrape_kubernetes_monitor_problem",
    kind: MetricType::Gauge,
    help: "1 for each `object` whose `state` is `refused` or `stale`.",
};

/// The state of one of the Prometheus Operator's objects. The worst states come first.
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
    /// The object's state.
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
        let count = monitors
            .iter()
            .filter(|monitor| monitor.state == state)
            .count();
        into.push(Sample::new(
            &MONITORS_METRIC,
            &[("state", state.name())],
            count as f64,
        ));
    }
    for monitor in monitors.iter().filter(|monitor| monitor.state.is_problem()) {
        let labels = [
            ("object", monitor.name.as_str()),
            ("state", monitor.state.name()),
        ];
        into.push(Sample::new(&MONITOR_PROBLEM_METRIC, &labels, 1.0));
    }
}
