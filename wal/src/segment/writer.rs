//! Encodes scrapes as the bytes of one segment. Each definition that records refer to, such as a
//! target's labels, is written before its first use.

use super::header::{SegmentHeader, append_trailer};
use super::index::IndexBuilder;
use super::keyframe::{Buffers, Keyframe};
use crate::codec::definition::{
    DefinitionEncoder, archive_block, archive_layout, archive_route, archive_target,
};
use crate::codec::record::{RecordEncoder, RecordSummary, References, stale_count};
use crate::definition::{Block, Id, Layout, Run};
use crate::format::{FRAMES_START, Kind, SEGMENT_BYTES_LIMIT};
use crate::frame::append_frame;
use crate::scrape::Scrape;
use ahash::AHashMap;

/// Buffers and compressor, kept from segment to segment.
#[derive(Debug)]
pub(crate) struct Encoder {
    definitions: DefinitionEncoder,
    records: RecordEncoder,
    bases: Buffers,
    blocks: Vec<u32>,
}

impl Encoder {
    pub(crate) fn new() -> Self {
        Self {
            definitions: DefinitionEncoder::new(),
            records: RecordEncoder::default(),
            bases: Buffers::default(),
            blocks: Vec::new(),
        }
    }

    pub(crate) fn share_timestamps(&mut self, shares: bool) {
        self.records.shares_timestamps = shares;
    }

    /// Frees the buffers that are needed only for definitions and indexes, and returns their size.
    pub(crate) fn shrink(&mut self) -> usize {
        // These buffers have grown to fit the largest target, which may be gone or rarely scraped.
        self.bases = Buffers::default();
        std::mem::replace(&mut self.definitions, DefinitionEncoder::new()).buffer_bytes()
    }
}

/// The writer's state for one target in the open segment.
#[derive(Debug)]
struct WrittenTarget {
    /// The frame offset of the target's definition.
    at: u32,
    /// The frame offsets of the target's last record and latest keyframe; 0 before the first.
    last_record_at: u32,
    keyframe_at: u32,
    /// The target's latest keyframe: the values that its following records are delta-encoded
    /// against.
    keyframe: Option<Keyframe>,
    /// The number of the target's records since its latest keyframe (a record stored in full),
    /// including the keyframe itself.
    since_keyframe: u32,
}

/// The location of an appended record in its segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AppendedRecord {
    pub(crate) offset: u32,
    pub(crate) end: u32,
    pub(crate) keyframe: bool,
    /// The size of the frames written just before the record to define what it refers to, such as
    /// its target and series.
    pub(crate) definition_bytes: u32,
}

/// A segment is closed early because of removed targets only if there are at least this many. Fewer
/// take little memory.
const REMOVED_TARGETS_MIN: usize = 10_000;

/// The writer of the open segment. It holds the bytes not yet written, and the offsets of the
/// targets, series and sets of endpoints already defined in the segment.
#[derive(Debug)]
pub(crate) struct SegmentWriter {
    pub(crate) segment: u64,
    pub(crate) created_ms: i64,
    seed: u32,
    buffer: Vec<u8>,
    /// The offset in the segment of the write buffer's first byte.
    buffer_start: u32,
    seq: u32,
    blocks: AHashMap<Id, u32>,
    layouts: AHashMap<Id, u32>,
    routes: AHashMap<Id, u32>,
    targets: AHashMap<Id, WrittenTarget>,
    /// How many of `targets` are no longer scraped.
    removed_targets: usize,
    pub(crate) index: IndexBuilder,
    /// The bytes that every segment must repeat: the definitions (such as labels), and each
    /// target's first record, which is stored in full.
    pub(crate) fixed_bytes: u64,
    /// The bytes of all records except each target's first one in the segment.
    pub(crate) incremental_bytes: u64,
}

impl SegmentWriter {
    /// Starts a segment with `header`, reusing `buffer` as the write buffer. `records` is an
    /// estimate of the record count.
    pub(crate) fn new(header: SegmentHeader, mut buffer: Vec<u8>, records: u64) -> Self {
        buffer.clear();
        header.encode(&mut buffer);
        Self {
            segment: header.segment,
            created_ms: header.created_ms,
            seed: header.seed(),
            buffer,
            buffer_start: 0,
            seq: 0,
            blocks: AHashMap::new(),
            layouts: AHashMap::new(),
            routes: AHashMap::new(),
            targets: AHashMap::new(),
            removed_targets: 0,
            index: IndexBuilder::for_records(records),
            fixed_bytes: 0,
            incremental_bytes: 0,
        }
    }

