//! Keeps, in little space, what a target's page shows of its last scrapes.

use ahash::AHashMap;
use ringscrape_wal::definition::Layout;
use serde::{Deserialize, Serialize};
use std::io::Read;
use std::sync::Arc;

/// How many scrapes before the last one are remembered with their stats.
const EARLIER_SCRAPES: usize = 3;
/// How much of the body of a failed scrape is kept, and for how many targets of a shard.
const BODY_BYTES_MAX: usize = 1 << 10;
const BODIES_MAX: usize = 1_024;
/// A rounded number keeps this many binary digits after its first.
const MANTISSA_BITS: u32 = 11;

/// The stats of one scrape.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ScrapeStats {
    /// The sample lines of the body.
    pub samples: u32,
    /// The series that were written to the WAL, including the automatic ones.
    pub series: u32,
    /// The size of the uncompressed body.
    pub bytes: u32,
    /// How long the scrape took.
    pub duration_s: f64,
    /// Whether the stats are rounded down, by less than 0.1 %. Values below 4,096 are exact.
    pub is_rounded: bool,
}

/// A target's last scrapes.
#[derive(Debug, Default)]
pub(crate) struct RecentScrapes {
    /// The series of the last scrape, which may be the previous owner's.
    pub(crate) layout: Option<Arc<Layout>>,
    pub(crate) samples: u32,
    pub(crate) bytes: u32,
    /// One bit for each scrape, set if it has failed. The lowest is the last.
    failures: u32,
    /// How many bits of `failures` are used.
    count: u8,
    /// Whether the series of the next successful scrape existed before this shard began to scrape
    /// the target, and so do not count as growth.
    pub(crate) has_preexisting_series: bool,
    /// Samples, series, bytes and microseconds, rounded. The newest scrape comes first.
    earlier: [[u16; 4]; EARLIER_SCRAPES],
}

impl RecentScrapes {
    /// Before the first scrape.
    pub(crate) const NONE: Self = Self {
        layout: None,
        samples: 0,
        bytes: 0,
        failures: 0,
        count: 0,
        has_preexisting_series: false,
        earlier: [[0; 4]; EARLIER_SCRAPES],
    };

    /// Adds a scrape, and returns the series of the previous scrape, which took `before_s`.
    pub(crate) fn push(
        &mut self,
        layout: &Arc<Layout>,
        samples: u32,
        bytes: u64,
        is_up: bool,
        before_s: f64,
    ) -> Option<Arc<Layout>> {
        self.earlier.copy_within(..EARLIER_SCRAPES - 1, 1);
        let micros = (before_s * 1e6) as u32;
        self.earlier[0] = [self.samples, self.series(), self.bytes, micros].map(round);
        self.samples = samples;
        self.bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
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

    /// The stats of the last scrapes, the newest first. `duration_s` is the duration of the newest.
    pub(crate) fn stats(&self, duration_s: f64) -> Vec<ScrapeStats> {
        let last = ScrapeStats {
            samples: self.samples,
            series: self.series(),
            bytes: self.bytes,
            duration_s,
            is_rounded: false,
        };
        let earlier = self.earlier.iter().map(|rounded| {
            let [samples, series, bytes, micros] = rounded.map(unround);
            ScrapeStats {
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

/// Rounds a number down to a 16-bit floating-point format.
fn round(number: u32) -> u16 {
    let shift = (u32::BITS - number.leading_zeros()).saturating_sub(MANTISSA_BITS + 1);
    ((shift << MANTISSA_BITS) + (number >> shift)) as u16
}

fn unround(rounded: u16) -> u32 {
    let shift = (u32::from(rounded) >> MANTISSA_BITS).saturating_sub(1);
    (u32::from(rounded) - (shift << MANTISSA_BITS)) << shift
}

/// Collects the start of a body while it arrives, if it is known to fail the scrape.
#[derive(Debug, Default)]
pub(crate) struct BodyStart {
    bytes: Vec<u8>,
    is_past_start: bool,
}

impl BodyStart {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        let capacity = BODY_BYTES_MAX - self.bytes.len();
        self.bytes.extend(&bytes[..bytes.len().min(capacity)]);
    }

    /// Keeps the start of `window` if the parser has failed in the first bytes of the body. `fed`
    /// is the parser's result: the number of bytes consumed, or an error.
    pub(crate) fn record_window<E>(&mut self, window: &[u8], fed: &Result<usize, E>) {
        if fed.is_err() && !self.is_past_start {
            self.push(window);
        }
        self.is_past_start |= !matches!(fed, Ok(0));
    }
}

/// The starts of the bodies that came with the last errors of a shard's targets, by target key.
#[derive(Debug, Default)]
pub(crate) struct ErrorBodies(AHashMap<u64, Vec<u8>>);

impl ErrorBodies {
    /// Replaces the stored error body of a target.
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
        assert_eq!(size_of::<RecentScrapes>(), 48);
        let mut recent = RecentScrapes::default();
        let layout = Layout::new(Box::default());
        assert!(recent.stats(0.0).is_empty() && !recent.is_up());
        for number in 1..=40 {
            recent.push(&layout, number, 5_000_001, number != 39, 0.002);
        }
        let stats = recent.stats(0.5);
        let seen = stats.iter().map(|stats| (stats.samples, stats.duration_s));
        let expected = [(40, 0.5), (39, 0.002), (38, 0.002), (37, 0.002)];
        assert_eq!(Vec::from_iter(seen), expected);
        assert_eq!(stats[0].bytes, 5_000_001);
        assert_eq!(recent.results().len(), 32);
        assert_eq!(recent.results()[..3], [true, false, true]);
    }

    #[test]
    fn the_start_of_a_compressed_body_is_readable() {
        let text: String = (0..9_000).map(|line| format!("line {line}\n")).collect();
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text.as_bytes()).unwrap();
        let mut start = BodyStart::default();
        let mut bodies = ErrorBodies::default();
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
