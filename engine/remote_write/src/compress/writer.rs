//! Writes scrapes to a compressed remote write 1.0 body, each series in the cheapest way it allows.
//!
//! **Invariant**: the body decompresses to the bytes that `encode::encode` writes, whatever is
//! cached (see `tests/compress.rs`).

use super::dictionary::{Dictionary, Known, SeriesId};
use super::library::{Compression, Compressor, Fallback};
use super::precoded::{Packs, Rows};
use super::search::Search;
use super::sink::{Buffer, Sink};
use super::snappy::SnappyStream;
use super::zstd::ZstdStream;
use crate::encode::merged::{Merged, encode_merged};
use crate::encode::{Counts, Encoder, Options, TargetLabels, clip, encode};
use bytes::Bytes;
use ringscrape_wal::definition::{Block, Run};
use ringscrape_wal::scrape::Scrape;
use std::mem::take;
use std::ops::Range;
use std::sync::Arc;

/// The library is faster if more than one series in this many has to be searched.
const SEARCHED_ONE_IN: usize = 3;
/// A scrape with this many series would crowd out the others in the dictionary, so packs go first.
const LARGE_SCRAPE_SERIES: u32 = 10_000;
/// The most bytes of a series besides its labels.
const SERIES_BYTES_MAX: usize = 32;

/// Returns a block's relabelled version, if it has one.
pub(super) type Relabelled<'a> = &'a mut dyn FnMut(&Arc<Block>) -> Option<Arc<Block>>;

/// A sink that may be a zstd stream, the only one that takes precoded blocks.
pub(super) trait Output: Sink {
    fn as_zstd(&mut self) -> Option<&mut ZstdStream>;
}

impl Output for SnappyStream {
    fn as_zstd(&mut self) -> Option<&mut ZstdStream> {
        None
    }
}

impl Output for ZstdStream {
    fn as_zstd(&mut self) -> Option<&mut ZstdStream> {
        Some(self)
    }
}

/// The samples of one run of a scrape that are to be written.
#[derive(Debug)]
struct Part {
    /// The index of the run, and the block to use instead of its own.
    run: usize,
    relabelled: Option<Arc<Block>>,
    /// The index of the first series in the block.
    first: u32,
    positions: Range<u32>,
    /// If the dictionary has some of the block, the index of the first series' number in a list.
    known: Option<(Known, usize)>,
}

/// The body that is being written, and what is kept for the next ones.
#[derive(Debug, Default)]
pub(super) struct Writer<S> {
    sink: S,
    rows: Rows,
    packs: Packs,
    dictionary: Dictionary,
    search: Search,
    /// The series in the body, and how many of them have been searched for want of a better way.
    series: usize,
    searched: usize,
    fallback: Fallback,
    /// Empty between scrapes; kept for their capacity.
    blocks: Vec<Arc<Block>>,
    parts: Vec<Part>,
    ids: Vec<SeriesId>,
    /// The literals of a pack, with a scrape's values filled in.
    literals: Buffer,
}

impl<S: Output> Writer<S> {
    /// Uncompressed bytes so far.
    pub(super) fn len(&self) -> usize {
        self.sink.len() + self.dictionary.pending_len() + self.search.pending().len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.packs.memory_bytes() + self.dictionary.memory_bytes() + self.search.memory_bytes()
    }

    pub(super) fn sweep(&mut self) {
        self.rows.sweep();
        self.packs.sweep();
        self.dictionary.sweep();
    }

    pub(super) fn clear(&mut self) {
        self.sink.clear();
        self.rows.clear();
        self.dictionary.start_request(self.series);
        self.search.clear();
        (self.series, self.searched) = (0, 0);
    }

    pub(super) fn finish(&mut self, library: &mut Compressor, compression: Compression) -> Bytes {
        let body = if self.fallback.is_active() {
            self.fallback.count_request();
            library.compress(self.search.pending(), compression)
        } else {
            self.choose_next();
            self.search.flush(&mut self.sink);
            self.sink.finish()
        };
        self.clear();
        body
    }

    /// Decides, at the end of a request that was not the library's, whether the next ones are.
    fn choose_next(&mut self) {
        if SEARCHED_ONE_IN * self.searched <= self.series {
            self.fallback.reset();
        } else if !self.dictionary.is_growing() && self.fallback.back_off() > 1 {
            self.dictionary.clear_if_large();
        }
    }

