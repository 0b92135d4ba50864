//! Decides when the log's next write, sync and housekeeping round (deleting segments, saving
//! cursors) are due.
//!
//! Each write wakes the thread several times. Writes are therefore rare while all endpoints keep
//! up: a record that the receivers have acknowledged need not survive a crash.

use super::SyncPolicy;
use ringscrape_wal::scrape::Position;
use std::time::{Duration, Instant};

/// How long appended records wait for the next write.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// The write interval while an endpoint lags or writing is suspended.
const WRITE_INTERVAL_LAGGING: Duration = Duration::from_millis(250);
/// The write interval with `SyncPolicy::Always`.
const WRITE_INTERVAL_SYNCED: Duration = Duration::from_millis(50);
/// With this many bytes pending, a write starts immediately.
const WRITE_BYTES: u64 = 1 << 20;
/// How often lag is checked. An endpoint lags if it has not yet acknowledged everything that was in
/// the log at the previous check.
const LAG: Duration = Duration::from_millis(500);
/// How often cursors are saved and segments deleted.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);

/// The facts about a log that decide when its next write, sync and housekeeping are due.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogState {
    pub(super) pending_bytes: u64,
    /// Writing has failed and is retried after a pause.
    pub(super) suspended: bool,
    /// Whether the segments and cursors of previous runs have been loaded into the log.
    pub(super) adopted: bool,
    /// Cursors have moved since they were saved.
    pub(super) cursors_moved: bool,
    /// There are bytes in files that were not synced.
    pub(super) unsynced: bool,
    pub(super) end: Position,
    /// The position before which every endpoint has acknowledged all of its records.
    pub(super) low_water: Option<Position>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DueWork {
    pub(super) write: bool,
    pub(super) sync: bool,
    pub(super) housekeep: bool,
    /// When more work will be due, if nothing changes.
    pub(super) next: Option<Instant>,
}

/// When the driver last wrote, synced and did its housekeeping.
#[derive(Debug)]
pub(super) struct Pace {
    policy: SyncPolicy,
    wrote_at: Instant,
    synced_at: Instant,
    kept_at: Instant,
    /// When housekeeping last found moved cursors to save.
    saved_at: Instant,
    /// The time of the last lag check, and the log's end at that time.
    mark: (Instant, Position),
    lagging: bool,
    /// Whether the running write is to be synced as soon as it ends. That keeps syncs in step with
    /// writes if both have the same interval.
    syncs_next_write: bool,
}

impl Pace {
    pub(super) fn new(policy: SyncPolicy, now: Instant) -> Self {
        Self {
            policy,
            wrote_at: now,
            synced_at: now,
            kept_at: now,
            saved_at: now,
            mark: (now, Position::default()),
            lagging: true,
            syncs_next_write: false,
        }
    }

    /// Returns which of writing, syncing and housekeeping are due at `now`, and records them as
    /// done.
    pub(super) fn due(&mut self, now: Instant, view: LogState) -> DueWork {
        if now >= self.mark.0 + LAG {
            self.lagging = view.low_water.is_none_or(|mark| mark < self.mark.1);
            self.mark = (now, view.end);
        }
        let write_at = self.write_at(now, view);
        // After a quiet second, save moved cursors at once. With few requests, the saved cursors
        // then tell exactly which records a killed process had sent.
        let since = if view.cursors_moved {
            self.saved_at
        } else {
            self.kept_at
        };
        let keep_at = since + HOUSEKEEPING_INTERVAL;
        let sync_at = match self.policy {
            SyncPolicy::Every(_) if self.syncs_next_write => view.unsynced.then_some(now),
            SyncPolicy::Every(interval) => view.unsynced.then(|| self.synced_at + interval),
            SyncPolicy::Always | SyncPolicy::Never => None,
        };
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        let due = DueWork {
            write: is_due(write_at),
            sync: is_due(sync_at),
            housekeep: view.adopted && keep_at <= now,
            // Do not wake up merely to delete expired segments.
            next: [write_at, sync_at, view.cursors_moved.then_some(keep_at)]
                .into_iter()
                .flatten()
                .filter(|at| *at > now)
                .min(),
        };
        if due.sync {
            self.synced_at = now;
            self.syncs_next_write = false;
        }
        // Housekeeping begins with a write. Counting it keeps the two in step.
        let keeps_writing = due.housekeep && view.pending_bytes > 0 && !view.suspended;
        if due.write || keeps_writing {
            self.wrote_at = now;
        }
        if keeps_writing && !view.unsynced && !self.lagging {
            self.syncs_next_write = self.policy == SyncPolicy::Every(HOUSEKEEPING_INTERVAL);
        }
        if due.housekeep {
            self.kept_at = now;
            if view.cursors_moved {
                self.saved_at = now;
            }
        }
        due
    }

