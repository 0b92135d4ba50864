//! Defines the counters and gauges of one shard's log.

/// The statistics of one shard's log. Fields are counters unless marked as gauges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Records appended.
    pub records: u64,
    /// Records that are keyframes.
    pub keyframes: u64,
    /// Values and staleness markers appended.
    pub samples: u64,
    /// Bytes of record frames.
    pub record_bytes: u64,
    /// Bytes of definition frames.
    pub definition_bytes: u64,
    /// Bytes of headers, indexes and trailers.
    pub overhead_bytes: u64,
    /// Segments created.
    pub segments_created: u64,
    /// Segments deleted because every endpoint acknowledged them.
    pub segments_released: u64,
    /// Segments that were thinned.
    pub segments_thinned: u64,
    /// Bytes freed by thinning.
    pub thinned_bytes: u64,
    /// Segments deleted by the size limit.
    pub segments_dropped_bytes: u64,
    /// Segments deleted by the age limit.
    pub segments_dropped_age: u64,
    /// Unacknowledged samples deleted by the byte cap.
    pub samples_dropped_bytes: u64,
    /// Unacknowledged samples deleted by the age cap.
    pub samples_dropped_age: u64,
    /// Unsent samples dropped from memory while the disk was failing.
    pub samples_dropped_not_durable: u64,
    /// Damaged ranges that were cut or skipped, including torn tails.
    pub damaged_places: u64,
    /// The total size of the damaged ranges.
    pub damaged_bytes: u64,
    /// Damaged ranges by kind, in the order of `DamageKind::ALL`.
    pub damage: [u64; 7],
    /// Slots of the cursor file that were unreadable at startup.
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
    /// Write failures: no space.
    pub failures_no_space: u64,
    /// Write failures: fsync.
    pub failures_sync: u64,
    /// Write failures: other.
    pub failures_io: u64,
    /// Write failures: the disk did not keep up.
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
