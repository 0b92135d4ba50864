//! Lets one `ShardQueue` send for many tenants in turn.
//!
//! A *lane* is what a queue knows of one tenant: its unfinished batches, its pauses and its refused
//! series. The caches, buffers and counters stay in the queue, so a lane is small.

use super::batch::Span;
use super::budget::SearchBudget;
use super::metadata_requests::MetadataRequests;
use super::open_batch::OpenBatch;
use super::positions::{ReadPoint, Sent};
use super::refusals::Refusals;
use super::reports::Reports;
use super::size::SizeLimit;
use super::timing::Timing;
use super::trial::Trials;
use super::window::Window;
use super::{Now, Polled, QueueOptions, Request, ShardQueue};
use crate::read::source::{LogSource, Next};
use ringscrape_wal::scrape::Position;
use ringscrape_wal::tail::Entry;
use std::collections::VecDeque;
use std::mem::swap;

/// The fields are those of a `ShardQueue`.
#[derive(Debug)]
pub(super) struct Lane {
    read: ReadPoint,
    pub(super) sent: Sent,
    size: SizeLimit,
    timing: Timing,
    pub(super) window: Window,
    pub(super) metadata_requests: MetadataRequests,
    budget: SearchBudget,
    pub(super) refusals: Refusals,
    trials: Trials,
    pub(super) reports: Reports,
    /// A batch that could not be closed in the lane's turn, which is rare.
    open: Option<Box<OpenBatch>>,
}

impl Lane {
    pub(super) fn new(options: &QueueOptions, now: Now) -> Self {
        let mut metadata_requests = MetadataRequests::default();
        metadata_requests.configure(&options.endpoint, now.monotonic_ms);
        // Records are gathered before they are encoded, so a batch has nothing to wait for.
        let mut timing = Timing::default();
        timing.flush();
        Self {
            read: ReadPoint::at(Position::default()),
            sent: Sent::new(options.highest_sent, options.run_start),
            size: SizeLimit::new(options.endpoint.queue.samples_per_send_max),
            timing,
            window: Window::default(),
            metadata_requests,
            budget: SearchBudget::new(options.isolation_requests_per_s, now.monotonic_ms),
            refusals: Refusals::default(),
            trials: Trials::default(),
            reports: Reports::default(),
            open: None,
        }
    }

    /// The position of the oldest record in a batch.
    pub(super) fn oldest(&self) -> Option<Position> {
        let open = self.open.as_ref().and_then(|open| open.first());
        self.window.oldest().into_iter().chain(open).min()
    }

    /// Whether a request has failed and is to be sent again.
    pub(super) fn is_retrying(&self) -> bool {
        let mut active = self.window.active().iter();
        active.any(|sequence| self.window.get(*sequence).attempt > 0)
    }

    fn swap_with(&mut self, queue: &mut ShardQueue) {
        swap(&mut self.read, &mut queue.read);
        swap(&mut self.sent, &mut queue.sent);
        swap(&mut self.size, &mut queue.size);
        swap(&mut self.timing, &mut queue.timing);
        swap(&mut self.window, &mut queue.window);
        swap(&mut self.metadata_requests, &mut queue.metadata_requests);
        swap(&mut self.budget, &mut queue.budget);
        swap(&mut self.refusals, &mut queue.refusals);
        swap(&mut self.trials, &mut queue.trials);
        swap(&mut self.reports, &mut queue.reports);
        if let Some(open) = &mut self.open {
            swap(&mut **open, &mut queue.open);
        }
    }
}

struct NoRecords;

impl LogSource for NoRecords {
    fn next(&mut self, _: Position) -> Next {
        Next::End
    }
}

impl ShardQueue {
    /// Runs `work` on this queue as if it were the lane's own.
    pub(super) fn in_lane<T>(&mut self, lane: &mut Lane, work: impl FnOnce(&mut Self) -> T) -> T {
        lane.swap_with(self);
        let result = work(self);
        lane.swap_with(self);
        lane.open.take_if(|open| open.is_empty());
        if !self.open.is_empty() {
            lane.open = Some(Box::new(std::mem::take(&mut self.open)));
        }
        result
    }

    /// Sends what is due, and then one batch from the front of `records`, if it may be sent at
    /// once. Also returns the number of records that are now wholly in batches.
    pub(super) fn poll_gathered(
        &mut self,
        records: &VecDeque<Entry>,
        now: Now,
        free: u32,
        out: &mut Vec<Request>,
    ) -> (Polled, usize) {
        let before = out.len();
        let polled = self.poll(&mut NoRecords, now, free, out);
        let mut free = free.saturating_sub((out.len() - before) as u32);
        let is_paused = self.timing.paused_until_ms(now.monotonic_ms).is_some();
        if free == 0 || is_paused || self.trials.is_running() || !self.open.is_empty() {
            return (polled, 0);
        }
        let mut taken = 0;
        while let Some(entry) = records.get(taken)
            && !self.open.is_full()
            && self.has_room_for_batch()
            && !self.is_in_flight_before(entry)
        {
            (self.read, _) = self.add(entry, self.read.samples_taken_of(entry.position), now);
            taken += usize::from(self.read.position() == entry.end);
        }
        if !self.open.is_empty() {
            self.close(now, &mut free, out);
        }
        (polled, taken)
    }

    /// Whether a batch with this record would have to wait for one with its target's earlier ones.
    fn is_in_flight_before(&self, entry: &Entry) -> bool {
        let key = entry.scrape.target.key;
        let first = (self.open.targets().get(&key)).map_or(entry.position, |span| span.first);
        let last = entry.position;
        self.window.blocks(key, Span { first, last })
    }
}
