//! Describes a record without its series and values, which take most of the time to read.

use crate::codec::archive::ArchivedRecordDisk;
use crate::definition::{Route, Target};
use crate::scrape::Position;
use crate::tail::Entry;
use std::ops::Range;
use std::sync::Arc;

/// What a sender needs to know of a record to decide when to read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outline {
    /// Where the record begins.
    pub position: Position,
    /// Where the record ends.
    pub end: Position,
    /// The scraped target.
    pub target: Arc<Target>,
    /// The endpoints that receive the scrape.
    pub route: Arc<Route>,
    /// The time of the scrape.
    pub timestamp_ms: i64,
    /// The number of values and staleness markers.
    pub samples: u32,
    /// Whether every value is a float that is to be sent with the time of the scrape.
    pub is_plain: bool,
    /// Whether it has exemplars.
    pub has_exemplars: bool,
}

impl Outline {
    /// The outline of a record that has been read.
    pub fn of(entry: &Entry) -> Self {
        let scrape = &entry.scrape;
        let sides = entry.scrape.sides.as_deref();
        Self {
            position: entry.position,
            end: entry.end,
            target: scrape.target.clone(),
            route: scrape.route.clone(),
            timestamp_ms: scrape.timestamp_ms,
            samples: scrape.layout.len + crate::codec::record::stale_count(scrape),
            is_plain: sides.is_none_or(|sides| {
                sides.timestamps.len() + sides.histograms.len() + sides.skipped.len() == 0
            }),
            has_exemplars: sides.is_some_and(|sides| !sides.exemplars.is_empty()),
        }
    }

    pub(crate) fn of_stored(
        record: &ArchivedRecordDisk,
        place: Range<Position>,
        target: Arc<Target>,
        route: Arc<Route>,
    ) -> Self {
        let summary = record.summary();
        let sides = record.sides.as_ref();
        Self {
            position: place.start,
            end: place.end,
            target,
            route,
            timestamp_ms: summary.timestamp_ms,
            samples: summary.samples,
            is_plain: sides.is_none_or(|sides| {
                sides.timestamps.len() + sides.histograms.len() + sides.skipped.len() == 0
            }),
            has_exemplars: sides.is_some_and(|sides| !sides.exemplars.is_empty()),
        }
    }
}
