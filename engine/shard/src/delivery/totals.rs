//! Sums the stats of the queues that one endpoint has for a shard's WALs.

use ringscrape_remote_write::QueueStats;
use ringscrape_remote_write::internal::RoutingStats;

fn add_each(sum: &mut [u64], more: &[u64]) {
    sum.iter_mut()
        .zip(more)
        .for_each(|(sum, more)| *sum += more);
}

/// Adds the counters, but not the gauges. Every field is named, so that a new one cannot be
/// forgotten.
pub(super) fn add_counters(sum: &mut QueueStats, more: &QueueStats) {
    let QueueStats {
        samples_sent,
        histograms,
        exemplars,
        samples_retried,
        samples_dropped,
        samples_resent,
        requests_partly_stored,
        metadata_sent,
        metadata_failed,
        bytes_sent,
        bytes_raw,
        requests,
        config_faults,
        batch_halvings,
        latency,
        timestamp_ms_highest_sent,
        series_refused: _,
        samples_pending: _,
        requests_in_flight: _,
        batches_pending: _,
        timestamp_ms_oldest_pending: _,
        samples_per_send: _,
        form: _,
    } = more;
    sum.samples_sent += samples_sent;
    sum.histograms += histograms;
    sum.exemplars += exemplars;
    sum.samples_retried += samples_retried;
    sum.samples_resent += samples_resent;
    sum.requests_partly_stored += requests_partly_stored;
    sum.metadata_sent += metadata_sent;
    sum.metadata_failed += metadata_failed;
    sum.bytes_sent += bytes_sent;
    sum.bytes_raw += bytes_raw;
    sum.config_faults += config_faults;
    sum.batch_halvings += batch_halvings;
    sum.latency.sum_us += latency.sum_us;
    add_each(&mut sum.latency.counts, &latency.counts);
    add_each(&mut sum.samples_dropped, samples_dropped);
    add_each(&mut sum.requests, requests);
    sum.timestamp_ms_highest_sent = sum
        .timestamp_ms_highest_sent
        .max(*timestamp_ms_highest_sent);
}

pub(super) fn add_gauges(sum: &mut QueueStats, more: &QueueStats) {
    sum.series_refused += more.series_refused;
    sum.samples_pending += more.samples_pending;
    sum.requests_in_flight += more.requests_in_flight;
    sum.batches_pending += more.batches_pending;
    let oldest = [
        sum.timestamp_ms_oldest_pending,
        more.timestamp_ms_oldest_pending,
    ];
    sum.timestamp_ms_oldest_pending = oldest.into_iter().flatten().min();
}

/// Like `add_counters`, for the routing stats.
pub(super) fn add_routing_counters(sum: &mut RoutingStats, more: &RoutingStats) {
    let RoutingStats {
        unroutable,
        deduplicated,
        sent_as_plain,
        has_late_refusal: has_come_too_late,
        dropped,
        accounting: tally,
        tenants: _,
        late_tenants: _,
        order: _,
    } = more;
    add_each(&mut sum.unroutable, unroutable);
    sum.deduplicated += deduplicated;
    sum.sent_as_plain += sent_as_plain;
    sum.has_late_refusal |= has_come_too_late;
    sum.dropped.add(dropped);
    sum.accounting.confirmed_duplicates += tally.confirmed_duplicates;
    sum.accounting.skipped += tally.skipped;
    sum.accounting.filtered_then_discarded += tally.filtered_then_discarded;
}
