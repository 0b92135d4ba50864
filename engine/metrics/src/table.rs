//! Every metric of the process in one table: name, kind, labels, meaning.
//!
//! Metrics that Prometheus users alert on keep their names; our own begin with `ringscrape_`.

/// One metric family of our own exposition.
#[derive(Debug)]
pub struct Metric {
    /// Family name.
    pub name: &'static str,
    /// The metric type, for the `TYPE` line.
    pub kind: Kind,
    /// Label names.
    pub labels: &'static [&'static str],
    /// The text of the `HELP` line: what the metric counts, in which unit, and what to do about it.
    pub help: &'static str,
}

/// The type of a metric family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Only rises.
    Counter,
    /// Rises and falls.
    Gauge,
    /// Cumulative buckets, sum and count since the process started.
    Histogram,
    /// Quantiles, sum and count since the process started.
    Summary,
}

impl Kind {
    /// The type's name, as written in a `TYPE` line.
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
            Kind::Summary => "summary",
        }
    }
}

macro_rules! metrics {
    ($(
        $ident:ident = $kind:ident $name:literal [$($label:literal),*] $help:literal;
    )*) => {
        mod families {
            use super::{Kind, Metric};
            $(
                #[doc = $help]
                pub static $ident: Metric =
                    Metric { name: $name, kind: Kind::$kind, labels: &[$($label),*], help: $help };
            )*
        }
        /// All metrics, in the order of the exposition.
        pub static ALL: &[&Metric] = &[$(&$ident),*];
    };
}

