//! Lists the causes for which a queue drops samples, and counts them.

use super::stats::{DropCause, QueueStats};
use std::ops::{Deref, DerefMut};

/// Each row has a cause, the value of the metric label `cause`, and the closest `DropCause` of the
/// public API. The `DropCause` decides whether the drop is a failure, and is used in `QueueStats`,
/// in notices and in the metrics of adopted WALs.
macro_rules! causes {
    ($($cause:ident, $name:literal, $group:ident;)*) => {
        /// Why samples were dropped. `engine/docs/remote-write.md` explains the causes.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Cause {
            $(#[doc = $name] $cause,)*
        }
        const TABLE: &[(Cause, &str, DropCause)] =
            &[$((Cause::$cause, $name, DropCause::$group),)*];
    };
}

// New rows go at the end.
causes! {
    Refused, "refused", Refused;
    BudgetSpent, "refused_undivided", BudgetSpent;
    RateLimited, "rate_limited", RateLimited;
    TooLarge, "too_large", TooLarge;
    TooOld, "too_old", TooOld;
    Relabelled, "write_relabelled", Relabelled;
    Malformed, "malformed", Malformed;
    NotWritten, "not_written", NotWritten;
    DiskUsage, "max_disk_usage", DiskUsage;
    OutOfOrder, "out_of_order", OutOfOrder;
    SeriesLimit, "series_limit", SeriesLimit;
    CustomBuckets, "nhcb_in_rw1_not_supported", CustomBuckets;
    NotInOtlp, "not_in_otlp", Malformed;
}

impl Cause {
    /// The value of a metric's `cause` label.
    pub fn name(self) -> &'static str {
        TABLE[self as usize].1
    }

    /// The coarser cause of the public API that includes this one.
    pub fn group(self) -> DropCause {
        TABLE[self as usize].2
    }

    pub(crate) fn of(group: DropCause) -> Self {
        TABLE[group as usize].0
    }
}

/// The number of dropped samples for each cause.
#[derive(Debug, Clone, Copy, Default)]
pub struct Dropped([u64; TABLE.len()]);

impl Dropped {
    /// Adds the numbers of another queue.
    pub fn add(&mut self, other: &Self) {
        self.0
            .iter_mut()
            .zip(other.0)
            .for_each(|(count, other)| *count += other);
    }

    /// The counts of a queue for which only the coarser `DropCause`s are known.
    pub fn of_groups(stats: &QueueStats) -> Self {
        Self(std::array::from_fn(|at| {
            stats.samples_dropped.get(at).copied().unwrap_or(0)
        }))
    }

    /// Each cause with its number.
    pub fn each(&self) -> impl Iterator<Item = (Cause, u64)> {
        TABLE.iter().map(|row| row.0).zip(self.0)
    }
}

/// All counters of a queue.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    public_stats: QueueStats,
    pub(crate) dropped: Dropped,
    pub(crate) accounting: AccountCounters,
    /// The samples that an HA tracker has acknowledged and discarded.
    pub(crate) deduplicated: u64,
    /// The samples that could not be combined with the rest of their family into one OTLP point.
    pub(crate) sent_as_plain: u64,
    /// Whether the receiver has refused a sample as out of order or too old.
    pub(crate) has_late_refusal: bool,
}

impl Counters {
    pub(crate) fn drop_samples(&mut self, cause: Cause, samples: u64) {
        self.dropped.0[cause as usize] += samples;
        self.public_stats.drop_samples(cause.group(), samples);
    }
}

impl Deref for Counters {
    type Target = QueueStats;

    fn deref(&self) -> &QueueStats {
        &self.public_stats
    }
}

impl DerefMut for Counters {
    fn deref_mut(&mut self) -> &mut QueueStats {
        &mut self.public_stats
    }
}

impl DropCause {
    /// The value of a metric's `cause` label.
    pub fn name(self) -> &'static str {
        Cause::of(self).name()
    }
}

/// The counters that only `SampleAccounts` needs.
#[derive(Debug, Clone, Copy, Default)]
pub struct AccountCounters {
    /// How many of `QueueStats::samples_resent` the receiver has confirmed as duplicates.
    pub confirmed_duplicates: u64,
    /// Values that are not for this endpoint: series of its other URLs, disabled native histograms,
    /// and values that the scrape or downsampling has marked as not to be sent.
    pub skipped: u64,
    /// Filtered values of batches that were discarded when a backlog limit deleted their records.
    /// They are counted a second time, either as lost or when they are read again.
    pub filtered_then_discarded: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_begins_with_the_released_causes() {
        assert_eq!(
            DropCause::ALL.map(|group| Cause::of(group).group()),
            DropCause::ALL
        );
    }
}
