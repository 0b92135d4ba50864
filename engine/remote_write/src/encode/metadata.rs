//! Collects metric family metadata from WAL records, to build metadata requests and to look up a
//! series' family.
//!
//! Families are collected as records are read, at the cost of one set lookup per record. They are
//! sent in separate requests once per `metadata_interval_ms`. A family not seen for several of
//! these intervals is forgotten. If two targets disagree about a family, the last one seen wins.

use crate::encode::put_metadata;
use ahash::{AHashMap, AHashSet, RandomState};
use ringscrape_base::series::AUTOMATIC_NAMES;
use ringscrape_wal::definition::{Block, Family, FamilyKind, Id, Layout};
use std::borrow::Borrow;
use std::hash::{Hash, Hasher};
use std::mem::take;
use std::sync::{Arc, OnceLock};

/// The maximum families per request, like Prometheus' `metadata_config.max_samples_per_send`.
pub const FAMILIES_PER_REQUEST_MAX: usize = 2_000;
/// The maximum number of families stored. Further ones are ignored and counted.
const FAMILIES_MAX: usize = 100_000;
/// The maximum size of the stored families' texts. Further families are ignored and counted.
const TEXT_BYTES_MAX: usize = 32 << 20;
/// A family is forgotten after this many metadata intervals without being seen. Several are needed
/// because a scrape interval may be longer than the metadata interval.
const ROUNDS_KEPT: u64 = 10;

/// The metric families that one queue has seen recently.
#[derive(Debug, Default)]
pub struct Metadata {
    /// Each family with the metadata interval (*round*) in which it was last seen.
    families: AHashMap<ByName, u64>,
    text_bytes: usize,
    layouts_seen: AHashSet<Id>,
    blocks_seen: AHashSet<Id>,
    round: u64,
    refused: u64,
    /// By `name_hash`, the XOR of the hashes of all families that were replaced in this round, and
    /// of their replacements. It stays 0 if targets that disagree only alternate.
    changes: AHashMap<u64, u64>,
    /// The `name_hash` of each family that was different at the end of a round than at its start.
    changed: AHashSet<u64>,
    hasher: RandomState,
}

/// A family as a map key, compared and hashed by name only.
#[derive(Debug, Eq)]
struct ByName(Arc<Family>);

impl PartialEq for ByName {
    fn eq(&self, other: &Self) -> bool {
        self.0.name == other.0.name
    }
}

impl Hash for ByName {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.name.hash(state);
    }
}

impl Borrow<str> for ByName {
    fn borrow(&self) -> &str {
        &self.0.name
    }
}

impl Metadata {
    /// Collects the metric families of all series that `layout` lists for a scrape.
    pub fn observe(&mut self, layout: &Layout) {
        if !self.layouts_seen.insert(layout.id) {
            return;
        }
        for run in &layout.runs {
            if !self.blocks_seen.insert(run.block.id) {
                continue;
            }
            for family in &run.block.families {
                self.insert(family, || Arc::new(family.clone()));
            }
            for family in run.block.shared_families() {
                self.insert(family, || family.clone());
            }
        }
    }

    fn insert(&mut self, family: &Family, shared: impl FnOnce() -> Arc<Family>) {
        let with_it = self.text_bytes + text_bytes(family);
        if let Some((ByName(mut known), _)) = self.families.remove_entry(&*family.name) {
            let is_same = std::ptr::eq(&*known, family) || *known == *family;
            if !is_same && with_it - text_bytes(&known) <= TEXT_BYTES_MAX {
                self.text_bytes = with_it - text_bytes(&known);
                *self.changes.entry(name_hash(&family.name)).or_default() ^=
                    self.hasher.hash_one(&*known) ^ self.hasher.hash_one(family);
                known = shared();
            }
            self.families.insert(ByName(known), self.round);
        } else if self.families.len() < FAMILIES_MAX && with_it <= TEXT_BYTES_MAX {
            self.text_bytes = with_it;
            self.families.insert(ByName(shared()), self.round);
        } else {
            self.refused += 1;
        }
    }

