//! Feeds one endpoint's queue from one WAL: the live one, or one of an earlier shard count.

use super::filter::ShapingFilter;
use super::old_wals::UNREADABLE_WAIT_MS;
use crate::log::newer;
use ringscrape_config::EndpointConfig;
use ringscrape_remote_write::internal::{
    EVERY_TARGET, EndpointQueue, EndpointReader, OutgoingRequest, Waiter, Watermarks,
};
use ringscrape_remote_write::{Now, Polled};
use ringscrape_wal::error::{Damage, DamageKind, ReadError};
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::segments::Segments;
use tracing::{error, warn};

/// The id of the fence that holds a WAL's records back until the WALs of earlier shard counts are
/// sent.
const OLDER_WALS_FENCE: u64 = u64::MAX;

/// Where a feeder's records come from.
#[derive(Clone, Copy)]
pub(super) enum RecordSource<'a> {
    Live(&'a ShardLog),
    Sealed(&'a Segments),
}

/// Which of a feeder's records wait until the WALs of earlier shard counts are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OlderWalsWait {
    /// All records wait. The WAL is not even read, which saves a second pass over it.
    All,
    SomeTenants,
    Nobody,
}

/// One endpoint's queue and reader for one WAL.
pub(super) struct Feeder {
    pub(super) queue: EndpointQueue,
    pub(super) reader: EndpointReader,
    pub(super) filter: ShapingFilter,
    pub(super) older_wals_wait: OlderWalsWait,
    /// Whether the last poll reached the end of the WAL.
    pub(super) is_at_end: bool,
    /// Whether any poll has reached the end of the WAL.
    pub(super) has_reached_end: bool,
    read_error_quiet_until_ms: u64,
    /// The position at which reading fails, and the monotonic time at which it first failed there.
    read_failure: Option<(Position, u64)>,
}

impl Feeder {
    pub(super) fn new(queue: EndpointQueue, reader: EndpointReader) -> Self {
        Self {
            queue,
            reader,
            filter: ShapingFilter::default(),
            older_wals_wait: OlderWalsWait::All,
            is_at_end: false,
            has_reached_end: false,
            read_error_quiet_until_ms: 0,
            read_failure: None,
        }
    }

    /// Registers the queue with `watermarks`, so that queues with newer samples wait for it even
    /// before it reads its WAL.
    pub(super) fn join_watermarks(
        &mut self,
        watermarks: &Watermarks,
        segments: &Segments,
        now: Now,
    ) {
        let from = self.queue.cursor().0;
        let first = segments
            .iter()
            .find(|info| Position::new(info.segment, info.data_end) > from);
        let begin_ms = first.map_or(now.unix_ms, |info| info.created_ms);
        self.queue.join_watermarks(watermarks, begin_ms, now);
    }

    /// Sets which records the endpoint gets: those routed to its `identity` or to one of its
    /// `former` identities, and all records before `backfill_until` (`start_at: oldest`).
    pub(super) fn set_identities(
        &mut self,
        identity: &str,
        former: Vec<Box<str>>,
        backfill_until: Option<Position>,
    ) {
        self.queue.set_former_identities(&former);
        let all = [identity.into()].into_iter().chain(former.iter().cloned());
        self.filter
            .set_identities(all.collect(), backfill_until.is_some());
        self.reader.set_former(former);
        self.reader
            .set_all_until(backfill_until.unwrap_or_default());
    }

    /// Switches from not reading the WAL at all to holding its records at the fence
    /// `OLDER_WALS_FENCE`, where the queue can release them tenant by tenant.
    fn wait_at_fence(&mut self) {
        if self.older_wals_wait == OlderWalsWait::All {
            self.queue
                .close_fence(OLDER_WALS_FENCE, &[EVERY_TARGET], self.queue.cursor().0);
            self.older_wals_wait = OlderWalsWait::SomeTenants;
        }
    }

    /// Lets an endpoint with `fresh_first` send new samples ahead of the older WALs, whose oldest
    /// unsent record is from `oldest_ms`.
    pub(super) fn allow_fresh_first(&mut self, oldest_ms: i64) {
        self.wait_at_fence();
        self.queue
            .set_fence_awaited_ms(OLDER_WALS_FENCE, Some(oldest_ms));
    }

