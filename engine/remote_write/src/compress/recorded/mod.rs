//! Keeps the result of searching a target's series, because its next scrapes have the same labels.
//!
//! `steps` turns the matches into a `recording`, which writes the series with any samples.

mod recording;
mod steps;

pub(super) use recording::{Recording, Samples, Scratch, TIMESTAMPS_MS};
pub(super) use steps::Recorder;

use ahash::AHashMap;
use std::collections::hash_map::Entry as Slot;
use std::hash::{BuildHasher, Hasher};

/// No more is recorded once the recordings take this many bytes.
const BYTES_MAX: usize = 512 << 20;
/// Series are forgotten if they do not come again within this many sweeps.
const IDLE_SWEEPS_MAX: u8 = 32;

/// Keyed hashes that identify some consecutive series of a target.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordingKey {
    pub(super) series: u64,
    /// The hash of which of these series the scrape leaves out.
    pub(super) skipped: u64,
}

#[derive(Debug)]
struct Entry {
    /// `Key::skipped` of the latest scrape, and of the one that was recorded.
    latest_skipped: u64,
    recorded_skipped: Option<u64>,
    /// `None` also if the series could not be recorded.
    recording: Option<Recording>,
    scraped_ms: i64,
    idle_sweeps: u8,
    idle_sweeps_max: u8,
}

#[derive(Debug, Default)]
pub(super) struct Recordings {
    entries: AHashMap<u64, Entry>,
    bytes: usize,
}

impl Recordings {
    pub(super) fn hasher(&self) -> impl Hasher + use<> {
        self.entries.hasher().build_hasher()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes + size_of::<(u64, Entry)>() * self.entries.capacity()
    }

    /// The recording of these series. It is made when they come for the second time in a row, so
    /// that series which change in every scrape take no memory.
    pub(super) fn get(
        &mut self,
        key: RecordingKey,
        scraped_ms: i64,
        record: impl FnOnce() -> Option<Recording>,
    ) -> Option<&Recording> {
        let has_capacity = self.memory_bytes() < BYTES_MAX;
        let entry = match self.entries.entry(key.series) {
            Slot::Occupied(known) => known.into_mut(),
            Slot::Vacant(slot) => {
                if has_capacity {
                    slot.insert(Entry::new(key.skipped, scraped_ms));
                }
                return None;
            }
        };
        // The interval between two scrapes shows how many idle sweeps mean that the series are
        // gone.
        if scraped_ms > entry.scraped_ms {
            entry.idle_sweeps_max = (entry.idle_sweeps + 3).min(IDLE_SWEEPS_MAX);
            entry.scraped_ms = scraped_ms;
            entry.idle_sweeps = 0;
        }
        let is_repeated = std::mem::replace(&mut entry.latest_skipped, key.skipped) == key.skipped;
        if entry.recorded_skipped != Some(key.skipped) {
            if !is_repeated || !has_capacity {
                return None;
            }
            self.bytes -= entry.memory_bytes();
            entry.recorded_skipped = Some(key.skipped);
            entry.recording = record();
            self.bytes += entry.memory_bytes();
        }
        entry.recording.as_ref()
    }

    /// Drops the recordings of series that are no longer scraped.
    pub(super) fn sweep(&mut self) {
        self.entries.retain(|_, entry| {
            entry.idle_sweeps += 1;
            entry.idle_sweeps < entry.idle_sweeps_max
        });
        let capacity = 2 * self.entries.len();
        self.entries.shrink_to(capacity);
        self.bytes = self.entries.values().map(Entry::memory_bytes).sum();
    }
}

impl Entry {
    fn new(skipped: u64, scraped_ms: i64) -> Self {
        Self {
            latest_skipped: skipped,
            scraped_ms,
            recorded_skipped: None,
            recording: None,
            idle_sweeps: 0,
            idle_sweeps_max: IDLE_SWEEPS_MAX,
        }
    }

    fn memory_bytes(&self) -> usize {
        self.recording.as_ref().map_or(0, Recording::memory_bytes)
    }
}
