//! Counts the series that an aggregation rule takes and makes, on one node and in the cluster.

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
    /// The name of each output's results, with `…` for that of the input.
    names: Vec<String>,
    inputs: u64,
    results: u64,
    /// The inputs that are not sent, less the results.
    saves: i64,
    /// For how long its next results have been due, on the node where that is longest.
    lag_ms: i64,
    /// Whether no node has had an input for it.
    matches_nothing: bool,
}

impl RuleRow {
    pub(super) fn of(view: &Rule, now_ms: i64) -> Self {
        let (rule, figures) = (&view.naming.rule, view.figures());
        let shaping = view.endpoints[0].shaping();
        let is_kept = shaping.is_some_and(|shaping| shaping.keep_input);
        let selectors = rule.selectors.iter().map(|own| own.as_str().to_owned());
        let names = rule.outputs.iter().map(|own| rule.result_name("…", *own));
        Self {
            endpoint: view.entry.clone(),
            rule: rule.name.clone(),
            fingerprint: format!("{:016x}", rule.fingerprint),
            selectors: selectors.collect(),
            names: names.collect(),
            inputs: figures.inputs,
            results: figures.series,
            saves: if is_kept { 0 } else { figures.inputs as i64 } - figures.series as i64,
            lag_ms: figures.lag_ms(now_ms).unwrap_or(0),
            matches_nothing: figures.matches_nothing,
        }
    }
}

/// Adds up the nodes' rows, and puts first those that save most.
pub(super) fn merged(all: impl Iterator<Item = RuleRow>) -> Vec<RuleRow> {
    let mut rows = Vec::<RuleRow>::new();
    for row in all {
        let is_same =
            |own: &&mut RuleRow| own.endpoint == row.endpoint && own.fingerprint == row.fingerprint;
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
