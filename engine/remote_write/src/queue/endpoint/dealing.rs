//! Reads the log for an endpoint with `tenant`, and deals its records out to the tenants' inboxes.
//!
//! All tenants share one head, which reads each record once. Two more readers serve the lanes
//! behind it. One starts at the farthest and takes along all that it passes, so that after an
//! outage of the receiver the log is not read once for each tenant. The other starts at the
//! nearest, so that a short backlog does not wait for a long one.
//!
//! The label is read from the record's target. What a target exposes, and what
//! `metric_relabel_configs` make of it, is stored with the series and so cannot choose a tenant.

use super::EndpointQueue;
use super::seats::{Seat, Seats};
use super::tenant::{Tenant, gate, tenant_of};
use crate::encode::positions;
use crate::queue::Now;
use crate::queue::inbox::INBOX_BYTES_MAX;
use crate::queue::lanes::{Record, Section};
use crate::queue::reader::Filled;
use crate::queue::routing_reports::{Event, Unroutable};
use crate::queue::stream::Stream;
use crate::read::source::{LogSource, Next};
use ahash::AHashMap;
use ringscrape_model::routing::{Tenants, is_tenant_id};
use ringscrape_wal::definition::Route;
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
/// A tenant without samples for this long is forgotten, and no longer counts towards the limit.
const IDLE_MS_MAX: u64 = 15 * 60_000;
/// So many tenants may each make small requests as often as an endpoint without tenants.
const PROMPT_TENANTS_MAX: usize = 4;
/// A head that is at older records is in a backlog.
const HEAD_LAG_MS_MAX: i64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Dealer {
    pub(super) seats: Arc<Seats>,
    pub(super) indexes: AHashMap<Arc<str>, usize>,
    pub(super) head: Position,
    /// Like `Step::head_ms`.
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

impl Dealer {
    pub(super) fn new(seats: Arc<Seats>) -> Self {
        Self {
            seats,
            ..Self::default()
        }
    }

    /// Whether the inboxes of such streams as this have used up their memory.
    pub(super) fn is_crowded(&self, stream: &Stream) -> bool {
        self.bytes[class(stream)] >= [BYTES_MAX, BYTES_MAX * 3 / 4][class(stream)]
    }
}

/// The stream's index in `Dealer::bytes`.
fn class(stream: &Stream) -> usize {
    usize::from(stream.lanes.behind().is_some())
}

fn is_stalled(stream: &Stream, is_hanging: bool) -> bool {
    is_hanging || stream.is_stuck || stream.is_paused || stream.step.is_ahead
}

/// Where to read the log again, if the stream is behind and can use more records.
fn hungry_from(stream: &Stream, is_hanging: bool) -> Option<Position> {
    let behind = stream.lanes.behind();
    behind.filter(|_| !is_stalled(stream, is_hanging) && !stream.inbox.is_half_full())
}

impl EndpointQueue {
    pub(super) fn settings(&self) -> &Tenants {
        (self.routing.tenants.as_ref()).expect("BUG: the endpoint has no tenants")
    }

    /// Deals records out. Returns why the head stopped, and why the other readers did.
    pub(super) fn deal<S: LogSource>(&mut self, source: &mut S, now: Now) -> (Filled, Filled) {
        let head = source.place_of(self.dealer.head);
        if head != self.dealer.head {
            self.freeze(self.dealer.head);
            self.dealer.head = head;
            self.each_stream(|stream, _| stream.follow(source));
        }
        self.count_inboxes();
        let bytes = self.dealer.bytes;
        if bytes.iter().any(|bytes| *bytes >= BYTES_MAX / 2) {
            // New samples can go first only once the head has got to them.
            let must_go_on = self.window_ms().is_some() && self.dealer.is_behind;
            self.each_stream(|stream, is_hanging| {
                let is_in_the_way = must_go_on && bytes[0] >= BYTES_MAX && class(stream) == 0;
                if is_in_the_way || is_stalled(stream, is_hanging) {
                    stream.put_back();
                }
            });
            self.count_inboxes();
        }
        let head = self.deal_new(source, now);
        let mut again = Filled::AtEnd;
        for reader in 0..2 {
            let starts = self.tenants.iter().flat_map(|tenant| {
                (tenant.streams.iter()).filter_map(|one| hungry_from(one, tenant.is_hanging))
            });
            let (farthest, nearest) = (starts.clone().min(), starts.max());
            let Some(start) = [farthest, nearest.filter(|_| nearest > farthest)][reader] else {
                break;
            };
            let section = Section {
                source: &mut *source,
                reader,
                end: self.dealer.head,
            };
            let filled = self.deal_again(section, start, now);
            if again == Filled::AtEnd || filled == Filled::More {
                again = filled;
            }
        }
        (head, again)
    }

    /// Calls `work` with each stream, and whether its tenant hangs.
    fn each_stream(&mut self, mut work: impl FnMut(&mut Stream, bool)) {
        for tenant in &mut self.tenants {
            (tenant.streams.iter_mut()).for_each(|stream| work(stream, tenant.is_hanging));
        }
    }

    fn count_inboxes(&mut self) {
        let mut bytes = [0; 2];
        (self.streams()).for_each(|stream| bytes[class(stream)] += stream.inbox.bytes());
        self.dealer.bytes = bytes;
    }

    fn deal_new<S: LogSource>(&mut self, source: &mut S, now: Now) -> Filled {
        let mut samples = 0;
        for _ in 0..READS_MAX {
            if self.dealer.is_fenced {
                return Filled::AtEnd;
            } else if self.dealer.bytes[0] >= BYTES_MAX {
                return Filled::NoRoom;
            } else if samples >= SAMPLES_MAX {
                break;
            }
            let entry = match source.next(self.dealer.head) {
                Next::End => {
                    (self.dealer.is_behind, self.dealer.head_ms) = (false, Some(i64::MAX));
                    return Filled::AtEnd;
                }
                Next::Pending => return Filled::Pending,
                Next::Skip { next } => {
                    self.dealer.head = next;
                    continue;
                }
                Next::Record(entry) => entry,
            };
            samples += positions(&entry.scrape);
            match self.find_or_add(&entry, now) {
                Ok(index) => {
                    self.offer(index, &entry, true, now);
                    self.dealer.is_fenced =
                        self.window_ms().is_none() && self.fences.stop_all_at(entry.position);
                }
                Err(cause) => self.drop_unroutable(cause, &entry, now),
            }
            (self.dealer.head, self.dealer.head_ms) = (entry.end, Some(entry.scrape.timestamp_ms));
            let lag_ms = now.unix_ms.saturating_sub(entry.scrape.timestamp_ms);
            self.dealer.is_behind = lag_ms > HEAD_LAG_MS_MAX;
        }
        Filled::More
    }

    /// Reads the log again from `start`, for all hungry streams that are not further behind.
    fn deal_again<S: LogSource>(
        &mut self,
        mut section: Section<'_, S>,
        start: Position,
        now: Now,
    ) -> Filled {
        self.each_stream(|one, is_hanging| {
            one.is_along = hungry_from(one, is_hanging) >= Some(start);
        });
        // The first reader leaves room for the second.
        let bytes_max = [BYTES_MAX * 3 / 4, BYTES_MAX][section.reader];
        let (mut at, mut at_ms, mut samples, mut filled) = (start, None, 0, Filled::More);
        for _ in 0..READS_MAX {
            if self.dealer.bytes[1] >= bytes_max {
                filled = Filled::NoRoom;
            }
            if filled != Filled::More || samples >= SAMPLES_MAX {
                break;
            }
            match section.next(at) {
                Next::End => break,
                Next::Pending => filled = Filled::Pending,
                Next::Skip { next } => at = next,
                Next::Record(entry) => {
                    (at, at_ms) = (entry.end, Some(entry.scrape.timestamp_ms));
                    samples += positions(&entry.scrape);
                    let id = tenant_of(&self.settings().label, &entry.scrape.target);
                    if let Some(index) = self.dealer.indexes.get(id) {
                        self.offer(*index, &entry, false, now);
                    }
                }
            }
        }
        self.each_stream(|stream, _| {
            if stream.is_along {
                stream.lanes.move_to(at, at_ms);
                stream.lanes.merge(stream.head(section.end));
                if stream.lanes.behind().is_none() {
                    stream.inbox.due_ms = 0;
                }
            }
        });
        filled
    }

    /// When a tenant's few samples are due. A cluster's node sends them early, but that must not
    /// multiply its requests by the number of tenants.
    fn due_ms(&self, now: Now) -> u64 {
        let rounds = self.tenants.len().div_ceil(PROMPT_TENANTS_MAX) as u64;
        self.pipeline.batcher.due_ms(rounds, now)
    }

    /// Offers a record to a tenant, from the head or else from a reader behind it.
    fn offer(&mut self, index: usize, entry: &Entry, is_head: bool, now: Now) {
        let due_ms = self.due_ms(now);
        let is_routable = !self.tenants[index].id.is_empty() || self.settings().default.is_some();
        let (tenant, endpoint) = (&mut self.tenants[index], &self.options.endpoint);
        let record = Record::of(entry);
        tenant.used_at_ms = now.monotonic_ms;
        let mut streams = tenant.streams.iter_mut().enumerate();
        let Some((number, stream)) = streams.find(|(_, it)| it.range.contains(&entry.position))
        else {
            return;
        };
        let (gate, at_ms) = (
            gate(&self.fences, &tenant.id, number),
            Some(record.timestamp_ms),
        );
        let is_taken = match is_head {
            true => stream.lanes.head_takes(record, gate),
            false => stream.is_along && stream.lanes.free_take(record, gate),
        };
        let is_begun = stream.inbox.read.samples_taken_of(record.position) > 0;
        let is_held =
            || stream.batches.closed.holds_back(record.target) || stream.step.pushed.holds(record);
        if !is_taken || (!is_begun && stream.lanes.holds(record, is_held)) {
            return;
        } else if !is_routable {
            // `default` was removed while its tenant had a backlog.
            return self.drop_unroutable(Unroutable::NoLabel, entry, now);
        }
        let (bytes, before) = (&mut self.dealer.bytes[class(stream)], stream.inbox.bytes());
        if before < INBOX_BYTES_MAX && *bytes < BYTES_MAX {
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
            stream.is_along = false;
        }
    }

    /// The index of the tenant for this value of the label, if this shard has it.
    pub(super) fn find(&self, id: &str) -> Result<Option<usize>, Unroutable> {
        match self.dealer.indexes.get(id) {
            _ if id.is_empty() && self.settings().default.is_none() => Err(Unroutable::NoLabel),
            None if !id.is_empty() && !is_tenant_id(id) => Err(Unroutable::InvalidId),
            index => Ok(index.copied()),
        }
    }

    fn find_or_add(&mut self, entry: &Entry, now: Now) -> Result<usize, Unroutable> {
        let id = tenant_of(&self.settings().label, &entry.scrape.target);
        let is_scraped = !entry.scrape.route.has(Route::PUSHED);
        if let Some(index) = self.find(id)? {
            if is_scraped && let Some(seat) = &mut self.tenants[index].seat {
                seat.note_scraped();
            }
            return Ok(index);
        }
        let count_max = is_scraped.then_some(self.settings().count_max);
        let seat = self.dealer.seats.take(id, count_max);
        let seat = seat.ok_or(Unroutable::TooMany)?;
        let cursor = (self.dealer.head, self.options.highest_sent);
        Ok(self.add_tenant(Some(seat), cursor, now))
    }

    pub(super) fn add_tenant(
        &mut self,
        seat: Option<Seat>,
        cursor: (Position, Position),
        now: Now,
    ) -> usize {
        let mut tenant = Tenant::new(seat, self.new_stream(cursor, now), now.monotonic_ms);
        self.in_step.add(&mut tenant.streams[0]);
        (self.dealer.indexes).insert(tenant.id.clone(), self.tenants.len());
        self.tenants.push(tenant);
        self.tenants.len() - 1
    }

    pub(super) fn forget_idle(&mut self, now: Now) {
        let count = self.tenants.len();
        self.tenants.retain(|one| {
            let is_recent = now.monotonic_ms < one.used_at_ms + IDLE_MS_MAX;
            let stays =
                is_recent || one.in_flight > 0 || one.is_split() || one.newest().oldest().is_some();
            if !stays {
                self.in_step.withdraw(&one.id, now);
            }
            stays
        });
        if self.tenants.len() < count {
            let ids = self.tenants.iter().map(|one| one.id.clone());
            self.dealer.indexes = ids.zip(0..).collect();
        }
    }

    fn drop_unroutable(&mut self, cause: Unroutable, entry: &Entry, now: Now) {
        let (samples, quiet_until_ms) = &mut self.dealer.unroutable[cause as usize];
        *samples += u64::from(positions(&entry.scrape));
        if now.monotonic_ms >= *quiet_until_ms {
            *quiet_until_ms = now.monotonic_ms + UNROUTABLE_QUIET_MS;
            let target = entry.scrape.target.clone();
            self.events.push(Event::Unroutable { cause, target });
        }
    }
}
