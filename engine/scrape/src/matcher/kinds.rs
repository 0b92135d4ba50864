//! Determines the metric type under which the labels of each new line are parsed.
//!
//! `le="1"` is normalised to `le="1.0"` if the TYPE is histogram, and so is `quantile` if the TYPE
//! is summary. As in Prometheus, a series keeps the type under which it was first seen for as long
//! as the target exposes it. So adding, removing or moving a TYPE line does not change the labels
//! of any series.

use super::layout::Layout;
use super::scratch::{LineSource, Segment};
use super::text_block::{NewLines, mentions_le_or_quantile};
use ahash::AHashSet;
use ringscrape_wal::definition::FamilyKind;

/// Sets the metric type of all newly parsed lines in `fresh`. `old` holds the lines of the target's
/// previous body.
pub(crate) fn resolve(old: Option<&Layout>, segments: &[Segment], new_lines: &mut NewLines) {
    resolve_part(FamilyKind::Unknown, old, segments, new_lines);
}

/// Like [`resolve`], for a part of a body that begins under the type `in_force`. Returns the type
/// in force at its end.
pub(super) fn resolve_part(
    mut current_kind: FamilyKind,
    old: Option<&Layout>,
    segments: &[Segment],
    new_lines: &mut NewLines,
) -> FamilyKind {
    let mut groups = [
        FamilyKind::Unknown,
        FamilyKind::Histogram,
        FamilyKind::Summary,
    ]
    .map(|kind| SeriesOfKind {
        kind,
        old,
        new: Vec::new(),
        series: None,
    });
    // Few lines depend on the type, so look for the last TYPE backwards from each such line.
    let mut passed = 0;
    for (segment, at) in segments.iter().zip(0..) {
        let LineSource::New(from) = segment.source else {
            continue;
        };
        let lines = from..from + segment.len;
        if !lines.clone().any(|index| new_lines.depends_on_kind(index)) {
            continue;
        }
        current_kind = declared_in(&segments[passed..at], old, new_lines).unwrap_or(current_kind);
        passed = at + 1;
        for index in lines {
            current_kind = new_lines.declared_kind(index).unwrap_or(current_kind);
            if new_lines.depends_on_kind(index) {
                let group = group_of(&mut groups, new_lines, index, current_kind);
                groups[group].new.push(index);
                new_lines.set_kind(index, groups[group].kind);
            }
        }
    }
    declared_in(&segments[passed..], old, new_lines).unwrap_or(current_kind)
}

/// The last TYPE that these lines declare.
fn declared_in(
    segments: &[Segment],
    old: Option<&Layout>,
    new_lines: &NewLines,
) -> Option<FamilyKind> {
    segments
        .iter()
        .rev()
        .find_map(|segment| match segment.source {
            LineSource::New(from) => (from..from + segment.len)
                .rev()
                .find_map(|index| new_lines.declared_kind(index)),
            LineSource::Old(from) => last_declared(old?, from, from + segment.len),
        })
}

/// Returns the index in `groups` of the metric type to parse line `index` under: the type under
/// which its series is already known, or else the current TYPE. This is cheap if the body has all
/// its TYPE lines, because then only the series of unknown type are searched, and there are none.
fn group_of(
    groups: &mut [SeriesOfKind<'_>; 3],
    new_lines: &NewLines,
    index: u32,
    current_kind: FamilyKind,
) -> usize {
    if let Some(kind) = new_lines.sealed_kind(index) {
        return groups
            .iter()
            .position(|group| group.kind == kind)
            .unwrap_or(0);
    }
    let series = &*new_lines.series(index);
    let (has_le, has_quantile) = mentions_le_or_quantile(series);
    let possible = [true, has_le, has_quantile];
    let own = (1..3)
        .find(|&at| possible[at] && groups[at].kind == current_kind)
        .unwrap_or(0);
    (0..3)
        .find(|&at| at != own && possible[at] && groups[at].contains(series, new_lines))
        .unwrap_or(own)
}

/// The series parsed under one metric type. The set is built lazily, on the first lookup.
struct SeriesOfKind<'a> {
    kind: FamilyKind,
    old: Option<&'a Layout>,
    /// The indices of new lines that have not been added to the set `series` yet.
    new: Vec<u32>,
    series: Option<AHashSet<Vec<u8>>>,
}

impl SeriesOfKind<'_> {
    fn contains(&mut self, series: &[u8], new_lines: &NewLines) -> bool {
        let known = self.series.get_or_insert_with(|| {
            let mut known = AHashSet::new();
            let mut text = Vec::new();
            for run in self.old.iter().flat_map(|old| &old.runs) {
                let kinds = &run.block.kinds[run.from as usize..run.to as usize];
                for (kind, entry) in kinds.iter().zip(run.from..) {
                    if kind.parsed_as == Some(self.kind) {
                        known.insert(run.block.series(entry, &mut text).to_vec());
                    }
                }
            }
            known
        });
        known.extend(
            self.new
                .drain(..)
                .map(|index| new_lines.series(index).to_vec()),
        );
        known.contains(series)
    }
}

fn last_declared(layout: &Layout, from: u32, to: u32) -> Option<FamilyKind> {
    let (mut run, mut entry) = layout.locate(to - 1);
    for _ in from..to {
        let text = &layout.runs[run];
        if let Some(kind) = text.block.kinds[entry as usize].declared {
            return Some(kind);
        }
        if entry > text.from {
            entry -= 1;
        } else if run > 0 {
            run -= 1;
            entry = layout.runs[run].to - 1;
        }
    }
    None
}
