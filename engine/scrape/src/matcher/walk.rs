//! The matcher: reads a body's values and finds where its text differs from the expected lines (a
//! `Layout`).
//!
//! It follows the layout line by line, comparing the text and parsing the number. On a mismatch it
//! first compares a few lines ahead (lines were removed), then parses the line and looks it up in
//! the whole layout (the line moved), and otherwise treats it as new. No expected line is matched
//! twice, so the second of two equal lines is new.

mod error;
pub(super) mod written;

pub(crate) use error::BodyError;

use super::layout::Layout;
use super::run::Prefetcher;
use super::scratch::{LineSource, Scratch, Segment};
use super::tables::RecentLayouts;
use super::text_block::{MatchMode, PREFIX_BYTES_MAX, prefix_hash};
use ahash::RandomState;
use error::newlines;
use ringscrape_exposition::{self as exposition, Dialect, Next, ParseError, Piece};
use std::rc::Rc;

/// How many of the following expected lines are compared after a mismatch.
const LOOK_AHEAD: u32 = 32;
/// How many of the following expected lines are compared after a mismatch, once a hash index of all
/// expected lines has been built.
const LOOK_AHEAD_INDEXED: u32 = 4;

type ParseResult = Result<(), ParseError>;

/// Matches one body against the lines that it is expected to have (a `Layout`).
#[derive(Debug)]
pub(crate) struct Matcher {
    pub(super) dialect: Dialect,
    /// The lines that the body is expected to have.
    pub(crate) expected: Option<Rc<Layout>>,
    /// The cached lines of other targets, one of which may expose the same lines as this body.
    pub(super) guesses: Option<RecentLayouts>,
    /// Whether the expected lines were guessed from another target, rather than taken from this
    /// target's previous scrape.
    pub(crate) is_guessed: bool,
    /// The position of the next expected line: `run` is the index of a range of lines in `expect`,
    /// and `entry` is the line's index in the text block of that range.
    pub(super) run: usize,
    pub(super) entry: u32,
    prefetcher: Prefetcher,
    /// The index in `expect` of the line at which the current stretch of matched lines begins.
    segment_start: u32,
    /// Whether matching has jumped backwards, so that expected lines ahead may already have been
    /// matched.
    has_jumped_back: bool,
    has_ended: bool,
    pub(super) hasher: RandomState,
    /// Bytes of the body so far.
    pub(crate) consumed_bytes: u64,
    /// The number of sample lines that were found where they were expected.
    pub(crate) matched_count: u32,
    /// The number of sample lines that the parser read.
    pub(crate) parsed_count: u32,
    pub(crate) scratch: Scratch,
}

/// The result of comparing the input with the expected line.
enum PrefixMatch {
    /// The input starts with the expected text before the value, which has this length.
    Prefix(usize),
    NeedMore,
    Differs,
}

enum StopReason {
    NeedMore,
    Differs,
    End,
}

impl Matcher {
    /// Creates a matcher. The expected lines, `expect`, are ignored unless they are in the same
    /// exposition format (dialect) as the body.
    pub(crate) fn new(
        mut scratch: Scratch,
        hasher: RandomState,
        expected: Option<Rc<Layout>>,
        dialect: Dialect,
    ) -> Self {
        scratch.clear();
        let expected = expected.filter(|layout| layout.dialect == dialect);
        if let Some(layout) = &expected {
            scratch.values.reserve(layout.len() as usize);
        }
        let (run, entry) = expected.as_ref().map_or((0, 0), |layout| layout.locate(0));
        Self {
            dialect,
            expected,
            guesses: None,
            is_guessed: false,
            run,
            entry,
            prefetcher: Prefetcher::default(),
            segment_start: 0,
            has_jumped_back: false,
            has_ended: false,
            hasher,
            consumed_bytes: 0,
            matched_count: 0,
            parsed_count: 0,
            scratch,
        }
    }

    /// The grammar of the body.
    pub(crate) fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// Whether the whole body was read.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Reads whole sample lines, each with its comments, from the start of `window` and returns the
    /// bytes consumed. The rest is incomplete, and the next window must begin with it. If `last` is
    /// set, the body ends with `window` and everything is consumed.
    ///
    /// # Errors
    /// The body has a syntax error. The samples read before it are kept.
    pub(crate) fn feed(&mut self, window: &[u8], last: bool) -> Result<usize, BodyError> {
        let (pos, result) = self.feed_valid(window, last);
        result.map_err(|error| self.error_with_line(&window[pos..], error))?;
        Ok(pos)
    }

