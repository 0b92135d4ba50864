//! Makes metric families of pushed metadata, and records of those that 1.0 sends without series.
//!
//! Queues find families in the blocks of the records that they read. So these families get a block
//! with one series, whose sample is marked as not to be sent. For 2.0 and OTLP, the blocks of their
//! series get them too.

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

/// An estimate of what a family takes besides its texts, and of what a target takes.
const ITEM_BYTES: usize = 192;
/// A help text or a unit is cut to this size.
const TEXT_BYTES_MAX: usize = 16 << 10;
/// One request can cause a record for each block.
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
            .find_map(|one| metric.strip_suffix(one.as_bytes()));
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

/// A tenant's name of a family, as a hash.
pub(crate) type FamilyKey = u64;

/// The keys that a metric's family may have: by its whole name, and without the last suffix.
pub(crate) fn family_keys(tenant_hash: u128, metric: &[u8]) -> [FamilyKey; 2] {
    let stem_len = metric.iter().rposition(|byte| *byte == b'_');
    [metric.len(), stem_len.unwrap_or(metric.len())]
        .map(|len| xxh3_64_with_seed(&metric[..len], tenant_hash as u64))
}

/// A cache of the families of 1.0, so that a segment has each only once.
#[derive(Debug, Default)]
pub(crate) struct Families {
    /// By the hash of tenant and family, an index into `blocks`.
    known: AHashMap<u128, usize>,
    /// Each with a target for every shard, because any of them may have the families' series.
    blocks: Vec<(Arc<Layout>, Vec<Arc<Target>>)>,
    /// The present request's new families, and the blocks of all that it has.
    new: Vec<Family>,
    named: BTreeSet<usize>,
    /// The latest family of each name, if an endpoint needs them with their series.
    by_key: AHashMap<FamilyKey, Family>,
    /// The keys that have been added to that since they were last taken.
    pub(crate) new_keys: AHashSet<FamilyKey>,
    pub(crate) bytes: usize,
}

impl Families {
    pub(crate) fn is_full(&self, bytes_max: usize) -> bool {
        self.bytes > bytes_max || self.blocks.len() >= BLOCKS_MAX
    }

    /// Keeps a family for `find`.
    pub(crate) fn keep(&mut self, key: FamilyKey, family: &Family) {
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
        let index = self.known.entry(hash).or_insert_with(|| {
            self.bytes += family_bytes(&family);
            self.new.push(family);
            self.blocks.len()
        });
        self.named.insert(*index);
    }

    /// Ends a request, and returns its records.
    pub(crate) fn finish(
        &mut self,
        (destination, tenant): (&Destination, &str),
        route: &Arc<Route>,
        now_ms: i64,
    ) -> Vec<Scrape> {
        if !self.new.is_empty() {
            let count = destination.shard_count;
            let hash = xxh3_64_with_seed(tenant.as_bytes(), self.blocks.len() as u64);
            let target = |shard| {
                let mut keys = (0..).map(|seed| xxh3_64_with_seed(&hash.to_le_bytes(), seed));
                let key = keys.find(|key| shard_of(*key, count) == shard)?;
                Some(destination.target(key, tenant))
            };
            let layout = layout_with(std::mem::take(&mut self.new));
            self.blocks
                .push((layout, (0..count).filter_map(target).collect()));
            self.bytes += ITEM_BYTES * (2 + count);
        }
        let mut records = Vec::new();
        for index in std::mem::take(&mut self.named) {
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
