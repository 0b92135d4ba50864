//! Feeds one endpoint's queue from one log: the live one, or one of an earlier shard count.

use super::filter::Filter;
use super::old_logs::UNREADABLE_WAIT_MS;
use crate::log::newer;
use ringscrape_config::Endpoint;
use ringscrape_remote_write::internal::{
    Asker, EVERY_TARGET, EndpointQueue, EndpointReader, Fronts, Outgoing,
};
use ringscrape_remote_write::{Now, Polled};
use ringscrape_wal::error::{Damage, DamageKind, ReadError};
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::segments::Segments;
use tracing::{error, warn};

/// The id of the fence at which a log waits for those of earlier shard counts.
const OLDER_LOGS: u64 = u64::MAX;

/// Where a feeder's records come from.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    Live(&'a ShardLog),
    Sealed(&'a Segments),
}

/// Who waits for the logs of earlier shard counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Waiting {
    /// The log is not even read, which saves a second pass over it.
    All,
    SomeTenants,
    Nobody,
}

/// One endpoint's queue and reader for one log.
pub(super) struct Feeder {
    pub(super) queue: EndpointQueue,
    pub(super) reader: EndpointReader,
    pub(super) filter: Filter,
    pub(super) waiting: Waiting,
    /// Whether the last poll reached the end of the log.
    pub(super) at_end: bool,
    /// Whether any poll has.
    pub(super) has_reached_end: bool,
    read_error_quiet_until_ms: u64,
    /// The position at which reading fails, and since when.
    stuck: Option<(Position, u64)>,
}

impl Feeder {
    pub(super) fn new(queue: EndpointQueue, reader: EndpointReader) -> Self {
        Self {
            queue,
            reader,
            filter: Filter::default(),
            waiting: Waiting::All,
            at_end: false,
            has_reached_end: false,
            read_error_quiet_until_ms: 0,
            stuck: None,
        }
    }

    /// Keeps the queue in step with the others in `fronts`, even before it reads its log.
    pub(super) fn join(&mut self, fronts: &Fronts, segments: &Segments, now: Now) {
        let from = self.queue.cursor().0;
        let first =
            (segments.iter()).find(|info| Position::new(info.segment, info.data_end) > from);
        let begin_ms = first.map_or(now.unix_ms, |info| info.created_ms);
        self.queue.join(fronts, begin_ms, now);
    }

    /// Says which records belong to the endpoint: those for its `identity` and its `former` ones,
    /// and all before `backfill_until` (`start_at: oldest`).
    pub(super) fn set_wanted(
        &mut self,
        identity: &str,
        former: Vec<Box<str>>,
        backfill_until: Option<Position>,
    ) {
        self.queue.set_former(&former);
        let all = [identity.into()].into_iter().chain(former.iter().cloned());
        (self.filter).set_identities(all.collect(), backfill_until.is_some());
        self.reader.set_former(former);
        self.reader
            .set_all_until(backfill_until.unwrap_or_default());
    }

    /// Leaves it to the queue who waits for the older logs.
    fn wait_at_fence(&mut self) {
        if self.waiting == Waiting::All {
            (self.queue).hold(OLDER_LOGS, &[EVERY_TARGET], self.queue.cursor().0);
            self.waiting = Waiting::SomeTenants;
        }
    }

    /// Lets `fresh_first` go ahead of the older logs, whose unsent records begin at `oldest_ms`.
    pub(super) fn allow_fresh(&mut self, oldest_ms: i64) {
        self.wait_at_fence();
        self.queue.set_awaited(OLDER_LOGS, Some(oldest_ms));
    }

    /// Lets the tenants go that are not `lacking` in older logs. `None` stands for all tenants.
    pub(super) fn follow_older_logs(&mut self, lacking: Option<&[String]>) {
        let Some(lacking) = lacking else {
            return;
        };
        if !lacking.is_empty() {
            self.wait_at_fence();
        }
        if self.waiting == Waiting::SomeTenants {
            let tenants = Vec::from_iter(lacking.iter().map(String::as_str));
            self.queue.let_go(OLDER_LOGS, &tenants);
        }
        if lacking.is_empty() {
            self.waiting = Waiting::Nobody;
        }
    }

    pub(super) fn read(
        &mut self,
        (endpoint, source): (&Endpoint, Source<'_>),
        now: Now,
        free: u32,
        out: &mut Vec<Outgoing>,
    ) -> Polled {
        let polled = match source {
            _ if self.waiting == Waiting::All => {
                self.queue.keep_step(now);
                return Polled::default();
            }
            Source::Live(log) => {
                let source = &mut self.filter.over(endpoint, self.reader.over(log));
                self.queue.poll(source, now, free, out)
            }
            Source::Sealed(segments) => {
                let source = self.reader.over_files(segments);
                let source = &mut self.filter.over(endpoint, source);
                self.queue.poll(source, now, free, out)
            }
        };
        self.at_end = polled.at_end;
        self.has_reached_end |= polled.at_end;
        polled
    }

    /// The tenants with unsent records before `end`, or `None` if the endpoint as a whole has some.
    pub(super) fn lacking(&self, end: Position, asker: Asker<'_>) -> Option<Vec<&str>> {
        // A fence of an earlier log stands at the start of this one, and so before any mark.
        match asker.fences_below == u64::MAX && end <= self.queue.cursor().0 {
            true => Some(Vec::new()),
            false => self.queue.lacking(end, self.at_end, asker),
        }
    }

    /// Whether all records of the log are acknowledged.
    pub(super) fn is_drained(&self) -> bool {
        self.at_end && self.queue.is_drained()
    }

    /// Whether a stop need not wait for this queue any longer.
    pub(super) fn may_stop(&self, now: Now) -> bool {
        self.is_drained() || (self.at_end && self.queue.has_only_failing_tenants(now))
    }

    /// Logs and returns the damage that the reader has skipped.
    pub(super) fn take_damage(&mut self, dir: &std::path::Path) -> Vec<Damage> {
        let all = self.reader.take_damage();
        newer::keep_segments(dir, &all);
        for damage in all.iter().filter(|it| it.kind != DamageKind::Version) {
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

    /// Gives up a segment of a sealed log that stays unreadable, because it blocks all later
    /// samples. Returns its number.
    pub(super) fn skip_unreadable(&mut self, endpoint: &str, now: Now) -> Option<u64> {
        let stuck_at = self.reader.stuck_at();
        if self.stuck.map(|(at, _)| at) != stuck_at {
            self.stuck = stuck_at.map(|at| (at, now.monotonic_ms));
        }
        let (error, (_, since_ms)) = self.take_read_error(endpoint, now).zip(self.stuck)?;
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
