//! Carries the targets of retiring shards over to the shards that replace them.

use super::Scrapes;
use super::series_limits::SeriesLimiter;
use crate::clock;
use crate::interface::stats::ShardStats;
use crate::interface::status::Health;
use crate::interface::{CompactAssignment, OwnSlots};
use crate::targets::schedule::SlotProgress;
use ringscrape_aggregation::Intake;
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

/// What a shard knew of its targets when it stopped scraping.
#[derive(Debug)]
pub(crate) struct RetiredScrapes {
    targets: Vec<RetiredTarget>,
    last_scrapes: Vec<Arc<Scrape>>,
    intake: Intake,
    limits: SeriesLimiter,
    stats: ShardStats,
    was_paused: bool,
    /// When the shard retired, on the monotonic clock.
    at_ms: u64,
}

#[derive(Debug)]
struct RetiredTarget {
    assignment: CompactAssignment,
    progress: SlotProgress,
    was_paused: bool,
    health: Health,
    series: u32,
}

impl Scrapes {
    /// Collects the state that the replacing shards need. Call it after `cancel_running`, and only
    /// if no assignment is about to end.
    pub(crate) fn retire(&mut self) -> RetiredScrapes {
        let mut targets = Vec::new();
        let mut last_scrapes = self.handovers.take_all();
        for (_, entry) in self.targets.iter_mut() {
            if entry.lifecycle.is_removed() {
                continue;
            }
            if let Some(at_ms) = entry.last_scrape_ms() {
                let last = entry.state().hand_over(&mut self.tables, at_ms);
                let route = entry.route.clone();
                last_scrapes.extend(last.map(|last| Arc::new(Scrape { route, ..last })));
            }
            let assignment = CompactAssignment {
                target: entry.target.clone(),
                route: entry.route.clone(),
                forced_error: entry.problems.forced_error.as_deref().cloned(),
                slots: OwnSlots {
                    from_ms: entry.from_ms,
                    after_crash: entry.problems.owner_crashed_ms.is_some(),
                    until: None,
                },
                is_new: false,
            };
            targets.push(RetiredTarget {
                assignment,
                progress: entry.progress,
                was_paused: entry.was_paused,
                health: entry.health,
                series: entry.series,
            });
        }
        RetiredScrapes {
            targets,
            last_scrapes,
            intake: std::mem::take(&mut self.intake),
            limits: std::mem::take(&mut self.series_limits),
            stats: self.stats.clone(),
            was_paused: self.is_paused,
            at_ms: clock::monotonic_ms(),
        }
    }

    /// Takes over the targets of the retired shard `index` whose keys `is_own` accepts.
    pub(crate) fn inherit(
        &mut self,
        index: usize,
        old: &RetiredScrapes,
        is_own: &dyn Fn(u64) -> bool,
    ) {
        if index == self.shard {
            self.stats = old.stats.clone();
        }
        self.intake.inherit(&old.intake, is_own);
        self.series_limits.inherit(&old.limits, is_own);
        let (now_ms, unix_ms) = (clock::monotonic_ms(), clock::now_ms());
        for last in old
            .last_scrapes
            .iter()
            .filter(|scrape| is_own(scrape.target.key))
        {
            self.handovers
                .received
                .insert(last.target.key, (last.clone(), now_ms));
        }
        let is_coming = |moving: &&RetiredTarget| is_own(moving.assignment.target.key.0);
        for moving in old.targets.iter().filter(is_coming) {
            let (index, _) = self.targets.add(moving.assignment.clone(), unix_ms);
            let entry = &mut self.targets[index];
            entry.progress = moving.progress;
            entry.is_catching_up = true;
            entry.was_paused = moving.was_paused;
            // The cluster judges this node by the health and the costs of its targets.
            if moving.health != Health::Unknown {
                entry.health = moving.health;
                entry.series = moving.series;
            }
            if moving.health == Health::Up {
                self.targets.record_cost(index, moving.series);
            }
            self.schedule(index);
        }
        match old.was_paused {
            true => self.pause_after_stall(),
            false => self.pause_if_stalled(now_ms - old.at_ms),
        }
    }
}
