//! Defines how a queue asks a WAL for the record at a position.

use ringscrape_wal::outline::Outline;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::tail::Entry;

/// Reads one endpoint's records from one shard's WAL, from memory if possible and otherwise from
/// disk.
///
/// No call waits for new records, and a call that has to read a file reads only a bounded number of
/// bytes.
pub trait LogSource {
    /// Reads the WAL at `from`. Reading the same position twice returns the same record.
    fn next(&mut self, from: Position) -> Next;

    /// Like `next`, for a queue that reads at several places: each `reader` has its own open file.
    #[doc(hidden)]
    fn next_by(&mut self, _reader: usize, from: Position) -> Next {
        self.next(from)
    }

    /// The summary, without series and values, of the record that `next` would return, or `next_by`
    /// if there is a `reader`. `None` if the caller has to read the full record instead.
    #[doc(hidden)]
    fn outline(&mut self, _reader: Option<usize>, _from: Position) -> Option<Outline> {
        None
    }

    /// The record of an outline, `Skip` if it is damaged, `Pending` if it is being fetched, or
    /// `None` if `next` is to be called instead. `is_grouped` says that several records of its
    /// target are read in a row.
    #[doc(hidden)]
    fn read_outlined(&mut self, _outline: &Outline, _is_grouped: bool) -> Option<Next> {
        None
    }

    /// Whether the last `Pending` only waits for a read from the disk, which has begun.
    #[doc(hidden)]
    fn awaits_disk(&self) -> bool {
        false
    }

    /// Frees what `read_outlined` keeps.
    #[doc(hidden)]
    fn close_outlined(&mut self) {}

    /// Frees what `next_by` keeps.
    #[doc(hidden)]
    fn close_others(&mut self) {}

    /// Where the record at `position` is now, if it was written again after a disk failure.
    #[doc(hidden)]
    fn place_of(&self, position: Position) -> Position {
        position
    }
}

/// The result of reading the WAL at a position.
#[derive(Debug, Clone)]
pub enum Next {
    /// The first record at or after the position that was written for this endpoint.
    Record(Entry),
    /// There is no record for this endpoint before `next`. The WAL there has only other endpoints'
    /// records, damaged records, or segments deleted by a retention limit (whose lost samples the
    /// WAL itself counts).
    Skip {
        /// The position to continue at, always after the one requested.
        next: Position,
    },
    /// The position is at the end of the WAL: no more records have been appended.
    End,
    /// The data at this position cannot be read yet; try again later.
    Pending,
}
