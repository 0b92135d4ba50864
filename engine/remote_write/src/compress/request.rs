//! Builds a compressed request body from scrapes, and chooses how to compress it.
//!
//! A body is either *constructed* from matches known in advance, or *searched*: compressed by a
//! library that searches for matches. Construction uses less CPU, so the library is used only while
//! its output is much smaller.

use super::comparison::Comparison;
use super::construct::{Constructor, Template};
pub(crate) use super::library::uncompress;
pub use super::library::{Compression, Compressor, Form, Message};
use super::pack;
use super::sink::Sink;
use super::snappy::SnappyStream;
use super::v2::request::{SymbolRequest, compress_symbols};
use super::zstd::ZstdStream;
use crate::encode::{Counts, Options, TargetLabels, encode};
use bytes::Bytes;
use ringscrape_wal::definition::{Block, Layout};
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;
use std::sync::Arc;

/// How many requests the snappy or zstd library compresses before the encoder again tries writing
/// requests directly in compressed form.
const SEARCHED: u32 = 64;
/// The snappy or zstd library is used if its output is at most this percentage of the size of the
/// same request written directly in compressed form.
const SNAPPY_PERCENT: usize = 90;
const ZSTD_PERCENT: usize = 82;
/// While series compressed in advance (`Pack`s) are in use, the zstd library replaces them only if
/// its output is at most this percentage of their size. The threshold is stricter than usual
/// because they cost even less CPU.
const PACKED_PERCENT: usize = 75;
/// The output of series compressed in advance (`Pack`s) is compared with that of the zstd library
/// over this many requests rather than one, because metric families compress differently.
const PACKED_COMPARED: u32 = 8;
/// Switch from the zstd library to series compressed in advance (`Pack`s) once this percentage of
/// the series written is available in that form.
const PACKED_PERCENT_USED: usize = 90;
/// Switch back to the zstd library if less than this percentage of the series written is available
/// compressed in advance (as `Pack`s).
const PACKED_PERCENT_KEPT: usize = 50;
/// The minimum number of series needed to compute the percentage that is compressed in advance in a
/// `Pack`.
const SERIES_LOOKED_AT: usize = 500;
/// After `Pack`s (series compressed in advance) have compressed poorly, wait for this many size
/// comparisons before trying them again.
const PACKS_REFUSED: u32 = 16;

/// Which cached encodings of a block of series the request being written can use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Uses {
    /// `Edits`: the differences between the labels of consecutive series.
    pub edits: bool,
    /// `Pack`s: series compressed with zstd in advance.
    pub packs: bool,
    /// Whether to compress series in advance (as `Pack`s) for large blocks whose labels are stored
    /// compressed, even if `packs` is off. That avoids decompressing the labels for each request.
    pub large_packs: bool,
    /// Interned strings and references, for remote write 2.0.
    pub references: bool,
}

impl Uses {
    const EDITS: Self = Self {
        edits: true,
        packs: false,
        large_packs: false,
        references: false,
    };
    const REFERENCES: Self = Self {
        edits: false,
        packs: false,
        large_packs: false,
        references: true,
    };

    /// Turns off the use of series compressed in advance (`Pack`s) if the scrape's list of series,
    /// `layout`, has on average too few consecutive series from each block to use them.
    pub(crate) fn for_layout(self, layout: &Layout) -> Self {
        let packs = self.packs && layout.len / pack::SERIES_MIN >= layout.runs.len() as u32;
        Self { packs, ..self }
    }
}

#[derive(Debug)]
enum Stream {
    /// The request is written directly in snappy's format; the `Zstd` variant does the same for
    /// zstd. This uses less CPU than the compression library, and compresses better when series
    /// differ little from their predecessors or from another target's series.
    Snappy(SnappyStream),
    Zstd(Box<ZstdStream>),
    /// The request is buffered uncompressed, and then compressed by the snappy or zstd library.
    /// Used while the library compresses much better than direct writing, as when the repeats are
    /// far apart (for example, object names shared by many families).
    Searched(Vec<u8>, Compression),
    /// Remote write 2.0.
    Symbols(Box<SymbolRequest>, Compression),
}

