//! Reads the labels of a target's series, before or after relabelling, for the pages and the API.
//!
//! Reading leaves compacted blocks compacted, so that a question about all series takes no memory
//! in proportion to them.

use crate::TargetState;
use crate::matcher::template::{read_label, write_hole, write_label, write_template};
use crate::matcher::{Derivation, Layout, TextRun};
use ringscrape_exposition::{self as exposition, Exposed};
use ringscrape_model::labels::Labels;
use ringscrape_model::relabel::Action;
use ringscrape_wal::definition::{self as wal, BlockLabels, Id};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

/// How many decompressed blocks a `SeriesReader` keeps.
const RECENT_MAX: usize = 4;

/// Consecutive series of one block. It keeps the block alive.
#[derive(Debug, Clone)]
pub struct SeriesRun {
    source: Source,
    fate: Fate,
    /// Whether the series that the rules keep are left out.
    only_dropped: bool,
}

#[derive(Debug, Clone)]
enum Source {
    Logged(wal::Run),
    Exposed(TextRun, Rc<Derivation>),
}

/// What has become of a series.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Fate {
    /// It is exposed by the target, and logged.
    Kept,
    /// It is logged whatever the rules are: `up` and `scrape_*`.
    Automatic,
    /// A rule has dropped it, it repeats another, or its scrape has failed.
    Dropped,
}

/// Equal for runs with the same series, apart from the values of the target's labels.
pub type RunKey = (Id, Option<(Id, bool)>, u32, u32, Fate);

impl SeriesRun {
    /// The series of a scrape's record, each once, ending with the automatic ones. `state` is that
    /// of the target, if this shard has made the record.
    pub fn of_record(record: &wal::Layout, state: Option<&TargetState>) -> Vec<Self> {
        let layout = state.and_then(|state| state.layout.as_deref());
        let mut repeated = Vec::new();
        if let Some(layout) = layout.filter(|layout| layout.id() == record.id) {
            let series = repeated_lines(layout)
                .into_iter()
                .filter_map(|raw| layout.kept(raw));
            repeated.extend(series.map(|(block, index)| (block.id, index)));
            repeated.sort_unstable();
        }
        let mut runs = Vec::with_capacity(record.runs.len());
        for (number, run) in (1..).zip(&record.runs) {
            let fate = match number == record.runs.len() {
                true => Fate::Automatic,
                false => Fate::Kept,
            };
            let place = |index| repeated.partition_point(|one| *one < (run.block.id, index));
            let left_out = repeated[place(run.from)..place(run.to)].iter();
            let mut from = run.from;
            for to in left_out.map(|(_, index)| *index).chain([run.to]) {
                if from < to {
                    let block = run.block.clone();
                    let source = Source::Logged(wal::Run { block, from, to });
                    runs.push(Self {
                        source,
                        fate,
                        only_dropped: false,
                    });
                }
                from = to + 1;
            }
        }
        runs
    }

    /// The run's identity.
    pub fn key(&self) -> RunKey {
        match &self.source {
            Source::Logged(run) => (run.block.id, None, run.from, run.to, self.fate),
            Source::Exposed(run, by) => (
                run.block.id,
                Some((by.id, self.only_dropped)),
                run.from,
                run.to,
                self.fate,
            ),
        }
    }

    /// Whether it is read line by line, so that the names cost as much as all labels.
    pub fn is_text(&self) -> bool {
        matches!(self.source, Source::Exposed(..))
    }

    /// How many series have each fate. No label is read.
    pub fn fates(&self) -> [(Fate, u32); 2] {
        let (all, kept) = match &self.source {
            Source::Logged(run) => (run.to - run.from, run.to - run.from),
            Source::Exposed(run, _) => (
                run.to - run.from,
                run.derived.kept_before(run.to) - run.derived.kept_before(run.from),
            ),
        };
        let shown = if self.only_dropped { 0 } else { kept };
        [(self.fate, shown), (Fate::Dropped, all - kept)]
    }
}

#[doc(hidden)]
impl TargetState {
    /// The series of the last successful scrape, unless a later body has replaced its lines.
    pub fn last_successful(&self) -> Option<&wal::Layout> {
        let layout = self.layout.as_ref().filter(|_| !self.patched)?;
        Some(&layout.logged().layout)
    }

    /// Equal for targets whose last bodies have the same lines and are relabelled alike.
    pub fn exposed_id(&self) -> Option<Id> {
        self.layout.as_ref().map(|layout| layout.id())
    }

