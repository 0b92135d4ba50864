//! Reads a protobuf body in windows and feeds the matcher one text line per series.
//!
//! Each series is a line of text to the matcher, and from there on the body is handled like a text
//! body. Names and labels are decoded, validated and written as a line only if their bytes are not
//! those of the line that the matcher expects.
//!
//! Source of the semantics: Prometheus model/textparse/protobufparse.go. **Deviations**:
//! 1. A name that contains NUL is rejected.
//! 2. Whether a histogram is native is decided for each metric. Prometheus decides for a whole
//!    family by its first metric.
//! 3. All NaNs are normalised, as in text, so that a target cannot inject staleness markers.

mod lines;
mod message;
pub(crate) mod native;
pub(crate) mod nhcb;
mod text;

#[cfg(test)]
pub(super) mod tests;

use super::outcome::ScrapeError;
use crate::matcher::{Matcher, Scratch};
use crate::memory_need::{MemoryGate, MemoryNeed};
use lines::{FamilyLines, GeneratedLines, Options};
use message::{Family, Labels, Metric, plain_value};
use ringscrape_exposition::protobuf::get_varint;
use ringscrape_model::settings::ScrapeRules;

/// The maximum size of one message, in bytes.
const MESSAGE_BYTES_MAX: u64 = 64 << 20;
/// The memory limit is checked whenever the generated lines have grown by this many bytes.
const MEMORY_CHECK_STEP_BYTES: usize = 128 << 10;
/// The maximum size of a message's varint length prefix.
const LENGTH_BYTES_MAX: usize = 5;
/// A metric takes up to this many times its size while it is decoded: an empty bucket has
/// two bytes, and a native one has one.
const DECODED_PER_BYTE: usize = 32;
/// A decoding step that needs less memory than this runs without checking the memory limit first.
const UNCHECKED_STEP_BYTES_MAX: usize = 128 << 10;

/// An error in a protobuf body: bad framing or an invalid family.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ProtobufError {
    /// The byte offset in the body at which the offending family begins.
    offset: u64,
    reason: String,
}

/// Reads one protobuf body.
#[derive(Debug)]
pub(super) struct Reader {
    options: Options,
    lines: GeneratedLines,
    /// The bytes received so far of a message that is still incomplete.
    pending: Vec<u8>,
    /// The number of body bytes that precede the incomplete message in `pending`.
    offset: u64,
    /// The bytes of the messages that are being decoded.
    decoding_bytes: usize,
    /// The size of the generated lines at the last check of the memory limit.
    checked_text_bytes: usize,
}

/// The matcher that receives the generated lines, and the callback that grants memory.
pub(super) struct Output<'a> {
    pub(super) matcher: &'a mut Matcher,
    /// See `MemoryNeed::line_bytes`.
    pub(super) line_bytes: usize,
    pub(super) memory_gate: MemoryGate<'a>,
}

impl Reader {
    pub(super) fn new(rules: &ScrapeRules) -> Self {
        Self {
            options: Options {
                native: rules.scrape_native_histograms,
                always_classic: rules.always_scrape_classic_histograms,
                convert: rules.convert_classic_histograms_to_nhcb,
                start_timestamps: rules.start_timestamps.are_read(),
                limits: native::Limits {
                    schema_max: rules.native_histogram_schema_max,
                    buckets_max: rules.native_histogram_bucket_limit,
                },
            },
            lines: GeneratedLines::default(),
            pending: Vec::new(),
            offset: 0,
            decoding_bytes: 0,
            checked_text_bytes: 0,
        }
    }

    /// Decodes all of `window` and feeds the lines to `output`. `last` marks the end of the body.
    ///
    /// # Errors
    /// The body is invalid, or memory was refused. The lines before the error have been fed.
    pub(super) fn walk(
        &mut self,
        output: &mut Output<'_>,
        window: &[u8],
        last: bool,
    ) -> Result<(), ScrapeError> {
        let fed = self.feed(window, last, output);
        let ended = fed.and_then(|()| {
            if !last {
                return Ok(());
            }
            // Do not add `# EOF` to the text generated from an empty body, so that the matcher also
            // sees the body as empty.
            let offset = self.offset;
            let end: &[u8] = if offset == 0 { b"" } else { b"# EOF\n" };
            let ended = output.matcher.feed(end, true);
            let ended = ended.map(|_| ()).map_err(lines::line_error);
            ended.map_err(|reason| ProtobufError { offset, reason })
        });
        ended.map_err(|ProtobufError { offset, reason }| ScrapeError::Protobuf { offset, reason })
    }

