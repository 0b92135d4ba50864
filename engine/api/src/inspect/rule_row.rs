//! Counts the series that an aggregation rule takes and makes, on one node and in the cluster.

use ringscrape_shard::internal::aggregating::RuleView;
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
}

impl RuleRow {
    pub(super) fn of(view: &RuleView) -> Self {
        let (rule, figures) = (&view.naming.rule, &view.figures);
        let shaping = view.endpoint.shaping();
        let is_kept = shaping.is_some_and(|shaping| shaping.keep_input);
        let selectors = rule.selectors.iter().map(|own| own.as_str().to_owned());
        let names = rule.outputs.iter().map(|own| rule.result_name("…", *own));
        Self {
            endpoint: view.endpoint.identity.clone(),
            rule: rule.name.clone(),
            fingerprint: format!("{:016x}", rule.fingerprint),
            selectors: selectors.collect(),
            names: names.collect(),
            inputs: figures.inputs,
            results: figures.series,
            saves: if is_kept { 0 } else { figures.inputs as i64 } - figures.series as i64,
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
            }
            None => rows.push(row),
        }
    }
    rows.sort_by_key(|row| Reverse(row.saves));
    rows
}
