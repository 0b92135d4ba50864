//! Holds back the pushed samples that are too far ahead of a receiver's other pushed backlogs.
//!
//! A sender that catches up pushes hours of samples within seconds, so the times of its records say
//! nothing. Such backlogs have `fronts` of their own, by the times of their samples. A target that
//! has to wait gets a lane, so that the head goes on to other senders and to scrapes.

use super::fronts::{LEAD_MS, Limit, STRIDE_MS};
use super::lanes::Record;
use ringscrape_wal::scrape::Position;
use std::collections::BTreeMap;

/// A stream's side of these fronts. All times are those of samples.
#[derive(Debug, Default)]
pub(super) struct PushedBacklog {
    /// Later samples wait. `None` if waiting would save nothing.
    until_ms: Option<i64>,
    /// The samples that are being tried, to tell a queue that is stuck from an outage.
    tried_ms: Option<i64>,
    /// For each stride with samples on their way, the position of its last record.
    admitted: BTreeMap<i64, Position>,
    /// The first record of each target that waits, by its time and the target's key.
    waiting: BTreeMap<(i64, u64), Record>,
    /// The newest sample of any kind that was admitted, and that when the receiver last took some.
    newest_ms: i64,
    pub(super) newest_taken_ms: i64,
    /// The front that the other queues know, and whether there are older samples by now.
    told_ms: Option<i64>,
    pub(super) has_news: bool,
}

impl PushedBacklog {
    /// Whether a record has to stay in the log. If not, it is expected to be sent.
    #[inline]
    pub(super) fn holds(&mut self, record: Record) -> bool {
        if let Some((at_ms, until_ms)) = record.backlog_ms.zip(self.until_ms) {
            self.has_news |= self.told_ms.is_none_or(|told_ms| at_ms < told_ms);
            if at_ms > until_ms {
                self.waiting.insert((at_ms, record.target), record);
                return true;
            }
            self.admit(at_ms, record.position);
            // The log may have hours more, and is read before the next look at the fronts.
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

    /// Notes that the receiver has taken samples.
    pub(super) fn note_taken(&mut self) {
        self.newest_taken_ms = self.newest_ms;
    }

    /// Begins anew for another receiver.
    pub(super) fn forget_taken(&mut self) {
        self.newest_ms = 0;
        self.newest_taken_ms = 0;
    }

    pub(super) fn has_front(&self) -> bool {
        self.told_ms.is_some()
    }

    /// How far the backlog may go. If it may try, and has sent all else, that includes the oldest
    /// samples that wait.
    pub(super) fn until_ms_with_try(&mut self, limit: Limit) -> i64 {
        let next_ms = self.waits_at_ms().filter(|_| self.admitted.is_empty());
        self.tried_ms = self.tried_ms.or(next_ms).filter(|_| limit.may_try);
        limit.until_ms.max(self.tried_ms.unwrap_or(i64::MIN))
    }

    /// The time of the oldest unsent samples, which the caller tells the other queues. All that was
    /// admitted before `unsent_from` has been sent.
    pub(super) fn take_front_ms(&mut self, unsent_from: Option<Position>) -> Option<i64> {
        let is_unsent = |last: Position| unsent_from.is_some_and(|from| from <= last);
        self.admitted.retain(|_, last| is_unsent(*last));
        let admitted_ms = self.admitted.keys().next().copied();
        self.told_ms = admitted_ms.into_iter().chain(self.waits_at_ms()).min();
        self.has_news = false;
        self.told_ms
    }

    /// The time of the oldest samples that wait.
    pub(super) fn waits_at_ms(&self) -> Option<i64> {
        self.waiting.keys().next().map(|(at_ms, _)| *at_ms)
    }

    /// When the oldest record that waits has arrived.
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
