//! Notices when a target adds, changes or removes the TYPE of series that it already exposed.
//!
//! Only the line with the comments is new then. The others still match, and their blocks may keep
//! the old type, which OTLP would send.

use super::inherit::{name_of, stem_of};
use super::layout::Layout;
use super::run::TextRun;
use super::scratch::{LineSource, Segment};
use super::text_block::NewLines;
use ahash::AHashSet;
use ringscrape_exposition::{self as exposition, Dialect};
use ringscrape_wal::definition::FamilyKind;
use std::ops::Range;

type Types = AHashSet<(Box<str>, FamilyKind)>;

/// Whether a series that `segments` take from `old` has another type with the `fresh` lines.
pub(super) fn is_retyped(
    dialect: Dialect,
    old: &Layout,
    segments: &[Segment],
    new_lines: &NewLines,
) -> bool {
    let mut matched = Vec::from_iter(segments.iter().filter_map(|segment| match segment.source {
        LineSource::Old(from) => Some(from..from + segment.len),
        LineSource::New(_) => None,
    }));
    matched.sort_unstable_by_key(|range| range.start);
    let ends = [0].into_iter().chain(matched.iter().map(|range| range.end));
    let starts = matched.iter().map(|range| range.start).chain([old.len()]);
    let gone = types_in(old, ends.zip(starts).map(|(from, to)| from..to));
    let mut new = Types::new();
    for line in (0..new_lines.len()).filter(|line| new_lines.declared_kind(*line).is_some()) {
        add_types(dialect, &new_lines.prefix(line), &mut new);
    }
    if gone == new {
        return false;
    }
    let kept = types_in(old, matched.iter().cloned());
    let changed = gone
        .symmetric_difference(&new)
        .filter(|declared| !kept.contains(*declared));
    let mut names = AHashSet::new();
    let mut stems = AHashSet::new();
    for (name, kind) in changed {
        names.insert(&**name);
        stems.extend((*kind != FamilyKind::Gauge).then_some(&**name));
    }
    let declared = AHashSet::from_iter(kept.iter().chain(&new).map(|(name, _)| &**name));
    let mut text = Vec::new();
    let is_changed = |(run, entry): (&TextRun, u32)| {
        let name = name_of(run.block.dialect, run.block.series(entry, &mut text));
        let is_part = stem_of(&name).is_some_and(|stem| stems.contains(stem));
        names.contains(&*name) || is_part && !declared.contains(&*name)
    };
    let has_series = |(run, entry): &(&TextRun, u32)| run.derived.kept_index(*entry).is_some();
    !names.is_empty()
        && lines(old, matched.into_iter())
            .filter(has_series)
            .any(is_changed)
}

/// The lines in these ranges of a layout, each with its index in its block.
fn lines(
    layout: &Layout,
    ranges: impl Iterator<Item = Range<u32>>,
) -> impl Iterator<Item = (&TextRun, u32)> {
    ranges.filter(|range| !range.is_empty()).flat_map(|range| {
        let (first, entry) = layout.locate(range.start);
        let runs = layout.runs[first..].iter().enumerate();
        let all = runs.flat_map(move |(index, run)| {
            let from = if index == 0 { entry } else { run.from };
            (from..run.to).map(move |entry| (run, entry))
        });
        all.take(range.len())
    })
}

fn types_in(layout: &Layout, ranges: impl Iterator<Item = Range<u32>>) -> Types {
    let mut types = Types::new();
    let mut prefix = Vec::new();
    for (run, entry) in lines(layout, ranges) {
        if run.block.kinds[entry as usize].declared.is_some() {
            prefix.clear();
            run.block.push_prefix(entry, &mut prefix);
            add_types(run.block.dialect, &prefix, &mut types);
        }
    }
    types
}

fn add_types(dialect: Dialect, prefix: &[u8], types: &mut Types) {
    exposition::comment_lines(dialect, prefix, |name, kind, _| {
        types.extend(kind.map(|kind| (name.into(), kind)));
    });
}
