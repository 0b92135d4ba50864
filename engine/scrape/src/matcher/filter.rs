//! Removes lines from what the matcher has read, as if the body did not have them.
//!
//! The filter takes the matcher's lines in parts while the body is read, so removed lines need
//! memory only for their values and their `OrphanedFamilies`. It puts the remaining ones back at
//! the end.

use super::derive::Derivation;
use super::derived_block::DerivedBlock;
use super::hashed::SyntaxInterners;
use super::inherit::name_of;
use super::kinds;
use super::layout::Layout;
use super::orphans::OrphanedFamilies;
use super::scratch::{LineSource, Segment};
use super::seal::seal;
use super::text_block::{EntryKind, NewLines, TextBlock, prefix_hash};
use super::walk::Matcher;
use crate::memory_need::MemoryNeed;
use ahash::RandomState;
use ringscrape_exposition::{Dialect, Piece};
use ringscrape_wal::definition::{Block, FamilyKind};
use std::ops::Range;
use std::rc::Rc;

/// Gets a series as a block and an index in it, and returns the group that it belongs to.
pub(crate) type GroupOfSeries<'a> = &'a mut dyn FnMut(&Block, u32) -> u64;

/// A sample line that is still needed.
#[derive(Debug, Clone, Copy)]
struct Line {
    /// Its index in the body.
    line_index: u32,
    /// The line's index among the expected lines or among the filter's new lines.
    source: LineSource,
    /// `None` if relabelling leaves no series.
    group: Option<u64>,
    /// The type under which its labels are parsed.
    kind: Option<FamilyKind>,
}

/// The two places that hold the text of lines: the previous layout and the new lines.
struct LineSources<'a> {
    old: Option<&'a Layout>,
    new_lines: &'a NewLines,
    buffer: Vec<u8>,
}

impl<'a> LineSources<'a> {
    fn locate(&self, line_index: u32) -> (&'a TextBlock, u32) {
        let old = self.old.expect("BUG: matched lines lack a layout");
        let (run, entry) = old.locate(line_index);
        (&old.runs[run].block, entry)
    }

    fn has_comments(&self, line: Line) -> bool {
        match line.source {
            LineSource::New(index) => self.new_lines.comments(index).contains(&b'#'),
            LineSource::Old(line_index) => {
                let (block, entry) = self.locate(line_index);
                block.all_comments(&[entry], |text| text.contains(&b'#'))
            }
        }
    }

    /// A line's text before its value, and the range of its name and labels in that.
    fn prefix(&mut self, line: Line) -> (&[u8], Range<usize>) {
        self.buffer.clear();
        let series = match line.source {
            LineSource::New(index) => {
                self.buffer.extend_from_slice(&self.new_lines.prefix(index));
                let start = self.new_lines.comments(index).len();
                start..start + self.new_lines.series(index).len()
            }
            LineSource::Old(line_index) => {
                let (block, entry) = self.locate(line_index);
                let (start, end) = block.push_prefix(entry, &mut self.buffer);
                start as usize..end as usize
            }
        };
        (&self.buffer, series)
    }
}

/// The lines that have been taken from a matcher.
#[derive(Debug, Default)]
pub(crate) struct LineFilter {
    lines: Vec<Line>,
    new_lines: NewLines,
    orphans: OrphanedFamilies,
    syntaxes: SyntaxInterners,
    current_kind: FamilyKind,
    /// Whether a line fails the scrape, so that later ones do not matter.
    has_reject: bool,
    /// For the line number of an error: the ranges of expected lines that were taken, and the
    /// number of other lines.
    matched: Vec<(u32, u32)>,
    other_lines: u64,
}

impl LineFilter {
    /// The number of lines that are still needed.
    pub(crate) fn len(&self) -> usize {
        self.lines.len()
    }

