//! Translates the old position of a record to the one it got when it was rewritten after a disk
//! failure.

use crate::scrape::Position;

/// The position changes of records that were written again after disk failures. They are kept while
/// a sender may still use the old positions.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rewrites {
    /// Oldest first, because a later rewrite may move the same records again.
    moves: Vec<Rewrite>,
}

/// The old and new positions of a range of records that was written again after a disk failure.
#[derive(Debug, Clone)]
pub(crate) struct Rewrite {
    /// The start of the old range of positions, which is `from..=to`.
    pub(crate) from: Position,
    pub(crate) to: Position,
    /// Old and new position of each record, ascending.
    pub(crate) records: Vec<(Position, Position)>,
    /// The new position that corresponds to `to`, the end of the old range.
    pub(crate) end: Position,
}

impl Rewrite {
    fn apply(&self, position: Position) -> Position {
        if position < self.from || position > self.to {
            return position;
        }
        let next = self.records.partition_point(|(old, _)| *old < position);
        self.records.get(next).map_or(self.end, |(_, new)| *new)
    }
}

impl Rewrites {
    /// The current position of the first record at or after the old `position`.
    pub(crate) fn apply(&self, position: Position) -> Position {
        let moves = self.moves.iter();
        moves.fold(position, |position, moved| moved.apply(position))
    }

    pub(crate) fn push(&mut self, moved: Rewrite) {
        self.moves.push(moved);
    }

    /// Forgets the rewrites that end before `low_water`. One that ends exactly at `low_water` is
    /// kept, because a sender there may still use the old position.
    pub(crate) fn forget_before(&mut self, low_water: Position) {
        // `low_water` is a current position, while a later rewrite may have moved an end.
        let is_needed = |moved: &Rewrite| self.apply(moved.end) >= low_water;
        let needed = self.moves.iter().position(is_needed);
        self.moves.drain(..needed.unwrap_or(self.moves.len()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(segment: u64, offset: u32) -> Position {
        Position { segment, offset }
    }

    #[test]
    fn places_follow_their_records_through_two_moves() {
        let mut moved = Rewrites::default();
        moved.push(Rewrite {
            from: at(1, 100),
            to: at(2, 32),
            records: vec![(at(1, 120), at(3, 200)), (at(2, 16), at(3, 300))],
            end: at(3, 400),
        });
        for (old, new) in [
            (at(1, 99), at(1, 99)),
            (at(1, 100), at(3, 200)),
            (at(1, 120), at(3, 200)),
            (at(1, 121), at(3, 300)),
            (at(2, 0), at(3, 300)),
            (at(2, 32), at(3, 400)),
            (at(2, 33), at(2, 33)),
            (at(3, 250), at(3, 250)),
        ] {
            assert_eq!(moved.apply(old), new, "{old:?}");
        }
        moved.push(Rewrite {
            from: at(3, 300),
            to: at(3, 500),
            records: vec![(at(3, 300), at(5, 200)), (at(3, 450), at(5, 300))],
            end: at(5, 350),
        });
        assert_eq!(
            moved.apply(at(1, 120)),
            at(3, 200),
            "stayed the second time"
        );
        assert_eq!(moved.apply(at(2, 16)), at(5, 200));
        assert_eq!(moved.apply(at(3, 400)), at(5, 300));
        // The first rewrite ended at 3:400, which is now 5:300.
        moved.forget_before(at(5, 300));
        assert_eq!(moved.apply(at(2, 16)), at(5, 200));
        moved.forget_before(at(5, 301));
        assert_eq!(moved.apply(at(2, 16)), at(2, 16));
        assert_eq!(moved.apply(at(3, 400)), at(5, 300));
    }
}
