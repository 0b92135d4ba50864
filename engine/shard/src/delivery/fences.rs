//! Keeps a target's samples in order between nodes: holds them back at fences, and tells what is
//! unsent before marks.
//!
//! Both have one position for each shard of the log that made them.

use super::feeder::Feeder;
use super::old_logs::Stage;
use super::{Delivery, routing};
use ringscrape_assignment::shard_of;
use ringscrape_remote_write::Now;
use ringscrape_remote_write::internal::EVERY_TARGET;
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Position;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Delivery {
    /// This shard's position in a list. One of another shard count lies before its whole log.
    fn own_position(&self, positions: &[Position]) -> Position {
        match positions.len() == self.shard_count {
            true => positions[self.shard],
            false => Position::default(),
        }
    }

    /// Holds back the records of `targets` until `release` is called for this handover: those from
    /// the saved positions `from` on, or else all new ones. Returns the position in the live `log`.
    pub fn hold_back(
        &mut self,
        handover: u64,
        targets: &[Arc<[u64]>],
        from: Option<&[Position]>,
        log: &ShardLog,
    ) -> Position {
        let from = from.map_or(log.end(), |from| self.own_position(from));
        let is_own =
            |key: &u64| *key == EVERY_TARGET || shard_of(*key, self.shard_count) == self.shard;
        let targets: Arc<[u64]> = match targets.len() == self.shard_count {
            true => targets[self.shard].clone(),
            false => {
                let keys = targets.iter().flat_map(|keys| keys.iter().copied());
                BTreeSet::from_iter(keys.filter(is_own))
                    .into_iter()
                    .collect()
            }
        };
        for feeder in &mut self.feeders {
            feeder.queue.hold(handover, &targets, from);
        }
        self.held_back.insert(handover, (targets, from));
        from
    }

    /// Releases the records held back for a handover, for all endpoints and tenants except those in
    /// `lacking`, which still lack the previous owner's samples.
    pub fn release(&mut self, handover: u64, lacking: &[String], now: Now) {
        for feeder in &mut self.feeders {
            let is_its = |identity: &str| {
                identity == feeder.endpoint.identity
                    || feeder.former.iter().any(|one| **one == *identity)
            };
            if let Some(tenants) = routing::lacking_tenants(is_its, lacking) {
                feeder.queue.let_go(handover, &tenants);
            }
        }
        if lacking.is_empty() {
            self.held_back.remove(&handover);
        }
        // The released samples have already been delayed.
        self.hurry(now);
    }

    /// This shard's position in a new mark.
    pub fn log_end(&mut self, log: &ShardLog, now: Now) -> Position {
        // Another node will wait until everything logged so far is sent.
        self.hurry(now);
        log.end()
    }

    /// For each mark, the endpoints or tenants with unsent records before it. Held-back records of
    /// targets that this shard now scrapes do not count. `None` while endpoints wait to be applied.
    pub fn lacking(
        &mut self,
        marks: &[Vec<Position>],
        log: &ShardLog,
        is_here: &dyn Fn(u64) -> bool,
        now: Now,
    ) -> Option<Vec<Vec<String>>> {
        // Another node holds its samples back until these are sent.
        self.hurry(now);
        let of_mark = |mark: &Vec<Position>| {
            let end = log.place_of(self.own_position(mark));
            let entries = |feeder: &Feeder| {
                let tenants = feeder.queue.lacking(end, feeder.at_end, is_here);
                let tenants = tenants.filter(|_| feeder.stage == Stage::Live);
                routing::lacking_entries(&feeder.endpoint.identity, tenants)
            };
            self.feeders.iter().flat_map(entries).collect()
        };
        (!self.has_queued_endpoints()).then(|| marks.iter().map(of_mark).collect())
    }

    /// The endpoints or tenants that are stalled, or are sending samples from before `before_ms`.
    /// `None` while endpoints wait to be applied.
    pub fn behind(&self, before_ms: i64) -> Option<Vec<String>> {
        let entries = |feeder: &Feeder| {
            let tenants = feeder.queue.behind(before_ms);
            let tenants = tenants.filter(|_| feeder.stage == Stage::Live);
            routing::lacking_entries(&feeder.endpoint.identity, tenants)
        };
        (!self.has_queued_endpoints()).then(|| self.feeders.iter().flat_map(entries).collect())
    }
}
