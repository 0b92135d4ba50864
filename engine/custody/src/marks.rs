//! Remembers where a log ended when targets left it, for the nodes whose fences wait for that.
//!
//! A mark is taken before its handover is sent, not when the new owner asks. Any held records
//! before the mark then wait only for earlier handovers, so nodes cannot wait for each other in a
//! circle. A takeover after a crash has no handover, so its mark is where the log ended when this
//! node came back. The mark for another node's restart is where this node's next run began, or
//! else the present one.

use crate::protocol::Mark;
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How many marks of handovers are remembered. A new owner asks as soon as it has the handover.
const RECORDED_MAX: usize = 4_096;
/// The id of a takeover has `TAKEOVER_TAG` in its high bits, and its time in the low `TIME_BITS`.
const TAKEOVER_TAG: u64 = 0xc4a54;
const TIME_BITS: u32 = 44;

/// The id under which a node asks for the mark of targets that it took over at `at_ms`.
pub(crate) fn takeover_id(at_ms: i64) -> u64 {
    (TAKEOVER_TAG << TIME_BITS) | (at_ms.unsigned_abs() % (1 << TIME_BITS))
}

/// The id under which a node that restarted at `at_ms` asks for the mark of earlier runs. It has
/// the time in seconds, so a node of `f3ba5ddf` takes it for a takeover long before its comeback.
pub(crate) fn restart_id(at_ms: i64) -> u64 {
    takeover_id(at_ms / 1_000)
}

pub(crate) fn is_restart(id: u64) -> bool {
    takeover_ms(id).is_some_and(|time| u32::try_from(time).is_ok())
}

/// The time of the takeover with this id; `None` for the id of a handover.
fn takeover_ms(id: u64) -> Option<i64> {
    (id >> TIME_BITS == TAKEOVER_TAG).then_some((id % (1 << TIME_BITS)) as i64)
}

/// The marks of one log.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// Those of the latest handovers, oldest first.
    recorded: VecDeque<Mark>,
    /// The ids of the marks that another node waits for.
    awaited: BTreeSet<u64>,
    /// When this node last started or learned that it was declared dead, and where the log ended.
    comeback: Option<(i64, Vec<Position>)>,
    /// Where this run began, and the earlier ones that still wait for a peer, by `restart_id`.
    runs: BTreeMap<u64, Vec<Position>>,
    /// Whether this run began by holding back all samples for the peers' earlier runs.
    follows_peers: bool,
    is_leaving: bool,
}

impl Marks {
    pub(crate) fn record(&mut self, id: u64, ends: &[Position]) {
        if self.recorded.len() == RECORDED_MAX {
            self.recorded.pop_front();
        }
        self.recorded.push_back(Mark::new(id, ends));
    }

    /// Records the mark of all takeovers before `at_ms`.
    pub(crate) fn record_comeback(&mut self, at_ms: i64, ends: Vec<Position>) {
        if self.comeback.replace((at_ms, ends.clone())).is_none() {
            self.runs.insert(restart_id(at_ms), ends);
        }
    }

    /// Records that this run waits for the peers' earlier runs, and where the `earlier` ones began
    /// that still do.
    pub(crate) fn follow_peers(&mut self, earlier: impl Iterator<Item = (u64, Vec<Position>)>) {
        self.runs.extend(earlier);
        self.follows_peers = true;
    }

    /// Records that this run is about to end.
    pub(crate) fn begin_leave(&mut self) {
        self.is_leaving = true;
    }

    /// Whether the mark `id` can be told yet. A node that has restarted during this run may get the
    /// targets without a handover if this one leaves, so its mark is where the next run begins.
    pub(crate) fn is_known(&self, id: u64) -> bool {
        !(self.is_leaving && is_restart(id) && self.runs.range(id..).next().is_none())
    }

    /// The mark of a move, for a node that waits for it from now on. An unknown id gets the present
    /// `ends`. So does a takeover since the last comeback, because this node may have been only cut
    /// off, and have gone on scraping.
    pub(crate) fn open(&mut self, id: u64, ends: &[Position]) -> Mark {
        self.awaited.insert(id);
        if let Some(recorded) = self.recorded.iter().rfind(|one| one.id == id) {
            return recorded.clone();
        }
        let comeback = (self.comeback.as_ref())
            .filter(|(back_ms, _)| takeover_ms(id).is_some_and(|at_ms| at_ms < *back_ms));
        let known = self.run_after(id).or(comeback.map(|(_, ends)| ends));
        Mark::new(id, known.map_or(ends, Vec::as_slice))
    }

    /// The start of the first run after the event `id`, which this run has not recorded. The mark
    /// must end there if later samples may be waiting for the node that asks.
    fn run_after(&self, id: u64) -> Option<&Vec<Position>> {
        let run = match takeover_ms(id) {
            _ if is_restart(id) => self.runs.range(id..).next().or(self.runs.last_key_value()),
            _ if !self.follows_peers => None,
            Some(at_ms) => self.runs.range(restart_id(at_ms)..).next(),
            None => self.runs.first_key_value(),
        };
        run.map(|(_, start)| start)
    }

    /// Records that the waiting node has been told that all before the mark is sent.
    pub(crate) fn close(&mut self, id: u64) {
        self.awaited.remove(&id);
    }

    pub(crate) fn is_any_awaited(&self) -> bool {
        !self.awaited.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_800_000_000_000;

    fn at(segment: u64) -> Vec<Position> {
        vec![Position::new(segment, 0)]
    }

    #[test]
    fn only_a_takeover_before_the_comeback_gets_its_mark() {
        let mut marks = Marks::default();
        marks.record_comeback(NOW_MS, at(1));
        let ids = [takeover_id(NOW_MS - 1), takeover_id(NOW_MS), 7];
        assert_eq!(ids.map(|id| marks.open(id, &at(9)).ends[0].0), [1, 9, 9]);
    }

    #[test]
    fn a_leaving_node_has_no_mark_yet_for_a_restart_during_its_run() {
        let mut marks = Marks::default();
        marks.record_comeback(NOW_MS, at(1));
        let ids = [restart_id(NOW_MS - 5_000), restart_id(NOW_MS + 5_000), 7];
        assert_eq!(ids.map(|id| marks.is_known(id)), [true; 3]);
        marks.begin_leave();
        assert_eq!(ids.map(|id| marks.is_known(id)), [true, false, true]);
    }

    #[test]
    fn no_mark_covers_a_later_run_that_waits_for_its_peers() {
        let id = |ago_s: i64| restart_id(NOW_MS - ago_s * 1_000);
        let mut marks = Marks::default();
        marks.follow_peers([(id(40), at(1)), (id(20), at(2))].into_iter());
        let (takeover, handover) = (takeover_id(NOW_MS - 30_000), 7);
        let ids = [id(50), id(40), id(30), id(10), takeover, handover];
        let segments = ids.map(|id| marks.open(id, &at(9)).ends[0].0);
        assert_eq!(segments, [1, 1, 2, 2, 2, 1]);
    }
}
