//! Counts the samples that are appended to the WAL for one endpoint, and reconciles that total with
//! the queue's counts of what became of them (its *books*).
//!
//! If the queue has read the whole WAL, it knows how many samples are pending. Otherwise the
//! samples after its cursor are an upper bound. Samples that are neither finished nor pending count
//! as lost if the WAL has had records deleted or damaged. Otherwise they are reported as an
//! unexplained difference.
//!
//! Of a backlog from before a start, only what was written under the endpoint's present name is
//! accounted for, from the position of its fastest tenant or series on.

use ringscrape_model::routing::Spread;
use ringscrape_remote_write::encode::positions;
use ringscrape_remote_write::internal::{SampleAccounts, left};
use ringscrape_wal::definition::Route;
use ringscrape_wal::error::DamageKind;
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Position;

/// How often the counts are reconciled if the queue has read the whole WAL, and how often if it has
/// not.
const CAUGHT_UP_INTERVAL_MS: u64 = 1_000;
const LAGGING_INTERVAL_MS: u64 = 3_000;

/// The state of an endpoint's queue, which the ledger is reconciled with.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueProgress {
    /// What has become of the samples that the queue has read.
    pub(crate) books: SampleAccounts,
    /// The queue's cursor in the live WAL, or `None` while it is sending an older WAL.
    pub(crate) low_water: Option<Position>,
    pub(crate) has_read_all: bool,
    /// The number of segment files that the queue's readers have not found.
    pub(crate) segments_missing: u64,
}

/// Counts one endpoint's samples at the WAL, independently of its queue.
#[derive(Debug, Clone, Default)]
pub(crate) struct SampleLedger {
    /// The number of samples that were unsent when the queue started.
    initial_backlog: u64,
    /// The part of `initial_backlog` that recovery has counted exactly. The rest is estimated from
    /// the size of the WALs.
    initial_backlog_min: u64,
    /// The position at which the initial backlog ends; `None` once it is sent.
    estimated_until: Option<Position>,
    appended: u64,
    counted_until: Position,
    /// A past end of the WAL, and the value of `appended` at that time. Once the cursor has passed
    /// it, only the samples appended since can be pending.
    checkpoint: (Position, u64),
    /// The samples that aggregation or downsampling has filtered out before the queue read them.
    pub(crate) filtered: u64,
    /// A counter that rises whenever unsent records are deleted or damaged.
    loss_events: u64,
    /// The end of the WAL when records were last deleted or damaged; `None` once the cursor has
    /// reached it.
    loss_until: Option<Position>,
    lost: u64,
    unexplained: u64,
    reconciled_ms: u64,
}

impl SampleLedger {
    /// Begins at the WAL's `end`, before which about `backlog` samples are unsent.
    pub(crate) fn new(backlog: u64, end: Position) -> Self {
        Self {
            initial_backlog: backlog,
            estimated_until: Some(end),
            counted_until: end,
            checkpoint: (end, 0),
            ..Self::default()
        }
    }

    /// Notes that one of the WALs had at least this backlog when it was opened.
    pub(crate) fn add_recovered(&mut self, samples: u64) {
        self.initial_backlog_min += samples;
        self.initial_backlog = self.initial_backlog.max(self.initial_backlog_min);
    }

    /// Records that some of the records appended so far were deleted or damaged, for a cause that
    /// has its own counter.
    pub(crate) fn record_loss_event(&mut self) {
        self.loss_until = Some(self.counted_until);
    }

    /// Records that the queue now counts these deleted samples as lost. It skipped them before
    /// their number was known, so `reconcile` may have counted them here in the meantime.
    pub(crate) fn record_counted_by_queue(&mut self, samples: u64) {
        self.lost = self.lost.saturating_sub(samples);
    }

    /// Counts the new records whose route `is_own` accepts. They must still be in memory.
    pub(crate) fn count_appended(&mut self, wal: &ShardLog, is_own: impl Fn(&Route) -> bool) {
        if self.counted_until != wal.end() {
            let new = wal.tail_from(self.counted_until);
            let own = new.filter(|entry| is_own(&entry.scrape.route));
            self.appended += own
                .map(|entry| u64::from(positions(&entry.scrape)))
                .sum::<u64>();
            self.counted_until = wal.end();
        }
    }

    pub(crate) fn is_due(&self, has_read_all: bool, now_ms: u64) -> bool {
        match has_read_all {
            true => now_ms >= self.reconciled_ms + CAUGHT_UP_INTERVAL_MS,
            false => now_ms >= self.reconciled_ms + LAGGING_INTERVAL_MS,
        }
    }

    /// Works out how many samples are pending, and counts those that vanished before the queue read
    /// them.
    pub(crate) fn reconcile(&mut self, wal: &ShardLog, queue: QueueProgress, now_ms: u64) {
        self.reconciled_ms = now_ms;
        let Some(low_water) = queue.low_water.map(|at| wal.place_of(at)) else {
            return;
        };
        let harms = loss_events(wal) + queue.segments_missing;
        if std::mem::replace(&mut self.loss_events, harms) != harms {
            self.record_loss_event();
        }
        let settled = queue.books.settled();
        let pending = queue.books.pending;
        let pending_max = match queue.has_read_all {
            true => pending,
            false => self.samples_from(wal, low_water) + pending,
        };
        if self.estimated_until.is_some() {
            // Records that were counted as lost may still be sent from memory. That must not raise
            // the estimate of the initial backlog.
            let [least, most] = [pending, pending_max + self.lost]
                .map(|rest| (settled + self.filtered + rest).saturating_sub(self.appended));
            self.initial_backlog = self
                .initial_backlog
                .clamp(least, most)
                .max(self.initial_backlog_min);
        }
        // A size or age limit counts whole records as lost, including samples that were already
        // counted as filtered out.
        let unsettled = self.total_samples().saturating_sub(settled);
        self.filtered = self.filtered.min(unsettled);
        let unsettled = unsettled - self.filtered;
        let mut gone = unsettled.saturating_sub(pending_max);
        if !queue.has_read_all {
            gone = (self.lost + self.unexplained).clamp(gone, unsettled);
        }
        self.lost = match self.loss_until {
            Some(_) => gone.saturating_sub(self.unexplained),
            None => self.lost.min(unsettled),
        };
        self.unexplained = gone.saturating_sub(self.lost);
        let is_sent = |end: &mut Position| queue.has_read_all && low_water >= wal.place_of(*end);
        self.estimated_until.take_if(is_sent);
        self.loss_until.take_if(is_sent);
    }

