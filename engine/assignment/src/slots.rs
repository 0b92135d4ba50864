//! Defines the range of a target's scheduled scrapes (slots) that a node performs, and how the
//! target's series end.

use std::sync::Arc;

/// The scheduled scrapes (slots) of a target that a node performs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnSlots {
    /// The start of the range, in ms since the Unix epoch. If the most recently due scrape is in
    /// the range, it is performed at once; earlier scrapes in the range count as missed.
    pub from_ms: i64,
    /// Whether the previous owner crashed. Scrapes missed because of a crash are counted
    /// separately.
    pub after_crash: bool,
    /// The end of the range, if one is agreed.
    pub until: Option<Until>,
}

/// When a node stops scraping a target, and what happens to the series then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Until {
    /// Scrapes scheduled at or after this time, in ms since the Unix epoch, are not this node's.
    pub at_ms: i64,
    /// What becomes of the target's series.
    pub series: Ending,
}

impl Until {
    /// Whether it is too late to perform this node's last scheduled scrape, due at `slot_ms`. The
    /// next owner could send its first sample before the handover arrives, and the receiver would
    /// then refuse this node's sample as out of order.
    #[doc(hidden)]
    pub fn is_too_late(&self, slot_ms: i64, interval_ms: i64, now_ms: i64) -> bool {
        self.series != Ending::Stale && self.at_ms <= now_ms && now_ms - slot_ms > interval_ms / 2
    }
}

/// What happens to a target's series when this node stops scraping it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ending {
    /// The series get staleness markers two scrape intervals later, unless the target has come back
    /// by then.
    Stale,
    /// A target with the same labels but another URL continues the series. No staleness markers are
    /// written, since they would fall between its samples.
    Replaced,
    /// The named node continues the series, and this node sends it the state of the target's last
    /// scrape.
    HandOverTo(Arc<str>),
    /// The series continue to be scraped, but it is not known by which node. No staleness markers
    /// are written, and nothing is handed over.
    ContinuedElsewhere,
}
