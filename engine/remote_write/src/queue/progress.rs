//! Estimates an endpoint's backlog from the WAL's segments and its cursor, and how fast it shrinks.
//!
//! These are estimates: a segment knows its number of samples, but not their positions or
//! endpoints.

use ringscrape_wal::scrape::Position;
use ringscrape_wal::segments::SegmentInfo;
use std::collections::VecDeque;

/// How long backlog readings are kept for the rate estimate, in milliseconds.
const WINDOW_MS: u64 = 30_000;
/// The interval between backlog readings, in milliseconds.
const STEP_MS: u64 = 1_000;

/// An endpoint whose lag is below this many milliseconds counts as caught up.
const CAUGHT_UP_LAG_MS: u64 = 10_000;

/// The part of a WAL that an endpoint has not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Left {
    /// Bytes in the WAL, including label definitions and other endpoints' records.
    pub bytes: u64,
    /// Samples, including those in other endpoints' records.
    pub samples: u64,
}

impl Left {
    /// The sum of two backlogs.
    pub fn and(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            samples: self.samples + other.samples,
        }
    }
}

/// Estimates the bytes and samples in the WAL at or after `low_water`, the position before which
/// everything is acknowledged.
pub fn left<'a>(segments: impl Iterator<Item = &'a SegmentInfo>, low_water: Position) -> Left {
    let mut left = Left::default();
    for info in segments {
        let end = u64::from(info.data_end);
        let begin = match info.segment.cmp(&low_water.segment) {
            std::cmp::Ordering::Less => end,
            std::cmp::Ordering::Equal => u64::from(low_water.offset).min(end),
            std::cmp::Ordering::Greater => 0,
        };
        // A segment that was rewritten without the records already sent keeps its original
        // positions, so they can exceed its size on disk.
        let stored = u64::from(info.bytes).min(end);
        left.bytes += (end - begin) * stored / end.max(1);
        let samples = u128::from(info.samples) * u128::from(end - begin) / u128::from(end.max(1));
        left.samples += samples as u64;
    }
    left
}

/// Recent readings of a backlog.
#[derive(Debug, Default)]
pub struct Progress {
    /// Pairs of (time, samples left), oldest first and at least a second apart.
    readings: VecDeque<(u64, u64)>,
}

impl Progress {
    /// Whether it is time to record the size of the backlog again.
    pub fn is_due(&self, now_ms: u64) -> bool {
        let last = self.readings.back();
        last.is_none_or(|(last_ms, _)| now_ms >= last_ms + STEP_MS)
    }

    /// Records the current backlog and discards readings that have left the window.
    pub fn read(&mut self, now_ms: u64, samples_left: u64) {
        while self.readings.len() > 1 && self.readings[1].0 + WINDOW_MS <= now_ms {
            self.readings.pop_front();
        }
        self.readings.push_back((now_ms, samples_left));
    }

    /// How fast the backlog shrank over the last 30 s, in samples per second; 0 if not yet known.
    pub fn samples_fewer_per_s(&self) -> f64 {
        let (Some((from_ms, from)), Some((to_ms, to))) =
            (self.readings.front(), self.readings.back())
        else {
            return 0.0;
        };
        match to_ms - from_ms {
            0 => 0.0,
            time_ms => (*from as f64 - *to as f64) * 1e3 / time_ms as f64,
        }
    }
}

/// Seconds until the backlog is gone, or `None` if it does not shrink. Returns 0 if the lag is
/// small.
pub fn seconds_left(lag_ms: u64, samples_left: u64, drain_samples_per_s: f64) -> Option<f64> {
    match samples_left {
        0 => Some(0.0),
        _ if lag_ms < CAUGHT_UP_LAG_MS => Some(0.0),
        _ if drain_samples_per_s > 0.0 => Some(samples_left as f64 / drain_samples_per_s),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn segment(segment: u64, data_end: u32, samples: u64) -> SegmentInfo {
        SegmentInfo {
            segment,
            bytes: data_end + 100,
            data_end,
            written: data_end,
            open: false,
            settled: true,
            records: 1,
            samples,
            timestamp_ms_max: 0,
            created_ms: 0,
        }
    }

    fn at(segment: u64, offset: u32) -> Position {
        Position { segment, offset }
    }

    #[test]
    fn what_is_left_begins_at_the_cursor() {
        let segments = [segment(3, 1_000, 50), segment(4, 2_000, 80)];
        let left = |low_water| {
            let left = left(segments.iter(), low_water);
            (left.bytes, left.samples)
        };
        assert_eq!(left(at(1, 7)), (3_000, 130));
        assert_eq!(left(at(3, 500)), (2_500, 105));
        assert_eq!(left(at(3, 5_000)), (2_000, 80));
        assert_eq!(left(at(4, 1_500)), (500, 20));
        assert_eq!(left(at(5, 0)), (0, 0));
    }

    #[test]
    fn the_end_is_told_from_the_last_half_minute() {
        let mut progress = Progress::default();
        assert_eq!(progress.samples_fewer_per_s(), 0.0);
        // The backlog grows for a minute, then shrinks.
        for second in 0..60 {
            progress.read(second * 1_000, second * 100);
        }
        assert_eq!(
            seconds_left(60_000, 5_900, progress.samples_fewer_per_s()),
            None
        );
        for second in 60..100 {
            assert!(!progress.is_due(second * 1_000 - 1));
            assert!(progress.is_due(second * 1_000));
            progress.read(second * 1_000, 10_000 - (second - 60) * 50);
        }
        let fewer = progress.samples_fewer_per_s();
        assert_eq!(fewer, 50.0);
        assert_eq!(seconds_left(60_000, 8_050, fewer), Some(161.0));
        assert_eq!(seconds_left(60_000, 0, -1.0), Some(0.0));
        assert_eq!(seconds_left(9_000, 8_050, -1.0), Some(0.0));
    }

    proptest! {
        #[test]
        fn readings_do_not_pile_up(steps in prop::collection::vec(1_000_u64..9_000, 1..300)) {
            let mut progress = Progress::default();
            let mut now_ms = 0;
            for step in steps {
                now_ms += step;
                progress.read(now_ms, (1 << 40) - now_ms);
                prop_assert!(progress.readings.len() <= 32);
                let fewer_per_s = progress.samples_fewer_per_s();
                prop_assert!(progress.readings.len() < 2 || fewer_per_s == 1_000.0);
            }
        }
    }
}
