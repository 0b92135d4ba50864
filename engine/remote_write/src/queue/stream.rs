//! Holds what a queue knows of one tenant's records in one range of the log: which are still to be
//! taken, and the batches of those that are on their way.
//!
//! All streams of a queue use one `Pipeline` in turn. That has the caches, buffers and counters, so
//! a stream takes little memory, and no count is lost when it ends.

use super::batcher::{Batcher, OpenBatch};
use super::causes::Cause;
use super::fences::Gate;
use super::fronts::Limit;
use super::inbox::Inbox;
use super::lanes::{Lanes, NO_END, Record, Section};
use super::read_point::ReadPoint;
use super::reader::{Downstream, Filled, PENDING_MS, Reader};
use super::sender::{Flow, Outbox, Sender};
use super::step::Step;
use super::{Now, Polled, QueueOptions, Request};
use crate::read::source::LogSource;
use ringscrape_wal::scrape::Position;
use std::mem::swap;
use std::ops::Range;

/// Makes requests of records.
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
        (free, out): (u32, &mut Vec<Request>),
        step: &mut Step,
        fill: impl FnOnce(&mut Downstream<'_, '_>) -> Filled,
    ) -> Polled {
        let (batcher, sender) = (&mut self.batcher, &mut self.sender);
        let mut out = Outbox::new(out, if step.is_ahead { 0 } else { free });
        sender.begin_poll(batcher.metadata(), now, &mut out);
        let filled = fill(&mut Downstream {
            batcher,
            sender,
            out: &mut out,
            step,
            now,
        });
        let must_wait = filled == Filled::Ahead
            || filled == Filled::AtEnd && step.pushed.waits_at_ms().is_some();
        let is_complete = must_wait && !batcher.open().is_empty();
        if is_complete || batcher.is_due(filled == Filled::AtEnd, now) {
            batcher.close(sender, now, &mut out);
        }
        let due_ms = [
            sender.end_poll(now, out),
            // A batch whose deadline has passed needs no timer: it is waiting for a response or for
            // the end of a pause, and is polled again after either.
            (batcher.deadline_ms(now)).filter(|at_ms| *at_ms > now.monotonic_ms),
            (filled == Filled::Pending).then_some(now.monotonic_ms + PENDING_MS),
        ];
        Polled {
            more: filled == Filled::More,
            at_end: filled == Filled::AtEnd,
            wake_at_ms: due_ms
                .into_iter()
                .flatten()
                .min()
                .filter(|_| !step.is_ahead),
        }
    }
}

/// A stream's unacknowledged batches.
#[derive(Debug)]
pub(super) struct Batches {
    pub(super) closed: Box<Flow>,
    /// A tenant has one only if it could not be closed in the tenant's turn, which is rare.
    pub(super) open: Option<Box<OpenBatch>>,
}

impl Batches {
    /// Runs `work` on the pipeline as if that were the stream's own.
    pub(super) fn enter<T>(
        &mut self,
        pipeline: &mut Pipeline,
        work: impl FnOnce(&mut Pipeline) -> T,
    ) -> T {
        self.exchange(pipeline);
        let result = work(pipeline);
        if !pipeline.batcher.open().is_empty() {
            self.open.get_or_insert_default();
        }
        self.exchange(pipeline);
        result
    }

    fn exchange(&mut self, pipeline: &mut Pipeline) {
        swap(&mut self.closed, pipeline.sender.flow_mut());
        if let Some(open) = &mut self.open {
            swap(&mut **open, pipeline.batcher.open_mut());
        }
    }
}

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) range: Range<Position>,
    pub(super) lanes: Lanes,
    /// Without tenants, a stream reads the log itself. With them, records are dealt to its inbox.
    pub(super) reader: Option<Box<Reader>>,
    pub(super) inbox: Inbox,
    pub(super) batches: Batches,
    pub(super) step: Step,
    /// Whether it sends nothing, for the sake of an older stream.
    pub(super) is_paused: bool,
    /// Records before this position may have passed fences, while the window allowed that.
    pub(super) unfenced_until: Position,

    // Taking turns with other tenants.
    /// When it has to be polled, even if no records are due.
    pub(super) wake_at_ms: u64,
    /// Whether it took none of the due records at its last turn.
    pub(super) is_blocked: bool,
    pub(super) is_failing: bool,
    /// Whether it could not send new records.
    pub(super) is_stuck: bool,
    /// Whether the reader that is under way reads for its free lanes.
    pub(super) is_along: bool,
}

