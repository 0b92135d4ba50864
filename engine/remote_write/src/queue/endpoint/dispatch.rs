//! Reads the WAL for an endpoint with `tenant`, and dispatches its records to the tenants' inboxes.
//!
//! All tenants share one *head* reader, which reads each record once. Two catch-up readers serve
//! the lanes behind the head. One starts at the oldest lane and serves every lane that it passes,
//! so that after an outage of the receiver the WAL is not read once for each tenant. The other
//! starts at the newest lane, so that a short backlog does not wait for a long one.
//!
//! The tenant label is read from the record's target. Labels that a target exposes, or that
//! `metric_relabel_configs` set, are stored with the series and so cannot choose a tenant.

use super::EndpointQueue;
use super::tenant::{Tenant, gate, tenant_of};
use super::tenant_permits::{TenantPermit, TenantPermits};
use crate::encode::positions;
use crate::queue::Now;
use crate::queue::inbox::INBOX_BYTES_MAX;
use crate::queue::lanes::{BoundedSource, RecordInfo};
use crate::queue::reader::StopReason;
use crate::queue::routing_reports::{Event, Unroutable};
use crate::queue::stream::Stream;
use crate::read::source::{LogSource, Next};
use ahash::AHashMap;
use ringscrape_model::routing::{Tenants, is_tenant_id};
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::tail::Entry;
use std::sync::Arc;

/// The memory limit for the inboxes of all tenants that keep up. Tenants that are behind have a
/// second budget of this size.
const INBOXES_BYTES_MAX: usize = 8 << 20;
/// The most records, and about the most samples, that one reader reads in a poll.
const READS_MAX: u32 = 512;
const SAMPLES_MAX: u32 = 100_000;
/// The minimum time between two events about samples that have no tenant for the same cause.
const UNROUTABLE_QUIET_MS: u64 = 10 * 60_000;
/// A tenant without samples for this long is forgotten, and no longer counts towards the limit.
const IDLE_MS_MAX: u64 = 15 * 60_000;
/// Up to this many tenants, each sends small batches as often as an endpoint without tenants.
const FULL_RATE_TENANTS_MAX: usize = 4;
/// The head counts as being in a backlog when its records are older than this.
const HEAD_LAG_MS_MAX: i64 = 10_000;

/// The state of dispatching the WAL's records to tenants.
#[derive(Debug, Default)]
pub(super) struct Dispatcher {
    pub(super) tenant_permits: Arc<TenantPermits>,
    /// The index in `EndpointQueue::tenants` of each tenant id.
    pub(super) tenant_indexes: AHashMap<Arc<str>, usize>,
    pub(super) head: Position,
    /// The time of the record at the head; `i64::MAX` at the end of the WAL, `None` before any
    /// read.
    pub(super) head_ms: Option<i64>,
    /// Whether the head is in a backlog.
    pub(super) is_behind: bool,
    /// Whether the head waits at a fence that holds back everything.
    pub(super) is_fenced: bool,
    /// The memory of the inboxes: of the streams that keep up, and of the rest.
    bytes: [usize; 2],
    /// For each `Unroutable`: the samples, and the earliest time for the next event.
    pub(super) unroutable: [(u64, u64); Unroutable::ALL.len()],
}

impl Dispatcher {
    pub(super) fn new(tenant_permits: Arc<TenantPermits>) -> Self {
        Self {
            tenant_permits,
            ..Self::default()
        }
    }

    /// Whether the memory budget that this stream's inbox counts against is used up.
    pub(super) fn is_over_budget(&self, stream: &Stream) -> bool {
        self.bytes[budget_index(stream)]
            >= [INBOXES_BYTES_MAX, INBOXES_BYTES_MAX * 3 / 4][budget_index(stream)]
    }
}

/// The stream's index in `Dispatcher::bytes`.
fn budget_index(stream: &Stream) -> usize {
    usize::from(stream.lanes.catch_up_position().is_some())
}

fn is_stalled(stream: &Stream, is_hanging: bool) -> bool {
    is_hanging || stream.is_stuck || stream.is_paused || stream.lead_limit.is_ahead
}

