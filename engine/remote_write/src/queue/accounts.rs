//! Sorts a queue's counters into accounts that add up to all samples written to the WAL.

use super::causes::Cause;
use super::routing_reports::RoutingStats;
use super::stats::QueueStats;

/// What has become of an endpoint's samples.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SampleAccounts {
    /// Written to the WAL. This is counted independently, and the other accounts should add up to
    /// it.
    pub logged: u64,
    /// Acknowledged by the receiver.
    pub acknowledged: u64,
    /// Still to be sent, or waiting for a response.
    pub pending: u64,
    /// Left out because the configuration says so.
    pub filtered: u64,
    /// Refused, deleted, or without a tenant.
    pub lost: u64,
    /// Refused as out of order after an attempt that may have delivered them.
    pub doubtful: u64,
}

impl SampleAccounts {
    /// The accounts of the samples that a queue has read. `logged` is left at 0.
    pub fn of(stats: &QueueStats, more: &RoutingStats) -> Self {
        let mut books = Self {
            logged: 0,
            acknowledged: stats.samples_sent + more.accounting.confirmed_duplicates,
            pending: stats.samples_pending,
            filtered: more.accounting.skipped,
            lost: more.unroutable.iter().sum(),
            doubtful: stats.samples_resent - more.accounting.confirmed_duplicates,
        };
        for (cause, samples) in more.dropped.each() {
            match cause {
                Cause::Relabelled | Cause::CustomBuckets => books.filtered += samples,
                _ => books.lost += samples,
            }
        }
        books.filtered = books
            .filtered
            .saturating_sub(more.accounting.filtered_then_discarded);
        books
    }

    /// The samples that will not be sent again.
    pub fn settled(&self) -> u64 {
        self.acknowledged + self.filtered + self.lost + self.doubtful
    }

    /// The number of samples in the WAL that no other account explains.
    pub fn unaccounted(&self) -> u64 {
        self.logged.saturating_sub(self.settled() + self.pending)
    }

    /// Adds the accounts of another queue.
    pub fn add(&mut self, other: &Self) {
        self.logged += other.logged;
        self.acknowledged += other.acknowledged;
        self.pending += other.pending;
        self.filtered += other.filtered;
        self.lost += other.lost;
        self.doubtful += other.doubtful;
    }

    /// Each account with its name.
    pub fn each(&self) -> [(&'static str, u64); 6] {
        [
            ("logged", self.logged),
            ("acknowledged", self.acknowledged),
            ("pending", self.pending),
            ("filtered", self.filtered),
            ("lost", self.lost),
            ("doubtful", self.doubtful),
        ]
    }
}