impl Stream {
    /// A stream of all that follows the cursor in `options`.
    pub(super) fn new(options: &QueueOptions, is_dealt: bool, now: Now) -> Self {
        Self {
            range: options.low_water..NO_END,
            lanes: Lanes::default(),
            reader: (!is_dealt).then(|| Box::new(Reader::new(options.low_water))),
            inbox: Inbox::default(),
            batches: Batches {
                closed: Box::new(Flow::new(options, now)),
                open: (!is_dealt).then(Box::default),
            },
            step: Step::default(),
            is_paused: false,
            unfenced_until: Position::default(),
            wake_at_ms: 0,
            is_blocked: false,
            is_failing: false,
            is_stuck: false,
            is_along: false,
        }
    }

    pub(super) fn sending(&self) -> &Flow {
        &self.batches.closed
    }

    pub(super) fn open(&self) -> Option<&OpenBatch> {
        self.batches.open.as_deref()
    }

    /// How far its head has read, if that of all tenants is at `dealt`.
    pub(super) fn head(&self, dealt: Position) -> Position {
        let head = self.reader.as_ref().map_or(dealt, |own| own.position());
        head.max(self.range.start).min(self.range.end)
    }

    /// Like `head`, but after a record that has been taken in part.
    pub(super) fn taken_until(&self, dealt: Position) -> Position {
        let (head, reader) = (self.head(dealt), self.reader.as_ref());
        let is_within = reader.is_some_and(|own| own.is_within_record());
        Position::new(head.segment, head.offset + u32::from(is_within))
    }

    /// The position of the oldest record that has been read, and is not acknowledged.
    pub(super) fn oldest_taken(&self) -> Option<Position> {
        let all = [
            self.sending().oldest(),
            self.open().and_then(OpenBatch::first),
            self.reader.as_ref().and_then(|own| own.ahead().since()),
            self.inbox.oldest().map(|entry| entry.position),
        ];
        all.into_iter().flatten().min()
    }

