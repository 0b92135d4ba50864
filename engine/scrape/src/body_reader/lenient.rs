//! Reads the text of a job with `lenient_parsing`.
//!
//! A body goes to the matcher as it is, up to its first syntax error. From there on each line is
//! checked, and rewritten or skipped, before the matcher gets it.

use super::BodyReader;
use crate::matcher::BodyError;
use crate::memory_need::MemoryNeed;
use crate::target_state::TargetState;
use ringscrape_exposition::Dialect;
use ringscrape_exposition::lenient::{self, Line};

/// Checked lines are passed on in portions of about this size.
const PORTION_BYTES: usize = 64 << 10;
/// If the comments before a sample are longer, they are left out.
const COMMENT_BYTES_MAX: usize = 1 << 20;
/// How much of a malformed line is kept for the log message.
const SHOWN_BYTES_MAX: usize = 120;

/// The lines of a body that were skipped.
#[derive(Debug, Default)]
pub struct Malformed {
    /// How many there are.
    pub count: u64,
    /// The start of the first skipped line.
    pub first: String,
}

#[derive(Debug, Default)]
pub(super) struct LenientReader {
    is_repairing: bool,
    /// Valid lines that have not been consumed yet.
    text: Vec<u8>,
    /// The end of the last sample line in `text`.
    ready_bytes: usize,
    malformed: Malformed,
}

impl LenientReader {
    /// Returns the dialect in which a body is read, and a reader if that is lenient.
    pub(super) fn begin(state: &TargetState, dialect: Dialect) -> (Dialect, Option<Box<Self>>) {
        match state.rules.options().series.lenient_parsing && dialect != Dialect::Protobuf {
            true => (Dialect::Text, Some(Box::default())),
            false => (dialect, None),
        }
    }

    pub(super) fn memory_need(&self) -> MemoryNeed {
        MemoryNeed::buffer(self.text.capacity())
    }

    fn push(&mut self, line: &[u8]) {
        match lenient::repair(line, &mut self.text) {
            Line::Sample => self.ready_bytes = self.text.len(),
            Line::Comment if self.text.len() - self.ready_bytes > COMMENT_BYTES_MAX => {
                self.text.truncate(self.ready_bytes);
            }
            Line::Comment => {}
            Line::Malformed => {
                self.malformed.count += 1;
                if self.malformed.count == 1 {
                    let start = &line[..line.len().min(SHOWN_BYTES_MAX)];
                    self.malformed.first = String::from_utf8_lossy(start).into_owned();
                }
            }
        }
    }
}

impl BodyReader {
    /// The lines that were skipped so far, if there are any.
    #[doc(hidden)]
    pub fn malformed(&self) -> Option<&Malformed> {
        let malformed = &self.lenient.as_ref()?.malformed;
        (malformed.count > 0).then_some(malformed)
    }

    /// Like `feed_text`, but only a line that is too long is an error.
    pub(super) fn feed_leniently(
        &mut self,
        lenient: &mut LenientReader,
        window: &[u8],
        last: bool,
    ) -> Result<usize, BodyError> {
        let mut at = 0;
        // A converter cannot go on after an error.
        if !lenient.is_repairing && self.converter.is_none() {
            match self.matcher.feed_valid(window, last) {
                (taken, Ok(())) => return Ok(taken),
                (taken, Err(_)) => {
                    at = taken;
                    lenient.is_repairing = true;
                }
            }
        }
        loop {
            let mut is_done = false;
            let portion_end = lenient.ready_bytes + PORTION_BYTES;
            while !is_done && lenient.ready_bytes < portion_end {
                let rest = &window[at..];
                let end = memchr::memchr(b'\n', rest);
                is_done = end.is_none();
                if let Some(end) = end.or((last && !rest.is_empty()).then_some(rest.len())) {
                    lenient.push(&rest[..end]);
                    at = window.len().min(at + end + 1);
                }
            }
            if is_done && last {
                self.feed_text(&lenient.text, true)?;
                return Ok(window.len());
            }
            if lenient.ready_bytes > 0 {
                let taken = self.feed_text(&lenient.text[..lenient.ready_bytes], false)?;
                lenient.text.drain(..taken);
                lenient.ready_bytes -= taken;
            }
            if is_done {
                return Ok(at);
            }
        }
    }

    /// Interprets the timestamps of a lenient body as vmagent does: 0 means no timestamp, and small
    /// values are in seconds.
    pub(super) fn correct_timestamps(&mut self) {
        let stamps = &mut self.matcher.scratch.timestamps;
        stamps.retain(|(_, exposed)| *exposed != 0);
        for (_, exposed) in stamps {
            *exposed = lenient::timestamp_ms(*exposed as f64);
        }
    }
}
