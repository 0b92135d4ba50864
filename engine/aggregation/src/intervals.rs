//! Holds the cells of the intervals that are not closed.

use crate::cell::Cell;
use serde::{Deserialize, Serialize};

/// The cells of one interval. They are stored sparsely, because most groups have a cell only in the
/// earliest open interval.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Interval {
    pub(crate) end_ms: i64,
    /// Each cell with the number of its group.
    pub(crate) cells: Vec<(u32, Cell)>,
    /// For each group, one more than the index of its cell; 0 if it has none.
    #[serde(skip)]
    places: Vec<u32>,
}

impl Interval {
    #[inline]
    pub(crate) fn cell(&mut self, group: u32) -> &mut Cell {
        let index = group as usize;
        if self.places.get(index).is_none_or(|place| *place == 0) {
            self.add(group);
        }
        &mut self.cells[self.places[index] as usize - 1].1
    }

    #[cold]
    fn add(&mut self, group: u32) {
        let index = group as usize;
        self.places.resize(self.places.len().max(index + 1), 0);
        self.cells.push((group, Cell::default()));
        self.places[index] = self.cells.len() as u32;
    }
}

/// The open intervals into which any record has fallen, earliest first.
#[derive(Debug, Default)]
pub(crate) struct Intervals(Vec<Interval>);

impl Intervals {
    /// The interval with this end, which is added if need be.
    #[inline]
    pub(crate) fn get_or_add(&mut self, end_ms: i64) -> &mut Interval {
        let index = self.0.partition_point(|interval| interval.end_ms < end_ms);
        if self
            .0
            .get(index)
            .is_none_or(|interval| interval.end_ms != end_ms)
        {
            let interval = Interval {
                end_ms,
                ..Interval::default()
            };
            self.0.insert(index, interval);
        }
        &mut self.0[index]
    }

    pub(crate) fn all(&self) -> &[Interval] {
        &self.0
    }

    /// Removes the earliest interval, unless it ends after `until_ms`.
    pub(crate) fn take_until(&mut self, until_ms: i64) -> Option<Interval> {
        let is_due = self.0.first()?.end_ms <= until_ms;
        is_due.then(|| self.0.remove(0))
    }
}
