//! Guesses which lines a new target exposes, by matching the start of its body against the cached
//! lines (`Layout`) of other targets.
//!
//! Replicas of one program expose the same text, so only the first has to be parsed. If a body
//! matches only in part, its text is split into the same blocks as if all of it had been parsed, so
//! that targets with the same body can share these blocks.

use super::scratch::{LineSource, Segment};
use super::tables::RecentLayouts;
use super::walk::Matcher;

impl Matcher {
    /// Supplies the cached lines (`Layout`) of other targets, which the body may match.
    pub(crate) fn set_guesses(&mut self, guesses: RecentLayouts) {
        self.guesses = Some(guesses);
    }

    /// Of the cached bodies of other targets in `guesses`, selects the most recent one whose first
    /// line matches the start of `window`.
    pub(super) fn choose_guess(&mut self, guesses: &RecentLayouts, window: &[u8]) {
        let guesses = guesses.borrow();
        let mut like = guesses.iter().rev().filter(|layout| {
            layout.dialect == self.dialect
                && layout.len() > 0
                && layout.runs[0]
                    .block
                    .matches_start(layout.runs[0].from, window, &self.hasher)
        });
        if let Some(layout) = like.next() {
            self.scratch.values.reserve(layout.len() as usize);
            (self.run, self.entry) = layout.locate(0);
            self.expected = Some(layout.clone());
            self.is_guessed = true;
        }
    }

    /// Discards the expected lines that were guessed from another target, and marks all lines read
    /// as new, as if the whole body had been parsed.
    pub(crate) fn forget_guess(&mut self) {
        let Some(layout) = self.expected.take_if(|_| self.is_guessed) else {
            return;
        };
        self.is_guessed = false;
        let scratch = &mut self.scratch;
        let mut all = std::mem::take(&mut scratch.spare_new_lines);
        for segment in &scratch.segments {
            for offset in 0..segment.len {
                match segment.source {
                    LineSource::Old(from) => {
                        let (run, entry) = layout.locate(from + offset);
                        all.push_entry(&layout.runs[run].block, entry);
                    }
                    LineSource::New(from) => all.push_from(&scratch.new_lines, from + offset),
                }
            }
        }
        scratch.spare_new_lines = std::mem::replace(&mut scratch.new_lines, all);
        scratch.spare_new_lines.clear();
        scratch.segments.clear();
        let len = scratch.new_lines.len();
        if len > 0 {
            scratch.segments.push(Segment {
                at: 0,
                len,
                source: LineSource::New(0),
            });
        }
    }
}
