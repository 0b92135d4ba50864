//! Chooses the kind of queue that an endpoint's settings call for, and gives all the same methods.

pub use super::EVERY_TARGET;
pub use super::rate::Rate;
pub use super::routing_reports::{Event, Order, RoutingStats, TenantStats, Unroutable};
pub use super::tenants::Seats;
pub use crate::encode::spread::is_for;

use super::causes::Cause;
use super::fresh_first::{FreshFirst, was_sent_ahead};
use super::outgoing::Outgoing;
use super::stats::{LastAnswer, QueueStats};
use super::tenants::{self, TenantQueues};
use super::{Notice, Now, Polled, QueueOptions, RefusedSeries, RequestId, ShardQueue};
use crate::compress::request::Form;
use crate::queue::retry::SendResult;
use crate::read::source::LogSource;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::cursor::Part;
use ringscrape_wal::definition::Target;
use ringscrape_wal::scrape::Position;
use std::sync::Arc;

/// The most requests for tenants that one poll makes. Their queue limits those in flight itself.
const TENANT_REQUESTS_PER_POLL: u32 = 16;

/// Whether the record of `target` at `position` has never been in a request, by the `parts` of an
/// endpoint's cursor. `by_cursor` is what the cursor itself says.
pub fn is_unsent(parts: &[Part], target: &Target, position: Position, by_cursor: bool) -> bool {
    tenants::is_unsent(parts, target, position)
        .unwrap_or_else(|| by_cursor && !was_sent_ahead(parts, position))
}

/// One endpoint's queue in one shard. Methods without a comment are those of a `ShardQueue`.
#[derive(Debug)]
pub struct EndpointQueue(Kind);

#[derive(Debug)]
enum Kind {
    Plain(Box<ShardQueue>),
    Tenants(Box<TenantQueues>),
    FreshFirst(Box<FreshFirst>),
}

