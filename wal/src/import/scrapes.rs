//! Groups the samples, histograms and exemplars of a Prometheus agent's WAL into scrapes.
//!
//! Samples of one `job` and `instance` that were appended together form a scrape. A series thus
//! always belongs to one target, and sending each target in order keeps every series in order.

use super::histogram::put_bytes;
use super::record::{self, Kind, RecordFault, Sample, Visitor};
use crate::definition::{Block, BlockEntry, BlockLabels, Id, Layout, Route, Run, Target, next_id};
use crate::scrape::{Exemplar, OptionalColumns, Scrape, SideBytes, SideTimestamp};
use ahash::AHashMap;
use ringscrape_base::varint::put_varint;
use std::collections::VecDeque;
use std::sync::Arc;

/// The most series in one block.
const BLOCK_SERIES_MAX: usize = 1_000;

/// Counts of the data that an import read and skipped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Series that the WAL declared.
    pub series: u64,
    /// Float samples and histograms imported.
    pub samples: u64,
    /// How many of `samples` are histograms.
    pub histograms: u64,
    /// Exemplars imported.
    pub exemplars: u64,
    /// Samples and histograms skipped because they predate the requested start time.
    pub too_old: u64,
    /// Samples, histograms and exemplars of series that no readable record declares.
    pub without_series: u64,
    /// Exemplars skipped because the same scrape has no sample of their series.
    pub without_sample: u64,
    /// Series with labels that cannot be sent.
    pub series_malformed: u64,
    /// Records that could not be decoded.
    pub records_malformed: u64,
    /// Records of unknown types.
    pub records_unknown: u64,
}

/// Maps a target's `job` and `instance` to the earliest timestamp to import (milliseconds since the
/// Unix epoch).
pub type Since = Box<dyn Fn(&str, &str) -> i64>;

/// Assembles scrapes from the records of a Prometheus agent's WAL.
pub struct Scrapes {
    since: Since,
    series: AHashMap<u64, Series>,
    targets: Vec<ImportedTarget>,
    by_name: AHashMap<(Box<str>, Box<str>), usize>,
    route: Arc<Route>,
    /// The series declared by the record being read. For each: its reference number, the index of
    /// its target in `targets`, and its encoded labels.
    declared: Vec<(u64, usize, Vec<u8>)>,
    /// The number of sample records read so far. It identifies the current batch of samples that
    /// the agent appended together.
    batch_number: u64,
    ready: VecDeque<Arc<Scrape>>,
    counts: Counts,
}

struct Series {
    target: usize,
    block: Arc<Block>,
    entry: u32,
}

struct ImportedTarget {
    target: Arc<Target>,
    since_ms: i64,
    pending: PendingScrape,
    /// The list of series of the target's last scrape, which the next scrape reuses if it has the
    /// same series.
    layout: Option<KnownLayout>,
}

/// A `Layout` (a scrape's list of series) kept for reuse. `entries` identifies each series by the
/// id of its block and its index in that block.
struct KnownLayout {
    entries: Vec<(Id, u32)>,
    layout: Arc<Layout>,
}

/// A scrape that may still get more samples.
#[derive(Default)]
struct PendingScrape {
    batch_number: u64,
    timestamp_ms: i64,
    /// Maps a series' reference number in the Prometheus WAL to the index of its sample in
    /// `values`.
    sample_indices: AHashMap<u64, u32>,
    entries: Vec<(Arc<Block>, u32)>,
    values: Vec<f64>,
    sides: OptionalColumns,
}

impl Scrapes {
    /// Creates an assembler that skips samples older than `since`.
    pub fn new(since: Since) -> Self {
        Self {
            since,
            series: AHashMap::new(),
            targets: Vec::new(),
            by_name: AHashMap::new(),
            route: Route::new([]),
            declared: Vec::new(),
            batch_number: 0,
            ready: VecDeque::new(),
            counts: Counts::default(),
        }
    }

    /// Processes one record of the agent's WAL.
    pub fn record(&mut self, bytes: &[u8]) {
        if record::kind(bytes) == Some(Kind::Samples) {
            self.batch_number += 1;
        }
        match record::read(bytes, self) {
            Ok(_) => {}
            Err(RecordFault::Unknown(_)) => self.counts.records_unknown += 1,
            Err(RecordFault::Malformed) => self.counts.records_malformed += 1,
        }
        self.declare();
    }

