//! Notices when a page adds, changes or removes the TYPE of series that it has had before.
//!
//! Only the line with the comments is new then. The others still match, and their blocks may keep
//! the old type, which OTLP would send.

use super::inherit::{name_of, stem_of};
use super::layout::Layout;
use super::run::TextRun;
use super::scratch::{Segment, Source};
use super::text_block::Fresh;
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
    fresh: &Fresh,
) -> bool {
    let mut matched = Vec::from_iter(segments.iter().filter_map(|own| match own.source {
        Source::Old(from) => Some(from..from + own.len),
        Source::New(_) => None,
    }));
    matched.sort_unstable_by_key(|own| own.start);
    let ends = [0].into_iter().chain(matched.iter().map(|own| own.end));
    let starts = matched.iter().map(|own| own.start).chain([old.len()]);
    let gone = types_in(old, ends.zip(starts).map(|(from, to)| from..to));
    let mut new = Types::new();
    for line in (0..fresh.len()).filter(|line| fresh.declared_kind(*line).is_some()) {
        add_types(dialect, &fresh.prefix(line), &mut new);
    }
    if gone == new {
        return false;
    }
    let kept = types_in(old, matched.iter().cloned());
    let changed = gone
        .symmetric_difference(&new)
        .filter(|own| !kept.contains(*own));
    let (mut names, mut stems) = (AHashSet::new(), AHashSet::new());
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
    let has_series = |(run, entry): &(&TextRun, u32)| run.derived.kept(*entry).is_some();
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
    ranges.filter(|own| !own.is_empty()).flat_map(|range| {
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
    let (mut types, mut prefix) = (Types::new(), Vec::new());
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
