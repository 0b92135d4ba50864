//! Writes the metrics of the aggregation rules.

use crate::Exposition;
use crate::table::*;
use ringscrape_shard::internal::aggregating::{Aggregation, RuleFigures};
use std::collections::BTreeMap;

/// Adds the metrics of all rules. Rules of one endpoint with the same name are added up.
pub fn write(out: &mut Exposition, aggregation: &Aggregation, now_ms: i64) {
    let mut named = BTreeMap::<(&str, &str), RuleFigures>::new();
    for view in aggregation.rules() {
        let more = view.figures();
        let add = |sum: &mut RuleFigures| {
            sum.counts += more.counts;
            sum.results += more.results;
            sum.saves_failed += more.saves_failed;
            sum.inputs += more.inputs;
            sum.series += more.series;
            sum.open_ms = sum.open_ms.min(more.open_ms);
        };
        let entry = named.entry((&view.entry, &view.naming.rule.name));
        entry.and_modify(add).or_insert(more);
    }
    for ((endpoint, rule), figures) in named {
        let (labels, counts) = ([("remote_name", endpoint), ("rule", rule)], figures.counts);
        for (metric, value) in [
            (&AGGREGATION_INPUT_SAMPLES, counts.matched),
            (&AGGREGATION_LATE_SAMPLES, counts.late),
            (&AGGREGATION_COUNTER_RESETS, counts.resets),
            (&AGGREGATION_OUTPUT_SAMPLES, figures.results),
            (&AGGREGATION_SAVES_FAILED, figures.saves_failed),
            (&AGGREGATION_INPUTS, figures.inputs),
            (&AGGREGATION_OUTPUTS, figures.series),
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
        if let Some(lag_ms) = figures.lag_ms(now_ms) {
            out.sample(&AGGREGATION_LAG, &labels, lag_ms as f64 / 1e3);
        }
    }
}
