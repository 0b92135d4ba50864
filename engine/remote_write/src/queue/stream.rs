//! Holds what a queue knows of one tenant's records in one range of the WAL: which are still to be
//! read, and the batches of those that are being sent.
//!
//! All streams of a queue use one `Pipeline` in turn. That has the caches, buffers and counters, so
//! a stream takes little memory, and no count is lost when it ends.

use super::batcher::{Batcher, OpenBatch};
use super::causes::Cause;
use super::fences::FenceGate;
use super::inbox::Inbox;
use super::lanes::{BoundedSource, Lanes, NO_END, RecordInfo};
use super::lead_limit::LeadLimit;
use super::read_point::ReadPoint;
use super::reader::{Downstream, PENDING_RETRY_MS, Reader, StopReason};
use super::sender::{Flow, Outbox, Sender};
use super::watermarks::SendLimit;
use super::{Now, Polled, QueueSettings, Request};
use crate::read::source::LogSource;
use ringscrape_wal::scrape::Position;
use std::mem::swap;
use std::ops::Range;

/// The batcher and the sender, which turn records into requests.
#[derive(Debug)]
pub(super) struct Pipeline {
    pub(super) batcher: Batcher,
    pub(super) sender: Sender,
}

impl Pipeline {
    /// Sends what is due, before and after `fill` adds records.
    fn poll(
        &mut self,
        now: Now,
        free: u32,
        out: &mut Vec<Request>,
        lead_limit: &mut LeadLimit,
        fill: impl FnOnce(&mut Downstream<'_, '_>) -> StopReason,
    ) -> Polled {
        let batcher = &mut self.batcher;
        let sender = &mut self.sender;
        let mut out = Outbox::new(out, if lead_limit.is_ahead { 0 } else { free });
        sender.begin_poll(batcher.metadata(), now, &mut out);
        let filled = fill(&mut Downstream {
            batcher,
            sender,
            out: &mut out,
            step: lead_limit,
            now,
        });
        let must_wait = filled == StopReason::LeadLimit
            || filled == StopReason::AtEnd && lead_limit.pushed.waits_at_ms().is_some();
        let is_complete = must_wait && !batcher.open().is_empty();
        if is_complete || batcher.is_due(filled == StopReason::AtEnd, now) {
            batcher.close(sender, now, &mut out);
        }
        let due_ms = [
            sender.end_poll(now, out),
            // A batch whose deadline has passed needs no timer: it is waiting for a response or for
            // the end of a pause, and is polled again after either.
            batcher
                .deadline_ms(now)
                .filter(|at_ms| *at_ms > now.monotonic_ms),
            (filled == StopReason::Pending).then_some(now.monotonic_ms + PENDING_RETRY_MS),
        ];
        Polled {
            more: filled == StopReason::PollLimit,
            at_end: filled == StopReason::AtEnd,
            wake_at_ms: due_ms
                .into_iter()
                .flatten()
                .min()
                .filter(|_| !lead_limit.is_ahead),
        }
    }
}

/// A stream's unacknowledged batches.
#[derive(Debug)]
pub(super) struct Batches {
    pub(super) flow: Box<Flow>,
    /// The open batch. A tenant has one only if it could not be closed in the tenant's turn, which
    /// is rare.
    pub(super) open: Option<Box<OpenBatch>>,
}

impl Batches {
    /// Swaps the stream's batches into the pipeline, runs `work`, and swaps them back.
    pub(super) fn with_pipeline<T>(
        &mut self,
        pipeline: &mut Pipeline,
        work: impl FnOnce(&mut Pipeline) -> T,
    ) -> T {
        self.swap_with(pipeline);
        let result = work(pipeline);
        if !pipeline.batcher.open().is_empty() {
            self.open.get_or_insert_default();
        }
        self.swap_with(pipeline);
        result
    }

