//! Exchanges the requests and responses of one endpoint's queues with the task that posts them.

use super::routing::Throttle;
use crate::interface::{Channel, Requests, ShardIndex};
use ringscrape_remote_write::internal::Outgoing;
use ringscrape_remote_write::post::PosterReply;
use ringscrape_remote_write::{RequestId, SendResult};
use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll};
use tokio::sync::mpsc;

/// The index of one of a shard's sealed logs, or `None` for its live log.
pub(super) type LogIndex = Option<usize>;

/// The channels, allowance and rate limit that the queues of one endpoint share.
pub(super) struct Line {
    pub(super) throttle: Throttle,
    requests: Box<dyn Requests>,
    /// The current response channel, followed by replaced ones that still have requests in flight.
    answers: Vec<mpsc::UnboundedReceiver<PosterReply>>,
    allowance: u32,
    /// The limit of requests in flight for all shards together.
    pub(super) bound: u32,
    /// Requests that did not fit into the channel. The next poll sends them first.
    unsent: VecDeque<Outgoing>,
    /// For each unanswered request: its log, and its id in that log's queue.
    origins: BTreeMap<RequestId, (LogIndex, RequestId)>,
    next_id: RequestId,
}

impl Line {
    pub(super) fn new(channel: Channel, bound: u32) -> Self {
        Self {
            throttle: Throttle::default(),
            requests: channel.requests,
            answers: vec![channel.answers],
            allowance: 1,
            bound,
            unsent: VecDeque::new(),
            origins: BTreeMap::new(),
            next_id: RequestId::default(),
        }
    }

    pub(super) fn switch_to(&mut self, channel: Channel) {
        self.requests = channel.requests;
        self.answers.insert(0, channel.answers);
    }

    /// The same channels for new queues. Responses to the old ones are ignored.
    pub(super) fn emptied(mut self) -> Self {
        self.unsent.clear();
        self.origins.clear();
        self
    }

    /// How many requests the queue of `log` may have in flight, beside those of the others.
    pub(super) fn allowance_for(&self, log: LogIndex) -> u32 {
        let others = self.origins.values().filter(|(other, _)| *other != log);
        self.allowance.saturating_sub(others.count() as u32)
    }

    pub(super) fn has_in_flight(&self, log: LogIndex) -> bool {
        self.origins.values().any(|(other, _)| *other == log)
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Takes the `requests` of the queue of `log`, and offers all that are unsent to the channel.
    pub(super) fn send(&mut self, shard: ShardIndex, log: LogIndex, requests: &mut Vec<Outgoing>) {
        for mut outgoing in requests.drain(..) {
            let own = std::mem::replace(&mut outgoing.request.id, self.next_id);
            self.origins.insert(self.next_id, (log, own));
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
    pub(super) fn poll_answers(
        &mut self,
        context: &mut Context<'_>,
        mut on_result: impl FnMut(LogIndex, RequestId, &SendResult, u64),
    ) -> bool {
        let (mut any, mut first) = (false, true);
        self.answers.retain_mut(|answers| {
            let is_current = std::mem::take(&mut first);
            loop {
                match answers.poll_recv(context) {
                    Poll::Ready(Some(PosterReply::Ended {
                        id,
                        result,
                        elapsed_us,
                    })) => {
                        any = true;
                        if let Some((log, own)) = self.origins.remove(&id) {
                            on_result(log, own, &result, elapsed_us);
                        }
                    }
                    Poll::Ready(Some(PosterReply::Allowance { requests, bound })) if is_current => {
                        any = true;
                        (self.allowance, self.bound) = (requests, bound);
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
