//! Feeds one endpoint's queue, first from the logs written with an earlier shard count and then
//! from this run's (live) log. Exchanges the queue's requests and responses with the task
//! that posts them.

use super::filter::Filter;
use super::old_logs::{OldShardLogs, Stage, UNREADABLE_WAIT_MS};
use super::routing::Throttle;
use crate::interface::{Channel, Requests, ShardIndex};
use ringscrape_config::Endpoint;
use ringscrape_remote_write::internal::{
    EndpointQueue, EndpointReader, Left, Outgoing, Progress, left,
};
use ringscrape_remote_write::post::PosterReply;
use ringscrape_remote_write::{Now, Polled};
use ringscrape_wal::cursor::acknowledged_in;
use ringscrape_wal::error::ReadError;
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::segments::Segments;
use ringscrape_wal::storage::Storage;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::mpsc;
use tracing::{error, warn};

/// One endpoint's queue, log reader and channels.
pub(super) struct Feeder {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) queue: EndpointQueue,
    pub(super) throttle: Throttle,
    pub(super) reader: EndpointReader,
    pub(super) filter: Filter,
    /// Which log the endpoint is reading or waiting for: one written with an earlier shard count,
    /// or this run's.
    pub(super) stage: Stage,
    pub(super) requests: Box<dyn Requests>,
    /// The current response channel, followed by replaced ones that still have requests in flight.
    pub(super) answers: Vec<mpsc::UnboundedReceiver<PosterReply>>,
    pub(super) allowance: u32,
    /// The limit of requests in flight for all shards together.
    pub(super) bound: u32,
    /// Requests that did not fit into the channel. The next poll sends them first.
    pub(super) unsent: Vec<Outgoing>,
    pub(super) read_error_quiet_until_ms: u64,
    /// The position at which reading fails, and since when.
    pub(super) stuck: Option<(Position, u64)>,
    pub(super) progress: Progress,
    /// Whether the last poll reached the end of the log.
    pub(super) at_end: bool,
    /// Before this position in the live log, records are sent even if they were logged for other
    /// endpoints (`start_at: oldest`).
    pub(super) backfill_until: Option<Position>,
    /// The identities that the endpoint had before a change of its configuration. Records logged
    /// for them are sent too.
    pub(super) former: Vec<Box<str>>,
}

impl Feeder {
    pub(super) fn new(
        endpoint: Arc<Endpoint>,
        queue: EndpointQueue,
        stage: Stage,
        (storage, dir): (&Arc<dyn Storage>, &Path),
        channel: Channel,
    ) -> Self {
        Self {
            queue,
            throttle: Throttle::default(),
            reader: reader(&endpoint.identity, storage, dir),
            filter: Filter::default(),
            stage,
            requests: channel.requests,
            answers: vec![channel.answers],
            allowance: 1,
            bound: endpoint.queue.requests_in_flight_min,
            unsent: Vec::new(),
            read_error_quiet_until_ms: 0,
            stuck: None,
            progress: Progress::default(),
            at_end: false,
            backfill_until: None,
            former: Vec::new(),
            endpoint,
        }
    }

    /// Whether the queue can go on with these settings, or a new one has to start at the cursor.
    pub(super) fn can_change_to(&self, to: &Endpoint) -> bool {
        EndpointQueue::can_change(&self.endpoint, to)
            && !self.queue.is_stuck_with_old_labels(&self.endpoint, to)
    }

    /// The endpoint's backlog in all logs.
    pub(super) fn left(&self, log: &ShardLog, old_logs: &OldShardLogs) -> Left {
        let endpoint = &self.endpoint.identity;
        // The saved cursor is ahead of the queue's if a size or age limit has deleted unsent
        // records.
        let saved = log.cursors().get(endpoint).map(|cursor| cursor.low_water);
        let saved = saved.unwrap_or_default();
        let low_water = match self.stage {
            Stage::Live => self.queue.cursor().0.max(saved),
            _ => saved,
        };
        let mut left = left(log.segments().iter(), low_water);
        if log.suspended() {
            left.samples += log.unwritten_samples_from(low_water);
        }
        left.and(old_logs.left(endpoint))
    }

