//! Gives the tenants turns at sending, so that none uses up the requests of the others.
//!
//! The shards that are sending share `max_shards`, so each has an *allowance* of requests in
//! flight. A request that takes long stops counting against it, and its tenant starts no more.
//! Tenants whose requests fail go last, with one request each.

use super::EndpointQueue;
use super::tenant::{Tenant, gate};
use super::tenant_permits::CloneCounter;
use crate::compress::request::Message;
use crate::encode::metadata::Metadata;
use crate::queue::reader::{PENDING_RETRY_MS, StopReason};
use crate::queue::stats::LastAnswer;
use crate::queue::stream::Stream;
use crate::queue::{Now, Polled, Request, RequestId};
use crate::read::source::LogSource;
use std::sync::{Arc, Weak};

/// From this age on, a request counts as hanging.
const HANGING_MS: u64 = 1_000;
/// A shard may have this many requests in flight, however many the other shards use.
const ALLOWANCE_MIN: usize = 2;
/// Including hanging requests, at most this many times the sum of all allowances is in flight.
/// Failing tenants may use half of that.
const OVERCOMMIT_FACTOR: usize = 4;
/// About the most samples that one poll encodes.
const SAMPLES_MAX: u64 = 10_000;
/// A stream with unfinished work is polled at least this often, like any other queue.
const POLL_INTERVAL_MS_MAX: u64 = 1_000;

#[derive(Debug)]
pub(super) struct TenantRequest {
    id: RequestId,
    tenant: Arc<str>,
    since_ms: u64,
    /// The request's entries in the counters of `TenantPermits`. All requests of a queue share the
    /// `sender` entry.
    sender: Arc<CloneCounter>,
    _request: CloneCounter,
    responsive: Option<CloneCounter>,
}

/// The state of scheduling tenants' requests in round-robin order.
#[derive(Debug, Default)]
pub(super) struct TenantScheduler {
    shard_count: usize,
    pub(super) in_flight: Vec<TenantRequest>,
    /// For each `rank`, the tenant whose turn is next.
    next: [usize; 3],
    /// Whether a stream cannot go on until a response arrives.
    pub(super) awaits_response: bool,
    /// The latest response of any tenant, and the latest error response.
    pub(super) responses: (Option<LastAnswer>, Option<LastAnswer>),
}

impl TenantScheduler {
    pub(super) fn new(shard_count: usize) -> Self {
        Self {
            shard_count,
            ..Self::default()
        }
    }
}

impl EndpointQueue {
    pub(super) fn poll_tenants<S: LogSource>(
        &mut self,
        source: &mut S,
        now: Now,
        free: u32,
        out: &mut Vec<Request>,
    ) -> Polled {
        let mut hanging = 0;
        for request in &mut self.turns.in_flight {
            if now.monotonic_ms >= request.since_ms + HANGING_MS {
                self.tenants[self.dispatcher.tenant_indexes[&request.tenant]].is_hanging = true;
                request.responsive = None;
                hanging += 1;
            }
        }
        let (head, again) = self.dispatch(source, now);
        self.sync_watermarks(now);
        let (has_worked, mut wake_at_ms) = self.take_turns(hanging, now, free, out);
        if [head, again].contains(&StopReason::Pending) {
            wake_at_ms = wake_at_ms.min(now.monotonic_ms + PENDING_RETRY_MS);
        }
        Polled {
            more: has_worked || [head, again].contains(&StopReason::PollLimit),
            at_end: head == StopReason::AtEnd,
            wake_at_ms: Some(wake_at_ms).filter(|at_ms| *at_ms < u64::MAX),
        }
    }

    /// Streams of a lower rank go first. With `fresh_first`, backlogs come after new samples.
    fn rank(&self, tenant: &Tenant, number: usize) -> usize {
        let stream = &tenant.streams[number];
        let is_backlog = || match tenant.is_split() {
            true => number + 1 < tenant.streams.len(),
            false => stream.lanes.catch_up_position().is_some(),
        };
        match stream.is_failing {
            true => 2,
            false => usize::from(self.out_of_order_window_ms().is_some() && is_backlog()),
        }
    }

