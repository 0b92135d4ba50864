//! Accounts for records that no file holds: their segment was deleted from outside, or the disk
//! never took them.

use super::ShardLog;
use crate::codec::record::stale_count;
use crate::error::WriteFailure;
use crate::format::FRAMES_START;
use crate::scrape::Position;
use crate::segments::{OnDisk, lost_range};
use crate::tail::Entry;

#[doc(hidden)]
impl ShardLog {
    /// Declares that the caller watches for segment files deleted by other programs, and will
    /// either restore each or report it to `segment_vanished`. Readers then wait for a missing
    /// file.
    pub fn set_watched(&mut self) {
        self.segments.is_watched = true;
    }

    /// Whether `set_watched` was called.
    pub fn is_watched(&self) -> bool {
        self.segments.is_watched
    }

    /// Forgets a segment whose file is gone. If some of its records are in memory, writing is
    /// suspended, so that `resume` writes them again.
    ///
    /// Returns the number of unsent samples that are lost. If that is only a part of the segment,
    /// the number is estimated from the part's size.
    pub fn segment_vanished(&mut self, segment: u64) -> u64 {
        let in_memory_from = self.tail.start();
        if segment >= in_memory_from.segment {
            if !self.suspended() {
                self.write_failed(WriteFailure::Io);
            }
            let from = self.rewrite_from.unwrap_or(in_memory_from);
            self.rewrite_from = Some(from.min(in_memory_from));
        }
        let Some(info) = self.segments.remove(segment) else {
            return 0;
        };
        self.stats.segments_missing += 1;
        let low_water = self.cursors.low_water(self.end()).unwrap_or_default();
        let Some((from, to)) = lost_range(&info, low_water, in_memory_from) else {
            return 0;
        };
        let lost_bytes = to.saturating_sub(from.max(FRAMES_START));
        let all_bytes = info.data_end.saturating_sub(FRAMES_START).max(1);
        let samples = info.samples.saturating_mul(u64::from(lost_bytes));
        samples.div_ceil(u64::from(all_bytes))
    }

    /// The number of unsent samples that would be lost if the process ended now.
    pub fn samples_only_in_memory(&self) -> u64 {
        self.unwritten_samples_from(self.cursors.low_water(self.end()).unwrap_or_default())
    }

    /// The records in memory from `from` on.
    pub fn tail_from(&self, from: Position) -> impl Iterator<Item = &Entry> {
        self.tail.iter_from(self.place_of(from))
    }

    /// The number of samples from `low_water` on that no file holds.
    pub fn unwritten_samples_from(&self, low_water: Position) -> u64 {
        let unsent = self.tail.iter_from(low_water);
        let unwritten = unsent.filter(|entry| self.segments.disk_status(entry.end) != OnDisk::Yes);
        unwritten
            .map(|entry| u64::from(entry.scrape.layout.len) + u64::from(stale_count(&entry.scrape)))
            .sum()
    }
}