    /// The most samples that the WAL can have for the endpoint from `low_water` on.
    fn samples_from(&mut self, wal: &ShardLog, low_water: Position) -> u64 {
        let whole_segments = left(wal.segments().iter(), Position::new(low_water.segment, 0));
        let samples = whole_segments.samples + wal.unwritten_samples_from(low_water);
        let (position, appended) = self.checkpoint;
        if low_water < wal.place_of(position) {
            return samples;
        }
        self.checkpoint = (self.counted_until, self.appended);
        samples.min(self.appended - appended)
    }

    fn total_samples(&self) -> u64 {
        self.initial_backlog + self.appended
    }

    /// Completes the queue's counts with the ledger's. `pending` becomes the total, minus the
    /// samples that are finished or unexplained.
    pub(crate) fn books(
        &self,
        mut books: SampleAccounts,
        spread: Option<&Spread>,
    ) -> SampleAccounts {
        let gone = self.lost.min(
            self.total_samples()
                .saturating_sub(books.settled() + self.filtered),
        );
        // With several `urls`, only reading a record shows which URL its series belong to, so each
        // URL counts an equal share as lost.
        let share = |spread: &Spread| {
            (gone * u64::from(spread.copies)).div_ceil(spread.members.len().max(1) as u64)
        };
        let lost = spread.map_or(gone, share).min(gone);
        books.filtered += self.filtered + gone - lost;
        books.lost += lost;
        books.logged = self.total_samples();
        if self.estimated_until.is_some() {
            books.logged = books.logged.max(books.settled() + books.pending);
        }
        books.pending = books
            .logged
            .saturating_sub(books.settled() + self.unexplained);
        books
    }
}

fn loss_events(wal: &ShardLog) -> u64 {
    let stats = wal.stats();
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
    fn balance(
        ledger: &mut SampleLedger,
        appended: u64,
        acknowledged: u64,
        pending: u64,
    ) -> [u64; 4] {
        let books = SampleAccounts {
            acknowledged,
            pending,
            ..SampleAccounts::default()
        };
        let queue = QueueProgress {
            books,
            low_water: Some(log().end()),
            has_read_all: true,
            segments_missing: 0,
        };
        ledger.appended += appended;
        ledger.reconcile(&log(), queue, 0);
        let books = ledger.books(books, None);
        [books.logged, books.pending, books.lost, books.unaccounted()]
    }

    #[test]
    fn a_wrong_estimate_is_no_loss_but_one_sample_that_vanishes_later_shows() {
        for estimate in [0, 70, 130] {
            let ledger = &mut SampleLedger::new(estimate, log().end());
            assert_eq!(balance(ledger, 10, 105, 5), [110, 5, 0, 0]);
            assert_eq!(balance(ledger, 50, 140, 19), [160, 19, 0, 1]);
        }
    }

    #[test]
    fn neither_a_restart_nor_shaping_hides_a_sample_that_vanishes() {
        let ledger = &mut SampleLedger::new(130, log().end());
        ledger.add_recovered(100);
        ledger.filtered += 30;
        assert_eq!(balance(ledger, 0, 69, 0), [100, 0, 0, 1]);
    }

    #[test]
    fn a_url_loses_only_its_share_of_what_is_deleted() {
        let ledger = &mut SampleLedger::new(0, log().end());
        ledger.record_loss_event();
        balance(ledger, 90, 0, 0);
        let spread = Spread {
            members: vec![String::new(); 3],
            labels: Vec::new(),
            is_without: false,
            copies: 2,
        };
        let books = ledger.books(SampleAccounts::default(), Some(&spread));
        assert_eq!([books.lost, books.filtered, books.pending], [60, 30, 0]);
    }

    #[test]
    fn what_a_cap_counts_after_a_balance_is_lost_only_once() {
        let ledger = &mut SampleLedger::new(0, log().end());
        ledger.appended = 100;
        ledger.estimated_until = None;
        ledger.record_loss_event();
        for lost in [0, 30] {
            let books = SampleAccounts {
                lost,
                pending: 70,
                ..SampleAccounts::default()
            };
            let queue = QueueProgress {
                books,
                low_water: Some(log().end()),
                has_read_all: false,
                segments_missing: 0,
            };
            ledger.record_counted_by_queue(lost);
            ledger.reconcile(&log(), queue, 0);
            let books = ledger.books(books, None);
            assert_eq!([books.lost, books.pending], [30, 70]);
        }
    }

    #[test]
    fn harm_explains_only_what_has_gone_with_it() {
        let ledger = &mut SampleLedger::new(0, log().end());
        assert_eq!(balance(ledger, 10, 9, 0), [10, 0, 0, 1]);
        ledger.record_loss_event();
        assert_eq!(balance(ledger, 10, 12, 0), [20, 0, 7, 1]);
        assert_eq!(balance(ledger, 10, 20, 0), [30, 0, 7, 3]);
    }
}
