//! Sums records by time and by target, and computes each endpoint's backlog.

use super::walk::RecordHead;
use crate::cursor::{Cursor, CursorSet};
use crate::scrape::Position;
use std::collections::BTreeMap;

/// The time resolution of the sample counts (milliseconds).
const SLOT_MS: i64 = 60_000;

/// The totals of a set of records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sum {
    /// The number of records.
    pub records: u64,
    /// The number of values and staleness markers in the records.
    pub samples: u64,
    /// The size of the records' frames, excluding the segments' indexes and the definitions (such
    /// as labels) that the records refer to.
    pub bytes: u64,
    /// Earliest time of a record, milliseconds since the Unix epoch; `i64::MAX` without records.
    pub oldest_ms: i64,
    /// Latest time of a record; `i64::MIN` without records.
    pub newest_ms: i64,
}

impl Default for Sum {
    fn default() -> Self {
        Self {
            records: 0,
            samples: 0,
            bytes: 0,
            oldest_ms: i64::MAX,
            newest_ms: i64::MIN,
        }
    }
}

impl Sum {
    /// Adds one record.
    pub fn record(&mut self, head: &RecordHead) {
        self.add(&Self {
            records: 1,
            samples: u64::from(head.samples),
            bytes: u64::from(head.bytes),
            oldest_ms: head.timestamp_ms,
            newest_ms: head.timestamp_ms,
        });
    }

    /// Adds another sum.
    pub fn add(&mut self, other: &Self) {
        self.records += other.records;
        self.samples += other.samples;
        self.bytes += other.bytes;
        self.oldest_ms = self.oldest_ms.min(other.oldest_ms);
        self.newest_ms = self.newest_ms.max(other.newest_ms);
    }
}

/// The totals of one target.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TargetSum {
    /// The target's `job` label, or empty.
    pub job: String,
    /// The target's `instance` label, or empty.
    pub instance: String,
    /// The totals of the target's records.
    pub sum: Sum,
    /// The number of series in the target's newest record.
    pub series: u32,
}

/// The backlog of one endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EndpointSum {
    /// The records that the endpoint has not acknowledged, across all directories.
    pub unsent: Sum,
    /// The unacknowledged records that were already in a request when the endpoint's position was
    /// saved. They are sent again after a crash.
    pub sent_unacknowledged: Sum,
    /// The endpoint's cursors, by directory name.
    pub cursors: BTreeMap<String, Cursor>,
}

/// Record totals over one or more WAL directories.
#[derive(Debug, Clone, Default)]
pub struct Survey {
    /// The totals of all records.
    pub all: Sum,
    /// The totals of each target, keyed by its stable hash (`Target::key`).
    pub targets: BTreeMap<u64, TargetSum>,
    /// The backlog of each endpoint that has a cursor or records, keyed by the endpoint's identity.
    pub endpoints: BTreeMap<Box<str>, EndpointSum>,
    /// Sample counts, keyed by the start of each minute (milliseconds since the Unix epoch).
    minutes: BTreeMap<i64, u64>,
    dir: String,
    /// The endpoint that continues each former identity in this directory, and how far that
    /// identity is acknowledged.
    successors: BTreeMap<Box<str>, (Box<str>, Position)>,
}

impl Survey {
    /// Switches to another directory, whose cursors apply to the records added next.
    pub fn begin_dir(&mut self, name: &str, cursors: &CursorSet) {
        name.clone_into(&mut self.dir);
        self.successors.clear();
        for cursor in cursors.iter() {
            for (former, until) in cursors.acknowledged(&cursor.endpoint) {
                if former == cursor.endpoint || cursors.get(&former).is_none() {
                    self.successors
                        .insert(former, (cursor.endpoint.clone(), until));
                }
            }
            let endpoint = self.endpoints.entry(cursor.endpoint.clone()).or_default();
            endpoint.cursors.insert(self.dir.clone(), cursor.clone());
        }
    }

    /// Adds one record.
    pub fn record(&mut self, head: &RecordHead) {
        if head.route.is_aggregation_notes() {
            return;
        }
        self.all.record(head);
        let minute = head
            .timestamp_ms
            .div_euclid(SLOT_MS)
            .saturating_mul(SLOT_MS);
        *self.minutes.entry(minute).or_default() += u64::from(head.samples);
        let target = self.targets.entry(head.target.key).or_default();
        if head.timestamp_ms >= target.sum.newest_ms {
            let label = |name: &str| {
                let found = head.target.labels.iter().find(|(have, _)| **have == *name);
                found.map_or_else(String::new, |(_, value)| value.to_string())
            };
            target.job = label("job");
            target.instance = label("instance");
            target.series = head.values;
        }
        target.sum.record(head);
        let mut counted = Vec::new();
        for identity in head.route.identities() {
            let identity = match self.successors.get(identity) {
                Some((_, until)) if head.position < *until => continue,
                Some((heir, _)) => heir,
                None => identity,
            };
            if counted.contains(&identity) {
                continue;
            }
            counted.push(identity);
            if !self.endpoints.contains_key(identity) {
                self.endpoints
                    .insert(identity.clone(), EndpointSum::default());
            }
            let Some(endpoint) = self.endpoints.get_mut(identity) else {
                continue;
            };
            let cursor = endpoint.cursors.get(&self.dir);
            let cursor_at =
                |mark: fn(&Cursor) -> Position| cursor.map_or(Position::default(), mark);
            if head.position >= cursor_at(|cursor| cursor.low_water) {
                endpoint.unsent.record(head);
                if head.position < cursor_at(|cursor| cursor.highest_sent) {
                    endpoint.sent_unacknowledged.record(head);
                }
            }
        }
    }

