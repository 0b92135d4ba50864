//! Reads the labels of a target's series, before or after relabelling, for the pages and the API.
//!
//! Reading leaves compacted blocks compacted, so that a question about all series takes no memory
//! in proportion to them.

use crate::TargetState;
use crate::matcher::template::{read_label, write_hole, write_label, write_template};
use crate::matcher::{Derivation, TextRun};
use ringscrape_exposition::{self as exposition, Exposed};
use ringscrape_model::labels::Labels;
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
    /// A rule has dropped it, or its scrape has failed.
    Dropped,
}

/// Equal for runs with the same series, apart from the values of the target's labels.
pub type RunKey = (Id, Option<Id>, u32, u32, Fate);

impl SeriesRun {
    /// The series of a scrape's record, which end with the automatic ones.
    pub fn of_record(layout: &wal::Layout) -> impl DoubleEndedIterator<Item = Self> {
        let last = layout.runs.len().saturating_sub(1);
        layout.runs.iter().enumerate().map(move |(at, run)| Self {
            source: Source::Logged(run.clone()),
            fate: if at == last {
                Fate::Automatic
            } else {
                Fate::Kept
            },
        })
    }

    /// The run's identity.
    pub fn key(&self) -> RunKey {
        match &self.source {
            Source::Logged(run) => (run.block.id, None, run.from, run.to, self.fate),
            Source::Exposed(run, by) => (run.block.id, Some(by.id), run.from, run.to, self.fate),
        }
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
        [(self.fate, kept), (Fate::Dropped, all - kept)]
    }
}

impl TargetState {
    /// Equal for targets whose last bodies have the same lines and are relabelled alike.
    #[doc(hidden)]
    pub fn exposed_id(&self) -> Option<Id> {
        self.layout.as_ref().map(|layout| layout.id())
    }

    /// The first `lines` sample lines of the last body, as `metric_relabel_configs` get them.
    /// `is_up` tells whether that scrape has succeeded.
    #[doc(hidden)]
    pub fn exposed_runs(&self, mut lines: u32, is_up: bool) -> Vec<SeriesRun> {
        let Some(layout) = &self.layout else {
            return Vec::new();
        };
        let runs = layout.runs.iter().map_while(|run| {
            let len = Some(lines.min(run.to - run.from)).filter(|len| *len > 0)?;
            lines -= len;
            let mut run = run.clone();
            run.to = run.from + len;
            Some(SeriesRun {
                source: Source::Exposed(run, layout.derivation.clone()),
                fate: if is_up { Fate::Kept } else { Fate::Dropped },
            })
        });
        runs.collect()
    }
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
                    let kind = text.block.kinds[index as usize].used.unwrap_or_default();
                    let line = text.block.series(index, &mut self.text);
                    let mut labels = Vec::with_capacity(16);
                    if exposition::sorted_labels(text.block.dialect, line, kind, &mut labels)
                        .is_ok()
                    {
                        self.encoded.clear();
                        write_merged(&labels, derivation, &mut self.encoded);
                        let fate = text.derived.kept(index).map_or(Fate::Dropped, |_| run.fate);
                        visit(Series(&self.encoded), fate);
                    }
                }
            }
        }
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
        let known = self.recent.iter().position(|(id, _)| *id == block.id);
        let at = known.unwrap_or_else(|| {
            self.recent.truncate(RECENT_MAX - 1);
            self.recent.push_front((block.id, block.labels.peek()));
            0
        });
        for index in range {
            self.encoded.clear();
            write_template(&self.recent[at].1, index, &mut self.encoded, write_hole);
            visit(Series(&self.encoded));
        }
    }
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