    /// Appends about `free` requests to `out`, at most. Returns whether a stream had a turn, so
    /// that more may be possible at once, and when the next is due.
    fn take_turns(
        &mut self,
        hanging: usize,
        now: Now,
        free: u32,
        out: &mut Vec<Request>,
    ) -> (bool, u64) {
        let mut has_worked = false;
        let mut wake_at_ms = u64::MAX;
        let now_ms = now.monotonic_ms;
        let count = self.tenants.len();
        let out_max = out.len() + free as usize;
        let mut samples = 0;
        self.turns.awaits_response = false;
        let has_backlogs = self.out_of_order_window_ms().is_some();
        for rank in (0..3).filter(|rank| *rank != 1 || has_backlogs) {
            let start = self.turns.next[rank];
            for index in (start..start + count).map(|index| index % count) {
                for number in 0..self.tenants[index].streams.len() {
                    let tenant = &self.tenants[index];
                    let stream = &tenant.streams[number];
                    if stream.is_paused
                        || stream.lead_limit.is_ahead
                        || self.rank(tenant, number) != rank
                    {
                        continue;
                    }
                    let records_ms = self.records_due_ms(stream, now);
                    let due_ms = stream.wake_at_ms.min(records_ms);
                    if due_ms > now_ms {
                        self.turns.awaits_response |= stream.is_blocked;
                        wake_at_ms = wake_at_ms.min(due_ms);
                        continue;
                    }
                    let free = out_max.saturating_sub(out.len());
                    match self.requests_allowed(tenant, stream, hanging).min(free) {
                        0 => self.turns.awaits_response = true,
                        _ if samples >= SAMPLES_MAX => {}
                        free => {
                            let are_due = records_ms <= now_ms;
                            samples += self.take_turn(index, number, are_due, now, free, out);
                            self.turns.next[rank] = index + 1;
                            has_worked = true;
                        }
                    }
                }
            }
        }
        let awaited = self
            .turns
            .in_flight
            .iter()
            .filter(|_| self.turns.awaits_response);
        let hanging_at = awaited.map(|flight| flight.since_ms + HANGING_MS);
        let hanging_at = hanging_at.filter(|at_ms| *at_ms > now_ms);
        (has_worked, hanging_at.fold(wake_at_ms, u64::min))
    }

    /// When the stream's inbox is to be encoded.
    fn records_due_ms(&self, stream: &Stream, now: Now) -> u64 {
        let inbox = &stream.inbox;
        if inbox.first().is_none() || stream.is_blocked {
            return u64::MAX;
        }
        let is_full = inbox.samples() >= self.options.endpoint.queue.samples_per_send_max.into();
        let is_urgent = self.is_flushing
            || stream.lead_limit.limit_ms.is_some()
            || self.pipeline.batcher.is_sending_early(now);
        match is_full || inbox.is_half_full() || self.dispatcher.is_over_budget(stream) || is_urgent
        {
            true => 0,
            false => inbox.due_ms,
        }
    }

    /// How many requests the stream may start, given the number of `hanging` requests of all
    /// tenants.
    fn requests_allowed(&self, tenant: &Tenant, stream: &Stream, hanging: usize) -> usize {
        let requests_max = self.options.endpoint.queue.requests_in_flight_max as usize;
        let tenant_permits = &self.dispatcher.tenant_permits;
        let in_flight = self.turns.in_flight.len();
        let senders = tenant_permits.senders.get() + usize::from(in_flight == 0);
        let of_others = tenant_permits
            .responsive_requests
            .get()
            .saturating_sub(in_flight - hanging);
        let unused = requests_max.saturating_sub(of_others);
        let allowance = requests_max
            .div_ceil(senders)
            .min(unused)
            .max(ALLOWANCE_MIN);
        let all_max = requests_max.max(ALLOWANCE_MIN * self.turns.shard_count) * OVERCOMMIT_FACTOR;
        let (own_max, all_max) = match (tenant.is_hanging, stream.is_failing) {
            (true, _) => return 0,
            (false, true) => (1, all_max / 2),
            (false, false) => (allowance / 2, all_max),
        };
        own_max
            .saturating_sub(tenant.in_flight)
            .min(allowance.saturating_sub(in_flight - hanging))
            .min(all_max.saturating_sub(tenant_permits.requests.get()))
    }

