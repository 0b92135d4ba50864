//! Gives the tenants turns at sending, so that none uses up the requests of the others.
//!
//! The shards that are sending share `max_shards`, so each has an *allowance* of requests in
//! flight. A request that takes long stops counting against it, and its tenant starts no more.
//! Tenants whose requests fail go last, with one each.

use super::EndpointQueue;
use super::seats::Count;
use super::tenant::{Tenant, gate};
use crate::compress::request::Message;
use crate::encode::metadata::Metadata;
use crate::queue::reader::{Filled, PENDING_MS};
use crate::queue::stats::LastAnswer;
use crate::queue::stream::Stream;
use crate::queue::{Now, Polled, Request, RequestId};
use crate::read::source::LogSource;
use std::sync::{Arc, Weak};

/// From this age on, a request counts as hanging.
const HANGING_MS: u64 = 1_000;
/// A shard has this allowance whatever the others use.
const ALLOWANCE_MIN: usize = 2;
/// With the hanging ones, at most this many times all allowances are in flight. Failing tenants get
/// half of that.
const ALLOWANCES_MAX: usize = 4;
/// About the most samples that one poll encodes.
const SAMPLES_MAX: u64 = 10_000;
/// A stream with unfinished work is polled at least this often, like any other queue.
const LOOK_MS: u64 = 1_000;

#[derive(Debug)]
pub(super) struct InFlight {
    id: RequestId,
    tenant: Arc<str>,
    since_ms: u64,
    /// Its entries in the counts of `Seats`. All requests of a queue share that of the sender.
    sender: Arc<Count>,
    _request: Count,
    prompt: Option<Count>,
}

#[derive(Debug, Default)]
pub(super) struct Turns {
    shard_count: usize,
    pub(super) in_flight: Vec<InFlight>,
    /// For each `rank`, the tenant whose turn is next.
    next: [usize; 3],
    /// Whether a stream cannot go on until a response arrives.
    pub(super) awaits_answer: bool,
    /// The latest response of any tenant, and the latest error response.
    pub(super) answers: (Option<LastAnswer>, Option<LastAnswer>),
}

