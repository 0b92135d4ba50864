//! Keeps a target's samples in order when it moves between nodes. The new owner holds its records
//! back at a fence, and the previous owner reports which records before its mark are
//! unacknowledged.

use super::fence::{Fence, distinct_keys, mark_after_rewrites, position_in};
use super::sender::{EndpointSender, SealedFeeder};
use super::{Delivery, routing};
use ringscrape_assignment::shard_of;
use ringscrape_remote_write::Now;
use ringscrape_remote_write::internal::{EVERY_TARGET, FenceWait, Waiter};
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Position;
use std::sync::Arc;

impl Delivery {
    /// This shard's entry in a list with one position per shard. If the list was made with another
    /// shard count, returns a position before the whole live WAL.
    fn own_position(&self, positions: &[Position]) -> Position {
        match positions.len() == self.context.shard_count {
            true => positions[self.context.shard],
            false => Position::default(),
        }
    }

    /// Holds back the records of `targets` until `release` is called for this handover. The fence
    /// begins at the saved positions `from`, or else at the end of the WAL. Returns its position in
    /// the live `wal`.
    pub fn hold_back(
        &mut self,
        handover: u64,
        targets: &[Arc<[u64]>],
        from: Option<&[Position]>,
        wal: &ShardLog,
    ) -> Position {
        let live_from = from.map_or(wal.end(), |from| self.own_position(from));
        let is_own = |key: &u64| {
            *key == EVERY_TARGET || shard_of(*key, self.context.shard_count) == self.context.shard
        };
        let fence = Fence {
            live_targets: match targets.len() == self.context.shard_count {
                true => targets[self.context.shard].clone(),
                false => distinct_keys(targets).filter(is_own).collect(),
            },
            live_from,
            targets: targets.to_vec(),
            from: from.unwrap_or_default().to_vec(),
            unacknowledged: None,
            is_applied: false,
        };
        let holds_all_targets = |fence: &Fence| fence.holds_all() && fence.live_from <= live_from;
        let mut earlier = self.context.fences.iter();
        let earlier_full_fence =
            earlier.find(|(_, fence)| holds_all_targets(fence) && fence.unacknowledged.is_none());
        let is_replacement = self.context.fences.contains_key(&handover);
        for outlet in &mut self.senders {
            outlet.hold(handover, &fence);
            let is_late = live_from < wal.end()
                && earlier_full_fence.is_none_or(|earlier| outlet.late_fences.contains(earlier.0));
            outlet.late_fences.extend(
                (is_replacement || is_late && holds_all_targets(&fence)).then_some(handover),
            );
        }
        self.context.fences.insert(handover, fence);
        live_from
    }

    /// Restarts an endpoint's queues from their cursors if they are retrying records that they read
    /// before a fence was placed in front of them. Those records would overtake the previous
    /// owner's whole backlog once the receiver is back. Returns whether any queue was restarted.
    pub(super) fn restart_queues_past_fence(&mut self, wal: &mut ShardLog, now: Now) -> bool {
        let Some(index) = self.senders.iter_mut().position(|outlet| {
            outlet
                .late_fences
                .retain(|id| self.context.fences.contains_key(id));
            outlet.late_fences.iter().any(|id| {
                outlet
                    .feeders()
                    .any(|feeder| feeder.queue.is_retrying_past_fence(*id))
            })
        }) else {
            return false;
        };
        let mut counters = self.final_counters(wal, now);
        let mut old = self.senders.remove(index);
        old.update_cursor(&self.context, wal, now);
        self.earlier_counters
            .extend(counters.remove_entry(&old.endpoint.identity));
        self.segments_skipped += old.segments_missing();
        drop((old.live, old.sealed));
        let new = self.open_sender(
            &old.endpoint,
            old.channel.without_requests(),
            old.form,
            wal,
            now,
        );
        let mut new = new.expect("BUG: an endpoint with a queue has no cursor");
        new.configure(
            old.endpoint,
            old.former_identities,
            &self.context,
            wal,
            &self.old_wals,
            now,
        );
        self.senders.insert(index, new);
        self.context
            .fences
            .values_mut()
            .for_each(|fence| fence.is_applied = false);
        true
    }

