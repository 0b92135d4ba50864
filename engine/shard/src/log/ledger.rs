//! Counts the samples that are logged for one endpoint, and balances its queue's books with that.
//!
//! The pending samples are counted by the queue if it has read everything. Otherwise they are at
//! most those that the log has after the cursor. What is then in no account is lost if the log has
//! suffered harm, and otherwise stays as the books' difference.

use ringscrape_model::routing::Spread;
use ringscrape_remote_write::encode::positions;
use ringscrape_remote_write::internal::{Books, left};
use ringscrape_wal::definition::Route;
use ringscrape_wal::error::DamageKind;
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Position;

/// How often the books are balanced if the queue has read everything, and how often if not.
const READ_PAUSE_MS: u64 = 1_000;
const BEHIND_PAUSE_MS: u64 = 3_000;

/// Where a queue stands.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Standing {
    /// The accounts of what it has read.
    pub(crate) books: Books,
    /// Its cursor, unless it is sending an older log.
    pub(crate) low_water: Option<Position>,
    pub(crate) has_read_all: bool,
    /// The files that its readers have not found.
    pub(crate) segments_missing: u64,
}

/// The log's side of one queue's books.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ledger {
    /// The backlog that the queue began with.
    opening: u64,
    /// The part of it that recovery has counted. The rest is estimated from the size of the logs.
    opening_min: u64,
    /// Where that backlog ends, until it is sent.
    estimated_until: Option<Position>,
    appended: u64,
    counted_until: Position,
    /// A position that the cursor is to pass, and `appended` there.
    checkpoint: (Position, u64),
    /// The samples that aggregation or downsampling has kept from the queue.
    pub(crate) shaped: u64,
    /// A number that rises whenever unsent records are deleted or damaged.
    harms: u64,
    /// Where the log ended at the latest harm, until the cursor is there.
    harmed_until: Option<Position>,
    lost: u64,
    difference: u64,
    balanced_ms: u64,
}

impl Ledger {
    /// Begins at the log's `end`, before which about `backlog` samples are unsent.
    pub(crate) fn new(backlog: u64, end: Position) -> Self {
        Self {
            opening: backlog,
            estimated_until: Some(end),
            counted_until: end,
            checkpoint: (end, 0),
            ..Self::default()
        }
    }

    /// Notes that one of the logs had at least this backlog when it was opened.
    pub(crate) fn add_recovered(&mut self, samples: u64) {
        self.opening_min += samples;
        self.opening = self.opening.max(self.opening_min);
    }

    /// Notes that some of the records so far are gone, for a cause that has its own counter.
    pub(crate) fn note_harm(&mut self) {
        self.harmed_until = Some(self.counted_until);
    }

