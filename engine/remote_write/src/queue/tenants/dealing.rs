//! Reads the log and deals its records out to the tenants' inboxes.
//!
//! The *head* reads each record once, for all tenants that keep up. Two more readers serve those
//! that are behind. One starts at the farthest tenant and takes along all that it passes, so that
//! after an outage of the receiver the log is not read once for each tenant. The other starts at
//! the nearest, so that a short backlog does not wait for a long one.

use super::{Holds, Tenant, TenantQueues, tenant_of};
use crate::encode::positions;
use crate::queue::Now;
use crate::queue::reader::Filled;
use crate::queue::routing_reports::{Event, Unroutable};
use crate::read::source::{LogSource, Next};
use ringscrape_model::routing::is_tenant_id;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::tail::Entry;
use std::sync::Arc;

/// The memory for the inboxes of the tenants that keep up, and again for those that are behind.
const BYTES_MAX: usize = 8 << 20;
/// The most records, and about the most samples, that one reader reads in a poll.
const READS_MAX: u32 = 512;
const SAMPLES_MAX: u32 = 100_000;
/// The minimum time between two events about samples that have no tenant for the same cause.
const UNROUTABLE_QUIET_MS: u64 = 10 * 60_000;

impl TenantQueues {
    /// Deals records out. Returns why the head stopped, and why the other readers did.
    pub(super) fn deal<S: LogSource>(&mut self, source: &mut S, now: Now) -> (Filled, Filled) {
        let mut bytes = self.inbox_bytes(source);
        if bytes.iter().any(|bytes| *bytes >= BYTES_MAX / 2) {
            let stalled = self.tenants.iter_mut().filter(|one| one.is_stalled());
            stalled.for_each(|one| one.inbox.put_back(self.head));
            bytes = self.inbox_bytes(source);
        }
        let head = self.deal_new(source, now, &mut bytes[0]);
        let mut again = Filled::AtEnd;
        for reader in 0..2 {
            let starts = self.tenants.iter().filter_map(Tenant::hungry_from);
            let (farthest, nearest) = (starts.clone().min(), starts.max());
            let start = [farthest, nearest.filter(|_| nearest > farthest)][reader];
            let Some(start) = start else {
                break;
            };
            // The first reader leaves room for the second.
            let bytes_max = [BYTES_MAX * 3 / 4, BYTES_MAX][reader];
            let filled = self.deal_again((source, reader, start), now, (&mut bytes[1], bytes_max));
            if again == Filled::AtEnd || filled == Filled::More {
                again = filled;
            }
        }
        if self.tenants.iter().all(|one| one.inbox.behind().is_none()) {
            source.close_others();
        }
        self.is_crowded = [bytes[0] >= BYTES_MAX, bytes[1] >= BYTES_MAX * 3 / 4];
        (head, again)
    }

    /// The bytes in the inboxes of the tenants that keep up, and of those behind. Also follows
    /// records that the log has written again after a disk failure.
    fn inbox_bytes<S: LogSource>(&mut self, source: &S) -> [usize; 2] {
        let head = source.place_of(self.head);
        let has_moved = std::mem::replace(&mut self.head, head) != head;
        let mut bytes = [0; 2];
        for Tenant { inbox, .. } in &mut self.tenants {
            if has_moved {
                inbox.map_positions(|position| source.place_of(position));
            }
            bytes[usize::from(inbox.behind().is_some())] += inbox.bytes();
        }
        bytes
    }

    fn deal_new<S: LogSource>(&mut self, source: &mut S, now: Now, bytes: &mut usize) -> Filled {
        let mut samples = 0;
        for _ in 0..READS_MAX {
            if *bytes >= BYTES_MAX {
                return Filled::NoRoom;
            } else if samples >= SAMPLES_MAX {
                break;
            }
            let entry = match source.next(self.head) {
                Next::End => return Filled::AtEnd,
                Next::Pending => return Filled::Pending,
                Next::Skip { next } => {
                    self.head = next;
                    continue;
                }
                Next::Record(entry) => entry,
            };
            self.head = entry.end;
            samples += positions(&entry.scrape);
            match self.find_or_add(&entry, now) {
                Ok(index) if self.tenants[index].inbox.behind().is_some() => {}
                Ok(index) => drop(self.offer(index, &entry, now, bytes)),
                Err(cause) => self.drop_unroutable(cause, &entry, now),
            }
        }
        Filled::More
    }

