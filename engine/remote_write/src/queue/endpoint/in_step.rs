//! Tells the other queues of a receiver how far this one has got, and limits its streams.

use super::EndpointQueue;
use crate::queue::Now;
use crate::queue::fronts::{CURRENT_MS, Fronts, Limit, Member, Stores};
use crate::queue::retry::CONFIG_FAULT_PAUSE_MS;
use crate::queue::stream::Stream;
use ringscrape_model::settings::Endpoint;
use std::hash::Hash;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

/// The time between two looks at the fronts: while they move or stand, and without a limit.
const MOVING_MS: u64 = 5;
const STANDING_MS: u64 = 250;
const FREE_MS: u64 = 1_000;
/// A look takes longer with more tenants, so this many make the pause a millisecond longer.
const TENANTS_PER_MS: usize = 8;
/// The time that a queue gets for its first request after its pause has ended.
const MARGIN_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct InStep {
    member: Option<Member>,
    receiver: u64,
    /// No unsent record was older than this when the queue was made.
    begin_ms: i64,
    look_at_ms: u64,
    /// Whether the queue has a front to tell, or a limit to follow.
    is_involved: bool,
}

/// Headers and credentials count, because they may choose a tenant.
fn receiver_of(endpoint: &Endpoint) -> u64 {
    let (mut hasher, client) = (Xxh3::new(), &endpoint.http_client);
    (
        &endpoint.url,
        &endpoint.headers,
        &client.auth,
        &client.headers,
    )
        .hash(&mut hasher);
    hasher.digest()
}

/// The key under which a store has the fronts of pushed backlogs.
fn pushed_key(key: u64) -> u64 {
    !key
}

/// Like `keep_step`, for a stream's pushed backlog. Returns its limit, if it has a backlog.
fn keep_pushed_in_step(
    stream: &mut Stream,
    stores: &mut Stores,
    (own, key): ((u64, bool), u64),
    patience_ms: u64,
    now: Now,
) -> Option<Limit> {
    let front_ms = stream.take_pushed_front_ms();
    let newest_ms = stores.note_taken(key, stream.step.pushed.newest_taken_ms, now);
    let is_current = now.unix_ms.saturating_sub(newest_ms) <= CURRENT_MS;
    stores.tell(own, key, front_ms.filter(|_| !is_current), now);
    let limit = stores.limit((key, key), patience_ms, now);
    let until_ms = match limit {
        Some(limit) => Some(stream.step.pushed.until_ms_with_try(limit)),
        // The first samples of the next backlog set its limit.
        None => (front_ms.is_none() && !is_current).then_some(i64::MAX),
    };
    stream.set_pushed_limit(until_ms);
    front_ms.and(limit)
}

impl InStep {
    /// Prepares the stream of a new tenant, which gets records before the next look.
    pub(super) fn add(&mut self, stream: &mut Stream) {
        stream.set_pushed_limit(self.member.as_ref().map(|_| i64::MAX));
        self.look_at_ms = 0;
    }

    /// Ends the front of a tenant that the queue forgets. Others would go on waiting for it.
    pub(super) fn withdraw(&self, tenant: &str, now: Now) {
        if let Some(member) = &self.member {
            let key = xxh3_64_with_seed(tenant.as_bytes(), self.receiver);
            for key in [key, pushed_key(key)] {
                (member.fronts.lock()).tell((member.id, false), key, None, now);
            }
        }
    }
}

impl EndpointQueue {
    /// Keeps the queue in step with the others in `fronts`, unless it has `fresh_first`. Its log
    /// has no unsent record from before `begin_ms`.
    pub fn join(&mut self, fronts: &Fronts, begin_ms: i64, now: Now) {
        self.in_step = InStep {
            member: self.window_ms().is_none().then(|| fronts.join()),
            receiver: receiver_of(&self.options.endpoint),
            begin_ms,
            ..InStep::default()
        };
        self.keep_step(now);
    }