    /// Releases the records held back for a handover, except for the endpoints and tenants in
    /// `unacknowledged`, which have not acknowledged the previous owner's samples yet.
    pub fn release(&mut self, handover: u64, unacknowledged: &[String], now: Now) {
        // During an outage, each fence gets the same release again and again, so skip the
        // repetitions.
        let is_known = |fence: &Fence| {
            fence.is_applied && fence.unacknowledged.as_deref() == Some(unacknowledged)
        };
        if self.context.fences.get(&handover).is_some_and(is_known) {
            return;
        }
        let oldest_ms = routing::oldest_ms_in(unacknowledged);
        for outlet in &mut self.senders {
            if oldest_ms.is_some() {
                outlet.live.queue.set_fence_awaited_ms(handover, oldest_ms);
            }
            if let Some(tenants) = outlet.tenants_in(unacknowledged) {
                outlet
                    .feeders_mut()
                    .for_each(|feeder| feeder.queue.open_fence(handover, &tenants));
            }
        }
        if unacknowledged.is_empty() {
            self.context.fences.remove(&handover);
        } else if let Some(fence) = self.context.fences.get_mut(&handover) {
            fence.unacknowledged = Some(unacknowledged.to_vec());
            fence.is_applied = true;
        }
        // The released samples are late already, so do not wait for full batches.
        self.send_sooner(now);
    }

    /// The end of the live WAL, which is this shard's position in a new mark.
    pub fn wal_end(&mut self, wal: &ShardLog, now: Now) -> Position {
        // Another node will wait until everything written so far is sent.
        self.send_sooner(now);
        wal.end()
    }

    /// For each mark, the endpoints or tenants with unsent records before it. `None` while
    /// endpoints wait to be applied.
    pub fn unacknowledged(
        &mut self,
        marks: &[FenceWait],
        wal: &ShardLog,
        is_here: &dyn Fn(u64) -> bool,
        now: Now,
    ) -> Option<Vec<Vec<String>>> {
        // Another node holds its samples back until the records before these marks are sent.
        self.send_sooner(now);
        let of_mark = |awaited: &FenceWait| {
            let mark = &awaited.ends;
            let requester = Waiter {
                is_scraped_here: is_here,
                fences_below: awaited.fences_below,
                targets: awaited.targets.as_deref(),
            };
            let later_fences = self.context.fences.range(awaited.fences_below..);
            let later_fences = later_fences.map(|(_, fence)| fence);
            // A run that ended before its last segment reached the disk leaves that segment's
            // number to the next run, so its marks may lie behind the fences of a later start. No
            // record behind those is read, and they may be waiting for the node that asks.
            let full_fences = later_fences.clone().filter(|fence| fence.holds_all());
            let live_starts = full_fences.clone().map(|fence| fence.live_from);
            let live_end = mark_after_rewrites(
                wal.place_of(live_starts.fold(self.own_position(mark), Position::min)),
                wal.segments().earlier_rewrites(),
                later_fences.clone().map(|fence| fence.live_from),
            );
            let sealed_end = |sealed: &SealedFeeder| {
                let shard = sealed.writer_shard;
                let later_fences = later_fences.clone().map(|fence| fence.position_in(shard));
                let starts = full_fences.clone().map(|fence| fence.position_in(shard));
                let end = starts.fold(position_in(shard, mark), Position::min);
                mark_after_rewrites(end, &sealed.rewrites, later_fences)
            };
            let entries = |outlet: &EndpointSender| {
                let tenants =
                    outlet.unacknowledged(live_end, sealed_end, &self.old_wals, requester);
                let mut entries =
                    routing::unacknowledged_entries(&outlet.endpoint.identity, tenants);
                if !entries.is_empty() && outlet.is_fresh_first() {
                    // The requesting node also waits, indirectly, for the samples that this node's
                    // fences wait for.
                    let awaited = self.context.fences.values();
                    let awaited = awaited
                        .filter_map(|fence| routing::oldest_ms_in(fence.unacknowledged.as_ref()?));
                    let oldest_ms = awaited.chain(outlet.stats().timestamp_ms_oldest_pending);
                    entries.extend(oldest_ms.min().map(routing::oldest_entry));
                }
                entries
            };
            self.senders.iter().flat_map(entries).collect()
        };
        (!self.has_queued_endpoints()).then(|| marks.iter().map(of_mark).collect())
    }

    /// The endpoints or tenants that are stalled, or are sending samples from before `before_ms`.
    /// `None` while endpoints wait to be applied.
    pub fn lagging_endpoints(&self, before_ms: i64) -> Option<Vec<String>> {
        let entries = |outlet: &EndpointSender| {
            let tenants = outlet.lagging_tenants(before_ms, &self.old_wals);
            routing::unacknowledged_entries(&outlet.endpoint.identity, tenants)
        };
        (!self.has_queued_endpoints()).then(|| self.senders.iter().flat_map(entries).collect())
    }

    /// Whether an endpoint or a tenant has samples, and its queue has not delivered any yet.
    pub fn awaits_first_success(&self) -> bool {
        let mut feeders = self.senders.iter().flat_map(EndpointSender::feeders);
        feeders.any(|feeder| feeder.queue.awaits_first_success())
    }
}