metrics! {
    BUILD_INFO = Gauge "ringscrape_build_info" ["version", "revision"]
        "1, labelled with the version of the program and its commit.";
    PROMETHEUS_BUILD_INFO = Gauge "prometheus_build_info" ["application", "version"]
        "1, labelled with ringscrape and its version. Prometheus' dashboards find instances by it.";
    READY = Gauge "prometheus_ready" []
        "1 once the node is ready to scrape, and 0 before.";
    SHARDS = Gauge "ringscrape_shards" []
        "Number of shards, the threads that scrape.";
    IO_INFO = Gauge "ringscrape_io_info" ["io"]
        "1, labelled with the I/O backend of the shards: uring, or epoll where io_uring is unavailable.";
    START_TIME = Gauge "process_start_time_seconds" []
        "Start time of the process, in seconds since the Unix epoch.";
    CPU_SECONDS = Counter "process_cpu_seconds_total" []
        "User and system CPU time of the process, in seconds.";
    RESIDENT_BYTES = Gauge "process_resident_memory_bytes" []
        "Resident memory of the process, in bytes.";
    OPEN_FDS = Gauge "process_open_fds" []
        "Open file descriptors.";
    MAX_FDS = Gauge "process_max_fds" []
        "Maximum number of open file descriptors. Each target being scraped uses one.";

    CONFIG_SUCCESSFUL = Gauge "prometheus_config_last_reload_successful" []
        "1 if the last configuration reload succeeded, 0 if it failed and the old configuration is still in use.";
    CONFIG_SUCCESS_TIME = Gauge "prometheus_config_last_reload_success_timestamp_seconds" []
        "Time of the last successful configuration load, in seconds since the Unix epoch.";

    CONFIGS_CREATED = Counter "agent_metrics_ha_configs_created_total" []
        "Configurations of the scraping service that were created through this node's API.";
    CONFIGS_UPDATED = Counter "agent_metrics_ha_configs_updated_total" []
        "Configurations of the scraping service that were replaced through this node's API.";
    CONFIGS_DELETED = Counter "agent_metrics_ha_configs_deleted_total" []
        "Configurations of the scraping service that were deleted through this node's API.";

    CONFIG_STORE_UP = Gauge "ringscrape_config_store_up" ["store"]
        "1 while the configuration store is reachable (for gossip: a majority of members is), 0 while cached configurations are used. All store metrics exist only with scraping_service.";
    CONFIG_STORE_FROM_DISK = Gauge "ringscrape_config_store_from_disk" []
        "1 while this node runs the configurations cached on its disk, because the store has not responded since startup.";
    CONFIG_STORE_LAST_SUCCESS = Gauge "ringscrape_config_store_last_success_timestamp_seconds" []
        "Time of the store's last response, in seconds since the Unix epoch. Absent until the first response.";
    CONFIG_STORE_ENTRIES = Gauge "ringscrape_config_store_entries" []
        "Number of stored configurations known to this node.";
    CONFIG_STORE_BYTES = Gauge "ringscrape_config_store_bytes" []
        "Total size of the names and texts of stored configurations, in bytes.";
    CONFIG_STORE_REVISION = Gauge "ringscrape_config_store_revision" []
        "The latest store revision known to this node. It increases with each change.";
    CONFIG_STORE_OPERATIONS = Counter "ringscrape_config_store_operations_total" ["operation", "result"]
        "Store requests by operation (read: fetch all configurations; apply: write a batch) and result: ok, not_connected, unconfirmed (the change may still be applied), conflict (a precondition failed), missing (nothing to delete), refused.";

    CLOCK_SET_BACK = Counter "ringscrape_clock_set_back_total" []
        "Times that the system clock was set back by more than a second.";

    WEB_CONNECTIONS = Gauge "ringscrape_web_connections" []
        "Open connections to the web server. The limit is 128.";
    WEB_EVICTED = Counter "ringscrape_web_connections_evicted_total" []
        "Connections that were closed to make space for new ones, while they were idle or waited for their client or their turn.";
    PUSH_REQUESTS = Counter "ringscrape_push_requests_total" ["result"]
        "Remote write requests that this node has received, by result: written, or the reason for the refusal.";
    PUSH_SAMPLES = Counter "ringscrape_push_samples_total" ["type"]
        "Pushed samples that were written to the WAL, by type: float or histogram.";
    PUSH_INVALID_SAMPLES = Counter "ringscrape_push_invalid_samples_total" []
        "Pushed samples that were refused for their labels or timestamps, while the rest of their request was written.";
    PUSH_EXEMPLARS_DROPPED = Counter "ringscrape_push_exemplars_dropped_total" []
        "Pushed exemplars that were dropped because no sample of their series came.";
    PUSH_CACHED_SERIES = Gauge "ringscrape_push_cached_series" []
        "Pushed series whose labels are in memory.";
    PUSH_CACHE_BYTES = Gauge "ringscrape_push_cache_bytes" []
        "Estimated memory of the cached pushed series and their metadata.";
    WEB_CONFIG_SUCCESSFUL = Gauge "ringscrape_web_config_last_reload_successful" []
        "1 if the last load of the web configuration and its certificates succeeded, 0 if the old ones are still in use.";
    WEB_CONFIG_TIME = Gauge "ringscrape_web_config_last_reload_success_timestamp_seconds" []
        "Time of the last successful load of the web configuration, in seconds since the Unix epoch.";
    WEB_CERTIFICATE_EXPIRY = Gauge "ringscrape_web_certificate_expiry_timestamp_seconds" []
        "Expiry time of the web server's certificate, in seconds since the Unix epoch.";
    WEB_HANDSHAKES = Counter "ringscrape_web_handshakes_total" ["result"]
        "TLS handshakes of the web server by result: ok, refused (such as a bad certificate; the log says why), timeout, plain (the client did not use TLS).";
    WEB_UNAUTHORIZED = Counter "ringscrape_web_unauthorized_total" ["cause"]
        "Requests rejected by basic authentication, by cause: wrong (missing or wrong password), busy (too many password checks at once).";

    SD_FILE_ERRORS = Counter "prometheus_sd_file_read_errors_total" []
        "Failed reads of file_sd_configs files. The last good target list stays in use.";
    SD_HTTP_FAILURES = Counter "prometheus_sd_http_failures_total" []
        "Failed requests of http_sd_configs. The last good target list stays in use.";
    POOL_TARGETS = Gauge "prometheus_target_scrape_pool_targets" ["scrape_job"]
        "Active targets of the job.";
    POOL_EXCEEDED_LIMIT = Gauge "ringscrape_scrape_pool_exceeded_target_limit" ["scrape_job"]
        "1 while the job has more targets than target_limit, which makes all its scrapes fail.";
    POOL_DROPPED = Gauge "ringscrape_scrape_pool_dropped_targets" ["scrape_job"]
        "Targets that relabel_configs dropped.";
    POOL_FAILED = Gauge "ringscrape_scrape_pool_failed_targets" ["scrape_job"]
        "Discovered targets that are invalid; the log says why.";

    SYNC_LENGTH = Summary "prometheus_target_sync_length_seconds" ["scrape_job"]
        "Time spent building the job's targets after a change of discovery or settings, in seconds.";
    SYNC_FAILED = Counter "prometheus_target_sync_failed_total" ["scrape_job"]
        "Invalid targets, counted each time the job's targets are rebuilt.";
    EXCEEDED_TARGET_LIMIT = Counter "prometheus_target_scrape_pool_exceeded_target_limit_total" []
        "Scrapes that failed because of target_limit. Prometheus counts discovery updates instead.";
    EXCEEDED_LABEL_LIMITS = Counter "prometheus_target_scrape_pool_exceeded_label_limits_total" []
        "Scrapes that failed because they exceeded a label limit.";
    INTERVAL_LENGTH = Summary "prometheus_target_interval_length_seconds" ["interval"]
        "Actual time between two scrapes of a target, in seconds, for the first 32 configured intervals. Quantiles are never below the configured interval.";
    SAMPLES_APPENDED = Counter "prometheus_agent_samples_appended_total" ["type"]
        "Samples and staleness markers that scrapes have written to the WAL, by type: float or histogram.";
    WANTED_SAMPLES = Gauge "ringscrape_wanted_samples_per_second" []
        "Samples per second of this node's targets, by their last successful scrapes, plus its share of those for which no node has capacity. For autoscaling: a backlog does not raise it.";
    ACTIVE_SERIES = Gauge "prometheus_agent_active_series" []
        "Series in the last scrape of this node's targets, including up and scrape_*.";
    SCRAPES = Counter "ringscrape_scrapes_total" ["result"]
        "Finished scrapes by result: ok, or the cause of the failure.";
    SCRAPE_DURATION = Summary "ringscrape_scrape_duration_seconds" []
        "Time from the start of a scrape to the arrival of its last byte, in seconds.";
    SLOT_LATENESS = Summary "ringscrape_slot_lateness_seconds" []
        "Delay between the scheduled and the actual start of a scrape, in seconds.";
    SLOTS_MISSED = Counter "ringscrape_slots_missed_total" ["cause"]
        "Scheduled scrapes that were skipped, by cause: overrun (the previous scrape was still running), late (the process fell behind), held (the node had stalled and was confirming which targets it still owns), discovery (the target had moved to a node that had neither found it nor got its labels in time), restart (the node was killed and came back before others took over).";
    TAKEOVER_MISSED = Counter "ringscrape_takeover_missed_slots_total" []
        "Scheduled scrapes that no node made, between the crash of a target's owner and this node taking it over.";
    TAKEOVER_SECONDS = Summary "ringscrape_takeover_seconds" []
        "Time from the last contact with a target's crashed owner to its first scrape by this node, in seconds.";
    HANDOVER_TARGETS = Counter "ringscrape_handover_targets_total" ["result"]
        "Targets whose series state was handed over between nodes, by result: sent (to another node), failed (could not be sent), used (received in time), late (received after the first scrape, so series that ended in between get no staleness markers), unused (never scraped here).";
    SAMPLES = Counter "ringscrape_samples_total" []
        "Samples written to the WAL, including up and scrape_*.";
    STALE_MARKERS = Counter "ringscrape_stale_markers_total" []
        "Staleness markers written to the WAL.";
    MATCH_SAMPLES = Counter "ringscrape_match_samples_total" ["path"]
        "Sample lines read, by path: matched (known text) or parsed (new or changed text).";
    SCRAPE_BYTES = Counter "ringscrape_scrape_bytes_total" ["kind"]
        "Bytes of responses: wire (as received) and body (after decompression).";
    CONNECTIONS_OPENED = Counter "ringscrape_connections_opened_total" []
        "New connections opened to targets. Reused connections are not counted.";
    SAMPLES_DROPPED = Counter "ringscrape_samples_dropped_total" ["cause"]
        "Scraped samples that were not written to the WAL, by cause.";
    SERIES_REFUSED = Gauge "ringscrape_series_refused" ["scrape_job", "metric", "limit"]
        "Series that the last successful scrapes left out, by limit: series_limit or series_budget. At most 10 metrics of a job are named; the rest, and those of stored configurations, are (other).";
    SERIES_BUDGET = Gauge "ringscrape_series_budget" ["scrape_job", "scope"]
        "The series_budget that the job's targets are under, by scope: job, or config for that of its stored configuration.";
    SERIES_BUDGET_WANTED = Gauge "ringscrape_series_budget_wanted" ["scrape_job", "scope"]
        "Series that the targets under that budget would have without it, on all nodes together.";
    AGGREGATION_INPUT_SAMPLES = Counter "ringscrape_aggregation_input_samples_total" ["remote_name", "rule"]
        "Samples that an aggregation rule has matched.";
    AGGREGATION_IGNORED_SAMPLES = Counter "ringscrape_aggregation_ignored_samples_total" ["remote_name", "rule", "cause"]
        "Matched samples that are in no result, by cause: nan, too_old, or histogram if the rule has no output for native histograms or their buckets differ.";
    AGGREGATION_LATE_SAMPLES = Counter "ringscrape_aggregation_late_samples_total" ["remote_name", "rule"]
        "Matched samples that count in a later interval, because theirs was already closed.";
    AGGREGATION_COUNTER_RESETS = Counter "ringscrape_aggregation_counter_resets_total" ["remote_name", "rule"]
        "Times that an input counter fell. If it rises with every scrape, the rule takes a gauge for a counter.";
    AGGREGATION_OUTPUT_SAMPLES = Counter "ringscrape_aggregation_output_samples_total" ["remote_name", "rule"]
        "Samples and staleness markers of results.";
    AGGREGATION_INPUTS = Gauge "ringscrape_aggregation_input_series" ["remote_name", "rule"]
        "Series that are inputs of an aggregation rule.";
    AGGREGATION_OUTPUTS = Gauge "ringscrape_aggregation_output_series" ["remote_name", "rule"]
        "Series that an aggregation rule makes of its inputs.";
    AGGREGATION_LAG = Gauge "ringscrape_aggregation_lag_seconds" ["remote_name", "rule"]
        "How long ago the interval ended whose results are awaited. Up to a scrape timeout is normal.";
    AGGREGATION_SAVES_FAILED = Counter "ringscrape_aggregation_checkpoints_failed_total" ["remote_name", "rule"]
        "Checkpoints that could not be written. After one, a restart starts the totals again at 0; check the disk.";
    FAILURE_LOG_LINES_LOST = Counter "ringscrape_scrape_failure_log_lines_lost_total" []
        "Failed scrapes missing from a scrape_failure_log_file because the file was too slow or not writable.";
    EXCEEDED_SAMPLE_LIMIT = Counter "prometheus_target_scrapes_exceeded_sample_limit_total" []
        "Scrapes that failed because they exceeded sample_limit.";
    EXCEEDED_BODY_LIMIT = Counter "prometheus_target_scrapes_exceeded_body_size_limit_total" []
        "Scrapes that failed because they exceeded body_size_limit.";
    DUPLICATES = Counter "prometheus_target_scrapes_sample_duplicate_timestamp_total" []
        "Samples dropped because their series appeared earlier in the same response. The first sample is kept.";
    OUT_OF_ORDER = Counter "prometheus_target_scrapes_sample_out_of_order_total" []
        "Samples whose explicit timestamp is not newer than the last one of the series.";
    OUT_OF_BOUNDS = Counter "prometheus_target_scrapes_sample_out_of_bounds_total" []
        "Samples whose explicit timestamp is more than ten minutes ahead.";
    TABLE_BYTES = Gauge "ringscrape_memory_bytes" ["purpose"]
        "Memory by purpose, in bytes, as accounted by the program.";
    MEMORY_LIMIT = Gauge "ringscrape_memory_limit_bytes" ["source"]
        "Resident memory that the process may use. The source is flag, cgroup, host or unknown.";
    MEMORY_CLAIMED = Gauge "ringscrape_memory_claimed_bytes" []
        "Memory that the large scrapes in progress are expected to need at their peak.";
    MEMORY_REFUSED_TARGETS = Gauge "ringscrape_memory_refused_targets" []
        "Discovered targets, before relabelling, that are left out for lack of memory.";

    WAL_RECORDS = Counter "ringscrape_wal_records_total" []
        "Scrapes appended to the WAL.";
    WAL_BYTES = Counter "ringscrape_wal_bytes_total" ["kind"]
        "Bytes appended to the WAL, by kind of frame.";
    WAL_SEGMENT = Gauge "prometheus_tsdb_wal_segment_current" []
        "Number of the segment that is being written, summed over the shards.";
    RW_SEGMENT = Gauge "prometheus_wal_watcher_current_segment" ["consumer"]
        "Number of the oldest segment that the endpoint has not acknowledged, summed over the shards.";
    WAL_SEGMENTS = Gauge "ringscrape_wal_segments" []
        "Segments on disk.";
    WAL_DISK_BYTES = Gauge "ringscrape_wal_disk_bytes" []
        "Bytes of all segments on disk.";
    WAL_THINNED = Counter "ringscrape_wal_thinned_segments_total" []
        "WAL segments that were compacted because more than half of their data was only for endpoints that had already acknowledged it.";
    WAL_THINNED_BYTES = Counter "ringscrape_wal_thinned_bytes_total" []
        "Disk space freed by compacting WAL segments, in bytes.";
    WAL_FORMER = Gauge "ringscrape_wal_former_directories" []
        "WAL directories that were written with a different number of shards and are not fully sent yet.";
    WAL_FORMER_UNREADABLE = Gauge "ringscrape_wal_former_unreadable" []
        "Unreadable directories among ringscrape_wal_former_directories, plus unreadable files in the readable ones. Sending waits two minutes for them, then continues without them. They are not deleted.";
    WAL_CURSOR_FAILURES = Counter "ringscrape_wal_cursor_save_failures_total" []
        "Failures to save how far endpoints have acknowledged the WAL. After a restart, data sent since the last successful save is sent again; nothing is lost.";
    WAL_TAIL_BYTES = Gauge "ringscrape_wal_tail_bytes" []
        "Unsent part of the WAL that is held in memory, in bytes.";
    WAL_WRITE_ERRORS = Counter "ringscrape_wal_write_errors_total" ["cause"]
        "Failed writes and syncs of WAL files. Scraping and sending continue; see ringscrape_wal_not_durable_records_total.";
    WAL_NOT_DURABLE = Counter "ringscrape_wal_not_durable_records_total" []
        "Scrapes held only in memory because writes to the WAL were failing. They are sent from memory.";
    WAL_REWRITTEN = Counter "ringscrape_wal_rewritten_records_total" []
        "Scrapes counted in ringscrape_wal_not_durable_records_total that were written after the disk recovered.";
    WAL_LOST = Counter "ringscrape_wal_lost_samples_total" ["cause"]
        "Samples deleted from the WAL before every endpoint had acknowledged them, by cause. node_gone is the backlog that another node last reported before it stayed away for five minutes and beyond any outage, or came back with an empty disk; one node counts it.";
    WAL_ORPHANED = Gauge "ringscrape_wal_orphaned_samples" ["remote_name"]
        "Unsent samples of an endpoint that was removed without a successor. After 24 hours they are deleted and counted in ringscrape_wal_lost_samples_total with the cause no_successor. Absent if there are none.";
    WAL_CAP_RATIO = Gauge "ringscrape_wal_cap_ratio" ["remote_name", "cause"]
        "The endpoint's backlog as a fraction of a configured limit. The cause names the limit: retention_bytes (--storage.retention-bytes), retention_age (--storage.retention-hours), or max_disk_usage and sample_age_limit from queue_config. A warning is logged from 0.8. Above 1 the oldest samples are deleted and counted in ringscrape_wal_lost_samples_total (retention limits) or prometheus_remote_storage_samples_dropped_total (queue_config limits). Absent if no limit is set.";
    WAL_SYNC_SECONDS = Counter "ringscrape_wal_sync_seconds_total" []
        "Time spent waiting for syncs, in seconds.";
    WAL_SYNCS = Counter "ringscrape_wal_syncs_total" []
        "Syncs of WAL files.";
    WAL_DAMAGE_BY_CAUSE = Counter "ringscrape_wal_damage_total" ["cause"]
        "Damage found in the WAL, by cause: truncated or skipped parts of segments, damaged cursor slots, missing segments, failed repairs.";
    WAL_DAMAGE = Counter "ringscrape_wal_damaged_frames_total" []
        "Frames that were found damaged and skipped.";
    STORAGE_FAULTS = Counter "ringscrape_storage_faults_total" ["cause"]
        "Faults of the storage folder, by cause: deleted, replaced, read_only, log_files (files of a shard's WAL were gone).";
    STORAGE_USABLE = Gauge "ringscrape_storage_usable" []
        "1 if the storage folder exists, is locked by this process and is not read-only.";

    RW_SAMPLES_IN = Counter "prometheus_remote_storage_samples_in_total" []
        "Samples and staleness markers written to the WAL for sending.";
    RW_SAMPLES = Counter "prometheus_remote_storage_samples_total" ["remote_name", "url"]
        "Samples that the receiver has acknowledged.";
    RW_HISTOGRAMS = Counter "prometheus_remote_storage_histograms_total" ["remote_name", "url"]
        "Native histograms put into requests. Unlike in Prometheus, they count as samples too.";
    RW_HISTOGRAMS_FAILED = Counter "prometheus_remote_storage_histograms_failed_total" ["remote_name", "url"]
        "Always 0, for queries that add it to prometheus_remote_storage_samples_failed_total, which includes native histograms.";
    RW_HISTOGRAMS_RETRIED = Counter "prometheus_remote_storage_histograms_retried_total" ["remote_name", "url"]
        "Always 0, for queries that add it to prometheus_remote_storage_samples_retried_total, which includes native histograms.";
    RW_HISTOGRAMS_DROPPED = Counter "prometheus_remote_storage_histograms_dropped_total" ["remote_name", "url"]
        "Always 0, for queries that add it to prometheus_remote_storage_samples_dropped_total, which includes native histograms.";
    RW_HISTOGRAMS_PENDING = Gauge "prometheus_remote_storage_histograms_pending" ["remote_name", "url"]
        "Always 0, for queries that add it to prometheus_remote_storage_samples_pending, which includes native histograms.";
    RW_EXEMPLARS = Counter "prometheus_remote_storage_exemplars_total" ["remote_name", "url"]
        "Exemplars put into requests.";
    RW_METADATA = Counter "prometheus_remote_storage_metadata_total" ["remote_name", "url"]
        "Metadata entries that the receiver has acknowledged.";
    RW_METADATA_FAILED = Counter "prometheus_remote_storage_metadata_failed_total" ["remote_name", "url"]
        "Metadata entries in requests that failed; they are sent again in the next round.";
    RW_FAILED = Counter "prometheus_remote_storage_samples_failed_total" ["remote_name", "url"]
        "Samples that the receiver rejected permanently.";
    RW_REFUSED = Counter "ringscrape_remote_storage_samples_refused_total" ["remote_name", "url", "cause"]
        "Samples that the receiver rejected permanently or write relabelling made too large, by cause.";
    RW_SERIES_REFUSED = Gauge "ringscrape_remote_storage_series_refused" ["remote_name", "url"]
        "Series that the receiver has refused alone, and has not accepted since. They are sent apart from the others.";
    RW_ANSWER = Gauge "ringscrape_remote_storage_last_answer" ["remote_name", "url"]
        "HTTP status of the endpoint's latest response, or 0 if the request got no response.";
    RW_DROPPED = Counter "prometheus_remote_storage_samples_dropped_total" ["remote_name", "url", "cause"]
        "Samples deliberately not sent, by cause: write relabelling, sample_age_limit, max_disk_usage, histograms with custom buckets in remote write 1.0, no usable tenant.";
    RW_RETRIED = Counter "prometheus_remote_storage_samples_retried_total" ["remote_name", "url"]
        "Samples in requests that were retried.";
    RW_RESENT = Counter "ringscrape_remote_storage_samples_resent_total" ["remote_name", "url"]
        "Samples that were sent again after a crash or a lost response, and that the receiver named as duplicates.";
    RW_DOUBTFUL = Counter "ringscrape_remote_storage_samples_doubtful_total" ["remote_name", "url"]
        "Samples refused as out of order that may have arrived before a crash or with a lost response.";
    RW_BOOKS = Gauge "ringscrape_remote_storage_books" ["remote_name", "url", "account"]
        "The endpoint's samples in this node's own and adopted WALs since the start, by account: logged = acknowledged + pending + filtered + lost + doubtful. A backlog from before the start or from another node is estimated until it is sent.";
    RW_UNACCOUNTED = Gauge "ringscrape_remote_storage_unaccounted_samples" ["remote_name", "url"]
        "Logged samples that are in no other account of ringscrape_remote_storage_books. Anything but 0 is a bug, and may be a loss.";
    RW_BYTES = Counter "prometheus_remote_storage_bytes_total" ["remote_name", "url"]
        "Compressed bytes of requests, including retries.";
    RW_REQUESTS = Counter "ringscrape_remote_storage_requests_total" ["remote_name", "url", "result"]
        "Finished requests by result: the HTTP status class, or network for a network error.";
    RW_LATENCY = Histogram "prometheus_remote_storage_sent_batch_duration_seconds" ["remote_name", "url"]
        "Time from sending a request to receiving its response, in seconds.";
    RW_PENDING = Gauge "prometheus_remote_storage_samples_pending" ["remote_name", "url"]
        "Samples read from the WAL for sending but not acknowledged.";
    RW_IN_FLIGHT = Gauge "ringscrape_remote_storage_requests_in_flight" ["remote_name", "url"]
        "Requests that are waiting for a response.";
    RW_HIGHEST = Gauge "prometheus_remote_storage_queue_highest_timestamp_seconds" ["remote_name", "url"]
        "Timestamp of the newest scrape queued for the endpoint, or of the newest acknowledged sample if none is pending, in seconds since the Unix epoch.";
    RW_HIGHEST_SENT = Gauge "prometheus_remote_storage_queue_highest_sent_timestamp_seconds" ["remote_name", "url"]
        "Timestamp up to which all samples are acknowledged, seconds since the Unix epoch.";
    RW_LAG = Gauge "ringscrape_remote_storage_lag_seconds" ["remote_name", "url"]
        "Age of the oldest sample that the endpoint has not acknowledged, in seconds.";
    RW_TENANTS = Gauge "ringscrape_remote_storage_tenants" ["remote_name", "url"]
        "Tenants that count towards tenant.max_tenants.";
    RW_TENANTS_LATE = Gauge "ringscrape_remote_storage_tenants_late" ["remote_name", "url"]
        "Tenants whose requests fail or hang, or that are catching up.";
    RW_TENANT_LAG = Gauge "ringscrape_remote_storage_tenant_lag_seconds" ["remote_name", "url", "tenant"]
        "Age of a late tenant's oldest unacknowledged sample, in seconds. Only the 20 greatest are shown.";
    RW_RATE_LIMIT = Gauge "ringscrape_remote_storage_rate_limit" ["remote_name", "url", "unit"]
        "The endpoint's rate_limit, in samples or bytes per second.";
    RW_RATE_LIMIT_REACHED = Counter "ringscrape_remote_storage_rate_limit_reached_total" ["remote_name", "url"]
        "Requests after which a shard had to wait for rate_limit.";
    RW_DEDUPLICATED = Counter "ringscrape_remote_storage_samples_deduplicated_total" ["remote_name", "url"]
        "Sent samples that the receiver's HA tracker discarded, because it takes another replica. Absent while there are none.";
    RW_PLAIN = Counter "ringscrape_remote_storage_samples_plain_total" ["remote_name", "url"]
        "Samples that go to OTLP as plain series, because they form no histogram or summary point. Absent for remote write.";
    RW_FRESH_FIRST = Gauge "ringscrape_remote_storage_fresh_first" ["remote_name", "url"]
        "Number of shards that send new samples ahead of a backlog.";
    RW_WINDOW_TOO_SMALL = Gauge "ringscrape_remote_storage_window_too_small" ["remote_name", "url"]
        "Number of shards on which new samples wait despite fresh_first, because the backlog would not arrive within the out-of-order window.";
    RW_COMPRESSION = Gauge "ringscrape_remote_storage_compression" ["remote_name", "url", "compression"]
        "Number of shards that use this compression. zstd is used if the endpoint accepts it.";
    RW_MESSAGE = Gauge "ringscrape_remote_storage_message" ["remote_name", "url", "message"]
        "Number of shards that use this remote-write version: 1.0, or 2.0 if it is configured and the endpoint accepts it. For OTLP, the protocol.";
    RW_SHARDS = Gauge "prometheus_remote_storage_shards" ["remote_name", "url"]
        "Current limit on concurrent requests to the endpoint, which Prometheus calls shards. It adapts to the endpoint's responses.";
    RW_SHARDS_MIN = Gauge "prometheus_remote_storage_shards_min" ["remote_name", "url"]
        "Lower bound of the limit on concurrent requests: `min_shards`.";
    RW_SHARDS_MAX = Gauge "prometheus_remote_storage_shards_max" ["remote_name", "url"]
        "Upper bound of the limit on concurrent requests: `max_shards`.";
    RW_SHARDS_DESIRED = Gauge "prometheus_remote_storage_shards_desired" ["remote_name", "url"]
        "Concurrent requests needed to send the incoming samples and 5% of the backlog each second, at the endpoint's recent speed.";
    RW_CAPACITY = Gauge "prometheus_remote_storage_shard_capacity" ["remote_name", "url"]
        "Maximum number of samples in one request.";
    RW_ENQUEUE_RETRIES = Counter "prometheus_remote_storage_enqueue_retries_total" ["remote_name", "url"]
        "Always 0: the queue is the WAL on disk, so enqueueing never blocks.";
    RW_LEFT_BYTES = Gauge "ringscrape_remote_storage_left_bytes" ["remote_name", "url"]
        "Approximate bytes of the WAL that the endpoint has not acknowledged, including series definitions and records for other endpoints.";
    RW_LEFT_SAMPLES = Gauge "ringscrape_remote_storage_left_samples" ["remote_name", "url"]
        "Approximate number of samples in the WAL that the endpoint has not acknowledged.";
    RW_LEFT_SECONDS = Gauge "ringscrape_remote_storage_left_seconds" ["remote_name", "url"]
        "Estimated seconds until the endpoint catches up, based on the last 30 s. 0 while it lags by less than 10 s, +Inf while the backlog grows.";
    CLUSTER_INFO = Gauge "cluster_node_info" ["cluster_name", "state"]
        "1, labelled with the state of this node: viewer, participant, draining, terminating, suspect or dead.";
    CLUSTER_PEERS = Gauge "cluster_node_peers" ["cluster_name", "state"]
        "Cluster members known to this node, including itself, by state.";
    CLUSTER_ALIVE = Gauge "cluster_node_gossip_alive_peers" ["cluster_name"]
        "Members that respond and have not left, including this node.";
    CLUSTER_READY = Gauge "cluster_ready_for_traffic" ["cluster_name"]
        "1 once this node has joined a cluster of the minimum size, or has given up waiting.";
    CLUSTER_MINIMUM = Gauge "cluster_minimum_size" ["cluster_name"]
        "Number of members that this node waits for before it scrapes; 0 means no minimum.";
    CLUSTER_RX_PACKETS = Counter "cluster_transport_rx_packets_total" []
        "Gossip packets received, including invalid ones.";
    CLUSTER_TX_PACKETS = Counter "cluster_transport_tx_packets_total" []
        "Gossip packets sent.";
    CLUSTER_TX_FAILED = Counter "cluster_transport_tx_packets_failed_total" []
        "Gossip packets that the operating system failed to send.";
    CLUSTER_RX_BYTES = Counter "cluster_transport_rx_bytes_total" []
        "Bytes of gossip packets received.";
    CLUSTER_TX_BYTES = Counter "cluster_transport_tx_bytes_total" []
        "Bytes of gossip packets sent.";
    CLUSTER_STREAMS = Gauge "cluster_transport_streams" []
        "Open streams between this node and others.";
    CLUSTER_OWNED = Gauge "ringscrape_cluster_owned_targets" []
        "Targets that this node owns.";
    CLUSTER_UNSCRAPED = Gauge "ringscrape_cluster_unscraped_targets" []
        "Targets that no node scrapes, as far as this node can tell: unowned targets and targets of unresponsive members.";
    CLUSTER_UNOWNED = Gauge "ringscrape_cluster_unowned_targets" []
        "Targets known to this node that have no owner: no active member has their job or enough capacity, or they have more replicas than there are members.";
    CLUSTER_REFUSED_TARGETS = Gauge "ringscrape_cluster_refused_targets" ["cause"]
        "Targets left unowned because of members' limits, by cause: budget (--cluster.samples-per-second-max).";
    CLUSTER_HEAVY = Gauge "ringscrape_cluster_heavy_targets" []
        "Expensive targets that this node reports to the cluster, so that they are placed by their cost.";
    CLUSTER_SHARE = Gauge "ringscrape_cluster_ring_share" []
        "Fraction of the hash ring that this node owns, 0 to 1.";
    CLUSTER_MOVED = Counter "ringscrape_cluster_targets_moved_total" ["cause"]
        "Targets in the cluster that changed owner, by cause: join, leave, crash, weight, jobs, heavy (target costs changed).";
    CLUSTER_ISOLATED = Gauge "ringscrape_cluster_isolated" []
        "1 while this node reaches fewer than half of the members. It takes over no targets until the unreachable members are forgotten.";
    CLUSTER_STANDING_STILL = Gauge "ringscrape_cluster_standing_still" []
        "1 while this node has stopped scraping because it stalled and no peer has responded since.";
    CLUSTER_STANDSTILLS = Counter "ringscrape_cluster_standstills_total" []
        "Times that this node stalled for longer than the failure detection time.";
    CLUSTER_DEATHS = Counter "ringscrape_cluster_deaths_total" []
        "Times that other members declared this node dead while it was running, so that it had to rejoin.";
    CLUSTER_REFUSED = Counter "ringscrape_cluster_packets_refused_total" ["cause"]
        "Rejected gossip packets and stream frames, by cause.";
    CLUSTER_EXCHANGES = Counter "ringscrape_cluster_streams_total" ["result"]
        "Streams between this node and others by result: done, failed, turned_away (too many were open).";
    CLUSTER_JOINS_FAILED = Counter "ringscrape_cluster_join_rounds_failed_total" []
        "Attempts to join the cluster in which no join address responded.";
    CLUSTER_SKEW = Gauge "ringscrape_cluster_clock_skew_seconds" ["node"]
        "Another node's clock minus this node's, in seconds, as measured in the last exchange.";
    CLUSTER_CONTACT = Gauge "ringscrape_cluster_last_contact_seconds" ["node"]
        "Time since another node was last heard from, in seconds. Omits nodes that are dead or have left.";
    CLUSTER_UNFIT = Gauge "ringscrape_cluster_unfit" ["cause"]
        "1 while this node is worse off than its peers and has given up targets, by cause: receiver, log, targets, crash_loop, discovery.";
    CLUSTER_RELAYED = Counter "ringscrape_cluster_relayed_requests_total" []
        "Remote write requests that this node sent through another node, because it could not reach the receiver.";
    CLUSTER_WALS_KEPT = Gauge "ringscrape_cluster_adopted_logs" []
        "WALs of stopped nodes that this node has taken over and not finished sending.";
    CLUSTER_STRANDED = Gauge "ringscrape_cluster_stranded_samples" []
        "Unsent samples on the disks of nodes that are down, as they last reported them. One peer shows each backlog, until the disk returns or the samples count as lost with the cause node_gone.";
    CLUSTER_CRASHES = Gauge "ringscrape_cluster_recent_crashes" []
        "Times that this node was killed or crashed in the last five minutes.";
    CLUSTER_DRIFT = Gauge "ringscrape_cluster_drifted_jobs" []
        "Jobs whose settings differ between active members.";

    HIGHEST_TIMESTAMP = Gauge "prometheus_remote_storage_highest_timestamp_in_seconds" []
        "Timestamp of the newest sample in the WAL, seconds since the Unix epoch.";
}