/// A request that is being written.
#[derive(Debug)]
pub struct OpenRequest {
    constructor: Constructor,
    stream: Stream,
    comparison: Comparison,
    /// How many more requests the snappy or zstd library compresses before its output is again
    /// compared with requests written directly in compressed form.
    searched_left: u32,
    /// Whether requests are written from series compressed in advance (`Pack`s). They are tried
    /// when the zstd library compresses much better than writing directly without them.
    uses_packs: bool,
    /// How many more size comparisons to wait before trying series compressed in advance (`Pack`s)
    /// again, after they compressed poorly.
    packs_refused: u32,
    /// The numbers of series written since `packed_percent` last returned a result: (those that are
    /// available compressed in advance, all).
    packed: (usize, usize),
}

impl Default for OpenRequest {
    fn default() -> Self {
        Self::new(Form::default())
    }
}

impl OpenRequest {
    /// An empty request with this protocol version and compression.
    pub fn new(form: Form) -> Self {
        let mut constructor = Constructor::default();
        constructor.start();
        Self {
            constructor,
            stream: stream(form),
            comparison: Comparison::default(),
            searched_left: 0,
            uses_packs: false,
            packs_refused: 0,
            packed: (0, 0),
        }
    }

    /// The protocol version and compression of the body.
    pub fn form(&self) -> Form {
        match &self.stream {
            Stream::Snappy(_) => Form::v1(Compression::Snappy),
            Stream::Zstd(_) => Form::v1(Compression::Zstd),
            Stream::Searched(_, compression) => Form::v1(*compression),
            Stream::Symbols(_, compression) => Form::v2(*compression),
        }
    }

    /// Uncompressed bytes so far.
    pub fn raw_len(&self) -> usize {
        match &self.stream {
            Stream::Snappy(stream) => stream.len(),
            Stream::Searched(raw, _) => raw.len(),
            Stream::Zstd(stream) => stream.len(),
            Stream::Symbols(request, _) => request.len(),
        }
    }

    /// The capacity in bytes of the buffer for uncompressed requests.
    pub(crate) fn buffer_bytes(&self) -> usize {
        match &self.stream {
            Stream::Searched(raw, _) => raw.capacity(),
            _ => 0,
        }
    }

    /// Switches to `form` if the request is still empty.
    pub fn set_form(&mut self, form: Form) {
        if self.raw_len() == 0 && self.form() != form {
            self.stream = stream(form);
            // Size comparisons made for the previous protocol version and compression no longer
            // apply.
            self.comparison = Comparison::default();
            (self.uses_packs, self.packs_refused) = (false, 0);
        }
    }

    /// Which cached encodings of a block of series [`OpenRequest::encode`] can currently use.
    pub fn uses(&self) -> Uses {
        match &self.stream {
            Stream::Snappy(_) => Uses::EDITS,
            Stream::Zstd(_) => Uses {
                packs: self.uses_packs,
                large_packs: self.packs_refused == 0,
                ..Uses::EDITS
            },
            // Compress series in advance (as `Pack`s) while the zstd library is in use, so that
            // requests can later be written from them instead.
            Stream::Searched(_, compression) => Uses {
                packs: *compression == Compression::Zstd && self.packs_refused == 0,
                ..Uses::default()
            },
            Stream::Symbols(..) => Uses::REFERENCES,
        }
    }