    /// Sends the due requests of a tenant's stream. Returns how many samples have left its inbox.
    fn take_turn(
        &mut self,
        index: usize,
        number: usize,
        are_due: bool,
        now: Now,
        free: usize,
        out: &mut Vec<Request>,
    ) -> u64 {
        let tenant = &mut self.tenants[index];
        let pipeline = &mut self.pipeline;
        let stream = &mut tenant.streams[number];
        if stream.flow().is_metadata_due(now) {
            tenant.layouts.retain(|_, layout| layout.strong_count() > 0);
            tenant.layouts.shrink_to_fit();
            if !stream.is_failing && pipeline.sender.form().message == Message::V1 {
                let layouts = tenant.layouts.values().filter_map(Weak::upgrade);
                layouts.for_each(|layout| pipeline.batcher.metadata().observe(&layout));
            }
        }
        let before = out.len();
        let samples = stream.inbox.samples();
        let bytes = stream.inbox.bytes();
        let polled = stream.send_from_inbox(pipeline, are_due, now, free as u32, out);
        stream.assert_fenced(gate(&self.fences, &tenant.id, number));
        // No tenant may get the metadata of another.
        *pipeline.batcher.metadata() = Metadata::default();
        let is_stuck = out.len() == before && stream.inbox.bytes() == bytes;
        stream.wake();
        if is_stuck {
            let is_busy = are_due || !stream.flow().is_empty() || stream.open().is_some();
            let look_at_ms = is_busy.then_some(now.monotonic_ms + POLL_INTERVAL_MS_MAX);
            let due_ms = polled.wake_at_ms.into_iter().chain(look_at_ms);
            stream.wake_at_ms = due_ms.fold(u64::MAX, u64::min);
            stream.is_blocked = are_due;
        }
        tenant.in_flight += out.len() - before;
        for request in &out[before..] {
            let tenant_permits = &self.dispatcher.tenant_permits;
            let sender = self
                .turns
                .in_flight
                .first()
                .map(|flight| flight.sender.clone());
            self.turns.in_flight.push(TenantRequest {
                id: request.id,
                tenant: tenant.id.clone(),
                since_ms: now.monotonic_ms,
                sender: sender.unwrap_or_else(|| Arc::new(tenant_permits.senders.clone())),
                _request: tenant_permits.requests.clone(),
                responsive: Some(tenant_permits.responsive_requests.clone()),
            });
        }
        let samples = samples - stream.inbox.samples();
        self.collect_notices(index);
        samples
    }

    /// The name of the tenant of the request `id`, which is in flight.
    pub(super) fn tenant_of_request(&self, id: RequestId) -> Option<&str> {
        let request = self
            .turns
            .in_flight
            .iter()
            .rfind(|flight| flight.id == id)?;
        Some(self.tenant_settings().name_of(&request.tenant))
    }

    /// Notes that the request `id` has ended, and returns the index of its tenant.
    pub(super) fn end_request(&mut self, id: RequestId) -> Option<usize> {
        if !self.has_tenants() {
            return Some(0);
        }
        let at = self
            .turns
            .in_flight
            .iter()
            .position(|flight| flight.id == id)?;
        let index = self.dispatcher.tenant_indexes[&self.turns.in_flight.swap_remove(at).tenant];
        self.tenants[index].in_flight -= 1;
        self.tenants[index].is_hanging = false;
        Some(index)
    }
}
