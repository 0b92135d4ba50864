//! Defines the range of slots in which a node scrapes a target, and how its series end.

use std::sync::Arc;

/// The slots of a target that a node scrapes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnSlots {
    /// The start of the range, in ms since the Unix epoch. If the current slot is in the range it
    /// is scraped at once; earlier slots in the range count as missed.
    pub from_ms: i64,
    /// Whether the previous owner crashed. Slots missed because of that are counted separately.
    pub after_crash: bool,
    /// The end of the range, if one is agreed.
    pub until: Option<Until>,
}

/// The end of a node's slots of a target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Until {
    /// Slots at or after this time, in ms since the Unix epoch, are not this node's.
    pub at_ms: i64,
    /// What becomes of the target's series.
    pub series: Ending,
}

/// What happens to a target's series when this node stops scraping it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ending {
    /// The series get staleness markers two slots later, unless the target has come back by then.
    Stale,
    /// A target with the same labels but another URL continues the series. No staleness markers are
    /// written, since they would fall between its samples.
    Replaced,
    /// The named node continues the series, and is sent the target's last scrape.
    HandOverTo(Arc<str>),
    /// The series continue under another assignment, whose node is not known. No staleness markers
    /// are written, and nothing is handed over.
    ContinuedElsewhere,
}
