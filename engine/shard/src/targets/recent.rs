//! Keeps, in little space, what a target's page shows of its last scrapes.

use ahash::AHashMap;
use ringscrape_wal::definition::Layout;
use serde::{Deserialize, Serialize};
use std::io::Read;
use std::sync::Arc;

/// How many scrapes before the last one are remembered with their figures.
const EARLIER: usize = 3;
/// How much of the body of a failed scrape is kept, and for how many targets of a shard.
const BODY_BYTES_MAX: usize = 1 << 10;
const BODIES_MAX: usize = 1_024;
/// A rounded number keeps this many binary digits after its first.
const DIGITS: u32 = 11;

/// The figures of one scrape.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ScrapeFigures {
    /// The sample lines of the body.
    pub samples: u32,
    /// The series that were logged, including the automatic ones.
    pub series: u32,
    /// The size of the uncompressed body.
    pub bytes: u32,
    /// How long the scrape took.
    pub duration_s: f64,
    /// Whether the figures are rounded down, by less than 0.1 %. None below 4,096 is.
    pub is_rounded: bool,
}

/// A target's last scrapes.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    /// The series of the last scrape, which may be the previous owner's.
    pub(crate) layout: Option<Arc<Layout>>,
    pub(crate) samples: u32,
    pub(crate) bytes: u32,
    /// One bit for each scrape, set if it has failed. The lowest is the last.
    failures: u32,
    /// How many bits of `failures` are used.
    count: u8,
    /// Whether the series of the next successful scrape are not growth, because they were there
    /// before this shard began to scrape the target.
    pub(crate) was_there: bool,
    /// Samples, series, bytes and microseconds, rounded. The newest scrape comes first.
    earlier: [[u16; 4]; EARLIER],
}

impl Recent {
    /// Before the first scrape.
    pub(crate) const NONE: Self = Self {
        layout: None,
        samples: 0,
        bytes: 0,
        failures: 0,
        count: 0,
        was_there: false,
        earlier: [[0; 4]; EARLIER],
    };

    /// Adds a scrape, and returns the series of the one before, which took `before_s`.
    pub(crate) fn push(
        &mut self,
        layout: &Arc<Layout>,
        (samples, bytes, is_up): (u32, u64, bool),
        before_s: f64,
    ) -> Option<Arc<Layout>> {
        self.earlier.copy_within(..EARLIER - 1, 1);
        let micros = (before_s * 1e6) as u32;
        self.earlier[0] = [self.samples, self.series(), self.bytes, micros].map(round);
        (self.samples, self.bytes) = (samples, u32::try_from(bytes).unwrap_or(u32::MAX));
        self.failures = self.failures << 1 | u32::from(!is_up);
        self.count = (self.count + 1).min(u32::BITS as u8);
        self.layout.replace(layout.clone())
    }

    fn series(&self) -> u32 {
        self.layout.as_ref().map_or(0, |layout| layout.len)
    }

    /// Whether the last scrape has succeeded.
    pub(crate) fn is_up(&self) -> bool {
        self.layout.is_some() && self.failures & 1 == 0
    }

    /// Whether a scrape has ended on this shard.
    pub(crate) fn has_scrape(&self) -> bool {
        self.count > 0
    }

    /// Whether each of the last 32 scrapes has succeeded, the newest first.
    pub(crate) fn results(&self) -> Vec<bool> {
        Vec::from_iter((0..self.count).map(|age| self.failures >> age & 1 == 0))
    }

    /// The last scrapes, the newest first. That one took `duration_s`.
    pub(crate) fn figures(&self, duration_s: f64) -> Vec<ScrapeFigures> {
        let last = ScrapeFigures {
            samples: self.samples,
            series: self.series(),
            bytes: self.bytes,
            duration_s,
            is_rounded: false,
        };
        let earlier = self.earlier.iter().map(|rounded| {
            let [samples, series, bytes, micros] = rounded.map(unround);
            ScrapeFigures {
                samples,
                series,
                bytes,
                duration_s: f64::from(micros) / 1e6,
                is_rounded: true,
            }
        });
        let all = [last].into_iter().chain(earlier);
        all.take(self.count.into()).collect()
    }
}

/// A number as a float of 16 bits.
fn round(number: u32) -> u16 {
    let shift = (u32::BITS - number.leading_zeros()).saturating_sub(DIGITS + 1);
    ((shift << DIGITS) + (number >> shift)) as u16
}

