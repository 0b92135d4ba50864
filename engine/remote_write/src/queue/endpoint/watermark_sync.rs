//! Publishes this queue's watermarks to the other queues of its receiver, and limits how far its
//! streams run ahead of theirs. See `watermarks`.

use super::EndpointQueue;
use crate::queue::Now;
use crate::queue::retry::CONFIG_FAULT_PAUSE_MS;
use crate::queue::stream::Stream;
use crate::queue::watermarks::{FRESH_AGE_MS, Registration, SendLimit, Stores, Watermarks};
use ringscrape_model::settings::EndpointConfig;
use std::hash::Hash;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

/// The interval between watermark syncs: while the limit moves, while it stands still, and while
/// there is no limit.
const SYNC_MOVING_MS: u64 = 5;
const SYNC_STALLED_MS: u64 = 250;
const SYNC_UNLIMITED_MS: u64 = 1_000;
/// A sync takes longer with more tenants, so the interval grows by 1 ms for this many tenants.
const TENANTS_PER_MS: usize = 8;
/// The time that a queue gets for its first request after its pause has ended.
const MARGIN_MS: u64 = 10_000;

/// The state of synchronising one queue's watermarks with those of other queues.
#[derive(Debug, Default)]
pub(super) struct WatermarkSync {
    member: Option<Registration>,
    receiver: u64,
    /// No unsent record was older than this when the queue was made.
    begin_ms: i64,
    next_sync_ms: u64,
    /// Whether the queue has a watermark to publish, or a limit to obey.
    is_active: bool,
}

/// A hash that identifies the receiver. It includes headers and credentials, which may choose a
/// tenant.
fn receiver_key(endpoint: &EndpointConfig) -> u64 {
    let mut hasher = Xxh3::new();
    let client = &endpoint.http_client;
    (
        &endpoint.url,
        &endpoint.headers,
        &client.auth,
        &client.headers,
    )
        .hash(&mut hasher);
    hasher.digest()
}

/// The key under which a store has the watermarks of pushed backlogs.
fn pushed_key(key: u64) -> u64 {
    !key
}

/// Like `sync_watermarks`, for a stream's pushed backlog. Returns its limit, if it has a backlog.
fn sync_pushed_watermark(
    stream: &mut Stream,
    stores: &mut Stores,
    member_id: u64,
    is_stopping: bool,
    key: u64,
    retry_window_ms: u64,
    now: Now,
) -> Option<SendLimit> {
    let watermark_ms = stream.take_pushed_watermark_ms();
    let newest_ms = stores.note_accepted(key, stream.lead_limit.pushed.newest_accepted_ms, now);
    let is_current = now.unix_ms.saturating_sub(newest_ms) <= FRESH_AGE_MS;
    stores.set_watermark(
        member_id,
        is_stopping,
        key,
        watermark_ms.filter(|_| !is_current),
        now,
    );
    let limit = stores.limit(key, key, retry_window_ms, now);
    let until_ms = match limit {
        Some(limit) => Some(stream.lead_limit.pushed.limit_with_probe_ms(limit)),
        // The first samples of the next backlog set its limit.
        None => (watermark_ms.is_none() && !is_current).then_some(i64::MAX),
    };
    stream.set_pushed_limit(until_ms);
    watermark_ms.and(limit)
}

impl WatermarkSync {
    /// Prepares the stream of a new tenant, which may get records before the next sync.
    pub(super) fn add(&mut self, stream: &mut Stream) {
        stream.set_pushed_limit(self.member.as_ref().map(|_| i64::MAX));
        self.next_sync_ms = 0;
    }

    /// Removes the watermarks of a tenant that the queue drops, so that other queues stop waiting.
    pub(super) fn withdraw(&self, tenant: &str, now: Now) {
        if let Some(member) = &self.member {
            let key = xxh3_64_with_seed(tenant.as_bytes(), self.receiver);
            for key in [key, pushed_key(key)] {
                member
                    .watermarks
                    .lock()
                    .set_watermark(member.id, false, key, None, now);
            }
        }
    }
}

impl EndpointQueue {
    /// Registers the queue with `watermarks`, unless it has `fresh_first`. Its WAL has no unsent
    /// record from before `begin_ms`.
    pub fn join_watermarks(&mut self, watermarks: &Watermarks, begin_ms: i64, now: Now) {
        self.watermark_sync = WatermarkSync {
            member: self
                .out_of_order_window_ms()
                .is_none()
                .then(|| watermarks.join()),
            receiver: receiver_key(&self.options.endpoint),
            begin_ms,
            ..WatermarkSync::default()
        };
        self.sync_watermarks(now);
    }

