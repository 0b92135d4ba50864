//! Gives fences their times, and tells how much of a log a fence of another node waits for.
//!
//! A fence waits for the records up to its mark, and for those of the log's own fences that are
//! earlier than itself. Times fall along every chain of waits, so none can form a circle, whatever
//! the clocks say.

use crate::protocol::Mark;
use ringscrape_cluster::Now;
use ringscrape_remote_write::internal::Asker;
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, VecDeque};

/// How many marks of handovers are remembered. A new owner asks as soon as it has the handover.
const RECORDED_MAX: usize = 4_096;
/// A node that waits asks about once a second.
const ASKED_MS_MAX: u64 = 30_000;
/// A new fence asks for its mark within this time.
const PROMPT_MS_MAX: u64 = 5_000;
/// The id of a fence has `TAG` in its high bits, and its time in the low `TIME_BITS`. Older
/// releases use the hash of a handover instead.
const TAG: u64 = 0xc4a54;
const TIME_BITS: u32 = u64::BITS - Asker::SERIAL_BITS;

/// The id of a fence that is closed at `at_ms`.
pub(crate) fn id_at(at_ms: i64) -> u64 {
    (TAG << TIME_BITS) | (at_ms.unsigned_abs() % (1 << TIME_BITS))
}

/// The id of the fences of a node that restarted at `at_ms`. It has the time in seconds, so a node
/// of `f3ba5ddf` answers with the start of its own run.
pub(crate) fn restart_id(at_ms: i64) -> u64 {
    id_at(at_ms / 1_000)
}

fn is_restart(id: u64) -> bool {
    id >> u32::BITS == TAG << (TIME_BITS - u32::BITS)
}

/// The time of the fence with this id, unless an older release has closed it for a handover.
pub(crate) fn time_of(id: u64) -> Option<u64> {
    let unit_ms = if is_restart(id) { 1_000 } else { 1 };
    (id >> TIME_BITS == TAG).then_some(id % (1 << TIME_BITS) * unit_ms)
}

/// The number by which the shards know a fence. Earlier fences have lower numbers, and those
/// without a time have the lowest.
pub(crate) fn number_of(id: u64, serial: u64) -> u64 {
    let serial_bits = u64::BITS - TIME_BITS;
    (time_of(id).unwrap_or(0) << serial_bits) | (serial % (1 << serial_bits))
}

/// The fence `id` of another node waits for the fences here whose numbers are lower than this.
pub(crate) fn awaited_below(id: u64) -> u64 {
    time_of(id).map_or(u64::MAX, |_| number_of(id, 0))
}

/// Whether the fence `id` is too old for a mark at the log's present end. Records since then may
/// wait for a later fence without being held by it, as the paused ones of `fresh_first` do.
pub(crate) fn is_late(id: u64, now: Now) -> bool {
    time_of(id).is_some_and(|at_ms| at_ms + PROMPT_MS_MAX < now.unix_ms.unsigned_abs())
}

impl Mark {
    /// Whether its fence was closed before this time, as far as its id tells.
    pub fn is_before(&self, at_ms: i64) -> bool {
        time_of(self.id) < Some(at_ms.unsigned_abs())
    }
}

/// The marks of one log.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// Where the log ended at the latest handovers, oldest first. Only older releases ask for them.
    /// Each comes with a number above those of the fences that were closed then.
    recorded: VecDeque<(Mark, u64)>,
    /// The ids of the marks that another node waits for, each with the monotonic time at which it
    /// last asked.
    awaited: BTreeMap<u64, u64>,
    /// When this run began, and where. The time is monotonic, since clocks are often set at a boot.
    run_start: Option<(u64, Vec<Position>)>,
}

impl Marks {
    pub(crate) fn record(&mut self, id: u64, ends: &[Position], fences_below: u64) {
        if self.recorded.len() == RECORDED_MAX {
            self.recorded.pop_front();
        }
        self.recorded.push_back((Mark::new(id, ends), fences_below));
    }

    fn recorded(&self, id: u64) -> Option<&(Mark, u64)> {
        self.recorded.iter().rfind(|(mark, _)| mark.id == id)
    }

    /// Like [`awaited_below`]. The id of a handover has no time, but this log may have recorded it.
    pub(crate) fn awaited_below(&self, id: u64) -> u64 {
        match time_of(id) {
            Some(_) => awaited_below(id),
            None => self.recorded(id).map_or(u64::MAX, |(_, below)| *below),
        }
    }

