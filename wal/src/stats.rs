//! Defines the counters and gauges of one shard's WAL.

/// The statistics of one shard's WAL. Fields are counters unless marked as gauges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Records appended.
    pub records: u64,
    /// Records that are keyframes, whose values are stored in full rather than as differences from
    /// an earlier record.
    pub keyframes: u64,
    /// Values and staleness markers appended.
    pub samples: u64,
    /// Bytes of record frames.
    pub record_bytes: u64,
    /// Bytes of the frames that define what records refer to: targets, series labels, lists of
    /// series and sets of endpoints.
    pub definition_bytes: u64,
    /// Bytes of headers, indexes and trailers.
    pub overhead_bytes: u64,
    /// Segments created.
    pub segments_created: u64,
    /// Segments deleted because every endpoint acknowledged them.
    pub segments_released: u64,
    /// Segments that were rewritten without the records already sent.
    pub segments_thinned: u64,
    /// Bytes freed by rewriting segments without the records already sent.
    pub thinned_bytes: u64,
    /// Segments deleted by the size limit.
    pub segments_dropped_bytes: u64,
    /// Segments deleted by the age limit.
    pub segments_dropped_age: u64,
    /// Unacknowledged samples deleted by the size limit.
    pub samples_dropped_bytes: u64,
    /// Unacknowledged samples deleted by the age limit.
    pub samples_dropped_age: u64,
    /// Unsent samples dropped from memory while the disk was failing.
    pub samples_dropped_not_durable: u64,
    /// Damaged byte ranges that were truncated or skipped, including incomplete final writes.
    pub damaged_places: u64,
    /// The total size of the damaged ranges.
    pub damaged_bytes: u64,
    /// Damaged ranges by kind, in the order of `DamageKind::ALL`.
    pub damage: [u64; 7],
    /// How many of the cursor file's two copies of the cursors were unreadable at startup.
    pub cursor_slots_damaged: u64,
    /// Segments missing from the sequence at startup.
    pub segments_missing: u64,
    /// Repairs that failed at startup.
    pub repairs_failed: u64,
    /// Records that were not on disk when a write failed, or were appended while writing was
    /// suspended.
    pub records_not_durable: u64,
    /// Records written again after a failure.
    pub records_rewritten: u64,
    /// Writes that failed because the disk was full or a quota was exceeded.
    pub failures_no_space: u64,
    /// Failed fsync calls.
    pub failures_sync: u64,
    /// File operations that failed with an I/O error other than a full disk or a failed fsync.
    pub failures_io: u64,
    /// How often the disk did not keep up, or was unresponsive for a long time.
    pub failures_slow: u64,
    /// The number of fsync calls.
    pub syncs: u64,
    /// The total duration of all syncs.
    pub sync_us: u64,
    /// The duration of the longest sync.
    pub sync_us_max: u64,
    /// Bytes written to files.
    pub written_bytes: u64,
    /// Gauge: records in memory.
    pub tail_records: u64,
    /// Gauge: bytes of the records in memory.
    pub tail_bytes: u64,
    /// Gauge: the number of segments.
    pub segments: u64,
    /// Gauge: the total size of the segments.
    pub segment_bytes: u64,
}
