//! Converts pushed metadata into metric families, and builds records for the metadata that remote
//! write 1.0 sends separately from its series.
//!
//! The endpoints' queues find families in the blocks of the records that they read. So such
//! families get a block with one placeholder series, whose sample is marked as not to be sent. If
//! an endpoint uses 2.0 or OTLP, the families are also added to the blocks of their real series.
//!
//! The metadata of remote write 1.0 is written with placeholder samples, which are accounted for as
//! filtered.

use crate::Destination;
use crate::decode::Metadata;
use crate::labels::{self, text};
use ahash::{AHashMap, AHashSet};
use ringscrape_assignment::shard_of;
use ringscrape_wal::definition::{
    Block, BlockEntry, BlockLabels, Family, FamilyKind, Layout, Route, Run, Target,
};
use ringscrape_wal::scrape::{OptionalColumns, Scrape};
use std::collections::BTreeSet;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// An estimate of the memory of a family without its texts. It is also used for a target.
const ITEM_BYTES: usize = 192;
/// A help text or a unit is cut to this size.
const TEXT_BYTES_MAX: usize = 16 << 10;
/// The most blocks of families in the cache. It is limited because one request can produce records
/// for every block.
const BLOCKS_MAX: usize = 1_024;

impl Metadata<'_> {
    fn family_kind(&self) -> FamilyKind {
        use FamilyKind::*;
        let kinds = [
            Unknown,
            Counter,
            Gauge,
            Histogram,
            GaugeHistogram,
            Summary,
            Info,
            StateSet,
        ];
        kinds.get(self.kind as usize).copied().unwrap_or(Unknown)
    }

    /// The name of the family to which a series of floats belongs.
    pub(crate) fn family_name<'a>(&self, metric: &'a [u8]) -> &'a [u8] {
        let endings: &[&str] = match self.family_kind() {
            FamilyKind::Histogram => &["_bucket", "_sum", "_count", "_created"],
            FamilyKind::GaugeHistogram => &["_bucket", "_gsum", "_gcount"],
            FamilyKind::Summary => &["_sum", "_count", "_created"],
            _ => &[],
        };
        let stem = endings
            .iter()
            .find_map(|ending| metric.strip_suffix(ending.as_bytes()));
        stem.unwrap_or(metric)
    }

    pub(crate) fn family(&self, name: &[u8]) -> Family {
        let cut = |bytes: &[u8]| text(&bytes[..bytes.len().min(TEXT_BYTES_MAX)]);
        Family {
            name: text(name),
            help: cut(self.help),
            unit: cut(self.unit),
            kind: self.family_kind(),
        }
    }
}

pub(crate) fn family_bytes(family: &Family) -> usize {
    ITEM_BYTES + family.name.len() + family.help.len() + family.unit.len()
}

/// A hash of a tenant and a family name.
pub(crate) type FamilyKey = u64;

/// The two keys under which a metric's family may be stored: that of its whole name, and that of
/// its name without the last `_` suffix.
pub(crate) fn family_keys(tenant_hash: u128, metric: &[u8]) -> [FamilyKey; 2] {
    let stem_len = metric.iter().rposition(|byte| *byte == b'_');
    [metric.len(), stem_len.unwrap_or(metric.len())]
        .map(|len| xxh3_64_with_seed(&metric[..len], tenant_hash as u64))
}

/// A cache of the families pushed with remote write 1.0, so that a WAL segment stores each only
/// once.
#[derive(Debug, Default)]
pub(crate) struct FamilyCache {
    /// Maps the hash of a tenant and a family to an index into `blocks`.
    block_by_hash: AHashMap<u128, usize>,
    /// Each block's layout, with a target for every shard, because any shard may have the families'
    /// series.
    blocks: Vec<(Arc<Layout>, Vec<Arc<Target>>)>,
    /// The families of the current request that are not cached yet.
    new_families: Vec<Family>,
    /// The indexes in `blocks` of all families in the current request.
    request_blocks: BTreeSet<usize>,
    /// The latest family of each name. It is filled only if an endpoint needs families with their
    /// series.
    by_key: AHashMap<FamilyKey, Family>,
    /// The keys that have been added to `by_key` since the last sweep.
    pub(crate) new_keys: AHashSet<FamilyKey>,
    pub(crate) bytes: usize,
}

impl FamilyCache {
    pub(crate) fn is_full(&self, bytes_max: usize) -> bool {
        self.bytes > bytes_max || self.blocks.len() >= BLOCKS_MAX
    }

    /// Stores a family under its key, so that `find` returns it.
    pub(crate) fn store(&mut self, key: FamilyKey, family: &Family) {
        match self.by_key.insert(key, family.clone()) {
            Some(former) => self.bytes -= family_bytes(&former),
            None => _ = self.new_keys.insert(key),
        }
        self.bytes += family_bytes(family);
    }

    pub(crate) fn find(&self, keys: [FamilyKey; 2]) -> Option<&Family> {
        keys.iter().find_map(|key| self.by_key.get(key))
    }

    pub(crate) fn add(&mut self, hash: u128, family: Family) {
        let index = self.block_by_hash.entry(hash).or_insert_with(|| {
            self.bytes += family_bytes(&family);
            self.new_families.push(family);
            self.blocks.len()
        });
        self.request_blocks.insert(*index);
    }

    /// Ends the current request, and returns the records that carry its families.
    pub(crate) fn finish(
        &mut self,
        destination: &Destination,
        tenant: &str,
        route: &Arc<Route>,
        now_ms: i64,
    ) -> Vec<Scrape> {
        if !self.new_families.is_empty() {
            let count = destination.shard_count;
            let hash = xxh3_64_with_seed(tenant.as_bytes(), self.blocks.len() as u64);
            let target = |shard| {
                let mut keys = (0..).map(|seed| xxh3_64_with_seed(&hash.to_le_bytes(), seed));
                let key = keys.find(|key| shard_of(*key, count) == shard)?;
                Some(destination.target(key, tenant))
            };
            let layout = layout_with(std::mem::take(&mut self.new_families));
            self.blocks
                .push((layout, (0..count).filter_map(target).collect()));
            self.bytes += ITEM_BYTES * (2 + count);
        }
        let mut records = Vec::new();
        for index in std::mem::take(&mut self.request_blocks) {
            let (layout, targets) = &self.blocks[index];
            records.extend(targets.iter().map(|target| Scrape {
                target: target.clone(),
                route: route.clone(),
                timestamp_ms: now_ms,
                layout: layout.clone(),
                values: vec![0.0],
                stale: Box::default(),
                sides: Some(Box::new(OptionalColumns {
                    skipped: vec![0],
                    ..OptionalColumns::default()
                })),
            }));
        }
        records
    }
}

fn layout_with(families: Vec<Family>) -> Arc<Layout> {
    let mut bytes = Vec::new();
    labels::put(&mut bytes, (b"__name__", b"ringscrape_pushed_metadata"));
    let entry = BlockEntry {
        bytes_end: bytes.len() as u32,
        holes_end: 0,
    };
    let labels = BlockLabels {
        bytes: bytes.into(),
        entries: [entry].into(),
        holes: Box::default(),
    };
    let block = Block::new(labels, families.into());
    Layout::new(
        [Run {
            block,
            from: 0,
            to: 1,
        }]
        .into(),
    )
}
