//! Decodes a record into a scrape. Loads and caches what the record refers to: definitions (such as
//! labels) and keyframes (earlier records that its values are delta-encoded against).

use super::cache::Cache;
use super::file::{FrameError, ReadBuffer, SegmentFile};
use super::known::PreviousDefinitions;
use crate::codec::archive::ArchivedRecordDisk;
use crate::codec::definition::{plain_payload, read_block, read_layout, read_route, read_target};
use crate::codec::mapping::{Span, map_base, spans_are_disjoint};
use crate::codec::optional::read_optional_columns;
use crate::codec::record::access_record;
use crate::definition::{Block, Layout, Route, Run, Target, next_id};
use crate::error::DamageKind;
use crate::format::Kind;
use crate::scrape::Scrape;
use rkyv::util::AlignedVec;
use std::sync::Arc;

/// The read-ahead size for the frames that define targets, series and sets of endpoints (bytes).
const READ_AHEAD_BYTES: usize = 16 << 10;
/// The cache of keyframes (the records that later values are delta-encoded against) gets the total
/// cache size divided by this. It is small because a keyframe is cheap to reload. A somewhat larger
/// one would not help: readers cycle through all targets, so a cache that holds only some of their
/// keyframes gets no hits.
const KEYFRAME_CACHE_DIVISOR: usize = 16;

/// A `Layout` (a scrape's list of series), with the derived data needed to decode and validate the
/// records that use it.
#[derive(Debug)]
struct LoadedLayout {
    layout: Arc<Layout>,
    /// The layout's ranges of series. Blocks are identified by their frame offset, because a
    /// reloaded block gets a new id.
    spans: Box<[Span]>,
    /// How many labels a target must have, because the layout's series refer to target labels by
    /// index.
    target_labels: usize,
}

#[derive(Debug, Clone)]
enum LoadedDefinition {
    Target(Arc<Target>),
    Block(Arc<Block>),
    Layout(Arc<LoadedLayout>),
    Route(Arc<Route>),
}

/// A keyframe (a scrape that later records are delta-encoded against), and the frame offset of its
/// list of series.
type Keyframe = (Arc<Scrape>, u32);

/// Loads and caches the definitions (such as labels) and earlier values that records refer to, from
/// one segment at a time.
#[derive(Debug)]
pub(crate) struct Loader {
    cache: Cache<LoadedDefinition>,
    keyframes: Cache<Keyframe>,
    /// The targets and blocks of series that the previous segment defined. Equal ones in this
    /// segment keep their ids.
    previous_definitions: PreviousDefinitions,
    window: ReadBuffer,
    scratch: AlignedVec,
}

impl Loader {
    /// Creates a loader that caches about `cache_bytes` of data at most.
    pub(crate) fn new(cache_bytes: usize) -> Self {
        let keyframes_bytes = cache_bytes / KEYFRAME_CACHE_DIVISOR;
        Self {
            cache: Cache::new((cache_bytes - keyframes_bytes) / 2),
            keyframes: Cache::new(keyframes_bytes / 2),
            previous_definitions: PreviousDefinitions::default(),
            window: ReadBuffer::new(READ_AHEAD_BYTES),
            scratch: AlignedVec::new(),
        }
    }

    /// Switches to another segment. Targets and blocks of series that it defines again keep their
    /// in-memory ids.
    pub(crate) fn next_segment(&mut self) {
        self.previous_definitions.clear();
        for loaded in self.cache.drain() {
            match loaded {
                LoadedDefinition::Block(block) => self.previous_definitions.add_block(block),
                LoadedDefinition::Target(target) => self.previous_definitions.add_target(target),
                LoadedDefinition::Layout(_) | LoadedDefinition::Route(_) => {}
            }
        }
        self.keyframes.clear();
        self.window.clear();
    }

    /// Pauses eviction while a record waits for the disk. Otherwise a record that refers to more
    /// definitions than the cache holds would start over on each attempt.
    pub(crate) fn pause_eviction(&mut self, is_held: bool) {
        self.cache.is_eviction_paused = is_held;
    }

    pub(crate) fn clear(&mut self) {
        self.previous_definitions.clear();
        self.cache.clear();
        self.keyframes.clear();
        self.window.free();
        self.scratch = AlignedVec::new();
    }