    /// Where the next frame begins.
    pub(crate) fn end(&self) -> u32 {
        self.buffer_start + self.buffer.len() as u32
    }

    /// The number of encoded bytes that have not yet been taken for writing.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the segment offset of the bytes waiting to be written, and those bytes. `buffer`
    /// becomes the new write buffer.
    pub(crate) fn take(&mut self, mut buffer: Vec<u8>) -> (u32, Vec<u8>) {
        let start = self.buffer_start;
        self.buffer_start = self.end();
        buffer.clear();
        (start, std::mem::replace(&mut self.buffer, buffer))
    }

    /// The memory held by keyframes, the values that each target's later records are delta-encoded
    /// against. Iterates over all targets.
    pub(crate) fn keyframe_bytes(&self) -> usize {
        let keyframes = self
            .targets
            .values()
            .filter_map(|state| state.keyframe.as_ref());
        keyframes.map(Keyframe::memory_bytes).sum()
    }

    /// Frees a target's keyframe, the values that its later records would be delta-encoded against.
    pub(crate) fn forget_target(&mut self, target_id: Id) {
        if let Some(state) = self.targets.get_mut(&target_id) {
            self.removed_targets += usize::from(state.keyframe.take().is_some());
        }
    }

    /// Whether most of the segment's targets are no longer scraped. Their entries here and in the
    /// index are freed only when the segment is closed.
    pub(crate) fn has_mostly_removed_targets(&self) -> bool {
        self.removed_targets >= REMOVED_TARGETS_MIN
            && self.removed_targets > self.targets.len() / 4 * 3
    }

    /// Appends a record, preceded by the definitions it needs (such as its target's labels) that
    /// the segment does not have yet. Returns `None` if a frame is too large or the segment is
    /// full. Definitions already appended then stay.
    pub(crate) fn append(
        &mut self,
        encoder: &mut Encoder,
        scrape: &Scrape,
        keyframe_every: u32,
    ) -> Option<AppendedRecord> {
        assert_eq!(
            scrape.values.len(),
            scrape.layout.len as usize,
            "BUG: a scrape must have exactly one value per series"
        );
        let start = self.end();
        let target = self.targets.get(&scrape.target.id).map(|state| state.at);
        let first_of_target = target.is_none();
        let route = match self.routes.get(&scrape.route.id) {
            Some(at) => *at,
            None => {
                let at = self.define(encoder, Kind::Route, |out| {
                    archive_route(&scrape.route, out)
                })?;
                self.routes.insert(scrape.route.id, at);
                at
            }
        };
        let target = match target {
            Some(at) => at,
            None => {
                let at = self.define(encoder, Kind::Target, |out| {
                    archive_target(&scrape.target, out)
                })?;
                let state = WrittenTarget {
                    at,
                    last_record_at: 0,
                    keyframe_at: 0,
                    keyframe: None,
                    since_keyframe: 0,
                };
                self.targets.insert(scrape.target.id, state);
                at
            }
        };
        let layout = self.layout(encoder, &scrape.layout)?;
        let mut stale_blocks = std::mem::take(&mut encoder.blocks);
        let stale = self.blocks_of(encoder, &scrape.stale, &mut stale_blocks);
        encoder.blocks = stale_blocks;
        stale?;
        let offset = self.end();
        let keyframe = self.record(
            encoder,
            scrape,
            References {
                target,
                layout,
                route,
                keyframe: 0,
            },
            keyframe_every,
        )?;
        let end = self.end();
        if first_of_target {
            self.fixed_bytes += u64::from(end - start);
        } else {
            self.fixed_bytes += u64::from(offset - start);
            self.incremental_bytes += u64::from(end - offset);
        }
        Some(AppendedRecord {
            offset,
            end,
            keyframe,
            definition_bytes: offset - start,
        })
    }