    /// Writes several scrapes of one target, see `encode_merged`.
    pub(super) fn write_merged(
        &mut self,
        scrapes: &[&Scrape],
        target: &TargetLabels,
        len_max: usize,
        relabelled: Relabelled<'_>,
    ) -> Option<Merged> {
        if self.len() == 0 {
            self.fallback.interrupt();
        }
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
        relabelled: Relabelled<'_>,
    ) -> Counts {
        self.series += range.len();
        if self.fallback.is_active() {
            return encode(
                self.search.input(),
                scrape,
                target,
                range,
                options,
                relabelled,
            );
        }
        self.search.flush(&mut self.sink);
        let mut encoder = Encoder::new(scrape, target, options);
        let (start, len_end) = (self.len(), options.len_end(self.len()));
        let mut blocks = take(&mut self.blocks);
        let mut row = None;
        if let Some(sink) = self.sink.as_zstd()
            && self.rows.is_frequent(&scrape.layout)
            && encoder.is_all_plain(&range)
        {
            let block_of = |run: &Run| relabelled(&run.block).unwrap_or_else(|| run.block.clone());
            blocks.extend(scrape.layout.runs.iter().map(block_of));
            row = (self.rows).write(sink, scrape, target, &blocks, len_end - start);
        }
        let counts = row.unwrap_or_else(|| {
            let (mut parts, mut ids) = (take(&mut self.parts), take(&mut self.ids));
            let block_of = |run: usize, block: &Arc<Block>| {
                blocks.get(run).cloned().or_else(|| relabelled(block))
            };
            self.look_up(&encoder, &range, block_of, (&mut parts, &mut ids));
            let stopped = self.write_parts(&mut encoder, (&parts, &ids), len_end);
            parts.clear();
            ids.clear();
            (self.parts, self.ids) = (parts, ids);
            let counts = encoder.finish(stopped.unwrap_or(range.end));
            if !blocks.is_empty() && counts.samples + counts.relabel_dropped == scrape.layout.len {
                (self.rows).keep(scrape, target, &blocks, start..self.sink.len());
            }
            counts
        });
        blocks.clear();
        self.blocks = blocks;
        counts
    }

    /// Lists the parts of the scrape within `range`, and the numbers of their series. In loops of
    /// their own, the CPU waits for the memory of several blocks at once.
    fn look_up(
        &mut self,
        encoder: &Encoder<'_>,
        range: &Range<u32>,
        mut block_of: impl FnMut(usize, &Arc<Block>) -> Option<Arc<Block>>,
        (parts, ids): (&mut Vec<Part>, &mut Vec<SeriesId>),
    ) {
        let (scrape, mut at) = (encoder.scrape, 0);
        let is_whole = range.start == 0 && range.end >= scrape.layout.len;
        for run in scrape.layout.runs.iter().take_while(|_| is_whole) {
            self.dictionary.prefetch(&run.block, run.from as usize);
        }
        for (index, run) in scrape.layout.runs.iter().chain(&scrape.stale).enumerate() {
            let Some((first, from, to)) = clip(run, &mut at, range) else {
                continue;
            };
            let (relabelled, len) = (block_of(index, &run.block), (to - from) as usize);
            let block = relabelled.as_ref().unwrap_or(&run.block);
            let prefers_pack =
                scrape.layout.len >= LARGE_SCRAPE_SERIES && self.can_pack(block, len);
            let (entries, first_id) = (first as usize..first as usize + len, ids.len());
            let known = match prefers_pack || encoder.plain_values(from..to).is_none() {
                true => None,
                false => (self.dictionary).look_up(block, entries, scrape.target.key, ids),
            };
            parts.push(Part {
                run: index,
                relabelled,
                first,
                positions: from..to,
                known: known.map(|known| (known, first_id)),
            });
        }
    }

    fn can_pack(&mut self, block: &Block, series: usize) -> bool {
        self.sink.as_zstd().is_some() && Packs::takes(block, series)
    }

