//! The queue of an endpoint with `tenant`: sends each target's samples to the tenant that one of
//! its labels names, so that no tenant waits for another.
//!
//! `dealing` puts the log's records into the tenants' inboxes, and `turns` encodes and sends them,
//! with one `ShardQueue` for all. A tenant that does not keep up leaves its records in the log.
//!
//! The label is read from the record's target. What a target exposes, and what
//! `metric_relabel_configs` make of it, is stored with the series and so cannot choose a tenant.

mod dealing;
mod holds;
mod inbox;
mod lane;
mod reporting;
mod saved;
mod seats;
mod turns;

pub(super) use saved::is_unsent;
pub use seats::Seats;

use super::batcher::HURRY_MS;
use super::causes::Cause;
use super::reader::{Filled, PENDING_MS};
use super::routing_reports::{Event, Unroutable};
use super::stats::LastAnswer;
use super::{Notice, Now, Polled, QueueOptions, Request, RequestId, ShardQueue};
use crate::compress::request::Form;
use crate::read::source::LogSource;
use ahash::AHashMap;
use holds::Holds;
use inbox::Inbox;
use lane::TenantLane;
use ringscrape_model::routing::Tenants;
use ringscrape_model::settings::{Endpoint, ProtobufMessage};
use ringscrape_wal::cursor::Part;
use ringscrape_wal::definition::{Layout, Target};
use ringscrape_wal::scrape::Position;
use seats::Seat;
use std::sync::{Arc, Weak};

/// How often the positions are worked out, which takes a look at every tenant.
const CHECKPOINT_MS: u64 = 250;
/// A tenant without samples for this long is forgotten, and no longer counts towards the limit.
const IDLE_MS_MAX: u64 = 15 * 60_000;
/// A stop does not wait for a tenant that has failed for this long.
const DOWN_AFTER_MS: i64 = 2_000;

#[derive(Debug)]
struct Tenant {
    /// Its id is the label's value, which is empty for the default tenant.
    seat: Seat,
    inbox: Inbox,
    lane: Box<TenantLane>,
    /// When the lane has to be polled, even if no records are due.
    wake_at_ms: u64,
    /// Whether the lane took none of the due records at its last turn.
    is_blocked: bool,
    is_failing: bool,
    is_hanging: bool,
    in_flight: usize,
    used_at_ms: u64,
    /// The latest series of each target, from which metadata requests are made.
    layouts: AHashMap<u64, Weak<Layout>>,
}

#[derive(Debug)]
struct InFlight {
    id: RequestId,
    tenant: Arc<str>,
    since_ms: u64,
}

/// One endpoint's queues for all its tenants, in one shard.
#[derive(Debug)]
pub(super) struct TenantQueues {
    options: QueueOptions,
    settings: Tenants,
    shard_count: usize,
    trusts_cursor: bool,
    seats: Arc<Seats>,
    tenants: Vec<Tenant>,
    indexes: AHashMap<Arc<str>, usize>,

    // Reading the log.
    head: Position,
    holds: Holds,
    /// Whether the inboxes have used up their memory: of the tenants that keep up, and of the rest.
    is_crowded: [bool; 2],

    // Sending.
    queue: ShardQueue,
    in_flight: Vec<InFlight>,
    /// Whose turn is next, among the tenants that work and among those that fail.
    turn: [usize; 2],
    awaits_answer: bool,
    is_flushing: bool,
    hurried_until_ms: u64,

    // Saving.
    cursor: (Position, Position),
    /// The position of all tenants that have none of their own.
    shared: Position,
    unsaved: Option<Vec<Part>>,
    checkpoint_at_ms: u64,

    // Reporting.
    /// For each `Unroutable`: the samples, and the earliest time for the next event.
    unroutable: [(u64, u64); Unroutable::ALL.len()],
    last_answer: Option<LastAnswer>,
    last_error: Option<LastAnswer>,
    notices: Vec<Notice>,
    pub(super) events: Vec<Event>,
}

/// The value of the target's `label`; empty if it has none.
fn tenant_of<'a>(label: &str, target: &'a Target) -> &'a str {
    let found = target.labels.iter().find(|(name, _)| **name == *label);
    found.map_or("", |(_, value)| value)
}

/// The settings for the shared `ShardQueue`, which needs metadata only for remote write 2.0.
fn for_encoding(endpoint: &Endpoint) -> Arc<Endpoint> {
    let mut endpoint = endpoint.clone();
    endpoint.send_metadata &= endpoint.protobuf_message == ProtobufMessage::Version2;
    Arc::new(endpoint)
}

impl Tenant {
    fn is_stalled(&self) -> bool {
        self.is_failing || self.is_hanging
    }

    /// Where to read the log again, if the tenant is behind and can use more records.
    fn hungry_from(&self) -> Option<Position> {
        (self.inbox.behind()).filter(|_| !self.is_stalled() && !self.inbox.is_half_full())
    }

