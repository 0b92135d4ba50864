//! A body's layout: its lines without their values, stored as ranges (runs) of shared text blocks,
//! and how these lines map to the series of a WAL record.

use super::collide::{Collisions, RepeatedLine};
use super::derive::Derivation;
use super::line_set::LineSet;
use super::run::{TextRun, is_regrouped, is_scattered};
use super::series_hash::SeriesHasher;
use ringscrape_exposition::Dialect;
use ringscrape_wal::definition::{self as wal, Id, next_id};
use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;

/// A body without its values. Immutable and shared by all targets that expose the same text.
#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) derivation: Rc<Derivation>,
    pub(crate) dialect: Dialect,
    pub(crate) runs: Box<[TextRun]>,
    /// For each run (a range of lines in a text block), the index in the body of its first sample
    /// line. In ascending order.
    starts: Box<[u32]>,
    len: u32,
    /// The sample lines with an honoured explicit timestamp.
    pub(crate) timestamped: LineSet,
    /// The lines whose labels collide after relabelling.
    pub(crate) collisions: Collisions,
    /// The text after the last sample line, or `None` if the scrape failed.
    pub(crate) tail: Option<Box<[u8]>>,
    /// The number of sample lines that relabelling kept, including those that repeat another line's
    /// labels.
    pub(crate) kept: u32,
    /// Its key in `Tables::layouts`.
    pub(super) hash: u64,
    wal_id: Id,
    record_plan: OnceCell<RecordPlan>,
}

/// The sample lines of a layout that are written to the WAL, and their order in the record.
#[derive(Debug)]
pub(crate) struct RecordPlan {
    /// The ranges of sample lines whose values are written to the WAL, in ascending order.
    pub(crate) ranges: Box<[(u32, u32)]>,
    /// The position of each written value in the record. Empty if the values keep the body's order.
    pub(crate) order: Box<[u32]>,
    /// Sum of the ranges' lengths.
    pub(crate) len: u32,
    /// The series of the written values, followed by the automatic series (`up`, `scrape_*`).
    pub(crate) layout: Arc<wal::Layout>,
}

/// Series that are consecutive both in the body and in a block. A block has at most 1,000 series,
/// so the indices fit in 16 bits.
#[derive(Clone, Copy)]
struct SeriesRange<'a> {
    /// What `sort_by_block` sorts by.
    key: u64,
    block: &'a Arc<wal::Block>,
    /// The index of the first series in the block.
    entry: u16,
    count: u16,
    /// The index of the first series among those written to the WAL, in body order.
    position: u32,
}

/// Maps the indices of sample lines, queried in ascending order, to indices among the values that
/// are written to the WAL. Any reordering of the values (`Logged::order`) is not applied yet.
pub(crate) struct Positions<'a> {
    ranges: &'a [(u32, u32)],
    before: u32,
}

impl Positions<'_> {
    /// The index of sample line `raw` among the record's values, if it is written to the WAL. `raw`
    /// must not decrease between calls.
    pub(crate) fn of(&mut self, line_index: u32) -> Option<u32> {
        while let Some(&(from, to)) = self.ranges.first() {
            if line_index < to {
                return (line_index >= from).then(|| self.before + line_index - from);
            }
            self.before += to - from;
            self.ranges = &self.ranges[1..];
        }
        None
    }
}

impl Layout {
    pub(super) fn new(
        hash: u64,
        derivation: Rc<Derivation>,
        dialect: Dialect,
        runs: Vec<TextRun>,
        stamped: LineSet,
        collisions: Collisions,
        tail: Option<Box<[u8]>>,
    ) -> Self {
        let mut starts = Vec::with_capacity(runs.len());
        let mut len = 0;
        let mut kept = 0;
        for run in &runs {
            starts.push(len);
            len += run.to - run.from;
            kept += run.derived.kept_before(run.to) - run.derived.kept_before(run.from);
        }
        Self {
            derivation,
            dialect,
            runs: runs.into(),
            starts: starts.into(),
            len,
            timestamped: stamped,
            collisions,
            tail,
            kept,
            hash,
            wal_id: next_id(),
            record_plan: OnceCell::new(),
        }
    }

    /// Unique in this process; never reused.
    pub(crate) fn id(&self) -> Id {
        self.wal_id
    }

    /// How many sample lines there are.
    #[inline]
    pub(crate) fn len(&self) -> u32 {
        self.len
    }

    /// Returns the index of the run (a range of lines in a text block) that holds sample line
    /// `raw`, and the line's index in that block. If `raw` is one past the last line, returns the
    /// number of runs and 0.
    pub(crate) fn locate(&self, line_index: u32) -> (usize, u32) {
        if line_index >= self.len {
            return (self.runs.len(), 0);
        }
        let run = self.starts.partition_point(|&start| start <= line_index) - 1;
        (run, self.runs[run].from + (line_index - self.starts[run]))
    }

