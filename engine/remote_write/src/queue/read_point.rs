//! Says where in the log a queue goes on reading, which may be within a record.

use ringscrape_wal::scrape::Position;

/// Where reading continues.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ReadPoint {
    position: Position,
    samples_taken: u32,
}

impl ReadPoint {
    /// The start or end of a record.
    pub(super) fn at(position: Position) -> Self {
        Self::within(position, 0)
    }

    /// A record of which this many samples are already in batches.
    pub(super) fn within(position: Position, samples_taken: u32) -> Self {
        Self {
            position,
            samples_taken,
        }
    }

    pub(super) fn position(self) -> Position {
        self.position
    }

    /// How many samples of the record at `position` are already in batches.
    pub(super) fn samples_taken_of(self, position: Position) -> u32 {
        match position == self.position {
            true => self.samples_taken,
            false => 0,
        }
    }
}
