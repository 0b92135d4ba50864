//! Decides for how long HTTP/2 is offered to a target that has refused HTTP/1.1. It does no I/O.
//!
//! A restarting server looks like one that refuses HTTP/1.1, and most servers choose the costlier
//! HTTP/2 whenever it is offered. So after the first refusal HTTP/2 is offered only for that fetch,
//! and after each further consecutive refusal for a longer time.

const MINUTE_NS: u64 = 60_000_000_000;
/// How long the offer lasts after the first, second and later refusals in a row.
const PERIODS_MINUTES: [u64; 5] = [0, 1, 4, 16, 60];

/// Whether, and until when, HTTP/2 is offered to one target. In the methods, `started_ns` is the
/// time at which the fetch began.
#[derive(Default)]
pub(crate) struct Http2Offer {
    refusals: usize,
    until_ns: u64,
}

impl Http2Offer {
    /// Whether the fetch offers HTTP/2 on new connections.
    pub(crate) fn is_active(&self, started_ns: u64) -> bool {
        self.refusals > 0 && started_ns <= self.until_ns
    }

    /// Whether the offer may also hold for the next fetch.
    pub(crate) fn outlasts_fetch(&self, started_ns: u64) -> bool {
        started_ns < self.until_ns
    }

    /// Notes a refusal of HTTP/1.1. Returns false if the fetch has already made the offer.
    pub(crate) fn begin(&mut self, started_ns: u64) -> bool {
        if self.is_active(started_ns) {
            return false;
        }
        self.refusals = (self.refusals + 1).min(PERIODS_MINUTES.len());
        self.until_ns = started_ns.saturating_add(PERIODS_MINUTES[self.refusals - 1] * MINUTE_NS);
        true
    }

    /// Ends the offer, and forgets the refusals.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }
}
