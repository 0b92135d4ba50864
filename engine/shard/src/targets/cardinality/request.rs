//! Defines a request about the number of series. Nodes send it to each other as JSON.

use serde::{Deserialize, Serialize};

/// Which series to count, and how to group them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Question {
    /// What a row stands for.
    pub by: GroupBy,
    /// Whether the series are taken before or after `metric_relabel_configs`.
    pub stage: Stage,
    /// Which rows are kept if there are too many.
    pub sort: Sort,
    /// Selects the targets with this `job_name`.
    pub job: Option<String>,
    /// Selects the target with this key.
    pub target: Option<u64>,
    /// Selects the series with this name.
    pub metric: Option<String>,
    /// Selects the series that have this label.
    pub label: Option<String>,
    /// Selects the rows with these ids, in ascending order.
    pub only: Option<Vec<u64>>,
    /// Whether the caller may see the names and labels of the series of stored configurations.
    pub shows_stored: bool,
}

/// What a row stands for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum GroupBy {
    /// A `job_name`.
    #[default]
    Job,
    /// A target.
    Target,
    /// A metric's name.
    Metric,
    /// A label's name.
    Label,
    /// A value of `Question::label`.
    Value,
    /// A metric of a job that has changed. Its series are not counted.
    Change,
}

/// Whether series are counted before or after metric relabelling.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// With the target's labels, as `metric_relabel_configs` get it.
    Before,
    /// After metric relabelling, as written to the WAL.
    #[default]
    After,
}

/// The value by which rows are ranked, the highest first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Sort {
    /// The number of series.
    #[default]
    Series,
    /// The number of a label's values.
    Values,
    /// How many more series there are than an hour ago.
    Grown,
    /// How many series have ended in the last hour.
    Churned,
}

impl Question {
    /// Whether the response depends on the names and labels of the targets' series.
    pub fn reads_labels(&self) -> bool {
        !matches!(self.by, GroupBy::Job | GroupBy::Target)
            || self.metric.is_some()
            || self.label.is_some()
    }

    /// Whether the rows have growth and churn, which are kept for jobs, for targets and for the
    /// metrics of each job.
    pub fn has_changes(&self) -> bool {
        let is_kept = match self.by {
            GroupBy::Job | GroupBy::Metric | GroupBy::Change => self.target.is_none(),
            GroupBy::Target => self.metric.is_none(),
            GroupBy::Label | GroupBy::Value => false,
        };
        is_kept && self.label.is_none() && self.stage == Stage::After
    }

    pub(super) fn wants(&self, id: u64) -> bool {
        self.only
            .as_ref()
            .is_none_or(|only| only.binary_search(&id).is_ok())
    }
}
