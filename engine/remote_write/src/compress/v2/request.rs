//! Builds the body of a remote write 2.0 request from scrapes.
//!
//! A shard's targets are similar, so the symbol table is kept for the next request as long as most
//! of it is used. A request that uses too few of the symbols is rewritten without the others.

use super::alike::{self, Row};
use super::rewrite::{sections, without_unused};
use super::series::Series;
use crate::compress::library::{Compression, Compressor};
use crate::compress::sink::{Buffer, Sink};
use crate::compress::snappy::SnappyStream;
use crate::compress::template::Template;
use crate::encode::{Counts, Options};
use bytes::Bytes;
use ringscrape_wal::definition::{Block, Id};
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;
use std::sync::Arc;

/// A symbol table larger than this is not kept for the next request.
const SYMBOLS_BYTES_MAX: usize = 1 << 20;
/// The approximate memory limit for the encoded label references (`Resolved`) that are cached for
/// the next request.
const RESOLVED_BYTES_MAX: usize = 8 << 20;
/// The symbol table is kept for the next request if at most `1 / UNUSED_KEPT` of its bytes are
/// unused. Its compressed form is reused if at most the same fraction of its bytes is new.
const UNUSED_KEPT: usize = 8;
/// How many recent scrapes are searched for one with the same series and size as the current
/// scrape, which can then be compressed as a diff against it.
const KINDS_COMPARED: usize = 16;
/// Unused symbols are removed before sending if they make up more than `1 / UNUSED_SENT` of the
/// symbol table's bytes.
const UNUSED_SENT: usize = 4;

/// A request that is being written.
#[derive(Debug, Default)]
pub(crate) struct SymbolRequest {
    series: Series,
    /// The request's encoded `timeseries` fields.
    out: Buffer,
    snappy: SnappyStream,
    /// A cached, compressed prefix of the symbol table, and its uncompressed length.
    first_symbols: (Bytes, usize),
    /// Where each scrape's series start in the encoded output, `out`.
    rows: Vec<Row>,
    /// For each scrape in the request: the ID of its list of series (`Layout`), its number of
    /// samples and its size in bytes.
    kinds: Vec<(Id, u32, usize)>,
}

impl SymbolRequest {
    /// Uncompressed bytes so far.
    pub(crate) fn len(&self) -> usize {
        match self.out.len() {
            0 => 0,
            len => len + self.series.symbols.used_len(),
        }
    }

    /// Adds the samples of a scrape whose indices are in `range` to the request. See
    /// `Series::encode`.
    pub(crate) fn encode(
        &mut self,
        scrape: &Scrape,
        range: Range<u32>,
        options: Options,
        template: impl FnMut(&Arc<Block>) -> Template,
    ) -> Counts {
        let start = self.out.len();
        let counts = self
            .series
            .encode(&mut self.out, scrape, range, options, template);
        let kind = (scrape.layout.id, counts.samples, self.out.len() - start);
        let latest = self.kinds.len().saturating_sub(KINDS_COMPARED);
        let like = self.kinds[latest..]
            .iter()
            .rposition(|known| *known == kind);
        self.rows.push(Row {
            start,
            distance: like.map_or(0, |index| start - self.rows[latest + index].start),
        });
        self.kinds.push(kind);
        counts
    }

    /// Discards all series and symbols.
    pub(crate) fn clear(&mut self) {
        self.clear_symbols();
        self.clear_series();
    }

    fn clear_symbols(&mut self) {
        self.series.clear();
        self.first_symbols = (Bytes::new(), 0);
    }

    fn clear_series(&mut self) {
        self.out.clear();
        self.rows.clear();
        self.kinds.clear();
    }

    /// Starts the body with the symbol table, reusing the part compressed for earlier requests.
    fn append_symbols(&mut self, compressor: &mut Compressor) {
        let fields = self.series.symbols.fields();
        let (compressed, len) = &mut self.first_symbols;
        if (fields.len() - *len) * UNUSED_KEPT > fields.len() {
            *compressed = compressor.compress(fields, Compression::Snappy);
            *len = fields.len();
        }
        self.snappy.append(compressed, *len);
        if *len < fields.len() {
            append(&mut self.snappy, &fields[*len..], compressor);
        }
    }

    /// Returns the compressed body and resets the request for reuse.
    pub(crate) fn finish(
        &mut self,
        compression: Compression,
        compressor: &mut Compressor,
    ) -> Bytes {
        let symbols = &self.series.symbols;
        let symbols_len = symbols.fields().len();
        let unused = symbols_len - symbols.used_len();
        let fewer = (unused * UNUSED_SENT > symbols_len)
            .then(|| without_unused(symbols.fields(), self.out.as_slice()));
        if let Some((_, series)) = &fewer {
            self.out.clear();
            self.rows.clear();
            self.out.put(series);
        }
        let body = match (compression, fewer) {
            (Compression::Snappy, fewer) => {
                match fewer {
                    Some((needed, _)) => append(&mut self.snappy, &needed, compressor),
                    None => self.append_symbols(compressor),
                }
                alike::write(&mut self.snappy, &mut self.out, &self.rows);
                self.snappy.finish()
            }
            (Compression::Zstd, fewer) => {
                let fields = fewer
                    .as_ref()
                    .map_or(symbols.fields(), |(needed, _)| needed);
                compressor.compress(&[fields, self.out.as_slice()].concat(), compression)
            }
        };
        self.clear_series();
        if unused * UNUSED_KEPT > symbols_len
            || symbols_len > SYMBOLS_BYTES_MAX
            || self.series.cost() > RESOLVED_BYTES_MAX
        {
            self.clear_symbols();
        } else {
            self.series.symbols.next_request();
        }
        body
    }
}

fn append(snappy: &mut SnappyStream, fields: &[u8], compressor: &mut Compressor) {
    let compressed = compressor.compress(fields, Compression::Snappy);
    snappy.append(&compressed, fields.len());
}

/// Compresses a complete, encoded 2.0 request.
pub(crate) fn compress_symbols(
    raw: &[u8],
    compression: Compression,
    compressor: &mut Compressor,
) -> Bytes {
    if compression == Compression::Zstd {
        return compressor.compress(raw, compression);
    }
    let (fields, series) = sections(raw);
    let (mut snappy, mut out) = (SnappyStream::default(), Buffer::default());
    out.put(series);
    append(&mut snappy, fields, compressor);
    alike::write(&mut snappy, &mut out, &[]);
    snappy.finish()
}
