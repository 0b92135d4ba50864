//! Keeps the labels of a relabelled block in the form that OTLP needs, so that they are read once.
//!
//! A series is a name, a *set* of labels, and perhaps a *bound* (`le` or `quantile`). Each distinct
//! name, set and label is stored once, so a histogram's series take little more memory than a
//! single series.

use super::origins::is_origin_label;
use super::wire::{attribute, put_attribute, tag};
use crate::encode::TargetLabels;
use crate::encode::generations::GenerationalCache;
use crate::encode::labels::segments;
use crate::encode::wire::{get_content, get_label, get_varint, put_varint};
use ahash::AHashMap;
use ringscrape_base::prefetch::prefetch;
use ringscrape_model::otlp::Conversion;
use ringscrape_wal::definition::{Block, BlockLabels, Target};
use std::hash::Hash;
use std::ops::Range;
use std::sync::{Arc, Weak};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The approximate size limit of a queue's catalogs.
const BYTES_MAX: usize = 512 << 20;
/// An attribute of up to this size is copied with stores of a fixed size.
const COPY_BYTES: usize = 48;

/// A series, as indexes into a catalog's names, sets and bounds.
#[derive(Debug, Clone, Copy)]
pub(super) struct CatalogSeries {
    pub(super) name: u32,
    pub(super) set: u32,
    pub(super) bound: u32,
}

impl CatalogSeries {
    /// The `name` of a series that relabelling has dropped, and the `bound` of one without any.
    pub(super) const NONE: u32 = u32::MAX;
    /// The `name` of a series that has none, or cannot be read.
    pub(super) const MALFORMED: u32 = u32::MAX - 1;

    pub(super) const fn unsent(name: u32) -> Self {
        Self {
            name,
            set: 0,
            bound: Self::NONE,
        }
    }
}

#[derive(Debug, Clone, Copy)]
#[repr(Rust, packed(4))]
pub(super) struct LabelSet {
    /// The sum of the labels' hashes, which is the same in all blocks of a target.
    pub(super) hash: u64,
    /// The offset in `Catalog::lists` of the labels that become the point's attributes.
    pub(super) attributes: u32,
    /// The offset in `Catalog::lists` of the labels that go to the point's resource and scope.
    pub(super) origin: u32,
    /// The size of the attributes that are not the target's.
    pub(super) bytes: u32,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Bound {
    /// NaN if the label has no number.
    pub(super) value: f64,
    /// A set with only this label.
    pub(super) label: LabelSet,
}

/// Encoded attributes, by index.
#[derive(Debug, Clone, Default)]
struct Texts {
    bytes: Vec<u8>,
    /// Where each begins, and where the last one ends.
    bounds: Vec<u32>,
}

impl Texts {
    fn push(&mut self, (name, value): (&str, &str)) -> u32 {
        put_attribute(&mut self.bytes, 1, name, value);
        self.bounds.extend(self.bounds.is_empty().then_some(0));
        self.bounds.push(self.bytes.len() as u32);
        self.bounds.len() as u32 - 2
    }