    /// Writes the parts. Returns the position at which it stopped if the body reached `len_end`.
    fn write_parts(
        &mut self,
        encoder: &mut Encoder<'_>,
        (parts, ids): (&[Part], &[SeriesId]),
        len_end: usize,
    ) -> Option<u32> {
        let (scrape, target) = (encoder.scrape, encoder.target);
        let has_ids = !ids.is_empty()
            && self
                .dictionary
                .start_scrape(self.len(), scrape.timestamp_ms, target);
        let stopped = parts.iter().find_map(|part| {
            let runs = &scrape.layout.runs;
            let run = runs
                .get(part.run)
                .unwrap_or_else(|| &scrape.stale[part.run - runs.len()]);
            let block = part.relabelled.as_ref().unwrap_or(&run.block);
            let known = part.known.filter(|_| has_ids);
            let known = known.map(|(known, first)| (known, &ids[first..][..part.positions.len()]));
            let room = len_end.saturating_sub(self.len());
            Some(self.run(encoder, block, part, known, room))
                .filter(|end| *end < part.positions.end)
        });
        self.dictionary.flush(&mut self.sink);
        // Search now, while the scrape is in the CPU's cache.
        self.search.flush(&mut self.sink);
        stopped
    }

    /// Writes a part, like `Encoder::run`.
    fn run(
        &mut self,
        encoder: &mut Encoder<'_>,
        block: &Arc<Block>,
        part: &Part,
        known: Option<(Known, &[SeriesId])>,
        room: usize,
    ) -> u32 {
        let (first, positions) = (part.first, part.positions.clone());
        let values = encoder.plain_values(positions.clone());
        let can_pack = values.is_some() && self.can_pack(block, positions.len());
        let written = values.and_then(|values| match known {
            Some(known) if known.0.is_mostly_known || !can_pack => {
                self.write_known(encoder, (block, part), known, values, room)
            }
            _ if can_pack => self.write_pack(encoder, block, first, values, room),
            _ => None,
        });
        if written.is_some() {
            return positions.end;
        }
        // A run that has no pack yet gets one only if the next requests are not the library's.
        if !can_pack && !is_mostly_stamped(encoder.scrape) {
            self.searched += positions.len();
        }
        self.dictionary.flush(&mut self.sink);
        encoder.run(self.search.input(), block, first, positions, room)
    }

    /// Writes the series of `block` from index `first` on, one for each value, if they have a pack
    /// and take less than `room` bytes.
    fn write_pack(
        &mut self,
        encoder: &mut Encoder<'_>,
        block: &Arc<Block>,
        first: u32,
        values: &[f64],
        room: usize,
    ) -> Option<()> {
        let (target, stamp, len) = (encoder.target, &encoder.stamp, values.len() as u32);
        let pack = self.packs.get(block, first..first + len, target, stamp)?;
        pack.len_for(target, stamp).filter(|len| *len < room)?;
        self.dictionary.flush(&mut self.sink);
        self.search.flush(&mut self.sink);
        pack.write(
            self.sink.as_zstd()?,
            (target, stamp, values),
            &mut self.literals,
        );
        encoder.count_plain(pack.samples(), len - pack.samples());
        Some(())
    }

    /// Like `write_pack`, if the dictionary has some of the block's series. The others are
    /// searched.
    fn write_known(
        &mut self,
        encoder: &mut Encoder<'_>,
        (block, part): (&Block, &Part),
        (known, ids): (Known, &[SeriesId]),
        values: &[f64],
        room: usize,
    ) -> Option<()> {
        let (target, first, position) = (encoder.target, part.first, part.positions.start);
        let labels_bytes_max = known.text_bytes as usize + known.holes as usize * target.len_max();
        if labels_bytes_max + ids.len() * SERIES_BYTES_MAX >= room {
            return None;
        }
        let mut at = 0;
        while at < ids.len() {
            let mut unknown = Dictionary::unknown(&ids[at..]);
            if unknown == 0 {
                self.search.flush(&mut self.sink);
                let (done, dropped) =
                    (self.dictionary).write(&mut self.sink, &ids[at..], &values[at..], target);
                encoder.count_plain((done - dropped) as u32, dropped as u32);
                at += done;
                if at == ids.len() {
                    break;
                }
                unknown = 1;
            }
            let positions = position + at as u32..position + (at + unknown) as u32;
            self.dictionary.flush(&mut self.sink);
            encoder.run(
                self.search.input(),
                block,
                first + at as u32,
                positions,
                usize::MAX,
            );
            self.searched += unknown;
            at += unknown;
        }
        Some(())
    }
}

/// Whether most samples have a timestamp of their own, or were rejected for it, as with cAdvisor.
/// Such scrapes are always searched. If they counted, a cluster's other scrapes would go to the
/// library with them.
fn is_mostly_stamped(scrape: &Scrape) -> bool {
    let sides = scrape.sides.as_deref();
    2 * sides.map_or(0, |sides| sides.timestamps.len() + sides.skipped.len()) > scrape.values.len()
}
