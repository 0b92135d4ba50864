//! Counts the samples that are logged for one endpoint, and balances its queue's books with that.
//!
//! A queue knows only what it has read. The rest is pending, until the cursor has passed it or the
//! log is too small to hold it. Then it has gone unread: to aggregation, or with a part of the log.

use ringscrape_remote_write::encode::positions;
use ringscrape_remote_write::internal::{Books, left};
use ringscrape_wal::definition::Route;
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Position;

/// How often the books are balanced if the queue is drained, and how often if it never is.
const DRAINED_PAUSE_MS: u64 = 1_000;
const BUSY_PAUSE_MS: u64 = 3_000;

/// Where a queue stands.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Standing {
    /// The accounts of what it has read.
    pub(crate) books: Books,
    /// Its cursor, unless it is sending an older log.
    pub(crate) low_water: Option<Position>,
    pub(crate) is_drained: bool,
    /// Whether aggregation or downsampling keeps records from it.
    pub(crate) is_shaped: bool,
}

/// The log's side of one queue's books.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ledger {
    /// The backlog that the queue began with.
    opening: u64,
    /// Whether `opening` is still estimated from the size of the logs.
    is_estimated: bool,
    appended: u64,
    counted_until: Position,
    /// A position that the cursor is to pass, and `appended` there.
    checkpoint: (Position, u64),
    /// The samples that have gone unread.
    shaped: u64,
    missing: u64,
    balanced_ms: u64,
}

impl Ledger {
    /// Begins at the log's `end`, before which about `backlog` samples are unsent.
    pub(crate) fn new(backlog: u64, end: Position) -> Self {
        Self {
            opening: backlog,
            is_estimated: true,
            counted_until: end,
            checkpoint: (end, 0),
            ..Self::default()
        }
    }

    /// Counts the new records whose route `is_own`. They must still be in memory.
    pub(crate) fn count(&mut self, log: &ShardLog, is_own: impl Fn(&Route) -> bool) {
        if self.counted_until != log.end() {
            let new = log.tail_from(self.counted_until);
            let own = new.filter(|entry| is_own(&entry.scrape.route));
            self.appended += own
                .map(|entry| u64::from(positions(&entry.scrape)))
                .sum::<u64>();
            self.counted_until = log.end();
        }
    }

    pub(crate) fn is_due(&self, is_drained: bool, now_ms: u64) -> bool {
        now_ms
            >= self.balanced_ms
                + if is_drained {
                    DRAINED_PAUSE_MS
                } else {
                    BUSY_PAUSE_MS
                }
    }

    /// Finds out how many samples have gone unread.
    pub(crate) fn balance(&mut self, log: &ShardLog, queue: Standing, now_ms: u64) {
        self.balanced_ms = now_ms;
        let Some(low_water) = queue.low_water.map(|at| log.place_of(at)) else {
            return;
        };
        let (settled, pending) = (queue.books.settled(), queue.books.pending);
        let known = settled + pending + self.shaped + self.missing;
        if self.is_estimated {
            self.opening = self.opening.max(known.saturating_sub(self.appended));
        }
        let whole_segments = left(log.segments().iter(), Position::new(low_water.segment, 0));
        let room = whole_segments.samples + log.unwritten_samples_from(low_water) + pending;
        let mut gone = match queue.is_drained {
            true => self.logged(),
            false => self.logged().saturating_sub(room),
        };
        if low_water >= log.place_of(self.checkpoint.0) {
            gone = gone.max(self.opening + self.checkpoint.1);
            self.checkpoint = (self.counted_until, self.appended);
        }
        let mut unread = gone.saturating_sub(settled + self.shaped + self.missing);
        if self.is_estimated {
            let excess = unread.min(self.opening);
            (self.opening, unread) = (self.opening - excess, unread - excess);
            self.is_estimated = !queue.is_drained;
        }
        match queue.is_shaped {
            true => self.shaped += unread,
            false => self.missing += unread,
        }
        // A cap moves the cursor first, and tells the queue the number of samples afterwards.
        let twice = (settled + self.shaped + self.missing).saturating_sub(self.logged());
        self.missing = self.missing.saturating_sub(twice);
    }

    fn logged(&self) -> u64 {
        self.opening + self.appended
    }

    /// Completes the books of the queue.
    pub(crate) fn books(&self, mut books: Books) -> Books {
        books.filtered += self.shaped;
        books.lost += self.missing;
        books.logged = self.logged();
        if self.is_estimated {
            books.logged = books.logged.max(books.settled() + books.pending);
        }
        books.pending = books.logged.saturating_sub(books.settled());
        books
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_wal::log::LogOptions;

    #[test]
    fn a_wrong_estimate_is_no_loss_but_what_goes_unread_later_is() {
        for estimate in [0, 70, 130] {
            let log = ShardLog::new(LogOptions::default(), 1);
            let mut ledger = Ledger::new(estimate, log.end());
            let mut drain = |appended, acknowledged| {
                let books = Books {
                    acknowledged,
                    ..Books::default()
                };
                let queue = Standing {
                    books,
                    low_water: Some(log.end()),
                    is_drained: true,
                    is_shaped: false,
                };
                ledger.appended += appended;
                ledger.balance(&log, queue, 0);
                let books = ledger.books(books);
                (books.logged, books.pending, books.lost)
            };
            assert_eq!(drain(10, 110), (110, 0, 0));
            assert_eq!(drain(50, 140), (160, 0, 20));
        }
    }
}
