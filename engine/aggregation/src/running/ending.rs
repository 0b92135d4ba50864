//! Gives the results of a rule that is removed, or whose process stops.

use super::Running;
use crate::cell::Kind;
use crate::checkpoint::Checkpoints;
use crate::intake::HANDOVER_MS;
use crate::results::Results;
use crate::rules::Fate;
use crate::{LOOKBACK_MS, round_up};
use ringscrape_wal::scrape::Scrape;

/// An interval that ends this soon after a stop is closed, to leave room for the last results.
pub(super) const AHEAD_MS: i64 = 10;
/// Prometheus and Mimir accept samples up to ten minutes ahead.
const FUTURE_MS_MAX: i64 = 9 * 60_000;

impl Running {
    /// Keeps a new rule's results behind those of `old`, if it replaces that. `flush_on_shutdown`
    /// may have given them a time that is still to come.
    pub(crate) fn follow(&mut self, old: &Self) {
        if old.removed.is_some() && old.rule.naming.stripes == self.rule.naming.stripes {
            let last_ms = &mut self.results.last_ms.1;
            *last_ms = (*last_ms).max(old.results.last_ms.1 + 2);
        }
    }

    /// Returns the last results of a removed rule, once it has read all its records.
    pub(crate) fn end_if_removed(
        &mut self,
        checkpoints: &mut dyn Checkpoints,
    ) -> Option<Vec<Scrape>> {
        let (generation, at_ms) = self.removed?;
        if self.shards.iter().any(|own| own.generation < generation) {
            return None;
        }
        Some(match self.rule.fate {
            Some(Fate::Ends) if self.is_undecided() => return None,
            None | Some(Fate::Ends) => self.end(at_ms),
            Some(fate) => self.catch_up(fate, checkpoints),
        })
    }

    /// The results up to a removal at `at_ms`, and their markers. A rule that replaces this one has
    /// no result until 2 ms later.
    fn end(&mut self, at_ms: i64) -> Vec<Scrape> {
        self.stop_waiting();
        let mut records = self.close_until(at_ms - 1);
        let (mut markers_ms, stopped_ms) = (at_ms + 1, self.results.stopped_ms);
        if stopped_ms > markers_ms {
            // The previous run has written up to the end of this interval, except for its totals.
            records.extend(self.leave(at_ms - 1));
            let (naming, totals_ms) = (&self.rule.naming, self.results.next_ms(markers_ms));
            records.extend(self.results.update(naming, [], &[Kind::Total], totals_ms));
            markers_ms = (stopped_ms - 1).min(at_ms + LOOKBACK_MS);
        } else {
            records.extend(self.close_early(at_ms));
        }
        let at_ms = self.results.next_ms(markers_ms);
        records.extend(self.results.update(&self.rule.naming, [], Kind::ALL, at_ms));
        records
    }

    /// Saves the rule as the previous run would have at its end. No result is later than that,
    /// because another process may have been writing the same series since.
    fn catch_up(&mut self, fate: Fate, checkpoints: &mut dyn Checkpoints) -> Vec<Scrape> {
        let Some(jobs_hash) = self.restored.as_ref().map(|own| own.jobs_hash) else {
            return Vec::new();
        };
        let (ended_ms, mut records) = (self.collector.process.previous_ms, self.unlogged());
        self.collector.process.now_ms = ended_ms;
        if fate == Fate::IsFlushed {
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
        let (now_ms, interval_ms) = (self.collector.process.now_ms, self.collector.interval_ms());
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
        if self.rule.fate.is_some() || self.shards.iter().any(|own| own.beginning.is_none()) {
            return Vec::new();
        }
        self.stop_waiting();
        let now_ms = self.collector.process.now_ms;
        let mut records = self.unlogged();
        if self.collector.process.takeovers.is_some() {
            let left_ms = self
                .collector
                .left_ms()
                .unwrap_or(0)
                .min(now_ms + HANDOVER_MS);
            let (until_ms, interval_ms) =
                (left_ms.max(now_ms + AHEAD_MS), self.collector.interval_ms());
            // Only the next run learns which targets have counted here in such an interval.
            let disputed_ms = self
                .collector
                .overtaken_ms()
                .map(|at_ms| round_up(at_ms, interval_ms));
            let (until_ms, at_ms) = match disputed_ms.filter(|end_ms| *end_ms <= until_ms) {
                Some(end_ms) => (end_ms - 1, now_ms.min(end_ms - AHEAD_MS)),
                None => (until_ms, now_ms),
            };
            records.extend(self.close_until(until_ms));
            records.extend(self.others.take_all(&self.rule.naming, &self.collector));
            records.extend(self.leave(at_ms));
        } else {
            records.extend(self.close_until(now_ms));
            if self.rule.naming.rule.flush_on_shutdown && self.collector.closed_ms() < now_ms {
                records.extend(self.close_early(now_ms + LOOKBACK_MS));
            }
        }
        self.save(false, jobs_hash, checkpoints);
        if self.file.is_none() && self.results.stopped_ms > now_ms {
            // The next run would not know of the sums that are left standing.
            let at_ms = (self.results.stopped_ms - 1).min(now_ms + LOOKBACK_MS + 1);
            records.extend(
                self.results
                    .update(&self.rule.naming, [], &[Kind::Latest], at_ms),
            );
        }
        self.publish(&records);
        records
    }

    /// Gives the results of a node's open interval. The node may or may not be back by its end,
    /// with or without its disk. So it writes nothing at that time under its own name.
    fn leave(&mut self, now_ms: i64) -> Vec<Scrape> {
        let (naming, results) = (&self.rule.naming, &mut self.results);
        let interval_ms = self.collector.interval_ms();
        let (end_ms, cells) = self.collector.empty_open(now_ms);
        let staying = || {
            cells
                .iter()
                .map(|(key, cell)| (key.clone(), cell.only_latest()))
        };

        let mut records = results.update(
            naming,
            cells.clone(),
            &[Kind::Total],
            results.next_ms(now_ms),
        );
        records.extend(results.update(naming, staying(), &[Kind::Total], results.next_ms(now_ms)));

        // The last millisecond is for the markers of those who take over.
        if std::mem::replace(&mut results.stopped_ms, end_ms) != end_ms {
            let (last_ms, at_ms) = (results.last_ms, (end_ms - 2).min(now_ms + LOOKBACK_MS));
            records.extend(results.update(
                naming,
                staying(),
                &[Kind::Latest, Kind::Interval],
                at_ms,
            ));
            results.last_ms = last_ms;
        }

        let mut naming = naming.clone();
        (naming.node.iter_mut()).for_each(|(_, node)| *node = format!("{node}@{}", now_ms / 1_000));
        let mut rest = Results {
            intervals: results.intervals + 1,
            ..Results::default()
        };
        let sampled = cells.into_iter().filter(|(_, cell)| cell.has_samples());
        records.extend(rest.update(
            &naming,
            sampled,
            &[Kind::Interval],
            end_ms.min(now_ms + LOOKBACK_MS),
        ));
        let at_ms = (end_ms + interval_ms - 1).min(now_ms + FUTURE_MS_MAX);
        records.extend(rest.update(&naming, [], Kind::ALL, at_ms));
        records
    }
}
