//! Encodes times in the ids of fences, and computes how much of a WAL another node's fence waits
//! for.
//!
//! A fence waits for the records up to its mark, and for the records behind those fences of the
//! awaited WAL that are older than itself. The times decrease along every chain of waits, so no
//! chain can form a cycle, even if clocks disagree.

use crate::protocol::FenceMark;
use ringscrape_cluster::Now;
use ringscrape_remote_write::internal::Waiter;
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, VecDeque};

/// How many marks of handovers are remembered. A new owner asks as soon as it has the handover.
const HANDOVER_MARKS_MAX: usize = 4_096;
/// A mark no longer counts as awaited if no node has asked about it for this long. A waiting node
/// asks far more often.
const AWAITED_EXPIRY_MS: u64 = 30_000;
/// A node normally requests the mark for a new fence within this time.
const MARK_REQUEST_DELAY_MS_MAX: u64 = 5_000;
/// The id of a fence has this tag in its high bits, and its time in the low `TIME_BITS`. Older
/// releases use the hash of a handover as the id instead.
const FENCE_ID_TAG: u64 = 0xc4a54;
const TIME_BITS: u32 = u64::BITS - Waiter::SERIAL_BITS;

/// The id of a fence that is closed at `at_ms`.
pub(crate) fn fence_id_at(at_ms: i64) -> u64 {
    (FENCE_ID_TAG << TIME_BITS) | (at_ms.unsigned_abs() % (1 << TIME_BITS))
}

/// The id of the fences that a node closes when it restarts at `at_ms`. It has the time in seconds,
/// which makes early 0.1.1 (`f3ba5ddf`) respond with the position at which its own run started.
pub(crate) fn restart_fence_id(at_ms: i64) -> u64 {
    fence_id_at(at_ms / 1_000)
}

fn is_restart_id(id: u64) -> bool {
    id >> u32::BITS == FENCE_ID_TAG << (TIME_BITS - u32::BITS)
}

/// The time at which the fence with this id was closed. It is `None` for the handover fences of
/// older releases, whose ids are hashes.
pub(crate) fn fence_time_ms(id: u64) -> Option<u64> {
    let unit_ms = if is_restart_id(id) { 1_000 } else { 1 };
    (id >> TIME_BITS == FENCE_ID_TAG).then_some(id % (1 << TIME_BITS) * unit_ms)
}

/// The number by which the shards know a fence. Earlier fences have lower numbers, and those
/// without a time have the lowest.
pub(crate) fn fence_number(id: u64, serial: u64) -> u64 {
    let serial_bits = u64::BITS - TIME_BITS;
    (fence_time_ms(id).unwrap_or(0) << serial_bits) | (serial % (1 << serial_bits))
}

/// The fence `id` of another node waits for those local fences whose numbers are lower than the
/// result.
pub(crate) fn awaited_numbers_below(id: u64) -> u64 {
    fence_time_ms(id).map_or(u64::MAX, |_| fence_number(id, 0))
}

/// Whether the fence `id` is so old that the WAL's current end cannot serve as its mark. The
/// records written since may depend on a later local fence without being held by it, as do the
/// records that `fresh_first` has paused.
pub(crate) fn is_requested_late(id: u64, now: Now) -> bool {
    fence_time_ms(id)
        .is_some_and(|at_ms| at_ms + MARK_REQUEST_DELAY_MS_MAX < now.unix_ms.unsigned_abs())
}

impl FenceMark {
    /// Whether the mark's fence was closed before `at_ms`. A fence whose id has no time counts as
    /// earlier.
    pub fn is_before(&self, at_ms: i64) -> bool {
        fence_time_ms(self.id) < Some(at_ms.unsigned_abs())
    }
}

/// Computes the marks in one WAL for the fences of other nodes, and tracks which marks are still
/// awaited.
#[derive(Debug, Default)]
pub(crate) struct WalMarks {
    /// Where the WAL ended at each of the latest handovers, oldest first. Only older releases ask
    /// for these marks. Each comes with a fence number that is higher than those of all fences
    /// closed by then.
    recorded_marks: VecDeque<(FenceMark, u64)>,
    /// The ids of the marks that another node waits for, each with the monotonic time at which it
    /// last asked.
    last_request_ms_by_id: BTreeMap<u64, u64>,
    /// The monotonic time and the WAL positions at which this run started. The wall clock is not
    /// used, since it is often adjusted soon after a boot.
    run_start: Option<(u64, Vec<Position>)>,
}

impl WalMarks {
    pub(crate) fn record_handover(&mut self, id: u64, ends: &[Position], fences_below: u64) {
        if self.recorded_marks.len() == HANDOVER_MARKS_MAX {
            self.recorded_marks.pop_front();
        }
        self.recorded_marks
            .push_back((FenceMark::new(id, ends), fences_below));
    }

    fn recorded_marks(&self, id: u64) -> Option<&(FenceMark, u64)> {
        self.recorded_marks.iter().rfind(|(mark, _)| mark.id == id)
    }

    /// The fence with this `id` also waits for the WAL's own fences whose numbers are below the
    /// result. An id that is the hash of a handover contains no time, so the limit that was
    /// recorded with that handover is used.
    pub(crate) fn awaited_numbers_below(&self, id: u64) -> u64 {
        match fence_time_ms(id) {
            Some(_) => awaited_numbers_below(id),
            None => self
                .recorded_marks(id)
                .map_or(u64::MAX, |(_, below)| *below),
        }
    }

    pub(crate) fn record_run_start(&mut self, now: Now, ends: Vec<Position>) {
        self.run_start = Some((now.monotonic_ms, ends));
    }

