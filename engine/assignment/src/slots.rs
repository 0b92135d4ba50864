//! Defines the range of slots in which a node scrapes a target, and how its series end.

use std::sync::Arc;

/// The slots of a target that a node scrapes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnSlots {
    /// The first slot time, in ms since the Unix epoch. A slot that is current and not before it is
    /// scraped at once; those between it and the first scrape are missed.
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

/// What becomes of the series of a target that is not scraped here any more.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ending {
    /// They get staleness markers two slots later, unless the target comes back until then.
    Stale,
    /// A target with the same labels and another URL takes its place: its series go on there, and
    /// staleness markers would come between their samples.
    Replaced,
    /// The named node continues them, and is sent the target's last scrape.
    HandOverTo(Arc<str>),
    /// They continue under another assignment whose node is not named. No staleness markers are
    /// written, and nothing is handed over.
    ContinuedElsewhere,
}