    pub(crate) fn record_run_start(&mut self, now: Now, ends: Vec<Position>) {
        self.run_start = Some((now.monotonic_ms, ends));
    }

    /// The mark for the fence `id` of another node. It is where the first later run or the first
    /// later one of this log's `fences` began, or else the present `ends`. Later records are left
    /// out because they may be waiting for that node in turn.
    pub(crate) fn open<'a>(
        &mut self,
        (id, now): (u64, Now),
        ends: &[Position],
        fences: impl Iterator<Item = (u64, &'a [Position])>,
    ) -> Mark {
        self.set_awaited(id, true, now);
        if let Some((recorded, _)) = self.recorded(id) {
            return recorded.clone();
        }
        let later = fences.filter(|(run, _)| time_of(*run) >= time_of(id));
        // Without a time, the handover is not known to be older than this run.
        let id_of = |at_ms| {
            id_at(
                now.unix_ms
                    .saturating_sub_unsigned(now.monotonic_ms.saturating_sub(at_ms)),
            )
        };
        let this_run = (self
            .run_start
            .iter()
            .map(|(at_ms, start)| (id_of(*at_ms), &start[..])))
        .filter(|(run, _)| time_of(id).is_some() && time_of(*run) >= time_of(id));
        let later = later.min_by_key(|(run, _)| time_of(*run));
        let first = this_run.chain(later).min_by_key(|(run, _)| time_of(*run));
        Mark::new(id, first.map_or(ends, |(_, start)| start))
    }

    /// Records whether a node that has asked about the mark `id` has to go on waiting.
    pub(crate) fn set_awaited(&mut self, id: u64, is_awaited: bool, now: Now) {
        match is_awaited {
            true => self.awaited.insert(id, now.monotonic_ms),
            false => self.awaited.remove(&id),
        };
    }

    /// A node that has stopped asking has crashed, or has opened its fence for another reason.
    pub(crate) fn is_any_awaited(&mut self, now: Now) -> bool {
        (self.awaited).retain(|_, asked_ms| now.monotonic_ms < *asked_ms + ASKED_MS_MAX);
        self.was_any_awaited()
    }

    /// Like `is_any_awaited`, for a log whose shards have stopped, so that nobody can ask again.
    pub(crate) fn was_any_awaited(&self) -> bool {
        !self.awaited.is_empty()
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
        let (mut marks, ends) = (Marks::default(), at(9));
        marks.record_run_start(NOW, at(1));
        let ids = [id_at(NOW_MS - 1), id_at(NOW_MS + 1), 7];
        let segments = ids.map(|id| marks.open((id, NOW), &ends, [].into_iter()).ends[0].0);
        assert_eq!(segments, [1, 9, 9]);
    }

    #[test]
    fn a_clock_that_is_set_back_does_not_make_handovers_older_than_the_run() {
        let (mut marks, ends) = (Marks::default(), at(9));
        marks.record_run_start(NOW, at(1));
        let now = Now {
            unix_ms: NOW_MS - 3_600_000,
            monotonic_ms: 60_000,
        };
        assert_eq!(
            marks
                .open((id_at(now.unix_ms), now), &ends, [].into_iter())
                .ends[0]
                .0,
            9
        );
    }

    #[test]
    fn a_mark_that_nobody_asks_about_is_not_awaited() {
        let mut marks = Marks::default();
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
        let id = |ago_s: i64| restart_id(NOW_MS - ago_s * 1_000);
        let (mut marks, starts) = (Marks::default(), [1, 2, 9].map(at));
        marks.record_run_start(NOW, at(3));
        let runs = [(id(40), &starts[0][..]), (id(20), &starts[1][..])];
        let (takeover, handover) = (id_at(NOW_MS - 30_000), 7);
        let ids = [id(50), id(40), id(30), id(10), takeover, handover];
        let segments = ids.map(|id| marks.open((id, NOW), &starts[2], runs.into_iter()).ends[0].0);
        assert_eq!(segments, [1, 1, 2, 3, 2, 1]);
    }

    #[test]
    fn a_fence_waits_only_for_earlier_ones() {
        let ids = [
            7,
            restart_id(NOW_MS),
            id_at(NOW_MS + 1),
            restart_id(NOW_MS + 1_000),
        ];
        for (index, id) in ids.into_iter().enumerate().skip(1) {
            let awaited = ids.map(|other| number_of(other, u64::MAX) < awaited_below(id));
            assert_eq!(awaited, [0, 1, 2, 3].map(|other| other < index));
        }
    }
}
