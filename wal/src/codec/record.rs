//! Encodes one scrape, with the offsets of the frames that it refers to, as a record's payload, and
//! reads it back.

use super::archive::{ArchivedRecordDisk, RecordDisk, RunDisk, SidesDisk, access, archive_into};
use super::columns::{ColumnSource, Columns, decode};
use super::optional::{can_share_timestamps, in_order};
use crate::error::DamageKind;
use crate::scrape::Scrape;

/// The offsets of the frames, in the same segment, that a record refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct References {
    pub(crate) target: u32,
    pub(crate) layout: u32,
    pub(crate) route: u32,
    /// The offset of the keyframe, the earlier record that this record's values are encoded as
    /// differences from. It is 0 if the record is itself a keyframe.
    pub(crate) keyframe: u32,
}

/// The facts about a record that a segment's index needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordSummary {
    pub(crate) references: References,
    pub(crate) timestamp_ms: i64,
    /// The number of values plus staleness markers.
    pub(crate) samples: u32,
}

/// Encodes records, reusing its buffers.
#[derive(Debug, Default)]
pub(crate) struct RecordEncoder {
    columns: Columns,
    stale: Vec<RunDisk>,
    /// Whether records may have version 3, which releases up to commit `f3ba5ddf` cannot read.
    pub(crate) shares_timestamps: bool,
}

impl RecordEncoder {
    /// The oldest format version that can represent this record, so that older nodes can read it if
    /// possible.
    pub(crate) fn version(&self, scrape: &Scrape, references: References) -> u8 {
        match scrape.sides.as_deref() {
            Some(sides) if self.shares_timestamps && can_share_timestamps(sides) => 3,
            _ if references.keyframe != 0 => 2,
            _ => 1,
        }
    }

    /// Appends the payload of `scrape` to `out`. Values are encoded as differences from `base`, or
    /// from zeros if there is no base. For each range of series in `scrape.stale`, in order,
    /// `stale_blocks` holds the frame offset of its block.
    pub(crate) fn archive(
        &mut self,
        scrape: &Scrape,
        references: References,
        base: Option<&[f64]>,
        stale_blocks: &[u32],
        out: &mut Vec<u8>,
    ) -> bool {
        debug_assert!(
            scrape
                .sides
                .as_ref()
                .is_none_or(|sides| in_order(sides, scrape.layout.len)),
            "BUG: an optional column's sample indexes are unsorted or out of range"
        );
        self.columns.encode(base, &scrape.values);
        self.stale.clear();
        self.stale.extend(
            scrape
                .stale
                .iter()
                .zip(stale_blocks)
                .map(|(run, block)| RunDisk {
                    block: *block,
                    from: run.from,
                    to: run.to,
                }),
        );
        let disk = RecordDisk {
            timestamp_ms: scrape.timestamp_ms,
            target: references.target,
            layout: references.layout,
            route: references.route,
            keyframe: references.keyframe,
            values: scrape.values.len() as u32,
            stale_count: stale_count(scrape),
            codes: std::mem::take(&mut self.columns.codes),
            diffs16: std::mem::take(&mut self.columns.diffs16),
            diffs32: std::mem::take(&mut self.columns.diffs32),
            raw: std::mem::take(&mut self.columns.raw),
            stale: std::mem::take(&mut self.stale),
            sides: scrape
                .sides
                .as_deref()
                .map(|sides| SidesDisk::new(sides, self.shares_timestamps)),
        };
        let done = archive_into!(&disk, out);
        self.columns = Columns {
            codes: disk.codes,
            diffs16: disk.diffs16,
            diffs32: disk.diffs32,
            raw: disk.raw,
        };
        self.stale = disk.stale;
        done
    }
}

/// The number of series that get a staleness marker in this scrape.
pub(crate) fn stale_count(scrape: &Scrape) -> u32 {
    scrape.stale.iter().map(|run| run.to - run.from).sum()
}

/// A record's payload, read in place.
pub(crate) fn access_record(bytes: &[u8]) -> Result<&ArchivedRecordDisk, DamageKind> {
    access!(ArchivedRecordDisk, bytes)
}

impl ArchivedRecordDisk {
    pub(crate) fn references(&self) -> References {
        References {
            target: self.target.to_native(),
            layout: self.layout.to_native(),
            route: self.route.to_native(),
            keyframe: self.keyframe.to_native(),
        }
    }

    pub(crate) fn summary(&self) -> RecordSummary {
        RecordSummary {
            references: self.references(),
            timestamp_ms: self.timestamp_ms.to_native(),
            samples: self
                .values
                .to_native()
                .saturating_add(self.stale_count.to_native()),
        }
    }

    /// How many values are encoded in 16, 32 and 64 bits.
    pub(crate) fn column_lens(&self) -> [u64; 3] {
        self.lens().map(|len| len as u64)
    }

    /// Decodes this record's values in place. When called, `values` must hold one base value per
    /// series, to which the stored differences are added.
    pub(crate) fn decode_values(&self, values: &mut [f64]) -> Result<(), DamageKind> {
        if self.values.to_native() as usize != values.len() {
            return Err(DamageKind::Content);
        }
        decode(&self.codes, self, values)
    }
}

impl ColumnSource for ArchivedRecordDisk {
    fn diff16(&self, index: usize) -> Option<i16> {
        self.diffs16.get(index).map(|diff| diff.to_native())
    }
    fn diff32(&self, index: usize) -> Option<i32> {
        self.diffs32.get(index).map(|diff| diff.to_native())
    }
    fn raw(&self, index: usize) -> Option<u64> {
        self.raw.get(index).map(|bits| bits.to_native())
    }
    fn lens(&self) -> [usize; 3] {
        [self.diffs16.len(), self.diffs32.len(), self.raw.len()]
    }
}