    /// The inverse of `locate`: the index in the body of line `entry` of a text block. `run`
    /// selects the range of lines that refers to that block. Returns the number of lines if `run`
    /// is past the last range.
    #[inline]
    pub(crate) fn line_index(&self, run: usize, entry: u32) -> u32 {
        match self.runs.get(run) {
            Some(text) => self.starts[run] + (entry - text.from),
            None => self.len,
        }
    }

    /// Appends everything before the value of a sample line.
    pub(crate) fn push_prefix(&self, line_index: u32, out: &mut Vec<u8>) {
        let (run, entry) = self.locate(line_index);
        self.runs[run].block.push_prefix(entry, out);
    }

    /// Whether `prefix`, whose hash is `hash`, is everything before the value of a sample line.
    pub(crate) fn is_prefix(&self, line_index: u32, hash: u64, prefix: &[u8]) -> bool {
        let (run, entry) = self.locate(line_index);
        self.runs[run].block.is_prefix(entry, hash, prefix)
    }

    /// Name and labels of a sample line as exposed. Overwrites `out`.
    pub(crate) fn series<'a>(&self, line_index: u32, out: &'a mut Vec<u8>) -> &'a [u8] {
        let (run, entry) = self.locate(line_index);
        self.runs[run].block.series(entry, out)
    }

    /// The series of sample line `raw`, as a block of series and an index in it. `None` if
    /// relabelling dropped the line.
    pub(crate) fn kept(&self, line_index: u32) -> Option<(&Arc<wal::Block>, u32)> {
        let (run, entry) = self.locate(line_index);
        let derived = &self.runs[run].derived;
        derived.kept_index(entry).map(|index| derived.series(index))
    }

    /// For each sample line, whether relabelling kept it.
    pub(crate) fn are_kept(&self) -> impl Iterator<Item = bool> + '_ {
        let runs = self.runs.iter();
        runs.flat_map(|run| (run.from..run.to).map(|entry| run.derived.kept_index(entry).is_some()))
    }

    /// The hash of a sample line's final labels. `None` if relabelling dropped the line.
    pub(crate) fn labels_hash(&self, line_index: u32, hasher: &SeriesHasher) -> Option<u32> {
        let (run, entry) = self.locate(line_index);
        let derived = &self.runs[run].derived;
        derived
            .kept_index(entry)
            .map(|kept| hasher.hash(derived, kept))
    }

    /// Whether a line may have the name of an automatic series, such as `up`.
    pub(crate) fn exposes_automatic(&self) -> bool {
        self.runs
            .iter()
            .any(|run| !run.derived.automatic_name_indices.is_empty())
    }

    /// Whether a sample line has an honoured explicit timestamp.
    pub(crate) fn has_timestamp(&self, line_index: u32) -> bool {
        self.timestamped.contains(line_index)
    }

    /// The index of the first sample line that has the same final labels as line `raw`.
    pub(crate) fn first_line_of_series(&self, line_index: u32) -> u32 {
        self.collisions
            .get(line_index)
            .map_or(line_index, |same| same.first)
    }

    /// Whether a sample line is dropped as a duplicate of an earlier line of the same series.
    pub(crate) fn is_duplicate(&self, line_index: u32) -> bool {
        self.collisions
            .get(line_index)
            .is_some_and(|same| same.is_duplicate)
    }

    /// The number of samples that count towards `sample_limit`: the lines that relabelling kept,
    /// minus exact repeats of a line.
    pub(crate) fn counted_samples(&self) -> u32 {
        let again = self
            .collisions
            .repeats
            .iter()
            .filter(|same| same.is_exact_repeat);
        self.kept - again.count() as u32
    }

    /// The number of sample lines before line `to` that relabelling kept.
    pub(crate) fn kept_before(&self, to: u32) -> u32 {
        let mut kept = 0;
        for (run, start) in self.runs.iter().zip(&self.starts) {
            if *start >= to {
                break;
            }
            let end = run.to.min(run.from + (to - start));
            kept += run.derived.kept_before(end) - run.derived.kept_before(run.from);
        }
        kept
    }

    /// The lines that are written to the WAL and their order, built on first use. The layout must
    /// contain no line that fails the scrape.
    pub(crate) fn record_plan(&self) -> &RecordPlan {
        self.record_plan.get_or_init(|| self.build_record_plan())
    }

    /// Returns a mapper from sample line indices to indices of the record's values. Query it in
    /// ascending order.
    pub(crate) fn positions(&self) -> Positions<'_> {
        Positions {
            ranges: &self.record_plan().ranges,
            before: 0,
        }
    }

    fn build_record_plan(&self) -> RecordPlan {
        let mut ranges: Vec<(u32, u32)> = Vec::new();
        let mut pieces = Vec::with_capacity(self.runs.len());
        let mut len = 0;
        let same = self.collisions.repeats.iter();
        let mut duplicates = same.clone().filter(|same| same.is_duplicate).peekable();
        let is_sorted = self.is_sorted_by_block();
        let repeated = same.filter(|same| is_sorted && !same.is_duplicate);
        let mut repeated: Vec<u32> = repeated
            .flat_map(|same| [same.first, same.line_index])
            .collect();
        repeated.sort_unstable();
        for (run, &start) in self.runs.iter().zip(&self.starts) {
            let derived = &*run.derived;
            let is_whole =
                derived.all_kept() && derived.locations.is_empty() && repeated.is_empty();
            let mut from = run.from;
            while from < run.to {
                // Take the longest range of lines that contains no duplicate, or only one line if
                // the next may not follow it in the record.
                let line_index = start + (from - run.from);
                while duplicates
                    .next_if(|same| same.line_index < line_index)
                    .is_some()
                {}
                let mut to = match duplicates.peek() {
                    Some(same) => run.to.min(run.from + (same.line_index - start)),
                    None => run.to,
                };
                if to == from {
                    from += 1;
                    continue;
                }
                if !is_whole {
                    to = from + 1;
                }
                if let Some(kept) = derived.kept_index(from) {
                    let count = to - from;
                    match ranges.last_mut() {
                        Some(last) if last.1 == line_index => last.1 += count,
                        _ => ranges.push((line_index, line_index + count)),
                    }
                    let (block, entry) = derived.series(kept);
                    pieces.push(SeriesRange {
                        // Series with several samples come last, in body order.
                        key: match repeated.binary_search(&line_index) {
                            Ok(_) => 1 << 63 | u64::from(line_index),
                            Err(_) => block.id.get() << 16 | u64::from(entry),
                        },
                        block,
                        entry: entry as u16,
                        count: count as u16,
                        position: len,
                    });
                    len += count;
                }
                from = to;
            }
        }
        let order = match is_sorted {
            true => sort_by_block(&mut pieces, len),
            false => Box::default(),
        };
        let follows = |a: &SeriesRange<'_>, b: &SeriesRange<'_>| {
            Arc::ptr_eq(a.block, b.block) && a.entry + a.count == b.entry
        };
        let mut runs = Vec::with_capacity(pieces.chunk_by(follows).count() + 1);
        runs.extend(pieces.chunk_by(follows).map(|pieces| {
            let first = &pieces[0];
            let last = &pieces[pieces.len() - 1];
            wal::Run {
                block: first.block.clone(),
                from: first.entry.into(),
                to: (last.entry + last.count).into(),
            }
        }));
        let automatic = &self.derivation.automatic;
        let count = automatic.labels.count();
        runs.push(wal::Run {
            block: automatic.clone(),
            from: 0,
            to: count,
        });
        RecordPlan {
            order,
            ranges: ranges.into(),
            len,
            layout: Arc::new(wal::Layout {
                id: self.wal_id,
                runs: runs.into(),
                len: len + count,
            }),
        }
    }

    /// Whether a record has the series in the order of their blocks instead of the body's. It then
    /// has far fewer runs.
    pub(crate) fn is_sorted_by_block(&self) -> bool {
        is_scattered(&self.runs, self.len) || is_regrouped(&self.runs)
    }

    /// Whether this layout was relabelled by the relabelling cache (`Derivation`) with ID
    /// `derivation`, consists of the line ranges `runs`, and has explicit timestamps on exactly the
    /// lines `stamped`.
    pub(super) fn equals(&self, derivation: Id, runs: &[TextRun], stamped: &LineSet) -> bool {
        self.derivation.id == derivation
            && self.timestamped == *stamped
            && self.runs.len() == runs.len()
            && self
                .runs
                .iter()
                .zip(runs)
                .all(|(a, b)| (a.block.id, a.from, a.to) == (b.block.id, b.from, b.to))
    }

    /// Bytes of memory of the layout itself, without its blocks.
    pub(crate) fn memory_bytes(&self) -> usize {
        let logged = self.record_plan.get().map_or(0, |logged| {
            logged.ranges.len() * 8 + logged.order.len() * 4 + size_of_val(&*logged.layout.runs)
        });
        size_of::<Self>()
            + self.runs.len() * (size_of::<TextRun>() + 4)
            + self.timestamped.memory_bytes()
            + self.collisions.repeats.len() * size_of::<RepeatedLine>()
            + self.tail.as_ref().map_or(0, |tail| tail.len())
            + logged
    }
}

/// Sorts `pieces`, which have `len` series, and returns the new position of each series.
fn sort_by_block(pieces: &mut [SeriesRange<'_>], len: u32) -> Box<[u32]> {
    pieces.sort_unstable_by_key(|piece| piece.key);
    let mut order = vec![0; len as usize];
    let positions =
        |piece: &SeriesRange<'_>| piece.position..piece.position + u32::from(piece.count);
    for (position, place) in pieces.iter().flat_map(positions).zip(0..) {
        order[position as usize] = place;
    }
    order.into()
}

/// Appends the series `from..to` of `block` to the list of ranges `runs`, extending the last range
/// if they directly follow it.
pub(crate) fn push_run(runs: &mut Vec<wal::Run>, block: &Arc<wal::Block>, from: u32, to: u32) {
    match runs.last_mut() {
        Some(last) if Arc::ptr_eq(&last.block, block) && last.to == from => last.to = to,
        _ => runs.push(wal::Run {
            block: block.clone(),
            from,
            to,
        }),
    }
}