    /// Like `feed`, but also returns the bytes consumed after an error, so that the caller can
    /// continue with repaired text.
    pub(crate) fn feed_valid(&mut self, window: &[u8], last: bool) -> (usize, ParseResult) {
        if self.consumed_bytes == 0 && window.is_empty() && last {
            // An empty body is a successful scrape without samples, even in a format that requires
            // `# EOF`.
            self.has_ended = true;
        }
        if self.has_ended {
            self.consumed_bytes += window.len() as u64;
            return (window.len(), Ok(()));
        }
        if let Some(guesses) = self.guesses.take() {
            self.choose_guess(&guesses, window);
        }
        let expected = self.expected.take();
        let mut pos = 0;
        let result = self.read(expected.as_deref(), window, &mut pos, last);
        self.expected = expected;
        if self.has_ended {
            self.close_segment();
            pos = window.len();
        }
        self.consumed_bytes += pos as u64;
        (pos, result)
    }

    fn read(
        &mut self,
        expected: Option<&Layout>,
        window: &[u8],
        pos: &mut usize,
        last: bool,
    ) -> Result<(), ParseError> {
        loop {
            let stop = match expected {
                Some(layout) => self.follow(layout, window, pos, last),
                None => StopReason::Differs,
            };
            match stop {
                StopReason::NeedMore => return Ok(()),
                StopReason::Differs => {
                    if let Some(layout) = expected {
                        self.close_segment_at(layout.line_index(self.run, self.entry));
                        if self.look_ahead(layout, &window[*pos..]) {
                            continue;
                        }
                    }
                    match exposition::next_piece(self.dialect, &window[*pos..], last)? {
                        Next::NeedMore => return Ok(()),
                        Next::Sample(piece) => {
                            self.record_parsed(expected, &piece)?;
                            *pos += piece.len;
                        }
                        Next::End { tail } => {
                            self.scratch.tail.extend_from_slice(tail);
                            self.has_ended = true;
                            return Ok(());
                        }
                    }
                }
                StopReason::End => {
                    self.scratch.tail.extend_from_slice(&window[*pos..]);
                    self.has_ended = true;
                    return Ok(());
                }
            }
        }
    }

    /// Matches lines and reads their values for as long as the body follows the layout.
    fn follow(
        &mut self,
        layout: &Layout,
        window: &[u8],
        pos: &mut usize,
        last: bool,
    ) -> StopReason {
        loop {
            let Some(run) = layout.runs.get(self.run) else {
                let tail = layout.tail.as_deref().filter(|_| last);
                let at_end = tail.is_some_and(|tail| *tail == window[*pos..]);
                return if at_end {
                    StopReason::End
                } else {
                    StopReason::Differs
                };
            };
            let mut limit = run.to;
            if self.has_jumped_back {
                let line_index = layout.line_index(self.run, self.entry);
                let free = self.scratch.matched_lines.free_from(line_index);
                if free == 0 {
                    self.close_segment_at(line_index);
                    let next = self
                        .scratch
                        .matched_lines
                        .next_free(line_index)
                        .unwrap_or(layout.len());
                    self.jump(layout, next);
                    continue;
                }
                limit = limit.min(self.entry + free);
            }
            if self.entry == run.from {
                self.prefetcher.enter(&layout.runs, self.run);
            }
            let block = &*run.block;
            let entry = self.entry;
            let at = *pos;
            let (entry, at, stop) = match block.match_mode() {
                MatchMode::Text(lines) => {
                    let values = &mut self.scratch.values;
                    let (entry, at) = lines.match_plain_lines(entry..limit, window, at, values);
                    let mut start = lines.start(entry);
                    self.follow_block(entry, limit, at, window, last, |entry, rest| {
                        let end = lines.ends[entry as usize] as usize;
                        let want = &lines.text[start..end];
                        start = end;
                        match rest.starts_with(want) {
                            true => PrefixMatch::Prefix(want.len()),
                            false if !last && want.starts_with(rest) => PrefixMatch::NeedMore,
                            false => PrefixMatch::Differs,
                        }
                    })
                }
                MatchMode::Hashed(hashed) => {
                    let hasher = self.hasher.clone();
                    self.follow_block(entry, limit, at, window, last, |entry, rest| {
                        let len = usize::from(hashed.prefix_lens[entry as usize]);
                        match rest.get(..len) {
                            Some(prefix)
                                if prefix_hash(&hasher, prefix) == block.hashes[entry as usize] =>
                            {
                                PrefixMatch::Prefix(len)
                            }
                            None if !last => PrefixMatch::NeedMore,
                            _ => PrefixMatch::Differs,
                        }
                    })
                }
            };
            self.matched_count += entry - self.entry;
            self.entry = entry;
            *pos = at;
            if let Some(stop) = stop {
                return stop;
            }
            if entry == run.to {
                self.run += 1;
                self.entry = layout.runs.get(self.run).map_or(0, |run| run.from);
            }
        }
    }

