//! Adds up the series and sample rates of a shard's targets, from their last scrapes.

use super::Targets;
use crate::interface::stats::{Inflow, ShardStats};
use ahash::AHashMap;

/// The sums are cached for one millisecond per this many targets. Recomputing them takes about a
/// fiftieth of that time, during which the shard does not scrape.
const TARGETS_PER_MS: usize = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Totals {
    active_series: u64,
    /// The incoming sample rate of each endpoint, by its identity.
    inflows: AHashMap<Box<str>, Inflow>,
    /// The monotonic time until which the sums are reused.
    valid_until_ms: u64,
}

impl Totals {
    /// Sets the number of active series in `stats`, and each endpoint's incoming sample rate.
    pub(crate) fn add_to(&mut self, stats: &mut ShardStats, targets: &Targets, now_ms: u64) {
        if now_ms >= self.valid_until_ms {
            *self = Self::of(targets, now_ms);
        }
        stats.active_series += self.active_series;
        for endpoint in &mut stats.endpoints {
            let inflow = self.inflows.get(&*endpoint.identity);
            endpoint.inflow = inflow.copied().unwrap_or_default();
        }
    }

    fn of(targets: &Targets, now_ms: u64) -> Self {
        let mut totals = Self {
            valid_until_ms: now_ms + (targets.slab.len() / TARGETS_PER_MS) as u64,
            ..Self::default()
        };
        let mut by_route = AHashMap::new();
        for (_, entry) in targets
            .slab
            .iter()
            .filter(|(_, entry)| entry.has_activity())
        {
            totals.active_series += u64::from(entry.series);
            let route = by_route.entry(entry.route.id);
            let (_, inflow) = route.or_insert((&entry.route, Inflow::default()));
            inflow.add(Inflow {
                samples_per_s: f64::from(entry.series) * 1e3 / entry.slots.interval_ms() as f64,
                newest_ms: entry.last_scrape_ms().unwrap_or(0),
            });
        }
        for (route, inflow) in by_route.into_values() {
            for identity in route.identities() {
                let of_endpoint = totals.inflows.entry(identity.clone());
                of_endpoint.or_default().add(inflow);
            }
        }
        totals
    }
}
