//! Says where in the WAL a queue goes on reading, which may be within a record.

use crate::encode::positions;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::tail::Entry;

/// Where reading continues.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ReadPoint {
    rest: UnsentSamples,
    samples_taken: u32,
}

/// Some samples of a record that are in no request.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct UnsentSamples {
    pub(super) target: u64,
    pub(super) position: Position,
    pub(super) samples: u32,
}

impl ReadPoint {
    /// The start or end of a record.
    pub(super) fn at(position: Position) -> Self {
        let rest = UnsentSamples {
            position,
            ..UnsentSamples::default()
        };
        Self {
            rest,
            samples_taken: 0,
        }
    }

    /// A record of which this many samples are already in batches.
    pub(super) fn within(entry: &Entry, samples_taken: u32) -> Self {
        let rest = UnsentSamples {
            target: entry.scrape.target.key,
            position: entry.position,
            samples: positions(&entry.scrape).saturating_sub(samples_taken),
        };
        Self {
            rest,
            samples_taken,
        }
    }

    pub(super) fn position(self) -> Position {
        self.rest.position
    }

    /// How many samples of the record at `position` are already in batches.
    pub(super) fn samples_taken_of(self, position: Position) -> u32 {
        match position == self.position() {
            true => self.samples_taken,
            false => 0,
        }
    }

    /// What is left of the record, if it has been begun.
    pub(super) fn rest(self) -> Option<UnsentSamples> {
        (self.samples_taken > 0).then_some(self.rest)
    }
}