    /// Loads the `Route` (set of endpoints) that the frame at `offset` defines.
    pub(crate) fn route(
        &mut self,
        file: &SegmentFile,
        offset: u32,
        limit: u32,
    ) -> Result<Arc<Route>, FrameError> {
        match self.cache.get(offset) {
            Some(LoadedDefinition::Route(route)) => return Ok(route),
            Some(_) => return Err(DamageKind::Reference.into()),
            None => {}
        }
        let route = Arc::new(self.definition(file, Kind::Route, offset, limit, read_route)?);
        self.cache
            .insert(offset, LoadedDefinition::Route(route.clone()), 128);
        Ok(route)
    }

    /// Loads the target that the frame at `offset` defines.
    pub(crate) fn target(
        &mut self,
        file: &SegmentFile,
        offset: u32,
        limit: u32,
    ) -> Result<Arc<Target>, FrameError> {
        match self.cache.get(offset) {
            Some(LoadedDefinition::Target(target)) => return Ok(target),
            Some(_) => return Err(DamageKind::Reference.into()),
            None => {}
        }
        let target = self.definition(file, Kind::Target, offset, limit, read_target)?;
        let target = self.previous_definitions.target(target);
        let text: usize = target
            .labels
            .iter()
            .map(|(n, v)| n.len() + v.len() + 64)
            .sum();
        self.cache
            .insert(offset, LoadedDefinition::Target(target.clone()), 128 + text);
        Ok(target)
    }

    /// The scrape of the record at `offset`, whose payload is `record`.
    pub(crate) fn scrape(
        &mut self,
        file: &SegmentFile,
        offset: u32,
        limit: u32,
        record: &ArchivedRecordDisk,
    ) -> Result<Arc<Scrape>, FrameError> {
        let references = record.references();
        if references.keyframe >= offset {
            return Err(DamageKind::Content.into());
        }
        let target = self.target(file, references.target, limit)?;
        let route = self.route(file, references.route, limit)?;
        let layout = self.layout(file, references.layout, limit)?;
        let mut values = if references.keyframe == 0 {
            vec![0.0; layout.layout.len as usize]
        } else {
            self.base(file, references.keyframe, limit, references.layout, &layout)?
        };
        record.decode_values(&mut values)?;

        let mut target_labels = layout.target_labels;
        let mut stale = Vec::with_capacity(record.stale.len());
        let mut stale_count = 0u32;
        for run in record.stale.iter() {
            let run = self.run(file, run.into(), limit)?;
            target_labels = target_labels.max(labels_needed(&run));
            stale_count = stale_count.saturating_add(run.to - run.from);
            stale.push(run);
        }
        if target_labels > target.labels.len() || stale_count != record.stale_count.to_native() {
            return Err(DamageKind::Content.into());
        }
        let sides = match record.sides.as_ref() {
            Some(sides) => Some(Box::new(read_optional_columns(sides, layout.layout.len)?)),
            None => None,
        };
        let scrape = Arc::new(Scrape {
            target,
            route,
            timestamp_ms: record.timestamp_ms.to_native(),
            layout: layout.layout.clone(),
            values,
            stale: stale.into(),
            sides,
        });
        if references.keyframe == 0 {
            let bytes = 256 + 8 * scrape.values.len();
            let keyframe = (scrape.clone(), references.layout);
            self.keyframes.insert(offset, keyframe, bytes);
        }
        Ok(scrape)
    }

    /// The base values that a record's differences are added to.
    fn base(
        &mut self,
        file: &SegmentFile,
        keyframe: u32,
        limit: u32,
        layout_at: u32,
        layout: &LoadedLayout,
    ) -> Result<Vec<f64>, FrameError> {
        let (keyframe, keyframe_layout_at) = self.keyframe(file, keyframe, limit)?;
        if keyframe_layout_at == layout_at {
            return Ok(keyframe.values.clone());
        }
        let known = self.layout(file, keyframe_layout_at, limit)?;
        let mut base = Vec::with_capacity(layout.layout.len as usize);
        map_base(
            known.spans.iter().copied(),
            &keyframe.values,
            layout.spans.iter().copied(),
            &mut base,
        );
        Ok(base)
    }

    fn keyframe(
        &mut self,
        file: &SegmentFile,
        offset: u32,
        limit: u32,
    ) -> Result<(Arc<Scrape>, u32), FrameError> {
        if let Some(keyframe) = self.keyframes.get(offset) {
            return Ok(keyframe);
        }
        // Read the keyframe into a separate buffer, because decoding it reads other frames into the
        // loader's own buffer, `self.window`.
        let mut window = ReadBuffer::new(READ_AHEAD_BYTES);
        let (header, payload) = as_reference_damage(file.frame(&mut window, offset, limit))?;
        if header.kind != Kind::Record {
            return Err(DamageKind::Reference.into());
        }
        let record = access_record(payload)?;
        let references = record.references();
        if references.keyframe != 0 {
            return Err(DamageKind::Reference.into());
        }
        let scrape = self.scrape(file, offset, limit, record)?;
        Ok((scrape, references.layout))
    }

