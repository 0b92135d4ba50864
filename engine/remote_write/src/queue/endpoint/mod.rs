//! The queue of one endpoint for one log, with all that its settings call for.
//!
//! Each `tenant` has a stream, and `fresh_first` splits that where new samples begin. Without
//! tenants, a stream reads the log itself. With them, `dealing` reads it once for all, and `turns`
//! lets them send.

mod dealing;
mod fresh_first;
mod in_step;
mod late;
mod reporting;
mod saved;
mod seats;
mod tenant;
mod turns;

pub use super::EVERY_TARGET;
pub use super::batcher::EqualEndpoints;
pub use super::fences::{Asker, Awaited};
pub use super::fronts::{Fronts, Member, Standing};
pub use super::rate::Rate;
pub use super::routing_reports::{Event, Order, RoutingStats, TenantStats, Unroutable};
pub use crate::encode::share::Share;
pub use crate::encode::spread::is_for;
pub use saved::{is_unsent, may_be_held, owner_of_late};
pub use seats::Seats;

use super::batcher::Batcher;
use super::causes::Cause;
use super::fences::{Fences, Gate, is_tenant};
use super::outgoing::Outgoing;
use super::retry::SendResult;
use super::sender::Sender;
use super::stream::{Pipeline, Stream};
use super::{Notice, Now, Polled, QueueOptions, Request, RequestId};
use crate::compress::request::Form;
use crate::read::source::LogSource;
use dealing::Dealer;
use in_step::InStep;
use late::Late;
use ringscrape_model::routing::Routing;
use ringscrape_model::settings::{Endpoint, ProtobufMessage};
use ringscrape_wal::cursor::Part;
use ringscrape_wal::scrape::Position;
use saved::Saved;
use std::sync::Arc;
use tenant::{Tenant, gate};
use turns::Turns;

/// The most requests for tenants that one poll makes. `turns` limits those in flight itself.
const TENANT_REQUESTS_PER_POLL: u32 = 16;

/// One endpoint's queue for one log.
#[derive(Debug)]
pub struct EndpointQueue {
    options: QueueOptions,
    routing: Routing,
    pipeline: Pipeline,
    fences: Fences,
    tenants: Vec<Tenant>,
    dealer: Dealer,
    turns: Turns,
    saved: Saved,
    late: Late,
    in_step: InStep,
    /// Whether a tenant has several streams.
    is_split: bool,
    sent_beside: u64,
    is_flushing: bool,
    next_record_ms: u64,
    notices: Vec<Notice>,
    events: Vec<Event>,
}

/// The settings for the pipeline. With tenants, it needs no metadata for remote write 1.0.
fn for_encoding(endpoint: &Arc<Endpoint>, routing: &Routing) -> Arc<Endpoint> {
    let mut endpoint = endpoint.clone();
    if routing.tenants.is_some()
        && endpoint.protobuf_message != ProtobufMessage::Version2
        && endpoint.otlp().is_none()
    {
        Arc::make_mut(&mut endpoint).send_metadata = false;
    }
    endpoint
}

impl EndpointQueue {
    /// Creates a queue that resumes at the cursor in `options` and its `parts`. `sharing` has the
    /// endpoint's tenants on all shards, and the number of shards.
    pub fn new(
        options: QueueOptions,
        parts: &[Part],
        sharing: (Arc<Seats>, usize),
        now: Now,
    ) -> Self {
        let routing = options.endpoint.routing().clone();
        Self::with_routing(options, routing, parts, sharing, now)
    }

    pub(super) fn with_routing(
        options: QueueOptions,
        routing: Routing,
        parts: &[Part],
        (seats, shard_count): (Arc<Seats>, usize),
        now: Now,
    ) -> Self {
        let (cursor, run_start) = ((options.low_water, options.highest_sent), options.run_start);
        let encoding = QueueOptions {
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
            dealer: Dealer::new(seats),
            turns: Turns::new(shard_count),
            saved: Saved::default(),
            late: Late::default(),
            in_step: InStep::default(),
            is_split: false,
            sent_beside: 0,
            is_flushing: false,
            next_record_ms: 0,
            notices: Vec::new(),
            events: Vec::new(),
        };
        if queue.has_tenants() {
            // Records are gathered before they are encoded, so a batch has nothing to wait for.
            queue.pipeline.batcher.flush();
        }
        queue.go_on_in(cursor, parts, run_start, now);
        queue
    }

    fn has_tenants(&self) -> bool {
        self.routing.tenants.is_some()
    }

    fn streams(&self) -> impl Iterator<Item = &Stream> + Clone {
        self.tenants.iter().flat_map(|tenant| &tenant.streams)
    }

    /// A stream of all that follows this cursor.
    fn new_stream(&self, (low_water, highest_sent): (Position, Position), now: Now) -> Stream {
        let options = QueueOptions {
            low_water,
            highest_sent,
            ..self.options.clone()
        };
        let mut stream = Stream::new(&options, self.has_tenants(), now);
        if low_water < self.dealer.head {
            stream.lanes.split_all(low_water, None, None);
        }
        stream
    }