    fn get(&self, index: usize) -> &[u8] {
        &self.bytes[self.bounds[index] as usize..self.bounds[index + 1] as usize]
    }
}

/// A target's labels as attributes.
#[derive(Debug, Default)]
pub(super) struct TargetAttributes {
    texts: Texts,
    /// The hash of the label names, on which a catalog depends.
    names_hash: u64,
    /// The size of the attributes that go to points, rather than to the resource or scope.
    pub(super) bytes: u32,
}

impl TargetAttributes {
    pub(super) fn new(labels: &TargetLabels) -> Self {
        let mut own = Self::default();
        for label in (0..=u16::MAX).map_while(|index| labels.get(index)) {
            let index = own.texts.push(label);
            own.names_hash = xxh3_64_with_seed(label.0.as_bytes(), own.names_hash);
            if !is_origin_label(label.0) && !label.0.starts_with(Target::ATTRIBUTE_PREFIX) {
                own.bytes += own.texts.get(index as usize).len() as u32;
            }
        }
        own.texts.bytes.extend([0; COPY_BYTES]);
        own
    }
}

/// The series of one relabelled block, with their labels encoded as OTLP attributes.
#[derive(Debug, Clone, Default)]
pub(super) struct Catalog {
    pub(super) series: Vec<CatalogSeries>,
    pub(super) sets: Vec<LabelSet>,
    pub(super) bounds: Vec<Bound>,
    /// The series named in `start_time_metrics`, each as its index in that setting and its index in
    /// the block.
    pub(super) start_time_series: Box<[(usize, u32)]>,
    /// Where each name is in `spelled`, before and after write relabelling.
    names: Vec<[Range<u32>; 2]>,
    name_text: String,
    texts: Texts,
    /// A list is its number of labels and then a varint for each: twice its index, plus 1 if it is
    /// the target's.
    lists: Vec<u8>,
}

impl Catalog {
    fn new(original: &Block, sent: &Block, target: &TargetLabels, settings: &Conversion) -> Self {
        let before = original.labels.peek();
        let after = match std::ptr::eq(original, sent) {
            true => before.clone(),
            false => sent.labels.peek(),
        };
        let mut builder = Builder::default();
        if let Some(resource) = &settings.resource {
            builder.resource_labels = &resource.labels;
        }
        let starts = (0..before.entries.len() as u32).filter_map(|index| {
            let is_it = |name: &String| name_of(&before, index) == Some(name);
            Some((settings.start_time_metrics.iter().position(is_it)?, index))
        });
        let series = (0..after.entries.len().min(before.entries.len()) as u32).map(|index| {
            let series = builder.series(&before, &after, index, target);
            series.unwrap_or(CatalogSeries::unsent(CatalogSeries::MALFORMED))
        });
        // A copy has no spare capacity, and leaves no gaps in the heap as shrinking would.
        Self {
            series: series.collect(),
            start_time_series: starts.collect(),
            ..builder.catalog.clone()
        }
    }

    /// Prefetches all its arrays into the CPU's cache.
    pub(super) fn prefetch(&self) {
        prefetch(&*self.names);
        prefetch(&*self.name_text);
        prefetch(&*self.series);
        prefetch(&*self.sets);
        prefetch(&*self.bounds);
        prefetch(&*self.lists);
        prefetch(&*self.texts.bounds);
        prefetch(&*self.texts.bytes);
    }

    /// Each name before and after write relabelling.
    pub(super) fn names(&self) -> impl ExactSizeIterator<Item = [&str; 2]> {
        let text = |at: &Range<u32>| &self.name_text[at.start as usize..at.end as usize];
        self.names.iter().map(move |both| both.each_ref().map(text))
    }

    /// For each attribute of a list: a slice that begins with it, and its length.
    #[inline(always)]
    fn list<'a>(
        &'a self,
        list: u32,
        target: &'a TargetAttributes,
    ) -> impl Iterator<Item = (&'a [u8], usize)> {
        let mut at = list as usize;
        let count = get_varint(&self.lists, &mut at).expect("BUG: a list is cut short");
        let both = [&self.texts, &target.texts].map(|texts| (&texts.bytes[..], &texts.bounds[..]));
        let lists = &self.lists[..];
        (0..count).map(
            #[inline(always)]
            move |_| {
                let label = get_varint(lists, &mut at).expect("BUG: a list is cut short") as usize;
                let (bytes, bounds) = both[label & 1];
                let start = bounds[label >> 1];
                let end = bounds[(label >> 1) + 1];
                (&bytes[start as usize..], (end - start) as usize)
            },
        )
    }

    /// Appends a list's attributes as this field.
    #[inline]
    pub(super) fn put(&self, list: u32, target: &TargetAttributes, field: u8, out: &mut Vec<u8>) {
        for (bytes, len) in self.list(list, target) {
            let at = out.len();
            match bytes.first_chunk::<COPY_BYTES>() {
                Some(wide) if len <= COPY_BYTES => out.extend_from_slice(wide),
                _ => out.extend_from_slice(&bytes[..len]),
            }
            out.truncate(at + len);
            out[at] = tag(field);
        }
    }

