//! Keeps the state of a target's inputs in flat arrays, and carries it over when the series change.

use crate::cell::{Cell, Needs};
use ahash::AHashMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The group of an input that another node has handed over, until it is scraped here.
pub(crate) const NO_GROUP: u32 = u32::MAX;

/// An input's samples in the open interval.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) increase: f64,
    /// The timestamp of the last sample before the interval, or else of the first; 0 for none.
    pub(crate) from_ms: i64,
    /// The timestamp of the last sample in the interval; 0 for none.
    pub(crate) to_ms: i64,
}

/// Some inputs of one target. A checkpoint stores the shared lists apart.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Inputs {
    #[serde(skip)]
    pub(crate) ids: Arc<[u64]>,
    #[serde(skip)]
    pub(crate) groups: Arc<[u32]>,
    /// The latest values, NaN for none. Empty if the rule needs none.
    pub(crate) values: Vec<f64>,
    /// Empty if the rule needs none.
    pub(crate) spans: Vec<Span>,
}

impl Inputs {
    pub(crate) fn new(ids: Arc<[u64]>, groups: Arc<[u32]>, needs: Needs) -> Self {
        let len = |is_needed| if is_needed { groups.len() } else { 0 };
        Self {
            values: vec![f64::NAN; len(needs.values())],
            spans: vec![Span::default(); len(needs.spans)],
            ids,
            groups,
        }
    }

    /// Whether the lists have the lengths that `new` gives them.
    pub(crate) fn is_whole(&self, needs: Needs) -> bool {
        let len = |is_needed| if is_needed { self.groups.len() } else { 0 };
        (self.ids.len(), self.values.len()) == (len(needs.values()), len(needs.values()))
            && self.spans.len() == len(needs.spans)
    }

    /// Moves the state of these inputs here: from those of the scrape `before`, or else from the
    /// newest that have `ended`.
    pub(crate) fn continue_from(&mut self, before: &mut Self, ended: &mut [(i64, Self)]) {
        let (len, before_len) = (self.ids.len(), before.ids.len());
        let same = |(a, b): &(&u64, &u64)| a == b;
        let head = self.ids.iter().zip(&*before.ids).take_while(same).count();
        let tails = self.ids[head..].iter().rev();
        let tail = tails.zip(before.ids[head..].iter().rev()).take_while(same);
        let tail = tail.count();
        for index in 0..head {
            self.take(index, before, index);
        }
        for back in 1..=tail {
            self.take(len - back, before, before_len - back);
        }
        let rest = (head..len - tail).map(|index| (self.ids[index], index));
        let mut wanted = AHashMap::<u64, usize>::from_iter(rest);
        let older = ended.iter_mut().rev().map(|(_, inputs)| inputs);
        for source in [before].into_iter().chain(older) {
            for from in 0..source.ids.len() {
                if wanted.is_empty() {
                    return;
                }
                if source.has_state(from)
                    && let Some(index) = wanted.remove(&source.ids[from])
                {
                    self.take(index, source, from);
                }
            }
        }
    }

    fn take(&mut self, index: usize, source: &mut Self, from: usize) {
        self.values[index] = std::mem::replace(&mut source.values[from], f64::NAN);
        if let Some(span) = source.spans.get_mut(from) {
            self.spans[index] = std::mem::take(span);
        }
    }

    fn has_state(&self, index: usize) -> bool {
        !self.values[index].is_nan() || self.spans.get(index).is_some_and(|span| span.to_ms != 0)
    }

    /// Drops the inputs without state, if they are most. Returns whether any is left.
    pub(crate) fn shrink(&mut self) -> bool {
        let left = || (0..self.ids.len()).filter(|index| self.has_state(*index));
        let count = left().count();
        if count > 0 && 2 * count < self.ids.len() {
            *self = Self {
                ids: left().map(|index| self.ids[index]).collect(),
                groups: left().map(|index| self.groups[index]).collect(),
                values: left().map(|index| self.values[index]).collect(),
                spans: (left().filter_map(|index| self.spans.get(index).copied())).collect(),
            };
        }
        count > 0
    }

    /// Adds the inputs that have samples, and their rates, to their groups. Starts a new interval.
    pub(crate) fn close_spans(&mut self, cells: &mut [Cell]) {
        for (span, group) in self.spans.iter_mut().zip(&*self.groups) {
            if let Some(cell) = cells.get_mut(*group as usize).filter(|_| span.to_ms != 0) {
                cell.series += 1;
                if span.to_ms > span.from_ms {
                    let seconds = span.to_ms.saturating_sub(span.from_ms) as f64 / 1e3;
                    cell.rates.0 += span.increase / seconds;
                    cell.rates.1 += 1;
                }
                *span = Span {
                    from_ms: span.to_ms,
                    ..Span::default()
                };
            }
        }
    }
}