/// Where to read the WAL again, if the stream is behind and can use more records.
fn catch_up_from(stream: &Stream, is_hanging: bool) -> Option<Position> {
    let behind = stream.lanes.catch_up_position();
    behind.filter(|_| !is_stalled(stream, is_hanging) && !stream.inbox.is_half_full())
}

impl EndpointQueue {
    pub(super) fn tenant_settings(&self) -> &Tenants {
        self.routing
            .tenants
            .as_ref()
            .expect("BUG: the endpoint has no tenants")
    }

    /// Dispatches records to the inboxes. Returns why the head stopped, and why the catch-up
    /// readers did.
    pub(super) fn dispatch<S: LogSource>(
        &mut self,
        source: &mut S,
        now: Now,
    ) -> (StopReason, StopReason) {
        let head = source.place_of(self.dispatcher.head);
        if head != self.dispatcher.head {
            self.freeze_cursor(self.dispatcher.head);
            self.dispatcher.head = head;
            self.each_stream(|stream, _| stream.follow_rewrite(source));
        }
        self.count_inboxes();
        let bytes = self.dispatcher.bytes;
        if bytes.iter().any(|bytes| *bytes >= INBOXES_BYTES_MAX / 2) {
            // With `fresh_first`, the head must keep moving, or it would never reach the new
            // samples.
            let must_go_on = self.out_of_order_window_ms().is_some() && self.dispatcher.is_behind;
            self.each_stream(|stream, is_hanging| {
                let is_in_the_way =
                    must_go_on && bytes[0] >= INBOXES_BYTES_MAX && budget_index(stream) == 0;
                if is_in_the_way || is_stalled(stream, is_hanging) {
                    stream.evict_inbox();
                }
            });
            self.count_inboxes();
        }
        let head = self.dispatch_new(source, now);
        let mut again = StopReason::AtEnd;
        for reader in 0..2 {
            let starts = self.tenants.iter().flat_map(|tenant| {
                tenant
                    .streams
                    .iter()
                    .filter_map(|stream| catch_up_from(stream, tenant.is_hanging))
            });
            let farthest = starts.clone().min();
            let nearest = starts.max();
            let Some(start) = [farthest, nearest.filter(|_| nearest > farthest)][reader] else {
                break;
            };
            let section = BoundedSource {
                source: &mut *source,
                reader,
                end: self.dispatcher.head,
            };
            let filled = self.dispatch_backlog(section, start, now);
            if again == StopReason::AtEnd || filled == StopReason::PollLimit {
                again = filled;
            }
        }
        (head, again)
    }

    /// Calls `work` with each stream, and whether its tenant hangs.
    fn each_stream(&mut self, mut work: impl FnMut(&mut Stream, bool)) {
        for tenant in &mut self.tenants {
            tenant
                .streams
                .iter_mut()
                .for_each(|stream| work(stream, tenant.is_hanging));
        }
    }

    fn count_inboxes(&mut self) {
        let mut bytes = [0; 2];
        self.streams()
            .for_each(|stream| bytes[budget_index(stream)] += stream.inbox.bytes());
        self.dispatcher.bytes = bytes;
    }

    fn dispatch_new<S: LogSource>(&mut self, source: &mut S, now: Now) -> StopReason {
        let mut samples = 0;
        for _ in 0..READS_MAX {
            if self.dispatcher.is_fenced {
                return StopReason::AtEnd;
            } else if self.dispatcher.bytes[0] >= INBOXES_BYTES_MAX {
                return StopReason::NoCapacity;
            } else if samples >= SAMPLES_MAX {
                break;
            }
            let entry = match source.next(self.dispatcher.head) {
                Next::End => {
                    self.dispatcher.is_behind = false;
                    self.dispatcher.head_ms = Some(i64::MAX);
                    return StopReason::AtEnd;
                }
                Next::Pending => return StopReason::Pending,
                Next::Skip { next } => {
                    self.dispatcher.head = next;
                    continue;
                }
                Next::Record(entry) => entry,
            };
            samples += positions(&entry.scrape);
            match self.find_or_add_tenant(&entry, now) {
                Ok(index) => {
                    self.offer(index, &entry, true, now);
                    self.dispatcher.is_fenced = self.out_of_order_window_ms().is_none()
                        && self.fences.blocks_all_at(entry.position);
                }
                Err(cause) => self.drop_unroutable(cause, &entry, now),
            }
            self.dispatcher.head = entry.end;
            self.dispatcher.head_ms = Some(entry.scrape.timestamp_ms);
            let lag_ms = now.unix_ms.saturating_sub(entry.scrape.timestamp_ms);
            self.dispatcher.is_behind = lag_ms > HEAD_LAG_MS_MAX;
        }
        StopReason::PollLimit
    }

