//! Keeps the sealed logs, which were written with an earlier shard count, until they are sent.
//!
//! When the shard count changes, targets move between shards, and their old samples must arrive
//! before their new ones. Each change leaves one generation of directories, and each directory is
//! sent by one shard. A log waits, endpoint by endpoint and tenant by tenant, for all logs of
//! earlier generations, whose progress is on the `Board`.
//!
//! An unreadable directory delays live samples for at most `UNREADABLE_WAIT_MS`. After that its
//! readable files are sent and the others stay on disk. A directory that cannot even be listed is
//! skipped, and sent later if it becomes readable.
//!
//! Opening a directory, deleting its segments and saving its cursors run on the blocking thread.
//! The directory is not read during that time.

mod board;
mod dir;
mod maintenance;

use super::succession::{Identities, continue_cursors};
use crate::interface::options::{OldShardLog, ShardOptions};
use crate::interface::{FromShard, HANDOVERS_PER_MESSAGE_MAX, ShardIndex};
use crate::log::live::RESTORE_AGE_MS_MAX;
use dir::{Dir, RETRY_MS};
use maintenance::{Limits, Work};
use ringscrape_config::Endpoint;
use ringscrape_remote_write::Now;
use ringscrape_remote_write::internal::Left;
use ringscrape_wal::backlog::Backlog;
use ringscrape_wal::log::{EndpointCap, ShardLog};
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::storage::Storage;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::mpsc;
use tracing::{info, warn};

pub(super) use board::Board;
pub(super) use dir::UNREADABLE_WAIT_MS;
pub use maintenance::{Job, JobDone};

/// How often cursors are saved and segments deleted in old directories.
const MAINTENANCE_INTERVAL_MS: u64 = 1_000;

/// One shard's state for sending the logs written with an earlier shard count.
#[derive(Debug)]
pub(crate) struct OldShardLogs {
    storage: Arc<dyn Storage>,
    shard: ShardIndex,
    /// The age limit for samples, in milliseconds; 0 = no limit.
    age_ms_max: u64,
    reports: mpsc::Sender<(ShardIndex, FromShard)>,
    endpoint_caps: Vec<EndpointCap>,
    pub(super) board: Arc<Board>,
    /// The logs of all shards, oldest first.
    all: Arc<[OldShardLog]>,
    /// The directories that this shard sends, oldest first.
    pub(super) dirs: Vec<Dir>,
    /// The configured endpoints. Until they are known, nothing may be deleted.
    endpoints: Vec<Identities>,
    pub(super) has_endpoints: bool,
    /// The (endpoint, generation) pairs that this shard has reported as sent.
    reported: BTreeSet<(String, u64)>,
    /// The last scrapes of targets, waiting to be forwarded to the targets' new shards.
    last: Vec<Arc<Scrape>>,
    /// False if the shards that wrote the newest logs have passed those on themselves.
    pub(super) needs_last_scrapes: bool,
    /// The number of jobs running on the blocking thread.
    working: u32,
}

impl OldShardLogs {
    pub(super) fn new(
        options: &ShardOptions,
        storage: Arc<dyn Storage>,
        board: Arc<Board>,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
    ) -> Self {
        let (shard, shard_count) = (options.shard, options.shard_count);
        let own = options.former.iter().skip(shard).step_by(shard_count);
        let dirs = Vec::from_iter(own.map(|log| Dir::new(log.generation, &log.dir)));
        dirs.iter().for_each(|dir| board.forget(&dir.path));
        Self {
            storage,
            shard,
            age_ms_max: options.retention_age_ms_max,
            reports,
            endpoint_caps: Vec::new(),
            board,
            all: options.former.clone(),
            dirs,
            endpoints: Vec::new(),
            has_endpoints: false,
            reported: BTreeSet::new(),
            last: Vec::new(),
            needs_last_scrapes: true,
            working: 0,
        }
    }

    /// The number of this shard's old directories that are not fully sent.
    pub(super) fn dirs_left(&self) -> u64 {
        self.dirs.iter().filter(|dir| !dir.is_done).count() as u64
    }

    /// For each directory, its backlogs without a successor and the samples of expired ones.
    pub(super) fn orphans(&self) -> impl Iterator<Item = &(Vec<(String, u64)>, u64)> {
        self.dirs.iter().map(|dir| &dir.orphans)
    }

    /// The size of this shard's old directories.
    pub(super) fn bytes(&self) -> u64 {
        self.dirs.iter().filter_map(|dir| dir.bytes).sum()
    }

    /// The number of unreadable old directories and files.
    pub(super) fn unreadable(&self) -> u64 {
        let of_dir = |dir: &Dir| dir.unreadable + u64::from(dir.failing_since_ms.is_some());
        self.dirs.iter().map(of_dir).sum()
    }