    /// Takes the lines that `matcher` has read since the last call, and relabels them.
    pub(crate) fn take_lines(
        &mut self,
        matcher: &mut Matcher,
        derivation: &Derivation,
        judge: GroupOfSeries<'_>,
    ) {
        matcher.close_segment();
        matcher.forget_guess();
        let scratch = &mut matcher.scratch;
        let old = matcher.expected.as_deref();
        let segments = &scratch.segments;
        let new_lines = &mut scratch.new_lines;
        self.current_kind = kinds::resolve_part(self.current_kind, old, segments, new_lines);
        let mut of_fresh = new_lines.block_bounds().flat_map(|(from, to)| {
            let block = new_lines.block(matcher.dialect, from, to);
            let derived = Rc::new(derivation.relabel_block(&block, &[], &matcher.hasher));
            (0..to - from).map(move |entry| (derived.clone(), entry, block.kinds[entry as usize]))
        });
        for segment in segments {
            match (segment.source, old) {
                (LineSource::New(from), _) => {
                    for (offset, (derived, entry, kind)) in (0..segment.len).zip(&mut of_fresh) {
                        let source = LineSource::New(self.new_lines.len());
                        if self.push(segment.at + offset, source, kind, &derived, entry, judge) {
                            self.new_lines.push_from(new_lines, from + offset);
                            self.seal_if_due(derivation, matcher.dialect, &matcher.hasher);
                        }
                    }
                }
                (LineSource::Old(from), Some(old)) => {
                    self.matched.push((from, from + segment.len));
                    let mut offset = 0;
                    while offset < segment.len {
                        let (run, first) = old.locate(from + offset);
                        let run = &old.runs[run];
                        let derived = match old.derivation.id == derivation.id {
                            true => run.derived.clone(),
                            false => derivation
                                .block_pair(&run.block, &[], &matcher.hasher)
                                .derived
                                .clone(),
                        };
                        for entry in first..run.to.min(first + segment.len - offset) {
                            self.push(
                                segment.at + offset,
                                LineSource::Old(from + offset),
                                run.block.kinds[entry as usize],
                                &derived,
                                entry,
                                judge,
                            );
                            offset += 1;
                        }
                    }
                }
                (LineSource::Old(_), None) => {
                    debug_assert!(false, "BUG: matched lines lack a layout")
                }
            }
        }
        drop(of_fresh);
        let lines = (0..new_lines.len()).map(|line| 1 + newlines(&new_lines.prefix(line)));
        self.other_lines += lines.sum::<u64>();
        scratch.new_lines.clear();
        scratch.segments.clear();
    }

    /// Seals the new lines (see `seal`) if there are many. Lines that relabelling drops do not
    /// count towards the limit, so any number of them may accumulate.
    fn seal_if_due(&mut self, derivation: &Derivation, dialect: Dialect, hasher: &RandomState) {
        if self.new_lines.is_seal_due() {
            seal(
                &mut self.new_lines,
                derivation,
                dialect,
                hasher,
                &mut self.syntaxes,
            );
        }
    }

    /// Adds line `entry` of a block, and returns whether it did.
    fn push(
        &mut self,
        line_index: u32,
        source: LineSource,
        kind: EntryKind,
        derived: &DerivedBlock,
        entry: u32,
        judge: GroupOfSeries<'_>,
    ) -> bool {
        if self.has_reject {
            return false;
        }
        let reject = derived.rejects.binary_search_by_key(&entry, |(at, _)| *at);
        self.has_reject = reject.is_ok();
        let series = derived.kept_index(entry).map(|kept| derived.series(kept));
        self.lines.push(Line {
            line_index,
            source,
            group: series.map(|(block, index)| judge(block, index)),
            kind: kind.parsed_as,
        });
        true
    }

    /// Removes the lines of the groups for which `keeps` is false. `is_last` says that the body has
    /// ended.
    ///
    /// HELP and TYPE belong to the first line of a family. If that is removed, they go to the
    /// first remaining one, which is known only at the end.
    pub(crate) fn retain(
        &mut self,
        matcher: &mut Matcher,
        derivation: &Derivation,
        is_last: bool,
        keeps: impl Fn(u64) -> bool,
    ) {
        let stays = |line: &Line| line.group.is_none_or(&keeps);
        if self.lines.iter().all(stays) && (!is_last || self.orphans.is_empty()) {
            return;
        }
        let mut lines = std::mem::take(&mut self.lines);
        let new_lines = std::mem::take(&mut self.new_lines);
        let old = matcher.expected.clone();
        let dialect = matcher.dialect;
        let mut texts = LineSources {
            old: old.as_deref(),
            new_lines: &new_lines,
            buffer: Vec::new(),
        };
        for line in lines.extract_if(.., |line| !stays(line)) {
            if texts.has_comments(line) {
                self.orphans
                    .add(dialect, texts.prefix(line).0, line.line_index);
            }
        }
        if !is_last && self.orphans.is_too_large() {
            self.orphans.shrink(lines.iter().map(|line| {
                let (prefix, series) = texts.prefix(*line);
                name_of(dialect, &prefix[series]).into_owned()
            }));
        }
        for line in lines {
            self.seal_if_due(derivation, dialect, &matcher.hasher);
            let has_orphans = is_last && !self.orphans.is_empty();
            if has_orphans && texts.has_comments(line) {
                self.orphans.note_declared(dialect, texts.prefix(line).0);
            }
            if has_orphans && line.group.is_some() {
                let (prefix, series) = texts.prefix(line);
                let name = name_of(dialect, &prefix[series.clone()]);
                let comments = self.orphans.take(&name);
                if !comments.is_empty() {
                    let series = comments.len() + series.start..comments.len() + series.end;
                    self.keep_with_prefix(matcher, line, &[&comments, prefix].concat(), series);
                    continue;
                }
            }
            self.keep(&new_lines, line);
        }
    }

