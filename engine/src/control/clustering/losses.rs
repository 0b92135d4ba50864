//! Words a node's losses as the problems that `--check` and the pages show.

use ringscrape_api::cluster::fitness::{Cause, NodeFitness, Problem};
use ringscrape_metrics::ShardFigures;
use ringscrape_metrics::endpoints::books_by_identity;
use ringscrape_remote_write::internal::Books;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::Orphans;
use ringscrape_shard::internal::routing::Figures;
use ringscrape_wal::error::DamageKind;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// How long a loss is a problem. After that it is only a figure, so that no restart is needed.
const RECENT_MS: u64 = 3_600_000;

/// A count, and when it was first seen to have risen to that.
#[derive(Debug, Default)]
struct Rising(u64, Option<u64>);

impl Rising {
    fn is_recent(&mut self, count: u64, now_ms: u64) -> bool {
        if std::mem::replace(&mut self.0, count) < count {
            self.1 = Some(now_ms);
        }
        count > 0 && self.1.is_some_and(|at_ms| now_ms < at_ms + RECENT_MS)
    }
}

#[derive(Debug, Default)]
struct Seen {
    lost: Rising,
    doubtful: Rising,
    damaged: Rising,
    unaccounted: Rising,
    /// The backlogs of nodes that are gone.
    abandoned: Rising,
    /// Those of nodes that may yet return, by their names.
    stranded: Vec<(String, u64)>,
}

/// Remembers when this node last lost something.
#[derive(Debug, Clone, Default)]
pub(in crate::control) struct Losses(Arc<Mutex<Seen>>);

impl Losses {
    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn count_abandoned(&self, samples: u64) {
        let seen = &mut self.seen().abandoned;
        *seen = Rising(seen.0 + samples, Some(clock::monotonic_ms()));
    }

    pub(super) fn set_stranded(&self, backlogs: Vec<(String, u64)>) {
        self.seen().stranded = backlogs;
    }

    pub(super) fn stranded(&self) -> f64 {
        (self.seen().stranded.iter()).fold(0.0, |sum, (_, samples)| sum + *samples as f64)
    }

    pub(super) fn abandoned(&self) -> u64 {
        self.seen().abandoned.0
    }

    /// Adds the backlog, the losses and their problems to `node`. `now_ms` is monotonic.
    pub(super) fn describe(
        &self,
        node: &mut NodeFitness,
        (shards, queues): (&[ShardFigures], &[Vec<Figures>]),
        orphans: &Orphans,
        now_ms: u64,
    ) {
        let mut books = Books::default();
        (books_by_identity(queues).values()).for_each(|(own, _)| books.add(own));
        let (mut deleted, mut damaged) = (orphans.samples_lost(), 0);
        for ShardFigures { log, .. } in shards {
            deleted += log.samples_dropped_bytes + log.samples_dropped_age;
            deleted += log.samples_dropped_not_durable;
            damaged += log.damaged_places - log.damage[DamageKind::TornTail as usize];
        }
        // The books have most of what the log has deleted, but later.
        node.samples_lost = books.lost.max(deleted);
        (node.backlog_samples, node.samples_doubtful) = (books.pending, books.doubtful);
        let mut seen = self.seen();
        if seen.lost.is_recent(books.lost + deleted, now_ms) {
            let samples = node.samples_lost;
            let text = format!("has lost {samples} samples, some within the last hour");
            node.add(Problem::new(Cause::Lost, text));
        }
        if seen.unaccounted.is_recent(books.difference(), now_ms) {
            let samples = books.difference();
            let text = format!("cannot account for {samples} samples of its WAL");
            node.add(Problem::new(Cause::Unaccounted, text));
        }
        let abandoned = seen.abandoned.0;
        node.samples_lost += abandoned;
        if seen.abandoned.is_recent(abandoned, now_ms) {
            let text = format!("has seen other nodes go with {abandoned} unsent samples");
            node.add(Problem::new(Cause::Lost, text));
        }
        for (name, samples) in &seen.stranded {
            let text =
                format!("knows of {samples} samples stranded on {name}, which its disk still has");
            node.add(Problem::new(Cause::NodeDown, text));
        }
        if seen.damaged.is_recent(damaged, now_ms) {
            let text = "has skipped damaged parts of its WAL";
            node.add(Problem::new(Cause::Damage, text));
        }
        if seen.doubtful.is_recent(books.doubtful, now_ms) {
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
        let losses = Losses::default();
        let mut shard = ShardFigures::default();
        let config = "remote_write: [{url: 'http://r/'}]";
        let config = ringscrape_config::Config::parse("/r.yml".as_ref(), config, &|_| None);
        let endpoint = config.unwrap().remote_write.remove(0);
        for (deleted, doubtful, minute, shown) in [
            (0, 0, 0, (0, 0)),
            (0, 5, 1, (0, 1)),
            (1, 5, 30, (1, 1)),
            (1, 5, 89, (1, 0)),
            (1, 5, 90, (0, 0)),
            (2, 5, 91, (1, 0)),
        ] {
            shard.log.samples_dropped_age = deleted;
            let books = Books {
                doubtful,
                ..Books::default()
            };
            let queues = [vec![Figures::of_books(endpoint.clone(), books)]];
            let (mut node, own) = (NodeFitness::default(), [shard.clone()]);
            losses.describe(
                &mut node,
                (&own, &queues),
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
