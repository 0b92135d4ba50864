//! Builds the body of a remote write 2.0 request from scrapes.
//!
//! Each request has a new symbol table, because real targets differ too much for the previous table
//! to be of use.

use super::alike::{self, ScrapeLocation};
use super::numbers::SymbolNumbers;
use super::rewrite::sections;
use super::series;
use crate::compress::library::{Compression, Compressor};
use crate::compress::sink::{Buffer, Sink};
use crate::compress::snappy::SnappyStream;
use crate::compress::template::Template;
use crate::encode::{Counts, Options, TargetLabels};
use bytes::Bytes;
use ringscrape_wal::definition::{Block, Id};
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;
use std::sync::Arc;

/// How many recent scrapes are searched for one with the same series and size as the current
/// scrape, which can then be compressed as a diff against it.
const KINDS_COMPARED: usize = 16;

/// A request that is being written.
#[derive(Debug, Default)]
pub(crate) struct SymbolRequest {
    numbers: SymbolNumbers,
    /// The request's encoded `timeseries` fields.
    out: Buffer,
    snappy: SnappyStream,
    /// Where each scrape's series start in the encoded output, `out`.
    rows: Vec<ScrapeLocation>,
    /// For each scrape in the request: the ID of its list of series (`Layout`), its number of
    /// samples and its size in bytes.
    kinds: Vec<(Id, u32, usize)>,
}

impl SymbolRequest {
    /// Uncompressed bytes so far.
    pub(crate) fn len(&self) -> usize {
        match self.out.len() {
            0 => 0,
            len => len + self.numbers.symbols().len(),
        }
    }

    /// Adds the samples of a scrape whose indices are in `range` to the request. See
    /// `series::encode`.
    pub(crate) fn encode(
        &mut self,
        scrape: &Scrape,
        target: &TargetLabels,
        range: Range<u32>,
        options: Options,
        template: impl FnMut(&Arc<Block>) -> Template,
    ) -> Counts {
        let start = self.out.len();
        let counts = series::encode(
            &mut self.out,
            &mut self.numbers,
            scrape,
            target,
            range,
            options,
            template,
        );
        if self.out.len() == 0 {
            // An empty request is not finished, so the symbols of its targets would pile up.
            self.clear();
            return counts;
        }
        let kind = (scrape.layout.id, counts.samples, self.out.len() - start);
        let latest = self.kinds.len().saturating_sub(KINDS_COMPARED);
        let like = self.kinds[latest..]
            .iter()
            .rposition(|known| *known == kind);
        self.rows.push(ScrapeLocation {
            start,
            distance: like.map_or(0, |index| start - self.rows[latest + index].start),
        });
        self.kinds.push(kind);
        counts
    }

    /// Discards all series and symbols.
    pub(crate) fn clear(&mut self) {
        self.numbers.clear();
        self.out.clear();
        self.rows.clear();
        self.kinds.clear();
    }

    /// Returns the compressed body and resets the request for reuse.
    pub(crate) fn finish(
        &mut self,
        compression: Compression,
        compressor: &mut Compressor,
    ) -> Bytes {
        let symbols = self.numbers.symbols();
        let body = match compression {
            Compression::Snappy => {
                append(&mut self.snappy, symbols, compressor);
                alike::write(&mut self.snappy, &mut self.out, &self.rows);
                self.snappy.finish()
            }
            Compression::Zstd => {
                compressor.compress(&[symbols, self.out.as_slice()].concat(), compression)
            }
        };
        self.clear();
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
    let mut snappy = SnappyStream::default();
    let mut out = Buffer::default();
    out.put(series);
    append(&mut snappy, fields, compressor);
    alike::write(&mut snappy, &mut out, &[]);
    snappy.finish()
}