    /// Decodes the complete messages in `window` and buffers an incomplete one. `last` marks the
    /// end of the body.
    ///
    /// # Errors
    /// The body is invalid. The lines before the error have been passed to `output`.
    fn feed(
        &mut self,
        window: &[u8],
        last: bool,
        output: &mut Output<'_>,
    ) -> Result<(), ProtobufError> {
        let mut pending = std::mem::take(&mut self.pending);
        let bytes = match pending.is_empty() {
            true => window,
            false => {
                pending.extend_from_slice(window);
                &pending[..]
            }
        };
        let mut at = 0;
        let mut result = Ok(());
        while result.is_ok() {
            let Ok(Some((from, to))) = next_message(&bytes[at..]).map_err(|reason| {
                result = Err(reason);
            }) else {
                break;
            };
            self.decoding_bytes = pending.len();
            result = self.family(&bytes[at + from..at + to], output);
            if result.is_ok() {
                at += to;
            }
        }
        self.decoding_bytes = 0;
        if last && result.is_ok() && at < bytes.len() {
            result = Err("the body ends in the middle of a message".to_owned());
        }
        self.offset += at as u64;
        match pending.is_empty() {
            true => pending.extend_from_slice(&window[at..]),
            false => {
                pending.drain(..at);
            }
        }
        self.pending = pending;
        result.map_err(|reason| ProtobufError {
            offset: self.offset,
            reason,
        })
    }

    /// The memory needed for the samples so far, without their lines in the matcher.
    pub(super) fn memory_need(&self) -> MemoryNeed {
        self.lines.out.memory_need() + MemoryNeed::buffer(self.pending.len() + self.decoding_bytes)
    }

    /// Asks for the memory needed so far plus `more_bytes`. A small message can expand a lot, so
    /// asking after each window would be too late.
    fn request_memory(&self, output: &mut Output<'_>, more_bytes: usize) -> Result<(), String> {
        let need = output.matcher.memory_need(output.line_bytes)
            + self.memory_need()
            + MemoryNeed::later(more_bytes);
        match (output.memory_gate)(need) {
            true => Ok(()),
            false => Err("there is not enough memory".to_owned()),
        }
    }

    /// Moves the timestamps, exemplars and histograms into `scratch`.
    pub(super) fn move_into(self, scratch: &mut Scratch) {
        self.lines.out.move_into(scratch);
    }

    /// How many lines had to be written.
    #[cfg(test)]
    pub(super) fn written_lines(&self) -> u32 {
        self.lines.out.written_lines
    }

    fn family(&mut self, message: &[u8], output: &mut Output<'_>) -> Result<(), String> {
        if message.len() > UNCHECKED_STEP_BYTES_MAX {
            self.request_memory(output, message.len())?;
        }
        let family = Family::read(message).map_err(|error| error.to_string())?;
        self.lines.raise_text_limit(message.len());
        if !family.has_metrics() {
            return Ok(());
        }
        let mut own = FamilyLines::new(&family, output.matcher)?;
        for bytes in family.metrics() {
            let (labels, rest) = Labels::split(bytes);
            if bytes.len() * DECODED_PER_BYTE > UNCHECKED_STEP_BYTES_MAX {
                self.request_memory(output, bytes.len() * DECODED_PER_BYTE)?;
            }
            match plain_value(own.kind, rest, self.options.start_timestamps) {
                Some(value) => own
                    .of(&labels, &mut self.lines, output.matcher)
                    .plain(value)?,
                None => self.metric(&mut own, labels, rest, output)?,
            }
            if self.lines.text_bytes - self.checked_text_bytes >= MEMORY_CHECK_STEP_BYTES {
                self.checked_text_bytes = self.lines.text_bytes;
                self.request_memory(output, 0)?;
            }
        }
        Ok(())
    }

    fn metric<'a>(
        &mut self,
        family: &mut FamilyLines<'_>,
        labels: Labels<'a>,
        rest: &'a [u8],
        output: &mut Output<'_>,
    ) -> Result<(), String> {
        let metric = Metric::read(labels, rest).map_err(|error| error.to_string())?;
        // Each bucket or quantile becomes a line that repeats the name and the labels.
        let lines = metric.histogram.buckets.len() + metric.summary.quantiles.len();
        let series_bytes = family.name_bytes() + metric.labels.bytes();
        if lines * (series_bytes + rest.len()) > UNCHECKED_STEP_BYTES_MAX {
            let line = MemoryNeed::logged(series_bytes).peak_bytes() + output.line_bytes;
            self.request_memory(output, rest.len() * DECODED_PER_BYTE + lines * line)?;
        }
        let mut own = family.of(&metric.labels, &mut self.lines, output.matcher);
        own.metric(&metric, &self.options)
    }
}

/// The start and end offsets of the first message in `bytes`, or `None` if it is incomplete.
fn next_message(bytes: &[u8]) -> Result<Option<(usize, usize)>, String> {
    let mut from = 0;
    let head = &bytes[..bytes.len().min(LENGTH_BYTES_MAX)];
    let Ok(len) = get_varint(head, &mut from) else {
        return match head.len() < LENGTH_BYTES_MAX {
            true => Ok(None),
            false => Err("a message has an invalid length prefix".to_owned()),
        };
    };
    if len > MESSAGE_BYTES_MAX {
        return Err(format!(
            "a message of {len} bytes exceeds the limit of {MESSAGE_BYTES_MAX} bytes"
        ));
    }
    let to = from + len as usize;
    Ok((to <= bytes.len()).then_some((from, to)))
}