    fn swap_with(&mut self, pipeline: &mut Pipeline) {
        swap(&mut self.flow, pipeline.sender.flow_mut());
        if let Some(open) = &mut self.open {
            swap(&mut **open, pipeline.batcher.open_mut());
        }
    }
}

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) range: Range<Position>,
    pub(super) lanes: Lanes,
    /// Without tenants, a stream reads the WAL itself. With tenants, records are dispatched to its
    /// inbox.
    pub(super) reader: Option<Box<Reader>>,
    pub(super) inbox: Inbox,
    pub(super) batches: Batches,
    pub(super) lead_limit: LeadLimit,
    /// Whether it sends nothing, so that an older stream's backlog goes first.
    pub(super) is_paused: bool,
    /// Records before this position may have passed fences, because a fence came late or
    /// `fresh_first` allowed it.
    pub(super) unfenced_until: Position,

    // Taking turns with other tenants.
    /// When it has to be polled, even if no records are due.
    pub(super) wake_at_ms: u64,
    /// Whether it took none of the due records at its last turn.
    pub(super) is_blocked: bool,
    pub(super) is_failing: bool,
    /// Whether new records would have to wait for a failed request.
    pub(super) is_stuck: bool,
    /// Whether the catch-up reader that is now running serves this stream's free lanes.
    pub(super) is_served_by_reader: bool,
}

impl Stream {
    /// A stream of all that follows the cursor in `options`.
    pub(super) fn new(options: &QueueSettings, has_tenants: bool, now: Now) -> Self {
        Self {
            range: options.low_water..NO_END,
            lanes: Lanes::default(),
            reader: (!has_tenants).then(|| Box::new(Reader::new(options.low_water))),
            inbox: Inbox::default(),
            batches: Batches {
                flow: Box::new(Flow::new(options, now)),
                open: (!has_tenants).then(Box::default),
            },
            lead_limit: LeadLimit::default(),
            is_paused: false,
            unfenced_until: Position::default(),
            wake_at_ms: 0,
            is_blocked: false,
            is_failing: false,
            is_stuck: false,
            is_served_by_reader: false,
        }
    }

    pub(super) fn flow(&self) -> &Flow {
        &self.batches.flow
    }

    pub(super) fn open(&self) -> Option<&OpenBatch> {
        self.batches.open.as_deref()
    }

    /// The position of the stream's head. `dispatched` is the position of the head that tenants
    /// share.
    pub(super) fn head(&self, dispatched: Position) -> Position {
        let head = self
            .reader
            .as_ref()
            .map_or(dispatched, |reader| reader.position());
        head.max(self.range.start).min(self.range.end)
    }

    /// Like `head`, but after a record that has been taken in part.
    pub(super) fn taken_until(&self, dispatched: Position) -> Position {
        let head = self.head(dispatched);
        let reader = self.reader.as_ref();
        let is_within = reader.is_some_and(|reader| reader.is_within_record());
        Position::new(head.segment, head.offset + u32::from(is_within))
    }

    /// The position of the oldest record that has been read, and is not acknowledged.
    pub(super) fn oldest_taken(&self) -> Option<Position> {
        let all = [
            self.flow().oldest(),
            self.open().and_then(OpenBatch::first),
            self.reader
                .as_ref()
                .and_then(|reader| reader.ahead().oldest_position()),
            self.inbox.oldest().map(|entry| entry.position),
        ];
        all.into_iter().flatten().min()
    }

    /// The position of the oldest unacknowledged record before the head that waits at no fence.
    pub(super) fn oldest_unfenced(&self) -> Option<Position> {
        let all = [
            self.oldest_taken(),
            self.lanes.catch_up_position(),
            self.lanes.oldest_held(),
        ];
        all.into_iter().flatten().min()
    }

    pub(super) fn oldest(&self) -> Option<Position> {
        self.oldest_taken()
            .into_iter()
            .chain(self.lanes.oldest())
            .min()
    }

