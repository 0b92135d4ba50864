//! Stops a stream at the records that are too far ahead of the receiver's other queues.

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
}

impl Step {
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
