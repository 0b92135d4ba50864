//! Collects a shard's counters and gauges from its components.

use crate::figures::{Inflow, ShardFigures};
use crate::sender::Sender;
use crate::{Shard, clock, routing, sending};
use ahash::AHashMap;
use ringscrape_model::routing::Routing;
use std::collections::BTreeMap;

impl Shard {
    pub(crate) fn figures(&self) -> ShardFigures {
        let mut figures = self.scrapes.figures.clone();
        figures.log = self.log.borrow().stats();
        figures.damaged = self.log.borrow().stats().damaged_places + self.sending.skipped();
        figures.endpoints = self.sending.figures(&self.log.borrow(), clock::now_ms());
        figures.caps = self.log.borrow().cap_uses(clock::now_ms());
        figures.cursor_saves_failed = self.log.borrow().cursors().failed_saves();
        figures.former_unreadable = self.old_logs.borrow().unreadable();
        figures.former_dirs = self.old_logs.borrow().dirs_left();
        figures.failure_log_lines_lost = self.scrapes.failure_log.lost();
        figures.memory = self.memory();
        figures.segment = self.log.borrow().end().segment;
        self.add_inflow(&mut figures);
        figures
    }

    pub(crate) fn routing_figures(&self) -> Vec<routing::Figures> {
        let is_routed = |one: &&Sender| *one.endpoint.routing() != Routing::default();
        let figures = |sender: &Sender| routing::Figures {
            endpoint: sender.endpoint.clone(),
            stats: sender.queue.routing_stats(sending::now()),
            limit_reached: sender.throttle.reached,
        };
        (self.sending.senders().filter(is_routed).map(figures)).collect()
    }

    /// Adds the number of active series, and each endpoint's incoming sample rate, from the
    /// targets' last scrapes.
    fn add_inflow(&self, figures: &mut ShardFigures) {
        let mut by_route = AHashMap::new();
        let entries = self.scrapes.targets.slab.iter();
        for (_, entry) in entries.filter(|(_, entry)| entry.is_active()) {
            figures.active_series += u64::from(entry.series);
            let route = by_route.entry(entry.route.id);
            let (_, inflow) = route.or_insert((&entry.route, Inflow::default()));
            inflow.add(Inflow {
                samples_per_s: f64::from(entry.series) * 1e3 / entry.slots.interval_ms() as f64,
                newest_ms: entry.last_scrape_ms().unwrap_or(0),
            });
        }
        let mut by_endpoint = AHashMap::<&str, Inflow>::new();
        for (route, inflow) in by_route.into_values() {
            for identity in &route.endpoints {
                by_endpoint.entry(identity).or_default().add(inflow);
            }
        }
        for endpoint in &mut figures.endpoints {
            endpoint.inflow = by_endpoint
                .get(&*endpoint.identity)
                .copied()
                .unwrap_or_default();
        }
    }

    fn memory(&self) -> BTreeMap<&'static str, u64> {
        let tables = self.scrapes.tables.memory_use();
        let fetcher = self.fetcher.memory_use();
        let log = self.log.borrow();
        BTreeMap::from([
            ("text", tables.text_bytes as u64),
            ("line_hashes", tables.hashed_bytes as u64),
            ("derived", tables.derived_bytes as u64),
            ("layouts", tables.layout_bytes as u64),
            ("targets", self.scrapes.targets.memory_bytes() as u64),
            ("connections", fetcher.connections_bytes as u64),
            ("bodies", fetcher.bodies_bytes as u64),
            (
                "pooled",
                (tables.scratch_bytes + fetcher.pooled_bytes + log.pool().bytes()) as u64,
            ),
            ("remote_write", self.sending.memory_bytes() as u64),
            ("wal_tail", log.stats().tail_bytes),
            ("wal_pending", log.pending_bytes()),
            ("keyframes", log.keyframe_bytes() as u64),
        ])
    }
}
