//! Exchanges the requests and responses of one endpoint's queues with the task that posts them.

use super::routing::Throttle;
use crate::interface::{Channel, Requests, ShardIndex};
use ringscrape_remote_write::internal::OutgoingRequest;
use ringscrape_remote_write::post::PosterReply;
use ringscrape_remote_write::{RequestId, SendResult};
use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll};
use tokio::sync::mpsc;

/// The index of one of a shard's sealed WALs, or `None` for its live WAL.
pub(super) type WalIndex = Option<usize>;

/// The channels, allowance and rate limit that the queues of one endpoint share.
pub(super) struct PosterChannel {
    pub(super) throttle: Throttle,
    requests: Box<dyn Requests>,
    /// The current response channel, followed by replaced ones that still have requests in flight.
    responses: Vec<mpsc::UnboundedReceiver<PosterReply>>,
    allowance: u32,
    /// The limit on requests in flight for all shards together.
    pub(super) in_flight_max: u32,
    /// Requests that did not fit into the channel. The next poll sends them first.
    unsent: VecDeque<OutgoingRequest>,
    /// For each request without a response yet: its WAL, and its id in that WAL's queue.
    origins: BTreeMap<RequestId, (WalIndex, RequestId)>,
    next_id: RequestId,
}

impl PosterChannel {
    pub(super) fn new(channel: Channel, in_flight_max: u32) -> Self {
        Self {
            throttle: Throttle::default(),
            requests: channel.requests,
            responses: vec![channel.responses],
            allowance: 1,
            in_flight_max,
            unsent: VecDeque::new(),
            origins: BTreeMap::new(),
            next_id: RequestId::default(),
        }
    }

    pub(super) fn switch_to(&mut self, channel: Channel) {
        self.requests = channel.requests;
        self.responses.insert(0, channel.responses);
    }

    /// Keeps the channels for new queues, and forgets the requests of the old queues, whose
    /// responses will be ignored.
    pub(super) fn without_requests(mut self) -> Self {
        self.unsent.clear();
        self.origins.clear();
        self
    }

    /// How many requests the queue of `wal` may have in flight: the shard's allowance, minus the
    /// requests of the other queues.
    pub(super) fn allowance_for(&self, wal: WalIndex) -> u32 {
        let others = self.origins.values().filter(|(other, _)| *other != wal);
        self.allowance.saturating_sub(others.count() as u32)
    }

    pub(super) fn has_in_flight(&self, wal: WalIndex) -> bool {
        self.origins.values().any(|(other, _)| *other == wal)
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Takes the `requests` of the queue of `wal`, and passes as many unsent requests to the
    /// channel as fit.
    pub(super) fn send(
        &mut self,
        shard: ShardIndex,
        wal: WalIndex,
        requests: &mut Vec<OutgoingRequest>,
    ) {
        for mut outgoing in requests.drain(..) {
            let queue_id = std::mem::replace(&mut outgoing.request.id, self.next_id);
            self.origins.insert(self.next_id, (wal, queue_id));
            self.next_id.0 += 1;
            self.unsent.push_back(outgoing);
        }
        while let Some(request) = self.unsent.pop_front() {
            if let Some(request) = self.requests.offer(shard, request) {
                return self.unsent.push_front(request);
            }
        }
    }

    /// Passes all available responses to `on_result`, and returns whether anything has arrived.
    pub(super) fn poll_responses(
        &mut self,
        context: &mut Context<'_>,
        mut on_result: impl FnMut(WalIndex, RequestId, &SendResult, u64),
    ) -> bool {
        let mut any = false;
        let mut first = true;
        self.responses.retain_mut(|responses| {
            let is_current = std::mem::take(&mut first);
            loop {
                match responses.poll_recv(context) {
                    Poll::Ready(Some(PosterReply::Ended {
                        id,
                        result,
                        elapsed_us,
                    })) => {
                        any = true;
                        if let Some((wal, queue_id)) = self.origins.remove(&id) {
                            on_result(wal, queue_id, &result, elapsed_us);
                        }
                    }
                    Poll::Ready(Some(PosterReply::Allowance { requests, bound })) if is_current => {
                        any = true;
                        self.allowance = requests;
                        self.in_flight_max = bound;
                    }
                    Poll::Ready(Some(PosterReply::Allowance { .. })) => {}
                    // The posting task was replaced, or the process is stopping.
                    Poll::Ready(None) => return is_current,
                    Poll::Pending => return true,
                }
            }
        });
        any
    }
}