impl Turns {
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
                self.tenants[self.dealer.indexes[&request.tenant]].is_hanging = true;
                request.prompt = None;
                hanging += 1;
            }
        }
        let (head, again) = self.deal(source, now);
        self.keep_step(now);
        let (has_worked, mut wake_at_ms) = self.take_turns(hanging, now, free, out);
        if [head, again].contains(&Filled::Pending) {
            wake_at_ms = wake_at_ms.min(now.monotonic_ms + PENDING_MS);
        }
        Polled {
            more: has_worked || [head, again].contains(&Filled::More),
            at_end: head == Filled::AtEnd,
            wake_at_ms: Some(wake_at_ms).filter(|at_ms| *at_ms < u64::MAX),
        }
    }

    /// Streams of a lower rank go first. With `fresh_first`, backlogs come after new samples.
    fn rank(&self, tenant: &Tenant, number: usize) -> usize {
        let stream = &tenant.streams[number];
        let is_backlog = || match tenant.is_split() {
            true => number + 1 < tenant.streams.len(),
            false => stream.lanes.behind().is_some(),
        };
        match stream.is_failing {
            true => 2,
            false => usize::from(self.window_ms().is_some() && is_backlog()),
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
        let (mut has_worked, mut wake_at_ms, now_ms) = (false, u64::MAX, now.monotonic_ms);
        let (count, out_max, mut samples) = (self.tenants.len(), out.len() + free as usize, 0);
        self.turns.awaits_answer = false;
        let has_backlogs = self.window_ms().is_some();
        for rank in (0..3).filter(|rank| *rank != 1 || has_backlogs) {
            let start = self.turns.next[rank];
            for index in (start..start + count).map(|index| index % count) {
                for number in 0..self.tenants[index].streams.len() {
                    let tenant = &self.tenants[index];
                    let stream = &tenant.streams[number];
                    if stream.is_paused || stream.step.is_ahead || self.rank(tenant, number) != rank
                    {
                        continue;
                    }
                    let records_ms = self.records_due_ms(stream, now);
                    let due_ms = stream.wake_at_ms.min(records_ms);
                    if due_ms > now_ms {
                        self.turns.awaits_answer |= stream.is_blocked;
                        wake_at_ms = wake_at_ms.min(due_ms);
                        continue;
                    }
                    let free = out_max.saturating_sub(out.len());
                    match self.free_for(tenant, stream, hanging).min(free) {
                        0 => self.turns.awaits_answer = true,
                        _ if samples >= SAMPLES_MAX => {}
                        free => {
                            let are_due = records_ms <= now_ms;
                            samples += self.take_turn((index, number), are_due, now, (free, out));
                            (self.turns.next[rank], has_worked) = (index + 1, true);
                        }
                    }
                }
            }
        }
        let awaited = (self.turns.in_flight.iter()).filter(|_| self.turns.awaits_answer);
        let hanging_at = awaited.map(|one| one.since_ms + HANGING_MS);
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
            || stream.step.limit_ms.is_some()
            || self.pipeline.batcher.is_hurried(now);
        match is_full || inbox.is_half_full() || self.dealer.is_crowded(stream) || is_urgent {
            true => 0,
            false => inbox.due_ms,
        }
    }

    /// How many requests the stream may start while so many of all tenants are `hanging`.
    fn free_for(&self, tenant: &Tenant, stream: &Stream, hanging: usize) -> usize {
        let requests_max = self.options.endpoint.queue.requests_in_flight_max as usize;
        let (seats, in_flight) = (&self.dealer.seats, self.turns.in_flight.len());
        let senders = seats.senders.get() + usize::from(in_flight == 0);
        let of_others = seats
            .prompt_requests
            .get()
            .saturating_sub(in_flight - hanging);
        let unused = requests_max.saturating_sub(of_others);
        let allowance = requests_max
            .div_ceil(senders)
            .min(unused)
            .max(ALLOWANCE_MIN);
        let all_max = requests_max.max(ALLOWANCE_MIN * self.turns.shard_count) * ALLOWANCES_MAX;
        let (own_max, all_max) = match (tenant.is_hanging, stream.is_failing) {
            (true, _) => return 0,
            (false, true) => (1, all_max / 2),
            (false, false) => (allowance / 2, all_max),
        };
        (own_max.saturating_sub(tenant.in_flight))
            .min(allowance.saturating_sub(in_flight - hanging))
            .min(all_max.saturating_sub(seats.requests.get()))
    }

    /// Sends the due requests of a tenant's stream. Returns how many samples have left its inbox.
    fn take_turn(
        &mut self,
        (index, number): (usize, usize),
        are_due: bool,
        now: Now,
        (free, out): (usize, &mut Vec<Request>),
    ) -> u64 {
        let (tenant, pipeline) = (&mut self.tenants[index], &mut self.pipeline);
        let stream = &mut tenant.streams[number];
        if stream.sending().is_metadata_due(now) {
            tenant.layouts.retain(|_, one| one.strong_count() > 0);
            tenant.layouts.shrink_to_fit();
            if !stream.is_failing && pipeline.sender.form().message == Message::V1 {
                let layouts = tenant.layouts.values().filter_map(Weak::upgrade);
                layouts.for_each(|layout| pipeline.batcher.metadata().observe(&layout));
            }
        }
        let (before, samples, bytes) = (out.len(), stream.inbox.samples(), stream.inbox.bytes());
        let polled = stream.send_dealt(pipeline, are_due, now, (free as u32, out));
        stream.assert_fenced(gate(&self.fences, &tenant.id, number));
        // No tenant may get the metadata of another.
        *pipeline.batcher.metadata() = Metadata::default();
        let is_stuck = out.len() == before && stream.inbox.bytes() == bytes;
        stream.wake();
        if is_stuck {
            let is_busy = are_due || !stream.sending().is_empty() || stream.open().is_some();
            let look_at_ms = is_busy.then_some(now.monotonic_ms + LOOK_MS);
            let due_ms = polled.wake_at_ms.into_iter().chain(look_at_ms);
            (stream.wake_at_ms, stream.is_blocked) = (due_ms.fold(u64::MAX, u64::min), are_due);
        }
        tenant.in_flight += out.len() - before;
        for request in &out[before..] {
            let seats = &self.dealer.seats;
            let sender = self.turns.in_flight.first().map(|one| one.sender.clone());
            self.turns.in_flight.push(InFlight {
                id: request.id,
                tenant: tenant.id.clone(),
                since_ms: now.monotonic_ms,
                sender: sender.unwrap_or_else(|| Arc::new(seats.senders.clone())),
                _request: seats.requests.clone(),
                prompt: Some(seats.prompt_requests.clone()),
            });
        }
        let samples = samples - stream.inbox.samples();
        self.collect_notices(index);
        samples
    }

    /// The name of the tenant of the request `id`, which is in flight.
    pub(super) fn tenant_of_request(&self, id: RequestId) -> Option<&str> {
        let request = self.turns.in_flight.iter().rfind(|one| one.id == id)?;
        Some(self.settings().name_of(&request.tenant))
    }

    /// Notes that the request `id` has ended, and returns the index of its tenant.
    pub(super) fn end_request(&mut self, id: RequestId) -> Option<usize> {
        if !self.has_tenants() {
            return Some(0);
        }
        let at = self.turns.in_flight.iter().position(|one| one.id == id)?;
        let index = self.dealer.indexes[&self.turns.in_flight.swap_remove(at).tenant];
        self.tenants[index].in_flight -= 1;
        self.tenants[index].is_hanging = false;
        Some(index)
    }
}