    /// The next scrape that is complete.
    pub fn take(&mut self) -> Option<Arc<Scrape>> {
        self.ready.pop_front()
    }

    /// Completes all pending scrapes after the last record.
    pub fn end(&mut self) {
        for target in 0..self.targets.len() {
            self.finish(target);
        }
    }

    /// Counts of the data read and skipped so far.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// The number of distinct `job` and `instance` pairs seen.
    pub fn target_count(&self) -> usize {
        self.targets.len()
    }

    /// Groups the series declared by the last record into `Block`s, which store their labels.
    fn declare(&mut self) {
        let mut declared = std::mem::take(&mut self.declared);
        declared.sort_by_key(|(_, target, _)| *target);
        for of_target in declared.chunk_by(|a, b| a.1 == b.1) {
            for some in of_target.chunks(BLOCK_SERIES_MAX) {
                let mut bytes = Vec::new();
                let mut entries = Vec::with_capacity(some.len());
                for (_, _, labels) in some {
                    bytes.extend_from_slice(labels);
                    entries.push(BlockEntry {
                        bytes_end: bytes.len() as u32,
                        holes_end: 0,
                    });
                }
                let block = Arc::new(Block {
                    id: next_id(),
                    labels: BlockLabels {
                        bytes: bytes.into(),
                        entries: entries.into(),
                        holes: [].into(),
                    }
                    .into(),
                    families: [].into(),
                });
                for (entry, (number, target, _)) in some.iter().enumerate() {
                    let series = Series {
                        target: *target,
                        block: block.clone(),
                        entry: entry as u32,
                    };
                    self.series.insert(*number, series);
                }
            }
        }
        declared.clear();
        self.declared = declared;
    }

    fn target(&mut self, job: &str, instance: &str) -> usize {
        let name = (Box::from(job), Box::from(instance));
        if let Some(index) = self.by_name.get(&name) {
            return *index;
        }
        let index = self.targets.len();
        self.targets.push(ImportedTarget {
            target: Target::new(index as u64 + 1, [].into()),
            since_ms: (self.since)(job, instance),
            pending: PendingScrape::default(),
            layout: None,
        });
        self.by_name.insert(name, index);
        index
    }

    /// Adds a sample to its target's unfinished scrape, or starts a new scrape with it. Returns the
    /// index of the target and the index of the sample in the scrape.
    fn add(
        &mut self,
        number: u64,
        timestamp_ms: i64,
        value: f64,
        is_sample: bool,
    ) -> Option<(usize, u32)> {
        let Some(series) = self.series.get(&number) else {
            self.counts.without_series += 1;
            return None;
        };
        let index = series.target;
        let block = series.block.clone();
        let entry = series.entry;
        if timestamp_ms < self.targets[index].since_ms {
            self.counts.too_old += 1;
            return None;
        }
        let pending = &self.targets[index].pending;
        let is_other_append = is_sample && pending.batch_number != self.batch_number;
        if is_other_append || pending.sample_indices.contains_key(&number) {
            self.finish(index);
        }
        let pending = &mut self.targets[index].pending;
        if pending.values.is_empty() {
            pending.timestamp_ms = timestamp_ms;
            pending.batch_number = self.batch_number;
        }
        let place = pending.values.len() as u32;
        if timestamp_ms != pending.timestamp_ms {
            pending.sides.timestamps.push(SideTimestamp {
                index: place,
                timestamp_ms,
            });
        }
        pending.sample_indices.insert(number, place);
        pending.entries.push((block, entry));
        pending.values.push(value);
        self.counts.samples += 1;
        Some((index, place))
    }

    fn finish(&mut self, index: usize) {
        let state = &mut self.targets[index];
        if state.pending.values.is_empty() {
            return;
        }
        let pending = std::mem::take(&mut state.pending);
        let names: Vec<(Id, u32)> = pending
            .entries
            .iter()
            .map(|(block, entry)| (block.id, *entry))
            .collect();
        let layout = match &state.layout {
            Some(known) if known.entries == names => known.layout.clone(),
            _ => {
                let layout = layout_of(&pending.entries);
                state.layout = Some(KnownLayout {
                    entries: names,
                    layout: layout.clone(),
                });
                layout
            }
        };
        let mut sides = pending.sides;
        sides.exemplars.sort_by_key(|exemplar| exemplar.index);
        self.ready.push_back(Arc::new(Scrape {
            target: state.target.clone(),
            route: self.route.clone(),
            timestamp_ms: pending.timestamp_ms,
            layout,
            values: pending.values,
            stale: [].into(),
            sides: (sides != OptionalColumns::default()).then(|| Box::new(sides)),
        }));
    }
}

