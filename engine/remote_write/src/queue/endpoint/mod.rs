//! The send queue of one endpoint for one WAL, with support for `tenant` and `fresh_first`.
//!
//! Each tenant has a stream, and `fresh_first` splits that where new samples begin. Without
//! tenants, a stream reads the WAL itself. With tenants, `dispatch` reads it once for all of them,
//! and `turns` schedules their requests.

mod checkpoint;
mod dispatch;
mod fresh_first;
mod late;
mod reporting;
mod tenant;
mod tenant_permits;
mod turns;
mod watermark_sync;

pub use super::EVERY_TARGET;
pub use super::batcher::EqualEndpoints;
pub use super::fences::{FenceWait, Waiter};
pub use super::rate::RateLimiter;
pub use super::routing_reports::{Event, RoutingStats, SendOrder, TenantStats, Unroutable};
pub use super::watermarks::{Registration, WatermarkReport, Watermarks};
pub use crate::encode::share::UrlShare;
pub use crate::encode::spread::is_series_for;
pub use checkpoint::{is_unsent, late_part_prefix, may_be_held};
pub use tenant_permits::TenantPermits;

use super::batcher::Batcher;
use super::causes::Cause;
use super::fences::{FenceGate, Fences, is_tenant};
use super::outgoing::OutgoingRequest;
use super::retry::SendResult;
use super::sender::Sender;
use super::stream::{Pipeline, Stream};
use super::{Notice, Now, Polled, QueueSettings, Request, RequestId};
use crate::compress::request::Form;
use crate::read::source::LogSource;
use checkpoint::Checkpoint;
use dispatch::Dispatcher;
use late::LateTargets;
use ringscrape_model::routing::Routing;
use ringscrape_model::settings::{EndpointConfig, ProtobufMessage};
use ringscrape_wal::cursor::Part;
use ringscrape_wal::scrape::Position;
use std::sync::Arc;
use tenant::{Tenant, gate};
use turns::TenantScheduler;
use watermark_sync::WatermarkSync;

/// The most requests for tenants that one poll makes. `turns` limits those in flight itself.
const TENANT_REQUESTS_PER_POLL: u32 = 16;

/// One endpoint's queue for one WAL.
#[derive(Debug)]
pub struct EndpointQueue {
    options: QueueSettings,
    routing: Routing,
    pipeline: Pipeline,
    fences: Fences,
    tenants: Vec<Tenant>,
    dispatcher: Dispatcher,
    turns: TenantScheduler,
    checkpoint: Checkpoint,
    late_targets: LateTargets,
    watermark_sync: WatermarkSync,
    /// Whether a tenant has several streams.
    is_split: bool,
    /// The samples of other WALs that have used this queue's share of `rate_limit`.
    sent_by_other_wals: u64,
    is_flushing: bool,
    next_record_ms: u64,
    notices: Vec<Notice>,
    events: Vec<Event>,
}

/// The endpoint settings for the pipeline. With tenants and remote write 1.0, metadata is collected
/// per tenant instead.
fn for_encoding(endpoint: &Arc<EndpointConfig>, routing: &Routing) -> Arc<EndpointConfig> {
    let mut endpoint = endpoint.clone();
    if routing.tenants.is_some()
        && endpoint.protobuf_message != ProtobufMessage::Version2
        && endpoint.otlp.is_none()
    {
        Arc::make_mut(&mut endpoint).send_metadata = false;
    }
    endpoint
}

impl EndpointQueue {
    /// Creates a queue that resumes at the cursor in `options` and its `parts`. `sharing` has the
    /// endpoint's tenants on all shards, and the number of shards.
    pub fn new(
        options: QueueSettings,
        parts: &[Part],
        sharing: (Arc<TenantPermits>, usize),
        now: Now,
    ) -> Self {
        let routing = options.endpoint.routing.clone();
        let (tenant_permits, shard_count) = sharing;
        Self::with_routing(options, routing, parts, tenant_permits, shard_count, now)
    }

    pub(super) fn with_routing(
        options: QueueSettings,
        routing: Routing,
        parts: &[Part],
        tenant_permits: Arc<TenantPermits>,
        shard_count: usize,
        now: Now,
    ) -> Self {
        let cursor = (options.low_water, options.highest_sent);
        let run_start = options.run_start;
        let encoding = QueueSettings {
            endpoint: for_encoding(&options.endpoint, &routing),
            ..options.clone()
        };
        let mut queue = Self {
            pipeline: Pipeline {
                batcher: Batcher::new(encoding.endpoint.clone(), shard_count),
                sender: Sender::new(&encoding, now),
            },
            options,
            routing,
            fences: Fences::default(),
            tenants: Vec::new(),
            dispatcher: Dispatcher::new(tenant_permits),
            turns: TenantScheduler::new(shard_count),
            checkpoint: Checkpoint::default(),
            late_targets: LateTargets::default(),
            watermark_sync: WatermarkSync::default(),
            is_split: false,
            sent_by_other_wals: 0,
            is_flushing: false,
            next_record_ms: 0,
            notices: Vec::new(),
            events: Vec::new(),
        };
        if queue.has_tenants() {
            // Tenants' records already wait in inboxes, so a batch need not wait for its deadline.
            queue.pipeline.batcher.flush();
        }
        queue.resume_in_wal(cursor, parts, run_start, now);
        queue
    }

