//! Lets one `ShardQueue` send for many tenants in turn.
//!
//! The caches, buffers and counters stay in the queue, so a tenant takes little memory.

use crate::queue::batcher::OpenBatch;
use crate::queue::causes::Cause;
use crate::queue::read_point::ReadPoint;
use crate::queue::sender::{Lane, Outbox};
use crate::queue::{Now, Polled, QueueOptions, Request, ShardQueue};
use crate::read::source::{LogSource, Next};
use ringscrape_wal::scrape::Position;
use ringscrape_wal::tail::Entry;
use std::collections::VecDeque;
use std::mem::swap;

/// What the shared queue would know of one tenant, if it had no other.
#[derive(Debug)]
pub(super) struct TenantLane {
    pub(super) sending: Lane,
    read: ReadPoint,
    /// A batch that could not be closed in the tenant's turn, which is rare.
    open: Option<Box<OpenBatch>>,
}

struct NoRecords;

impl LogSource for NoRecords {
    fn next(&mut self, _: Position) -> Next {
        Next::End
    }
}

impl TenantLane {
    pub(super) fn new(options: &QueueOptions, now: Now) -> Self {
        Self {
            sending: Lane::new(options, now),
            read: ReadPoint::at(Position::default()),
            open: None,
        }
    }

    /// The position of the oldest record in a batch.
    pub(super) fn oldest(&self) -> Option<Position> {
        let open = self.open.as_ref().and_then(|open| open.first());
        self.sending.oldest().into_iter().chain(open).min()
    }

    /// Runs `work` on the queue as if that were the tenant's own.
    pub(super) fn enter<T>(
        &mut self,
        queue: &mut ShardQueue,
        work: impl FnOnce(&mut ShardQueue) -> T,
    ) -> T {
        swap(&mut self.sending, queue.sender.lane_mut());
        let shared = (self.open.take()).map(|own| queue.batcher.replace_open(*own));
        let result = work(queue);
        swap(&mut self.sending, queue.sender.lane_mut());
        if shared.is_some() || !queue.batcher.open().is_empty() {
            let own = queue.batcher.replace_open(shared.unwrap_or_default());
            self.open = (!own.is_empty()).then(|| Box::new(own));
        }
        result
    }

    /// Sends what is due, and then one batch from the front of `records`, if it may be sent at
    /// once. Also returns the number of records that are now wholly in batches.
    pub(super) fn poll(
        &mut self,
        queue: &mut ShardQueue,
        records: &VecDeque<Entry>,
        now: Now,
        (free, out): (u32, &mut Vec<Request>),
    ) -> (Polled, usize) {
        let (mut read, mut taken) = (self.read, 0);
        let polled = self.enter(queue, |queue| {
            let before = out.len();
            let polled = queue.poll(&mut NoRecords, now, free, out);
            let free = free.saturating_sub((out.len() - before) as u32);
            let (batcher, sender) = (&mut queue.batcher, &mut queue.sender);
            if free == 0 || !sender.takes_batches(now) || !batcher.open().is_empty() {
                return polled;
            }
            while let Some(entry) = records.get(taken)
                && batcher.could_send(entry, sender)
            {
                (read, _) = batcher.add(entry, read.samples_taken_of(entry.position), sender, now);
                taken += usize::from(read.position() == entry.end);
            }
            if !batcher.open().is_empty() {
                batcher.close(sender, now, &mut Outbox::new(out, free));
            }
            polled
        });
        self.read = read;
        (polled, taken)
    }

    /// Drops the batches that begin before `until`, as `ShardQueue::lose` does.
    pub(super) fn lose(&mut self, queue: &mut ShardQueue, until: Position, cause: Cause) {
        // If records from `until` on have left the inbox, their batch has to be kept.
        let has_later = self.read.position() > until;
        let is_discarded = self.enter(queue, |queue| {
            queue.sender.lose(until, cause);
            if has_later {
                queue.batcher.mark_out_of_log_order();
            }
            queue.batcher.discard_before(until)
        });
        if is_discarded || self.read.position() < until {
            self.read = ReadPoint::at(until);
        }
    }
}
