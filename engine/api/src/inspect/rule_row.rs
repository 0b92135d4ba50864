//! Counts the input and output series of an aggregation rule, on one node and in the cluster.

use ringscrape_shard::internal::aggregating::Rule;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// One rule of one endpoint, as of its last interval.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct RuleRow {
    endpoint: String,
    rule: String,
    /// Tells rules with the same name apart.
    fingerprint: String,
    selectors: Vec<String>,
    /// The metric name of each output, in which `…` stands for the input's name.
    names: Vec<String>,
    inputs: u64,
    results: u64,
    /// The series saved: the inputs that are not sent, minus the output series.
    saves: i64,
    /// How long the rule's next output is overdue, on the node that is furthest behind.
    lag_ms: i64,
    /// Whether no node has had an input for it.
    matches_nothing: bool,
}

impl RuleRow {
    pub(super) fn of(view: &Rule, now_ms: i64) -> Self {
        let rule = &view.naming.rule;
        let stats = view.stats();
        let shaping = view.endpoints[0].shaping.as_ref();
        let is_kept = shaping.is_some_and(|shaping| shaping.keep_input);
        let selectors = rule
            .selectors
            .iter()
            .map(|selector| selector.as_str().to_owned());
        let names = rule
            .outputs
            .iter()
            .map(|output| rule.result_name("…", *output));
        Self {
            endpoint: view.entry.clone(),
            rule: rule.name.clone(),
            fingerprint: format!("{:016x}", rule.fingerprint),
            selectors: selectors.collect(),
            names: names.collect(),
            inputs: stats.inputs,
            results: stats.series,
            saves: if is_kept { 0 } else { stats.inputs as i64 } - stats.series as i64,
            lag_ms: stats.lag_ms(now_ms).unwrap_or(0),
            matches_nothing: stats.matches_nothing,
        }
    }
}

/// Adds up the nodes' rows, and puts first those that save most.
pub(super) fn merged(all: impl Iterator<Item = RuleRow>) -> Vec<RuleRow> {
    let mut rows = Vec::<RuleRow>::new();
    for row in all {
        let is_same = |rule_row: &&mut RuleRow| {
            rule_row.endpoint == row.endpoint && rule_row.fingerprint == row.fingerprint
        };
        match rows.iter_mut().find(is_same) {
            Some(sum) => {
                sum.inputs = sum.inputs.saturating_add(row.inputs);
                sum.results = sum.results.saturating_add(row.results);
                sum.saves = sum.saves.saturating_add(row.saves);
                sum.lag_ms = sum.lag_ms.max(row.lag_ms);
                sum.matches_nothing &= row.matches_nothing;
            }
            None => rows.push(row),
        }
    }
    rows.sort_by_key(|row| Reverse(row.saves));
    rows
}
