//! Models what the targets expose in a run with aggregation or downsampling.
//!
//! Each value is a whole number and follows from the instance and the time. So sums are exact in
//! any order, and the judge can work every sample out again.

use super::books::{Record, RecordId};
use super::targets::{PASSING, STEADY, Series};
use super::{Ms, SECOND, START_MS};
use crate::random::mix;

/// The names of the exposed series, each with the bit that stands for it in a record.
pub(super) const EXPOSED: [(&str, Series); 3] =
    [("counter", STEADY), ("gauge", STEADY), ("passing", PASSING)];
/// The queue knows a scrape's own `up` by the name that follows it.
pub(super) const AUTOMATIC_NAMES: [&str; 2] = ["up", "scrape_duration_seconds"];
/// A counter rises by at most this much in a second.
pub(super) const RATE_MAX: f64 = 30.0;
/// How often a sample with a timestamp of its own is renewed.
const RENEWAL_MS: Ms = 5 * SECOND;

/// One series in one scrape.
#[derive(Debug, Clone, Copy)]
pub(super) struct Exposed {
    pub(super) value: f64,
    /// Its own timestamp.
    pub(super) stamp_ms: Option<Ms>,
}

/// Whether an instance gives its series `name` timestamps, and so no staleness markers.
pub(super) fn is_stamped(instance: usize, name: usize) -> bool {
    instance.is_multiple_of(7) && EXPOSED[name].1 == STEADY
}

/// What an instance exposes for the series `name` at this time.
pub(super) fn exposed(instance: usize, name: usize, at_ms: Ms) -> Exposed {
    let offset_ms = instance as Ms * 50;
    let stamp_ms = is_stamped(instance, name).then(|| at_ms - (at_ms + offset_ms) % RENEWAL_MS);
    let tenths = (stamp_ms.unwrap_or(at_ms) - START_MS + 10 * SECOND) / 100;
    let value = match EXPOSED[name].0 {
        "gauge" => (mix(instance as u64 ^ (tenths as u64) << 8) % 100) as Ms + 1,
        // Some restart every 37 s. The others are old, so a first value that counts stands out.
        _ if instance.is_multiple_of(4) => (tenths + 3 * instance as Ms) % 370,
        _ => 1_000_000 + tenths * (1 + instance as Ms % 3),
    };
    Exposed {
        value: value as f64,
        stamp_ms,
    }
}

/// The values of the automatic series. The second is the record's id.
pub(super) fn automatic(id: RecordId, record: &Record) -> [f64; 2] {
    [f64::from(u8::from(record.samples & STEADY != 0)), id as f64]
}

/// The indexes of the exposed series that these bits stand for.
pub(super) fn names(series: Series) -> impl Iterator<Item = usize> {
    (0..EXPOSED.len()).filter(move |name| series & EXPOSED[*name].1 != 0)
}

/// Whether a record only repeats the sample of the series `name` that its process had before.
pub(super) fn is_repeat(record: &Record, name: usize) -> bool {
    let stamp = |at_ms| exposed(record.target.instance, name, at_ms).stamp_ms;
    let own = stamp(record.timestamp_ms);
    own.is_some() && record.succeeded_ms.is_some_and(|at_ms| stamp(at_ms) == own)
}
