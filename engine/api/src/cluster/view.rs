//! Defines the JSON of the cluster API, which the handlers write and the command line reads.
//!
//! Names are written as in Prometheus' JSON (`lastError`); times are milliseconds since the Unix
//! epoch and say so (`sinceMs`). What is missing reads as its default, so that releases may differ.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use ringscrape_metrics::cluster::*;

/// `data` of `/api/v1/cluster/owner`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OwnersView {
    /// The node that answers.
    pub this_node: String,
    /// The answering node's time, Unix ms.
    pub now_ms: i64,
    /// How many targets fit the question.
    pub matched: u64,
    /// The first of them, by job and URL.
    pub owners: Vec<OwnerView>,
}

/// Who owns one target.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OwnerView {
    /// `job_name`.
    pub job: String,
    /// Where it is scraped.
    pub url: String,
    /// Its key, in hexadecimal.
    pub key: String,
    /// Final labels.
    pub labels: BTreeMap<String, String>,
    /// Who scrapes it; `None`: nobody.
    pub owner: Option<String>,
    /// The reason for this owner, in one sentence.
    pub why: String,
    /// Since when; `None`: for as long as this node remembers.
    pub since_ms: Option<i64>,
    /// Who owned it before that.
    pub before: Option<String>,
    /// The next owner, if a change is agreed.
    pub next: Option<NextOwner>,
    /// The owner if the node asked about leaves.
    pub without: Option<WithoutView>,
}

/// Who owns a target after a change that is agreed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NextOwner {
    /// The next owner, if any.
    pub owner: Option<String>,
    /// From which slot time on.
    pub from_ms: i64,
}

/// Who owns a target if a node leaves.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WithoutView {
    /// The node that leaves.
    pub node: String,
    /// The owner afterwards, if any.
    pub owner: Option<String>,
}

/// `data` of `/api/v1/cluster/what-if`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WhatIfView {
    /// The node that leaves.
    pub leave: String,
    /// Targets that this node's discovery knows.
    pub targets: u64,
    /// How many get another owner.
    pub moved: u64,
    /// How many nobody scrapes afterwards.
    pub unowned: u64,
    /// Per node, by name.
    pub nodes: Vec<WhatIfNode>,
}

/// What a change means for one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WhatIfNode {
    /// The node's name.
    pub name: String,
    /// The number of its targets before the change.
    pub before: u64,
    /// The number of its targets after the change.
    pub after: u64,
}

/// `data` of `/api/v1/cluster/targets`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TargetsView {
    /// The node that answers.
    pub this_node: String,
    /// The answering node's time, Unix ms.
    pub now_ms: i64,
    /// Targets that this node's discovery knows.
    pub total: u64,
    /// How many fit the filter.
    pub matched: u64,
    /// How many of these were skipped.
    pub offset: u64,
    /// All jobs, for a filter.
    pub jobs: Vec<JobTargets>,
    /// The page, by job and URL.
    pub targets: Vec<TargetView>,
    /// Whether another page follows.
    pub has_more: bool,
    /// What went wrong while other nodes were asked.
    pub warnings: Vec<String>,
}

/// A job and how many targets of the fleet it has.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobTargets {
    /// `job_name`.
    pub name: String,
    /// Active targets, whoever owns them.
    pub targets: u64,
    /// How many of them match the filter.
    pub matched: u64,
    /// How many are known to be up; complete only with `sort` and `scope=all`.
    pub up: u64,
    /// How many are known to be down, or have no owner.
    pub down: u64,
}

/// One target of the fleet.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TargetView {
    /// `job_name`.
    pub job: String,
    /// Where it is scraped.
    pub url: String,
    /// Its key, in hexadecimal.
    pub key: String,
    /// Final labels.
    pub labels: BTreeMap<String, String>,
    /// Time between two scrapes.
    pub interval_ms: u64,
    /// Who scrapes it; `None`: nobody.
    pub owner: Option<String>,
    /// Why nobody does; empty: somebody does.
    pub why_unowned: String,
    /// The next owner, if a change is agreed.
    pub next: Option<NextOwner>,
    /// Its last scrape; `None`: another node knows, and was not asked or did not answer.
    pub health: Option<HealthView>,
}

/// The last scrape of a target.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HealthView {
    /// `up`, `down` or `unknown`.
    pub health: String,
    /// Why it is down.
    pub last_error: String,
    /// When the last scrape began, Unix ms.
    pub last_scrape_ms: Option<i64>,
    /// Its duration, in seconds.
    pub last_duration_s: f64,
}

/// `data` of `/api/v1/overview`: this process at one moment.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OverviewView {
    /// The version of the program.
    pub version: String,
    /// This node's clock.
    pub now_ms: i64,
    /// Start of the process.
    pub started_ms: i64,
    /// Data plane threads.
    pub shards: u64,
    /// Targets that this process scrapes.
    pub targets: u64,
    /// Samples logged since the start.
    pub samples_total: u64,
    /// Over the last minute, or since the start.
    pub samples_per_second: f64,
    /// Scrapes since the start, by result.
    pub scrapes: BTreeMap<String, u64>,
    /// Slots in which a target was not scraped, since the start.
    pub slots_missed: u64,
    /// Samples deleted from the log before every endpoint had them, since the start.
    pub samples_lost: u64,
    /// Where samples are sent.
    pub endpoints: Vec<EndpointView>,
    /// Keys of the configuration that only a Prometheus server acts on.
    pub not_done: Vec<String>,
}

/// A remote write endpoint.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EndpointView {
    /// The endpoint's name.
    pub name: String,
    /// URL without credentials.
    pub url: String,
    /// Age of the oldest sample that it has not acknowledged.
    pub lag_ms: u64,
    /// Bytes of the log that it has not acknowledged, about.
    pub left_bytes: u64,
    /// Samples of the log that it has not acknowledged, about.
    pub left_samples: u64,
    /// Seconds until it has everything, going by the last half minute; none while what is left
    /// grows.
    pub left_seconds: Option<f64>,
    /// Samples read for sending and not acknowledged.
    pub pending: u64,
    /// Samples acknowledged since the start.
    pub sent: u64,
    /// Samples that it refused for good, since the start.
    pub failed: u64,
    /// Samples of requests that were repeated, since the start.
    pub retried: u64,
    /// Its latest answer; none before the first.
    pub last_answer: Option<AnswerView>,
    /// Its latest answer that was an error; none since the start.
    pub last_error: Option<AnswerView>,
    /// How many series are left out because it refuses them.
    pub series_refused: u64,
    /// A sample of the refused series.
    pub refused: Vec<RefusedView>,
}

/// An endpoint's answer.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AnswerView {
    /// HTTP status; 0: there was no answer.
    pub status: u16,
    /// The first line of its text, or why there was none.
    pub text: String,
    /// Since when each answer had this status.
    pub since_ms: i64,
    /// The time of the latest such answer.
    pub at_ms: i64,
}

/// A series that an endpoint refuses.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RefusedView {
    /// The labels of the series.
    pub series: String,
    /// What the endpoint said.
    pub answer: String,
    /// How often it was refused.
    pub times: u32,
}

/// An entry of `/api/v0/web/peers`, as Alloy writes it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AlloyPeer {
    /// Node name.
    pub name: String,
    /// Where it takes gossip.
    pub addr: String,
    /// The node that answers.
    pub is_self: bool,
    /// `viewer`, `participant` or `terminating`.
    pub state: String,
}
