//! Aggregates the shards' counters into the scrape and WAL metrics.

use crate::table::*;
use crate::{Exposition, Latency, ShardStats};
use ringscrape_shard::internal::{Shared, quick_heap_bytes};
use ringscrape_shard::intervals::Intervals;
use ringscrape_wal::caps::Cap;
use ringscrape_wal::error::DamageKind;
use std::collections::BTreeMap;

/// A metric, the value of its only label if it has one, and a function that reads the number to sum
/// over all shards.
type Sum = (&'static Metric, &'static str, fn(&ShardStats) -> u64);

#[rustfmt::skip]
static SUMS: &[Sum] = &[
    (&EXCEEDED_TARGET_LIMIT, "", |shard| scrapes_with(shard, "target_limit")),
    (&EXCEEDED_LABEL_LIMITS, "", |shard| scrapes_with(shard, "label_limit")),
    (&SLOTS_MISSED, "overrun", |shard| shard.slots_missed_overrun),
    (&SLOTS_MISSED, "late", |shard| shard.slots_missed_late),
    (&SLOTS_MISSED, "held", |shard| shard.slots_missed_held),
    (&SAMPLES, "", |shard| shard.samples),
    (&STALE_MARKERS, "", |shard| shard.stale_markers),
    (&MATCH_SAMPLES, "matched", |shard| shard.matched),
    (&MATCH_SAMPLES, "parsed", |shard| shard.parsed),
    (&SCRAPE_BYTES, "wire", |shard| shard.wire_bytes),
    (&SCRAPE_BYTES, "body", |shard| shard.body_bytes),
    (&CONNECTIONS_OPENED, "", |shard| shard.connections_opened),
    (&SAMPLES_DROPPED, "metric_relabel", |shard| shard.relabel_dropped),
    (&SAMPLES_DROPPED, "duplicate", |shard| shard.duplicates),
    (&SAMPLES_DROPPED, "out_of_order", |shard| shard.out_of_order),
    (&SAMPLES_DROPPED, "out_of_bounds", |shard| shard.out_of_bounds),
    (&SAMPLES_DROPPED, "exemplar", |shard| shard.exemplars_dropped),
    (&SAMPLES_DROPPED, "invalid_histogram", |shard| shard.invalid_histograms),
    (&FAILURE_LOG_LINES_LOST, "", |shard| shard.failure_log_lines_lost),
    (&EXCEEDED_SAMPLE_LIMIT, "", |shard| shard.exceeded_sample_limit),
    (&EXCEEDED_BODY_LIMIT, "", |shard| shard.exceeded_body_limit),
    (&DUPLICATES, "", |shard| shard.duplicates),
    (&OUT_OF_ORDER, "", |shard| shard.out_of_order),
    (&OUT_OF_BOUNDS, "", |shard| shard.out_of_bounds),
    (&TAKEOVER_MISSED, "", |shard| shard.slots_missed_takeover),
    (&HANDOVER_TARGETS, "sent", |shard| shard.handovers_sent),
    (&HANDOVER_TARGETS, "used", |shard| shard.handovers_used),
    (&HANDOVER_TARGETS, "late", |shard| shard.handovers_late),
    (&HANDOVER_TARGETS, "unused", |shard| shard.handovers_unused),
    (&ACTIVE_SERIES, "", |shard| shard.active_series),
    (&RW_SAMPLES_IN, "", |shard| shard.samples + shard.stale_markers),
    (&WAL_RECORDS, "", |shard| shard.wal.records),
    (&WAL_BYTES, "records", |shard| shard.wal.record_bytes),
    (&WAL_BYTES, "definitions", |shard| shard.wal.definition_bytes),
    (&WAL_BYTES, "overhead", |shard| shard.wal.overhead_bytes),
    (&WAL_SEGMENTS, "", |shard| shard.wal.segments),
    (&WAL_DISK_BYTES, "", |shard| shard.wal.segment_bytes),
    (&WAL_THINNED, "", |shard| shard.wal.segments_thinned),
    (&WAL_THINNED_BYTES, "", |shard| shard.wal.thinned_bytes),
    (&WAL_FORMER, "", |shard| shard.former_dirs),
    (&WAL_FORMER_UNREADABLE, "", |shard| shard.former_unreadable),
    (&WAL_CURSOR_FAILURES, "", |shard| shard.cursor_saves_failed),
    (&WAL_TAIL_BYTES, "", |shard| shard.wal.tail_bytes),
    (&WAL_WRITE_ERRORS, "no_space", |shard| shard.wal.failures_no_space),
    (&WAL_WRITE_ERRORS, "sync", |shard| shard.wal.failures_sync),
    (&WAL_WRITE_ERRORS, "io", |shard| shard.wal.failures_io),
    (&WAL_WRITE_ERRORS, "slow", |shard| shard.wal.failures_slow),
    (&WAL_NOT_DURABLE, "", |shard| shard.wal.records_not_durable),
    (&WAL_REWRITTEN, "", |shard| shard.wal.records_rewritten),
    (&WAL_LOST, "retention_bytes", |shard| shard.wal.samples_dropped_bytes),
    (&WAL_LOST, "retention_age", |shard| shard.wal.samples_dropped_age),
    (&WAL_LOST, "not_durable", |shard| shard.wal.samples_dropped_not_durable),
    (&WAL_SYNCS, "", |shard| shard.wal.syncs),
    (&WAL_DAMAGE, "", |shard| shard.damaged),
    (&WAL_DAMAGE_BY_CAUSE, "cursors", |shard| shard.wal.cursor_slots_damaged),
    (&WAL_DAMAGE_BY_CAUSE, "segment_missing", |shard| shard.wal.segments_missing),
    (&WAL_DAMAGE_BY_CAUSE, "repair_failed", |shard| shard.wal.repairs_failed),
    (&WAL_SEGMENT, "", |shard| shard.segment),
];