fn layout_of(entries: &[(Arc<Block>, u32)]) -> Arc<Layout> {
    let mut runs: Vec<Run> = Vec::new();
    for (block, entry) in entries {
        match runs.last_mut() {
            Some(run) if run.block.id == block.id && run.to == *entry => run.to += 1,
            _ => runs.push(Run {
                block: block.clone(),
                from: *entry,
                to: entry + 1,
            }),
        }
    }
    Layout::new(runs.into())
}

/// Encodes labels, sorted, in the wire form of remote write 1.0. Labels with empty values are
/// omitted.
fn label_bytes(labels: &[(&str, &str)]) -> Option<Vec<u8>> {
    let mut labels: Vec<_> = labels
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .collect();
    labels.sort_unstable();
    let is_twice = labels.windows(2).any(|pair| pair[0].0 == pair[1].0);
    if labels.is_empty() || is_twice || labels.iter().any(|(name, _)| name.is_empty()) {
        return None;
    }
    let mut bytes = Vec::new();
    let mut label = Vec::new();
    for (name, value) in labels {
        label.clear();
        put_bytes(&mut label, 1, name.as_bytes());
        put_bytes(&mut label, 2, value.as_bytes());
        bytes.push(0x0a);
        put_varint(&mut bytes, label.len() as u64);
        bytes.extend_from_slice(&label);
    }
    Some(bytes)
}

impl Visitor for Scrapes {
    fn series(&mut self, number: u64, labels: &[(&str, &str)]) {
        let Some(bytes) = label_bytes(labels) else {
            self.counts.series_malformed += 1;
            return;
        };
        // The series may be known already, because Prometheus declares series again in checkpoints
        // and after restarts.
        if let Some(known) = self.series.get(&number) {
            let labels = known.block.labels.get();
            let (range, _) = labels.entry(known.entry);
            if labels.bytes.get(range) == Some(&bytes) {
                return;
            }
        }
        let label = |wanted: &str| {
            let found = labels.iter().find(|(name, _)| *name == wanted);
            found.map_or("", |(_, value)| *value)
        };
        let target = self.target(label("job"), label("instance"));
        self.declared.push((number, target, bytes));
        self.counts.series += 1;
    }

    fn sample(&mut self, sample: Sample) {
        let Some((index, place)) = self.add(sample.number, sample.timestamp_ms, sample.value, true)
        else {
            return;
        };
        if let Some(start_ms) = sample.start_ms {
            let starts = &mut self.targets[index].pending.sides.start_timestamps;
            starts.push(SideTimestamp {
                index: place,
                timestamp_ms: start_ms,
            });
        }
    }

    fn histogram(&mut self, number: u64, timestamp_ms: i64, bytes: &[u8]) {
        if let Some((index, place)) = self.add(number, timestamp_ms, 0.0, false) {
            self.counts.histograms += 1;
            self.targets[index]
                .pending
                .sides
                .histograms
                .push(SideBytes {
                    index: place,
                    bytes: bytes.into(),
                });
        }
    }

    fn exemplar(&mut self, sample: Sample, labels: &[(&str, &str)]) {
        let Some(series) = self.series.get(&sample.number) else {
            self.counts.without_series += 1;
            return;
        };
        let pending = &mut self.targets[series.target].pending;
        let Some(place) = pending.sample_indices.get(&sample.number) else {
            self.counts.without_sample += 1;
            return;
        };
        let mut labels: Vec<(Box<str>, Box<str>)> = labels
            .iter()
            .map(|(name, value)| (Box::from(*name), Box::from(*value)))
            .collect();
        labels.sort_unstable();
        pending.sides.exemplars.push(Exemplar {
            index: *place,
            timestamp_ms: sample.timestamp_ms,
            value: sample.value,
            labels: labels.into(),
        });
        self.counts.exemplars += 1;
    }
}

impl std::fmt::Debug for Scrapes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scrapes")
            .field("series", &self.series.len())
            .field("counts", &self.counts)
            .finish_non_exhaustive()
    }
}
