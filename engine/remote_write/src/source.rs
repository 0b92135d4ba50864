//! Defines how a queue asks a log for the record at a position.

use ringscrape_wal::scrape::Position;
use ringscrape_wal::tail::Entry;

/// Reads one endpoint's records from one shard's log, from memory if possible and otherwise from
/// disk.
///
/// All calls return at once; a call that has to read a file reads a bounded window.
pub trait LogSource {
    /// Reads the log at `from`. Reading the same position twice returns the same record.
    fn next(&mut self, from: Position) -> Next;
}

/// The result of reading the log at a position.
#[derive(Debug, Clone)]
pub enum Next {
    /// The first record at or after the position whose route includes the endpoint.
    Record(Entry),
    /// There is nothing for this endpoint before `next`, only other endpoints' records, quarantined
    /// frames, or segments deleted by a retention limit (which the log counts).
    Skip {
        /// The position to continue at, always after the one requested.
        next: Position,
    },
    /// The end of what has been appended.
    End,
    /// The data at this position cannot be read yet; try again later.
    Pending,
}
