//! Reads a protobuf body in windows and feeds the matcher one text line per series.
//!
//! The matcher needs text that stays the same between scrapes, so each series is first written as a
//! line. From there on the body is handled like a text body, and the lines identify the series.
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

#[cfg(test)]
pub(super) mod tests;

use super::outcome::ScrapeError;
use crate::matcher::{Matcher, Scratch};
use crate::need::{Allows, Need};
use lines::{Lines, Options};
use message::{Family, Metric};
use ringscrape_exposition::protobuf::{Fields, get_varint};
use ringscrape_model::settings::ScrapeRules;

/// The maximum size of one message, in bytes.
const MESSAGE_BYTES_MAX: u64 = 64 << 20;
/// Generated lines are passed to the matcher once they reach this many bytes.
const TEXT_BYTES: usize = 128 << 10;
/// The maximum size of a message's varint length prefix.
const LENGTH_BYTES_MAX: usize = 5;
/// A metric takes up to this many times its size while it is decoded: an empty bucket has
/// two bytes, and a native one has one.
const DECODED_PER_BYTE: usize = 32;
/// Memory is not asked for in advance for a step that takes less than this.
const UNASKED_BYTES_MAX: usize = 128 << 10;

/// An error in a protobuf body: bad framing or an invalid family.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Fault {
    /// The byte offset in the body at which the offending family begins.
    offset: u64,
    reason: String,
}

/// Reads one protobuf body.
#[derive(Debug)]
pub(super) struct Reader {
    options: Options,
    lines: Lines,
    /// The bytes received so far of a message that is still incomplete.
    pending: Vec<u8>,
    /// The number of body bytes that precede the incomplete message in `pending`.
    offset: u64,
    /// The bytes of the messages that are being decoded, and of their list of metrics.
    decoding_bytes: usize,
}

/// Where the generated lines go, and who is asked for memory.
pub(super) struct Output<'a> {
    pub(super) matcher: &'a mut Matcher,
    /// See `Need::line_bytes`.
    pub(super) line_bytes: usize,
    pub(super) allows: Allows<'a>,
}

impl Output<'_> {
    /// Consumes lines and returns the bytes used. It may leave the last line for later.
    fn take(&mut self, lines: &[u8], last: bool) -> Result<usize, String> {
        let taken = self.matcher.feed(lines, last);
        taken.map_err(|error| format!("as a line: {}", error.reason))
    }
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
            lines: Lines::default(),
            pending: Vec::new(),
            offset: 0,
            decoding_bytes: 0,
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
            let text = &mut self.lines.out.text;
            text.extend_from_slice(if offset == 0 { b"" } else { b"# EOF\n" });
            let ended = output.take(text, true).map(|_| ());
            text.clear();
            ended.map_err(|reason| Fault { offset, reason })
        });
        ended.map_err(|Fault { offset, reason }| ScrapeError::Protobuf { offset, reason })
    }

    /// Decodes the complete messages in `window` and buffers an incomplete one. `last` marks the
    /// end of the body.
    ///
    /// # Errors
    /// The body is invalid. The lines before the error have been passed to `output`.
    fn feed(&mut self, window: &[u8], last: bool, output: &mut Output<'_>) -> Result<(), Fault> {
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
        if !self.lines.out.text.is_empty() {
            result = self.flush(output).and(result);
        }
        self.offset += at as u64;
        match pending.is_empty() {
            true => pending.extend_from_slice(&window[at..]),
            false => {
                pending.drain(..at);
            }
        }
        self.pending = pending;
        result.map_err(|reason| Fault {
            offset: self.offset,
            reason,
        })
    }

    /// The memory needed for the samples so far, without their lines in the matcher.
    pub(super) fn need(&self) -> Need {
        self.lines.out.need() + Need::buffer(self.pending.len() + self.decoding_bytes)
    }

    /// Asks for the memory needed so far plus `more_bytes`. A small message can expand a lot, so
    /// asking after each window would be too late.
    fn ask(&self, output: &mut Output<'_>, more_bytes: usize) -> Result<(), String> {
        let need = output.matcher.need(output.line_bytes) + self.need() + Need::later(more_bytes);
        match (output.allows)(need) {
            true => Ok(()),
            false => Err("there is not enough memory".to_owned()),
        }
    }

    /// Moves the values, timestamps, exemplars and histograms into `scratch`.
    pub(super) fn give(self, scratch: &mut Scratch) {
        self.lines.out.give(scratch);
    }

    fn family(&mut self, message: &[u8], output: &mut Output<'_>) -> Result<(), String> {
        if message.len() > UNASKED_BYTES_MAX {
            let fields = Fields::new(message).take_while(Result::is_ok).count();
            self.ask(output, fields * size_of::<&[u8]>() + message.len())?;
        }
        let family = Family::read(message).map_err(|error| error.to_string())?;
        self.decoding_bytes += size_of_val(&*family.metrics);
        self.lines.grant(message.len());
        if family.metrics.is_empty() {
            return Ok(());
        }
        let kind = self.lines.begin(&family)?;
        for bytes in &family.metrics {
            let decoded_bytes = bytes.len() * DECODED_PER_BYTE;
            if decoded_bytes > UNASKED_BYTES_MAX {
                self.ask(output, decoded_bytes)?;
            }
            let metric = Metric::read(bytes).map_err(|error| error.to_string())?;
            // Each bucket or quantile becomes a line that repeats the name and the labels.
            let lines = metric.histogram.buckets.len() + metric.summary.quantiles.len();
            if lines * (family.name.len() + bytes.len()) > UNASKED_BYTES_MAX {
                let label_bytes = |(name, value): &(&[u8], &[u8])| name.len() + value.len();
                let labels: usize = metric.labels.iter().map(label_bytes).sum();
                let text = Need::logged(family.name.len() + labels).peak_bytes();
                self.ask(output, decoded_bytes + lines * (text + output.line_bytes))?;
            }
            self.lines.metric(kind, &metric, &self.options)?;
            if self.lines.out.text.len() >= TEXT_BYTES {
                self.flush(output)?;
                self.ask(output, 0)?;
            }
        }
        Ok(())
    }

    fn flush(&mut self, output: &mut Output<'_>) -> Result<(), String> {
        let text = &mut self.lines.out.text;
        let taken = output.take(text, false);
        text.drain(..*taken.as_ref().unwrap_or(&text.len()));
        taken.map(|_| ())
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
