//! Stops a stream at the records that are too far ahead of the receiver's other queues.

use super::pushed_backlog::PushedBacklog;

/// A record that is at most this far ahead is itself sent as a probe, without a canary.
const NEAR_MS: i64 = 10 * 60_000;
/// The age that is assumed of a backlog that has not been read yet.
const BACKLOG_MS_MAX: i64 = 30 * 24 * 3_600_000;

/// Limits how far a stream runs ahead of the slowest of the `watermarks`. All times are record
/// times.
#[derive(Debug, Default)]
pub(super) struct LeadLimit {
    /// Later records are not put into batches.
    pub(super) limit_ms: Option<i64>,
    /// The time of the oldest record that the limit has stopped.
    pub(super) waits_at_ms: Option<i64>,
    /// Whether all that the stream could send is beyond the limit. It then retries no request
    /// either, since its requests were built before it knew of a slower queue.
    pub(super) is_ahead: bool,
    /// The time of the record at the stream's head; `i64::MAX` at the end of the WAL, `None` at
    /// first.
    pub(super) head_ms: Option<i64>,
    /// The time of the record that was admitted last.
    pub(super) admitted_ms: i64,
    /// The highest `admitted_ms` that any queue of this receiver and tenant had when the receiver
    /// accepted samples from it. It also rises when other queues succeed.
    pub(super) newest_accepted_ms: i64,
    pub(super) pushed: PushedBacklog,
}

/// A sender's state for probing whether the receiver works. A record that is far ahead of the other
/// queues would make their backlog too old, so a canary is sent in its place.
#[derive(Debug, Default)]
pub(crate) struct Probes {
    /// The canary's timestamp, while a probe is due.
    pub(super) canary_ms: Option<i64>,
    /// The timestamp of the latest accepted canary.
    pub(super) accepted_ms: i64,
    /// Whether the canary's response was inconclusive, so that the next request has the real
    /// record.
    pub(super) needs_record: bool,
}

impl LeadLimit {
    /// The timestamp of the canary that stands in for a record of this time, which is beyond
    /// `until_ms`. A record that is near needs none.
    pub(super) fn canary_for(&self, record_ms: i64, until_ms: i64) -> Option<i64> {
        let known_ms = until_ms
            .max(self.newest_accepted_ms)
            .max(record_ms - BACKLOG_MS_MAX);
        (record_ms - known_ms > NEAR_MS).then_some(known_ms + 1)
    }

    /// Whether a record of this time has to wait, which is then noted.
    #[inline]
    pub(super) fn stops(&mut self, at_ms: i64) -> bool {
        let stops = self.limit_ms.is_some_and(|limit_ms| at_ms > limit_ms);
        if stops {
            self.waits_at_ms = Some(self.waits_at_ms.unwrap_or(at_ms).min(at_ms));
        }
        stops
    }

    /// Whether a record of this time may be sent. If so, it is recorded as admitted.
    #[inline]
    pub(super) fn admits(&mut self, at_ms: i64) -> bool {
        let admits = !self.stops(at_ms);
        if admits {
            self.admitted_ms = at_ms;
        }
        admits
    }
}
