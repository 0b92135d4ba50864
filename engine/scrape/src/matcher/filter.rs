//! Removes lines from what the matcher has read, as if the body did not have them.
//!
//! The filter takes the matcher's lines in parts while the body is read, so removed lines need
//! memory only for their values and their `Orphans`. It puts the remaining ones back at the end.

use super::derive::Derivation;
use super::derived_block::DerivedBlock;
use super::hashed::Syntaxes;
use super::inherit::name_of;
use super::kinds;
use super::layout::Layout;
use super::orphans::Orphans;
use super::scratch::{Segment, Source};
use super::seal::seal;
use super::text_block::{EntryKind, Fresh, TextBlock, prefix_hash};
use super::walk::Matcher;
use crate::need::Need;
use ahash::RandomState;
use ringscrape_exposition::{Dialect, Piece};
use ringscrape_wal::definition::{Block, FamilyKind};
use std::ops::Range;
use std::rc::Rc;

/// Gets a series as a block and an index in it, and returns the group that it belongs to.
pub(crate) type Judge<'a> = &'a mut dyn FnMut(&Block, u32) -> u64;

/// A sample line that is still needed.
#[derive(Debug, Clone, Copy)]
struct Line {
    /// Its index in the body.
    raw: u32,
    /// Its index in the expected lines, or in `Filter::fresh`.
    source: Source,
    /// `None` if relabelling leaves no series.
    group: Option<u64>,
    /// The type under which its labels are parsed.
    kind: Option<FamilyKind>,
}

/// Where the text of lines is.
struct Texts<'a> {
    old: Option<&'a Layout>,
    fresh: &'a Fresh,
    buffer: Vec<u8>,
}

impl<'a> Texts<'a> {
    fn locate(&self, raw: u32) -> (&'a TextBlock, u32) {
        let old = self.old.expect("BUG: matched lines lack a layout");
        let (run, entry) = old.locate(raw);
        (&old.runs[run].block, entry)
    }

    fn has_comments(&self, line: Line) -> bool {
        match line.source {
            Source::New(index) => self.fresh.comments(index).contains(&b'#'),
            Source::Old(raw) => {
                let (block, entry) = self.locate(raw);
                block.all_comments(&[entry], |text| text.contains(&b'#'))
            }
        }
    }

    /// A line's text before its value, and the range of its name and labels in that.
    fn prefix(&mut self, line: Line) -> (&[u8], Range<usize>) {
        self.buffer.clear();
        let series = match line.source {
            Source::New(index) => {
                self.buffer.extend_from_slice(&self.fresh.prefix(index));
                let start = self.fresh.comments(index).len();
                start..start + self.fresh.series(index).len()
            }
            Source::Old(raw) => {
                let (block, entry) = self.locate(raw);
                let (start, end) = block.push_prefix(entry, &mut self.buffer);
                start as usize..end as usize
            }
        };
        (&self.buffer, series)
    }
}

/// The lines that have been taken from a matcher.
#[derive(Debug, Default)]
pub(crate) struct Filter {
    lines: Vec<Line>,
    fresh: Fresh,
    orphans: Orphans,
    syntaxes: Syntaxes,
    in_force: FamilyKind,
    /// Whether a line fails the scrape, so that later ones do not matter.
    has_reject: bool,
    /// For the line number of an error: the ranges of expected lines that were taken, and the
    /// number of other lines.
    matched: Vec<(u32, u32)>,
    other_lines: u64,
}

impl Filter {
    /// The number of lines that are still needed.
    pub(crate) fn len(&self) -> usize {
        self.lines.len()
    }

