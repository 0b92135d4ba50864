//! Decides when the WAL's next write, sync and housekeeping round (deleting segments, saving
//! cursors) are due.
//!
//! Each write or sync wakes the thread several times. So a write waits for the last scrapes before
//! its deadline, and syncs are rare while all endpoints keep up: a record that the receivers have
//! acknowledged need not survive a power cut.

use super::SyncPolicy;
use ringscrape_wal::scrape::Position;
use std::time::{Duration, Instant};

/// How long a record waits for its write. The shard may delay a wake-up by 50 ms to combine it with
/// a scrape, and the record must be in the file within 250 ms.
const WRITE_DELAY: Duration = Duration::from_millis(190);
/// Replaces `WRITE_DELAY` with `SyncPolicy::Always`.
const WRITE_DELAY_SYNCED: Duration = Duration::from_millis(50);
/// With this many bytes pending, a write starts immediately.
const WRITE_BYTES: u64 = 1 << 20;
/// How many sync intervals may pass while no written record is needed any more. Such records only
/// tell the next run which series each target had.
const ACKNOWLEDGED_SYNC_INTERVALS: u32 = 10;
/// How often cursors are saved and segments deleted.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);
/// How much earlier housekeeping is done if the thread is awake, and would otherwise sleep past its
/// due time.
const HOUSEKEEPING_LEAD_MAX: Duration = Duration::from_millis(250);

/// The facts about a WAL that decide when its next write, sync and housekeeping are due.
#[derive(Debug, Clone, Copy)]
pub(super) struct WalState {
    pub(super) pending_bytes: u64,
    /// Writing has failed and is retried after a pause.
    pub(super) suspended: bool,
    /// Whether the segments and cursors of previous runs have been loaded into the WAL.
    pub(super) adopted: bool,
    /// Cursors have moved since they were saved.
    pub(super) cursors_moved: bool,
    /// There are bytes in files that were not synced.
    pub(super) unsynced: bool,
    /// Some unsynced bytes are in a finished segment, which stays open until it is synced.
    pub(super) has_finished_segment: bool,
    pub(super) written_end: Position,
    /// The position before which neither an endpoint nor aggregation needs a record.
    pub(super) needed_from: Option<Position>,
    /// For how long no record will be appended.
    pub(super) idle: Duration,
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
pub(super) struct DiskSchedule {
    policy: SyncPolicy,
    /// Since when bytes have waited for a write, or a suspended WAL for the next attempt.
    pending_since: Option<Instant>,
    synced_at: Instant,
    housekept_at: Instant,
    /// When housekeeping last found moved cursors to save.
    cursors_saved_at: Option<Instant>,
    /// Since when there have been written records that are neither synced nor acknowledged, and the
    /// position at which they end.
    at_risk: Option<(Instant, Position)>,
}

impl DiskSchedule {
    pub(super) fn new(policy: SyncPolicy, now: Instant) -> Self {
        Self {
            policy,
            pending_since: None,
            synced_at: now,
            housekept_at: now,
            cursors_saved_at: None,
            at_risk: None,
        }
    }

    /// Returns which of writing, syncing and housekeeping are due at `now`, and records them as
    /// done.
    pub(super) fn due(&mut self, now: Instant, view: WalState) -> DueWork {
        let write_at = self.write_at(now, view);
        // After a quiet second, save moved cursors at once. With few requests, the saved cursors
        // then tell exactly which records a killed process had sent.
        let housekeep_at = match view.cursors_moved {
            true => self
                .cursors_saved_at
                .map_or(now, |at| at + HOUSEKEEPING_INTERVAL),
            false => self.housekept_at + HOUSEKEEPING_INTERVAL,
        };
        let sync_at = match self.policy {
            SyncPolicy::Every(interval) => self.sync_at(now, view, interval),
            SyncPolicy::Always | SyncPolicy::Never => None,
        };
        // If no record will be appended before the write is due, write now: waiting would only cost
        // another wake-up.
        let is_complete = |at| at <= now + view.idle && !view.suspended;
        let write = write_at.is_some_and(|at| at <= now || is_complete(at));
        let due = DueWork {
            write,
            sync: sync_at.is_some_and(|at| at <= now),
            housekeep: view.adopted && housekeep_at <= now + view.idle.min(HOUSEKEEPING_LEAD_MAX),
            // Do not wake up merely to delete expired segments.
            next: [
                write_at.filter(|_| !write),
                sync_at,
                view.cursors_moved.then_some(housekeep_at),
            ]
            .into_iter()
            .flatten()
            .filter(|at| *at > now)
            .min(),
        };
        if due.sync {
            self.synced_at = now;
            self.at_risk = None;
        }
        // Housekeeping begins with a write.
        if due.write || due.housekeep {
            self.pending_since = None;
        }
        if due.housekeep {
            self.housekept_at = now;
            if view.cursors_moved {
                self.cursors_saved_at = Some(now);
            }
        }
        due
    }

