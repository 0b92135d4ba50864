//! Chooses which series of one body are admitted under a series limit.
//!
//! Series are admitted in groups: the series of one histogram or summary, or a single other series.
//! Groups come in the order of their [`Rank`]. Within a rank, the metrics take turns, so that the
//! largest metrics lose series and the small ones stay whole, wherever they are in the body.

use super::Refused;
use crate::matcher::template::{constant_labels, write_identity};
use ahash::{AHashMap, AHashSet, RandomState};
use ringscrape_model::shown::shortened;
use ringscrape_wal::definition::{Block, Run, Target};
use std::cmp::Reverse;
use std::sync::Arc;

/// The name suffixes of the series of a histogram or summary. The WAL stores no TYPE for a series,
/// so groups are found by name alone.
const SUFFIXES: [&str; 6] = ["_bucket", "_count", "_sum", "_created", "_gcount", "_gsum"];
/// The labels that differ within a histogram or summary. VictoriaMetrics' library uses the last.
const BOUND_LABELS: [&[u8]; 3] = [b"le", b"quantile", b"vmrange"];
/// Refused samples are counted by name for this many metrics of a body.
const COUNTED_METRICS_MAX: usize = 10_000;
const NAME_BYTES_MAX: usize = 200;
/// This many metrics are named in [`Refused::by_metric`].
const REPORTED_METRICS_MAX: usize = 5;

/// The hashes by which a series is compared with others.
#[derive(Debug, Clone, Copy)]
pub(super) struct SeriesHashes {
    pub(super) series: u64,
    group: u64,
    metric: u64,
}

/// Computes the [`SeriesHashes`] of one target's series.
#[derive(Debug)]
pub(super) struct KeyBuilder {
    target: Arc<Target>,
    hasher: RandomState,
    /// The encoded labels of the last series, and those of its group.
    series: Vec<u8>,
    group: Vec<u8>,
}

impl KeyBuilder {
    pub(super) fn new(target: Arc<Target>, hasher: RandomState) -> Self {
        Self {
            target,
            hasher,
            series: Vec::new(),
            group: Vec::new(),
        }
    }

    pub(super) fn keys(&mut self, block: &Block, index: u32) -> SeriesHashes {
        self.series.clear();
        self.group.clear();
        write_identity(block, index, Some(&self.target), &mut self.series);
        let mut metric = 0;
        for (name, value) in constant_labels(&self.series) {
            if name == b"__name__" {
                let mut stems = SUFFIXES
                    .iter()
                    .map(|end| value.strip_suffix(end.as_bytes()));
                metric = self
                    .hasher
                    .hash_one(stems.find_map(|stem| stem).unwrap_or(value));
            } else if !BOUND_LABELS.contains(&name) {
                // The byte 0xff is a safe separator, because it never occurs in UTF-8.
                for text in [name, value] {
                    self.group.extend_from_slice(text);
                    self.group.push(0xff);
                }
            }
        }
        SeriesHashes {
            series: self.hasher.hash_one(&self.series[..]),
            group: self.hasher.hash_one((metric, &self.group[..])),
            metric,
        }
    }

    /// Collects, for each series in `runs`, the hash that `key` selects.
    pub(super) fn key_set(&mut self, runs: &[Run], key: fn(SeriesHashes) -> u64) -> AHashSet<u64> {
        let mut set = AHashSet::new();
        for run in runs {
            set.extend((run.from..run.to).map(|index| key(self.keys(&run.block, index))));
        }
        set
    }

    /// The metric name of the last series.
    pub(super) fn name(&self) -> Box<str> {
        let found = constant_labels(&self.series).find(|(name, _)| *name == b"__name__");
        let name = String::from_utf8_lossy(found.map_or(&[][..], |(_, value)| value));
        shortened(&name, NAME_BYTES_MAX).into()
    }
}

/// A group's priority for admission, from highest to lowest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Rank {
    Claimed,
    Known,
    New,
}

/// A group that has not been refused.
#[derive(Debug, Clone, Copy)]
struct SeriesGroup {
    metric: u64,
    rank: Rank,
    /// The number of samples in the body before the group's first sample.
    order: u32,
    series: u32,
    samples: u32,
}