    /// Reads the log again from `start`, for all hungry tenants that are not further behind.
    fn deal_again<S: LogSource>(
        &mut self,
        (source, reader, start): (&mut S, usize, Position),
        now: Now,
        (bytes, bytes_max): (&mut usize, usize),
    ) -> Filled {
        let is_along = |one: &Tenant| one.hungry_from() >= Some(start);
        let mut are_along = Vec::from_iter(self.tenants.iter().map(is_along));
        let (mut at, mut at_ms, mut samples, mut filled) = (start, None, 0, Filled::More);
        for _ in 0..READS_MAX {
            if *bytes >= bytes_max {
                filled = Filled::NoRoom;
            }
            if filled != Filled::More || samples >= SAMPLES_MAX || at >= self.head {
                break;
            }
            match source.next_by(reader, at) {
                Next::Pending => filled = Filled::Pending,
                Next::Skip { next } => at = next.min(self.head),
                Next::Record(entry) if entry.position < self.head => {
                    (at, at_ms) = (entry.end, Some(entry.scrape.timestamp_ms));
                    samples += positions(&entry.scrape);
                    let id = tenant_of(&self.settings.label, &entry.scrape.target);
                    let index = self.indexes.get(id).copied().filter(|at| are_along[*at]);
                    let is_missing =
                        |at: &usize| self.tenants[*at].inbox.behind() <= Some(entry.position);
                    match index.filter(is_missing) {
                        None => {}
                        // `default` was removed while its tenant had a backlog.
                        Some(_) if id.is_empty() && self.settings.default.is_none() => {
                            self.drop_unroutable(Unroutable::NoLabel, &entry, now);
                        }
                        Some(index) => are_along[index] = self.offer(index, &entry, now, bytes),
                    }
                }
                Next::Record(_) | Next::End => at = self.head,
            }
        }
        let along = self.tenants.iter_mut().zip(are_along);
        for (tenant, _) in along.filter(|(_, is_along)| *is_along) {
            let is_held = self.holds.of(&tenant.seat.id);
            tenant.inbox.move_on(at, at_ms, &is_held);
            tenant.inbox.rejoin(self.head);
        }
        filled
    }

    /// Offers a record to a tenant, and adds what it takes to `bytes`. Returns whether it had room.
    fn offer(&mut self, index: usize, entry: &Entry, now: Now, bytes: &mut usize) -> bool {
        let (tenant, endpoint) = (&mut self.tenants[index], &self.options.endpoint);
        let due_ms = now.monotonic_ms + endpoint.queue.batch_send_deadline_ms;
        let before = tenant.inbox.bytes();
        let is_held = Holds::of(&self.holds, &tenant.seat.id);
        let had_room = tenant.inbox.offer(entry, &is_held, due_ms);
        *bytes += tenant.inbox.bytes() - before;
        tenant.used_at_ms = now.monotonic_ms;
        if endpoint.send_metadata {
            let layout = Arc::downgrade(&entry.scrape.layout);
            tenant.layouts.insert(entry.scrape.target.key, layout);
        }
        had_room
    }

    /// The index of the tenant for this value of the label, if this shard has it.
    pub(super) fn find(&self, id: &str) -> Result<Option<usize>, Unroutable> {
        match self.indexes.get(id) {
            _ if id.is_empty() && self.settings.default.is_none() => Err(Unroutable::NoLabel),
            None if !id.is_empty() && !is_tenant_id(id) => Err(Unroutable::InvalidId),
            index => Ok(index.copied()),
        }
    }

    fn find_or_add(&mut self, entry: &Entry, now: Now) -> Result<usize, Unroutable> {
        let id = tenant_of(&self.settings.label, &entry.scrape.target);
        if let Some(index) = self.find(id)? {
            return Ok(index);
        }
        let seat = self.seats.take(id, self.settings.count_max);
        let seat = seat.ok_or(Unroutable::TooMany)?;
        Ok(self.add_tenant(seat, self.options.highest_sent, now))
    }

    fn drop_unroutable(&mut self, cause: Unroutable, entry: &Entry, now: Now) {
        let (samples, quiet_until_ms) = &mut self.unroutable[cause as usize];
        *samples += u64::from(positions(&entry.scrape));
        if now.monotonic_ms >= *quiet_until_ms {
            *quiet_until_ms = now.monotonic_ms + UNROUTABLE_QUIET_MS;
            let target = entry.scrape.target.clone();
            self.events.push(Event::Unroutable { cause, target });
        }
    }
}