    /// The positions of all unacknowledged records and lanes that wait at no fence, each with its
    /// target if it has only one.
    pub(super) fn unfenced_positions(&self) -> impl Iterator<Item = (Option<u64>, Position)> {
        let open = self.open().into_iter().flat_map(OpenBatch::records);
        let taken = self
            .flow()
            .records()
            .chain(open)
            .chain(self.inbox.records());
        let ahead = self
            .reader
            .as_ref()
            .and_then(|reader| reader.ahead().oldest_position());
        taken
            .map(|(target, position)| (Some(target), position))
            .chain(ahead.map(|position| (None, position)))
            .chain(self.lanes.target_positions(false))
    }

    /// Like `oldest_unfenced`, without the late targets.
    pub(super) fn oldest_not_late(&self) -> Option<Position> {
        let flow = self.flow();
        if !flow.has_late_targets() {
            return self.oldest_unfenced();
        }
        let places = self.unfenced_positions();
        let flowing = places.filter(|(target, _)| !target.is_some_and(|key| flow.is_late(key)));
        flowing.map(|(_, position)| position).min()
    }

    /// The time of the oldest record that neither waits at a fence nor is left behind.
    pub(super) fn oldest_unheld_ms(&self) -> Option<i64> {
        let all = [
            self.flow().oldest_ms(),
            self.open().and_then(OpenBatch::oldest_ms),
            self.reader
                .as_ref()
                .and_then(|reader| reader.ahead().oldest_ms()),
            self.inbox.oldest().map(|entry| entry.scrape.timestamp_ms),
            self.lanes.oldest_ms(false),
            self.lead_limit.waits_at_ms,
        ];
        all.into_iter().flatten().min()
    }

    /// The time of the oldest unacknowledged record, except those of targets that are left behind.
    pub(super) fn oldest_ms(&self) -> Option<i64> {
        let held = self.lanes.oldest_ms(true).into_iter();
        held.chain(self.oldest_unheld_ms()).min()
    }

    /// Like `oldest_ms`, with the targets that are left behind.
    pub(super) fn oldest_pending_ms(&self) -> Option<i64> {
        self.oldest_ms()
            .into_iter()
            .chain(self.flow().oldest_pending_ms())
            .min()
    }

    /// Like `oldest_pending_ms`, with the pushed backlogs that wait for others.
    pub(super) fn lag_start_ms(&self) -> Option<i64> {
        let pushed_ms = self.lead_limit.pushed.oldest_arrival_ms();
        pushed_ms.into_iter().chain(self.oldest_pending_ms()).min()
    }

    /// The position of the oldest unacknowledged record, if the targets that are left behind do not
    /// count.
    pub(super) fn backlog_start(&self, dispatched: Position) -> Position {
        let is_left = |key| self.flow().is_left_behind(key);
        let places = self
            .unfenced_positions()
            .chain(self.lanes.target_positions(true));
        let awaited = places.filter(|(target, _)| !target.is_some_and(is_left));
        let positions = awaited.map(|(_, position)| position);
        positions.fold(self.head(dispatched), Position::min)
    }

    /// The time of the oldest record for which other queues are to wait. Records at fences count,
    /// because a fence opens only some time after the older samples have been sent. So do held
    /// targets, until `watermarks` gives up on them.
    pub(super) fn watermark_ms(&self) -> Option<i64> {
        let all = self
            .oldest_pending_ms()
            .into_iter()
            .chain(self.lead_limit.head_ms);
        all.min()
    }

