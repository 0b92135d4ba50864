//! Reads `series_limit` and `series_budget`.

use super::section::{Fields, Key, key};
use ringscrape_model::series_limits::{Budget, SeriesLimits};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const LIMIT: Key = key("series_limit", "count", "0 = none").doc(
    "The most series of one target. Further ones are [left out](series-limits.md), and the scrape \
     succeeds. For one target: label `__series_limit__`.",
);
pub(crate) const JOB_BUDGET: Key = key("series_budget", "count", "0 = none")
    .doc("The most series of all targets of one job, [on all nodes](series-limits.md#budgets).");
pub(crate) const CONFIG_BUDGET: Key = key("series_budget", "count", "0 = none")
    .doc("The most series of all its jobs together, [on all nodes](series-limits.md#budgets).");

/// The values of the keys; 0 = none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LimitValues {
    per_target: u32,
    per_job: u64,
    /// The budget of each stored configuration.
    pub(crate) per_config: u64,
}

impl LimitValues {
    /// Applies the keys of `global` or of a job. As in vmagent, 0 turns an inherited limit off.
    pub(crate) fn overridden_by(self, fields: &Fields<'_>) -> Self {
        let per_target = fields.count("series_limit");
        Self {
            per_target: per_target.map_or(self.per_target, |n| n.try_into().unwrap_or(u32::MAX)),
            per_job: fields.count("series_budget").unwrap_or(self.per_job),
            ..self
        }
    }

    /// Applies the key of a stored configuration, which can only lower the node's value.
    pub(crate) fn lowered_by_config(self, fields: &Fields<'_>) -> Self {
        let given = [fields.count("series_budget").unwrap_or(0), self.per_config];
        Self {
            per_config: given.into_iter().filter(|n| *n > 0).min().unwrap_or(0),
            ..self
        }
    }

    /// The limits of a job. The stored configuration's budget has no id until `name_config_budget`
    /// assigns one.
    pub(crate) fn of_job(self, name: &str, is_stored: bool) -> SeriesLimits {
        SeriesLimits {
            per_target: self.per_target,
            job: Budget::new(budget_id("job", name), self.per_job),
            config: Budget::new(0, self.per_config).filter(|_| is_stored),
        }
    }
}

/// The id of a job's or configuration's series budget. Nodes compare these ids, so the hash must
/// never change.
pub(crate) fn budget_id(kind: &str, name: &str) -> u64 {
    xxh3_64(format!("{kind} {name}").as_bytes())
}
