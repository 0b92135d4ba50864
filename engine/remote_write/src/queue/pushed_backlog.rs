//! Holds back the pushed samples that are too far ahead of a receiver's other pushed backlogs.
//!
//! A client that catches up pushes hours of samples within seconds, so the arrival times of its
//! records are meaningless. Such backlogs have separate `watermarks`, based on the timestamps of
//! their samples. A target that has to wait gets a lane, so that the head goes on to other clients
//! and to scrapes.

use super::lanes::RecordInfo;
use super::watermarks::{LEAD_MS, STRIDE_MS, SendLimit};
use ringscrape_wal::scrape::Position;
use std::collections::BTreeMap;

/// A stream's state for the watermarks of pushed backlogs. All times are sample timestamps.
#[derive(Debug, Default)]
pub(super) struct PushedBacklog {
    /// Samples after this time wait. `None` if there is no limit.
    until_ms: Option<i64>,
    /// The time of the samples that are sent as a probe, to tell a stuck queue from an outage.
    probe_ms: Option<i64>,
    /// For each period of `STRIDE_MS` that has admitted but unsent samples, the position of its
    /// last record.
    admitted: BTreeMap<i64, Position>,
    /// The first record of each target that waits, by its time and the target's key.
    waiting: BTreeMap<(i64, u64), RecordInfo>,
    /// The time of the newest admitted sample of any kind, and its value when the receiver last
    /// accepted samples.
    newest_ms: i64,
    pub(super) newest_accepted_ms: i64,
    /// The watermark that was last published, and whether older samples have appeared since.
    published_ms: Option<i64>,
    pub(super) has_older_samples: bool,
}

impl PushedBacklog {
    /// Whether a record has to stay in the WAL. If not, it is expected to be sent.
    #[inline]
    pub(super) fn holds(&mut self, record: RecordInfo) -> bool {
        if let Some((at_ms, until_ms)) = record.backlog_ms.zip(self.until_ms) {
            self.has_older_samples |= self
                .published_ms
                .is_none_or(|published_ms| at_ms < published_ms);
            if at_ms > until_ms {
                self.waiting.insert((at_ms, record.target), record);
                return true;
            }
            self.admit(at_ms, record.position);
            // Tighten the limit now: hours of further samples may be read before the next watermark
            // sync.
            self.until_ms = Some(until_ms.min(at_ms + LEAD_MS));
        }
        let at_ms = record.backlog_ms.unwrap_or(record.timestamp_ms);
        self.newest_ms = self.newest_ms.max(at_ms);
        false
    }

    fn admit(&mut self, at_ms: i64, position: Position) {
        let stride_ms = at_ms - at_ms % STRIDE_MS;
        let last = self.admitted.entry(stride_ms).or_default();
        *last = position.max(*last);
    }

    /// Notes that the receiver has accepted samples.
    pub(super) fn note_accepted(&mut self) {
        self.newest_accepted_ms = self.newest_ms;
    }

    /// Forgets the newest sample times, because the receiver has changed.
    pub(super) fn reset_accepted(&mut self) {
        self.newest_ms = 0;
        self.newest_accepted_ms = 0;
    }

    pub(super) fn has_watermark(&self) -> bool {
        self.published_ms.is_some()
    }

    /// The time up to which the backlog may be sent. If a probe is allowed and all else is sent,
    /// this includes the oldest waiting samples.
    pub(super) fn limit_with_probe_ms(&mut self, limit: SendLimit) -> i64 {
        let next_ms = self.waits_at_ms().filter(|_| self.admitted.is_empty());
        self.probe_ms = self.probe_ms.or(next_ms).filter(|_| limit.may_probe);
        limit.until_ms.max(self.probe_ms.unwrap_or(i64::MIN))
    }

    /// The time of the oldest unsent samples, which the caller publishes to the other queues. All
    /// that was admitted before `unsent_from` has been sent.
    pub(super) fn take_watermark_ms(&mut self, unsent_from: Option<Position>) -> Option<i64> {
        let is_unsent = |last: Position| unsent_from.is_some_and(|from| from <= last);
        self.admitted.retain(|_, last| is_unsent(*last));
        let admitted_ms = self.admitted.keys().next().copied();
        self.published_ms = admitted_ms.into_iter().chain(self.waits_at_ms()).min();
        self.has_older_samples = false;
        self.published_ms
    }

    /// The time of the oldest samples that wait.
    pub(super) fn waits_at_ms(&self) -> Option<i64> {
        self.waiting.keys().next().map(|(at_ms, _)| *at_ms)
    }

    /// The arrival time of the oldest waiting record.
    pub(super) fn oldest_arrival_ms(&self) -> Option<i64> {
        self.waiting.values().map(|first| first.timestamp_ms).min()
    }

    /// Sets how far the backlog may go. Returns the targets that need not wait any longer.
    pub(super) fn set_limit(&mut self, until_ms: Option<i64>) -> Vec<u64> {
        self.until_ms = until_ms;
        let last = (until_ms.unwrap_or(i64::MAX), u64::MAX);
        let freed = Vec::from_iter(self.waiting.extract_if(..=last, |_, _| true));
        for ((at_ms, _), first) in &freed {
            self.admit(*at_ms, first.position);
        }
        freed.into_iter().map(|((_, target), _)| target).collect()
    }
}
