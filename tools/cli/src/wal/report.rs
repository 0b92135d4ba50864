//! The output types for damaged ranges and record totals that the `wal` commands share.

use super::timestamps;
use crate::text::{Text, count, size};
use ringscrape_wal::error::{Damage, DamageKind};
use ringscrape_wal::tools::survey::Sum;
use serde::Serialize;
use std::path::Path;

/// A damaged byte range in a segment.
#[derive(Debug, Clone, Serialize)]
pub(super) struct DamageView {
    pub(super) file: String,
    /// The offset of the first damaged byte.
    pub(super) from: u32,
    /// The offset just past the last damaged byte.
    pub(super) to: u32,
    /// A short name for the kind of damage.
    pub(super) kind: &'static str,
    /// The consequence of the damage and what to do about it.
    pub(super) advice: &'static str,
}

impl DamageView {
    pub(super) fn new(dir: &Path, place: &Damage) -> Self {
        let (kind, advice) = match place.kind {
            DamageKind::SegmentHeader => (
                "header",
                "nothing in this file can be read; the next start moves it to quarantine/. Check \
                 the disk",
            ),
            DamageKind::Frame => (
                "checksum",
                "the data here is lost; the rest of the file is read and sent. Check the disk",
            ),
            DamageKind::TornTail => (
                "torn tail",
                "a write was interrupted when the process or machine stopped; the next start \
                 truncates these bytes. No action is needed",
            ),
            DamageKind::Content => (
                "content",
                "the checksum is correct, but the record violates the format and is skipped. \
                 Please report this as a bug",
            ),
            DamageKind::Reference => (
                "reference",
                "this record refers to damaged data and is skipped; the rest is sent",
            ),
            DamageKind::Version => (
                "newer version",
                "written by a newer ringscrape and left alone; run that version to send it",
            ),
            DamageKind::Unreadable => (
                "unreadable",
                "reading these bytes fails repeatedly, so they are skipped; the rest is sent. \
                 Check the disk",
            ),
        };
        Self {
            file: file(dir, place.segment),
            from: place.from,
            to: place.to,
            kind,
            advice,
        }
    }
}

/// The path of a segment's file.
pub(super) fn file(dir: &Path, segment: u64) -> String {
    dir.join(format!("{segment:020}.wal")).display().to_string()
}

/// Prints the damage as a table, followed by advice for each kind.
pub(super) fn damage(out: &mut Text, places: &[DamageView]) {
    if places.is_empty() {
        writeln!(out, "no damage");
        return;
    }
    let bytes: u64 = places
        .iter()
        .map(|p| u64::from(p.to.saturating_sub(p.from)))
        .sum();
    let places_text = count(places.len() as u64, "damaged place");
    writeln!(out, "{places_text}, {}:", size(bytes));
    let rows = places.iter().map(|place| {
        vec![
            place.from.to_string(),
            place.to.to_string(),
            place.kind.to_owned(),
            place.file.clone(),
        ]
    });
    out.table(">FROM, >TO, WHAT, FILE", rows);
    let mut explained: Vec<&str> = Vec::new();
    for place in places {
        if !explained.contains(&place.kind) {
            explained.push(place.kind);
            writeln!(out, "{}: {}.", place.kind, place.advice);
        }
    }
}

/// The totals of a set of records.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct SumView {
    pub(super) records: u64,
    pub(super) samples: u64,
    /// The size of the records, without the segments' indexes and the definitions (such as labels)
    /// that the records refer to.
    pub(super) bytes: u64,
    /// The time of the oldest sample in RFC 3339, or `None` if there are no records.
    pub(super) oldest: Option<String>,
    pub(super) newest: Option<String>,
}

impl From<&Sum> for SumView {
    fn from(sum: &Sum) -> Self {
        let time = |ms| (sum.records > 0).then(|| timestamps::format(ms));
        Self {
            records: sum.records,
            samples: sum.samples,
            bytes: sum.bytes,
            oldest: time(sum.oldest_ms),
            newest: time(sum.newest_ms),
        }
    }
}