    fn has_tenants(&self) -> bool {
        self.routing.tenants.is_some()
    }

    fn streams(&self) -> impl Iterator<Item = &Stream> + Clone {
        self.tenants.iter().flat_map(|tenant| &tenant.streams)
    }

    /// Creates a stream for all records after this cursor.
    fn new_stream(&self, (low_water, highest_sent): (Position, Position), now: Now) -> Stream {
        let options = QueueSettings {
            low_water,
            highest_sent,
            ..self.options.clone()
        };
        let mut stream = Stream::new(&options, self.has_tenants(), now);
        if low_water < self.dispatcher.head {
            stream.lanes.split_all(low_water, None, None);
        }
        stream
    }

    /// Whether `reconfigure` can take a queue from one endpoint's settings to the other's. If not,
    /// a new queue has to start at the cursor.
    pub fn can_reconfigure(from: &EndpointConfig, to: &EndpointConfig) -> bool {
        let kind = |endpoint: &EndpointConfig| {
            let routing = &endpoint.routing;
            let tenants = routing.tenants.as_ref();
            let tenants = tenants.map(|tenants| (tenants.label.clone(), tenants.default.is_some()));
            let encoding = endpoint.otlp.map(|otlp| otlp.encoding);
            (tenants, routing.fresh_first_window_ms.is_some(), encoding)
        };
        kind(from) == kind(to)
    }

    /// Whether a request is stuck with labels that the new settings would not give it. They may be
    /// the cause, so a new queue has to encode its samples again.
    pub fn is_stuck_with_old_labels(&self, from: &EndpointConfig, to: &EndpointConfig) -> bool {
        (from.external_labels != to.external_labels
            || from.conversion != to.conversion
            || from
                .write_relabel_configs
                .configs()
                .ne(to.write_relabel_configs.configs()))
            && (self.has_late_targets() || self.streams().any(|stream| stream.flow().is_retrying()))
    }

    /// Applies new settings, to which the queue `can_reconfigure`.
    pub fn reconfigure(&mut self, mut endpoint: Arc<EndpointConfig>, now: Now) {
        // `ShardQueue` does not check `can_reconfigure`, and existing batches cannot be encoded
        // again. So keep the old OTLP encoding.
        let otlp = self.options.endpoint.otlp;
        if otlp.map(|otlp| otlp.encoding) != endpoint.otlp.map(|new| new.encoding) {
            Arc::make_mut(&mut endpoint).otlp = otlp;
        }
        if self.has_cursor_parts() {
            self.routing = endpoint.routing.clone();
        }
        let encoding = for_encoding(&endpoint, &self.routing);
        self.pipeline.batcher.reconfigure(encoding.clone());
        self.pipeline.sender.reconfigure(encoding.clone(), now);
        for tenant in &mut self.tenants {
            tenant.measurement_start = None;
            for stream in &mut tenant.streams {
                stream
                    .batches
                    .with_pipeline(&mut self.pipeline, |Pipeline { sender, .. }| {
                        sender.reconfigure(encoding.clone(), now);
                    });
                stream.batches.flow.schedule_metadata(&endpoint, now);
                stream.wake();
            }
        }
        self.options.endpoint = endpoint;
        self.follow_receiver(now);
    }

    /// Reads and encodes records, and appends about `free` requests to `out`, at most.
    pub fn poll<S: LogSource>(
        &mut self,
        source: &mut S,
        now: Now,
        free: u32,
        out: &mut Vec<OutgoingRequest>,
    ) -> Polled {
        let mut requests = Vec::new();
        let polled = self.poll_requests(source, now, free, &mut requests);
        out.extend(requests.into_iter().map(|request| OutgoingRequest {
            tenant: self.tenant_of_request(request.id).map(Box::from),
            is_isolated_failure: !self.has_tenants() && self.is_isolated_failure(request.id),
            request,
        }));
        polled
    }

    fn is_isolated_failure(&self, id: RequestId) -> bool {
        self.streams()
            .any(|stream| stream.flow().is_isolated_failure(id))
    }

