//! Stops a stream at the records that are too far ahead of the receiver's other queues.

use super::pushed_backlog::PushedBacklog;

const NEAR_MS: i64 = 10 * 60_000;
/// The age that is assumed of a backlog that has not been opened yet.
const BACKLOG_MS_MAX: i64 = 30 * 24 * 3_600_000;

/// A stream's side of `fronts`. All times are those of records.
#[derive(Debug, Default)]
pub(super) struct Step {
    /// Later records are not put into batches.
    pub(super) limit_ms: Option<i64>,
    /// The oldest record that has met the limit.
    pub(super) waits_at_ms: Option<i64>,
    /// Whether all that the stream could send is beyond the limit. It then repeats no request
    /// either, since those were made before it knew of a slower queue.
    pub(super) is_ahead: bool,
    /// The record at which its own head is; `i64::MAX` at the end of the log, `None` at first.
    pub(super) head_ms: Option<i64>,
    /// The record that was admitted last.
    pub(super) admitted_ms: i64,
    /// The highest `admitted_ms` that any queue of this receiver and tenant had when the receiver
    /// took samples from it. It rises while other queues pass.
    pub(super) newest_taken_ms: i64,
    pub(super) pushed: PushedBacklog,
}

/// A sender's side of trying whether the receiver works. A record that is far ahead of the other
/// queues would make their backlog too old, so the canary is tried in its place.
#[derive(Debug, Default)]
pub(crate) struct Tries {
    /// The canary's timestamp, while it is to be tried.
    pub(super) canary_ms: Option<i64>,
    /// That of the latest one that was accepted.
    pub(super) taken_ms: i64,
    /// Whether its response has said nothing, so that the next request has the record after all.
    pub(super) needs_record: bool,
}

impl Step {
    /// The timestamp of the canary that stands in for a record of this time, which is beyond
    /// `until_ms`. A record that is near needs none.
    pub(super) fn canary_for(&self, record_ms: i64, until_ms: i64) -> Option<i64> {
        let known_ms = until_ms
            .max(self.newest_taken_ms)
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

    /// Whether a record of this time may be sent, which is then expected.
    #[inline]
    pub(super) fn admits(&mut self, at_ms: i64) -> bool {
        let admits = !self.stops(at_ms);
        if admits {
            self.admitted_ms = at_ms;
        }
        admits
    }
}
