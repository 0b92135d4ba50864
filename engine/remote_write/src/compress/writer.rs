//! Writes scrapes to a compressed remote write 1.0 body: series that many targets have from the
//! dictionary, and all others by a search or its recording.
//!
//! **Invariant**: the body decompresses to the bytes that `encode::encode` writes, whatever is
//! cached (see `tests/compress.rs`).

use super::dictionary::{BlockSizes, Dictionary, SeriesId};
use super::recorded::{Recorder, RecordingKey, Recordings, Samples, Scratch, TIMESTAMPS_MS};
use super::search::Search;
use super::similar::{PlainScrape, SimilarScrapes};
use super::sink::Sink;
use crate::encode::merged::{MergeStats, encode_merged};
use crate::encode::{Counts, Encoder, Options, TargetLabels, clip_run};
use bytes::Bytes;
use ringscrape_wal::definition::{Block, Route};
use ringscrape_wal::scrape::Scrape;
use std::borrow::Cow;
use std::hash::{Hash, Hasher};
use std::mem::take;
use std::ops::Range;
use std::sync::Arc;

/// A scrape uses the dictionary if at least one in this many of its series is common to many
/// targets.
const COMMON_ONE_IN: usize = 5;
/// Fewer series than this are not recorded, because they compress much better by copying from the
/// rest of the body.
const RECORDED_SERIES_MIN: usize = 128;
/// A recording ends before a block that may take it beyond this many series. When one of its series
/// changes, all are searched again.
const RECORDED_SERIES_SOFT_MAX: usize = 1_800;
/// The most bytes of a series besides its labels.
const SERIES_BYTES_MAX: usize = 32;

/// Returns a block's relabelled version, if it has one.
pub(super) type Relabelled<'a> = &'a mut dyn FnMut(&Arc<Block>) -> Option<Arc<Block>>;

/// Where writing stops for `Options::bytes_max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopPolicy {
    /// Where `encode::encode` stops.
    SoonAfter,
    /// Before a recording that does not fit, if the body is more than half full. A recording cannot
    /// be split, so its series would have to be searched.
    MaybeBefore,
}

/// Why some parts were not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NotWrittenCause {
    NotCached,
    OutOfSpace,
}

/// The samples of one run of a scrape that are to be written.
#[derive(Debug)]
struct Part<'a> {
    /// The run's block, after relabelling.
    block: Cow<'a, Arc<Block>>,
    /// The index of the first series in the block.
    first: u32,
    positions: Range<u32>,
    /// Whether many targets have the block, and the dictionary can write these samples.
    is_common: bool,
}

impl Part<'_> {
    fn entries(&self) -> Range<u32> {
        self.first..self.first + self.positions.len() as u32
    }
}

/// Consecutive parts that are written in one way.
#[derive(Debug)]
enum Section<'a> {
    /// Written from the dictionary. The last field is the index of the first series' number in the
    /// list of ids.
    Dictionary(&'a Part<'a>, BlockSizes, usize),
    Recorded(&'a [Part<'a>]),
    Searched(&'a Part<'a>),
}

/// The body that is being written, and what is kept for the next ones.
#[derive(Debug, Default)]
pub(super) struct Writer<S> {
    sink: S,
    similar: SimilarScrapes,
    dictionary: Dictionary,
    search: Search,
    recordings: Recordings,
    /// The number of series in the body.
    series: usize,
    /// Buffers that are kept to reuse their allocations.
    recorder: Recorder,
    scratch: Scratch,
    ids: Vec<SeriesId>,
    values: Vec<f64>,
    timestamps_ms: Vec<i64>,
}

impl<S: Sink> Writer<S> {
    /// Uncompressed bytes so far.
    pub(super) fn len(&self) -> usize {
        self.sink.len() + self.dictionary.pending_len() + self.search.pending_len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.similar.memory_bytes()
            + self.recordings.memory_bytes()
            + self.dictionary.memory_bytes()
            + self.search.memory_bytes()
    }

    pub(super) fn sweep(&mut self) {
        self.recordings.sweep();
        self.dictionary.sweep();
        self.recorder = Recorder::default();
        self.similar = SimilarScrapes::default();
    }

    pub(super) fn clear(&mut self) {
        self.sink.clear();
        self.similar.start_request();
        self.dictionary.start_request(take(&mut self.series));
        self.search.clear();
    }

