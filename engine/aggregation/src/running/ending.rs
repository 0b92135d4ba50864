//! Produces the final results of a rule that is removed, or whose process stops.

use super::RunningRule;
use crate::cell::OutputKind;
use crate::checkpoint::Checkpoints;
use crate::intake::HANDOVER_TIMEOUT_MS;
use crate::results::Results;
use crate::rules::FinalAction;
use crate::{LOOKBACK_MS, round_up};
use ringscrape_wal::scrape::Scrape;

/// An interval that ends within this time after a stop is closed early, so that the final results
/// have free timestamps after it.
pub(super) const CLOSE_AHEAD_MS: i64 = 10;
/// Prometheus and Mimir accept samples up to ten minutes ahead.
const FUTURE_MS_MAX: i64 = 9 * 60_000;

impl RunningRule {
    /// If this new rule replaces `old`, makes its results later than those of `old`, which
    /// `flush_on_shutdown` may have dated in the future.
    pub(crate) fn order_after(&mut self, old: &Self) {
        if old.removed.is_some() && old.rule.naming.stripe_seed == self.rule.naming.stripe_seed {
            let last_ms = &mut self.results.last_ms.1;
            *last_ms = (*last_ms).max(old.results.last_ms.1 + 2);
        }
    }

    /// Returns the final results of a removed rule, once the rule has read all its records.
    pub(crate) fn end_if_removed(
        &mut self,
        checkpoints: &mut dyn Checkpoints,
    ) -> Option<Vec<Scrape>> {
        let (generation, at_ms) = self.removed?;
        if self
            .shards
            .iter()
            .any(|reading| reading.generation < generation)
        {
            return None;
        }
        Some(match self.rule.final_action {
            Some(FinalAction::End) if self.awaits_owners() => return None,
            None | Some(FinalAction::End) => self.final_results(at_ms),
            Some(fate) => self.catch_up(fate, checkpoints),
        })
    }

    /// Returns the results up to the rule's removal at `at_ms`, followed by staleness markers. A
    /// rule that replaces this one writes no result until 2 ms later.
    fn final_results(&mut self, at_ms: i64) -> Vec<Scrape> {
        self.stop_waiting();
        let mut records = self.close_until(at_ms - 1);
        let mut markers_ms = at_ms + 1;
        let stopped_ms = self.results.stopped_ms;
        if stopped_ms > markers_ms {
            // When it stopped, the previous run wrote results dated up to the end of this interval,
            // except for the running totals.
            records.extend(self.flush_open_interval(at_ms - 1));
            let naming = &self.rule.naming;
            let totals_ms = self.results.next_timestamp_ms(markers_ms);
            records.extend(
                self.results
                    .update(naming, [], &[OutputKind::Total], totals_ms),
            );
            markers_ms = (stopped_ms - 1).min(at_ms + LOOKBACK_MS);
        } else {
            records.extend(self.close_early(at_ms));
        }
        let at_ms = self.results.next_timestamp_ms(markers_ms);
        records.extend(
            self.results
                .update(&self.rule.naming, [], OutputKind::ALL, at_ms),
        );
        records
    }

    /// Saves the rule as the previous run would have when it ended. No result is dated after that
    /// end, because another process may have been writing the same series since.
    fn catch_up(&mut self, fate: FinalAction, checkpoints: &mut dyn Checkpoints) -> Vec<Scrape> {
        let Some(jobs_hash) = self.restored.as_ref().map(|progress| progress.jobs_hash) else {
            return Vec::new();
        };
        let ended_ms = self.collector.process.previous_run_ms;
        let mut records = self.unwritten_results();
        self.collector.process.now_ms = ended_ms;
        if fate == FinalAction::FlushAndSave {
            records.extend(self.close_until(ended_ms));
            if self.collector.closed_ms() < ended_ms {
                records.extend(self.close_early(ended_ms));
            }
        }
        self.removed = None;
        self.save(!records.is_empty(), jobs_hash, checkpoints);
        records
    }

    /// Closes the open interval, with results no later than `latest_ms`.
    fn close_early(&mut self, latest_ms: i64) -> Vec<Scrape> {
        let now_ms = self.collector.process.now_ms;
        let interval_ms = self.collector.interval_ms();
        let end_ms = round_up(now_ms.max(self.collector.closed_ms() + 1), interval_ms);
        self.collector.skip_to(end_ms, end_ms - 1);
        self.close(end_ms, end_ms.min(latest_ms))
    }