    /// Writes the samples at `range` of a scrape, see `encode::encode`. `template` is called once
    /// per `Run` (range of a block's series).
    pub fn encode(
        &mut self,
        scrape: &Scrape,
        target: &TargetLabels,
        range: Range<u32>,
        options: Options,
        mut template: impl FnMut(&Arc<Block>) -> Template,
    ) -> Counts {
        let len_before = self.raw_len();
        let (constructor, comparison) = (&mut self.constructor, &mut self.comparison);
        let packed = &mut self.packed;
        let mut template = |block: &Arc<Block>| {
            let own = template(block);
            let series = block.labels.count() as usize;
            packed.0 += if own.pack.is_some() { series } else { 0 };
            packed.1 += series;
            own
        };
        let part = range.clone();
        let noted = |block: &Arc<Block>| {
            let own = template(block);
            comparison.run(block, &own);
            own
        };
        let counts = match &mut self.stream {
            Stream::Snappy(to) => constructor.encode(to, scrape, target, part, options, noted),
            Stream::Zstd(to) => constructor.encode(&mut **to, scrape, target, part, options, noted),
            Stream::Searched(raw, _) => {
                let block = |block: &Arc<Block>| template(block).block;
                return encode(raw, scrape, target, range, options, block);
            }
            Stream::Symbols(request, _) => return request.encode(scrape, range, options, template),
        };
        let len = self.raw_len() - len_before;
        let done = range.start..counts.end;
        self.comparison.scrape(scrape, target, done, options, len);
        counts
    }

    /// Discards everything written to the request.
    pub fn clear(&mut self) {
        self.constructor.start();
        self.comparison.clear();
        match &mut self.stream {
            Stream::Snappy(stream) => stream.clear(),
            Stream::Searched(raw, _) => raw.clear(),
            Stream::Zstd(stream) => stream.clear(),
            Stream::Symbols(request, _) => request.clear(),
        }
    }

    /// Returns the compressed body and resets the request for reuse.
    pub fn finish(&mut self, compressor: &mut Compressor) -> Bytes {
        self.constructor.start();
        let (raw_len, form) = (self.raw_len(), self.form());
        let compression = form.compression;
        let packed_percent = self.packed_percent();
        let body = match &mut self.stream {
            Stream::Symbols(request, _) => return request.finish(compression, compressor),
            Stream::Snappy(stream) => stream.finish(),
            Stream::Zstd(stream) => stream.finish(),
            Stream::Searched(raw, _) => {
                let body = compressor.compress(raw, compression);
                raw.clear();
                self.searched_left -= 1;
                self.uses_packs = packed_percent.is_some_and(|share| share >= PACKED_PERCENT_USED);
                if self.uses_packs || self.searched_left == 0 {
                    self.stream = stream(form);
                    self.comparison.next();
                }
                return body;
            }
        };
        let much = match (compression, self.uses_packs) {
            (Compression::Snappy, _) => (SNAPPY_PERCENT, 1),
            (Compression::Zstd, false) => (ZSTD_PERCENT, 1),
            (Compression::Zstd, true) => (PACKED_PERCENT, PACKED_COMPARED),
        };
        let lens = (raw_len, body.len());
        let is_search_better = self.comparison.end(lens, much, compression);
        if is_search_better.is_some() {
            self.packs_refused = match (self.uses_packs, is_search_better) {
                (true, Some(true)) => PACKS_REFUSED,
                _ => self.packs_refused.saturating_sub(1),
            };
        }
        let are_few = packed_percent.is_some_and(|share| share < PACKED_PERCENT_KEPT);
        if is_search_better == Some(true) || self.uses_packs && are_few {
            self.uses_packs = false;
            self.searched_left = SEARCHED;
            self.stream = Stream::Searched(Vec::new(), compression);
        }
        body
    }

    /// The percentage of recently written series that are compressed in advance in a `Pack`, or
    /// `None` if too few were written.
    fn packed_percent(&mut self) -> Option<usize> {
        let (packed, series) = self.packed;
        if series < SERIES_LOOKED_AT {
            return None;
        }
        self.packed = (0, 0);
        Some(packed * 100 / series)
    }
}

impl Compressor {
    /// Compresses a complete remote write 1.0 or 2.0 request.
    pub(crate) fn compress_message(&mut self, raw: &[u8], form: Form) -> Bytes {
        match form.message {
            Message::V1 => self.compress(raw, form.compression),
            Message::V2 => compress_symbols(raw, form.compression, self),
        }
    }
}

fn stream(form: Form) -> Stream {
    match (form.message, form.compression) {
        (Message::V1, Compression::Snappy) => Stream::Snappy(SnappyStream::default()),
        (Message::V1, Compression::Zstd) => Stream::Zstd(Box::default()),
        (Message::V2, compression) => Stream::Symbols(Box::default(), compression),
    }
}
