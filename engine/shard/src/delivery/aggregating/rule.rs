//! Defines a running aggregation rule, as the shards, the merging thread and the pages see it.

use ringscrape_aggregation::{Counts, Naming};
use ringscrape_config::Endpoint;
use std::sync::{Arc, Mutex, PoisonError};

/// One rule of one endpoint.
#[derive(Debug, Clone)]
pub(super) struct Rule {
    /// Stays the same from the rule's start to its end in this process.
    pub(super) serial: u64,
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) naming: Naming,
    /// The names that its checkpoint has, or had under the endpoint's former identities.
    pub(super) files: Vec<u64>,
    /// If it replaces a rule whose results may have the same names: the time of their last ones.
    pub(super) after_ms: Option<i64>,
    pub(super) figures: Arc<Mutex<RuleFigures>>,
}

/// A running rule, for metrics and pages.
#[derive(Debug)]
pub struct RuleView {
    /// Its endpoint.
    pub endpoint: Arc<Endpoint>,
    /// Its settings, and the node's label.
    pub naming: Naming,
    /// Its counters and gauges.
    pub figures: RuleFigures,
}

impl Rule {
    pub(super) fn view(&self) -> RuleView {
        RuleView {
            endpoint: self.endpoint.clone(),
            naming: self.naming.clone(),
            figures: *self.figures.lock().unwrap_or_else(PoisonError::into_inner),
        }
    }
}

/// The counters and gauges of one rule, as of its last interval.
#[derive(Debug, Clone, Copy, Default)]
pub struct RuleFigures {
    /// What has happened to the input samples.
    pub counts: Counts,
    /// The samples and staleness markers of results.
    pub results: u64,
    /// Checkpoints that could not be written.
    pub saves_failed: u64,
    /// Gauge: the inputs that have not ended.
    pub inputs: u64,
    /// Gauge: the series of results that have not ended.
    pub series: u64,
    /// Gauge: the end of the interval whose results come next, in milliseconds since the epoch.
    pub open_ms: i64,
}