    pub(super) fn poll_requests<S: LogSource>(
        &mut self,
        source: &mut S,
        now: Now,
        free: u32,
        out: &mut Vec<Request>,
    ) -> Polled {
        let before = out.len();
        self.guard_backlogs(now);
        let mut polled = match self.has_tenants() {
            true => self.poll_tenants(source, now, free, out),
            false => self.poll_streams(source, now, free, out),
        };
        polled.more |= self.guard_backlogs(now);
        polled.wake_at_ms = polled
            .wake_at_ms
            .into_iter()
            .chain(self.sync_due_ms())
            .min();
        self.refresh_late_targets(now);
        self.unfreeze_cursor(source);
        if self.has_tenants() {
            self.checkpoint_if_due(out.len() > before, now);
        }
        let reads_again = |stream: &Stream| stream.lanes.catch_up_position().is_some();
        if !self.is_split && !self.streams().any(reads_again) {
            source.close_others();
        }
        polled
    }

    /// Polls the streams of an endpoint without tenants: the newest, and then from the oldest on.
    fn poll_streams<S: LogSource>(
        &mut self,
        source: &mut S,
        now: Now,
        free: u32,
        out: &mut Vec<Request>,
    ) -> Polled {
        self.sync_watermarks(now);
        let head = self.tenants[0].newest_stream().head(Position::default());
        if source.place_of(head) != head {
            self.freeze_cursor(head);
            self.tenants[0]
                .streams
                .iter_mut()
                .for_each(|stream| stream.follow_rewrite(source));
        }
        let streams = &mut self.tenants[0].streams;
        let out_max = out.len() + free as usize;
        let newest = streams.len() - 1;
        let mut all = Polled {
            at_end: true,
            ..Polled::default()
        };
        for number in [newest].into_iter().chain(0..newest) {
            let stream = &mut streams[number];
            let gate = gate(&self.fences, "", number);
            let free = out_max.saturating_sub(out.len()) as u32 * u32::from(!stream.is_paused);
            self.pipeline
                .batcher
                .set_next_record_ms(match number == newest {
                    true => self.next_record_ms,
                    false => u64::MAX,
                });
            let polled = stream.read_and_send(
                &mut self.pipeline,
                &mut *source,
                number,
                gate,
                now,
                (free, out),
            );
            stream.assert_fenced(gate);
            all.more |= polled.more;
            all.at_end &= polled.at_end;
            all.wake_at_ms = all.wake_at_ms.into_iter().chain(polled.wake_at_ms).min();
        }
        all
    }

    /// Handles the response to request `id`. Ignores an unknown `id`.
    pub fn on_result(&mut self, id: RequestId, result: &SendResult, elapsed_us: u64, now: Now) {
        let Some(index) = self.end_request(id) else {
            return;
        };
        for stream in &mut self.tenants[index].streams {
            let sent = self.pipeline.sender.totals().samples_sent;
            stream
                .batches
                .with_pipeline(&mut self.pipeline, |Pipeline { sender, .. }| {
                    sender.on_result(id, result, elapsed_us, now);
                });
            let taken_ms = match self.pipeline.sender.totals().samples_sent > sent {
                true => {
                    stream.lead_limit.pushed.note_accepted();
                    stream.lead_limit.admitted_ms
                }
                false => std::mem::take(&mut stream.batches.flow.probes.accepted_ms),
            };
            stream.lead_limit.newest_accepted_ms =
                stream.lead_limit.newest_accepted_ms.max(taken_ms);
            stream.wake();
        }
        // A backlog stream of `fresh_first` may have no other request to prove that the receiver
        // works, so the streams share their latest accepted request.
        let streams = &mut self.tenants[index].streams;
        let accepted = streams
            .iter()
            .filter_map(|stream| stream.flow().last_accepted)
            .max();
        for stream in streams {
            stream.batches.flow.last_accepted = accepted;
            let held = stream.batches.flow.take_held_notice();
            self.events.extend(held.map(Event::Held));
        }
        self.collect_response(index, now);
        self.collect_notices(index);
    }

    /// How many requests the next poll may make, if the shard may have `allowance` in flight.
    pub fn requests_free(&self, allowance: u32) -> u32 {
        match self.has_tenants() {
            true => TENANT_REQUESTS_PER_POLL,
            false => allowance.saturating_sub(self.requests_in_flight()),
        }
    }

    /// Closes the fence `id` for these targets, from the WAL position `from` on.
    pub fn close_fence(&mut self, id: u64, targets: &[u64], from: Position) {
        self.fences.close(id, targets, from);
        if self.fences.is_suspended {
            return;
        }
        // A fence that comes late cannot hold back what is in batches or in an inbox already.
        for stream in self.tenants.iter_mut().map(|tenant| &mut tenant.streams[0]) {
            if from < stream.taken_until(self.dispatcher.head) {
                stream.unfenced_until = stream.taken_until(self.dispatcher.head);
            }
        }
    }

