//! Gives the tenants turns at sending, so that none uses up the requests of the others.
//!
//! A shard has a fixed *allowance* of requests in flight. A request that takes long stops counting
//! against it, and its tenant starts no more. Tenants whose requests fail go last, with one each.

use super::{InFlight, Tenant, TenantQueues};
use crate::compress::request::Message;
use crate::encode::metadata::Metadata;
use crate::queue::retry::SendResult;
use crate::queue::stats::LastAnswer;
use crate::queue::{Notice, Now, Request, RequestId};
use std::collections::VecDeque;
use std::sync::Weak;

/// From this age on, a request counts as hanging.
const HANGING_MS: u64 = 1_000;
/// With the hanging ones, at most this many times the allowance are in flight. Failing tenants get
/// half of that.
const ALLOWANCES_MAX: usize = 4;
/// About the most samples that one poll encodes.
const SAMPLES_MAX: u64 = 10_000;
/// A lane with unfinished work is polled at least this often, like any other queue.
const LOOK_MS: u64 = 1_000;
const NOTICES_MAX: usize = 32;

/// What a round of turns has left to do.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// Whether a tenant had a turn, so that more may be possible at once.
    pub(super) has_worked: bool,
    /// Whether a tenant cannot go on until a response arrives.
    pub(super) awaits_answer: bool,
    pub(super) wake_at_ms: Option<u64>,
}

impl Round {
    fn wake_at(&mut self, at_ms: u64) {
        self.wake_at_ms = Some(self.wake_at_ms.map_or(at_ms, |other| other.min(at_ms)));
    }
}

impl TenantQueues {
    pub(super) fn mark_hanging(&mut self, now: Now) {
        for request in &self.in_flight {
            if now.monotonic_ms >= request.since_ms + HANGING_MS {
                self.tenants[self.indexes[&request.tenant]].is_hanging = true;
            }
        }
    }

    /// Appends about `free` requests to `out`, at most.
    pub(super) fn take_turns(&mut self, now: Now, free: u32, out: &mut Vec<Request>) -> Round {
        let (mut round, now_ms) = (Round::default(), now.monotonic_ms);
        let (count, out_max, mut samples) = (self.tenants.len(), out.len() + free as usize, 0);
        let is_hanging = |one: &&InFlight| now_ms >= one.since_ms + HANGING_MS;
        let hanging = self.in_flight.iter().filter(is_hanging).count();
        for (is_failing, start) in [(false, self.turn[0]), (true, self.turn[1])] {
            for index in (start..start + count).map(|index| index % count) {
                let tenant = &self.tenants[index];
                if tenant.is_failing != is_failing {
                    continue;
                }
                let records_ms = self.records_due_ms(tenant, now_ms);
                let due_ms = tenant.wake_at_ms.min(records_ms);
                if due_ms > now_ms {
                    round.awaits_answer |= tenant.is_blocked;
                    round.wake_at(due_ms);
                    continue;
                }
                let free = out_max.saturating_sub(out.len());
                match self.free_for(tenant, hanging).min(free) {
                    0 => round.awaits_answer = true,
                    _ if samples >= SAMPLES_MAX => {}
                    free => {
                        samples += self.take_turn(index, records_ms <= now_ms, now, (free, out));
                        self.turn[usize::from(is_failing)] = index + 1;
                        round.has_worked = true;
                    }
                }
            }
        }
        let hanging_at = self.in_flight.iter().map(|one| one.since_ms + HANGING_MS);
        if let Some(at_ms) = hanging_at.filter(|at_ms| *at_ms > now_ms).min()
            && round.awaits_answer
        {
            round.wake_at(at_ms);
        }
        round.wake_at_ms.take_if(|at_ms| *at_ms == u64::MAX);
        round
    }

    /// When the tenant's inbox is to be encoded.
    fn records_due_ms(&self, tenant: &Tenant, now_ms: u64) -> u64 {
        let inbox = &tenant.inbox;
        let Some(due_ms) = inbox.due_ms().filter(|_| !tenant.is_blocked) else {
            return u64::MAX;
        };
        let is_full = inbox.samples() >= self.options.endpoint.queue.samples_per_send_max.into();
        let is_crowded = self.is_crowded[usize::from(inbox.behind().is_some())];
        let is_urgent = self.is_flushing || now_ms < self.hurried_until_ms;
        match is_full || inbox.is_half_full() || is_crowded || is_urgent {
            true => 0,
            false => due_ms,
        }
    }