    /// Matches the lines `entry..limit` of one text block against the input, starting at offset
    /// `at` of `window`. Returns the line and offset reached, and the reason if it stopped early.
    #[inline(always)]
    fn follow_block(
        &mut self,
        mut entry: u32,
        limit: u32,
        mut at: usize,
        window: &[u8],
        last: bool,
        mut find: impl FnMut(u32, &[u8]) -> PrefixMatch,
    ) -> (u32, usize, Option<StopReason>) {
        // After a line with a timestamp, the next is likely to have one too.
        let mut is_stamped = false;
        while entry < limit {
            let rest = &window[at..];
            let len = match find(entry, rest) {
                PrefixMatch::Prefix(len) => len,
                PrefixMatch::NeedMore => return (entry, at, Some(StopReason::NeedMore)),
                PrefixMatch::Differs => return (entry, at, Some(StopReason::Differs)),
            };
            if !is_stamped && let Some((value, used)) = exposition::plain_value(window, at + len) {
                self.scratch.values.push(value);
                at += len + used;
            } else {
                match exposition::value_line(self.dialect, &rest[len..], last) {
                    Ok(Some(line)) => {
                        is_stamped = line.timestamp_ms.is_some();
                        self.scratch.push_extras(line.timestamp_ms, line.exemplar);
                        self.scratch.values.push(line.value);
                        at += len + line.len;
                    }
                    Ok(None) => return (entry, at, Some(StopReason::NeedMore)),
                    // Fall back to the full parser, which reports the error if there is one.
                    Err(_) => return (entry, at, Some(StopReason::Differs)),
                }
            }
            entry += 1;
        }
        (entry, at, None)
    }

    /// Searches the next few expected lines for one that `rest` starts with, and jumps to it if
    /// found.
    fn look_ahead(&mut self, layout: &Layout, rest: &[u8]) -> bool {
        let mut run = self.run;
        let mut entry = self.entry;
        // Compare fewer lines once the hash index of the expected lines exists, because a look-up
        // in it is cheaper than many comparisons.
        let entries = match self.scratch.index.is_built() {
            true => LOOK_AHEAD_INDEXED,
            false => LOOK_AHEAD,
        };
        for _ in 0..entries {
            let Some(text) = layout.runs.get(run) else {
                return false;
            };
            entry += 1;
            if entry >= text.to {
                run += 1;
                let Some(next) = layout.runs.get(run) else {
                    return false;
                };
                entry = next.from;
            }
            let block = &layout.runs[run].block;
            if block.matches_start(entry, rest, &self.hasher) {
                let line_index = layout.line_index(run, entry);
                if self.scratch.matched_lines.contains(line_index) {
                    continue;
                }
                self.jump(layout, line_index);
                return true;
            }
        }
        false
    }

