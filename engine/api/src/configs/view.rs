//! Defines the JSON requests and responses that extend Grafana Agent's API.

use ringscrape_service::status::ConfigStatus;
use serde::{Deserialize, Serialize};

/// The `data` of a list of configurations.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ListView {
    /// Names, sorted.
    pub configs: Vec<String>,
    /// Details of each listed configuration. This and the following fields are set only if the
    /// request has a parameter for paging, filtering or details.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<Vec<ConfigView>>,
    /// The store's revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The number of matching configurations on all pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total: Option<u64>,
    /// With `stale=true`: the store's error, if it is unreachable. The list may then be out of
    /// date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_error: Option<String>,
    /// The value of `after` for the next page, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// One stored configuration.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ConfigView {
    /// The configuration's name.
    pub name: String,
    /// The store's revision when the configuration was last changed. This is the configuration's
    /// `ETag` without quotes.
    pub revision: u64,
    /// The tool that manages the configuration, if any.
    pub managed_by: String,
    /// Who changed the configuration last.
    pub changed_by: String,
    /// The time of the last change, Unix ms.
    pub changed_ms: i64,
    /// The size of the configuration's text, in bytes.
    pub bytes: u64,
    /// The configuration's YAML without secrets, if requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The configuration's status, if requested and known to some node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<ConfigStatus>,
}

/// Changes that are made together or not at all.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BatchRequest {
    /// The new `managed_by` of every put. If absent, the stored values are kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub managed_by: Option<String>,
    /// The changes. Each name may appear at most once.
    pub changes: Vec<ChangeRequest>,
}

/// One change of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeRequest {
    /// Whether to put or delete.
    pub action: Action,
    /// The configuration's name.
    pub name: String,
    /// The YAML to put.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Apply the change only if the configuration has this revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_revision: Option<u64>,
    /// Apply the change only if the configuration does not exist.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub if_absent: bool,
}

/// What a change does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Creates or replaces the configuration.
    Put,
    /// Deletes the configuration.
    Delete,
}

/// The result of a batch, or its predicted result in a dry run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BatchView {
    /// The store's revision after the batch.
    pub revision: u64,
    /// Whether this was a dry run, which changes nothing.
    pub dry_run: bool,
    /// The result of each change, in request order.
    pub changes: Vec<ChangeView>,
}

/// The result of one change, or its predicted result in a dry run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeView {
    /// The configuration's name.
    pub name: String,
    /// The effect of the change.
    pub outcome: OutcomeView,
    /// The revision before the change; `None` if the configuration did not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision_before: Option<u64>,
    /// For an update in a dry run: the diff, without secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diff: Option<String>,
}

/// The effect of a change on a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum OutcomeView {
    Created,
    Updated,
    Unchanged,
    Deleted,
}

/// The `data` of an error.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ErrorView {
    /// The whole message.
    pub error: String,
    /// For batches: the error of each rejected configuration.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<NamedError>,
}

/// What is wrong with one configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedError {
    /// The configuration's name.
    pub name: String,
    /// The error message.
    pub error: String,
}
