//! Writes a scrape as LZ77 matches against an earlier scrape with the same list of series
//! (`Layout`).
//!
//! Two scrapes with the same series, whose targets' labels have equal lengths, are of one *kind*:
//! their encoded series differ only in a few bytes of target labels, values and timestamps. All
//! matches then have the same offset, which is almost free in zstd but too costly in snappy.
//!
//! The positions of the differing bytes are kept for later requests (see the `patch_offsets` and
//! `pattern` modules).

use super::opening::Opening;
use super::patch_offsets::{PatchOffsets, RECORD_END};
use super::pattern::{Differences, Own, Patterns};
use super::sink::{Buffer, Sink};
use super::zstd::ZstdStream;
use crate::encode::stamp::Stamp;
use crate::encode::{Counts, TargetLabels};
use ringscrape_wal::definition::{Block, Layout};
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;
use std::sync::Arc;

/// How many kinds of scrape are remembered. Scrapes of one kind have the same series and the same
/// target label lengths.
const ROWS_MAX: usize = 4;
/// Once this many requests have begun with a scrape that has the same series and target label
/// lengths, zstd blocks for such a first scrape are encoded in advance.
const OPENINGS_MIN: u32 = 4;

/// The latest scrape of one kind (same series and target label lengths), for later ones to match
/// against.
#[derive(Debug)]
struct Row {
    layout: Arc<Layout>,
    /// The relabelled block of series for each range of series that makes up the scrape, in order.
    blocks: Vec<Arc<Block>>,
    target: TargetLabels,
    stamp: Stamp,
    values: Vec<f64>,
    patches: PatchOffsets,
    differences: Differences,
    patterns: Patterns,
    /// The number of requests that began with a scrape with these series and target label lengths.
    openings: u32,
    /// Zstd blocks encoded in advance for starting a request with a scrape that has these series
    /// and target label lengths. `None` if not yet built or not worthwhile.
    opening: Option<Opening>,
    /// The scrape's byte range in the uncompressed open request, if it is in that request.
    bytes: Option<Range<usize>>,
}

impl Row {
    /// Whether `scrape` has the same series as the remembered scrape, each with the same encoded
    /// length.
    fn is_like(
        &self,
        scrape: &Scrape,
        target: &TargetLabels,
        blocks: &[Arc<Block>],
        stamp: &Stamp,
    ) -> bool {
        let same = |(a, b): (&Arc<Block>, &Arc<Block>)| Arc::ptr_eq(a, b);
        Arc::ptr_eq(&self.layout, &scrape.layout)
            && self.target.ends == target.ends
            && self.stamp.len() == stamp.len()
            && self.values.len() == scrape.values.len()
            && self.blocks.len() == blocks.len()
            && self.blocks.iter().zip(blocks).all(same)
    }

    /// Writes a scrape with the same series as the remembered one to an empty request, using zstd
    /// blocks encoded in advance. Returns `None` if there are none that can be used.
    fn open(
        &mut self,
        sink: &mut ZstdStream,
        scrape: &Scrape,
        target: &TargetLabels,
        stamp: Stamp,
        len_max: usize,
        literals: &mut Buffer,
    ) -> Option<Counts> {
        self.openings += 1;
        if self.openings == OPENINGS_MIN {
            self.opening = Opening::new(scrape, target, &self.blocks);
        }
        let opening = self
            .opening
            .as_ref()
            .filter(|opening| opening.len < len_max)?;
        opening.write(sink, target, &stamp, &scrape.values, literals);
        let (len, counts) = (opening.len, opening.counts);
        self.set(scrape, target, stamp, 0..len);
        Some(all(scrape, counts))
    }

    /// Replaces the remembered scrape with `scrape`, which has the same series and target label
    /// lengths.
    fn set(&mut self, scrape: &Scrape, target: &TargetLabels, stamp: Stamp, bytes: Range<usize>) {
        self.stamp = stamp;
        self.values.copy_from_slice(&scrape.values[..]);
        self.target.bytes.copy_from_slice(&target.bytes);
        self.bytes = Some(bytes);
    }
}

