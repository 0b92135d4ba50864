//! Turns a node's loss counters into the problems that `--check` and the pages show.

use ringscrape_api::cluster::fitness::{Cause, NodeFitness, Problem};
use ringscrape_metrics::ShardStats;
use ringscrape_metrics::endpoints::books_by_identity;
use ringscrape_remote_write::internal::SampleAccounts;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::Orphans;
use ringscrape_shard::internal::routing::RoutedQueueStats;
use ringscrape_wal::error::DamageKind;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// How long a loss is reported as a problem. After that it only appears in the stats, so that the
/// problem clears without a restart.
const RECENT_LOSS_MS: u64 = 3_600_000;

/// A counter's value, and the monotonic time at which its last increase was noticed.
#[derive(Debug, Default)]
struct TimedCounter(u64, Option<u64>);

impl TimedCounter {
    fn has_risen_recently(&mut self, count: u64, now_ms: u64) -> bool {
        if std::mem::replace(&mut self.0, count) < count {
            self.1 = Some(now_ms);
        }
        count > 0 && self.1.is_some_and(|at_ms| now_ms < at_ms + RECENT_LOSS_MS)
    }
}

#[derive(Debug, Default)]
struct LossCounters {
    lost: TimedCounter,
    /// Samples that the receiver refused as out of order, but may have accepted in an earlier
    /// attempt.
    doubtful: TimedCounter,
    damaged: TimedCounter,
    unaccounted: TimedCounter,
    /// The unsent samples of nodes that are gone for good.
    abandoned: TimedCounter,
    /// The name and the number of unsent samples of each node that is down but may return.
    stranded: Vec<(String, u64)>,
}

/// Remembers when this node last lost something.
#[derive(Debug, Clone, Default)]
pub(in crate::control) struct LossTracker(Arc<Mutex<LossCounters>>);

impl LossTracker {
    fn counters(&self) -> MutexGuard<'_, LossCounters> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn count_abandoned(&self, samples: u64) {
        let counters = &mut self.counters().abandoned;
        *counters = TimedCounter(counters.0 + samples, Some(clock::monotonic_ms()));
    }

    pub(super) fn set_stranded(&self, backlogs: Vec<(String, u64)>) {
        self.counters().stranded = backlogs;
    }

    pub(super) fn stranded_samples(&self) -> f64 {
        self.counters()
            .stranded
            .iter()
            .fold(0.0, |sum, (_, samples)| sum + *samples as f64)
    }

    pub(super) fn abandoned_samples(&self) -> u64 {
        self.counters().abandoned.0
    }

    /// Adds the backlog, the loss counts and the resulting problems to `node`. `now_ms` is
    /// monotonic.
    pub(super) fn add_to_report(
        &self,
        node: &mut NodeFitness,
        shards: &[ShardStats],
        queues: &[Vec<RoutedQueueStats>],
        orphans: &Orphans,
        now_ms: u64,
    ) {
        let mut books = SampleAccounts::default();
        books_by_identity(queues)
            .values()
            .for_each(|(other_books, _)| books.add(other_books));
        let mut deleted = orphans.samples_lost();
        let mut damaged = 0;
        for ShardStats { wal, .. } in shards {
            deleted += wal.samples_dropped_bytes + wal.samples_dropped_age;
            deleted += wal.samples_dropped_not_durable;
            damaged += wal.damaged_places - wal.damage[DamageKind::TornTail as usize];
        }
        // The endpoints' accounts include most of the samples that the WAL has deleted, but only
        // after a delay. So take the larger count instead of the sum.
        node.samples_lost = books.lost.max(deleted);
        node.backlog_samples = books.pending;
        node.samples_doubtful = books.doubtful;
        let mut counters = self.counters();
        if counters
            .lost
            .has_risen_recently(books.lost + deleted, now_ms)
        {
            let samples = node.samples_lost;
            let text = format!("has lost {samples} samples, some within the last hour");
            node.add(Problem::new(Cause::Lost, text));
        }
        if counters
            .unaccounted
            .has_risen_recently(books.unaccounted(), now_ms)
        {
            let samples = books.unaccounted();
            let text = format!("cannot account for {samples} samples of its WAL");
            node.add(Problem::new(Cause::Unaccounted, text));
        }
        let abandoned = counters.abandoned.0;
        node.samples_lost += abandoned;
        if counters.abandoned.has_risen_recently(abandoned, now_ms) {
            let text = format!("has seen other nodes go with {abandoned} unsent samples");
            node.add(Problem::new(Cause::Lost, text));
        }
        for (name, samples) in &counters.stranded {
            let text =
                format!("knows of {samples} samples stranded on {name}, which its disk still has");
            node.add(Problem::new(Cause::NodeDown, text));
        }
        if counters.damaged.has_risen_recently(damaged, now_ms) {
            let text = "has skipped damaged parts of its WAL";
            node.add(Problem::new(Cause::Damage, text));
        }
        if counters.doubtful.has_risen_recently(books.doubtful, now_ms) {
            let text = format!(
                "cannot tell whether {} samples have arrived: they may have been sent before a \
                 crash or a timeout, and were then refused as out of order",
                books.doubtful
            );
            node.add(Problem::new(Cause::Doubtful, text));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_a_problem_for_an_hour_and_doubt_is_a_warning() {
        let losses = LossTracker::default();
        let mut shard = ShardStats::default();
        let config = "remote_write: [{url: 'http://r/'}]";
        let config = ringscrape_config::Config::parse("/r.yml".as_ref(), config, &|_| None);
        let endpoint = config.unwrap().endpoints().remove(0);
        for (deleted, doubtful, minute, shown) in [
            (0, 0, 0, (0, 0)),
            (0, 5, 1, (0, 1)),
            (1, 5, 30, (1, 1)),
            (1, 5, 89, (1, 0)),
            (1, 5, 90, (0, 0)),
            (2, 5, 91, (1, 0)),
        ] {
            shard.wal.samples_dropped_age = deleted;
            let books = SampleAccounts {
                doubtful,
                ..SampleAccounts::default()
            };
            let queues = [vec![RoutedQueueStats::of_books(endpoint.clone(), books)]];
            let mut node = NodeFitness::default();
            let own = [shard.clone()];
            losses.add_to_report(
                &mut node,
                &own,
                &queues,
                &Orphans::default(),
                minute * 60_000,
            );
            assert_eq!(
                (node.problems.len(), node.warnings.len()),
                shown,
                "{minute}"
            );
            assert_eq!(
                (node.samples_lost, node.samples_doubtful),
                (deleted, doubtful)
            );
        }
    }
}