    /// The position of the oldest unacknowledged record, apart from those held back.
    fn oldest_unheld(&self) -> Option<Position> {
        let in_batches = self.lane.oldest().into_iter();
        in_batches.chain(self.inbox.oldest_unheld()).min()
    }

    fn oldest(&self) -> Option<Position> {
        let skipped = self.inbox.skipped().map(|(_, from)| from);
        skipped.chain(self.oldest_unheld()).min()
    }

    fn oldest_ms(&self) -> Option<i64> {
        let times = self.lane.sending.oldest_ms().into_iter();
        times.chain(self.inbox.oldest_ms()).min()
    }

    /// Gives the tenant a turn soon, because its lane has changed.
    fn wake(&mut self) {
        (self.wake_at_ms, self.is_blocked) = (0, false);
        self.is_failing = self.lane.sending.is_retrying();
    }
}

impl TenantQueues {
    /// Call `resume` next.
    pub(super) fn new(
        options: QueueOptions,
        settings: Tenants,
        (seats, shard_count): (Arc<Seats>, usize),
        now: Now,
    ) -> Self {
        let inner = QueueOptions {
            endpoint: for_encoding(&options.endpoint),
            ..options.clone()
        };
        let mut queue = ShardQueue::new(inner, now);
        // Records are gathered before they are encoded, so a batch has nothing to wait for.
        queue.flush();
        Self {
            settings,
            shard_count,
            trusts_cursor: false,
            seats,
            tenants: Vec::new(),
            indexes: AHashMap::new(),
            head: options.low_water,
            holds: Holds::default(),
            is_crowded: [false; 2],
            queue,
            in_flight: Vec::new(),
            turn: [0; 2],
            awaits_answer: false,
            is_flushing: false,
            hurried_until_ms: 0,
            cursor: (options.low_water, options.highest_sent),
            shared: options.low_water,
            unsaved: None,
            checkpoint_at_ms: 0,
            unroutable: Default::default(),
            last_answer: None,
            last_error: None,
            notices: Vec::new(),
            events: Vec::new(),
            options,
        }
    }

    fn add_tenant(&mut self, seat: Seat, highest_sent: Position, now: Now) -> usize {
        let options = QueueOptions {
            highest_sent,
            ..self.options.clone()
        };
        let mut lane = Box::new(TenantLane::new(&options, now));
        if self.trusts_cursor {
            lane.sending.trust_cursor();
        }
        self.indexes.insert(seat.id.clone(), self.tenants.len());
        self.tenants.push(Tenant {
            seat,
            inbox: Inbox::default(),
            lane,
            wake_at_ms: 0,
            is_blocked: false,
            is_failing: false,
            is_hanging: false,
            in_flight: 0,
            used_at_ms: now.monotonic_ms,
            layouts: AHashMap::new(),
        });
        self.tenants.len() - 1
    }

    pub(super) fn poll<S: LogSource>(
        &mut self,
        source: &mut S,
        now: Now,
        free: u32,
        out: &mut Vec<Request>,
    ) -> Polled {
        self.mark_hanging(now);
        let requests = out.len();
        let (head, again) = self.deal(source, now);
        let round = self.take_turns(now, free, out);
        self.awaits_answer = round.awaits_answer;
        // An old log is left as soon as it is sent, and a stop may come at any poll.
        let is_urgent = self.is_flushing || self.holds.is_suspended;
        // A cap counts as lost all that the positions do not show as sent.
        let caps = &self.options.endpoint.queue;
        let is_capped = caps.disk_usage_bytes_max > 0 || caps.sample_age_limit_ms > 0;
        if is_urgent
            || (is_capped && out.len() > requests)
            || now.monotonic_ms >= self.checkpoint_at_ms
        {
            self.checkpoint_at_ms = now.monotonic_ms + CHECKPOINT_MS;
            self.checkpoint();
            self.forget_idle(now);
        }
        let is_pending = [head, again].contains(&Filled::Pending);
        let retry_ms = is_pending.then_some(now.monotonic_ms + PENDING_MS);
        Polled {
            more: round.has_worked || [head, again].contains(&Filled::More),
            at_end: head == Filled::AtEnd,
            wake_at_ms: round.wake_at_ms.into_iter().chain(retry_ms).min(),
        }
    }

    fn forget_idle(&mut self, now: Now) {
        let count = self.tenants.len();
        self.tenants.retain(|one| {
            let is_recent = now.monotonic_ms < one.used_at_ms + IDLE_MS_MAX;
            is_recent || one.in_flight > 0 || one.oldest().is_some()
        });
        if self.tenants.len() < count {
            let ids = self.tenants.iter().map(|one| one.seat.id.clone());
            self.indexes = ids.zip(0..).collect();
        }
    }

    pub(super) fn cursor(&self) -> (Position, Position) {
        self.cursor
    }