    /// Tells the log reader which records belong to this endpoint. That differs by log: each stores
    /// its own list of the endpoint's previous identities, and its own position before which the
    /// endpoint gets all records.
    pub(super) fn set_wanted(&mut self, old_logs: &OldShardLogs) {
        let mut identities = self.former.clone();
        let mut until = self.backfill_until;
        if let Stage::Reading(dir) = self.stage {
            let (marked, marked_until) = old_logs.marks(dir, &self.endpoint.identity);
            // Positions hold only in their own log.
            identities.retain(|entry| acknowledged_in(entry).is_none());
            identities.extend(marked);
            until = marked_until;
        }
        self.queue.set_former(&identities);
        let backfilled = until.map(|_| {
            let mut all = identities.clone();
            all.push(self.endpoint.identity.as_str().into());
            all
        });
        self.filter.set_backfilled(backfilled);
        self.reader.set_former(identities);
        self.reader.set_all_until(until.unwrap_or_default());
    }

    /// Whether all records of all logs are acknowledged.
    pub(super) fn is_drained(&self) -> bool {
        self.stage == Stage::Live && self.at_end && self.queue.is_drained()
    }

    /// Whether a stop need not wait for this endpoint any longer.
    pub(super) fn may_stop(&self, now: Now) -> bool {
        let is_read = self.stage == Stage::Live && self.at_end;
        self.is_drained() || (is_read && self.queue.has_only_failing_tenants(now))
    }

    /// Polls the queue with the log that is being sent: an old one or the live one.
    pub(super) fn read(
        &mut self,
        log: &ShardLog,
        old_logs: &OldShardLogs,
        now: Now,
        free: u32,
        out: &mut Vec<Outgoing>,
    ) -> Polled {
        match self.stage {
            Stage::Live => {
                if self.backfill_until.is_some() {
                    // Read `backfill_until` again, because log positions change when records are
                    // rewritten after a disk failure.
                    self.backfill_until = log.cursors().backfill_until(&self.endpoint.identity);
                    self.set_wanted(old_logs);
                }
                let source = &mut self
                    .filter
                    .over(&self.endpoint, true, self.reader.over(log));
                self.queue.poll(source, now, free, out)
            }
            Stage::Reading(dir) if let Some(segments) = old_logs.segments(dir) => {
                let source =
                    &mut self
                        .filter
                        .over(&self.endpoint, false, self.reader.over_files(segments));
                self.queue.poll(source, now, free, out)
            }
            // The directory is gone, but batches that were already read must be sent.
            Stage::Reading(dir) if old_logs.is_deleted(dir) => {
                let nothing = Segments::default();
                let source =
                    &mut self
                        .filter
                        .over(&self.endpoint, false, self.reader.over_files(&nothing));
                self.queue.poll(source, now, free, out)
            }
            _ => Polled::default(),
        }
    }

    pub(super) fn move_cursor(&mut self, log: &mut ShardLog, old_logs: &mut OldShardLogs) {
        let (low_water, highest_sent) = self.queue.cursor();
        let endpoint = &self.endpoint.identity;
        if let Some(parts) = self.queue.take_parts() {
            match self.stage {
                Stage::Live => log.cursors_mut().set_parts(endpoint, &parts),
                Stage::Reading(dir) => old_logs.set_parts(dir, endpoint, &parts),
                Stage::Opening(_) | Stage::Waiting(_) => {}
            }
        }
        match self.stage {
            Stage::Live => {
                log.cursors_mut().advance(endpoint, low_water, highest_sent);
                let place = log.place_of(low_water);
                if self.backfill_until.is_some_and(|until| place >= until) {
                    self.backfill_until = None;
                    log.cursors_mut().end_backfill(endpoint);
                }
            }
            Stage::Reading(dir) => old_logs.advance(dir, endpoint, (low_water, highest_sent)),
            Stage::Opening(_) | Stage::Waiting(_) => {}
        }
    }

