//! Builds a compressed request body from scrapes.

pub(crate) use super::library::uncompress;
pub use super::library::{Compression, Compressor, Form, Message};
use super::snappy::SnappyStream;
use super::template::Template;
pub use super::template::Uses;
use super::v2::request::{SymbolRequest, compress_symbols};
pub(crate) use super::writer::StopPolicy;
use super::writer::{Relabelled, Writer};
use super::zstd::ZstdStream;
use crate::encode::merged::MergeStats;
use crate::encode::{Counts, Options, TargetLabels};
use bytes::Bytes;
use ringscrape_wal::definition::Block;
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;
use std::sync::Arc;

#[derive(Debug)]
enum Body {
    Snappy(Box<Writer<SnappyStream>>),
    Zstd(Box<Writer<ZstdStream>>),
    /// Remote write 2.0.
    Symbols(Box<SymbolRequest>, Compression),
}

/// A request that is being written. Reuse it for the next request: it caches the matches of the
/// series that it sees again and again.
#[derive(Debug)]
pub struct OpenRequest {
    body: Body,
}

impl Default for OpenRequest {
    fn default() -> Self {
        Self::new(Form::default())
    }
}

impl OpenRequest {
    /// An empty request with this protocol version and compression.
    pub fn new(form: Form) -> Self {
        let body = match (form.message, form.compression) {
            (Message::V1, Compression::Snappy) => Body::Snappy(Box::default()),
            (Message::V1, Compression::Zstd) => Body::Zstd(Box::default()),
            (Message::V2, compression) => Body::Symbols(Box::default(), compression),
        };
        Self { body }
    }

    /// The protocol version and compression of the body.
    pub fn form(&self) -> Form {
        match &self.body {
            Body::Snappy(_) => Form::v1(Compression::Snappy),
            Body::Zstd(_) => Form::v1(Compression::Zstd),
            Body::Symbols(_, compression) => Form::v2(*compression),
        }
    }

    /// Uncompressed bytes so far.
    pub fn raw_len(&self) -> usize {
        match &self.body {
            Body::Snappy(writer) => writer.len(),
            Body::Zstd(writer) => writer.len(),
            Body::Symbols(request, _) => request.len(),
        }
    }

    /// Approximate bytes of memory in caches and buffers.
    pub(crate) fn memory_bytes(&self) -> usize {
        match &self.body {
            Body::Snappy(writer) => writer.memory_bytes(),
            Body::Zstd(writer) => writer.memory_bytes(),
            Body::Symbols(..) => 0,
        }
    }

    /// Frees what is cached for series that are no longer sent.
    pub(crate) fn sweep(&mut self) {
        match &mut self.body {
            Body::Snappy(writer) => writer.sweep(),
            Body::Zstd(writer) => writer.sweep(),
            Body::Symbols(..) => {}
        }
    }

    /// Switches to `form` if the request is still empty.
    pub fn set_form(&mut self, form: Form) {
        if self.raw_len() == 0 && self.form() != form {
            *self = Self::new(form);
        }
    }

    /// Which optional fields of a `Template` [`OpenRequest::encode`] reads.
    pub fn uses(&self) -> Uses {
        Uses {
            references: matches!(self.body, Body::Symbols(..)),
            ..Uses::default()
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
        self.encode_runs(
            scrape,
            target,
            range,
            options,
            StopPolicy::SoonAfter,
            &mut template,
        )
    }

    /// Like `encode`, but not generic, so that the compressor is compiled only once, in this crate.
    pub(crate) fn encode_runs(
        &mut self,
        scrape: &Scrape,
        target: &TargetLabels,
        range: Range<u32>,
        options: Options,
        stop: StopPolicy,
        template: &mut dyn FnMut(&Arc<Block>) -> Template,
    ) -> Counts {
        let block = &mut |block: &Arc<Block>| template(block).block;
        match &mut self.body {
            Body::Snappy(writer) => writer.write(scrape, target, range, options, stop, block),
            Body::Zstd(writer) => writer.write(scrape, target, range, options, stop, block),
            Body::Symbols(request, _) => request.encode(scrape, target, range, options, template),
        }
    }

    /// Writes several scrapes of one target, see `encode_merged`. Returns `None` for 2.0.
    pub(crate) fn encode_merged(
        &mut self,
        scrapes: &[&Scrape],
        target: &TargetLabels,
        len_max: usize,
        relabelled: Relabelled<'_>,
    ) -> Option<MergeStats> {
        match &mut self.body {
            Body::Snappy(writer) => writer.write_merged(scrapes, target, len_max, relabelled),
            Body::Zstd(writer) => writer.write_merged(scrapes, target, len_max, relabelled),
            Body::Symbols(..) => None,
        }
    }

    /// Discards everything written to the request.
    pub fn clear(&mut self) {
        match &mut self.body {
            Body::Snappy(writer) => writer.clear(),
            Body::Zstd(writer) => writer.clear(),
            Body::Symbols(request, _) => request.clear(),
        }
    }

    /// Returns the compressed body and resets the request for reuse.
    pub fn finish(&mut self, compressor: &mut Compressor) -> Bytes {
        match &mut self.body {
            Body::Snappy(writer) => writer.finish(),
            Body::Zstd(writer) => writer.finish(),
            Body::Symbols(request, compression) => request.finish(*compression, compressor),
        }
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
