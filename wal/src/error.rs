//! Defines the WAL's write failures, read errors and kinds of damage.

use std::path::{Path, PathBuf};

/// Why the task that writes the WAL's files stopped writing a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum WriteFailure {
    /// The disk is full or a quota is exceeded.
    NoSpace,
    /// An fsync failed, so anything written since the previous fsync may be lost.
    Sync,
    /// Any other I/O error on a file or directory.
    Io,
    /// The disk is too slow: more than `pending_bytes_max` bytes are waiting to be written.
    Slow,
}

/// A file of the WAL cannot be read or changed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {verb} {}: {source}", path.display())]
pub struct ReadError {
    /// The operation that failed: "open", "read", "list", ...
    pub verb: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The underlying error.
    #[source]
    pub source: std::io::Error,
}

impl ReadError {
    /// Creates an error that reads `cannot VERB PATH: SOURCE`.
    pub fn new(verb: &'static str, path: &Path, source: std::io::Error) -> Self {
        Self {
            verb,
            path: path.to_path_buf(),
            source,
        }
    }
}

/// A damaged byte range of a segment, which was skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// Sequence number of the segment.
    pub segment: u64,
    /// First byte skipped.
    pub from: u32,
    /// Byte after the last one skipped.
    pub to: u32,
    /// The kind of damage.
    pub kind: DamageKind,
}

impl Damage {
    pub(crate) fn new(segment: u64, range: std::ops::Range<u32>, kind: DamageKind) -> Self {
        Self {
            segment,
            from: range.start,
            to: range.end,
            kind,
        }
    }
}

/// Why a range of a segment cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DamageKind {
    /// The segment's header is damaged, so none of the segment can be read.
    SegmentHeader,
    /// A frame in the middle of the segment has a wrong length or checksum.
    Frame,
    /// The end of a file that was being written when the process or the machine stopped.
    TornTail,
    /// A valid frame whose content breaks the format's rules.
    Content,
    /// An intact record that refers to an unreadable frame: a definition (such as its labels) or
    /// the earlier record that its values are encoded against.
    Reference,
    /// A frame of a newer version than this program knows.
    Version,
    /// A range for which the disk kept returning errors.
    Unreadable,
}

impl DamageKind {
    /// Every kind of damage, in the order of the counters in `LogStats::damage`.
    pub const ALL: [Self; 7] = [
        Self::SegmentHeader,
        Self::Frame,
        Self::TornTail,
        Self::Content,
        Self::Reference,
        Self::Version,
        Self::Unreadable,
    ];

    /// The kind as a metric label.
    pub fn name(self) -> &'static str {
        match self {
            Self::SegmentHeader => "segment_header",
            Self::Frame => "frame",
            Self::TornTail => "torn_tail",
            Self::Content => "content",
            Self::Reference => "reference",
            Self::Version => "newer_version",
            Self::Unreadable => "unreadable",
        }
    }
}

#[doc(hidden)]
impl ReadError {
    /// Whether the error only means that a non-blocking storage has not fetched the requested bytes
    /// yet.
    pub fn would_block(&self) -> bool {
        self.source.kind() == std::io::ErrorKind::WouldBlock
    }
}
