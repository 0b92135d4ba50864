//! Writes a scrape as LZ77 matches against an earlier scrape with the same list of series
//! (`Layout`).
//!
//! Two scrapes with the same series, whose targets' labels have equal lengths, are of one *kind*:
//! their encoded series differ only in a few bytes of target labels, values and timestamps. All
//! matches then have the same offset, which is almost free in zstd but too costly in snappy.
//!
//! The positions of the differing bytes are kept for later requests (see the `patch_offsets` and
//! `pattern` modules).

use super::patch_offsets::{PatchOffsets, RECORD_END};
use super::pattern::{Differences, Own, Patterns};
use crate::compress::sink::Sink;
use crate::compress::zstd::ZstdStream;
use crate::encode::stamp::Stamp;
use crate::encode::{Counts, TargetLabels};
use ringscrape_wal::definition::{Block, Id, Layout};
use ringscrape_wal::scrape::Scrape;
use std::collections::VecDeque;
use std::ops::Range;
use std::ptr;
use std::sync::{Arc, Weak};

/// How many kinds of scrape are remembered. Scrapes of one kind have the same series and the same
/// target label lengths.
const ROWS_MAX: usize = 4;
/// A layout gets a row if it comes again before this many others have.
const LAYOUTS_MAX: usize = 16;

/// The latest scrape of one kind (same series and target label lengths), for later ones to match
/// against.
#[derive(Debug)]
struct Row {
    layout: Weak<Layout>,
    /// The relabelled block of series for each range of series that makes up the scrape, in order.
    blocks: Vec<Arc<Block>>,
    target: TargetLabels,
    stamp: Stamp,
    values: Vec<f64>,
    patches: PatchOffsets,
    differences: Differences,
    patterns: Patterns,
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
        ptr::eq(self.layout.as_ptr(), &*scrape.layout)
            && self.target.ends == target.ends
            && self.stamp.len() == stamp.len()
            && self.values.len() == scrape.values.len()
            && self.blocks.len() == blocks.len()
            && self.blocks.iter().zip(blocks).all(same)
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
pub(in crate::compress) struct Rows {
    rows: Vec<Row>,
    /// The index of the remembered scrape to evict next.
    oldest: usize,
    /// The layouts of the latest scrapes that no row had, the latest last.
    layouts: VecDeque<Id>,
}

impl Rows {
    /// Notes a scrape's layout, and returns whether it comes often enough for a row to be of use.
    pub(in crate::compress) fn is_frequent(&mut self, layout: &Layout) -> bool {
        let has_row = self
            .rows
            .iter()
            .any(|row| ptr::eq(row.layout.as_ptr(), layout));
        if has_row || self.layouts.contains(&layout.id) {
            return true;
        }
        if self.layouts.len() == LAYOUTS_MAX {
            self.layouts.pop_front();
        }
        self.layouts.push_back(layout.id);
        false
    }

    /// Notes that none of the remembered scrapes is in the request, because a new request starts.
    pub(in crate::compress) fn clear(&mut self) {
        for row in &mut self.rows {
            row.bytes = None;
        }
    }

    /// Forgets the scrapes whose layouts are gone, so that their blocks can go.
    pub(in crate::compress) fn sweep(&mut self) {
        self.rows.retain(|row| row.layout.strong_count() > 0);
    }

    /// Remembers a complete, float-only scrape that was written at `bytes`, to match against later.
    pub(in crate::compress) fn keep(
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
            layout: Arc::downgrade(&scrape.layout),
            blocks: blocks.to_vec(),
            target: target.clone(),
            stamp,
            values: scrape.values.to_vec(),
            patches: PatchOffsets::default(),
            differences: Differences::default(),
            patterns: Patterns::default(),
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
    pub(in crate::compress) fn write(
        &mut self,
        sink: &mut ZstdStream,
        scrape: &Scrape,
        target: &TargetLabels,
        blocks: &[Arc<Block>],
        len_max: usize,
    ) -> Option<Counts> {
        let stamp = Stamp::new(scrape.timestamp_ms);
        let (row, before) = self.rows.iter_mut().find_map(|row| {
            let bytes = row.bytes.clone()?;
            (row.is_like(scrape, target, blocks, &stamp)
                && Differences::are_few(&row.target, target))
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
        let (layout, differences) = (&scrape.layout, &row.differences);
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
        let (samples, relabel_dropped) = row.patches.counts();
        row.set(scrape, target, stamp, start..start + before.len());
        Some(Counts {
            samples,
            relabel_dropped,
            timestamp_ms_newest: match samples {
                0 => i64::MIN,
                _ => scrape.timestamp_ms,
            },
            end: scrape.layout.len,
            ..Counts::default()
        })
    }
}