/// The latest scrape of each recently seen kind (same series and target label lengths).
#[derive(Debug, Default)]
pub(super) struct Rows {
    rows: Vec<Row>,
    /// The index of the remembered scrape to evict next.
    oldest: usize,
    literals: Buffer,
}

impl Rows {
    /// Notes that none of the remembered scrapes is in the request, because a new request starts.
    pub(super) fn clear(&mut self) {
        for row in &mut self.rows {
            row.bytes = None;
        }
    }

    /// Remembers a complete, float-only scrape that was written at `bytes`, to match against later.
    pub(super) fn keep(
        &mut self,
        scrape: &Scrape,
        target: &TargetLabels,
        blocks: &[Arc<Block>],
        bytes: Range<usize>,
    ) {
        if target.ends.len() >= usize::from(RECORD_END) {
            return;
        }
        let stamp = Stamp::new(scrape.timestamp_ms);
        let like = |row: &&mut Row| row.is_like(scrape, target, blocks, &stamp);
        if let Some(row) = self.rows.iter_mut().find(like) {
            row.set(scrape, target, stamp, bytes);
            return;
        }
        let row = Row {
            layout: scrape.layout.clone(),
            blocks: blocks.to_vec(),
            target: target.clone(),
            stamp,
            values: scrape.values.to_vec(),
            patches: PatchOffsets::default(),
            differences: Differences::default(),
            patterns: Patterns::default(),
            openings: 0,
            opening: None,
            bytes: Some(bytes),
        };
        if self.rows.len() < ROWS_MAX {
            self.rows.push(row);
        } else {
            self.rows[self.oldest] = row;
            self.oldest = (self.oldest + 1) % ROWS_MAX;
        }
    }

    /// Writes a complete, float-only scrape using a remembered one with the same series and target
    /// label lengths. Returns `None` and writes nothing if there is none, or if the scrape takes
    /// `len_max` bytes or more.
    pub(super) fn write(
        &mut self,
        sink: &mut ZstdStream,
        scrape: &Scrape,
        target: &TargetLabels,
        blocks: &[Arc<Block>],
        len_max: usize,
    ) -> Option<Counts> {
        let stamp = Stamp::new(scrape.timestamp_ms);
        if sink.len() == 0 {
            let like = |row: &&mut Row| row.is_like(scrape, target, blocks, &stamp);
            let row = self.rows.iter_mut().find(like)?;
            return row.open(sink, scrape, target, stamp, len_max, &mut self.literals);
        }
        let (row, before) = self.rows.iter_mut().find_map(|row| {
            let bytes = row.bytes.clone()?;
            row.is_like(scrape, target, blocks, &stamp)
                .then_some((row, bytes))
        })?;
        if before.len() >= len_max {
            return None;
        }
        let values = &scrape.values[..];
        let has_new_labels = row.differences.add_labels(&row.target, target);
        if row.differences.add_values(&row.values, values) | has_new_labels {
            row.patterns.clear();
        }
        let (layout, differences) = (&row.layout, &row.differences);
        let differs = |label| differences.differs(label);
        row.patches
            .find(layout, &row.blocks, &row.target, stamp.len(), differs);
        let start = sink.len();
        let own = Own {
            target,
            differences,
            stamp: &stamp,
            values,
        };
        let place = (start - before.start, before.len());
        if !row
            .patterns
            .write(sink, place, &row.stamp, own, &row.patches)
        {
            return None;
        }
        let counts = row.patches.counts();
        row.set(scrape, target, stamp, start..start + before.len());
        Some(all(scrape, counts))
    }
}

/// The `Counts` for a completely written scrape, given its numbers of kept and dropped series.
fn all(scrape: &Scrape, (samples, relabel_dropped): (u32, u32)) -> Counts {
    Counts {
        samples,
        relabel_dropped,
        timestamp_ms_newest: match samples {
            0 => i64::MIN,
            _ => scrape.timestamp_ms,
        },
        end: scrape.layout.len,
        ..Counts::default()
    }
}