    fn layout(
        &mut self,
        file: &SegmentFile,
        offset: u32,
        limit: u32,
    ) -> Result<Arc<LoadedLayout>, FrameError> {
        match self.cache.get(offset) {
            Some(LoadedDefinition::Layout(layout)) => return Ok(layout),
            Some(_) => return Err(DamageKind::Reference.into()),
            None => {}
        }
        let disk = self.definition(file, Kind::Layout, offset, limit, read_layout)?;
        let spans: Box<[Span]> = disk
            .iter()
            .map(|run| Span {
                block: u64::from(run.block),
                from: run.from,
                to: run.to,
            })
            .collect();
        if !spans_are_disjoint(&spans) {
            return Err(DamageKind::Content.into());
        }
        let mut runs = Vec::with_capacity(disk.len());
        let mut len = 0u32;
        let mut target_labels = 0;
        for run in disk {
            let run = self.run(file, run, limit)?;
            len = len
                .checked_add(run.to - run.from)
                .ok_or(DamageKind::Content)?;
            target_labels = target_labels.max(labels_needed(&run));
            runs.push(run);
        }
        let bytes = 256 + runs.len() * 64;
        let loaded = Arc::new(LoadedLayout {
            layout: Arc::new(Layout {
                id: next_id(),
                runs: runs.into(),
                len,
            }),
            spans,
            target_labels,
        });
        self.cache
            .insert(offset, LoadedDefinition::Layout(loaded.clone()), bytes);
        Ok(loaded)
    }

    fn run(
        &mut self,
        file: &SegmentFile,
        run: crate::codec::archive::RunDisk,
        limit: u32,
    ) -> Result<Run, FrameError> {
        let block = self.block(file, run.block, limit)?;
        if run.from >= run.to || run.to > block.labels.count() {
            return Err(DamageKind::Content.into());
        }
        Ok(Run {
            block,
            from: run.from,
            to: run.to,
        })
    }

    fn block(
        &mut self,
        file: &SegmentFile,
        offset: u32,
        limit: u32,
    ) -> Result<Arc<Block>, FrameError> {
        match self.cache.get(offset) {
            Some(LoadedDefinition::Block(block)) => return Ok(block),
            Some(_) => return Err(DamageKind::Reference.into()),
            None => {}
        }
        let block = self.definition(file, Kind::Block, offset, limit, read_block)?;
        let block = self.previous_definitions.block(block);
        let text: usize = block
            .families
            .iter()
            .map(|f| f.name.len() + f.help.len() + f.unit.len() + 56)
            .sum();
        let bytes = 256 + block.labels.memory_bytes() + text;
        self.cache
            .insert(offset, LoadedDefinition::Block(block.clone()), bytes);
        Ok(block)
    }

    fn definition<T>(
        &mut self,
        file: &SegmentFile,
        kind: Kind,
        offset: u32,
        limit: u32,
        read: impl FnOnce(&[u8]) -> Result<T, DamageKind>,
    ) -> Result<T, FrameError> {
        let (header, payload) = as_reference_damage(file.frame(&mut self.window, offset, limit))?;
        if header.kind != kind {
            return Err(DamageKind::Reference.into());
        }
        let plain = plain_payload(header.flags, payload, &mut self.scratch)?;
        Ok(read(plain)?)
    }
}

/// How many labels a target must have for every target label index in these series to be valid.
fn labels_needed(run: &Run) -> usize {
    let labels = run.block.labels.get();
    let entries = &labels.entries;
    let first = match run.from {
        0 => 0,
        from => entries[from as usize - 1].holes_end,
    };
    let end = entries[run.to as usize - 1].holes_end;
    labels.holes[first as usize..end as usize]
        .iter()
        .map(|hole| usize::from(hole.target_label) + 1)
        .max()
        .unwrap_or(0)
}

/// Reports damage in a referenced frame as a broken reference.
fn as_reference_damage<T>(result: Result<T, FrameError>) -> Result<T, FrameError> {
    result.map_err(|fault| match fault {
        FrameError::Damage(DamageKind::Frame) => FrameError::Damage(DamageKind::Reference),
        other => other,
    })
}
