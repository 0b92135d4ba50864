//! Encodes a scrape for remote write 1.0 directly in compressed form ("construction").
//!
//! The output decompresses to the same request as `encode` produces, but that request is never
//! built. A series mostly repeats the previous one, and `edits` records where, so the sink receives
//! a few literals and matches without any search. Each series is encoded as
//! `0x0a len labels 0x12 len 0x09 value 0x10 timestamp`, where:
//! - the length is a literal if it differs from that of the previous series;
//! - the labels are edits of the previous labels, and the matches include the target's labels;
//! - the value's differing middle bytes are literals, and its unchanged outer bytes extend the
//!   adjacent matches;
//! - everything else is a match.
//!
//! Series are adjacent, so the match offset starts as the length of the previous series and, after
//! the labels, is the length of the current one.
//!
//! **Invariant**: decompressed, the output equals that of `encode` (see `tests/construct.rs`).

use super::edits::{Edits, EditsBuilder};
use super::part::{Part, Single, Source};
use super::record::State;
use super::rows::Rows;
use super::sink::{Buffer, Sink};
use super::snappy::SnappyStream;
pub use super::template::Template;
use super::zstd::ZstdStream;
use crate::encode::{Counts, ENTRIES_PER_CHECK, Options, TargetLabels, clip};
use ringscrape_wal::definition::Block;
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;
use std::sync::Arc;

/// A `Sink` that can be downcast to a zstd stream, the only sink that accepts zstd blocks encoded
/// in advance.
pub(crate) trait Output: Sink {
    fn as_zstd(&mut self) -> Option<&mut ZstdStream> {
        None
    }
}

impl Output for SnappyStream {}

impl Output for ZstdStream {
    fn as_zstd(&mut self) -> Option<&mut ZstdStream> {
        Some(self)
    }
}

/// Encodes scrapes as LZ77 literals and matches. It tracks what the request already contains, so
/// that matches can refer to it.
#[derive(Debug, Default)]
pub struct Constructor {
    /// Computes the differences between consecutive series' labels, for a block of series whose
    /// differences are not cached.
    passing: EditsBuilder,
    /// Computes the differences between the labels of two series that are written one after the
    /// other, but are not neighbours in the same block of series.
    single: EditsBuilder,
    state: State,
    rows: Rows,
    /// The relabelled labels and cached encodings for each `Run` (range of a block's series) in the
    /// current scrape.
    templates: Vec<Template>,
    blocks: Vec<Arc<Block>>,
    /// The encoded length, for the current target, of each list of target labels that is inserted
    /// into series. Indexed like `HoleLists`.
    hole_lens: Vec<usize>,
    single_hole_lens: Vec<usize>,
    raw: Vec<u8>,
    literals: Buffer,
}

impl Constructor {
    /// Resets the match history for a new, empty request.
    pub(crate) fn start(&mut self) {
        self.state.clear();
        self.rows.clear();
    }

    /// Writes the samples at `range` (within `0..positions(scrape)`) to `sink` in compressed form.
    /// The output decompresses to the bytes that `encode::encode` produces.
    pub(crate) fn encode<S: Output>(
        &mut self,
        sink: &mut S,
        scrape: &Scrape,
        target: &TargetLabels,
        range: Range<u32>,
        options: Options,
        mut template: impl FnMut(&Arc<Block>) -> Template,
    ) -> Counts {
        let too_old = Some(scrape.timestamp_ms) < options.timestamp_ms_min;
        let plain = sink.as_zstd().is_some()
            && range == (0..scrape.layout.len)
            && scrape.values.len() == range.len()
            && scrape.stale.is_empty()
            && scrape.sides.is_none()
            && scrape.layout.runs.iter().all(|run| run.from < run.to)
            && !too_old;
        let mut templates = std::mem::take(&mut self.templates);
        let mut blocks = std::mem::take(&mut self.blocks);
        templates.clear();
        blocks.clear();
        if plain {
            for run in &scrape.layout.runs {
                let own = template(&run.block);
                blocks.push(own.block.as_ref().unwrap_or(&run.block).clone());
                templates.push(own);
            }
        }
        let start = sink.len();
        let len_max = sink_end(sink, options) - start;
        let row = match sink.as_zstd().filter(|_| plain) {
            Some(sink) => self.rows.write(sink, scrape, target, &blocks, len_max),
            None => None,
        };
        let counts = match row {
            Some(counts) => {
                self.state.unlike();
                counts
            }
            None => {
                let mut made = templates.drain(..);
                let template = |block: &Arc<Block>| made.next().unwrap_or_else(|| template(block));
                let counts = self.runs(sink, (scrape, target), range, options, template);
                if plain && counts.samples + counts.relabel_dropped == scrape.layout.len {
                    self.rows.keep(scrape, target, &blocks, start..sink.len());
                }
                counts
            }
        };
        (self.templates, self.blocks) = (templates, blocks);
        counts
    }