    /// Notes that the queue books these deleted samples. It skips them before they are counted, so
    /// a balance in between has booked them here.
    pub(crate) fn note_booked(&mut self, samples: u64) {
        self.lost = self.lost.saturating_sub(samples);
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

    pub(crate) fn is_due(&self, has_read_all: bool, now_ms: u64) -> bool {
        match has_read_all {
            true => now_ms >= self.balanced_ms + READ_PAUSE_MS,
            false => now_ms >= self.balanced_ms + BEHIND_PAUSE_MS,
        }
    }

    /// Counts the pending samples, and books those that have gone unread.
    pub(crate) fn balance(&mut self, log: &ShardLog, queue: Standing, now_ms: u64) {
        self.balanced_ms = now_ms;
        let Some(low_water) = queue.low_water.map(|at| log.place_of(at)) else {
            return;
        };
        let harms = harms(log) + queue.segments_missing;
        if std::mem::replace(&mut self.harms, harms) != harms {
            self.note_harm();
        }
        let (settled, pending) = (queue.books.settled(), queue.books.pending);
        let pending_max = match queue.has_read_all {
            true => pending,
            false => self.samples_from(log, low_water) + pending,
        };
        if self.estimated_until.is_some() {
            // Records that seemed lost may still be sent from memory. That is no larger backlog.
            let [least, most] = [pending, pending_max + self.lost]
                .map(|rest| (settled + self.shaped + rest).saturating_sub(self.appended));
            self.opening = self.opening.clamp(least, most).max(self.opening_min);
        }
        // A cap counts whole records as lost, also what shaping has taken from them before.
        let unsettled = self.logged().saturating_sub(settled);
        self.shaped = self.shaped.min(unsettled);
        let unsettled = unsettled - self.shaped;
        let mut gone = unsettled.saturating_sub(pending_max);
        if !queue.has_read_all {
            gone = (self.lost + self.difference).clamp(gone, unsettled);
        }
        self.lost = match self.harmed_until {
            Some(_) => gone.saturating_sub(self.difference),
            None => self.lost.min(unsettled),
        };
        self.difference = gone.saturating_sub(self.lost);
        let is_sent = |end: &mut Position| queue.has_read_all && low_water >= log.place_of(*end);
        self.estimated_until.take_if(is_sent);
        self.harmed_until.take_if(is_sent);
    }

    /// The most samples that the log can have for the endpoint from `low_water` on.
    fn samples_from(&mut self, log: &ShardLog, low_water: Position) -> u64 {
        let whole_segments = left(log.segments().iter(), Position::new(low_water.segment, 0));
        let samples = whole_segments.samples + log.unwritten_samples_from(low_water);
        let (position, appended) = self.checkpoint;
        if low_water < log.place_of(position) {
            return samples;
        }
        self.checkpoint = (self.counted_until, self.appended);
        samples.min(self.appended - appended)
    }

    fn logged(&self) -> u64 {
        self.opening + self.appended
    }

    /// Completes the books of the queue. `pending` is the latest count, plus what has been logged
    /// since, less what has been settled.
    pub(crate) fn books(&self, mut books: Books, spread: Option<&Spread>) -> Books {
        let gone = (self.lost).min(self.logged().saturating_sub(books.settled() + self.shaped));
        // Only reading tells whose series a record has, so each URL books an even share.
        let share =
            |it: &Spread| (gone * u64::from(it.copies)).div_ceil(it.members.len().max(1) as u64);
        let lost = spread.map_or(gone, share).min(gone);
        books.filtered += self.shaped + gone - lost;
        books.lost += lost;
        books.logged = self.logged();
        if self.estimated_until.is_some() {
            books.logged = books.logged.max(books.settled() + books.pending);
        }
        books.pending = (books.logged).saturating_sub(books.settled() + self.difference);
        books
    }
}

fn harms(log: &ShardLog) -> u64 {
    let stats = log.stats();
    let segments = stats.segments_dropped_bytes + stats.segments_dropped_age;
    let samples = stats.samples_dropped_bytes + stats.samples_dropped_age;
    let damaged = stats.damaged_places - stats.damage[DamageKind::TornTail as usize];
    segments + samples + damaged + stats.segments_missing + stats.samples_dropped_not_durable
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_wal::log::LogOptions;

    fn log() -> ShardLog {
        ShardLog::new(LogOptions::default(), 1)
    }

    /// Returns `logged`, `pending`, `lost` and the difference, once a queue has read everything.
    fn balance(ledger: &mut Ledger, appended: u64, acknowledged: u64, pending: u64) -> [u64; 4] {
        let books = Books {
            acknowledged,
            pending,
            ..Books::default()
        };
        let queue = Standing {
            books,
            low_water: Some(log().end()),
            has_read_all: true,
            segments_missing: 0,
        };
        ledger.appended += appended;
        ledger.balance(&log(), queue, 0);
        let books = ledger.books(books, None);
        [books.logged, books.pending, books.lost, books.difference()]
    }

    #[test]
    fn a_wrong_estimate_is_no_loss_but_one_sample_that_vanishes_later_shows() {
        for estimate in [0, 70, 130] {
            let ledger = &mut Ledger::new(estimate, log().end());
            assert_eq!(balance(ledger, 10, 105, 5), [110, 5, 0, 0]);
            assert_eq!(balance(ledger, 50, 140, 19), [160, 19, 0, 1]);
        }
    }

    #[test]
    fn neither_a_restart_nor_shaping_hides_a_sample_that_vanishes() {
        let ledger = &mut Ledger::new(130, log().end());
        ledger.add_recovered(100);
        ledger.shaped += 30;
        assert_eq!(balance(ledger, 0, 69, 0), [100, 0, 0, 1]);
    }

    #[test]
    fn a_url_loses_only_its_share_of_what_is_deleted() {
        let ledger = &mut Ledger::new(0, log().end());
        ledger.note_harm();
        balance(ledger, 90, 0, 0);
        let spread = Spread {
            members: vec![String::new(); 3],
            labels: Vec::new(),
            is_without: false,
            copies: 2,
        };
        let books = ledger.books(Books::default(), Some(&spread));
        assert_eq!([books.lost, books.filtered, books.pending], [60, 30, 0]);
    }

    #[test]
    fn what_a_cap_counts_after_a_balance_is_lost_only_once() {
        let ledger = &mut Ledger::new(0, log().end());
        (ledger.appended, ledger.estimated_until) = (100, None);
        ledger.note_harm();
        for lost in [0, 30] {
            let books = Books {
                lost,
                pending: 70,
                ..Books::default()
            };
            let queue = Standing {
                books,
                low_water: Some(log().end()),
                has_read_all: false,
                segments_missing: 0,
            };
            ledger.note_booked(lost);
            ledger.balance(&log(), queue, 0);
            let books = ledger.books(books, None);
            assert_eq!([books.lost, books.pending], [30, 70]);
        }
    }

    #[test]
    fn harm_explains_only_what_has_gone_with_it() {
        let ledger = &mut Ledger::new(0, log().end());
        assert_eq!(balance(ledger, 10, 9, 0), [10, 0, 0, 1]);
        ledger.note_harm();
        assert_eq!(balance(ledger, 10, 12, 0), [20, 0, 7, 1]);
        assert_eq!(balance(ledger, 10, 20, 0), [30, 0, 7, 3]);
    }
}
