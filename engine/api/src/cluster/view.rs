//! Defines the JSON of the cluster API, which the handlers write and the command line reads.
//!
//! Field names are in camel case, as in Prometheus' JSON (`lastError`). Times are milliseconds
//! since the Unix epoch (`sinceMs`). Missing fields take their defaults, so different releases can
//! interoperate.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use ringscrape_metrics::cluster::*;

/// `data` of `/api/v1/cluster/owner`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OwnersView {
    /// The name of the responding node.
    pub this_node: String,
    /// The responding node's time, Unix ms.
    pub now_ms: i64,
    /// How many targets match the query.
    pub matched: u64,
    /// The owners of the first few matching targets, sorted by job and URL.
    pub owners: Vec<OwnerView>,
}

/// Who owns one target.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OwnerView {
    /// The target's `job_name`.
    pub job: String,
    /// The scrape URL.
    pub url: String,
    /// The target's key, in hexadecimal.
    pub key: String,
    /// The target's labels after relabelling.
    pub labels: BTreeMap<String, String>,
    /// The node that scrapes the target, if any.
    pub owner: Option<String>,
    /// The reason for this owner, in one sentence.
    pub why: String,
    /// When the current owner took the target over; `None` if that was before the oldest change
    /// that this node remembers.
    pub since_ms: Option<i64>,
    /// The previous owner.
    pub before: Option<String>,
    /// The next owner, if a change is agreed.
    pub next: Option<NextOwner>,
    /// Who would own the target if the node named by the request's `without` parameter left.
    pub without: Option<WithoutView>,
}

/// The owner of a target after an agreed change.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NextOwner {
    /// The next owner, if any.
    pub owner: Option<String>,
    /// The change applies to scrapes scheduled at or after this time, in Unix ms.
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
    /// The number of targets that this node has discovered.
    pub targets: u64,
    /// How many targets would change owner.
    pub moved: u64,
    /// How many targets would be left without an owner.
    pub unowned: u64,
    /// The target counts of each node, sorted by name.
    pub nodes: Vec<WhatIfNode>,
}

/// One node's target count before and after the change.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WhatIfNode {
    /// The node's name.
    pub name: String,
    /// The number of the node's targets before the change.
    pub before: u64,
    /// The number of the node's targets after the change.
    pub after: u64,
}

/// `data` of `/api/v1/cluster/targets`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TargetsView {
    /// The name of the responding node.
    pub this_node: String,
    /// The responding node's time, Unix ms.
    pub now_ms: i64,
    /// The number of targets that this node has discovered.
    pub total: u64,
    /// How many targets match the filter.
    pub matched: u64,
    /// How many matching targets precede this page.
    pub offset: u64,
    /// All jobs with their target counts, for building a job filter.
    pub jobs: Vec<JobTargets>,
    /// The targets on this page, sorted by job and URL unless `sort` is given.
    pub targets: Vec<TargetView>,
    /// Whether another page follows.
    pub has_more: bool,
    /// Problems that occurred while querying other nodes.
    pub warnings: Vec<String>,
}

/// A job and its cluster-wide target counts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobTargets {
    /// The job's `job_name`.
    pub name: String,
    /// The number of active targets on all nodes.
    pub targets: u64,
    /// How many of the job's targets match the filter.
    pub matched: u64,
    /// How many of the job's targets are known to be up. The count is complete only if the request
    /// has the parameters `sort` and `scope=all`.
    pub up: u64,
    /// How many of the job's targets are known to be down, or have no owner.
    pub down: u64,
}

/// One target of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TargetView {
    /// The target's `job_name`.
    pub job: String,
    /// The scrape URL.
    pub url: String,
    /// The target's key, in hexadecimal.
    pub key: String,
    /// The target's labels after relabelling.
    pub labels: BTreeMap<String, String>,
    /// Time between two scrapes.
    pub interval_ms: u64,
    /// The node that scrapes the target, if any.
    pub owner: Option<String>,
    /// Why the target has no owner; empty if it has one.
    pub why_unowned: String,
    /// The next owner, if a change is agreed.
    pub next: Option<NextOwner>,
    /// The last scrape; `None` if the owner is another node that was not asked or did not respond.
    pub health: Option<HealthView>,
}

/// The last scrape of a target.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HealthView {
    /// `up`, `down` or `unknown`.
    pub health: String,
    /// The error of the last scrape, if it failed.
    pub last_error: String,
    /// When the last scrape began, Unix ms.
    pub last_scrape_ms: Option<i64>,
    /// The duration of the last scrape, in seconds.
    pub last_duration_s: f64,
}

/// `data` of `/api/v1/overview`: this process at one moment.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OverviewView {
    /// The version of the program.
    pub version: String,
    /// This node's current time, Unix ms.
    pub now_ms: i64,
    /// When the process started, Unix ms.
    pub started_ms: i64,
    /// The number of shard threads.
    pub shards: u64,
    /// Targets that this process scrapes.
    pub targets: u64,
    /// Samples written to the WAL since the start.
    pub samples_total: u64,
    /// The sample rate over the last minute, or since startup if that is shorter.
    pub samples_per_second: f64,
    /// Scrapes since the start, by result.
    pub scrapes: BTreeMap<String, u64>,
    /// Scheduled scrapes that were skipped, since startup.
    pub slots_missed: u64,
    /// Samples deleted from the WAL before every endpoint had them, since the start.
    pub samples_lost: u64,
    /// The remote-write endpoints.
    pub endpoints: Vec<EndpointView>,
    /// Configuration keys that are ignored here because only a Prometheus server acts on them.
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
    /// Age of the oldest sample that the endpoint has not acknowledged.
    pub lag_ms: u64,
    /// Approximate number of WAL bytes not yet acknowledged.
    pub left_bytes: u64,
    /// Approximate number of samples in the WAL that are not yet acknowledged.
    pub left_samples: u64,
    /// Estimated seconds to clear the backlog, based on the last 30 s; `None` while the backlog
    /// grows.
    pub left_seconds: Option<f64>,
    /// Samples read for sending and not acknowledged.
    pub pending: u64,
    /// Samples acknowledged since the start.
    pub sent: u64,
    /// Samples that the endpoint rejected permanently, since startup.
    pub failed: u64,
    /// Samples in retried requests, since startup.
    pub retried: u64,
    /// The endpoint's latest response, if any.
    pub last_answer: Option<AnswerView>,
    /// The endpoint's latest error response since startup, if any.
    pub last_error: Option<AnswerView>,
    /// How many series the endpoint has refused when they were sent on their own, and not accepted
    /// since.
    pub series_refused: u64,
    /// A few examples of the rejected series.
    pub refused: Vec<RefusedView>,
}

/// A response from a remote-write endpoint.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AnswerView {
    /// The HTTP status, or 0 if there was no response.
    pub status: u16,
    /// The first line of the response body, or the reason why there was no response.
    pub text: String,
    /// When the endpoint began to return this status without interruption, Unix ms.
    pub since_ms: i64,
    /// The time of the latest response with this status, Unix ms.
    pub at_ms: i64,
}

/// A series that an endpoint refuses.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RefusedView {
    /// The labels of the series.
    pub series: String,
    /// The endpoint's error message.
    pub answer: String,
    /// How many times the endpoint refused the series.
    pub times: u32,
}

/// An entry of `/api/v0/web/peers`, as Alloy writes it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AlloyPeer {
    /// Node name.
    pub name: String,
    /// The node's gossip address.
    pub addr: String,
    /// Whether this is the responding node.
    pub is_self: bool,
    /// `viewer`, `participant` or `terminating`.
    pub state: String,
}