    /// Appends the index and the trailer, and returns the index's offset. Returns `None` if the
    /// index is too large, in which case the segment ends without one.
    pub(crate) fn finish(&mut self, encoder: &mut Encoder) -> Option<u32> {
        let targets = self.targets.values();
        let last_records = targets.map(|state| (state.at, state.last_record_at));
        let last_records = last_records.filter(|(_, record)| *record > 0).collect();
        let index = std::mem::replace(&mut self.index, IndexBuilder::new());
        let index = index.finish_with(last_records);
        let offset = self.define(encoder, Kind::Index, |out| index.archive(out))?;
        append_trailer(&mut self.buffer, self.seed, self.seq, offset);
        self.seq += 1;
        Some(offset)
    }

    /// Writes the record's frame and returns whether it is a keyframe (stored in full, not as
    /// differences), or `None` if it does not fit.
    fn record(
        &mut self,
        encoder: &mut Encoder,
        scrape: &Scrape,
        mut references: References,
        keyframe_every: u32,
    ) -> Option<bool> {
        let offset = self.end();
        let state = self.targets.get_mut(&scrape.target.id)?;
        let mut base = None;
        if let Some(keyframe) = &mut state.keyframe
            && state.since_keyframe < keyframe_every
        {
            base = keyframe.base(&scrape.layout, &mut encoder.bases);
            if base.is_some() {
                references.keyframe = state.keyframe_at;
            }
        }
        let version = encoder.records.version(scrape, references);
        let records = &mut encoder.records;
        let blocks = &encoder.blocks;
        let written = append_frame(
            &mut self.buffer,
            self.seed,
            Kind::Record,
            version,
            0,
            self.seq,
            |out| records.archive(scrape, references, base, blocks, out),
        );
        if !written || !within_limit(self.buffer_start, &self.buffer) {
            self.buffer.truncate((offset - self.buffer_start) as usize);
            return None;
        }
        self.seq += 1;
        state.last_record_at = offset;
        let is_keyframe = references.keyframe == 0;
        if is_keyframe {
            state.keyframe = Some(Keyframe::new(scrape, state.keyframe.take()));
            state.keyframe_at = offset;
            state.since_keyframe = 1;
        } else {
            state.since_keyframe += 1;
        }
        let summary = RecordSummary {
            references,
            timestamp_ms: scrape.timestamp_ms,
            samples: scrape.layout.len.saturating_add(stale_count(scrape)),
        };
        self.index.add(offset, &summary);
        Some(is_keyframe)
    }

    fn layout(&mut self, encoder: &mut Encoder, layout: &Layout) -> Option<u32> {
        if let Some(at) = self.layouts.get(&layout.id) {
            return Some(*at);
        }
        let mut blocks = std::mem::take(&mut encoder.blocks);
        let at = self
            .blocks_of(encoder, &layout.runs, &mut blocks)
            .and_then(|()| {
                self.define(encoder, Kind::Layout, |out| {
                    archive_layout(layout, &blocks, out)
                })
            });
        encoder.blocks = blocks;
        self.layouts.insert(layout.id, at?);
        at
    }

    /// Fills `at` with the frame offset of the block that each range of series in `runs` belongs
    /// to. Blocks that are not yet in this segment are written first.
    fn blocks_of(&mut self, encoder: &mut Encoder, runs: &[Run], at: &mut Vec<u32>) -> Option<()> {
        at.clear();
        for run in runs {
            at.push(self.block(encoder, &run.block)?);
        }
        Some(())
    }

    fn block(&mut self, encoder: &mut Encoder, block: &Block) -> Option<u32> {
        if let Some(at) = self.blocks.get(&block.id) {
            return Some(*at);
        }
        let at = self.define(encoder, Kind::Block, |out| archive_block(block, out))?;
        self.blocks.insert(block.id, at);
        Some(at)
    }

    fn define(
        &mut self,
        encoder: &mut Encoder,
        kind: Kind,
        archive: impl FnOnce(&mut Vec<u8>) -> bool,
    ) -> Option<u32> {
        let offset = self.end();
        let written =
            encoder
                .definitions
                .append(&mut self.buffer, self.seed, kind, self.seq, archive);
        if !written || !within_limit(self.buffer_start, &self.buffer) {
            self.buffer.truncate((offset - self.buffer_start) as usize);
            return None;
        }
        self.seq += 1;
        self.index.definition(kind, offset);
        Some(offset)
    }
}

fn within_limit(buffer_start: u32, buffer: &[u8]) -> bool {
    u64::from(buffer_start) + buffer.len() as u64 <= u64::from(SEGMENT_BYTES_LIMIT)
}

const _: () = assert!(FRAMES_START > 0, "no frame may start at offset 0");