    /// Registers again under the new receiver's key, if new settings name another receiver.
    pub(super) fn follow_receiver(&mut self, now: Now) {
        let has_moved = self.watermark_sync.receiver != receiver_key(&self.options.endpoint);
        if let Some(member) = self.watermark_sync.member.take_if(|_| has_moved) {
            for step in self
                .tenants
                .iter_mut()
                .map(|tenant| &mut tenant.streams[0].lead_limit)
            {
                step.newest_accepted_ms = 0;
                step.pushed.reset_accepted();
            }
            self.join_watermarks(&member.watermarks, self.watermark_sync.begin_ms, now);
        }
    }

    /// Whether a record waits for slower queues.
    pub fn waits_for_others(&self) -> bool {
        let mut steps = self.streams().map(|stream| &stream.lead_limit);
        steps.any(|step| step.waits_at_ms.or(step.pushed.waits_at_ms()).is_some())
    }

    /// When the queue has to be polled so that `sync_watermarks` runs.
    pub(super) fn sync_due_ms(&self) -> Option<u64> {
        let due_ms = self
            .watermark_sync
            .is_active
            .then_some(self.watermark_sync.next_sync_ms);
        self.has_new_watermark().then_some(0).or(due_ms)
    }

    fn has_new_watermark(&self) -> bool {
        self.streams()
            .any(|stream| stream.lead_limit.pushed.has_older_samples)
    }

    /// Publishes the watermarks and updates the streams' limits, if that is due. Each poll calls
    /// it.
    pub fn sync_watermarks(&mut self, now: Now) {
        let is_due = now.monotonic_ms >= self.watermark_sync.next_sync_ms
            || self.is_flushing
            || self.has_new_watermark();
        let Some(member) = self.watermark_sync.member.as_ref().filter(|_| is_due) else {
            return;
        };
        let endpoint = &self.options.endpoint;
        let receiver = self.watermark_sync.receiver;
        let retry_ms = endpoint
            .remote_timeout_ms
            .saturating_add(endpoint.queue.backoff_max_ms);
        let retry_window_ms = retry_ms
            .max(CONFIG_FAULT_PAUSE_MS)
            .saturating_add(MARGIN_MS);
        let is_old = |at_ms: &i64| now.unix_ms.saturating_sub(*at_ms) > FRESH_AGE_MS;
        let oldest_unread_ms = Some(self.oldest_unread_ms()).filter(is_old);
        let mut stores = member.watermarks.lock();
        let is_stopping = self.is_flushing;
        stores.set_watermark(member.id, is_stopping, receiver, oldest_unread_ms, now);
        let mut pause_ms = oldest_unread_ms.map(|_| SYNC_STALLED_MS);
        for tenant in &mut self.tenants {
            let key = xxh3_64_with_seed(tenant.id.as_bytes(), receiver);
            let stream = &mut tenant.streams[0];
            let watermark_ms = stream.watermark_ms().filter(is_old);
            stores.set_watermark(member.id, is_stopping, key, watermark_ms, now);
            stream.lead_limit.newest_accepted_ms =
                stores.note_accepted(key, stream.lead_limit.newest_accepted_ms, now);
            let limit = stores.limit(receiver, key, retry_window_ms, now);
            stream.set_limit(limit);
            let pushed = sync_pushed_watermark(
                stream,
                &mut stores,
                member.id,
                is_stopping,
                pushed_key(key),
                retry_window_ms,
                now,
            );
            let [own_ms, pushed_ms] = [limit, pushed].map(|limit| {
                limit.map(|limit| [SYNC_STALLED_MS, SYNC_MOVING_MS][usize::from(limit.is_moving)])
            });
            let has_watermark = watermark_ms.is_some() || stream.lead_limit.pushed.has_watermark();
            let all = [
                pause_ms,
                own_ms,
                pushed_ms,
                has_watermark.then_some(SYNC_UNLIMITED_MS),
            ];
            pause_ms = all.into_iter().flatten().min();
        }
        let work_ms = (self.tenants.len() / TENANTS_PER_MS) as u64;
        self.watermark_sync.is_active = pause_ms.is_some();
        self.watermark_sync.next_sync_ms =
            now.monotonic_ms + pause_ms.unwrap_or(SYNC_UNLIMITED_MS) + work_ms;
    }

    /// A lower bound on the time of the records that the streams have not seen yet.
    fn oldest_unread_ms(&self) -> i64 {
        let head_ms = match self.has_tenants() {
            true => self.dispatcher.head_ms,
            false => self.tenants[0].streams[0]
                .lead_limit
                .head_ms
                .and(Some(i64::MAX)),
        };
        let is_known = !self.streams().any(|stream| stream.lanes.has_unknown_time());
        head_ms
            .filter(|_| is_known)
            .unwrap_or(self.watermark_sync.begin_ms)
    }
}