    /// Whether requests are being retried, and records were taken that the fence `id` would have
    /// held back.
    pub fn is_retrying_past_fence(&self, id: u64) -> bool {
        self.tenants.iter().any(|tenant| {
            let stream = &tenant.streams[0];
            let mut fences = self.fences.gate(&tenant.id).closed_fences();
            stream.flow().is_retrying()
                && fences.any(|fence| fence.id == id && fence.from < stream.unfenced_until)
        })
    }

    /// Opens the fence `id`, except for the `unacknowledged` tenants and targets.
    pub fn open_fence(&mut self, id: u64, unacknowledged: &[&str]) {
        // The previous owner may name tenants although this node has none. The fence then stays
        // closed.
        if self.has_tenants() || !unacknowledged.iter().any(|entry| is_tenant(entry)) {
            let has_other_targets = self.fences.open(id, unacknowledged);
            self.dispatcher.is_fenced = false;
            for Tenant { id, streams, .. } in &mut self.tenants {
                // The targets that still have to wait leave their lane again at their next record.
                streams[0].lanes.release(if has_other_targets {
                    FenceGate::default()
                } else {
                    self.fences.gate(id)
                });
            }
        }
    }

    /// Sets the time of the oldest sample that the fence `id` waits for. `fresh_first` passes the
    /// fence only while the receiver's window would still take that sample.
    pub fn set_fence_awaited_ms(&mut self, id: u64, oldest_ms: Option<i64>) {
        self.fences
            .with_id(id)
            .for_each(|fence| fence.oldest_awaited_ms = oldest_ms);
    }

    /// Counts `samples` as dropped, and goes on after the deleted records before `until`.
    pub fn skip_deleted(&mut self, until: Position, cause: Cause, samples: u64) {
        self.pipeline.sender.counters().drop_samples(cause, samples);
        for stream in self
            .tenants
            .iter_mut()
            .flat_map(|tenant| &mut tenant.streams)
        {
            if stream.cursor(self.dispatcher.head).0 < until {
                stream.skip_deleted(&mut self.pipeline, until, cause);
            }
        }
        if self.has_tenants() {
            self.dispatcher.head = self.dispatcher.head.max(until);
            self.checkpoint();
        }
    }

    /// Starts with the protocol version and compression that were negotiated before a restart.
    pub fn set_known_form(&mut self, form: Form) {
        self.pipeline.sender.set_known_form(form);
    }

    /// Lets the queue share request bodies with those `others` of its WAL that have equal settings.
    pub fn share_with(&mut self, others: &EqualEndpoints) {
        self.pipeline.batcher.share_with(others);
    }

    /// Sets whether the WAL being read is the one that the fences are in.
    pub fn set_live(&mut self, is_live: bool) {
        self.fences.is_suspended = !is_live;
    }

    /// Sets the former endpoint identities whose records this endpoint inherits. If the endpoint
    /// has several URLs, a URL sends the share of the one that it replaced. Call it again after
    /// `reconfigure`.
    pub fn set_former_identities(&mut self, former: &[Box<str>]) {
        self.pipeline.batcher.set_former_identities(former);
    }

    /// Tells the queue the monotonic time of the next expected record.
    pub fn set_next_record_ms(&mut self, next_record_ms: u64) {
        self.next_record_ms = next_record_ms;
    }

    /// Makes batches close as soon as there is nothing more to read.
    pub fn flush(&mut self) {
        self.is_flushing = true;
        self.pipeline.batcher.flush();
    }

    /// Closes small batches early for a while, because another node takes over some targets.
    pub fn send_early(&mut self, now: Now) {
        self.pipeline.batcher.send_early(now);
    }

    /// Makes the searches for refused series share a limit of `per_s` requests a second with other
    /// queues.
    pub fn share_search_limit(&mut self, rate: Arc<RateLimiter>, per_s: f64) {
        self.pipeline.sender.share_search_limit(rate, per_s);
    }

    /// Sets whether other nodes take the targets over if this one dies.
    pub fn set_clustered(&mut self, is_clustered: bool) {
        self.pipeline.batcher.set_clustered(is_clustered);
    }

    /// Frees the cache entries of blocks and targets that no longer exist. Call it regularly.
    pub fn sweep_caches(&mut self) {
        self.pipeline.batcher.sweep();
        self.pipeline.sender.compressor().sweep();
        let streams = self
            .tenants
            .iter_mut()
            .flat_map(|tenant| &mut tenant.streams);
        streams
            .flat_map(|stream| &mut stream.batches.open)
            .for_each(|open| open.sweep());
    }
}