    /// Whether `reconfigure` can take a queue from one endpoint's settings to the other's. If not,
    /// a new queue has to start at the cursor.
    pub fn can_change(from: &Endpoint, to: &Endpoint) -> bool {
        let kind = |endpoint: &Endpoint| {
            let routing = endpoint.routing();
            let tenants = routing.tenants.as_ref();
            let tenants = tenants.map(|one| (one.label.clone(), one.default.is_some()));
            let encoding = endpoint.otlp().map(|otlp| otlp.encoding);
            (tenants, routing.fresh_first_window_ms.is_some(), encoding)
        };
        kind(from) == kind(to)
    }

    /// Whether a request is stuck with labels that the new settings would not give it. They may be
    /// the cause, so a new queue has to encode its samples again.
    pub fn is_stuck_with_old_labels(&self, from: &Endpoint, to: &Endpoint) -> bool {
        (from.external_labels != to.external_labels
            || from.settings().conversion != to.settings().conversion
            || from
                .write_relabel_configs
                .configs()
                .ne(to.write_relabel_configs.configs()))
            && (self.has_late() || self.streams().any(|one| one.sending().is_retrying()))
    }

    /// Applies new settings, to which the queue `can_change`.
    pub fn reconfigure(&mut self, mut endpoint: Arc<Endpoint>, now: Now) {
        // A `ShardQueue` does not ask first, and its batches cannot be encoded again.
        let otlp = self.options.endpoint.otlp();
        if otlp.map(|own| own.encoding) != endpoint.otlp().map(|new| new.encoding) {
            endpoint = Arc::new(Endpoint::clone(&endpoint).with_settings(|own| own.otlp = otlp));
        }
        if self.has_parts() {
            self.routing = endpoint.routing().clone();
        }
        let encoding = for_encoding(&endpoint, &self.routing);
        self.pipeline.batcher.reconfigure(encoding.clone());
        self.pipeline.sender.reconfigure(encoding.clone(), now);
        for tenant in &mut self.tenants {
            tenant.measured_from = None;
            for stream in &mut tenant.streams {
                (stream.batches).enter(&mut self.pipeline, |Pipeline { sender, .. }| {
                    sender.reconfigure(encoding.clone(), now);
                });
                stream.batches.closed.schedule_metadata(&endpoint, now);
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
        out: &mut Vec<Outgoing>,
    ) -> Polled {
        let mut requests = Vec::new();
        let polled = self.poll_requests(source, now, free, &mut requests);
        out.extend(requests.into_iter().map(|request| Outgoing {
            tenant: self.tenant_of_request(request.id).map(Box::from),
            fails_alone: !self.has_tenants() && self.fails_alone(request.id),
            request,
        }));
        polled
    }

    fn fails_alone(&self, id: RequestId) -> bool {
        self.streams()
            .any(|stream| stream.sending().fails_alone(id))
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
            .chain(self.step_due_ms())
            .min();
        self.note_late(now);
        self.thaw(source);
        if self.has_tenants() {
            self.checkpoint_if_due(out.len() > before, now);
        }
        let reads_again = |stream: &Stream| stream.lanes.behind().is_some();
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
        self.keep_step(now);
        let head = self.tenants[0].newest().head(Position::default());
        if source.place_of(head) != head {
            self.freeze(head);
            (self.tenants[0].streams.iter_mut()).for_each(|stream| stream.follow(source));
        }
        let (streams, out_max) = (&mut self.tenants[0].streams, out.len() + free as usize);
        let newest = streams.len() - 1;
        let mut all = Polled {
            at_end: true,
            ..Polled::default()
        };
        for number in [newest].into_iter().chain(0..newest) {
            let (stream, gate) = (&mut streams[number], gate(&self.fences, "", number));
            let free = out_max.saturating_sub(out.len()) as u32 * u32::from(!stream.is_paused);
            (self.pipeline.batcher).expect_none_before(match number == newest {
                true => self.next_record_ms,
                false => u64::MAX,
            });
            let log = (&mut *source, number, gate);
            let polled = stream.read_and_send(&mut self.pipeline, log, now, (free, out));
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
            let sent = self.pipeline.sender.counted().samples_sent;
            (stream.batches).enter(&mut self.pipeline, |Pipeline { sender, .. }| {
                sender.on_result(id, result, elapsed_us, now);
            });
            let taken_ms = match self.pipeline.sender.counted().samples_sent > sent {
                true => {
                    stream.step.pushed.note_taken();
                    stream.step.admitted_ms
                }
                false => std::mem::take(&mut stream.batches.closed.tries.taken_ms),
            };
            stream.step.newest_taken_ms = stream.step.newest_taken_ms.max(taken_ms);
            stream.wake();
        }
        // A backlog that `fresh_first` has ended may have no other request to show that some pass.
        let streams = &mut self.tenants[index].streams;
        let accepted = streams.iter().filter_map(|it| it.sending().accepted).max();
        for stream in streams {
            stream.batches.closed.accepted = accepted;
            let held = stream.batches.closed.take_held_notice();
            self.events.extend(held.map(Event::Held));
        }
        self.collect_answer(index, now);
        self.collect_notices(index);
    }

    /// How many requests the next poll may make, if the shard may have `allowance` in flight.
    pub fn requests_free(&self, allowance: u32) -> u32 {
        match self.has_tenants() {
            true => TENANT_REQUESTS_PER_POLL,
            false => allowance.saturating_sub(self.requests_in_flight()),
        }
    }

    /// Closes the fence `id` for these targets, from the log position `from` on.
    pub fn hold(&mut self, id: u64, targets: &[u64], from: Position) {
        self.fences.close(id, targets, from);
        if self.fences.is_suspended {
            return;
        }
        // A fence that comes late cannot hold back what is in batches or in an inbox already.
        for stream in self.tenants.iter_mut().map(|one| &mut one.streams[0]) {
            if from < stream.taken_until(self.dealer.head) {
                stream.unfenced_until = stream.taken_until(self.dealer.head);
            }
        }
    }

    /// Whether requests fail, and records have been taken that the fence `id` would have held.
    pub fn repeats_past(&self, id: u64) -> bool {
        self.tenants.iter().any(|tenant| {
            let (stream, mut fences) = (&tenant.streams[0], self.fences.gate(&tenant.id).closed());
            stream.sending().is_retrying()
                && fences.any(|one| one.id == id && one.from < stream.unfenced_until)
        })
    }

    /// Opens the fence `id`, except for the `lacking` tenants.
    pub fn let_go(&mut self, id: u64, lacking: &[&str]) {
        // The previous owner may have tenants although this node has not.
        if self.has_tenants() || !lacking.iter().any(|entry| is_tenant(entry)) {
            let has_other_targets = self.fences.open(id, lacking);
            self.dealer.is_fenced = false;
            for Tenant { id, streams, .. } in &mut self.tenants {
                // The targets that still have to wait leave their lane again at their next record.
                streams[0].lanes.release(if has_other_targets {
                    Gate::default()
                } else {
                    self.fences.gate(id)
                });
            }
        }
    }

    /// Tells the time of the oldest sample that the fence `id` waits for. `fresh_first` passes the
    /// fence only while the receiver's window would still take that sample.
    pub fn set_awaited(&mut self, id: u64, oldest_ms: Option<i64>) {
        (self.fences.with_id(id)).for_each(|fence| fence.awaited_ms = oldest_ms);
    }

    /// Counts `samples` as dropped, and goes on after the deleted records before `until`.
    pub fn lose_by(&mut self, until: Position, cause: Cause, samples: u64) {
        self.pipeline.sender.counters().drop_samples(cause, samples);
        for stream in self.tenants.iter_mut().flat_map(|one| &mut one.streams) {
            if stream.cursor(self.dealer.head).0 < until {
                stream.lose(&mut self.pipeline, until, cause);
            }
        }
        if self.has_tenants() {
            self.dealer.head = self.dealer.head.max(until);
            self.checkpoint();
        }
    }

    /// Starts with the protocol version and compression that were negotiated before a restart.
    pub fn know_form(&mut self, form: Form) {
        self.pipeline.sender.know_form(form);
    }

    /// Lets the queue share request bodies with those `others` of its log that have equal settings.
    pub fn share_with(&mut self, others: &EqualEndpoints) {
        self.pipeline.batcher.share_with(others);
    }

    /// Sets whether the log being read is the one that the fences are in.
    pub fn set_live(&mut self, is_live: bool) {
        self.fences.is_suspended = !is_live;
    }

    /// Sets the former identities whose records the endpoint gets. One of several URLs sends the
    /// share of the URL that it has replaced. Call it again after `reconfigure`.
    pub fn set_former(&mut self, former: &[Box<str>]) {
        self.pipeline.batcher.set_former(former);
    }

    /// Tells the queue the monotonic time of the next expected record.
    pub fn expect_none_before(&mut self, next_record_ms: u64) {
        self.next_record_ms = next_record_ms;
    }

    /// Makes batches close as soon as there is nothing more to read.
    pub fn flush(&mut self) {
        self.is_flushing = true;
        self.pipeline.batcher.flush();
    }

    /// Closes small batches early for a while, because another node takes over some targets.
    pub fn hurry(&mut self, now: Now) {
        self.pipeline.batcher.hurry(now);
    }

    /// Has the searches for refused series share `per_s` requests with those of other queues.
    pub fn share_searches(&mut self, rate: Arc<Rate>, per_s: f64) {
        self.pipeline.sender.share_searches(rate, per_s);
    }

    /// Sets whether other nodes take the targets over if this one dies.
    pub fn set_clustered(&mut self, is_clustered: bool) {
        self.pipeline.batcher.set_clustered(is_clustered);
    }

    /// Frees the cache entries of blocks and targets that no longer exist. Call it regularly.
    pub fn sweep_derived(&mut self) {
        self.pipeline.batcher.sweep();
        self.pipeline.sender.compressor().sweep();
        let streams = self.tenants.iter_mut().flat_map(|one| &mut one.streams);
        (streams.flat_map(|one| &mut one.batches.open)).for_each(|open| open.sweep());
    }
}
