//! Defines the entries of an inquiry: a target that a rule asks other nodes about, and the reason.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct WantedTarget {
    pub(crate) at_ms: i64,
    pub(crate) key: u64,
    pub(crate) reason: WantReason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum WantReason {
    /// The asking node first scraped the target at `at_ms`, and does not have its inputs' earlier
    /// values.
    Scraped,
    /// The target's previous owner has promised its snapshot for the intervals that end from
    /// `at_ms` on. Any other node's state is older.
    Promised,
    /// The asking node has kept the target's state since its scrape at `at_ms`, and no node has
    /// requested it. After a crash, another node may have resumed scraping without asking.
    Kept,
}

impl WantedTarget {
    pub(crate) fn is_promised(self) -> bool {
        self.reason == WantReason::Promised
    }
}