    /// A list's names and values.
    pub(super) fn labels<'a>(
        &'a self,
        list: u32,
        target: &'a TargetAttributes,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        let pair =
            |(bytes, _): (&'a [u8], _)| &bytes[get_content(bytes, &mut 1).unwrap_or_default()];
        self.list(list, target).map(pair).map(attribute)
    }

    /// The hash of a list's names and values.
    pub(super) fn hash(&self, list: u32, target: &TargetAttributes) -> u64 {
        self.list(list, target)
            .map(|(bytes, len)| xxh3_64(&bytes[..len]))
            .fold(0, u64::wrapping_add)
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + size_of_val(&*self.series)
            + size_of_val(&*self.sets)
            + size_of_val(&*self.bounds)
            + size_of_val(&*self.names)
            + size_of_val(&*self.texts.bounds)
            + (self.name_text.len() + self.texts.bytes.len() + self.lists.len())
    }
}

#[derive(Debug, Clone, Copy)]
struct Label {
    /// The label's number as it is encoded in `Catalog::lists`.
    number: u32,
    hash: u64,
    bytes: u32,
    is_of_origin: bool,
}

#[derive(Default)]
struct Builder<'a> {
    catalog: Catalog,
    /// The labels that the setting `resource.labels` moves to the resource.
    resource_labels: &'a [String],
    names: AHashMap<[&'a str; 2], u32>,
    labels: AHashMap<(&'a str, &'a str), Label>,
    holes: AHashMap<u16, Option<Label>>,
    lists: AHashMap<u64, u32>,
    sets: AHashMap<u64, u32>,
    bounds: AHashMap<u32, u32>,
    series_labels: Vec<Label>,
}

impl<'a> Builder<'a> {
    fn series(
        &mut self,
        original: &'a BlockLabels,
        sent: &'a BlockLabels,
        index: u32,
        target: &TargetLabels,
    ) -> Option<CatalogSeries> {
        let (range, holes) = sent.entry(index);
        if range.is_empty() && holes.is_empty() {
            return Some(CatalogSeries::unsent(CatalogSeries::NONE));
        }
        let name = name_of(sent, index)?;
        let names = [name_of(original, index).unwrap_or(name), name];
        let is_bucket = name.ends_with("_bucket");
        let bound_name = if is_bucket { "le" } else { "quantile" };
        let mut own = std::mem::take(&mut self.series_labels);
        let mut bound = CatalogSeries::NONE;
        own.clear();
        for (text, hole) in segments(range, holes) {
            let text = sent.bytes.get(text)?;
            let mut at = 0;
            while at < text.len() {
                match get_label(text, &mut at).ok()? {
                    ("__name__", _) => {}
                    label if label.0 == bound_name => bound = self.bound(label),
                    label => own.push(self.label(label)),
                }
            }
            own.extend(hole.and_then(|hole| self.hole(hole, target)));
        }
        let set = self.set(&own);
        self.series_labels = own;
        let all = &mut self.catalog.names;
        let name_text = &mut self.catalog.name_text;
        let mut spell = |name: &str| {
            if !name_text.ends_with(name) {
                name_text.push_str(name);
            }
            (name_text.len() - name.len()) as u32..name_text.len() as u32
        };
        Some(CatalogSeries {
            name: intern(&mut self.names, names, all, || names.map(&mut spell)),
            set: intern(&mut self.sets, set.hash, &mut self.catalog.sets, || set),
            bound,
        })
    }

    fn label(&mut self, label: (&'a str, &'a str)) -> Label {
        *self.labels.entry(label).or_insert_with(|| {
            let index = self.catalog.texts.push(label);
            let encoded = self.catalog.texts.get(index as usize);
            Label {
                number: index << 1,
                hash: xxh3_64(encoded),
                bytes: encoded.len() as u32,
                is_of_origin: is_resource_or_scope_label(label.0, self.resource_labels),
            }
        })
    }