    /// When the written bytes must be synced, or `None` if there are none. Within `interval` of its
    /// write, each record is synced or no longer needed.
    fn sync_at(&mut self, now: Instant, view: WalState, interval: Duration) -> Option<Instant> {
        let is_safe = |end: Position| !view.unsynced || view.needed_from >= Some(end);
        // The timer for records that were written after those in `at_risk` starts only once the
        // earlier ones are safe. So each of the two groups gets half of the interval.
        let half_interval = interval / 2;
        let earlier = self.at_risk.take_if(|(_, end)| is_safe(*end));
        if !is_safe(view.written_end) {
            let since = earlier.map_or(now, |(since, _)| now.min(since + half_interval));
            self.at_risk.get_or_insert((since, view.written_end));
        }
        let earliest = self.synced_at + interval;
        let latest = self.synced_at + interval * ACKNOWLEDGED_SYNC_INTERVALS;
        view.unsynced.then(|| match self.at_risk {
            _ if view.has_finished_segment => earliest,
            Some((since, _)) => (since + half_interval).clamp(earliest, latest),
            None => latest,
        })
    }

    /// When the pending bytes must be written, or `None` if there are none.
    fn write_at(&mut self, now: Instant, view: WalState) -> Option<Instant> {
        if view.pending_bytes == 0 && !view.suspended {
            self.pending_since = None;
            return None;
        }
        let since = *self.pending_since.get_or_insert(now);
        Some(match self.policy {
            _ if view.pending_bytes >= WRITE_BYTES && !view.suspended => now,
            SyncPolicy::Always => since + WRITE_DELAY_SYNCED,
            _ => since + WRITE_DELAY,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn position(offset: u32) -> Position {
        Position { segment: 1, offset }
    }

    fn view() -> WalState {
        WalState {
            pending_bytes: 100,
            suspended: false,
            adopted: true,
            cursors_moved: false,
            unsynced: false,
            has_finished_segment: false,
            written_end: position(1_000),
            needed_from: Some(position(1_000)),
            idle: Duration::ZERO,
        }
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Times, in ms after the start, at which writes are due. Housekeeping writes too.
    fn writes(view_at: impl Fn(u64) -> WalState, until_ms: u64) -> Vec<u64> {
        let start = Instant::now();
        let mut pace = DiskSchedule::new(SyncPolicy::default(), start);
        (0..until_ms)
            .step_by(10)
            .filter(|at| {
                let due = pace.due(start + ms(*at), view_at(*at));
                due.write || due.housekeep && view_at(*at).pending_bytes > 0
            })
            .collect()
    }

    proptest! {
        /// The thread wakes up for scrapes and for `next`, and may or may not know of the next
        /// scrape.
        #[test]
        fn a_record_is_written_within_the_delay_and_with_no_needless_wake_up(
            pauses in prop::collection::vec(1..600_u64, 1..60),
            knows_next: bool,
        ) {
            let mut now = Instant::now();
            let mut pace = DiskSchedule::new(SyncPolicy::default(), now);
            let mut oldest = None;
            for pause in pauses.into_iter().map(ms) {
                let since = *oldest.get_or_insert(now);
                prop_assert!(now <= since + WRITE_DELAY);
                let idle = if knows_next { pause } else { Duration::ZERO };
                let due = pace.due(now, WalState { idle, ..view() });
                now += pause;
                if due.write || due.housekeep {
                    oldest = None;
                } else if let Some(at) = due.next.filter(|at| *at <= now) {
                    prop_assert!(!knows_next && at == since + WRITE_DELAY);
                    prop_assert!(pace.due(at, view()).write);
                    oldest = None;
                }
            }
        }
    }

    /// Times of the writes and syncs, in ms after the start, of a WAL whose positions are times.
    /// `acknowledged` gives the position that the endpoints have reached at a time.
    fn writes_and_syncs(interval_ms: u64, acknowledged: impl Fn(u32) -> u32) -> [Vec<u32>; 2] {
        let start = Instant::now();
        let mut pace = DiskSchedule::new(SyncPolicy::Every(ms(interval_ms)), start);
        let mut writes = Vec::new();
        let mut syncs = Vec::new();
        for at in (0..25_000).step_by(10) {
            let view = WalState {
                unsynced: writes.last().is_some() && writes.last() >= syncs.last(),
                written_end: position(writes.last().copied().unwrap_or(0)),
                needed_from: Some(position(acknowledged(at))),
                ..view()
            };
            let due = pace.due(start + ms(at.into()), view);
            writes.extend((due.write || due.housekeep).then_some(at));
            syncs.extend(due.sync.then_some(at));
        }
        [writes, syncs]
    }

    #[test]
    fn syncs_are_rare_while_endpoints_follow_and_regular_once_one_stops() {
        let [_, syncs] = writes_and_syncs(1_000, |at| at.saturating_sub(300));
        assert_eq!(syncs, [10_000, 20_000]);
        let [_, syncs] = writes_and_syncs(1_000, |at| at.saturating_sub(300).min(21_100));
        assert_eq!(syncs, [10_000, 20_000, 21_800, 22_800, 23_800, 24_800]);
    }

    proptest! {
        #[test]
        fn a_write_is_synced_or_acknowledged_within_the_interval(
            interval_ms in prop::sample::select(vec![20_u32, 100, 1_000, 3_000]),
            lags in prop::collection::vec(0..2_500_u32, 1..20),
        ) {
            // Each lag lasts for 700 ms, and acknowledgements are not taken back.
            let lagged = |at: u32| at.saturating_sub(lags[at as usize / 700 % lags.len()]);
            let ends_before = |at: u32| (699..at).step_by(700);
            let acknowledged = |at: u32| ends_before(at).map(lagged).fold(lagged(at), u32::max);
            let [writes, syncs] = writes_and_syncs(interval_ms.into(), acknowledged);
            for write in writes.into_iter().filter(|at| *at < 20_000) {
                // The write shows in the next step.
                let by = write + 10 + interval_ms;
                let is_synced = syncs.iter().any(|sync| (write + 1..=by).contains(sync));
                prop_assert!(is_synced || acknowledged(by) >= write, "{write}");
            }
            prop_assert!(syncs.windows(2).all(|pair| pair[1] - pair[0] >= interval_ms));
        }
    }

    #[test]
    fn a_finished_segment_is_synced_although_it_is_acknowledged() {
        let start = Instant::now();
        let finished = WalState {
            unsynced: true,
            has_finished_segment: true,
            ..view()
        };
        let mut pace = DiskSchedule::new(SyncPolicy::default(), start);
        assert!(pace.due(start + ms(1_000), finished).sync);
    }

    #[test]
    fn a_write_joins_the_last_scrapes_before_its_time() {
        let between_scrapes = |at: u64| WalState {
            idle: ms(if at.is_multiple_of(80) { 80 } else { 0 }),
            ..view()
        };
        assert_eq!(writes(between_scrapes, 700), [160, 320, 480, 640]);
    }

    #[test]
    fn much_is_written_at_once_and_nothing_never() {
        let much = |_| WalState {
            pending_bytes: WRITE_BYTES,
            ..view()
        };
        assert_eq!(writes(much, 30), [0, 10, 20]);
        let nothing = |_| WalState {
            pending_bytes: 0,
            ..view()
        };
        assert!(writes(nothing, 5_000).is_empty());
    }

    #[test]
    fn next_is_when_something_will_be_due() {
        let start = Instant::now();
        let mut pace = DiskSchedule::new(SyncPolicy::default(), start);
        let idle = WalState {
            pending_bytes: 0,
            ..view()
        };
        assert_eq!(pace.due(start, idle).next, None);
        let unsynced = WalState {
            unsynced: true,
            needed_from: Some(position(0)),
            ..idle
        };
        assert_eq!(pace.due(start, unsynced).next, Some(start + ms(1_000)));
        let due = pace.due(start + ms(1_000), unsynced);
        assert!(due.sync && due.housekeep && !due.write);
        assert!(!pace.due(start + ms(1_010), unsynced).sync);
    }
}