    /// Groups the samples into at most `slots_max` equal periods. Returns the period in
    /// milliseconds, and the start and sample count of each period that is not empty.
    pub fn by_time(&self, slots_max: usize) -> (i64, Vec<(i64, u64)>) {
        let lengths = [1, 5, 15, 60, 6 * 60, 24 * 60].map(|minutes| minutes * SLOT_MS);
        let (first, last) = match (self.minutes.keys().next(), self.minutes.keys().next_back()) {
            (Some(first), Some(last)) => (*first, *last),
            _ => return (SLOT_MS, Vec::new()),
        };
        let fits = |length: i64| {
            last.div_euclid(length) - first.div_euclid(length) < slots_max.max(1) as i64
        };
        let mut length = lengths.into_iter().find(|length| fits(*length));
        // Use periods of whole days, and double their length until at most `slots_max` periods
        // cover the samples.
        let mut days = 24 * 60 * SLOT_MS;
        while length.is_none() {
            days = days.saturating_mul(2);
            length = fits(days).then_some(days);
        }
        let length = length.unwrap_or(days);
        let mut slots: Vec<(i64, u64)> = Vec::new();
        for (minute, samples) in &self.minutes {
            let begin = minute.div_euclid(length).saturating_mul(length);
            match slots.last_mut() {
                Some((last, sum)) if *last == begin => *sum += samples,
                _ => slots.push((begin, *samples)),
            }
        }
        (length, slots)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::{Route, Target};

    fn head(offset: u32, timestamp_ms: i64, endpoints: &[&str]) -> RecordHead {
        let at = |offset| Position { segment: 2, offset };
        RecordHead {
            position: at(offset),
            end: at(offset + 100),
            timestamp_ms,
            values: 9,
            samples: 10,
            bytes: 100,
            target: Target::new(7, [("job".into(), "node".into())].into()),
            route: Route::new(endpoints.iter().copied()),
        }
    }

    #[test]
    fn each_endpoint_lacks_what_is_behind_its_cursor_and_for_it() {
        let at = |offset| Position { segment: 2, offset };
        let mut cursors = CursorSet::default();
        cursors.add("a", at(200));
        cursors.advance("a", at(200), at(300));
        let mut survey = Survey::default();
        survey.begin_dir("shard-000", &cursors);
        for (offset, endpoints) in [
            (100, &["a", "b"][..]),
            (200, &["a", "b"]),
            (300, &["b"]),
            (400, &["a", "b"]),
            (500, &[Route::NOTES]),
        ] {
            survey.record(&head(offset, i64::from(offset), endpoints));
        }
        assert_eq!(survey.endpoints.len(), 2);
        let a = &survey.endpoints["a"];
        assert_eq!((a.unsent.records, a.unsent.samples), (2, 20));
        assert_eq!((a.unsent.oldest_ms, a.unsent.newest_ms), (200, 400));
        assert_eq!(a.sent_unacknowledged.records, 1);
        // Endpoint `b` has no cursor, so all of its records count as unsent.
        assert_eq!(survey.endpoints["b"].unsent.records, 4);
        assert_eq!(survey.targets[&7].sum.bytes, 400);
        assert_eq!(survey.targets[&7].job, "node");
        assert_eq!(survey.targets[&7].series, 9);
    }

    #[test]
    fn slots_of_time_are_few_and_lose_nothing() {
        for span_ms in [
            0,
            SLOT_MS * 23,
            SLOT_MS * 24,
            SLOT_MS * 60 * 24 * 400,
            i64::MAX / 2,
        ] {
            let mut survey = Survey::default();
            for step in 0..100 {
                survey.record(&head(100, span_ms / 100 * step - 5, &[]));
            }
            let (length, slots) = survey.by_time(24);
            assert!(slots.len() <= 24, "{span_ms}: {} slots", slots.len());
            assert_eq!(slots.iter().map(|slot| slot.1).sum::<u64>(), 1000);
            assert!(slots.iter().all(|slot| slot.0 % length == 0));
        }
        assert_eq!(Survey::default().by_time(24).1, []);
    }
}