    /// Records a parsed sample line, as either a known line that has moved or a new one.
    fn record_parsed(
        &mut self,
        expected: Option<&Layout>,
        piece: &Piece<'_>,
    ) -> Result<(), ParseError> {
        if piece.prefix.len() > PREFIX_BYTES_MAX {
            return Err(ParseError {
                offset: 0,
                reason: format!(
                    "one sample's comments, name and labels exceed {PREFIX_BYTES_MAX} bytes"
                ),
                near: String::new(),
            });
        }
        let hash = prefix_hash(&self.hasher, piece.prefix);
        let at = self.scratch.values.len() as u32;
        let known = expected.and_then(|layout| {
            self.find(layout, hash, piece.prefix)
                .map(|line_index| (layout, line_index))
        });
        match known {
            Some((layout, line_index)) => {
                self.jump(layout, line_index);
                self.step(layout);
            }
            None => {
                let scratch = &mut self.scratch;
                let new = scratch.new_lines.len();
                scratch.new_lines.push(self.dialect, piece, hash);
                match scratch.segments.last_mut() {
                    Some(Segment {
                        len,
                        source: LineSource::New(_),
                        ..
                    }) => *len += 1,
                    _ => scratch.segments.push(Segment {
                        at,
                        len: 1,
                        source: LineSource::New(new),
                    }),
                }
            }
        }
        self.parsed_count += 1;
        self.scratch
            .push_extras(piece.timestamp_ms, piece.exemplar.clone());
        self.scratch.values.push(piece.value);
        Ok(())
    }

    /// An expected line with this text that has not been matched.
    pub(super) fn find(&mut self, layout: &Layout, hash: u64, prefix: &[u8]) -> Option<u32> {
        if layout.len() == 0 {
            return None;
        }
        let scratch = &mut self.scratch;
        if !scratch.index.is_built() {
            scratch.index.build(layout);
        }
        let used = &scratch.matched_lines;
        scratch.index.find(hash as u32, |line_index| {
            !used.contains(line_index) && layout.is_prefix(line_index, hash, prefix)
        })
    }

    /// Makes line `raw` of the layout the next expected one. The current `Segment` of matched lines
    /// must have been closed.
    fn jump(&mut self, layout: &Layout, line_index: u32) {
        self.has_jumped_back |= line_index < self.segment_start;
        (self.run, self.entry) = layout.locate(line_index);
        self.segment_start = line_index;
    }

    /// Advances to the next expected line.
    fn step(&mut self, layout: &Layout) {
        self.entry += 1;
        if self.entry == layout.runs[self.run].to {
            self.run += 1;
            self.entry = layout.runs.get(self.run).map_or(0, |run| run.from);
        }
    }

    /// Ends the current `Segment` of matched lines before line `raw` of the layout.
    fn close_segment_at(&mut self, line_index: u32) {
        if line_index > self.segment_start {
            let len = line_index - self.segment_start;
            let at = self.scratch.values.len() as u32 - len;
            self.scratch
                .matched_lines
                .insert(self.segment_start, line_index);
            match self.scratch.segments.last_mut() {
                Some(Segment {
                    len: have,
                    source: LineSource::Old(from),
                    ..
                }) if *from + *have == self.segment_start => {
                    *have += len;
                }
                _ => self.scratch.segments.push(Segment {
                    at,
                    len,
                    source: LineSource::Old(self.segment_start),
                }),
            }
        }
        self.segment_start = line_index;
    }

    /// Ends the current range of matched lines. Afterwards the ranges in `scratch.segments` cover
    /// all sample lines read.
    pub(crate) fn close_segment(&mut self) {
        if let Some(layout) = self.expected.take() {
            self.close_segment_at(layout.line_index(self.run, self.entry));
            self.expected = Some(layout);
        }
    }

    /// Adds the line number to `error`, by counting the newlines of the samples read before `rest`.
    fn error_with_line(&mut self, rest: &[u8], error: ParseError) -> BodyError {
        self.close_segment();
        let mut line = 1;
        let mut prefix = Vec::new();
        for segment in &self.scratch.segments {
            for offset in 0..segment.len {
                line += 1;
                match (segment.source, &self.expected) {
                    (LineSource::Old(from), Some(layout)) => {
                        prefix.clear();
                        layout.push_prefix(from + offset, &mut prefix);
                        line += newlines(&prefix);
                    }
                    (LineSource::Old(_), None) => {}
                    (LineSource::New(from), _) => {
                        line += newlines(&self.scratch.new_lines.prefix(from + offset));
                    }
                }
            }
        }
        BodyError::new(line, rest, error)
    }
}