    /// Sets how far the stream may go for now.
    pub(super) fn set_limit(&mut self, limit: Option<SendLimit>) {
        let is_beyond = |at_ms: &i64| limit.is_some_and(|limit| *at_ms > limit.until_ms);
        let beyond_ms = self.oldest_unheld_ms().filter(is_beyond);
        let probe_ms = beyond_ms.filter(|_| limit.is_some_and(|limit| limit.may_probe));
        let limit_ms = probe_ms.or(limit.map(|limit| limit.until_ms));
        let tried = probe_ms.zip(limit);
        self.batches.flow.probes.canary_ms =
            tried.and_then(|(at_ms, limit)| self.lead_limit.canary_for(at_ms, limit.until_ms));
        self.lead_limit.is_ahead = beyond_ms != probe_ms
            && !self.lanes.has_unknown_time()
            && self
                .flow()
                .oldest_pending_ms()
                .as_ref()
                .is_none_or(is_beyond);
        if std::mem::replace(&mut self.lead_limit.limit_ms, limit_ms) != limit_ms {
            self.lead_limit.waits_at_ms = None;
            self.wake();
        }
        // A waiting record must not block older ones that a fence has released.
        if let Some(first) = self.inbox.first()
            && self.lead_limit.stops(first.scrape.timestamp_ms)
            && self.inbox.read.samples_taken_of(first.position) == 0
            && let oldest = self.inbox.oldest().map(|entry| entry.position)
            && oldest
                .into_iter()
                .chain(self.lanes.catch_up_position())
                .any(|at| at < first.position)
        {
            self.evict_inbox();
            self.wake();
        }
    }

    /// See `PushedBacklog::take_watermark_ms`.
    pub(super) fn take_pushed_watermark_ms(&mut self) -> Option<i64> {
        let unsent = self
            .oldest_taken()
            .into_iter()
            .chain(self.lanes.catch_up_position());
        self.lead_limit.pushed.take_watermark_ms(unsent.min())
    }

    /// See `PushedBacklog::set_limit`.
    pub(super) fn set_pushed_limit(&mut self, until_ms: Option<i64>) {
        for target in self.lead_limit.pushed.set_limit(until_ms) {
            self.lanes.free_target(target);
            self.wake();
        }
    }

    /// The position before which everything is acknowledged, and the end of what was ever sent.
    pub(super) fn cursor(&self, dispatched: Position) -> (Position, Position) {
        let low_water = self
            .oldest()
            .into_iter()
            .fold(self.head(dispatched), Position::min);
        (low_water, self.flow().highest_sent())
    }

    /// Gives the stream a turn soon, because its batches have changed.
    pub(super) fn wake(&mut self) {
        self.wake_at_ms = 0;
        self.is_blocked = false;
        self.is_failing = self.flow().is_retrying();
        self.is_stuck = self.flow().is_stuck();
        self.free_lanes();
    }

    /// Frees the lanes of the held targets whose pieces have ended. Returns whether there were any.
    fn free_lanes(&mut self) -> bool {
        let freed = self.batches.flow.take_released_targets();
        for target in &freed {
            self.lanes.free_target(*target);
        }
        !freed.is_empty()
    }

    /// Follows records that the WAL has written again after a disk failure.
    pub(super) fn follow_rewrite(&mut self, source: &impl LogSource) {
        self.lanes.map_positions(|at| source.place_of(at));
        self.range.start = source.place_of(self.range.start);
        if self.range.end < NO_END {
            self.range.end = source.place_of(self.range.end);
        }
    }

    /// Reads the WAL and sends, for a stream without a tenant. It is the queue's `number`th.
    pub(super) fn read_and_send<S: LogSource>(
        &mut self,
        pipeline: &mut Pipeline,
        source: &mut S,
        number: usize,
        gate: FenceGate<'_>,
        now: Now,
        out: (u32, &mut Vec<Request>),
    ) -> Polled {
        let lanes = &mut self.lanes;
        let end = self.range.end;
        let own = self
            .reader
            .as_mut()
            .expect("BUG: a stream without a tenant has no reader");
        let fill = |to: &mut Downstream<'_, '_>| {
            if end == NO_END {
                return own.fill(source, lanes, gate, to);
            }
            // Reader 0 is reserved for the lanes behind the head.
            let reader = number + 1;
            let section = &mut BoundedSource {
                source,
                reader,
                end,
            };
            own.fill(section, lanes, gate, to)
        };
        let mut polled = self.batches.with_pipeline(pipeline, |pipeline| {
            let (free, requests) = out;
            pipeline.poll(now, free, requests, &mut self.lead_limit, fill)
        });
        polled.more |= self.free_lanes();
        polled
    }