    pub(super) fn take_parts(&mut self) -> Option<Vec<Part>> {
        self.unsaved.take()
    }

    pub(super) fn know_form(&mut self, form: Form) {
        self.queue.know_form(form);
    }

    pub(super) fn trust_cursor(&mut self) {
        self.trusts_cursor = true;
        (self.tenants.iter_mut()).for_each(|one| one.lane.sending.trust_cursor());
    }

    pub(super) fn set_live(&mut self, is_live: bool) {
        self.holds.is_suspended = !is_live;
    }

    pub(super) fn set_former(&mut self, former: &[Box<str>]) {
        self.queue.set_former(former);
    }

    pub(super) fn flush(&mut self) {
        self.is_flushing = true;
    }

    pub(super) fn hurry(&mut self, now: Now) {
        self.hurried_until_ms = now.monotonic_ms + HURRY_MS;
    }

    pub(super) fn is_drained(&self) -> bool {
        self.tenants.iter().all(|one| match self.is_flushing {
            true => one.oldest_unheld().is_none(),
            false => one.oldest().is_none(),
        })
    }

    /// Whether only tenants that keep failing have unsent samples.
    pub(super) fn is_waiting_futile(&self, now: Now) -> bool {
        let is_down = |answer: &LastAnswer| now.unix_ms - answer.since_ms >= DOWN_AFTER_MS;
        self.tenants.iter().all(|one| {
            let answer = one.lane.sending.answers().0;
            one.oldest_unheld().is_none() || (one.is_failing && answer.is_some_and(is_down))
        })
    }

    pub(super) fn is_searching(&self) -> bool {
        self.awaits_answer
    }

    /// The endpoint must have the same tenant label.
    pub(super) fn reconfigure(&mut self, endpoint: Arc<Endpoint>, now: Now) {
        let inner = for_encoding(&endpoint);
        self.queue.reconfigure(inner.clone(), now);
        for tenant in &mut self.tenants {
            tenant.lane.enter(&mut self.queue, |queue| {
                queue.reconfigure(inner.clone(), now);
            });
            tenant.lane.sending.schedule_metadata(&endpoint, now);
            tenant.wake();
        }
        if let Some(settings) = &endpoint.routing().tenants {
            self.settings = settings.clone();
        }
        self.options.endpoint = endpoint;
    }

    pub(super) fn lose_by(&mut self, until: Position, cause: Cause, samples: u64) {
        self.queue.sender.counters().drop_samples(cause, samples);
        self.head = self.head.max(until);
        for tenant in &mut self.tenants {
            if tenant.oldest().is_some_and(|oldest| oldest < until) {
                tenant.lane.lose(&mut self.queue, until, cause);
                tenant.inbox.lose(until, self.head);
                tenant.wake();
            }
        }
        self.checkpoint();
    }

    pub(super) fn hold(&mut self, handover: u64, targets: &[u64], from: Position) {
        self.holds.hold(handover, targets, from);
    }

    /// Ends a handover for all tenants but the `lacking` ones.
    pub(super) fn let_go(&mut self, handover: u64, lacking: &[&str]) {
        self.holds.let_go(handover, lacking);
        for tenant in &mut self.tenants {
            let is_held = self.holds.of(&tenant.seat.id);
            tenant.inbox.release(&is_held, self.head);
        }
    }

    /// The tenants that lack records before `end`, see `ShardQueue::has_sent`. `None` if the log
    /// has not been read that far.
    pub(super) fn lacking(
        &self,
        end: Position,
        at_end: bool,
        is_here: &dyn Fn(u64) -> bool,
    ) -> Option<Vec<&str>> {
        let lacks = |tenant: &&Tenant| {
            // Another node waits for held records unless they are from the target's latest stay.
            let is_awaited = |(target, from): (u64, Position)| {
                let since = self.holds.starts(&tenant.seat.id, target).max();
                from < end && (!is_here(target) || since.is_none_or(|since| from < since))
            };
            tenant.oldest_unheld().is_some_and(|oldest| oldest < end)
                || tenant.inbox.skipped().any(is_awaited)
        };
        let lacking = self.tenants.iter().filter(lacks);
        (at_end || self.head >= end).then(|| lacking.map(|one| &*one.seat.id).collect())
    }

    pub(super) fn behind(&self, before_ms: i64) -> Vec<&str> {
        let behind = self
            .tenants
            .iter()
            .filter(|one| one.lane.sending.is_behind(before_ms));
        behind.map(|one| &*one.seat.id).collect()
    }

    pub(super) fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    pub(super) fn sweep_derived(&mut self) {
        self.queue.sweep_derived();
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let own = |one: &Tenant| size_of::<(Tenant, TenantLane)>() + one.inbox.bytes();
        self.queue.memory_bytes() + self.tenants.iter().map(own).sum::<usize>()
    }
}
