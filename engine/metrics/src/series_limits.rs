//! Writes the metrics of the limits on series.

use crate::Exposition;
use crate::table::{SAMPLES_DROPPED, SERIES_BUDGET, SERIES_BUDGET_WANTED, SERIES_REFUSED};
use ringscrape_shard::internal::series_limits::SeriesLimitStats;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// How many metrics of one job and limit are named. Targets choose the names, and may flood them.
const NAMED_MAX: usize = 10;
const OTHER: &str = "(other)";

/// Adds the sums over all shards.
pub fn write(out: &mut Exposition, shards: &[SeriesLimitStats]) {
    let samples: u64 = shards.iter().map(|shard| shard.samples).sum();
    out.sample(
        &SAMPLES_DROPPED,
        &[("cause", "series_limit")],
        samples as f64,
    );
    let mut jobs = BTreeMap::<(&str, &str), (u64, BTreeMap<&str, u64>)>::new();
    for (target, usage) in shards.iter().flat_map(|shard| &shard.targets) {
        let job = (&*target.scrape_config.job_name, usage.key);
        let (all, by_metric) = jobs.entry(job).or_default();
        *all += u64::from(usage.refused.samples);
        for (metric, series) in &usage.refused.by_metric {
            *by_metric.entry(metric).or_default() += u64::from(*series);
        }
    }
    for ((job, limit), (all, by_metric)) in jobs {
        for (metric, series) in largest(all, by_metric) {
            let labels = [("scrape_job", job), ("metric", metric), ("limit", limit)];
            out.sample(&SERIES_REFUSED, &labels, series as f64);
        }
    }
    let budgets = shards.iter().flat_map(|shard| &shard.budgets);
    let budgets: BTreeMap<_, _> = budgets
        .map(|(job, scope, series, wanted)| ((&**job, *scope), (*series, *wanted)))
        .collect();
    for ((job, scope), (series, wanted)) in budgets {
        let labels = [("scrape_job", job), ("scope", scope)];
        out.sample(&SERIES_BUDGET, &labels, series as f64);
        out.sample(&SERIES_BUDGET_WANTED, &labels, wanted as f64);
    }
}

/// The largest metrics, followed by the rest of `all`.
fn largest(all: u64, mut by_metric: BTreeMap<&str, u64>) -> Vec<(&str, u64)> {
    by_metric.remove(OTHER);
    let mut named = Vec::from_iter(by_metric);
    named.sort_by_key(|(_, series)| Reverse(*series));
    named.truncate(NAMED_MAX);
    let rest = all - named.iter().map(|(_, series)| series).sum::<u64>();
    named.extend((rest > 0).then_some((OTHER, rest)));
    named
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_metrics_are_named_and_the_sum_stays() {
        let names: Vec<_> = (1..=30).map(|n| (format!("m{n}"), n)).collect();
        let named = names.iter().map(|(name, series)| (&**name, *series));
        let found = largest(1_000, named.chain([(OTHER, 400)]).collect());
        assert_eq!((found.len(), found[0]), (NAMED_MAX + 1, ("m30", 30)));
        assert_eq!(found.last(), Some(&(OTHER, 1_000 - 255)));
    }
}