    /// When the pending bytes must be written, or `None` if there are none.
    fn write_at(&self, now: Instant, view: LogState) -> Option<Instant> {
        let interval = match self.policy {
            SyncPolicy::Always => WRITE_INTERVAL_SYNCED,
            _ if self.lagging || view.suspended => WRITE_INTERVAL_LAGGING,
            _ => WRITE_INTERVAL,
        };
        match view.pending_bytes {
            _ if view.suspended => Some(self.wrote_at + interval),
            0 => None,
            WRITE_BYTES.. => Some(now),
            _ => Some(self.wrote_at + interval),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(offset: u32) -> Position {
        Position { segment: 1, offset }
    }

    fn view() -> LogState {
        LogState {
            pending_bytes: 100,
            suspended: false,
            adopted: true,
            cursors_moved: false,
            unsynced: false,
            end: position(1_000),
            low_water: Some(position(1_000)),
        }
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Times, in ms after the start, at which writes are due. Housekeeping writes too.
    fn writes(view_at: impl Fn(u64) -> LogState, until_ms: u64) -> Vec<u64> {
        let start = Instant::now();
        let mut pace = Pace::new(SyncPolicy::default(), start);
        (0..until_ms)
            .step_by(10)
            .filter(|at| {
                let due = pace.due(start + ms(*at), view_at(*at));
                due.write || due.housekeep && view_at(*at).pending_bytes > 0
            })
            .collect()
    }

    #[test]
    fn writes_are_rare_while_endpoints_follow_and_frequent_while_one_lags() {
        let follows = |at: u64| LogState {
            end: position(at as u32),
            low_water: Some(position(at.saturating_sub(300) as u32)),
            ..view()
        };
        assert_eq!(writes(follows, 5_000), [250, 1_000, 2_000, 3_000, 4_000]);
        let lags = |at: u64| LogState {
            end: position(at as u32),
            low_water: Some(position(0)),
            ..view()
        };
        // It takes a second to detect that the endpoint lags; only then do writes become frequent.
        assert_eq!(writes(lags, 2_000), [250, 1_000, 1_250, 1_500, 1_750]);
    }

    #[test]
    fn syncs_fall_into_step_with_writes_if_their_intervals_are_equal() {
        let syncs = |interval_ms| {
            let start = Instant::now();
            let mut pace = Pace::new(SyncPolicy::Every(ms(interval_ms)), start);
            pace.synced_at += ms(600);
            let mut unsynced = false;
            Vec::from_iter((0..5_000).step_by(10).filter(|at| {
                let due = pace.due(start + ms(*at), LogState { unsynced, ..view() });
                unsynced = (unsynced && !due.sync) || due.write || due.housekeep;
                due.sync
            }))
        };
        assert_eq!(syncs(1_000), [1_600, 2_010, 3_010, 4_010]);
        assert_eq!(syncs(2_000), [2_600, 4_600]);
    }

    #[test]
    fn much_is_written_at_once_and_nothing_never() {
        let much = |_| LogState {
            pending_bytes: WRITE_BYTES,
            ..view()
        };
        assert_eq!(writes(much, 30), [0, 10, 20]);
        let nothing = |_| LogState {
            pending_bytes: 0,
            ..view()
        };
        assert!(writes(nothing, 5_000).is_empty());
    }

    #[test]
    fn next_is_when_something_will_be_due() {
        let start = Instant::now();
        let mut pace = Pace::new(SyncPolicy::default(), start);
        let idle = LogState {
            pending_bytes: 0,
            ..view()
        };
        assert_eq!(pace.due(start, idle).next, None);
        let unsynced = LogState {
            unsynced: true,
            ..idle
        };
        assert_eq!(pace.due(start, unsynced).next, Some(start + ms(1_000)));
        let due = pace.due(start + ms(1_000), unsynced);
        assert!(due.sync && due.housekeep && !due.write);
        assert!(!pace.due(start + ms(1_010), unsynced).sync);
    }
}