    /// Whether background work is running, so that the shard must yield to its executor.
    pub(crate) fn is_working(&self) -> bool {
        self.working > 0
    }

    /// Sets the configured endpoints. Cursors of removed endpoints are kept for a day.
    pub(super) fn set_endpoints(&mut self, endpoints: Vec<Identities>, unix_ms: i64) {
        (self.endpoints, self.has_endpoints) = (endpoints, true);
        for log in self.dirs.iter_mut().flat_map(|dir| &mut dir.log) {
            configure(log, &self.endpoints, unix_ms);
        }
    }

    /// Sets each endpoint's size and age limits.
    pub(super) fn set_endpoint_caps(&mut self, caps: Vec<EndpointCap>) {
        self.endpoint_caps = caps;
    }

    /// The tenants that lack records of any shard's logs before `generation`, or `None` if the
    /// endpoint as a whole does.
    pub(super) fn lacking_before(&self, generation: u64, endpoint: &str) -> Option<Vec<String>> {
        let older = self.all.iter().filter(|log| log.generation < generation);
        self.board.lacking(endpoint, older.map(|log| &*log.dir))
    }

    /// The time of the endpoint's oldest unsent record in any shard's logs, if that is known.
    pub(super) fn oldest_ms(&self, endpoint: &str) -> Option<i64> {
        (self.board).oldest_ms(endpoint, self.all.iter().map(|log| &*log.dir))
    }

    /// Tells all shards that the endpoint lacks no record of a directory before `oldest_ms`.
    pub(super) fn publish_oldest(&self, dir: usize, endpoint: &str, oldest_ms: i64) {
        self.board.change(&self.dirs[dir].path, |entry| {
            entry.oldest_ms.insert(endpoint.to_owned(), oldest_ms);
        });
    }

    /// Tells all shards which of an endpoint's tenants have to wait for a directory, and notes
    /// whether the endpoint has all its records.
    pub(super) fn publish(
        &mut self,
        dir: usize,
        endpoint: &str,
        lacking: Option<Vec<&str>>,
        is_sent: bool,
    ) {
        let dir = &mut self.dirs[dir];
        self.board.change(&dir.path, |entry| match lacking {
            Some(tenants) => {
                let tenants = tenants.into_iter().map(str::to_owned).collect();
                entry.lacking.insert(endpoint.to_owned(), tenants);
            }
            None => drop(entry.lacking.remove(endpoint)),
        });
        if is_sent {
            dir.sent_to.insert(endpoint.to_owned());
        }
    }

    /// Reports the generations of which this shard has sent its part. The engine does not need
    /// that, but programs that run shards themselves may wait for it.
    fn report_sent(&mut self) {
        for logs in self.all.chunk_by(|a, b| a.generation == b.generation) {
            for Identities { identity, .. } in &self.endpoints {
                let generation = logs[0].generation;
                let mut own = self.dirs.iter().filter(|dir| dir.generation == generation);
                let what = (identity.clone(), generation);
                if self.reported.contains(&what) || !own.all(|dir| dir.sent_to.contains(identity)) {
                    continue;
                }
                let endpoint = identity.clone();
                let message = FromShard::OldLogsSent {
                    endpoint,
                    generation,
                };
                // Do not wait for room in the channel: its reader may be waiting for this shard.
                if self.reports.try_send((self.shard, message)).is_ok() {
                    self.reported.insert(what);
                }
            }
        }
    }

    /// An endpoint's backlog in all of this shard's old directories.
    pub(super) fn left(&self, endpoint: &str) -> Left {
        let dirs = self.dirs.iter().map(|dir| dir.left(endpoint));
        dirs.fold(Left::default(), Left::and)
    }

    /// What an open directory stores for an endpoint: its previous identities, and the position
    /// before which it gets all records, even those logged for others (`start_at: oldest`).
    pub(super) fn marks(
        &self,
        dir: usize,
        endpoint: &str,
    ) -> Option<(Vec<Box<str>>, Option<Position>)> {
        let cursors = self.dirs[dir].log.as_ref()?.cursors();
        let mut former = cursors.inheritance(endpoint);
        former.retain(|former| self.endpoints.iter().all(|one| *one.identity != **former));
        Some((former, cursors.backfill_until(endpoint)))
    }

    /// Sends the targets' last scrapes to the control loop, which forwards them to their shards.
    fn report_last(&mut self) {
        while !self.last.is_empty() {
            let rest = self
                .last
                .split_off(self.last.len().min(HANDOVERS_PER_MESSAGE_MAX));
            let scrapes = std::mem::replace(&mut self.last, rest);
            let message = (self.shard, FromShard::OldLogScrapes(scrapes));
            if let Err(mpsc::error::TrySendError::Full((_, FromShard::OldLogScrapes(back)))) =
                self.reports.try_send(message)
            {
                self.last.extend(back);
                return;
            }
        }
    }