    /// How many requests the tenant may start while so many of all tenants are `hanging`.
    fn free_for(&self, tenant: &Tenant, hanging: usize) -> usize {
        let requests_max = self.options.endpoint.queue.requests_in_flight_max as usize;
        let allowance = requests_max.div_ceil(self.shard_count).max(2);
        let (own_max, all_max) = match (tenant.is_hanging, tenant.is_failing) {
            (true, _) => return 0,
            (false, true) => (1, allowance * ALLOWANCES_MAX / 2),
            (false, false) => (allowance / 2, allowance * ALLOWANCES_MAX),
        };
        let recent = self.in_flight.len() - hanging;
        (own_max.saturating_sub(tenant.in_flight))
            .min(allowance.saturating_sub(recent))
            .min(all_max.saturating_sub(self.in_flight.len()))
    }

    /// Sends the tenant's due requests. Returns the number of samples that left its inbox.
    fn take_turn(
        &mut self,
        index: usize,
        are_records_due: bool,
        now: Now,
        (free, out): (usize, &mut Vec<Request>),
    ) -> u64 {
        let (tenant, queue) = (&mut self.tenants[index], &mut self.queue);
        if tenant.lane.sending.is_metadata_due(now) {
            tenant.layouts.retain(|_, one| one.strong_count() > 0);
            tenant.layouts.shrink_to_fit();
            if !tenant.is_failing && queue.sender.form().message == Message::V1 {
                let layouts = tenant.layouts.values().filter_map(Weak::upgrade);
                layouts.for_each(|layout| queue.batcher.metadata().observe(&layout));
            }
        }
        let (before, none) = (out.len(), VecDeque::new());
        let records = match are_records_due {
            true => tenant.inbox.records(),
            false => &none,
        };
        let (polled, taken) = tenant.lane.poll(queue, records, now, (free as u32, out));
        // No tenant may get the metadata of another.
        *queue.batcher.metadata() = Metadata::default();
        let samples = tenant.inbox.samples();
        tenant.inbox.pop(taken);
        let started = out.len() - before;
        let is_stuck = started == 0 && taken == 0;
        tenant.is_blocked = is_stuck && are_records_due;
        let is_busy = tenant.is_blocked || tenant.lane.oldest().is_some();
        let look_at_ms = is_busy.then_some(now.monotonic_ms + LOOK_MS);
        tenant.wake_at_ms = match is_stuck {
            true => (polled.wake_at_ms.into_iter().chain(look_at_ms).min()).unwrap_or(u64::MAX),
            false => 0,
        };
        tenant.is_failing = tenant.lane.sending.is_retrying();
        tenant.in_flight += started;
        for request in &out[before..] {
            self.in_flight.push(InFlight {
                id: request.id,
                tenant: tenant.seat.id.clone(),
                since_ms: now.monotonic_ms,
            });
        }
        let samples = samples - tenant.inbox.samples();
        self.collect_notices(index);
        samples
    }

    /// The tenant of the request `id`, which is in flight.
    pub(in crate::queue) fn tenant_of_request(&self, id: RequestId) -> &str {
        let request = self.in_flight.iter().rfind(|one| one.id == id);
        self.settings
            .name_of(&request.expect("BUG: a request has no tenant").tenant)
    }

    /// Handles the response to request `id`. Ignores an unknown `id`.
    pub(in crate::queue) fn on_result(
        &mut self,
        id: RequestId,
        result: &SendResult,
        elapsed_us: u64,
        now: Now,
    ) {
        let Some(at) = self.in_flight.iter().position(|one| one.id == id) else {
            return;
        };
        let index = self.indexes[&self.in_flight.swap_remove(at).tenant];
        let tenant = &mut self.tenants[index];
        tenant.lane.enter(&mut self.queue, |queue| {
            queue.on_result(id, result, elapsed_us, now);
        });
        tenant.in_flight -= 1;
        tenant.wake();
        tenant.is_hanging = false;
        if let Some(answer) = tenant.lane.sending.answers().0
            && answer.at_ms == now.unix_ms
        {
            let mut answer = LastAnswer::clone(answer);
            if answer.status / 100 != 2 {
                let name = self.settings.name_of(&tenant.seat.id);
                answer.text = format!("tenant {name}: {}", answer.text).into();
                self.last_error = Some(answer.clone());
            }
            self.last_answer = Some(answer);
        }
        self.collect_notices(index);
    }

    /// Takes over the tenant's notices, and adds its name to them.
    fn collect_notices(&mut self, index: usize) {
        for mut notice in self.tenants[index].lane.sending.take_notices() {
            let name = self.settings.name_of(&self.tenants[index].seat.id);
            match &mut notice {
                Notice::Recovered if self.tenants.iter().any(|one| one.is_failing) => continue,
                Notice::Recovered => {}
                Notice::ConfigFault { reason: text, .. }
                | Notice::Retrying { answer: text }
                | Notice::FellBack { answer: text }
                | Notice::NotWritten { answer: text, .. }
                | Notice::Dropped { answer: text, .. } => *text = format!("tenant {name}: {text}"),
            }
            if self.notices.len() < NOTICES_MAX {
                self.notices.push(notice);
            }
        }
    }
}