    /// The position of the oldest unacknowledged record before the head that waits at no fence.
    pub(super) fn oldest_unfenced(&self) -> Option<Position> {
        let all = [
            self.oldest_taken(),
            self.lanes.behind(),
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

    /// The places of which `oldest_unfenced` is the least, each with its target if it has only one.
    pub(super) fn unfenced_places(&self) -> impl Iterator<Item = (Option<u64>, Position)> {
        let open = self.open().into_iter().flat_map(OpenBatch::records);
        let taken = self
            .sending()
            .records()
            .chain(open)
            .chain(self.inbox.records());
        let ahead = self.reader.as_ref().and_then(|own| own.ahead().since());
        taken
            .map(|(target, position)| (Some(target), position))
            .chain(ahead.map(|position| (None, position)))
            .chain(self.lanes.places(false))
    }

    /// Like `oldest_unfenced`, without the late targets.
    pub(super) fn oldest_flowing(&self) -> Option<Position> {
        let flow = self.sending();
        if !flow.has_late() {
            return self.oldest_unfenced();
        }
        let places = self.unfenced_places();
        let flowing = places.filter(|(target, _)| !target.is_some_and(|key| flow.is_late(key)));
        flowing.map(|(_, position)| position).min()
    }

    /// The time of the oldest record that neither waits at a fence nor is left behind.
    pub(super) fn oldest_unheld_ms(&self) -> Option<i64> {
        let all = [
            self.sending().oldest_ms(),
            self.open().and_then(OpenBatch::oldest_ms),
            self.reader.as_ref().and_then(|own| own.ahead().oldest_ms()),
            self.inbox.oldest().map(|entry| entry.scrape.timestamp_ms),
            self.lanes.oldest_ms(false),
            self.step.waits_at_ms,
        ];
        all.into_iter().flatten().min()
    }

    /// The time of the oldest record that is worth waiting for.
    pub(super) fn oldest_ms(&self) -> Option<i64> {
        let held = self.lanes.oldest_ms(true).into_iter();
        held.chain(self.oldest_unheld_ms()).min()
    }

    /// Like `oldest_ms`, with the targets that are left behind.
    pub(super) fn oldest_pending_ms(&self) -> Option<i64> {
        self.oldest_ms()
            .into_iter()
            .chain(self.sending().oldest_pending_ms())
            .min()
    }

    /// Like `oldest_pending_ms`, with the pushed backlogs that wait for others.
    pub(super) fn lags_since_ms(&self) -> Option<i64> {
        let pushed_ms = self.step.pushed.oldest_arrival_ms();
        pushed_ms.into_iter().chain(self.oldest_pending_ms()).min()
    }

    /// The position of the oldest unacknowledged record, if the targets that are left behind do not
    /// count.
    pub(super) fn awaited_from(&self, dealt: Position) -> Position {
        let is_left = |key| self.sending().is_left_behind(key);
        let places = self.unfenced_places().chain(self.lanes.places(true));
        let awaited = places.filter(|(target, _)| !target.is_some_and(is_left));
        let positions = awaited.map(|(_, position)| position);
        positions.fold(self.head(dealt), Position::min)
    }

    /// The time of the oldest record for which other queues are to wait. Those at fences count,
    /// because a fence opens only some time after the older samples have been sent. So do held
    /// targets, until `fronts` gives them up.
    pub(super) fn front_ms(&self) -> Option<i64> {
        let all = self
            .oldest_pending_ms()
            .into_iter()
            .chain(self.step.head_ms);
        all.min()
    }

    /// Sets how far the stream may go for now.
    pub(super) fn set_limit(&mut self, limit: Option<Limit>) {
        let is_beyond = |at_ms: &i64| limit.is_some_and(|limit| *at_ms > limit.until_ms);
        let beyond_ms = self.oldest_unheld_ms().filter(is_beyond);
        let tried_ms = beyond_ms.filter(|_| limit.is_some_and(|limit| limit.may_try));
        let limit_ms = tried_ms.or(limit.map(|limit| limit.until_ms));
        let tried = tried_ms.zip(limit);
        self.batches.closed.tries.canary_ms =
            tried.and_then(|(at_ms, limit)| self.step.canary_for(at_ms, limit.until_ms));
        self.step.is_ahead = beyond_ms != tried_ms
            && !self.lanes.has_unknown_time()
            && self
                .sending()
                .oldest_pending_ms()
                .as_ref()
                .is_none_or(is_beyond);
        if std::mem::replace(&mut self.step.limit_ms, limit_ms) != limit_ms {
            self.step.waits_at_ms = None;
            self.wake();
        }
        // A record that waits must not be in the way of the older ones that a fence has let go.
        if let Some(first) = self.inbox.first()
            && self.step.stops(first.scrape.timestamp_ms)
            && self.inbox.read.samples_taken_of(first.position) == 0
            && let oldest = self.inbox.oldest().map(|entry| entry.position)
            && (oldest.into_iter().chain(self.lanes.behind())).any(|at| at < first.position)
        {
            self.put_back();
            self.wake();
        }
    }

    /// See `PushedBacklog::take_front_ms`.
    pub(super) fn take_pushed_front_ms(&mut self) -> Option<i64> {
        let unsent = self.oldest_taken().into_iter().chain(self.lanes.behind());
        self.step.pushed.take_front_ms(unsent.min())
    }

    /// See `PushedBacklog::set_limit`.
    pub(super) fn set_pushed_limit(&mut self, until_ms: Option<i64>) {
        for target in self.step.pushed.set_limit(until_ms) {
            self.lanes.free_target(target);
            self.wake();
        }
    }

    /// The position before which everything is acknowledged, and the end of what was ever sent.
    pub(super) fn cursor(&self, dealt: Position) -> (Position, Position) {
        let low_water = (self.oldest().into_iter()).fold(self.head(dealt), Position::min);
        (low_water, self.sending().highest_sent())
    }

    /// Gives the stream a turn soon, because its batches have changed.
    pub(super) fn wake(&mut self) {
        (self.wake_at_ms, self.is_blocked) = (0, false);
        self.is_failing = self.sending().is_retrying();
        self.is_stuck = self.sending().is_stuck();
        self.free_lanes();
    }

    /// Frees the lanes of the held targets whose pieces have ended. Returns whether there were any.
    fn free_lanes(&mut self) -> bool {
        let freed = self.batches.closed.take_freed();
        for target in &freed {
            self.lanes.free_target(*target);
        }
        !freed.is_empty()
    }

    /// Follows records that the log has written again after a disk failure.
    pub(super) fn follow(&mut self, source: &impl LogSource) {
        self.lanes.map_positions(|at| source.place_of(at));
        self.range.start = source.place_of(self.range.start);
        if self.range.end < NO_END {
            self.range.end = source.place_of(self.range.end);
        }
    }

    /// Reads the log and sends, for a stream without a tenant. It is the queue's `number`th.
    pub(super) fn read_and_send<S: LogSource>(
        &mut self,
        pipeline: &mut Pipeline,
        (source, number, gate): (&mut S, usize, Gate<'_>),
        now: Now,
        out: (u32, &mut Vec<Request>),
    ) -> Polled {
        let (lanes, end) = (&mut self.lanes, self.range.end);
        let own = (self.reader.as_mut()).expect("BUG: a stream without a tenant has no reader");
        let fill = |to: &mut Downstream<'_, '_>| {
            if end == NO_END {
                return own.fill(source, lanes, gate, to);
            }
            // Reader 0 is that of the lanes behind the head.
            let reader = number + 1;
            let section = &mut Section {
                source,
                reader,
                end,
            };
            own.fill(section, lanes, gate, to)
        };
        let mut polled = self.batches.enter(pipeline, |pipeline| {
            pipeline.poll(now, out, &mut self.step, fill)
        });
        polled.more |= self.free_lanes();
        polled
    }

    /// Sends what is due, and then one batch from the inbox, if its records `are_due` and it may be
    /// sent at once.
    pub(super) fn send_dealt(
        &mut self,
        pipeline: &mut Pipeline,
        are_due: bool,
        now: Now,
        (free, out): (u32, &mut Vec<Request>),
    ) -> Polled {
        let (inbox, step) = (&mut self.inbox, &mut self.step);
        let polled = self.batches.enter(pipeline, |pipeline| {
            let before = out.len();
            let polled = pipeline.poll(now, (free, out), step, |_| Filled::AtEnd);
            let free = free.saturating_sub((out.len() - before) as u32);
            let Pipeline { batcher, sender } = pipeline;
            if !are_due || free == 0 || !sender.takes_batches(now) || !batcher.open().is_empty() {
                return polled;
            }
            while let Some(entry) = inbox.first()
                && batcher.could_send(entry, sender)
                && let taken = inbox.read.samples_taken_of(entry.position)
                && (taken > 0 || step.admits(entry.scrape.timestamp_ms))
            {
                let (read, _) = batcher.add(entry, taken, sender, now);
                if read.position() == entry.end {
                    inbox.pop();
                }
                inbox.read = read;
            }
            if !batcher.open().is_empty() {
                // They have left the inbox.
                batcher.mark_out_of_log_order();
                batcher.close(sender, now, &mut Outbox::new(out, free));
            }
            polled
        });
        self.batches.open.take_if(|open| open.is_empty());
        polled
    }

    /// Frees the records of the inbox. A lane reads them again.
    pub(super) fn put_back(&mut self) {
        while let Some(entry) = self.inbox.pop() {
            self.lanes.split_target(Record::of(&entry), None);
        }
    }

    /// Goes on after the records before `until`, which were deleted from the log.
    pub(super) fn lose(&mut self, pipeline: &mut Pipeline, until: Position, cause: Cause) {
        let reader = &mut self.reader;
        let begun = self.inbox.read.rest();
        if self.inbox.read.position() < until {
            self.inbox.read = ReadPoint::at(until);
        }
        self.batches
            .enter(pipeline, |Pipeline { batcher, sender }| {
                sender.lose(until, cause);
                sender.lose_rests(begun, until, cause);
                if let Some(reader) = reader {
                    reader.lose(until, cause, batcher, sender);
                }
            });
        if self.inbox.oldest().is_some_and(|it| it.position < until) {
            self.put_back();
        }
        self.lanes.map_positions(|position| position.max(until));
        self.step.waits_at_ms = None;
        self.wake();
    }

    /// Asserts that no request has passed a closed fence.
    pub(super) fn assert_fenced(&self, gate: Gate<'_>) {
        let is_held =
            |(target, at)| at >= self.unfenced_until && gate.holding(target, at).is_some();
        debug_assert!(
            gate.closed().next().is_none() || !self.sending().records().any(is_held),
            "BUG: a request has passed a closed fence"
        );
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let ahead = (self.reader.as_ref()).map_or(0, |own| own.ahead().memory_bytes());
        let open = self.open().map_or(0, OpenBatch::memory_bytes);
        let rounds = self.sending().rounds.memory_bytes();
        size_of::<(Self, Flow)>() + self.inbox.bytes() + ahead + open + rounds
    }
}