    pub(super) fn finish_job(&mut self, mut maintained: JobDone, live: &mut ShardLog, now: Now) {
        live.count_damage(&maintained.damage);
        for (cause, samples) in &maintained.lost {
            live.count_lost(*cause, *samples);
        }
        self.working -= 1;
        let (dir, now_ms) = (&mut self.dirs[maintained.dir], now.monotonic_ms);
        dir.retry_at_ms = now_ms + MAINTENANCE_INTERVAL_MS;
        match (maintained.error.take(), &maintained.log) {
            (Some(error), Some(_)) => {
                warn!(%error, "cannot clean up the WAL of a previous shard count; retrying");
                dir.retry_at_ms = now_ms + RETRY_MS;
            }
            (Some(error), None) => dir.failed(&error, now_ms),
            (None, log) => {
                dir.failing_since_ms = None;
                let unreadable = log.as_ref().map_or(&[][..], Backlog::unreadable);
                dir.report_skipped(unreadable);
            }
        }
        dir.lacks_segments = maintained.log.as_ref().is_some_and(Backlog::lacks_segments);
        if let Some(log) = &mut maintained.log
            && dir.bytes.replace(log.segments().bytes()).is_none()
        {
            log.share_limits_with(live);
        }
        if maintained.is_done {
            let as_far = match dir.lacks_segments {
                true => ", except for its unreadable segments",
                false => "",
            };
            info!(
                dir = %dir.path.display(),
                "finished sending a WAL of a previous shard count{as_far}"
            );
        }
        if let Some(cursors) = maintained.log.as_ref().map(Backlog::cursors) {
            let orphans = cursors.orphans().map(|(name, count)| (name.into(), count));
            dir.orphans = (orphans.collect(), cursors.orphaned_samples_lost());
        }
        dir.is_done = maintained.is_done;
        dir.log = maintained.log.take().filter(|_| !maintained.is_done);
        if let Some(log) = dir.log.as_mut().filter(|_| self.has_endpoints) {
            configure(log, &self.endpoints, now.unix_ms);
        }
        self.last.append(&mut maintained.last);
    }

    /// Saves the cursors of all open directories at shutdown. Blocks on the disk.
    pub(crate) fn finish(&mut self, unix_ms: i64) {
        for dir in &mut self.dirs {
            if let Some(log) = dir.log.take()
                && let Some(error) =
                    maintenance::maintain(log, &*self.storage, unix_ms, &Limits::default()).error
            {
                warn!(%error, "cannot save the cursors of the WAL of a previous shard count");
            }
        }
    }

    /// The next job that is due: to open a directory, or to save its cursors and delete segments.
    /// The `live` log shares one size limit with the old logs.
    pub(super) fn take_job(
        &mut self,
        live: &ShardLog,
        endpoints: impl Iterator<Item = Arc<Endpoint>>,
        now: Now,
    ) -> Option<Job> {
        self.report_last();
        self.report_sent();
        let is_due = |dir: &Dir| !dir.is_done && now.monotonic_ms >= dir.retry_at_ms;
        let index = self.dirs.iter().position(is_due)?;
        let log = self.dirs[index].take_log();
        let dir = &self.dirs[index];
        let is_newest = self.all.last().map(|log| log.generation) == Some(dir.generation);
        let work = match log {
            Some(backlog) => Work::Maintain {
                limits: self.limits(live, endpoints.collect(), now),
                backlog: Box::new(backlog),
            },
            None => Work::Open {
                path: dir.path.clone(),
                last_ms: (is_newest && self.needs_last_scrapes)
                    .then_some(now.unix_ms - RESTORE_AGE_MS_MAX),
                without_unreadable: dir.is_wait_over(now.monotonic_ms),
            },
        };
        self.dirs[index].retry_at_ms = u64::MAX;
        self.working += 1;
        Some(Job {
            dir: index,
            storage: self.storage.clone(),
            unix_ms: now.unix_ms,
            work,
        })
    }

    fn limits(&self, live: &ShardLog, settings: Vec<Arc<Endpoint>>, now: Now) -> Limits {
        Limits {
            settings,
            bytes_max: live.retention_bytes(),
            oldest_ms: i64::try_from(self.age_ms_max)
                .ok()
                .filter(|age| *age > 0)
                .map(|age| now.unix_ms.saturating_sub(age)),
            endpoints: self.endpoint_caps.clone(),
        }
    }
}

/// Configures the endpoints' cursors in `log`.
fn configure(log: &mut Backlog, endpoints: &[Identities], unix_ms: i64) {
    let begin = log.begin();
    continue_cursors(endpoints, log.cursors_mut());
    let configured = endpoints.iter().map(|endpoint| endpoint.identity.as_str());
    log.cursors_mut().configure(configured, begin, unix_ms);
}