    /// Finds a metric's family by name. Searches `own`, the families stored with the metric's block
    /// of series, and then all recently seen families. The second search is needed because a large
    /// family spans several blocks, and only the first has its metadata.
    pub fn family<'a>(&'a self, own: &'a [Family], metric: &str) -> Option<&'a Family> {
        self.family_among(own.iter(), metric)
    }

    /// Like `family`, for a metric of `block`.
    pub(crate) fn family_in<'a>(&'a self, block: &'a Block, metric: &str) -> Option<&'a Family> {
        self.family_among(block.all_families(), metric)
    }

    fn family_among<'a>(
        &'a self,
        own: impl Iterator<Item = &'a Family> + Clone,
        metric: &str,
    ) -> Option<&'a Family> {
        let named = |name: &str| {
            let found = own.clone().find(|family| *family.name == *name);
            found.or_else(|| {
                self.families
                    .get_key_value(name)
                    .map(|(family, _)| &*family.0)
            })
        };
        if let Some(family) = named(metric).or_else(|| automatic_family(metric)) {
            return Some(family);
        }
        let (base, suffix) = metric.rsplit_once('_')?;
        let family = named(base)?;
        let belongs = match family.kind {
            FamilyKind::Counter => matches!(suffix, "total" | "created"),
            FamilyKind::Histogram => matches!(suffix, "bucket" | "sum" | "count" | "created"),
            FamilyKind::GaugeHistogram => matches!(suffix, "bucket" | "gsum" | "gcount"),
            FamilyKind::Summary => matches!(suffix, "sum" | "count" | "created"),
            FamilyKind::Info => suffix == "info",
            FamilyKind::Unknown | FamilyKind::Gauge | FamilyKind::StateSet => false,
        };
        belongs.then_some(family)
    }

    /// Whether no family is known.
    pub fn is_empty(&self) -> bool {
        self.families.is_empty()
    }

    /// How often a family was ignored because the limit on families was reached.
    pub fn refused(&self) -> u64 {
        self.refused
    }

    /// Ends a metadata interval and forgets the families not seen for `ROUNDS_KEPT` intervals.
    pub fn end_round(&mut self) {
        self.families
            .retain(|_, seen| *seen + ROUNDS_KEPT > self.round);
        let families = self.families.keys();
        self.text_bytes = families.map(|family| text_bytes(&family.0)).sum();
        self.round += 1;
        self.changes.retain(|_, versions| *versions != 0);
        self.changed.extend(take(&mut self.changes).into_keys());
        self.layouts_seen.clear();
        self.blocks_seen.clear();
    }

    /// The `name_hash` of each family whose type, help or unit has changed in the rounds that have
    /// ended since the last call.
    pub(crate) fn take_changed(&mut self) -> AHashSet<u64> {
        take(&mut self.changed)
    }

    /// Encodes all families as uncompressed requests. Returns each with its number of families.
    pub fn requests(&self) -> Vec<(Vec<u8>, u32)> {
        let mut families: Vec<&Family> = self.families.keys().map(|family| &*family.0).collect();
        families.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        families
            .chunks(FAMILIES_PER_REQUEST_MAX)
            .map(|chunk| {
                let mut raw = Vec::new();
                for family in chunk {
                    put_metadata(&mut raw, family);
                }
                (raw, chunk.len() as u32)
            })
            .collect()
    }
}

pub(crate) fn name_hash(name: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(name.as_bytes())
}

fn text_bytes(family: &Family) -> usize {
    family.name.len() + family.help.len() + family.unit.len()
}

/// The metadata of a series that every scrape adds, such as `up`.
fn automatic_family(metric: &str) -> Option<&'static Family> {
    static FAMILIES: OnceLock<Vec<Family>> = OnceLock::new();
    let families = FAMILIES.get_or_init(|| {
        let gauge = |name: &&'static str| Family {
            name: (*name).into(),
            kind: FamilyKind::Gauge,
            ..Family::default()
        };
        // No target exposes metadata for the series that the scraper adds, such as `up`. Declare
        // them as gauges, because remote write 2.0 receivers may refuse series without a type.
        AUTOMATIC_NAMES.iter().map(gauge).collect()
    });
    families.iter().find(|family| *family.name == *metric)
}