    fn keep(&mut self, new_lines: &NewLines, mut line: Line) {
        if let LineSource::New(index) = line.source {
            line.source = LineSource::New(self.new_lines.len());
            self.new_lines.push_from(new_lines, index);
        }
        self.lines.push(line);
    }

    /// Keeps a line with a new `prefix`, which includes the comments of removed lines. The previous
    /// body usually had the same prefix after filtering.
    fn keep_with_prefix(
        &mut self,
        matcher: &mut Matcher,
        line: Line,
        prefix: &[u8],
        series: Range<usize>,
    ) {
        let hash = prefix_hash(&matcher.hasher, prefix);
        let new = self.new_lines.len();
        let known = matcher
            .expected
            .clone()
            .and_then(|old| matcher.find(&old, hash, prefix));
        let source = known.map_or(LineSource::New(new), LineSource::Old);
        self.lines.push(Line { source, ..line });
        if let Some(line_index) = known {
            return matcher
                .scratch
                .matched_lines
                .insert(line_index, line_index + 1);
        }
        let piece = Piece {
            prefix,
            series: &prefix[series],
            value: 0.0,
            timestamp_ms: None,
            exemplar: None,
            len: 0,
        };
        self.new_lines.push(matcher.dialect, &piece, hash);
        if let Some(kind) = line.kind {
            self.new_lines.set_kind(new, kind);
        }
    }

    /// Replaces the lines that `matcher` has read with the remaining lines, and renumbers their
    /// samples.
    pub(crate) fn put_back(self, matcher: &mut Matcher) {
        let scratch = &mut matcher.scratch;
        debug_assert!(scratch.segments.is_empty(), "BUG: lines were not taken");
        for (line, at) in self.lines.iter().zip(0..) {
            scratch.values[at as usize] = scratch.values[line.line_index as usize];
            let len = 1;
            let source = line.source;
            match scratch.segments.last_mut() {
                Some(last) if follows(last, source) => last.len += 1,
                _ => scratch.segments.push(Segment { at, len, source }),
            }
        }
        scratch.values.truncate(self.lines.len());
        scratch.new_lines = self.new_lines;
        let renumber = |line_index: &mut u32| {
            let found = self
                .lines
                .binary_search_by_key(line_index, |line| line.line_index);
            found.map(|at| *line_index = at as u32).is_ok()
        };
        scratch
            .timestamps
            .retain_mut(|(line_index, _)| renumber(line_index));
        scratch
            .start_timestamps
            .retain_mut(|(line_index, _)| renumber(line_index));
        scratch
            .exemplars
            .retain_mut(|exemplar| renumber(&mut exemplar.line_index));
        scratch
            .histograms
            .retain_mut(|histogram| renumber(&mut histogram.line_index));
    }

    /// How many lines of the body have been taken, comments included.
    pub(crate) fn lines_taken(&self, matcher: &Matcher) -> u64 {
        let mut lines = self.other_lines;
        let mut prefix = Vec::new();
        if let Some(old) = &matcher.expected {
            for line_index in self.matched.iter().flat_map(|&(from, to)| from..to) {
                prefix.clear();
                old.push_prefix(line_index, &mut prefix);
                lines += 1 + newlines(&prefix);
            }
        }
        lines
    }

    /// The memory needed for the remaining lines, if each new one later takes `line_bytes`.
    pub(crate) fn memory_need(&self, line_bytes: usize) -> MemoryNeed {
        self.new_lines.memory_need(line_bytes)
            + MemoryNeed::buffer(size_of_val(&*self.lines) + size_of_val(&*self.matched))
            + MemoryNeed::buffer(self.orphans.memory_bytes())
    }
}

/// Whether the line at `source` comes right after those of `segment`.
fn follows(segment: &Segment, source: LineSource) -> bool {
    match (segment.source, source) {
        (LineSource::Old(from), LineSource::Old(next)) => from + segment.len == next,
        (LineSource::New(_), LineSource::New(_)) => true,
        _ => false,
    }
}

fn newlines(bytes: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', bytes).count() as u64
}