    /// Moves on if the endpoint has finished its current log or wait: to the next log, or to
    /// waiting for the other shards. Returns whether it moved on.
    pub(super) fn advance_stage(
        &mut self,
        log: &ShardLog,
        old_logs: &mut OldShardLogs,
        run_start: Position,
        live_dir: &Path,
        now: Now,
    ) -> bool {
        let is_read = match self.stage {
            Stage::Reading(dir) => self.at_end || old_logs.is_deleted(dir),
            Stage::Live => self.at_end,
            Stage::Opening(_) | Stage::Waiting(_) => true,
        };
        let reads = matches!(self.stage, Stage::Reading(_) | Stage::Live);
        if !is_read || (reads && !(self.queue.is_drained() && self.unsent.is_empty())) {
            return false;
        }
        let endpoint = &self.endpoint.identity;
        let stage = old_logs.next_stage(self.stage, endpoint);
        if stage == self.stage {
            return false;
        }
        let (cursor, run_start, dir) = match stage {
            // Treat all records of an old log as possibly sent already by the run that wrote it.
            Stage::Reading(dir) => (
                old_logs.cursor(dir, endpoint),
                Position::new(u64::MAX, 0),
                old_logs.path(dir),
            ),
            Stage::Live => {
                let cursor = log.cursors().get(endpoint);
                let marks = cursor.map(|cursor| (cursor.low_water, cursor.highest_sent));
                (marks, run_start, live_dir)
            }
            Stage::Opening(_) | Stage::Waiting(_) => (None, run_start, live_dir),
        };
        if let Some(cursor) = cursor {
            let parts = match stage {
                Stage::Reading(dir) => old_logs.parts(dir, endpoint),
                _ => log.cursors().parts(endpoint),
            };
            self.queue.go_on_in(cursor, &parts, run_start, now);
            self.reader = reader(endpoint, &old_logs.storage, dir);
        }
        self.stage = stage;
        self.queue.set_live(stage == Stage::Live);
        self.set_wanted(old_logs);
        self.at_end = false;
        true
    }

    /// Tracks read errors. A part of an old log that stays unreadable is eventually skipped,
    /// because it blocks all later samples.
    pub(super) fn note_read_error(
        &mut self,
        error: Option<&ReadError>,
        old_logs: &mut OldShardLogs,
        now: Now,
    ) {
        // Keep the time at which reading began to fail, even if this poll read nothing, as happens
        // while the directory is being maintained.
        let stuck_at = self.reader.stuck_at();
        if self.stuck.map(|(at, _)| at) != stuck_at {
            self.stuck = stuck_at.map(|at| (at, now.monotonic_ms));
        }
        let Some(error) = error else {
            return;
        };
        self.report_read_error(error, now);
        if let Stage::Reading(dir) = self.stage
            && let Some((_, since_ms)) = self.stuck
            && now.monotonic_ms >= since_ms + UNREADABLE_WAIT_MS
            && !is_resource_shortage(&error.source)
            && let Some(segment) = self.reader.give_up()
        {
            old_logs.set_aside(dir, segment);
            error!(
                endpoint = self.endpoint.identity, %error,
                "cannot read part of the log of a previous shard count: skipping it, counting it \
                 as damaged and moving its file to the quarantine directory"
            );
        }
    }

    /// Logs a read error, at most once in ten seconds, because reading is retried constantly.
    pub(super) fn report_read_error(&mut self, error: &ReadError, now: Now) {
        if now.monotonic_ms >= self.read_error_quiet_until_ms {
            self.read_error_quiet_until_ms = now.monotonic_ms + 10_000;
            warn!(endpoint = self.endpoint.identity, %error,
                "cannot read the log for this endpoint; trying again");
        }
    }

    pub(super) fn take_answers(&mut self, now: Now) {
        let mut context = Context::from_waker(std::task::Waker::noop());
        self.poll_answers(&mut context, now);
    }

    /// Handles all available responses and returns whether there were any.
    pub(super) fn poll_answers(&mut self, context: &mut Context<'_>, now: Now) -> bool {
        let mut any = false;
        let (queue, allowance, bound) = (&mut self.queue, &mut self.allowance, &mut self.bound);
        let mut first = true;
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
                        queue.on_result(id, &result, elapsed_us, now);
                    }
                    Poll::Ready(Some(PosterReply::Allowance {
                        requests,
                        bound: of_all,
                    })) if is_current => {
                        any = true;
                        (*allowance, *bound) = (requests, of_all);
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

    pub(super) fn send_unsent(&mut self, shard: ShardIndex) {
        while !self.unsent.is_empty() {
            let request = self.unsent.remove(0);
            if let Some(request) = self.requests.offer(shard, request) {
                return self.unsent.insert(0, request);
            }
        }
    }
}

/// Whether the process ran out of descriptors or memory, which is not the file's fault.
fn is_resource_shortage(error: &std::io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM)
    )
}

pub(super) fn reader(identity: &str, storage: &Arc<dyn Storage>, dir: &Path) -> EndpointReader {
    EndpointReader::new(identity, storage.clone(), dir.to_path_buf())
}