/// Defines methods that call the one of the same name, whatever the kind of queue.
macro_rules! forward {
    ($(fn $name:ident($this:ident: $own:ty $(, $arg:ident: $type:ty)*) $(-> $result:ty)?;)*) => {$(
        #[doc = concat!("See `ShardQueue::", stringify!($name), "`.")]
        pub fn $name($this: $own $(, $arg: $type)*) $(-> $result)? {
            match $this {
                Self(Kind::Plain(queue)) => queue.$name($($arg),*),
                Self(Kind::Tenants(queue)) => queue.$name($($arg),*),
                Self(Kind::FreshFirst(queue)) => queue.$name($($arg),*),
            }
        }
    )*};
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
        let (cursor, run_start) = ((options.low_water, options.highest_sent), options.run_start);
        let routing = options.endpoint.routing();
        let mut queue = Self(
            match (routing.tenants.clone(), routing.fresh_first_window_ms) {
                (Some(tenants), _) => {
                    Kind::Tenants(Box::new(TenantQueues::new(options, tenants, sharing, now)))
                }
                (None, Some(_)) => Kind::FreshFirst(Box::new(FreshFirst::new(options, now))),
                (None, None) => Kind::Plain(Box::new(ShardQueue::new(options, now))),
            },
        );
        queue.go_on_in(cursor, parts, run_start, now);
        queue
    }

    /// Whether `reconfigure` can take a queue from one endpoint's settings to the other's. If not,
    /// a new queue has to start at the cursor.
    pub fn can_change(from: &Endpoint, to: &Endpoint) -> bool {
        let kind = |endpoint: &Endpoint| {
            let routing = endpoint.routing();
            let tenants = routing.tenants.as_ref();
            let tenants = tenants.map(|one| (one.label.clone(), one.default.is_some()));
            (tenants, routing.fresh_first_window_ms.is_some())
        };
        kind(from) == kind(to)
    }

    /// Whether a request is stuck with labels that the new settings would not give it. They may be
    /// the cause, so a new queue has to encode its samples again.
    pub fn is_stuck_with_old_labels(&self, from: &Endpoint, to: &Endpoint) -> bool {
        (from.external_labels != to.external_labels
            || from
                .write_relabel_configs
                .configs()
                .ne(to.write_relabel_configs.configs()))
            && self.is_stalled()
    }

    forward! {
        fn is_stalled(self: &Self) -> bool;
        fn know_form(self: &mut Self, form: Form);
        fn trust_cursor(self: &mut Self);
        fn set_live(self: &mut Self, is_live: bool);
        fn set_former(self: &mut Self, former: &[Box<str>]);
        fn reconfigure(self: &mut Self, endpoint: Arc<Endpoint>, now: Now);
        fn on_result(self: &mut Self, id: RequestId, result: &SendResult, us: u64, now: Now);
        fn cursor(self: &Self) -> (Position, Position);
        fn flush(self: &mut Self);
        fn hurry(self: &mut Self, now: Now);
        fn hold(self: &mut Self, handover: u64, targets: &[u64], from: Position);
        fn lose_by(self: &mut Self, until: Position, cause: Cause, samples: u64);
        fn is_drained(self: &Self) -> bool;
        fn is_searching(self: &Self) -> bool;
        fn stats(self: &Self) -> QueueStats;
        fn answers(self: &Self) -> (Option<&LastAnswer>, Option<&LastAnswer>);
        fn refused_series(self: &Self) -> Vec<RefusedSeries>;
        fn refused_series_of(self: &Self, target: u64, count_max: usize) -> Vec<RefusedSeries>;
        fn take_notices(self: &mut Self) -> Vec<Notice>;
        fn sweep_derived(self: &mut Self);
        fn memory_bytes(self: &Self) -> usize;
    }

    /// See `ShardQueue::poll`.
    pub fn poll<S: LogSource>(
        &mut self,
        source: &mut S,
        now: Now,
        free: u32,
        out: &mut Vec<Outgoing>,
    ) -> Polled {
        let mut requests = Vec::new();
        let polled = match &mut self.0 {
            Kind::Plain(queue) => queue.poll(source, now, free, &mut requests),
            Kind::Tenants(queue) => queue.poll(source, now, free, &mut requests),
            Kind::FreshFirst(queue) => queue.poll(source, now, free, &mut requests),
        };
        out.extend(requests.into_iter().map(|request| Outgoing {
            tenant: match &self.0 {
                Kind::Tenants(queue) => Some(queue.tenant_of_request(request.id).into()),
                _ => None,
            },
            request,
        }));
        polled
    }

    /// How many requests the next poll may make, if the shard may have `allowance` in flight.
    pub fn requests_free(&self, allowance: u32) -> u32 {
        match &self.0 {
            Kind::Tenants(_) => TENANT_REQUESTS_PER_POLL,
            _ => allowance.saturating_sub(self.stats().requests_in_flight),
        }
    }

    /// See `ShardQueue::expect_none_before`.
    pub fn expect_none_before(&mut self, next_record_ms: u64) {
        match &mut self.0 {
            Kind::Plain(queue) => queue.expect_none_before(next_record_ms),
            Kind::Tenants(_) => {}
            Kind::FreshFirst(queue) => queue.expect_none_before(next_record_ms),
        }
    }

    /// See `ShardQueue::go_on_in`. `parts` are those of `cursor`.
    pub fn go_on_in(
        &mut self,
        cursor: (Position, Position),
        parts: &[Part],
        run_start: Position,
        now: Now,
    ) {
        match &mut self.0 {
            Kind::Plain(queue) => queue.go_on_in(cursor, run_start),
            Kind::Tenants(queue) => queue.resume(cursor, parts, run_start, now),
            Kind::FreshFirst(queue) => queue.resume(cursor, parts, run_start, now),
        }
    }

    /// Whether this kind of queue keeps parts with its cursor.
    pub fn has_parts(&self) -> bool {
        !matches!(self.0, Kind::Plain(_))
    }

    /// The parts to save with the cursor, if they may have changed.
    pub fn take_parts(&mut self) -> Option<Vec<Part>> {
        match &mut self.0 {
            Kind::Plain(_) => None,
            Kind::Tenants(queue) => queue.take_parts(),
            Kind::FreshFirst(queue) => queue.take_parts(),
        }
    }

    /// Decides whether new samples go first. Call it about once a second while the live log, which
    /// ends at `end` and has about `samples_left` unsent, is read.
    pub fn review(&mut self, samples_left: u64, end: Position, now: Now) {
        if let Kind::FreshFirst(queue) = &mut self.0 {
            queue.review(samples_left, end, now);
        }
    }

    /// Ends a handover, except for the `lacking` tenants.
    pub fn let_go(&mut self, handover: u64, lacking: &[&str]) {
        match &mut self.0 {
            Kind::Tenants(queue) => queue.let_go(handover, lacking),
            // The previous owner has tenants, but this node has not.
            _ if !lacking.is_empty() => {}
            Kind::Plain(queue) => queue.let_go(handover),
            Kind::FreshFirst(queue) => queue.let_go(handover),
        }
    }

    /// The tenants that lack records before `end`, or `None` if the endpoint as a whole does. See
    /// `ShardQueue::has_sent`.
    pub fn lacking(
        &self,
        end: Position,
        at_end: bool,
        is_here: &dyn Fn(u64) -> bool,
    ) -> Option<Vec<&str>> {
        match &self.0 {
            Kind::Plain(queue) => queue.has_sent(end, at_end, is_here).then(Vec::new),
            Kind::Tenants(queue) => queue.lacking(end, at_end, is_here),
            Kind::FreshFirst(queue) => queue.has_sent(end, at_end, is_here).then(Vec::new),
        }
    }

    /// The tenants that are stalled or are sending records from before `before_ms`, or `None` if
    /// the endpoint as a whole is.
    pub fn behind(&self, before_ms: i64) -> Option<Vec<&str>> {
        match &self.0 {
            Kind::Plain(queue) => (!queue.is_behind(before_ms)).then(Vec::new),
            Kind::Tenants(queue) => Some(queue.behind(before_ms)),
            Kind::FreshFirst(queue) => (!queue.is_behind(before_ms)).then(Vec::new),
        }
    }

    /// Whether all that is read and unacknowledged belongs to tenants that keep failing.
    pub fn has_only_failing_tenants(&self, now: Now) -> bool {
        matches!(&self.0, Kind::Tenants(queue) if queue.is_waiting_futile(now))
    }

    /// The tenant of the targets whose label has this value, which is empty if they lack it. `None`
    /// without `tenant`.
    pub fn tenant(&self, value: &str, now: Now) -> Option<Result<TenantStats, Unroutable>> {
        match &self.0 {
            Kind::Tenants(queue) => Some(queue.tenant(value, now)),
            _ => None,
        }
    }

    /// The events since the last call.
    pub fn take_events(&mut self) -> Vec<Event> {
        match &mut self.0 {
            Kind::Plain(_) => Vec::new(),
            Kind::Tenants(queue) => std::mem::take(&mut queue.events),
            Kind::FreshFirst(queue) => std::mem::take(&mut queue.events),
        }
    }

    /// The counters and gauges of tenants, replicas and `fresh_first`.
    pub fn routing_stats(&self, now: Now) -> RoutingStats {
        match &self.0 {
            Kind::Plain(queue) => queue.routing_stats(),
            Kind::Tenants(queue) => queue.routing_stats(now),
            Kind::FreshFirst(queue) => queue.routing_stats(),
        }
    }
}