/// Writes all shard metrics except the per-endpoint ones.
pub fn write(out: &mut Exposition, shards: &[ShardStats], shared: &Shared) {
    let sum = |value: &dyn Fn(&ShardStats) -> u64| shards.iter().map(value).sum::<u64>() as f64;
    for (metric, label, value) in SUMS {
        let label = metric.labels.first().map(|name| (*name, *label));
        out.sample(metric, label.as_slice(), sum(value));
    }
    for (kind, count) in shared.appended.by_type() {
        out.sample(&SAMPLES_APPENDED, &[("type", kind)], count as f64);
    }
    let cause = [("cause", "malformed_line")];
    out.sample(&SAMPLES_DROPPED, &cause, shared.malformed.count() as f64);
    for (index, kind) in DamageKind::ALL.into_iter().enumerate() {
        let count = sum(&|shard| shard.wal.damage[index]);
        out.sample(&WAL_DAMAGE_BY_CAUSE, &[("cause", kind.name())], count);
    }
    for (result, count) in sum_by_name(shards, |shard| &shard.scrapes) {
        out.sample(&SCRAPES, &[("result", &result)], count as f64);
    }
    for (purpose, bytes) in sum_by_name(shards, |shard| &shard.memory) {
        out.sample(&TABLE_BYTES, &[("purpose", &purpose)], bytes as f64);
    }
    if let Some(heap) = quick_heap_bytes() {
        let other = heap as f64 - sum(&|shard| shard.memory.values().sum());
        out.sample(&TABLE_BYTES, &[("purpose", "other_heap")], other.max(0.0));
    }
    let program = crate::process::program_bytes();
    out.sample(&TABLE_BYTES, &[("purpose", "program")], program as f64);
    let limit = shared.budget.limit();
    let source = [("source", limit.source.name())];
    out.sample(&MEMORY_LIMIT, &source, limit.bytes as f64);
    out.sample(&MEMORY_CLAIMED, &[], shared.budget.claimed_bytes() as f64);
    out.sample(
        &MEMORY_REFUSED_TARGETS,
        &[],
        shared.budget.targets_refused() as f64,
    );
    out.sample(
        &WAL_SYNC_SECONDS,
        &[],
        sum(&|shard| shard.wal.sync_us) / 1e6,
    );
    let newest_ms = shards.iter().map(|shard| shard.highest_timestamp_ms).max();
    out.sample(&HIGHEST_TIMESTAMP, &[], newest_ms.unwrap_or(0) as f64 / 1e3);
    let mut summary = |metric, value: fn(&ShardStats) -> &Latency| {
        let mut all = Latency::new();
        shards.iter().for_each(|shard| all.add(value(shard)));
        out.latency(metric, &[], all.histogram(), all.sum_us());
    };
    summary(&SCRAPE_DURATION, |shard| &shard.scrape_duration);
    summary(&SLOT_LATENESS, |shard| &shard.slot_lateness);
    summary(&TAKEOVER_SECONDS, |shard| &shard.takeover);
    intervals(out, shards);
    caps(out, shards);
    let lost = shared.orphans().samples_lost();
    out.sample(&WAL_LOST, &[("cause", "no_successor")], lost as f64);
    for (endpoint, samples) in shared.orphans().backlogs() {
        out.sample(&WAL_ORPHANED, &[("remote_name", &endpoint)], samples as f64);
    }
}