    /// Saves the rule after the last scrapes of the process, and returns the results that are due.
    pub(crate) fn stop(
        &mut self,
        jobs_hash: u64,
        checkpoints: &mut dyn Checkpoints,
    ) -> Vec<Scrape> {
        if self.rule.final_action.is_some()
            || self
                .shards
                .iter()
                .any(|reading| reading.start_positions.is_none())
        {
            return Vec::new();
        }
        self.stop_waiting();
        let now_ms = self.collector.process.now_ms;
        let mut records = self.unwritten_results();
        if self.collector.process.takeovers.is_some() {
            let left_ms = self
                .collector
                .left_ms()
                .unwrap_or(0)
                .min(now_ms + HANDOVER_TIMEOUT_MS);
            let until_ms = left_ms.max(now_ms + CLOSE_AHEAD_MS);
            let interval_ms = self.collector.interval_ms();
            // If a target is disputed in an interval, leave that interval open. Only the next run
            // can learn whether the target counted on this node.
            let disputed_ms = self
                .collector
                .disputed_since_ms()
                .map(|at_ms| round_up(at_ms, interval_ms));
            let (until_ms, at_ms) = match disputed_ms.filter(|end_ms| *end_ms <= until_ms) {
                Some(end_ms) => (end_ms - 1, now_ms.min(end_ms - CLOSE_AHEAD_MS)),
                None => (until_ms, now_ms),
            };
            records.extend(self.close_until(until_ms));
            records.extend(
                self.absent_results
                    .take_all(&self.rule.naming, &self.collector),
            );
            records.extend(self.flush_open_interval(at_ms));
        } else {
            records.extend(self.close_until(now_ms));
            if self.rule.naming.rule.flush_on_shutdown && self.collector.closed_ms() < now_ms {
                records.extend(self.close_early(now_ms + LOOKBACK_MS));
            }
        }
        if self.is_replayed() {
            self.collector.give_up_targets_of_crashed_run();
        }
        self.save(false, jobs_hash, checkpoints);
        if self.checkpoint_file.is_none() && self.results.stopped_ms > now_ms {
            // Without a checkpoint, the next run would not know of the `sum` results that are still
            // live, so mark them stale now.
            let at_ms = (self.results.stopped_ms - 1).min(now_ms + LOOKBACK_MS + 1);
            records.extend(self.results.update(
                &self.rule.naming,
                [],
                &[OutputKind::Latest],
                at_ms,
            ));
        }
        self.publish_stats(&records);
        records
    }

    /// Returns the results of the open interval when a cluster node stops. The node may or may not
    /// be back by the interval's end, with or without its disk. So nothing is written with that
    /// timestamp under the node's own name.
    fn flush_open_interval(&mut self, now_ms: i64) -> Vec<Scrape> {
        let naming = &self.rule.naming;
        let results = &mut self.results;
        let interval_ms = self.collector.interval_ms();
        let (end_ms, cells) = self.collector.drain_open_interval(now_ms);
        let staying = || {
            cells
                .iter()
                .map(|(key, cell)| (key.clone(), cell.only_latest()))
        };

        let mut records = results.update(
            naming,
            cells.clone(),
            &[OutputKind::Total],
            results.next_timestamp_ms(now_ms),
        );
        records.extend(results.update(
            naming,
            staying(),
            &[OutputKind::Total],
            results.next_timestamp_ms(now_ms),
        ));

        // Date these results 2 ms before the interval's end. The last millisecond is reserved for
        // the staleness markers of the nodes that take over.
        if std::mem::replace(&mut results.stopped_ms, end_ms) != end_ms {
            let last_ms = results.last_ms;
            let at_ms = (end_ms - 2).min(now_ms + LOOKBACK_MS);
            records.extend(results.update(
                naming,
                staying(),
                &[OutputKind::Latest, OutputKind::Interval],
                at_ms,
            ));
            results.last_ms = last_ms;
        }

        let mut naming = naming.clone();
        naming
            .node
            .iter_mut()
            .for_each(|(_, node)| *node = format!("{node}@{}", now_ms / 1_000));
        let mut rest = Results {
            intervals: results.intervals + 1,
            ..Results::default()
        };
        let sampled = cells.into_iter().filter(|(_, cell)| cell.has_samples());
        records.extend(rest.update(
            &naming,
            sampled,
            &[OutputKind::Interval],
            end_ms.min(now_ms + LOOKBACK_MS),
        ));
        let at_ms = (end_ms + interval_ms - 1).min(now_ms + FUTURE_MS_MAX);
        records.extend(rest.update(&naming, [], OutputKind::ALL, at_ms));
        records
    }
}
