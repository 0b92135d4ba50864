//! Estimates when each endpoint will catch up, by measuring a running process's backlog twice.
//!
//! The estimate is rough: it uses the sizes of whole segments, which also hold records for other
//! endpoints.

use super::directory::Directory;
use ringscrape_wal::error::ReadError;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::storage::FsStorage;
use ringscrape_wal::tools::{cursors, segment_sizes};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The minimum time between the two measurements of the backlog. It spans several updates of the
/// endpoints' positions in the WAL, which the running process saves once a second.
const MEASURING_TIME: Duration = Duration::from_secs(4);

/// A measurement of the backlog: how many bytes of the WAL each endpoint had not acknowledged.
#[derive(Debug)]
pub(super) struct Backlog {
    measured_at: Instant,
    unacknowledged_bytes: BTreeMap<Box<str>, u64>,
}

impl Backlog {
    pub(super) fn new(directory: &Directory) -> Result<Self, ReadError> {
        let mut left = BTreeMap::new();
        for (_, dir) in &directory.shards {
            let saved = cursors(&FsStorage, dir)?.cursors;
            let files = segment_sizes(&FsStorage, dir)?;
            for cursor in saved.iter().filter(|cursor| cursor.removed_at_ms.is_none()) {
                let bytes = bytes_after(&files, cursor.low_water);
                *left.entry(cursor.endpoint.clone()).or_default() += bytes;
            }
        }
        Ok(Self {
            measured_at: Instant::now(),
            unacknowledged_bytes: left,
        })
    }

    /// Waits, measures the backlog a second time and returns the seconds until each endpoint
    /// catches up. Endpoints whose backlog does not shrink are left out.
    pub(super) fn seconds_left(
        &self,
        directory: &Directory,
    ) -> Result<BTreeMap<Box<str>, f64>, ReadError> {
        std::thread::sleep(MEASURING_TIME.saturating_sub(self.measured_at.elapsed()));
        let now = Self::new(directory)?;
        let elapsed_s = now
            .measured_at
            .duration_since(self.measured_at)
            .as_secs_f64();
        let seconds = now
            .unacknowledged_bytes
            .into_iter()
            .filter_map(|(endpoint, left)| {
                let before = *self.unacknowledged_bytes.get(&endpoint)?;
                seconds_left(before, left, elapsed_s).map(|seconds| (endpoint, seconds))
            });
        Ok(seconds.collect())
    }
}

fn seconds_left(before: u64, now: u64, elapsed_s: f64) -> Option<f64> {
    let fewer = before.checked_sub(now).filter(|fewer| *fewer > 0)?;
    Some(now as f64 / fewer as f64 * elapsed_s)
}

/// The number of bytes in the segment files from position `from` onwards.
fn bytes_after(files: &[(u64, u64)], from: Position) -> u64 {
    let after = files.iter().map(|(segment, bytes)| match segment {
        segment if *segment < from.segment => 0,
        segment if *segment == from.segment => bytes.saturating_sub(from.offset.into()),
        _ => *bytes,
    });
    after.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_the_speed() {
        assert_eq!(seconds_left(1_000, 900, 2.0), Some(18.0));
        assert_eq!(seconds_left(1_000, 0, 2.0), Some(0.0));
        assert_eq!(seconds_left(1_000, 1_000, 2.0), None);
        assert_eq!(seconds_left(1_000, 1_200, 2.0), None);
    }

    #[test]
    fn what_is_left_begins_at_the_cursor() {
        let files = [(3, 100), (4, 200), (6, 50)];
        let after = |segment, offset| bytes_after(&files, Position { segment, offset });
        assert_eq!(after(0, 0), 350);
        assert_eq!(after(4, 150), 100);
        assert_eq!(after(4, 500), 50);
        assert_eq!(after(7, 0), 0);
    }
}