    /// The first `lines` sample lines of the last body, as `metric_relabel_configs` get them, and
    /// the automatic series of its `record`. `is_up` tells whether that scrape has succeeded.
    pub fn exposed_runs(&self, record: &wal::Layout, lines: u32, is_up: bool) -> Vec<SeriesRun> {
        let mut runs = SeriesRun::of_record(record, Some(self));
        let Some(layout) = &self.layout else {
            return runs;
        };
        // The record is much faster to read than the text.
        let uses_record = only_filters(&layout.derivation) && layout.id() == record.id;
        runs.retain(|run| uses_record || run.fate == Fate::Automatic);
        let mut repeated = repeated_lines(layout).into_iter().peekable();
        let (mut raw, end) = (0, lines.min(layout.len()));
        while raw < end {
            let (place, from) = layout.locate(raw);
            let mut run = layout.runs[place].clone();
            let is_repeated = repeated.next_if_eq(&raw).is_some();
            let until = match is_repeated {
                true => raw + 1,
                false => repeated.peek().map_or(end, |next| end.min(*next)),
            };
            (run.from, run.to) = (from, run.to.min(from + (until - raw)));
            raw += run.to - from;
            let is_logged = is_up && !is_repeated;
            let only_dropped = uses_record && is_logged;
            if !(only_dropped && run.derived.all_kept()) {
                runs.push(SeriesRun {
                    source: Source::Exposed(run, layout.derivation.clone()),
                    fate: if is_logged { Fate::Kept } else { Fate::Dropped },
                    only_dropped,
                });
            }
        }
        runs
    }
}

/// The sample lines, in order, whose series an earlier line or an automatic series has too.
fn repeated_lines(layout: &Layout) -> Vec<u32> {
    let mut lines = Vec::from_iter(layout.collisions.same.iter().map(|same| same.raw));
    lines.extend(layout.collisions.automatic.iter().map(|(raw, _)| *raw));
    lines.sort_unstable();
    lines.dedup();
    lines
}

/// One label of a series.
#[derive(Debug, Clone, Copy)]
pub enum Label<'a> {
    /// A name and a value.
    Own(&'a [u8], &'a [u8]),
    /// The target's label with this index.
    OfTarget(u16),
}

/// An iterator over the labels of one series, in no particular order.
#[derive(Debug, Clone)]
pub struct Series<'a>(&'a [u8]);

impl<'a> Iterator for Series<'a> {
    type Item = Label<'a>;

    #[inline]
    fn next(&mut self) -> Option<Label<'a>> {
        if let [0, low, high, rest @ ..] = self.0 {
            self.0 = rest;
            return Some(Label::OfTarget(u16::from_le_bytes([*low, *high])));
        }
        read_label(&mut self.0).map(|(name, value)| Label::Own(name, value))
    }
}

impl<'a> Series<'a> {
    /// Bytes that are equal for equal series of one target.
    pub fn encoded(&self) -> &'a [u8] {
        self.0
    }

    /// The metric's name.
    #[inline]
    pub fn metric(&self) -> &'a [u8] {
        let name = self.clone().find_map(|label| match label {
            Label::Own(b"__name__", value) => Some(value),
            _ => None,
        });
        name.unwrap_or_default()
    }

    /// The labels, with those of `target` filled in.
    pub fn labels(self, target: &wal::Target) -> Labels {
        Labels::from_pairs(self.filter_map(|label| match label {
            Label::Own(name, value) => str::from_utf8(name).ok().zip(str::from_utf8(value).ok()),
            Label::OfTarget(index) => {
                let (name, value) = target.labels.get(usize::from(index))?;
                Some((&**name, &**value))
            }
        }))
    }
}

/// The buffers with which series are read.
#[derive(Debug, Default)]
pub struct SeriesReader {
    encoded: Vec<u8>,
    text: Vec<u8>,
    /// The runs of a layout often alternate between a few blocks.
    recent: VecDeque<(Id, Arc<BlockLabels>)>,
}