    /// Reads the WAL again from `start`, for all streams that need records from there or later.
    fn dispatch_backlog<S: LogSource>(
        &mut self,
        mut section: BoundedSource<'_, S>,
        start: Position,
        now: Now,
    ) -> StopReason {
        self.each_stream(|stream, is_hanging| {
            stream.is_served_by_reader = catch_up_from(stream, is_hanging) >= Some(start);
        });
        // The first catch-up reader leaves a quarter of the memory for the second.
        let bytes_max = [INBOXES_BYTES_MAX * 3 / 4, INBOXES_BYTES_MAX][section.reader];
        let mut at = start;
        let mut at_ms = None;
        let mut samples = 0;
        let mut filled = StopReason::PollLimit;
        for _ in 0..READS_MAX {
            if self.dispatcher.bytes[1] >= bytes_max {
                filled = StopReason::NoCapacity;
            }
            if filled != StopReason::PollLimit || samples >= SAMPLES_MAX {
                break;
            }
            match section.next(at) {
                Next::End => break,
                Next::Pending => filled = StopReason::Pending,
                Next::Skip { next } => at = next,
                Next::Record(entry) => {
                    at = entry.end;
                    at_ms = Some(entry.scrape.timestamp_ms);
                    samples += positions(&entry.scrape);
                    let id = tenant_of(&self.tenant_settings().label, &entry.scrape.target);
                    if let Some(index) = self.dispatcher.tenant_indexes.get(id) {
                        self.offer(*index, &entry, false, now);
                    }
                }
            }
        }
        self.each_stream(|stream, _| {
            if stream.is_served_by_reader {
                stream.lanes.move_to(at, at_ms);
                stream.lanes.merge(stream.head(section.end));
                if stream.lanes.catch_up_position().is_none() {
                    stream.inbox.due_ms = 0;
                }
            }
        });
        filled
    }

    /// When a tenant's small batch is due. A node of a cluster sends small batches early, so the
    /// wait grows with the number of tenants to keep the request rate bounded.
    fn due_ms(&self, now: Now) -> u64 {
        let rounds = self.tenants.len().div_ceil(FULL_RATE_TENANTS_MAX) as u64;
        self.pipeline.batcher.due_ms(rounds, now)
    }

    /// Offers a record to a tenant. It was read by the head if `is_head`, else by a catch-up
    /// reader.
    fn offer(&mut self, index: usize, entry: &Entry, is_head: bool, now: Now) {
        let due_ms = self.due_ms(now);
        let is_routable =
            !self.tenants[index].id.is_empty() || self.tenant_settings().default.is_some();
        let tenant = &mut self.tenants[index];
        let endpoint = &self.options.endpoint;
        let record = RecordInfo::of(entry);
        tenant.used_at_ms = now.monotonic_ms;
        let mut streams = tenant.streams.iter_mut().enumerate();
        let Some((number, stream)) =
            streams.find(|(_, stream)| stream.range.contains(&entry.position))
        else {
            return;
        };
        let gate = gate(&self.fences, &tenant.id, number);
        let at_ms = Some(record.timestamp_ms);
        let is_taken = match is_head {
            true => stream.lanes.head_takes(record, gate),
            false => stream.is_served_by_reader && stream.lanes.free_lanes_take(record, gate),
        };
        let is_begun = stream.inbox.read.samples_taken_of(record.position) > 0;
        let is_held = || {
            stream.batches.flow.holds_back(record.target) || stream.lead_limit.pushed.holds(record)
        };
        if !is_taken || (!is_begun && stream.lanes.hold_if_needed(record, is_held)) {
            return;
        } else if !is_routable {
            // `default` was removed while its tenant had a backlog.
            return self.drop_unroutable(Unroutable::NoLabel, entry, now);
        }
        let bytes = &mut self.dispatcher.bytes[budget_index(stream)];
        let before = stream.inbox.bytes();
        if before < INBOX_BYTES_MAX && *bytes < INBOXES_BYTES_MAX {
            stream.inbox.push(entry, due_ms);
            *bytes += stream.inbox.bytes() - before;
            if endpoint.send_metadata {
                let layout = Arc::downgrade(&entry.scrape.layout);
                tenant.layouts.insert(record.target, layout);
            }
        } else if is_head {
            stream.lanes.split_all(entry.position, at_ms, None);
        } else {
            stream.lanes.move_to(entry.position, at_ms);
            stream.is_served_by_reader = false;
        }
    }