fn unround(rounded: u16) -> u32 {
    let shift = (u32::from(rounded) >> DIGITS).saturating_sub(1);
    (u32::from(rounded) - (shift << DIGITS)) << shift
}

/// Collects the start of a body while it arrives, if it is known to fail the scrape.
#[derive(Debug, Default)]
pub(crate) struct BodyStart {
    bytes: Vec<u8>,
    is_past: bool,
}

impl BodyStart {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        let room = BODY_BYTES_MAX - self.bytes.len();
        self.bytes.extend(&bytes[..bytes.len().min(room)]);
    }

    /// Takes a window that the parser has read, with the number of bytes that it has consumed.
    pub(crate) fn note_window<E>(&mut self, window: &[u8], fed: &Result<usize, E>) {
        if fed.is_err() && !self.is_past {
            self.push(window);
        }
        self.is_past |= !matches!(fed, Ok(0));
    }
}

/// The starts of the bodies that came with the last errors of a shard's targets, by target key.
#[derive(Debug, Default)]
pub(crate) struct ErrorBodies(AHashMap<u64, Vec<u8>>);

impl ErrorBodies {
    /// Replaces what is kept of a target.
    pub(crate) fn set(&mut self, key: u64, start: Option<BodyStart>) {
        if !self.0.is_empty() {
            self.0.remove(&key);
        }
        if let Some(start) = start.filter(|start| !start.bytes.is_empty())
            && self.0.len() < BODIES_MAX
        {
            self.0.insert(key, start.bytes);
        }
    }

    pub(crate) fn text(&self, key: u64) -> Option<String> {
        Some(body_text(self.0.get(&key)?, BODY_BYTES_MAX))
    }

    pub(crate) fn retain(&mut self, is_known: impl Fn(u64) -> bool) {
        self.0.retain(|key, _| is_known(*key));
    }
}

/// The start of a body as text. At most `bytes_max` are inflated if it is compressed.
pub(crate) fn body_text(bytes: &[u8], bytes_max: usize) -> String {
    if !bytes.starts_with(&[0x1f, 0x8b]) {
        return String::from_utf8_lossy(bytes).into_owned();
    }
    let mut inflated = Vec::new();
    let mut reader = flate2::read::GzDecoder::new(bytes).take(bytes_max as u64);
    // A stream that was cut ends with an error, after all that can be read of it.
    let _ = reader.read_to_end(&mut inflated);
    String::from_utf8_lossy(&inflated).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::io::Write;

    proptest! {
        #[test]
        fn rounding_loses_less_than_a_thousandth(number in any::<u32>(), shift in 0..32u32) {
            let number = number >> shift;
            let lost = number - unround(round(number));
            prop_assert!(lost <= number / 2_000 && (number >= 4_096 || lost == 0));
        }
    }

    #[test]
    fn the_last_scrapes_take_four_dozen_bytes() {
        assert_eq!(size_of::<Recent>(), 48);
        let (mut recent, layout) = (Recent::default(), Layout::new(Box::default()));
        assert!(recent.figures(0.0).is_empty() && !recent.is_up());
        for number in 1..=40 {
            recent.push(&layout, (number, 5_000_001, number != 39), 0.002);
        }
        let figures = recent.figures(0.5);
        let seen = figures.iter().map(|one| (one.samples, one.duration_s));
        let expected = [(40, 0.5), (39, 0.002), (38, 0.002), (37, 0.002)];
        assert_eq!(Vec::from_iter(seen), expected);
        assert_eq!(figures[0].bytes, 5_000_001);
        assert_eq!(recent.results().len(), 32);
        assert_eq!(recent.results()[..3], [true, false, true]);
    }

    #[test]
    fn the_start_of_a_compressed_body_is_readable() {
        let text: String = (0..9_000).map(|line| format!("line {line}\n")).collect();
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text.as_bytes()).unwrap();
        let (mut start, mut bodies) = (BodyStart::default(), ErrorBodies::default());
        encoder
            .finish()
            .unwrap()
            .chunks(7)
            .for_each(|part| start.push(part));
        bodies.set(1, Some(start));
        assert_eq!(bodies.text(1).unwrap(), text[..BODY_BYTES_MAX]);
        bodies.set(1, None);
        assert_eq!(bodies.text(1), None);
    }
}