    pub(super) fn finish(&mut self) -> Bytes {
        self.search.flush(&mut self.sink);
        let body = self.sink.finish();
        self.clear();
        body
    }

    /// Writes several scrapes of one target, see `encode_merged`.
    pub(super) fn write_merged(
        &mut self,
        scrapes: &[&Scrape],
        target: &TargetLabels,
        len_max: usize,
        relabelled: Relabelled<'_>,
    ) -> Option<MergeStats> {
        let merged = encode_merged(self.search.input(), scrapes, target, len_max, relabelled)?;
        self.series += merged.samples.iter().sum::<u32>() as usize;
        Some(merged)
    }

    /// Writes the samples at `range` of a scrape. The arguments are those of `encode::encode`.
    pub(super) fn write(
        &mut self,
        scrape: &Scrape,
        target: &TargetLabels,
        range: Range<u32>,
        options: Options,
        stop: StopPolicy,
        relabelled: Relabelled<'_>,
    ) -> Counts {
        self.series += range.len();
        self.search.flush(&mut self.sink);
        let mut encoder = Encoder::new(scrape, target, options);
        let start = self.len();
        let len_end = options.len_end(start);
        let parts = self.parts(&encoder, &range, relabelled);
        let is_common = S::REPEATS_OFFSETS && parts.iter().all(|part| part.is_common);
        let stamp = encoder.stamp.clone();
        let values = is_common.then(|| encoder.plain_values(range.clone()));
        let plain = values.flatten().map(|values| PlainScrape {
            runs: parts.iter().map(|part| (&**part.block, part.entries())),
            target,
            stamp: &stamp,
            values,
        });
        let copied = plain
            .as_ref()
            .and_then(|plain| self.similar.write(&mut self.sink, plain, len_end - start));
        let stopped = match copied {
            Some(written) => {
                encoder.count(written, range.len() as u32 - written, scrape.timestamp_ms);
                None
            }
            None => self.write_parts(&mut encoder, &parts, len_end, stop),
        };
        if let Some(plain) = plain.filter(|_| stopped.is_none()) {
            self.similar.remember(&plain, start..self.sink.len());
        }
        encoder.finish(stopped.unwrap_or(range.end))
    }

