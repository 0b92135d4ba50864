//! Defines a log's limits and the file operations that it asks its driver to perform.

/// Sizes and ages that bound a shard's log. All can be left at their defaults.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// A segment is closed when it reaches this size (bytes). Default 128 MiB, at most 2 GiB.
    pub segment_bytes_max: u32,
    /// `definition_ratio` does not close segments smaller than this (bytes). Default 8 MiB.
    pub segment_bytes_min: u32,
    /// A segment is closed when its records reach this multiple of its fixed cost, which is its
    /// definitions and first keyframes. Default 8.
    pub definition_ratio: u32,
    /// A segment is closed when its first record reaches this age (milliseconds). Default 1 h.
    pub segment_age_ms_max: i64,
    /// A target writes a keyframe every this many records. Default 16, at least 1.
    pub keyframe_every: u32,
    /// Cap on the memory of records that endpoints have not read yet (bytes). Default 64 MiB.
    pub tail_bytes_max: u64,
    /// Records older than this leave memory once they are on disk, even if unread. Default 2 s.
    pub tail_age_ms_max: i64,
    /// This many bytes of records stay in memory at any age. At low rates, batches that wait for
    /// more samples then need no file reads. Default 512 KiB.
    pub tail_bytes_min: u64,
    /// The limit on encoded bytes that are not yet written. Above it the disk is considered too
    /// slow, and records are kept in memory only. Default 64 MiB.
    pub pending_bytes_max: u64,
    /// Keeps records in memory until they are synced, up to twice `tail_bytes_max`, so that they
    /// can be rewritten after a failed sync. Default true. Set it to false if the log is never
    /// synced.
    pub hold_until_synced: bool,
    /// The size limit of the log (bytes). Above it the oldest closed segments are deleted, even if
    /// unsent. Default none.
    pub retention_bytes_max: Option<u64>,
    /// Closed segments older than this are deleted, even if unsent (milliseconds). Default none.
    pub retention_age_ms_max: Option<i64>,
    /// Segments smaller than this are not thinned. Default 64 KiB.
    pub thin_bytes_min: u32,
    /// A random number, chosen per run, that salts the checksums so that text exposed by a target
    /// cannot be mistaken for a log frame.
    pub salt: u64,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes_max: 128 << 20,
            segment_bytes_min: 8 << 20,
            definition_ratio: 8,
            segment_age_ms_max: 3_600_000,
            keyframe_every: 16,
            tail_bytes_max: 64 << 20,
            tail_age_ms_max: 2_000,
            tail_bytes_min: 512 << 10,
            pending_bytes_max: 64 << 20,
            hold_until_synced: true,
            retention_bytes_max: None,
            retention_age_ms_max: None,
            thin_bytes_min: 64 << 10,
            salt: 0,
        }
    }
}

/// A file operation for the driver.
#[derive(Debug, PartialEq, Eq)]
pub enum Write {
    /// Create the file of this segment (it must not exist), then sync the directory.
    Create {
        /// Sequence number of the segment.
        segment: u64,
    },
    /// Write these bytes at this offset of the segment's file.
    Bytes {
        /// Sequence number of the segment.
        segment: u64,
        /// The offset in the file.
        offset: u32,
        /// The bytes to write.
        bytes: Vec<u8>,
    },
    /// The segment is complete: sync and close its file.
    Close {
        /// Sequence number of the segment.
        segment: u64,
    },
}
