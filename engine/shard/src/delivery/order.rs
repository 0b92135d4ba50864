//! Keeps a target's samples in order between nodes: holds them back at fences, and tells what is
//! unsent before marks.

use super::fence::{Fence, distinct};
use super::outlet::Outlet;
use super::{Delivery, routing};
use ringscrape_assignment::shard_of;
use ringscrape_remote_write::Now;
use ringscrape_remote_write::internal::{Asker, Awaited, EVERY_TARGET};
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Position;
use std::sync::Arc;

impl Delivery {
    /// This shard's position in a list. One of another shard count lies before its whole log.
    fn own_position(&self, positions: &[Position]) -> Position {
        match positions.len() == self.site.shard_count {
            true => positions[self.site.shard],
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
        let live_from = from.map_or(log.end(), |from| self.own_position(from));
        let is_own = |key: &u64| {
            *key == EVERY_TARGET || shard_of(*key, self.site.shard_count) == self.site.shard
        };
        let fence = Fence {
            live_targets: match targets.len() == self.site.shard_count {
                true => targets[self.site.shard].clone(),
                false => distinct(targets).filter(is_own).collect(),
            },
            live_from,
            targets: targets.to_vec(),
            from: from.unwrap_or_default().to_vec(),
            lacking: None,
            is_applied: false,
        };
        let stops_all =
            |it: &Fence| *it.live_targets == [EVERY_TARGET] && it.live_from <= live_from;
        let mut earlier = self.site.fences.iter();
        let gate = earlier.find(|(_, it)| stops_all(it) && it.lacking.is_none());
        let was_opened = self.site.fences.contains_key(&handover);
        for outlet in &mut self.outlets {
            outlet.hold(handover, &fence);
            let is_late =
                live_from < log.end() && gate.is_none_or(|it| outlet.late_fences.contains(it.0));
            (outlet.late_fences)
                .extend((was_opened || is_late && stops_all(&fence)).then_some(handover));
        }
        self.site.fences.insert(handover, fence);
        live_from
    }

    /// Replaces a queue whose failed requests have passed a late fence. They would overtake a whole
    /// backlog once the receiver is back. Returns whether there was one.
    pub(super) fn take_back_unfenced(&mut self, log: &mut ShardLog, now: Now) -> bool {
        let Some(index) = self.outlets.iter_mut().position(|one| {
            (one.late_fences).retain(|id| self.site.fences.contains_key(id));
            (one.late_fences.iter()).any(|id| one.feeders().any(|it| it.queue.repeats_past(*id)))
        }) else {
            return false;
        };
        let mut counters = self.final_counters(log, now);
        let mut old = self.outlets.remove(index);
        old.update_cursor(&self.site, log, now);
        (self.earlier).extend(counters.remove_entry(&old.endpoint.identity));
        self.skipped += old.segments_missing();
        drop((old.live, old.sealed));
        let new = self.open_outlet(&old.endpoint, (old.line.emptied(), old.form), log, now);
        let mut new = new.expect("BUG: an endpoint with a queue has no cursor");
        new.configure(
            (old.endpoint, old.former),
            &self.site,
            (log, &self.old_logs),
            now,
        );
        self.outlets.insert(index, new);
        (self.site.fences.values_mut()).for_each(|one| one.is_applied = false);
        true
    }

    /// Releases the records held back for a handover, for all endpoints and tenants except those in
    /// `lacking`, which still lack the previous owner's samples.
    pub fn release(&mut self, handover: u64, lacking: &[String], now: Now) {
        // In an outage, the same answer comes for each fence again and again.
        let is_known = |it: &Fence| it.is_applied && it.lacking.as_deref() == Some(lacking);
        if self.site.fences.get(&handover).is_some_and(is_known) {
            return;
        }
        let oldest_ms = routing::oldest_in(lacking);
        for outlet in &mut self.outlets {
            if oldest_ms.is_some() {
                outlet.live.queue.set_awaited(handover, oldest_ms);
            }
            if let Some(tenants) = outlet.tenants_in(lacking) {
                (outlet.feeders_mut()).for_each(|one| one.queue.let_go(handover, &tenants));
            }
        }
        if lacking.is_empty() {
            self.site.fences.remove(&handover);
        } else if let Some(fence) = self.site.fences.get_mut(&handover) {
            (fence.lacking, fence.is_applied) = (Some(lacking.to_vec()), true);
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

    /// For each mark, the endpoints or tenants with unsent records before it. `None` while
    /// endpoints wait to be applied.
    pub fn lacking(
        &mut self,
        marks: &[Awaited],
        log: &ShardLog,
        is_here: &dyn Fn(u64) -> bool,
        now: Now,
    ) -> Option<Vec<Vec<String>>> {
        // Another node holds its samples back until these are sent.
        self.hurry(now);
        let of_mark = |awaited: &Awaited| {
            let mark = &awaited.ends;
            let asker = Asker {
                is_here,
                fences_below: awaited.fences_below,
                targets: awaited.targets.as_deref(),
            };
            let end = log.place_of(self.own_position(mark));
            let entries = |outlet: &Outlet| {
                let tenants = outlet.lacking((mark, end), &self.old_logs, asker);
                let mut entries = routing::lacking_entries(&outlet.endpoint.identity, tenants);
                if !entries.is_empty() && outlet.is_fresh_first() {
                    // The node that asks also waits for the logs that this one waits for.
                    let awaited = self.site.fences.values();
                    let awaited = awaited.filter_map(|it| routing::oldest_in(it.lacking.as_ref()?));
                    let oldest_ms = awaited.chain(outlet.stats().timestamp_ms_oldest_pending);
                    entries.extend(oldest_ms.min().map(routing::oldest_entry));
                }
                entries
            };
            self.outlets.iter().flat_map(entries).collect()
        };
        (!self.has_queued_endpoints()).then(|| marks.iter().map(of_mark).collect())
    }

    /// The endpoints or tenants that are stalled, or are sending samples from before `before_ms`.
    /// `None` while endpoints wait to be applied.
    pub fn behind(&self, before_ms: i64) -> Option<Vec<String>> {
        let entries = |outlet: &Outlet| {
            let tenants = outlet.behind(before_ms, &self.old_logs);
            routing::lacking_entries(&outlet.endpoint.identity, tenants)
        };
        (!self.has_queued_endpoints()).then(|| self.outlets.iter().flat_map(entries).collect())
    }

    /// Whether an endpoint or a tenant has samples, and its queue has not delivered any yet.
    pub fn awaits_first_success(&self) -> bool {
        let mut feeders = self.outlets.iter().flat_map(Outlet::feeders);
        feeders.any(|one| one.queue.awaits_first_success())
    }
}
