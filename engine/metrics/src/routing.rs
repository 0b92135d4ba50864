//! Writes the metrics of endpoints with `tenant`, `rate_limit`, `fresh_first`, replicas or OTLP.

use crate::Exposition;
use crate::table::{
    RW_DEDUPLICATED, RW_DROPPED, RW_FRESH_FIRST, RW_PLAIN, RW_RATE_LIMIT, RW_RATE_LIMIT_REACHED,
    RW_TENANT_LAG, RW_TENANTS, RW_TENANTS_LATE, RW_WINDOW_TOO_SMALL,
};
use ringscrape_model::routing::split_backlog_number;
use ringscrape_shard::internal::routing::{RoutedQueueStats, summarize};

/// Adds the sums over all shards.
pub fn write(out: &mut Exposition, shards: &[Vec<RoutedQueueStats>]) {
    for summary in summarize(shards) {
        let configured = split_backlog_number(&summary.name).0;
        let name = ("remote_name", &*configured);
        let url = ("url", &*summary.url);
        if summary.deduplicated > 0 {
            out.sample(&RW_DEDUPLICATED, &[name, url], summary.deduplicated as f64);
        }
        if let Some(otlp) = &summary.otlp {
            out.sample(&RW_PLAIN, &[name, url], otlp.sent_as_plain as f64);
        }
        if let Some(tenants) = &summary.tenants {
            out.sample(&RW_TENANTS, &[name, url], tenants.count as f64);
            out.sample(&RW_TENANTS_LATE, &[name, url], tenants.late_count as f64);
            for late in &tenants.late {
                let labels = [name, url, ("tenant", &late.id)];
                out.sample(&RW_TENANT_LAG, &labels, late.lag_ms as f64 / 1e3);
            }
            for (cause, samples) in &tenants.dropped {
                out.sample(&RW_DROPPED, &[name, url, ("cause", cause)], *samples as f64);
            }
        }
        if let Some(limit) = &summary.rate_limit {
            let units = [
                ("samples", limit.samples_per_second),
                ("bytes", limit.bytes_per_second),
            ];
            for (unit, per_s) in units.into_iter().filter(|(_, per_s)| *per_s > 0) {
                out.sample(&RW_RATE_LIMIT, &[name, url, ("unit", unit)], per_s as f64);
            }
            out.sample(&RW_RATE_LIMIT_REACHED, &[name, url], limit.reached as f64);
        }
        if let Some(order) = &summary.fresh_first {
            out.sample(&RW_FRESH_FIRST, &[name, url], order.shards_ahead as f64);
            out.sample(
                &RW_WINDOW_TOO_SMALL,
                &[name, url],
                order.shards_waiting as f64,
            );
        }
    }
}