#[doc(hidden)]
pub use families::*;

// These were released as items of this crate. A new metric needs no entry here.
pub use families::{
    ACTIVE_SERIES, BUILD_INFO, CLUSTER_ALIVE, CLUSTER_CONTACT, CLUSTER_DEATHS, CLUSTER_DRIFT,
    CLUSTER_EXCHANGES, CLUSTER_HEAVY, CLUSTER_INFO, CLUSTER_ISOLATED, CLUSTER_JOINS_FAILED,
    CLUSTER_MINIMUM, CLUSTER_MOVED, CLUSTER_OWNED, CLUSTER_PEERS, CLUSTER_READY, CLUSTER_REFUSED,
    CLUSTER_REFUSED_TARGETS, CLUSTER_RX_BYTES, CLUSTER_RX_PACKETS, CLUSTER_SHARE, CLUSTER_SKEW,
    CLUSTER_STANDING_STILL, CLUSTER_STANDSTILLS, CLUSTER_STREAMS, CLUSTER_TX_BYTES,
    CLUSTER_TX_FAILED, CLUSTER_TX_PACKETS, CLUSTER_UNOWNED, CLUSTER_UNSCRAPED, CONFIG_STORE_BYTES,
    CONFIG_STORE_ENTRIES, CONFIG_STORE_FROM_DISK, CONFIG_STORE_LAST_SUCCESS,
    CONFIG_STORE_OPERATIONS, CONFIG_STORE_REVISION, CONFIG_STORE_UP, CONFIG_SUCCESS_TIME,
    CONFIG_SUCCESSFUL, CONFIGS_CREATED, CONFIGS_DELETED, CONFIGS_UPDATED, CONNECTIONS_OPENED,
    CPU_SECONDS, DUPLICATES, EXCEEDED_BODY_LIMIT, EXCEEDED_LABEL_LIMITS, EXCEEDED_SAMPLE_LIMIT,
    EXCEEDED_TARGET_LIMIT, FAILURE_LOG_LINES_LOST, HANDOVER_TARGETS, HIGHEST_TIMESTAMP,
    INTERVAL_LENGTH, IO_INFO, MATCH_SAMPLES, MAX_FDS, OPEN_FDS, OUT_OF_BOUNDS, OUT_OF_ORDER,
    POOL_DROPPED, POOL_EXCEEDED_LIMIT, POOL_FAILED, POOL_TARGETS, PROMETHEUS_BUILD_INFO,
    RESIDENT_BYTES, RW_ANSWER, RW_BYTES, RW_CAPACITY, RW_COMPRESSION, RW_DROPPED,
    RW_ENQUEUE_RETRIES, RW_EXEMPLARS, RW_FAILED, RW_HIGHEST, RW_HIGHEST_SENT, RW_IN_FLIGHT, RW_LAG,
    RW_LATENCY, RW_LEFT_BYTES, RW_LEFT_SAMPLES, RW_LEFT_SECONDS, RW_MESSAGE, RW_METADATA,
    RW_METADATA_FAILED, RW_PENDING, RW_REFUSED, RW_REQUESTS, RW_RESENT, RW_RETRIED, RW_SAMPLES,
    RW_SAMPLES_IN, RW_SEGMENT, RW_SERIES_REFUSED, RW_SHARDS, RW_SHARDS_DESIRED, RW_SHARDS_MAX,
    RW_SHARDS_MIN, SAMPLES, SAMPLES_DROPPED, SCRAPE_BYTES, SCRAPE_DURATION, SCRAPES,
    SD_FILE_ERRORS, SD_HTTP_FAILURES, SHARDS, SLOT_LATENESS, SLOTS_MISSED, STALE_MARKERS,
    START_TIME, SYNC_FAILED, SYNC_LENGTH, TABLE_BYTES, TAKEOVER_MISSED, TAKEOVER_SECONDS,
    WAL_BYTES, WAL_CAP_RATIO, WAL_CURSOR_FAILURES, WAL_DAMAGE, WAL_DAMAGE_BY_CAUSE, WAL_DISK_BYTES,
    WAL_FORMER, WAL_FORMER_UNREADABLE, WAL_LOST, WAL_NOT_DURABLE, WAL_RECORDS, WAL_REWRITTEN,
    WAL_SEGMENT, WAL_SEGMENTS, WAL_SYNC_SECONDS, WAL_SYNCS, WAL_TAIL_BYTES, WAL_THINNED,
    WAL_THINNED_BYTES, WAL_WRITE_ERRORS, WEB_CERTIFICATE_EXPIRY, WEB_CONFIG_SUCCESSFUL,
    WEB_CONFIG_TIME, WEB_CONNECTIONS, WEB_EVICTED, WEB_HANDSHAKES, WEB_UNAUTHORIZED,
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_well_formed() {
        let mut seen = std::collections::HashSet::new();
        for metric in ALL {
            assert!(seen.insert(metric.name), "{} stands twice", metric.name);
            assert!(
                metric
                    .name
                    .bytes()
                    .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_'),
                "{}",
                metric.name
            );
            assert_eq!(
                metric.kind == Kind::Counter,
                metric.name.ends_with("_total"),
                "{}: counters, and only they, end in _total",
                metric.name
            );
            assert!(metric.help.ends_with('.'), "{}", metric.name);
        }
    }
}
