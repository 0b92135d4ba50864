//! Defines a WAL's limits, and the file operations that it queues for the task that does its I/O.

/// Sizes and ages that bound a shard's WAL. All can be left at their defaults.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// A segment is closed when it reaches this size (bytes). Default 128 MiB, at most 2 GiB.
    pub segment_bytes_max: u32,
    /// A segment smaller than this (bytes) is not closed early by the rule of `definition_ratio`.
    /// Default 8 MiB.
    pub segment_bytes_min: u32,
    /// A segment is closed when its ordinary records take this many times as much space as the data
    /// that every segment must repeat. That data is the definitions (such as labels) and each
    /// target's first record, which is stored in full. Default 8.
    pub definition_ratio: u32,
    /// A segment is closed when its first record reaches this age (milliseconds). Default 1 h.
    pub segment_age_ms_max: i64,
    /// One in this many records of a target is a keyframe, which stores its values in full. The
    /// others store differences from it. Default 16, at least 1.
    pub keyframe_every: u32,
    /// Cap on the memory of records that endpoints have not read yet (bytes). Default 64 MiB.
    pub tail_bytes_max: u64,
    /// Records older than this leave memory once they are on disk, even if unread. Default 2 s.
    pub tail_age_ms_max: i64,
    /// This many bytes of records stay in memory regardless of their age. At low sample rates, a
    /// sender that waits to fill a batch then needs no file reads. Default 512 KiB.
    pub tail_bytes_min: u64,
    /// The limit on encoded bytes that are not yet written. Above it the disk is considered too
    /// slow, and records are kept in memory only. Default 64 MiB.
    pub pending_bytes_max: u64,
    /// Keeps records in memory until they are synced, using up to twice the memory limit
    /// `tail_bytes_max`, so that they can be written again after a failed sync. Default true. Set
    /// it to false if the WAL is never synced.
    pub hold_until_synced: bool,
    /// The size limit of the WAL (bytes). Above it the oldest closed segments are deleted, even if
    /// unsent. Default none.
    pub retention_bytes_max: Option<u64>,
    /// Closed segments older than this are deleted, even if unsent (milliseconds). Default none.
    pub retention_age_ms_max: Option<i64>,
    /// Segments smaller than this are never rewritten to drop the records already sent. Default 64
    /// KiB.
    pub thin_bytes_min: u32,
    /// A random number, chosen per run, that salts the checksums so that text exposed by a target
    /// cannot be mistaken for a WAL frame.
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

/// A file operation that the WAL queues for the task that does its I/O.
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