    /// Moves to the fronts of another receiver, if new settings name one.
    pub(super) fn follow_receiver(&mut self, now: Now) {
        let has_moved = self.in_step.receiver != receiver_of(&self.options.endpoint);
        if let Some(member) = self.in_step.member.take_if(|_| has_moved) {
            for step in self.tenants.iter_mut().map(|one| &mut one.streams[0].step) {
                step.newest_taken_ms = 0;
                step.pushed.forget_taken();
            }
            self.join(&member.fronts, self.in_step.begin_ms, now);
        }
    }

    /// Whether a record waits for slower queues.
    pub fn waits_for_others(&self) -> bool {
        let mut steps = self.streams().map(|one| &one.step);
        steps.any(|step| step.waits_at_ms.or(step.pushed.waits_at_ms()).is_some())
    }

    /// When the queue has to be polled for the sake of `keep_step`.
    pub(super) fn step_due_ms(&self) -> Option<u64> {
        let due_ms = self.in_step.is_involved.then_some(self.in_step.look_at_ms);
        self.has_new_front().then_some(0).or(due_ms)
    }

    fn has_new_front(&self) -> bool {
        self.streams().any(|one| one.step.pushed.has_news)
    }

    /// Tells the fronts and learns the limits, if that is due. Each poll does it.
    pub fn keep_step(&mut self, now: Now) {
        let is_due =
            now.monotonic_ms >= self.in_step.look_at_ms || self.is_flushing || self.has_new_front();
        let Some(member) = self.in_step.member.as_ref().filter(|_| is_due) else {
            return;
        };
        let (endpoint, receiver) = (&self.options.endpoint, self.in_step.receiver);
        let retry_ms = (endpoint.remote_timeout_ms).saturating_add(endpoint.queue.backoff_max_ms);
        let patience_ms = retry_ms
            .max(CONFIG_FAULT_PAUSE_MS)
            .saturating_add(MARGIN_MS);
        let is_old = |at_ms: &i64| now.unix_ms.saturating_sub(*at_ms) > CURRENT_MS;
        let unread_ms = Some(self.unread_ms()).filter(is_old);
        let (mut stores, own) = (member.fronts.lock(), (member.id, self.is_flushing));
        stores.tell(own, receiver, unread_ms, now);
        let mut pause_ms = unread_ms.map(|_| STANDING_MS);
        for tenant in &mut self.tenants {
            let key = xxh3_64_with_seed(tenant.id.as_bytes(), receiver);
            let stream = &mut tenant.streams[0];
            let front_ms = stream.front_ms().filter(is_old);
            stores.tell(own, key, front_ms, now);
            stream.step.newest_taken_ms = stores.note_taken(key, stream.step.newest_taken_ms, now);
            let limit = stores.limit((receiver, key), patience_ms, now);
            stream.set_limit(limit);
            let of_pushes = (own, pushed_key(key));
            let pushed = keep_pushed_in_step(stream, &mut stores, of_pushes, patience_ms, now);
            let [own_ms, pushed_ms] = [limit, pushed]
                .map(|limit| limit.map(|one| [STANDING_MS, MOVING_MS][usize::from(one.is_moving)]));
            let has_front = front_ms.is_some() || stream.step.pushed.has_front();
            let all = [pause_ms, own_ms, pushed_ms, has_front.then_some(FREE_MS)];
            pause_ms = all.into_iter().flatten().min();
        }
        let work_ms = (self.tenants.len() / TENANTS_PER_MS) as u64;
        self.in_step.is_involved = pause_ms.is_some();
        self.in_step.look_at_ms = now.monotonic_ms + pause_ms.unwrap_or(FREE_MS) + work_ms;
    }

    /// A time before which there is no record that the streams do not know of yet.
    fn unread_ms(&self) -> i64 {
        let head_ms = match self.has_tenants() {
            true => self.dealer.head_ms,
            false => (self.tenants[0].streams[0].step.head_ms).and(Some(i64::MAX)),
        };
        let is_known = !self.streams().any(|one| one.lanes.has_unknown_time());
        head_ms
            .filter(|_| is_known)
            .unwrap_or(self.in_step.begin_ms)
    }
}
