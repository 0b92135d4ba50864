//! Matches, one at a time, the lines that are generated from protobuf or converted text (see
//! `origins`).

use super::{BodyError, Matcher};
use crate::matcher::layout::Layout;
use crate::matcher::origins::Sources;
use crate::matcher::text_block::{TextBlock, prefix_hash};
use crate::source_line::SourceLine;
use ahash::RandomState;
use ringscrape_exposition::{self as exposition, Next, ParseError, Piece};

/// The dummy value that ends a generated line. The real value is passed separately.
pub(crate) const LINE_END: &[u8] = b" 0\n";

impl Matcher {
    /// The hasher for keys.
    pub(crate) fn hasher(&self) -> &RandomState {
        &self.hasher
    }

    /// The block and the index of the line that is expected next, unless that was matched already.
    #[inline(always)]
    fn next_in<'a>(&self, layout: &'a Layout) -> Option<(&'a TextBlock, u32)> {
        let run = layout.runs.get(self.run)?;
        let line_index = || layout.line_index(self.run, self.entry);
        let is_used = self.has_jumped_back && self.scratch.matched_lines.contains(line_index());
        (!is_used).then_some((&*run.block, self.entry))
    }

    #[inline(always)]
    fn next(&self) -> Option<(&TextBlock, u32)> {
        self.next_in(self.expected.as_deref()?)
    }

    /// Whether the line that is expected next was written from bytes with this key.
    #[inline(always)]
    pub(crate) fn expects(&self, key: u64) -> bool {
        self.next()
            .is_some_and(|(block, entry)| block.origins.has_key(entry, key))
    }

    /// If `rest` begins with the text before the value of the line that is expected next, the
    /// length of that text.
    #[inline]
    pub(crate) fn expected_prefix(&self, rest: &[u8]) -> Option<usize> {
        let (block, entry) = self.next()?;
        block
            .matches_start(entry, rest, &self.hasher)
            .then(|| block.prefix_len(entry))
    }

    /// The source lines from which the next expected line was generated in an earlier scrape.
    #[inline]
    pub(crate) fn expected_sources(&self) -> Option<Sources> {
        let (block, entry) = self.next()?;
        block.origins.sources(entry)
    }

    /// The block and the index of the line that was taken last. `None` if that was a new line,
    /// which ends the stretch of matched lines.
    fn last_known(&self) -> Option<(&TextBlock, u32)> {
        let layout = self.expected.as_ref()?;
        let next = layout.line_index(self.run, self.entry);
        let (run, entry) = (next > self.segment_start).then(|| layout.locate(next - 1))?;
        Some((&layout.runs[run].block, entry))
    }

    /// Remembers `sources` for the line that was taken last. Returns false if that was a new line.
    pub(crate) fn note_sources(&self, sources: &[SourceLine]) -> bool {
        let Some((block, entry)) = self.last_known() else {
            return false;
        };
        block
            .origins
            .set_sources(entry, block.len(), sources.into());
        true
    }

    /// Takes the line that is expected next. `text_bytes` is its approximate length.
    #[inline(always)]
    pub(crate) fn take_expected(&mut self, value: f64, text_bytes: usize) {
        let runs = &self
            .expected
            .as_ref()
            .expect("BUG: no line is expected")
            .runs;
        self.entry += 1;
        if self.entry == runs[self.run].to {
            self.run += 1;
            self.entry = runs.get(self.run).map_or(0, |run| run.from);
        }
        self.matched_count += 1;
        self.consumed_bytes += text_bytes as u64;
        self.scratch.values.push(value);
    }

    /// Takes `line`, which ends in [`LINE_END`] and was written from bytes with this key.
    ///
    /// # Errors
    /// The line is too long.
    pub(crate) fn take_written(
        &mut self,
        line: &[u8],
        key: u64,
        value: f64,
    ) -> Result<(), BodyError> {
        if let Some(guesses) = self.guesses.take() {
            self.choose_guess(&guesses, line);
        }
        let expect = self.expected.take();
        let taken = self.find_or_add(expect.as_deref(), line, value);
        self.expected = expect;
        taken.map_err(|error| self.error_with_line(line, error))?;
        self.consumed_bytes += line.len() as u64;
        if let Some((block, entry)) = self.last_known() {
            block.origins.set_key(entry, block.len(), key);
        }
        Ok(())
    }

    fn find_or_add(
        &mut self,
        expect: Option<&Layout>,
        line: &[u8],
        value: f64,
    ) -> Result<(), ParseError> {
        if let Some(layout) = expect {
            let prefix = &line[..line.len() - b"0\n".len()];
            let hash = prefix_hash(&self.hasher, prefix);
            let is_next = |matcher: &Self| {
                let next = matcher.next_in(layout);
                next.is_some_and(|(block, entry)| block.is_prefix(entry, hash, prefix))
            };
            let is_found = is_next(self) || {
                self.close_segment_at(layout.line_index(self.run, self.entry));
                self.look_ahead(layout, line) && is_next(self)
            };
            if is_found {
                self.step(layout);
                self.matched_count += 1;
                self.scratch.values.push(value);
                return Ok(());
            }
        }
        match exposition::next_piece(self.dialect, line, true)? {
            Next::Sample(piece) => self.record_parsed(expect, &Piece { value, ..piece }),
            Next::End { .. } | Next::NeedMore => Err(ParseError {
                offset: 0,
                reason: "expected a sample".to_owned(),
                near: String::new(),
            }),
        }
    }
}