    /// Writes each `Run` (range of a block's series) of a scrape in turn.
    fn runs<S: Output>(
        &mut self,
        sink: &mut S,
        (scrape, target): (&Scrape, &TargetLabels),
        range: Range<u32>,
        options: Options,
        mut template: impl FnMut(&Arc<Block>) -> Template,
    ) -> Counts {
        let mut counts = Counts {
            timestamp_ms_newest: i64::MIN,
            ..Counts::default()
        };
        let sink_end = sink_end(sink, options);
        self.state.begin_scrape(scrape.timestamp_ms, target);
        let mut at = 0_u32;
        for run in scrape.layout.runs.iter().chain(&scrape.stale) {
            let Some((first, position, position_end)) = clip(run, &mut at, &range) else {
                continue;
            };
            let own = template(&run.block);
            let block = own.block.as_ref().unwrap_or(&run.block);
            let len = position_end - position;
            if let Some(pack) = &own.pack
                && len == block.labels.count()
                && Some(scrape.timestamp_ms) >= options.timestamp_ms_min
                && sink.len() + pack.len() < sink_end
                && let Some(sink) = sink.as_zstd()
                && let Some(written) =
                    pack.write(sink, scrape, target, position, &mut self.literals)
            {
                self.state.unlike();
                counts.add(&written);
                continue;
            }
            let mut part = Part {
                scrape,
                target,
                options,
                block,
                labels: &block.labels.get_for(len),
                entry: first,
                position,
                len,
            };
            let end = self.run(sink, &mut part, own.edits.as_deref(), &mut counts, sink_end);
            if end < position_end {
                counts.end = end;
                return counts;
            }
        }
        counts.end = range.end;
        counts
    }

    /// Writes a range of consecutive series from one block. Returns the position in the scrape
    /// after the last series written, which is before the end of the range if the sink reached
    /// `sink_end` bytes.
    fn run<S: Sink>(
        &mut self,
        sink: &mut S,
        part: &mut Part<'_>,
        kept: Option<&Edits>,
        counts: &mut Counts,
        sink_end: usize,
    ) -> u32 {
        let end = part.position + part.len;
        if (part.entry + part.len) as usize > part.labels.entries.len() {
            counts.malformed += part.len;
            return end;
        }
        let state = &mut self.state;
        let found = match kept {
            Some(edits) => Some((edits.from(part.entry), &edits.hole_lists)),
            None => {
                let made = self
                    .passing
                    .entries(part.labels, part.entry..part.entry + part.len);
                made.ok()
                    .map(|()| (self.passing.all(), &self.passing.hole_lists))
            }
        };
        let found = found.filter(|(_, lists)| lists.lens(part.target, &mut self.hole_lens));
        let Some((words, hole_lists)) = found else {
            return state.unfit(sink, part, &mut self.raw, counts, sink_end);
        };
        let mut source = Source {
            words,
            hole_lists,
            hole_lens: &self.hole_lens,
            texts: match kept {
                Some(edits) => state.places.kept_texts(edits.id, edits.texts),
                None => state.places.passing_texts(self.passing.texts),
            },
        };
        let mut single = Single {
            builder: &mut self.single,
            hole_lens: &mut self.single_hole_lens,
        };
        while part.position < end && sink.len() < sink_end {
            part.len = (end - part.position).min(ENTRIES_PER_CHECK);
            state.part(sink, part, &mut source, &mut single, counts);
            part.entry += part.len;
            part.position += part.len;
        }
        if kept.is_none() {
            let first = source.texts;
            state.places.end_texts(first);
        }
        part.position
    }
}

/// The uncompressed sink length at which `options.bytes_max` stops the encoding.
fn sink_end<S: Sink>(sink: &S, options: Options) -> usize {
    match options.bytes_max {
        0 => usize::MAX,
        bytes_max => sink.len().saturating_add(bytes_max),
    }
}