    /// Takes the lines that `matcher` has read since the last call, and relabels them.
    pub(crate) fn take(
        &mut self,
        matcher: &mut Matcher,
        derivation: &Derivation,
        judge: Judge<'_>,
    ) {
        matcher.close();
        matcher.forget_guess();
        let (scratch, old) = (&mut matcher.scratch, matcher.expect.as_deref());
        let (segments, fresh) = (&scratch.segments, &mut scratch.fresh);
        self.in_force = kinds::resolve_part(self.in_force, old, segments, fresh);
        let mut of_fresh = fresh.cuts().flat_map(|(from, to)| {
            let block = fresh.block(matcher.dialect, from, to);
            let derived = Rc::new(derivation.derive(&block, &[], &matcher.hasher));
            (0..to - from).map(move |entry| (derived.clone(), entry, block.kinds[entry as usize]))
        });
        for segment in segments {
            match (segment.source, old) {
                (Source::New(from), _) => {
                    for (offset, (derived, entry, kind)) in (0..segment.len).zip(&mut of_fresh) {
                        let place = (segment.at + offset, Source::New(self.fresh.len()));
                        if self.push(place, kind, (&derived, entry), judge) {
                            self.fresh.push_from(fresh, from + offset);
                            self.seal_if_due(derivation, matcher.dialect, &matcher.hasher);
                        }
                    }
                }
                (Source::Old(from), Some(old)) => {
                    self.matched.push((from, from + segment.len));
                    let mut offset = 0;
                    while offset < segment.len {
                        let (run, first) = old.locate(from + offset);
                        let run = &old.runs[run];
                        let derived = match old.derivation.id == derivation.id {
                            true => run.derived.clone(),
                            false => derivation
                                .pair(&run.block, &[], &matcher.hasher)
                                .derived
                                .clone(),
                        };
                        for entry in first..run.to.min(first + segment.len - offset) {
                            let place = (segment.at + offset, Source::Old(from + offset));
                            self.push(
                                place,
                                run.block.kinds[entry as usize],
                                (&derived, entry),
                                judge,
                            );
                            offset += 1;
                        }
                    }
                }
                (Source::Old(_), None) => debug_assert!(false, "BUG: matched lines lack a layout"),
            }
        }
        drop(of_fresh);
        let lines = (0..fresh.len()).map(|line| 1 + newlines(&fresh.prefix(line)));
        self.other_lines += lines.sum::<u64>();
        scratch.fresh.clear();
        scratch.segments.clear();
    }