    fn hole(&mut self, index: u16, target: &TargetLabels) -> Option<Label> {
        *self.holes.entry(index).or_insert_with(|| {
            Some(Label {
                number: u32::from(index) << 1 | 1,
                hash: xxh3_64(&index.to_le_bytes()),
                bytes: 0,
                is_of_origin: is_resource_or_scope_label(
                    target.get(index)?.0,
                    self.resource_labels,
                ),
            })
        })
    }

    fn bound(&mut self, text: (&'a str, &'a str)) -> u32 {
        let own = self.label(text);
        let label = self.set(&[own]);
        let all = &mut self.catalog.bounds;
        intern(&mut self.bounds, own.number, all, || Bound {
            value: text.1.parse().unwrap_or(f64::NAN),
            label,
        })
    }

    fn set(&mut self, labels: &[Label]) -> LabelSet {
        let mut list = |is_of_origin: bool| {
            let own = labels
                .iter()
                .filter(|label| label.is_of_origin == is_of_origin);
            let hash = own
                .clone()
                .map(|label| label.hash)
                .fold(0, u64::wrapping_add);
            *self.lists.entry(hash).or_insert_with(|| {
                let start = self.catalog.lists.len();
                let lists = &mut self.catalog.lists;
                put_varint(lists, own.clone().count() as u64);
                own.for_each(|label| put_varint(lists, label.number.into()));
                start as u32
            })
        };
        let of_point = labels.iter().filter(|label| !label.is_of_origin);
        LabelSet {
            hash: labels
                .iter()
                .map(|label| label.hash)
                .fold(0, u64::wrapping_add),
            attributes: list(false),
            origin: list(true),
            bytes: of_point.map(|label| label.bytes).sum(),
        }
    }
}

/// The index in `all` of the item with this key, which `make` adds if it is new.
pub(super) fn intern<K: Hash + Eq, T>(
    known: &mut AHashMap<K, u32>,
    key: K,
    all: &mut Vec<T>,
    make: impl FnOnce() -> T,
) -> u32 {
    *known.entry(key).or_insert_with(|| {
        all.push(make());
        all.len() as u32 - 1
    })
}

fn is_resource_or_scope_label(name: &str, resource_labels: &[String]) -> bool {
    is_origin_label(name) || resource_labels.iter().any(|label| label == name)
}

fn name_of(block: &BlockLabels, index: u32) -> Option<&str> {
    let bytes = block.bytes.get(block.entry(index).0)?;
    let mut at = 0;
    let mut labels = std::iter::from_fn(|| get_label(bytes, &mut at).ok());
    Some(labels.find(|label| label.0 == "__name__")?.1)
}

/// A catalog, and the relabelled block that it describes.
type CachedCatalog = (Arc<Catalog>, Weak<Block>);

/// One queue's catalogs.
#[derive(Debug)]
pub(crate) struct Catalogs(GenerationalCache<(u64, u64), CachedCatalog>);

impl Default for Catalogs {
    fn default() -> Self {
        Self(GenerationalCache::new(BYTES_MAX))
    }
}

impl Catalogs {
    pub(super) fn get(
        &mut self,
        original: &Block,
        sent: &Arc<Block>,
        labels: &TargetLabels,
        attributes: &TargetAttributes,
        settings: &Conversion,
    ) -> Arc<Catalog> {
        let key = (sent.labels.id(), attributes.names_hash);
        if let Some((catalog, _)) = self.0.get(&key) {
            prefetch(original.shared_families());
            return catalog;
        } else if self.0.has_grown() {
            self.sweep();
        }
        let catalog = Arc::new(Catalog::new(original, sent, labels, settings));
        let kept = (catalog.clone(), Arc::downgrade(sent));
        self.0.insert(key, kept, catalog.memory_bytes());
        catalog
    }

    /// Frees the catalogs of blocks that no longer exist.
    pub(crate) fn sweep(&mut self) {
        self.0.retain(&|_, (_, block)| block.strong_count() > 0);
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.cost()
    }
}
