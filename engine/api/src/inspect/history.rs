//! Keeps the last hour of a node's main stats in fixed space, and adds those of several nodes.

use ringscrape_shard::internal::requests::GraphStats;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// The time between two points. All nodes record at multiples of it, so that their points can be
/// summed.
pub(super) const STEP_MS: i64 = 15_000;
const POINTS_MAX: usize = 240;
/// A point records the lag of at most this many endpoints, those that are furthest behind.
const LAGS_MAX: usize = 8;

/// The stats at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Point {
    pub(super) at_ms: i64,
    samples_per_second: u64,
    series: u64,
    targets_down: u64,
    memory_bytes: u64,
    /// The names of endpoints, with their lags.
    lags_ms: Vec<(String, u64)>,
}

impl Point {
    fn add(&mut self, other: &Self) {
        for (own, other) in [
            (&mut self.samples_per_second, other.samples_per_second),
            (&mut self.series, other.series),
            (&mut self.targets_down, other.targets_down),
            (&mut self.memory_bytes, other.memory_bytes),
        ] {
            *own = own.saturating_add(other);
        }
        let mut lags = BTreeMap::new();
        for (name, lag_ms) in self.lags_ms.iter().chain(&other.lags_ms) {
            let most = lags.entry(name).or_insert(0);
            *most = (*lag_ms).max(*most);
        }
        let mut lags = Vec::from_iter(lags);
        lags.sort_by_key(|(_, lag_ms)| !lag_ms);
        let highest = lags.into_iter().take(LAGS_MAX);
        self.lags_ms = highest.map(|(name, ms)| (name.clone(), ms)).collect();
    }
}

/// This node's points, the oldest first.
#[derive(Debug, Default)]
pub(super) struct History(VecDeque<Point>);

impl History {
    pub(super) fn record(
        &mut self,
        at_ms: i64,
        shards: Vec<GraphStats>,
        samples_per_second: u64,
        memory_bytes: u64,
    ) {
        let mut point = Point {
            at_ms,
            samples_per_second,
            memory_bytes,
            ..Point::default()
        };
        for shard in shards {
            point.add(&Point {
                series: shard.series,
                targets_down: shard.targets_down,
                lags_ms: shard.lags_ms,
                ..Point::default()
            });
        }
        // After the clock was set back, points lie in the future.
        let kept = at_ms - (POINTS_MAX as i64 - 1) * STEP_MS..at_ms;
        self.0.retain(|old| kept.contains(&old.at_ms));
        self.0.push_back(point);
    }

    pub(super) fn points(&self) -> Vec<Point> {
        self.0.iter().cloned().collect()
    }
}

/// The sums of several nodes, with the highest lags. A time is left out if a node that was running
/// has no point for it, because the sum would look like a drop.
pub(super) fn sum<'a>(nodes: impl Iterator<Item = &'a [Point]> + Clone) -> Vec<Point> {
    let mut sums = BTreeMap::<i64, (usize, Point)>::new();
    for point in nodes.clone().flatten() {
        let (count, sum) = sums.entry(point.at_ms).or_default();
        *count += 1;
        sum.at_ms = point.at_ms;
        sum.add(point);
    }
    let firsts = Vec::from_iter(nodes.filter_map(<[Point]>::first));
    let running = |at_ms| firsts.iter().filter(|first| first.at_ms <= at_ms).count();
    let whole = sums.into_values();
    let whole = whole.filter(|(count, sum)| *count >= running(sum.at_ms));
    whole.map(|(_, sum)| sum).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(steps: impl IntoIterator<Item = i64>, lag_ms: u64) -> Vec<Point> {
        let mut history = History::default();
        let shard = GraphStats {
            series: 10,
            lags_ms: (0..100).map(|n| (format!("e{n}"), lag_ms + n)).collect(),
            ..GraphStats::default()
        };
        for step in steps {
            history.record(step * STEP_MS, vec![shard.clone(); 2], 1, 1);
        }
        history.points()
    }

    #[test]
    fn the_space_is_fixed_and_a_clock_that_is_set_back_leaves_no_future() {
        let points = history(0..1_000, 0);
        assert_eq!((points.len(), points[0].at_ms), (POINTS_MAX, 760 * STEP_MS));
        assert_eq!((points[0].series, points[0].lags_ms.len()), (20, LAGS_MAX));
        assert_eq!(history([1, 2, 3, 4, 3], 0).len(), 3);
    }

    #[test]
    fn a_missing_point_is_a_gap_and_not_a_drop() {
        let nodes = [history(1..=5, 0), history([2, 4], 500), Vec::new()];
        let sums = sum(nodes.iter().map(Vec::as_slice));
        let series = sums
            .iter()
            .map(|point| (point.at_ms / STEP_MS, point.series));
        assert_eq!(Vec::from_iter(series), [(1, 20), (2, 40), (4, 40)]);
        assert_eq!(sums[1].lags_ms[0], ("e99".to_owned(), 599));
    }
}
