//! Writes the metrics of the aggregation rules.

use crate::Exposition;
use crate::table::*;
use ringscrape_shard::internal::aggregating::{Aggregation, RuleStats};
use std::collections::BTreeMap;

/// Adds the metrics of all rules. Rules of one endpoint with the same name are added up.
pub fn write(out: &mut Exposition, aggregation: &Aggregation, now_ms: i64) {
    let mut named = BTreeMap::<(&str, &str), RuleStats>::new();
    for view in aggregation.rules() {
        let more = view.stats();
        let add = |sum: &mut RuleStats| {
            sum.counts += more.counts;
            sum.results += more.results;
            sum.saves_failed += more.saves_failed;
            sum.inputs += more.inputs;
            sum.series += more.series;
            sum.open_interval_end_ms = sum.open_interval_end_ms.min(more.open_interval_end_ms);
        };
        let entry = named.entry((&view.entry, &view.naming.rule.name));
        entry.and_modify(add).or_insert(more);
    }
    for ((endpoint, rule), stats) in named {
        let labels = [("remote_name", endpoint), ("rule", rule)];
        let counts = stats.counts;
        for (metric, value) in [
            (&AGGREGATION_INPUT_SAMPLES, counts.matched),
            (&AGGREGATION_LATE_SAMPLES, counts.late),
            (&AGGREGATION_COUNTER_RESETS, counts.resets),
            (&AGGREGATION_OUTPUT_SAMPLES, stats.results),
            (&AGGREGATION_SAVES_FAILED, stats.saves_failed),
            (&AGGREGATION_INPUTS, stats.inputs),
            (&AGGREGATION_OUTPUTS, stats.series),
        ] {
            out.sample(metric, &labels, value as f64);
        }
        for (cause, samples) in [
            ("nan", counts.nan),
            ("too_old", counts.too_old),
            ("histogram", counts.histograms),
        ] {
            let labels = [labels[0], labels[1], ("cause", cause)];
            out.sample(&AGGREGATION_IGNORED_SAMPLES, &labels, samples as f64);
        }
        if let Some(lag_ms) = stats.lag_ms(now_ms) {
            out.sample(&AGGREGATION_LAG, &labels, lag_ms as f64 / 1e3);
        }
    }
}