impl SeriesReader {
    /// Calls `visit` with each series of `run`. Lines with invalid labels are left out.
    pub fn read(&mut self, run: &SeriesRun, visit: &mut dyn FnMut(Series<'_>, Fate)) {
        match &run.source {
            Source::Logged(logged) => {
                let range = logged.from..logged.to;
                self.read_block(&logged.block, range, &mut |series| visit(series, run.fate));
            }
            Source::Exposed(text, derivation) => {
                for index in text.from..text.to {
                    let fate = text.derived.kept(index).map_or(Fate::Dropped, |_| run.fate);
                    let is_wanted = fate == Fate::Dropped || !run.only_dropped;
                    if is_wanted && self.parse(text, index, derivation) {
                        visit(Series(&self.encoded), fate);
                    }
                }
            }
        }
    }

    /// Encodes a line of `text`. Returns whether its labels are valid.
    fn parse(&mut self, text: &TextRun, index: u32, derivation: &Derivation) -> bool {
        let kind = derivation.rules.kind(&text.block, index);
        let line = text.block.series(index, &mut self.text);
        let mut labels = Vec::with_capacity(16);
        let is_valid =
            exposition::sorted_labels(text.block.dialect, line, kind, &mut labels).is_ok();
        self.encoded.clear();
        write_merged(&labels, derivation, &mut self.encoded);
        is_valid
    }

    /// Calls `visit` with each series of `block` in `range`.
    pub fn read_block(
        &mut self,
        block: &wal::Block,
        range: std::ops::Range<u32>,
        visit: &mut dyn FnMut(Series<'_>),
    ) {
        if let Some(table) = block.labels.table() {
            for index in range {
                self.encoded.clear();
                table.append(index, &mut self.encoded, |labels, out| {
                    labels.for_each(|label| write_hole(label, out));
                });
                visit(Series(&self.encoded));
            }
            return;
        }
        let at = self.load(block);
        for index in range {
            self.encoded.clear();
            write_template(&self.recent[at].1, index, &mut self.encoded, write_hole);
            visit(Series(&self.encoded));
        }
    }

    /// Like `read`, for only the names of the metrics, which is several times as fast.
    pub fn read_names(&mut self, run: &SeriesRun, visit: &mut dyn FnMut(&[u8], Fate)) {
        match &run.source {
            Source::Logged(logged) => {
                let range = logged.from..logged.to;
                self.read_block_names(&logged.block, range, &mut |name| visit(name, run.fate));
            }
            Source::Exposed(..) => self.read(run, &mut |series, fate| visit(series.metric(), fate)),
        }
    }

    /// Like `read_block`, for only the names of the metrics.
    pub fn read_block_names(
        &mut self,
        block: &wal::Block,
        range: std::ops::Range<u32>,
        visit: &mut dyn FnMut(&[u8]),
    ) {
        let Some(table) = block.labels.table() else {
            let at = self.load(block);
            let labels = &self.recent[at].1;
            return range
                .for_each(|index| visit(Series(&labels.bytes[labels.entry(index).0]).metric()));
        };
        for index in range {
            // Few names of labels sort before the metric's.
            match Series(table.start(index)).metric() {
                [] => self.read_block(block, index..index + 1, &mut |one| visit(one.metric())),
                name => visit(name),
            }
        }
    }

    /// The place of a block's labels in `recent`.
    fn load(&mut self, block: &wal::Block) -> usize {
        let known = self.recent.iter().position(|(id, _)| *id == block.id);
        known.unwrap_or_else(|| {
            self.recent.truncate(RECENT_MAX - 1);
            self.recent.push_front((block.id, block.labels.peek()));
            0
        })
    }
}

/// Whether the rules change no label, so that a series that they keep is logged as it is.
fn only_filters(derivation: &Derivation) -> bool {
    use Action::{Drop, DropEqual, Keep, KeepEqual};
    let mut rules = derivation.rules.metric_relabel_configs.configs();
    rules.all(|rule| matches!(rule.action, Keep | Drop | KeepEqual | DropEqual))
        && !derivation.rules.options.changes_any()
}

/// Encodes the exposed labels and the target's, with conflicts resolved as in `Derivation`.
fn write_merged(exposed: &[Exposed<'_>], derivation: &Derivation, out: &mut Vec<u8>) {
    let own = &derivation.shape.labels;
    let is_own = |name: &str| own.iter().any(|(own, _)| **own == *name);
    let honors = derivation.rules.honor_labels;
    let set = exposed.iter().filter(|label| !label.value.is_empty());
    let mut conflicts = Vec::new();
    for label in set.clone() {
        match honors || !is_own(&label.name) {
            true => write_label(out, &label.name, &label.value),
            false => conflicts.push(label),
        }
    }
    conflicts.sort_by_key(|label| label.name.len());
    let mut taken = Vec::new();
    for label in conflicts {
        let mut name = format!("exported_{}", label.name);
        while is_own(&name) || taken.contains(&name) || set.clone().any(|one| one.name == name) {
            name.insert_str(0, "exported_");
        }
        write_label(out, &name, &label.value);
        taken.push(name);
    }
    for (index, (name, _)) in (0..=u16::MAX).zip(own) {
        if !honors || !exposed.iter().any(|label| *label.name == **name) {
            write_hole(index, out);
        }
    }
}