    /// Sends what is due, and then one batch from the inbox, if its records `are_due` and it may be
    /// sent at once.
    pub(super) fn send_from_inbox(
        &mut self,
        pipeline: &mut Pipeline,
        are_due: bool,
        now: Now,
        free: u32,
        out: &mut Vec<Request>,
    ) -> Polled {
        let inbox = &mut self.inbox;
        let lead_limit = &mut self.lead_limit;
        let polled = self.batches.with_pipeline(pipeline, |pipeline| {
            let before = out.len();
            let polled = pipeline.poll(now, free, out, lead_limit, |_| StopReason::AtEnd);
            let free = free.saturating_sub((out.len() - before) as u32);
            let Pipeline { batcher, sender } = pipeline;
            if !are_due || free == 0 || !sender.accepts_batches(now) || !batcher.open().is_empty() {
                return polled;
            }
            while let Some(entry) = inbox.first()
                && batcher.could_send(entry, sender)
                && let taken = inbox.read.samples_taken_of(entry.position)
                && (taken > 0 || lead_limit.admits(entry.scrape.timestamp_ms))
            {
                let (read, _) = batcher.add(entry, taken, sender, now);
                if read.position() == entry.end {
                    inbox.pop();
                }
                inbox.read = read;
            }
            if !batcher.open().is_empty() {
                // The records have left the inbox, so they cannot be read again.
                batcher.mark_out_of_wal_order();
                batcher.close(sender, now, &mut Outbox::new(out, free));
            }
            polled
        });
        self.batches.open.take_if(|open| open.is_empty());
        polled
    }

    /// Empties the inbox to free memory. A lane reads its records again later.
    pub(super) fn evict_inbox(&mut self) {
        while let Some(entry) = self.inbox.pop() {
            self.lanes.split_target(RecordInfo::of(&entry), None);
        }
    }

    /// Goes on after the records before `until`, which were deleted from the WAL.
    pub(super) fn skip_deleted(&mut self, pipeline: &mut Pipeline, until: Position, cause: Cause) {
        let reader = &mut self.reader;
        let begun = self.inbox.read.rest();
        if self.inbox.read.position() < until {
            self.inbox.read = ReadPoint::at(until);
        }
        self.batches
            .with_pipeline(pipeline, |Pipeline { batcher, sender }| {
                sender.drop_deleted(until, cause);
                sender.count_deleted_unsent(begun, until, cause);
                if let Some(reader) = reader {
                    reader.skip_deleted(until, cause, batcher, sender);
                }
            });
        if self
            .inbox
            .oldest()
            .is_some_and(|entry| entry.position < until)
        {
            self.evict_inbox();
        }
        self.lanes.map_positions(|position| position.max(until));
        self.lead_limit.waits_at_ms = None;
        self.wake();
    }

    /// Asserts that no request has passed a closed fence.
    pub(super) fn assert_fenced(&self, gate: FenceGate<'_>) {
        let is_held =
            |(target, at)| at >= self.unfenced_until && gate.blocking_fence(target, at).is_some();
        debug_assert!(
            gate.closed_fences().next().is_none() || !self.flow().records().any(is_held),
            "BUG: a request has passed a closed fence"
        );
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let ahead = self
            .reader
            .as_ref()
            .map_or(0, |reader| reader.ahead().memory_bytes());
        let open = self.open().map_or(0, OpenBatch::memory_bytes);
        let rounds = self.flow().rounds.memory_bytes();
        size_of::<(Self, Flow)>() + self.inbox.bytes() + ahead + open + rounds
    }
}