    /// Returns the position at which it stopped, if the body has reached `len_end`.
    fn write_parts(
        &mut self,
        encoder: &mut Encoder<'_>,
        parts: &[Part<'_>],
        len_end: usize,
        stop: StopPolicy,
    ) -> Option<u32> {
        let mut ids = take(&mut self.ids);
        let sections = self.sections(encoder, parts, &mut ids);
        let timestamp_ms = encoder.scrape.timestamp_ms;
        let has_ids = !ids.is_empty()
            && self
                .dictionary
                .start_scrape(self.len(), timestamp_ms, encoder.target);
        let stopped = sections.into_iter().find_map(|section| {
            let capacity = len_end.saturating_sub(self.len());
            let (parts, written) = match section {
                Section::Recorded(parts) => (parts, self.write_recorded(encoder, parts, capacity)),
                Section::Dictionary(part, known, first) if has_ids => {
                    let part_ids = &ids[first..][..part.positions.len()];
                    let written =
                        self.write_from_dictionary(encoder, part, known, part_ids, capacity);
                    (
                        std::slice::from_ref(part),
                        written.ok_or(NotWrittenCause::NotCached),
                    )
                }
                Section::Dictionary(part, ..) | Section::Searched(part) => {
                    (std::slice::from_ref(part), Err(NotWrittenCause::NotCached))
                }
            };
            match written {
                Ok(()) => None,
                Err(NotWrittenCause::OutOfSpace)
                    if stop == StopPolicy::MaybeBefore && self.len() > capacity =>
                {
                    Some(parts[0].positions.start)
                }
                Err(_) => self.write_searched(encoder, parts, len_end),
            }
        });
        self.dictionary.flush(&mut self.sink);
        // Search now, while the scrape is in the CPU's cache.
        self.search.flush(&mut self.sink);
        ids.clear();
        self.ids = ids;
        stopped
    }

    /// Lists the parts of the scrape within `range`. This is a separate loop so that the CPU can
    /// load several blocks from memory at once.
    fn parts<'a>(
        &mut self,
        encoder: &Encoder<'a>,
        range: &Range<u32>,
        relabelled: Relabelled<'_>,
    ) -> Vec<Part<'a>> {
        let scrape = encoder.scrape;
        let mut at = 0;
        let mut parts = Vec::with_capacity(scrape.layout.runs.len().min(range.len()));
        for run in scrape.layout.runs.iter().chain(&scrape.stale) {
            let Some((first, from, to)) = clip_run(run, &mut at, range) else {
                continue;
            };
            let block = relabelled(&run.block).map_or(Cow::Borrowed(&run.block), Cow::Owned);
            parts.push(Part {
                is_common: encoder.plain_values(from..to).is_some()
                    && self
                        .dictionary
                        .note_target(&block, first as usize, scrape.target.key),
                block,
                first,
                positions: from..to,
            });
        }
        parts
    }

    /// Chooses how each part is written, and appends the numbers of the dictionary's series to
    /// `ids`. If a scrape has few common series, they are recorded with the rest, which gives
    /// longer recordings.
    fn sections<'a>(
        &mut self,
        encoder: &Encoder<'_>,
        mut parts: &'a [Part<'a>],
        ids: &mut Vec<SeriesId>,
    ) -> Vec<Section<'a>> {
        let common = series_in(parts.iter().filter(|part| part.is_common));
        let uses_dictionary = COMMON_ONE_IN * common >= series_in(parts.iter());
        // Pushes are cut anywhere among a target's series, so only short runs recur and recording
        // does not pay.
        let is_pushed = encoder.scrape.route.has(Route::PUSHED);
        let may_record = |part: &Part<'_>| {
            !(is_pushed || uses_dictionary && part.is_common)
                && encoder.has_only_floats(part.positions.clone())
        };
        let mut sections = Vec::with_capacity(parts.len());
        while !parts.is_empty() {
            let (count, series) = recordable(parts, may_record);
            let own;
            (own, parts) = parts.split_at(count.max(1));
            if series >= RECORDED_SERIES_MIN {
                sections.push(Section::Recorded(own));
                continue;
            }
            for part in own {
                let first = ids.len();
                let known = (uses_dictionary
                    && encoder.plain_values(part.positions.clone()).is_some())
                .then(|| self.dictionary.look_up(&part.block, part.entries(), ids));
                sections.push(match known.flatten() {
                    Some(known) => Section::Dictionary(part, known, first),
                    None => Section::Searched(part),
                });
            }
        }
        sections
    }

    /// Returns the position at which it stopped, if the body has reached `len_end`.
    fn write_searched(
        &mut self,
        encoder: &mut Encoder<'_>,
        parts: &[Part<'_>],
        len_end: usize,
    ) -> Option<u32> {
        self.dictionary.flush(&mut self.sink);
        prefetch_labels(parts);
        parts.iter().find_map(|part| {
            let capacity = len_end.saturating_sub(self.len());
            let positions = part.positions.clone();
            let end = encoder.encode_run(
                self.search.input(),
                &part.block,
                part.first,
                positions,
                capacity,
            );
            (end < part.positions.end).then_some(end)
        })
    }

    /// Writes the parts if they have a recording, and take less than `capacity` bytes.
    fn write_recorded(
        &mut self,
        encoder: &mut Encoder<'_>,
        parts: &[Part<'_>],
        capacity: usize,
    ) -> Result<(), NotWrittenCause> {
        let positions = parts[0].positions.start..parts[parts.len() - 1].positions.end;
        let start = positions.start;
        let target = encoder.target;
        let timestamps_ms = &mut self.timestamps_ms;
        let floats = encoder.floats(positions, TIMESTAMPS_MS, timestamps_ms);
        let (mut values, skipped) = floats.ok_or(NotWrittenCause::NotCached)?;
        let mut hasher = self.recordings.hasher();
        target.bytes.hash(&mut hasher);
        parts
            .iter()
            .for_each(|part| (part.block.labels.id(), part.entries()).hash(&mut hasher));
        let series = hasher.finish();
        skipped
            .iter()
            .for_each(|position| hasher.write_u32(position - start));
        let key = RecordingKey {
            series,
            skipped: hasher.finish(),
        };
        let recording = self.recordings.get(key, encoder.scrape.timestamp_ms, || {
            let parts = parts.iter().map(|part| (&**part.block, part.entries()));
            let is_skipped = |number| skipped.binary_search(&(start + number)).is_ok();
            self.recorder.record(parts, target, &is_skipped)
        });
        let recording = recording.ok_or(NotWrittenCause::NotCached)?;
        if recording.len >= capacity {
            return Err(NotWrittenCause::OutOfSpace);
        }
        if !recording.omitted.is_empty() {
            values.clone_into(&mut self.values);
            omit(&mut self.values, &recording.omitted);
            values = &self.values;
            if timestamps_ms.len() > 1 {
                omit(timestamps_ms, &recording.omitted);
            }
        }
        self.dictionary.flush(&mut self.sink);
        self.search.flush(&mut self.sink);
        let samples = Samples {
            values,
            timestamps_ms,
        };
        recording.write(&mut self.sink, samples, &mut self.scratch);
        let newest_ms = timestamps_ms.iter().copied().max().unwrap_or_default();
        let dropped = recording.omitted.len() - skipped.len();
        encoder.count(values.len() as u32, dropped as u32, newest_ms);
        Ok(())
    }

    /// Writes a part if it takes less than `capacity` bytes. Series that are not in the dictionary
    /// are searched.
    fn write_from_dictionary(
        &mut self,
        encoder: &mut Encoder<'_>,
        part: &Part<'_>,
        known: BlockSizes,
        ids: &[SeriesId],
        capacity: usize,
    ) -> Option<()> {
        let scrape = encoder.scrape;
        let target = encoder.target;
        let position = part.positions.start;
        let values = &scrape.values[position as usize..][..ids.len()];
        let labels_bytes_max = known.text_bytes as usize + known.holes as usize * target.len_max();
        if labels_bytes_max + ids.len() * SERIES_BYTES_MAX >= capacity {
            return None;
        }
        let mut at = 0;
        while at < ids.len() {
            let mut unknown = Dictionary::count_unknown(&ids[at..]);
            if unknown == 0 {
                self.search.flush(&mut self.sink);
                let (done, dropped) =
                    self.dictionary
                        .write(&mut self.sink, &ids[at..], &values[at..], target);
                encoder.count((done - dropped) as u32, dropped as u32, scrape.timestamp_ms);
                at += done;
                if at == ids.len() {
                    break;
                }
                unknown = 1;
            }
            let positions = position + at as u32..position + (at + unknown) as u32;
            self.dictionary.flush(&mut self.sink);
            let out = self.search.input();
            let first = part.first + at as u32;
            encoder.encode_run(out, &part.block, first, positions, usize::MAX);
            at += unknown;
        }
        Some(())
    }
}

/// Prefetches the labels of all parts but the first, skipping most repeated blocks.
fn prefetch_labels(parts: &[Part<'_>]) {
    let mut seen = [None; 64];
    for labels in parts.iter().skip(1).map(|part| &part.block.labels) {
        if seen[labels.id() as usize % seen.len()].replace(labels.id()) != Some(labels.id())
            && let Some(table) = labels.table()
        {
            table.prefetch();
        }
    }
}

fn series_in<'a>(parts: impl Iterator<Item = &'a Part<'a>>) -> usize {
    parts.map(|part| part.positions.len()).sum()
}

/// How many of the first parts belong in one recording, and how many series they have.
fn recordable(parts: &[Part<'_>], may_record: impl Fn(&Part<'_>) -> bool) -> (usize, usize) {
    let mut count = 0;
    let mut series = 0;
    for part in parts.iter().take_while(|part| may_record(part)) {
        if series >= RECORDED_SERIES_MIN
            && !Arc::ptr_eq(&part.block, &parts[count - 1].block)
            && series + part.block.labels.count() as usize > RECORDED_SERIES_SOFT_MAX
        {
            break;
        }
        count += 1;
        series += part.positions.len();
    }
    (count, series)
}

/// Removes the elements at these ascending indices.
fn omit<T>(all: &mut Vec<T>, indices: &[u16]) {
    let mut omitted = indices.iter().peekable();
    let mut at = 0;
    all.retain(|_| {
        at += 1;
        omitted
            .next_if(|index| usize::from(**index) == at - 1)
            .is_none()
    });
}
