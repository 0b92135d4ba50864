//! Collects a shard's counters and gauges from its components.

use crate::figures::ShardFigures;
use crate::sender::Sender;
use crate::{Shard, clock, routing, sending};
use ringscrape_model::routing::Routing;
use std::collections::BTreeMap;

impl Shard {
    pub(crate) fn figures(&mut self) -> ShardFigures {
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
        (self.totals).add_to(&mut figures, &self.scrapes.targets, clock::monotonic_ms());
        figures
    }

    pub(crate) fn routing_figures(&self) -> Vec<routing::Figures> {
        let figures = |sender: &Sender| routing::Figures {
            endpoint: sender.endpoint.clone(),
            stats: sender.queue.routing_stats(sending::now()),
            limit_reached: sender.throttle.reached,
        };
        let has_any = |one: &routing::Figures| {
            *one.endpoint.routing() != Routing::default() || one.stats.deduplicated > 0
        };
        self.sending
            .senders()
            .map(figures)
            .filter(has_any)
            .collect()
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