/// The groups of a body, as far as it has been read.
#[derive(Debug)]
pub(super) struct Selection {
    key_builder: KeyBuilder,
    priority_series: AHashSet<u64>,
    admitted_series: AHashSet<u64>,
    groups: AHashMap<u64, SeriesGroup>,
    /// The group of each series of `groups`.
    series: AHashMap<u64, u64>,
    /// A refused group stays refused, because its series need not be adjacent in the body.
    refused_groups: AHashSet<u64>,
    /// For each metric, the name of its first series and its refused samples.
    metrics: AHashMap<u64, (Box<str>, u32)>,
    samples: u32,
    refused_samples: u32,
}

impl Selection {
    /// `known` lists the series that are already admitted, and `claimed` the series that have
    /// priority over them.
    pub(super) fn new(
        mut keyer: KeyBuilder,
        priority_series: &[Run],
        admitted_series: &[Run],
    ) -> Self {
        Self {
            priority_series: keyer.key_set(priority_series, |keys| keys.group),
            admitted_series: keyer.key_set(admitted_series, |keys| keys.group),
            key_builder: keyer,
            groups: AHashMap::new(),
            series: AHashMap::new(),
            refused_groups: AHashSet::new(),
            metrics: AHashMap::new(),
            samples: 0,
            refused_samples: 0,
        }
    }

    /// Adds a sample of series `index` of `block`, and returns its group.
    pub(super) fn add(&mut self, block: &Block, index: u32) -> u64 {
        let keys = self.key_builder.keys(block, index);
        if self.metrics.len() < COUNTED_METRICS_MAX {
            let named = self.metrics.entry(keys.metric);
            named.or_insert_with(|| (self.key_builder.name(), 0));
        }
        self.samples += 1;
        if self.refused_groups.contains(&keys.group) {
            self.count_refused(keys.metric, 1);
            return keys.group;
        }
        let group = self
            .groups
            .entry(keys.group)
            .or_insert_with(|| SeriesGroup {
                metric: keys.metric,
                rank: match keys.group {
                    key if self.priority_series.contains(&key) => Rank::Claimed,
                    key if self.admitted_series.contains(&key) => Rank::Known,
                    _ => Rank::New,
                },
                order: self.samples - 1,
                series: 0,
                samples: 0,
            });
        group.samples += 1;
        group.series += u32::from(self.series.insert(keys.series, keys.group).is_none());
        keys.group
    }

    /// Refuses groups until at most `limit` series are left.
    pub(super) fn enforce_limit(&mut self, limit: u32) {
        if self.series.len() <= limit as usize {
            return;
        }
        let mut turns: Vec<_> = self
            .groups
            .iter()
            .map(|(key, group)| (0, *group, *key))
            .collect();
        turns.sort_unstable_by_key(|(_, group, _)| group.order);
        // Metrics take turns: a group sorts by the number of series that its metric has up to and
        // including this group.
        let mut sizes = AHashMap::<(Rank, u64), u32>::new();
        for (turn, group, _) in &mut turns {
            let size = sizes.entry((group.rank, group.metric)).or_default();
            *size += group.series;
            *turn = *size;
        }
        turns.sort_by_key(|(turn, group, _)| (group.rank, *turn));
        let mut capacity = limit;
        for (_, group, key) in turns {
            if group.series <= capacity {
                capacity -= group.series;
            } else {
                self.groups.remove(&key);
                self.refused_groups.insert(key);
                self.count_refused(group.metric, group.samples);
            }
        }
        self.series.retain(|_, key| self.groups.contains_key(key));
    }

    fn count_refused(&mut self, metric: u64, samples: u32) {
        self.refused_samples += samples;
        if let Some((_, refused)) = self.metrics.get_mut(&metric) {
            *refused += samples;
        }
    }

    pub(super) fn is_admitted(&self, group: u64) -> bool {
        self.groups.contains_key(&group)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        (self.priority_series.capacity()
            + self.admitted_series.capacity()
            + self.refused_groups.capacity())
            * (size_of::<u64>() + 1)
            + self.groups.capacity() * (size_of::<(u64, SeriesGroup)>() + 1)
            + self.series.capacity() * (size_of::<(u64, u64)>() + 1)
    }

    /// What was refused, and the number of all samples.
    pub(super) fn finish(self) -> (Refused, u32) {
        let named = self.metrics.into_values();
        let mut by_metric: Vec<_> = named.filter(|(_, samples)| *samples > 0).collect();
        by_metric.sort_unstable_by(|a, b| (Reverse(a.1), &a.0).cmp(&(Reverse(b.1), &b.0)));
        by_metric.truncate(REPORTED_METRICS_MAX);
        by_metric.shrink_to_fit();
        let samples = self.refused_samples;
        (Refused { samples, by_metric }, self.samples)
    }
}