    /// Lines that relabelling drops need no place, so any number of them may remain.
    fn seal_if_due(&mut self, derivation: &Derivation, dialect: Dialect, hasher: &RandomState) {
        if self.fresh.is_seal_due() {
            seal(
                &mut self.fresh,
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
        (raw, source): (u32, Source),
        kind: EntryKind,
        (derived, entry): (&DerivedBlock, u32),
        judge: Judge<'_>,
    ) -> bool {
        if self.has_reject {
            return false;
        }
        let reject = derived.rejects.binary_search_by_key(&entry, |(at, _)| *at);
        self.has_reject = reject.is_ok();
        let series = derived.kept(entry).map(|kept| derived.series(kept));
        self.lines.push(Line {
            raw,
            source,
            group: series.map(|(block, index)| judge(block, index)),
            kind: kind.used,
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
        let (mut lines, fresh) = (
            std::mem::take(&mut self.lines),
            std::mem::take(&mut self.fresh),
        );
        let (old, dialect) = (matcher.expect.clone(), matcher.dialect);
        let mut texts = Texts {
            old: old.as_deref(),
            fresh: &fresh,
            buffer: Vec::new(),
        };
        for line in lines.extract_if(.., |line| !stays(line)) {
            if texts.has_comments(line) {
                self.orphans.add(dialect, texts.prefix(line).0, line.raw);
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
                self.orphans.pass(dialect, texts.prefix(line).0);
            }
            if has_orphans && line.group.is_some() {
                let (prefix, series) = texts.prefix(line);
                let name = name_of(dialect, &prefix[series.clone()]);
                let comments = self.orphans.take(&name);
                if !comments.is_empty() {
                    let series = comments.len() + series.start..comments.len() + series.end;
                    self.keep_as(matcher, line, &[&comments, prefix].concat(), series);
                    continue;
                }
            }
            self.keep(&fresh, line);
        }
    }

    fn keep(&mut self, fresh: &Fresh, mut line: Line) {
        if let Source::New(index) = line.source {
            line.source = Source::New(self.fresh.len());
            self.fresh.push_from(fresh, index);
        }
        self.lines.push(line);
    }

    /// Adds a line with a `prefix` that has more comments. The last body usually had it so too.
    fn keep_as(&mut self, matcher: &mut Matcher, line: Line, prefix: &[u8], series: Range<usize>) {
        let (hash, new) = (prefix_hash(&matcher.hasher, prefix), self.fresh.len());
        let known = (matcher.expect.clone()).and_then(|old| matcher.find(&old, hash, prefix));
        let source = known.map_or(Source::New(new), Source::Old);
        self.lines.push(Line { source, ..line });
        if let Some(raw) = known {
            return matcher.scratch.used.insert(raw, raw + 1);
        }
        let piece = Piece {
            prefix,
            series: &prefix[series],
            value: 0.0,
            timestamp_ms: None,
            exemplar: None,
            len: 0,
        };
        self.fresh.push(matcher.dialect, &piece, hash);
        if let Some(kind) = line.kind {
            self.fresh.set_kind(new, kind);
        }
    }

    /// Makes the remaining lines the whole of what `matcher` has read, and renumbers their samples.
    pub(crate) fn put_back(self, matcher: &mut Matcher) {
        let scratch = &mut matcher.scratch;
        debug_assert!(scratch.segments.is_empty(), "BUG: lines were not taken");
        for (line, at) in self.lines.iter().zip(0..) {
            scratch.values[at as usize] = scratch.values[line.raw as usize];
            let (len, source) = (1, line.source);
            match scratch.segments.last_mut() {
                Some(last) if follows(last, source) => last.len += 1,
                _ => scratch.segments.push(Segment { at, len, source }),
            }
        }
        scratch.values.truncate(self.lines.len());
        scratch.fresh = self.fresh;
        let renumber = |raw: &mut u32| {
            let found = self.lines.binary_search_by_key(raw, |line| line.raw);
            found.map(|at| *raw = at as u32).is_ok()
        };
        scratch.stamps.retain_mut(|(raw, _)| renumber(raw));
        scratch.starts.retain_mut(|(raw, _)| renumber(raw));
        scratch.exemplars.retain_mut(|one| renumber(&mut one.raw));
        scratch.histograms.retain_mut(|one| renumber(&mut one.raw));
    }

    /// How many lines of the body have been taken, comments included.
    pub(crate) fn lines_taken(&self, matcher: &Matcher) -> u64 {
        let (mut lines, mut prefix) = (self.other_lines, Vec::new());
        if let Some(old) = &matcher.expect {
            for raw in self.matched.iter().flat_map(|&(from, to)| from..to) {
                prefix.clear();
                old.push_prefix(raw, &mut prefix);
                lines += 1 + newlines(&prefix);
            }
        }
        lines
    }

    /// The memory needed for the remaining lines, if each new one later takes `line_bytes`.
    pub(crate) fn need(&self, line_bytes: usize) -> Need {
        self.fresh.need(line_bytes)
            + Need::buffer(size_of_val(&*self.lines) + size_of_val(&*self.matched))
            + Need::buffer(self.orphans.memory_bytes())
    }
}

/// Whether the line at `source` comes right after those of `segment`.
fn follows(segment: &Segment, source: Source) -> bool {
    match (segment.source, source) {
        (Source::Old(from), Source::Old(next)) => from + segment.len == next,
        (Source::New(_), Source::New(_)) => true,
        _ => false,
    }
}

fn newlines(bytes: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', bytes).count() as u64
}