    /// Releases the tenants that have no unacknowledged records in older WALs. `unacknowledged`
    /// lists the tenants that must still wait; `None` means that all must.
    pub(super) fn release_tenants(&mut self, unacknowledged: Option<&[String]>) {
        let Some(unacknowledged) = unacknowledged else {
            return;
        };
        if !unacknowledged.is_empty() {
            self.wait_at_fence();
        }
        if self.older_wals_wait == OlderWalsWait::SomeTenants {
            let tenants = Vec::from_iter(unacknowledged.iter().map(String::as_str));
            self.queue.open_fence(OLDER_WALS_FENCE, &tenants);
        }
        if unacknowledged.is_empty() {
            self.older_wals_wait = OlderWalsWait::Nobody;
        }
    }

    pub(super) fn read(
        &mut self,
        endpoint: &EndpointConfig,
        source: RecordSource<'_>,
        now: Now,
        free: u32,
        out: &mut Vec<OutgoingRequest>,
    ) -> Polled {
        let polled = match source {
            _ if self.older_wals_wait == OlderWalsWait::All => {
                self.queue.sync_watermarks(now);
                return Polled::default();
            }
            RecordSource::Live(wal) => {
                let source = &mut self.filter.over(endpoint, self.reader.over(wal));
                self.queue.poll(source, now, free, out)
            }
            RecordSource::Sealed(segments) => {
                let source = self.reader.over_files(segments);
                let source = &mut self.filter.over(endpoint, source);
                self.queue.poll(source, now, free, out)
            }
        };
        self.is_at_end = polled.at_end;
        self.has_reached_end |= polled.at_end;
        polled
    }

    /// The tenants with unsent records before `end`, or `None` if the endpoint as a whole has some.
    pub(super) fn unacknowledged(&self, end: Position, requester: Waiter<'_>) -> Option<Vec<&str>> {
        // A fence from an earlier WAL lies at the start of this WAL, and so would seem to precede
        // every mark. Do not ask the queue if its cursor has reached the mark.
        match requester.fences_below == u64::MAX && end <= self.queue.cursor().0 {
            true => Some(Vec::new()),
            false => self.queue.unacknowledged(end, self.is_at_end, requester),
        }
    }

    /// Whether all records of the WAL are acknowledged.
    pub(super) fn is_drained(&self) -> bool {
        self.is_at_end && self.queue.is_drained()
    }

    /// Whether shutdown need not wait for this queue any longer.
    pub(super) fn may_stop(&self, now: Now) -> bool {
        self.is_drained() || (self.is_at_end && self.queue.has_only_failing_tenants(now))
    }

    /// Logs and returns the damage that the reader has skipped.
    pub(super) fn take_damage(&mut self, dir: &std::path::Path) -> Vec<Damage> {
        let all = self.reader.take_damage();
        newer::keep_segments(dir, &all);
        for damage in all
            .iter()
            .filter(|damage| damage.kind != DamageKind::Version)
        {
            warn!(
                dir = %dir.display(), segment = damage.segment, from = damage.from,
                to = damage.to, kind = ?damage.kind, "skipped a damaged part of the WAL"
            );
        }
        all
    }

    /// Logs a read error, at most once in ten seconds, because reading is retried constantly.
    pub(super) fn take_read_error(&mut self, endpoint: &str, now: Now) -> Option<ReadError> {
        let error = self.reader.take_error()?;
        if now.monotonic_ms >= self.read_error_quiet_until_ms {
            self.read_error_quiet_until_ms = now.monotonic_ms + 10_000;
            warn!(endpoint, %error, "cannot read the WAL for this endpoint; trying again");
        }
        Some(error)
    }

    /// Skips a segment of a sealed WAL that has been unreadable for `UNREADABLE_WAIT_MS`, because
    /// it blocks all later samples. Returns the segment's number.
    pub(super) fn skip_unreadable(&mut self, endpoint: &str, now: Now) -> Option<u64> {
        let stuck_at = self.reader.stuck_at();
        if self.read_failure.map(|(at, _)| at) != stuck_at {
            self.read_failure = stuck_at.map(|at| (at, now.monotonic_ms));
        }
        let (error, (_, since_ms)) = self.take_read_error(endpoint, now).zip(self.read_failure)?;
        if now.monotonic_ms < since_ms + UNREADABLE_WAIT_MS || is_resource_shortage(&error.source) {
            return None;
        }
        let segment = self.reader.give_up()?;
        error!(
            endpoint, %error,
            "cannot read part of the WAL of a previous shard count: skipping it, counting it as \
             damaged and moving its file to the quarantine directory"
        );
        Some(segment)
    }
}

/// Whether the process ran out of descriptors or memory, which is not the file's fault.
fn is_resource_shortage(error: &std::io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM)
    )
}