    /// The mark for the fence `id` of another node. It is the start of this run or of one of the
    /// local `fences`, whichever comes first after that fence was closed, or else the WAL's current
    /// `ends`. Later records are left out because they may be waiting for that node in turn.
    pub(crate) fn mark_for_fence<'a>(
        &mut self,
        id: u64,
        now: Now,
        ends: &[Position],
        fences: impl Iterator<Item = (u64, &'a [Position])>,
    ) -> FenceMark {
        self.set_awaited(id, true, now);
        if let Some((recorded, _)) = self.recorded_marks(id) {
            return recorded.clone();
        }
        let later = fences.filter(|(run, _)| fence_time_ms(*run) >= fence_time_ms(id));
        // The start of this run is used only for an id with a time. Without one, the fence is not
        // known to be older than this run.
        let id_of = |at_ms| {
            fence_id_at(
                now.unix_ms
                    .saturating_sub_unsigned(now.monotonic_ms.saturating_sub(at_ms)),
            )
        };
        let this_run = self
            .run_start
            .iter()
            .map(|(at_ms, start)| (id_of(*at_ms), &start[..]))
            .filter(|(run, _)| {
                fence_time_ms(id).is_some() && fence_time_ms(*run) >= fence_time_ms(id)
            });
        let later = later.min_by_key(|(run, _)| fence_time_ms(*run));
        let first = this_run
            .chain(later)
            .min_by_key(|(run, _)| fence_time_ms(*run));
        FenceMark::new(id, first.map_or(ends, |(_, start)| start))
    }

    /// Records whether a node that has asked about the mark `id` has to go on waiting.
    pub(crate) fn set_awaited(&mut self, id: u64, is_awaited: bool, now: Now) {
        match is_awaited {
            true => self.last_request_ms_by_id.insert(id, now.monotonic_ms),
            false => self.last_request_ms_by_id.remove(&id),
        };
    }

    /// Whether another node still waits for a mark in this WAL. Marks that nobody has asked about
    /// recently are dropped first: their nodes have crashed, or have opened the fences for another
    /// reason.
    pub(crate) fn is_any_awaited(&mut self, now: Now) -> bool {
        self.last_request_ms_by_id
            .retain(|_, requested_ms| now.monotonic_ms < *requested_ms + AWAITED_EXPIRY_MS);
        self.was_any_awaited()
    }

    /// Like `is_any_awaited`, but drops no marks. It is for a WAL whose shards have stopped, so
    /// that nodes can no longer ask about it.
    pub(crate) fn was_any_awaited(&self) -> bool {
        !self.last_request_ms_by_id.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_800_000_000_000;

    const NOW: Now = Now {
        unix_ms: NOW_MS,
        monotonic_ms: 0,
    };

    fn at(segment: u64) -> Vec<Position> {
        vec![Position::new(segment, 0)]
    }

    #[test]
    fn only_a_fence_from_before_this_run_gets_its_start() {
        let mut marks = WalMarks::default();
        let ends = at(9);
        marks.record_run_start(NOW, at(1));
        let ids = [fence_id_at(NOW_MS - 1), fence_id_at(NOW_MS + 1), 7];
        let segments = ids.map(|id| marks.mark_for_fence(id, NOW, &ends, [].into_iter()).ends[0].0);
        assert_eq!(segments, [1, 9, 9]);
    }

    #[test]
    fn a_clock_that_is_set_back_does_not_make_handovers_older_than_the_run() {
        let mut marks = WalMarks::default();
        let ends = at(9);
        marks.record_run_start(NOW, at(1));
        let now = Now {
            unix_ms: NOW_MS - 3_600_000,
            monotonic_ms: 60_000,
        };
        assert_eq!(
            marks
                .mark_for_fence(fence_id_at(now.unix_ms), now, &ends, [].into_iter())
                .ends[0]
                .0,
            9
        );
    }

    #[test]
    fn a_mark_that_nobody_asks_about_is_not_awaited() {
        let mut marks = WalMarks::default();
        marks.set_awaited(7, true, NOW);
        let awaited = [1_000, 60_000].map(|monotonic_ms| {
            marks.is_any_awaited(Now {
                monotonic_ms,
                ..NOW
            })
        });
        assert_eq!(awaited, [true, false]);
    }

    #[test]
    fn no_mark_covers_a_later_run_that_waits_for_its_peers() {
        let id = |ago_s: i64| restart_fence_id(NOW_MS - ago_s * 1_000);
        let mut marks = WalMarks::default();
        let starts = [1, 2, 9].map(at);
        marks.record_run_start(NOW, at(3));
        let runs = [(id(40), &starts[0][..]), (id(20), &starts[1][..])];
        let takeover = fence_id_at(NOW_MS - 30_000);
        let handover = 7;
        let ids = [id(50), id(40), id(30), id(10), takeover, handover];
        let segments = ids.map(|id| {
            marks
                .mark_for_fence(id, NOW, &starts[2], runs.into_iter())
                .ends[0]
                .0
        });
        assert_eq!(segments, [1, 1, 2, 3, 2, 1]);
    }

    #[test]
    fn a_fence_waits_only_for_earlier_ones() {
        let ids = [
            7,
            restart_fence_id(NOW_MS),
            fence_id_at(NOW_MS + 1),
            restart_fence_id(NOW_MS + 1_000),
        ];
        for (index, id) in ids.into_iter().enumerate().skip(1) {
            let awaited =
                ids.map(|other| fence_number(other, u64::MAX) < awaited_numbers_below(id));
            assert_eq!(awaited, [0, 1, 2, 3].map(|other| other < index));
        }
    }
}
