//! Defines the record that the WAL stores for one scrape, and its position in the WAL.

pub use crate::compat::Sides;
use crate::definition::{Layout, Route, Run, Target};
use std::sync::Arc;

/// Bits of the NaN that marks a series as stale. Source: Prometheus model/value/value.go.
pub const STALE_NAN_BITS: u64 = 0x7ff0_0000_0000_0002;

/// A position in one shard's WAL. Later records have higher positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Position {
    /// Sequence number of the segment, from 1.
    pub segment: u64,
    /// Byte offset of the record's frame in its segment.
    pub offset: u32,
}

impl Position {
    /// The position at `offset` in `segment`.
    #[inline]
    pub const fn new(segment: u64, offset: u32) -> Self {
        Self { segment, offset }
    }
}

/// One scrape of one target, as given to the WAL and as read back from it.
///
/// A successful scrape holds the exposed series and the automatic ones (`up`, ...). A failed scrape
/// holds only the automatic series, and staleness markers for the series that vanished.
#[derive(Debug, Clone)]
pub struct Scrape {
    /// The scraped target.
    pub target: Arc<Target>,
    /// The endpoints that receive this scrape.
    pub route: Arc<Route>,
    /// The timestamp of the staleness markers and of every sample without an explicit one, in
    /// milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The series that `values` belong to, in the same order.
    pub layout: Arc<Layout>,
    /// One sample value per series of `layout`.
    pub values: Vec<f64>,
    /// Series that end here: each gets a sample of `STALE_NAN_BITS` at `timestamp_ms`.
    pub stale: Box<[Run]>,
    /// Explicit timestamps, exemplars, histograms and other columns that most scrapes do not have.
    pub sides: Option<Box<OptionalColumns>>,
}

/// The optional columns of a scrape. Each is sorted by `index`, the position in `Scrape::values`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct OptionalColumns {
    /// Samples with a timestamp of their own.
    pub timestamps: Vec<SideTimestamp>,
    /// Start ("created") timestamps.
    pub start_timestamps: Vec<SideTimestamp>,
    /// Exemplars; several may have the same index.
    pub exemplars: Vec<Exemplar>,
    /// Native histograms, each encoded as the `Histogram` message of remote write 1.0 without its
    /// timestamp. A histogram's entry in `Scrape::values` is unused.
    pub histograms: Vec<SideBytes>,
    /// Ascending indexes of the values that must not be sent, for example because their explicit
    /// timestamp is not newer than the previous one.
    pub skipped: Vec<u32>,
}

/// A timestamp for one sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SideTimestamp {
    /// Position in `Scrape::values`.
    pub index: u32,
    /// Milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
}

/// An exemplar of one sample.
#[derive(Debug, Clone, PartialEq)]
pub struct Exemplar {
    /// Position in `Scrape::values`.
    pub index: u32,
    /// Milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The exemplar's value.
    pub value: f64,
    /// Label names and values, sorted by name.
    pub labels: Box<[(Box<str>, Box<str>)]>,
}

/// The encoded data of one sample, such as a native histogram. The WAL does not interpret it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SideBytes {
    /// Position in `Scrape::values`.
    pub index: u32,
    /// The encoded content.
    pub bytes: Box<[u8]>,
}
