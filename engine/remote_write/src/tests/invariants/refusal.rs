//! A receiver's refusal of some samples for their content or their age, with any status and text.

use super::{Sample, World, pick};
use crate::tests::bench::Rng;
use std::ops::Range;

const STATUSES: [u16; 13] = [
    400, 400, 400, 401, 403, 404, 405, 409, 422, 429, 500, 502, 503,
];
const TEXTS: [&str; 5] = [
    "",
    "Permanent error: no",
    "Forbidden",
    "not for this tenant",
    "cannot store 3 of them",
];
const TEXTS_OF_AGE: [&str; 5] = [
    "",
    "out of bounds",
    "datapoint too far in past",
    "points beyond retention policy",
    "late",
];

/// Which samples are refused. The first number is a series of the world.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    /// One sample of this series.
    OneSample(u32),
    Series(u32),
    /// The first metric of every target.
    Metric,
    /// The same, because its own timestamps are two hours old.
    OldTimestamps,
    /// The counters of OTLP, which alternate with its gauges.
    Counters,
    /// Everything of one target in so many.
    Tenant(usize),
    /// All that is older than this.
    Age(u64),
}

#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) content: Content,
    pub(super) status: u16,
    pub(super) text: &'static str,
    pub(super) retry_after_ms: Option<u64>,
    pub(super) stores_the_rest: bool,
    pub(super) time_ms: Range<u64>,
}

pub(super) fn is_counter(index: usize) -> bool {
    index % 4 == 1
}

impl Refusal {
    pub(super) fn new(rng: &mut Rng, world: &World) -> Self {
        let series = rng.below(world.series.into()) as u32;
        let contents = [
            Content::OneSample(series),
            Content::Series(series),
            Content::Metric,
            Content::OldTimestamps,
            if world.is_otlp {
                Content::Counters
            } else {
                Content::Series(series)
            },
            Content::Tenant(pick(rng, &[2, 5, 20])),
            Content::Age(pick(rng, &[90_000, 150_000])),
        ];
        let content = pick(rng, &contents);
        let start_ms = rng.below(40_000);
        let (status, text, time_ms) = match content {
            Content::Age(_) | Content::OldTimestamps => (
                pick(rng, &[400, 400, 422]),
                pick(rng, &TEXTS_OF_AGE),
                0..u64::MAX,
            ),
            _ => {
                let end_ms = pick(rng, &[start_ms + 100_000, u64::MAX, u64::MAX]);
                (pick(rng, &STATUSES), pick(rng, &TEXTS), start_ms..end_ms)
            }
        };
        Self {
            content,
            status,
            text,
            retry_after_ms: (matches!(status, 429 | 503) && rng.chance(30))
                .then(|| 1_000 * (1 + rng.below(5))),
            stores_the_rest: text != "out of bounds" && rng.chance(40),
            time_ms,
        }
    }

    /// Whether its status lets the samples be dropped.
    pub(super) fn is_final(&self) -> bool {
        matches!(self.status, 400 | 409 | 422)
            || (self.status == 500 && self.text.starts_with("Permanent error"))
    }

    /// Whether the receiver refuses any sample of this one's series for its content.
    pub(super) fn hits_series(&self, world: &World, sample: Sample) -> bool {
        self.content == Content::OneSample(sample % world.series)
            || self.hits(world, sample, self.time_ms.start)
    }

    /// Whether the receiver refuses the sample at this time.
    pub(super) fn hits(&self, world: &World, sample: Sample, now_ms: u64) -> bool {
        let series = sample % world.series;
        let target = world.target_of(sample);
        let index = (series - world.targets[target].start) as usize;
        self.time_ms.contains(&now_ms)
            && match self.content {
                Content::OneSample(own) => {
                    sample
                        == (self.time_ms.start / world.interval_ms + 1) as u32 * world.series + own
                }
                Content::Series(own) => series == own,
                Content::Metric | Content::OldTimestamps => index == 0,
                Content::Counters => is_counter(index),
                Content::Tenant(every) => target.is_multiple_of(every),
                Content::Age(age_ms) => world.scraped_ms(sample) + age_ms < now_ms,
            }
    }
}