    /// The index of the tenant for this value of the label, if this shard has it.
    pub(super) fn find_tenant(&self, id: &str) -> Result<Option<usize>, Unroutable> {
        match self.dispatcher.tenant_indexes.get(id) {
            _ if id.is_empty() && self.tenant_settings().default.is_none() => {
                Err(Unroutable::NoLabel)
            }
            None if !id.is_empty() && !is_tenant_id(id) => Err(Unroutable::InvalidId),
            index => Ok(index.copied()),
        }
    }

    fn find_or_add_tenant(&mut self, entry: &Entry, now: Now) -> Result<usize, Unroutable> {
        let id = tenant_of(&self.tenant_settings().label, &entry.scrape.target);
        let is_scraped = !entry.scrape.route.has(Route::PUSHED);
        if let Some(index) = self.find_tenant(id)? {
            if is_scraped && let Some(permit) = &mut self.tenants[index].permit {
                permit.note_scraped();
            }
            return Ok(index);
        }
        let count_max = is_scraped.then_some(self.tenant_settings().count_max);
        let permit = self.dispatcher.tenant_permits.acquire(id, count_max);
        let permit = permit.ok_or(Unroutable::TooMany)?;
        let cursor = (self.dispatcher.head, self.options.highest_sent);
        Ok(self.add_tenant(Some(permit), cursor, now))
    }

    pub(super) fn add_tenant(
        &mut self,
        permit: Option<TenantPermit>,
        cursor: (Position, Position),
        now: Now,
    ) -> usize {
        let mut tenant = Tenant::new(permit, self.new_stream(cursor, now), now.monotonic_ms);
        self.watermark_sync.add(&mut tenant.streams[0]);
        self.dispatcher
            .tenant_indexes
            .insert(tenant.id.clone(), self.tenants.len());
        self.tenants.push(tenant);
        self.tenants.len() - 1
    }

    pub(super) fn remove_idle_tenants(&mut self, now: Now) {
        let count = self.tenants.len();
        self.tenants.retain(|tenant| {
            let is_recent = now.monotonic_ms < tenant.used_at_ms + IDLE_MS_MAX;
            let stays = is_recent
                || tenant.in_flight > 0
                || tenant.is_split()
                || tenant.newest_stream().oldest().is_some();
            if !stays {
                self.watermark_sync.withdraw(&tenant.id, now);
            }
            stays
        });
        if self.tenants.len() < count {
            let ids = self.tenants.iter().map(|tenant| tenant.id.clone());
            self.dispatcher.tenant_indexes = ids.zip(0..).collect();
        }
    }

    fn drop_unroutable(&mut self, cause: Unroutable, entry: &Entry, now: Now) {
        let (samples, quiet_until_ms) = &mut self.dispatcher.unroutable[cause as usize];
        *samples += u64::from(positions(&entry.scrape));
        if now.monotonic_ms >= *quiet_until_ms {
            *quiet_until_ms = now.monotonic_ms + UNROUTABLE_QUIET_MS;
            let target = entry.scrape.target.clone();
            self.events.push(Event::Unroutable { cause, target });
        }
    }
}