fn scrapes_with(shard: &ShardStats, result: &str) -> u64 {
    shard.scrapes.get(result).copied().unwrap_or(0)
}

/// Sums the counters that `map` selects from each shard, key by key.
pub fn sum_by_name<S>(
    shards: &[S],
    map: fn(&S) -> &BTreeMap<&'static str, u64>,
) -> BTreeMap<String, u64> {
    let mut sums = BTreeMap::new();
    for (name, value) in shards.iter().flat_map(map) {
        *sums.entry((*name).to_owned()).or_insert(0) += value;
    }
    sums
}

fn intervals(out: &mut Exposition, shards: &[ShardStats]) {
    let mut all = Intervals::default();
    shards.iter().for_each(|shard| all.add(&shard.intervals));
    for (configured_ms, actual) in all.0 {
        let interval = ("interval", &*go_duration(configured_ms));
        let excess = actual.excess.histogram();
        for quantile in [0.5, 0.9, 0.99] {
            let us = configured_ms as f64 * 1e3 + excess.value_at_quantile(quantile) as f64;
            let labels = [interval, ("quantile", &quantile.to_string())];
            out.sample(&INTERVAL_LENGTH, &labels, us / 1e6);
        }
        out.totals(
            &INTERVAL_LENGTH,
            &[interval],
            actual.sum_us as f64 / 1e6,
            excess.len(),
        );
    }
}

/// Formats a duration as Prometheus does in the `interval` label, such as `1m0s`.
fn go_duration(ms: u64) -> String {
    let hours = ms / 3_600_000;
    let minutes = ms / 60_000 % 60;
    let seconds = (ms % 60_000) as f64 / 1e3;
    match ms {
        ..1_000 => format!("{ms}ms"),
        1_000..60_000 => format!("{seconds}s"),
        60_000..3_600_000 => format!("{minutes}m{seconds}s"),
        _ => format!("{hours}h{minutes}m{seconds}s"),
    }
}

/// Writes each remote-write endpoint's backlog as a fraction of each size or age limit at which
/// unsent samples are dropped. The highest fraction of any shard is used.
fn caps(out: &mut Exposition, shards: &[ShardStats]) {
    let mut nearest: BTreeMap<(&str, &str), f64> = BTreeMap::new();
    for used in shards.iter().flat_map(|shard| &shard.caps) {
        let cause = match used.cap {
            Cap::Bytes => "retention_bytes",
            Cap::Age => "retention_age",
            Cap::EndpointBytes => "max_disk_usage",
            Cap::EndpointAge => "sample_age_limit",
        };
        let ratio = nearest.entry((&used.endpoint, cause)).or_default();
        *ratio = ratio.max(used.ratio);
    }
    for ((endpoint, cause), ratio) in nearest {
        let labels = [("remote_name", endpoint), ("cause", cause)];
        out.sample(&WAL_CAP_RATIO, &labels, ratio);
    }
}
