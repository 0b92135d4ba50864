//! Keeps the sealed WALs, which were written with an earlier shard count, until they are sent.
//!
//! When the shard count changes, targets move between shards, and their old samples must arrive
//! before their new ones. Each change leaves one generation of directories, and each directory is
//! sent by one shard. A WAL waits, endpoint by endpoint and tenant by tenant, for all WALs of
//! earlier generations, whose progress is shared in `SealedProgress`.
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

use super::succession::{EndpointIdentities, continue_cursors};
use crate::interface::options::{OldShardLog, ShardOptions};
use crate::interface::{FromShard, HANDOVERS_PER_MESSAGE_MAX, ShardIndex};
use crate::log::live::RESTORE_AGE_MS_MAX;
use dir::{RETRY_MS, SealedDir};
use maintenance::{JobKind, RetentionLimits};
use ringscrape_config::EndpointConfig;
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

pub(super) use board::SealedProgress;
pub(super) use dir::UNREADABLE_WAIT_MS;
pub use maintenance::{OldWalJob, OldWalJobResult};

/// How often cursors are saved and segments deleted in old directories.
const MAINTENANCE_INTERVAL_MS: u64 = 1_000;

/// One shard's state for sending the WALs written with an earlier shard count.
#[derive(Debug)]
pub(crate) struct SealedWals {
    storage: Arc<dyn Storage>,
    shard: ShardIndex,
    /// The age limit for samples, in milliseconds; 0 = no limit.
    age_ms_max: u64,
    reports: mpsc::Sender<(ShardIndex, FromShard)>,
    endpoint_caps: Vec<EndpointCap>,
    pub(super) progress: Arc<SealedProgress>,
    /// The WALs of all shards, oldest first.
    all_wals: Arc<[OldShardLog]>,
    /// The directories that this shard sends, oldest first.
    pub(super) dirs: Vec<SealedDir>,
    /// The configured endpoints. Nothing may be deleted until they are known.
    endpoints: Vec<EndpointIdentities>,
    pub(super) has_endpoints: bool,
    /// The (endpoint, generation) pairs that this shard has reported as sent.
    reported: BTreeSet<(String, u64)>,
    /// The last scrapes of targets, waiting to be forwarded to the targets' new shards.
    last_scrapes: Vec<Arc<Scrape>>,
    /// Whether the targets' last scrapes must be read from the newest sealed WALs. False if the
    /// shards that wrote them have passed the last scrapes on directly.
    pub(super) needs_last_scrapes: bool,
    /// The number of jobs running on the blocking thread.
    jobs_running: u32,
}

impl SealedWals {
    pub(super) fn new(
        options: &ShardOptions,
        storage: Arc<dyn Storage>,
        board: Arc<SealedProgress>,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
    ) -> Self {
        let shard = options.shard;
        let shard_count = options.shard_count;
        let own = options.former.iter().skip(shard).step_by(shard_count);
        let dirs = Vec::from_iter(own.map(|wal| SealedDir::new(wal.generation, &wal.dir)));
        dirs.iter().for_each(|dir| board.forget(&dir.path));
        Self {
            storage,
            shard,
            age_ms_max: options.retention_age_ms_max,
            reports,
            endpoint_caps: Vec::new(),
            progress: board,
            all_wals: options.former.clone(),
            dirs,
            endpoints: Vec::new(),
            has_endpoints: false,
            reported: BTreeSet::new(),
            last_scrapes: Vec::new(),
            needs_last_scrapes: true,
            jobs_running: 0,
        }
    }

    /// The number of this shard's old directories that are not fully sent.
    pub(super) fn dirs_left(&self) -> u64 {
        self.dirs.iter().filter(|dir| !dir.is_done).count() as u64
    }

    /// For each directory, the samples that removed endpoints have left unsent, and the number of
    /// such samples that have expired.
    pub(super) fn orphans(&self) -> impl Iterator<Item = &(Vec<(String, u64)>, u64)> {
        self.dirs.iter().map(|dir| &dir.orphans)
    }

    /// The size of this shard's old directories.
    pub(super) fn bytes(&self) -> u64 {
        self.dirs.iter().filter_map(|dir| dir.bytes).sum()
    }

    /// The number of unreadable old directories and files.
    pub(super) fn unreadable(&self) -> u64 {
        let of_dir =
            |dir: &SealedDir| dir.unreadable_files + u64::from(dir.failing_since_ms.is_some());
        self.dirs.iter().map(of_dir).sum()
    }

    /// Whether background work is running, so that the shard must yield to its executor.
    pub(crate) fn is_working(&self) -> bool {
        self.jobs_running > 0
    }

    /// Sets the configured endpoints. Cursors of removed endpoints are kept for a day.
    pub(super) fn set_endpoints(&mut self, endpoints: Vec<EndpointIdentities>, unix_ms: i64) {
        self.endpoints = endpoints;
        self.has_endpoints = true;
        for wal in self.dirs.iter_mut().flat_map(|dir| &mut dir.wal) {
            configure(wal, &self.endpoints, unix_ms);
        }
    }

    /// Sets each endpoint's size and age limits.
    pub(super) fn set_endpoint_caps(&mut self, caps: Vec<EndpointCap>) {
        self.endpoint_caps = caps;
    }

    /// The tenants with unacknowledged records in any shard's WALs older than `generation`, or
    /// `None` if the endpoint as a whole has some.
    pub(super) fn unacknowledged_before(
        &self,
        generation: u64,
        endpoint: &str,
    ) -> Option<Vec<String>> {
        let older = self
            .all_wals
            .iter()
            .filter(|wal| wal.generation < generation);
        self.progress
            .unacknowledged(endpoint, older.map(|wal| &*wal.dir))
    }

    /// The time of the endpoint's oldest unsent record in any shard's WALs, if that is known.
    pub(super) fn oldest_ms(&self, endpoint: &str) -> Option<i64> {
        self.progress
            .oldest_ms(endpoint, self.all_wals.iter().map(|wal| &*wal.dir))
    }

    /// Tells all shards that the endpoint has acknowledged all records of a directory that are
    /// older than `oldest_ms`.
    pub(super) fn publish_oldest(&self, dir: usize, endpoint: &str, oldest_ms: i64) {
        self.progress.update(&self.dirs[dir].path, |entry| {
            entry.oldest_ms.insert(endpoint.to_owned(), oldest_ms);
        });
    }

    /// Tells all shards which of an endpoint's tenants have unacknowledged records in a directory.
    /// `is_sent` records that the endpoint has acknowledged all of them.
    pub(super) fn publish_progress(
        &mut self,
        dir: usize,
        endpoint: &str,
        unacknowledged: Option<Vec<&str>>,
        is_sent: bool,
    ) {
        let dir = &mut self.dirs[dir];
        self.progress
            .update(&dir.path, |entry| match unacknowledged {
                Some(tenants) => {
                    let tenants = tenants.into_iter().map(str::to_owned).collect();
                    entry.unacknowledged.insert(endpoint.to_owned(), tenants);
                }
                None => drop(entry.unacknowledged.remove(endpoint)),
            });
        if is_sent {
            dir.sent_to.insert(endpoint.to_owned());
        }
    }

    /// Reports each generation whose directories on this shard are fully sent to an endpoint. The
    /// engine does not need these reports, but programs that run shards themselves may wait for
    /// them.
    fn report_sent(&mut self) {
        for wals in self.all_wals.chunk_by(|a, b| a.generation == b.generation) {
            for EndpointIdentities { identity, .. } in &self.endpoints {
                let generation = wals[0].generation;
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
                // Do not wait for space in the channel: its reader may be waiting for this shard.
                if self.reports.try_send((self.shard, message)).is_ok() {
                    self.reported.insert(what);
                }
            }
        }
    }

    /// An endpoint's backlog in all of this shard's old directories.
    pub(super) fn backlog(&self, endpoint: &str) -> Left {
        let dirs = self.dirs.iter().map(|dir| dir.backlogs(endpoint));
        dirs.fold(Left::default(), Left::and)
    }

    /// What an open directory stores for an endpoint: its previous identities, and the position
    /// before which it gets all records, even those written for other endpoints (`start_at:
    /// oldest`).
    pub(super) fn stored_routing(
        &self,
        dir: usize,
        endpoint: &str,
    ) -> Option<(Vec<Box<str>>, Option<Position>)> {
        let cursors = self.dirs[dir].wal.as_ref()?.cursors();
        let mut former = cursors.inherited_entries(endpoint);
        former.retain(|former| {
            self.endpoints
                .iter()
                .all(|identities| *identities.identity != **former)
        });
        Some((former, cursors.backfill_until(endpoint)))
    }

    /// Sends the targets' last scrapes to the control loop, which forwards them to their shards.
    fn report_last_scrapes(&mut self) {
        while !self.last_scrapes.is_empty() {
            let rest = self
                .last_scrapes
                .split_off(self.last_scrapes.len().min(HANDOVERS_PER_MESSAGE_MAX));
            let scrapes = std::mem::replace(&mut self.last_scrapes, rest);
            let message = (self.shard, FromShard::OldLogScrapes(scrapes));
            if let Err(mpsc::error::TrySendError::Full((_, FromShard::OldLogScrapes(back)))) =
                self.reports.try_send(message)
            {
                self.last_scrapes.extend(back);
                return;
            }
        }
    }

    pub(super) fn finish_job(
        &mut self,
        mut maintained: OldWalJobResult,
        live: &mut ShardLog,
        now: Now,
    ) {
        live.count_damage(&maintained.damage);
        for (cause, samples) in &maintained.lost {
            live.count_lost(*cause, *samples);
        }
        self.jobs_running -= 1;
        let dir = &mut self.dirs[maintained.dir_index];
        let now_ms = now.monotonic_ms;
        dir.retry_at_ms = now_ms + MAINTENANCE_INTERVAL_MS;
        match (maintained.error.take(), &maintained.wal) {
            (Some(error), Some(_)) => {
                warn!(%error, "cannot clean up the WAL of a previous shard count; retrying");
                dir.retry_at_ms = now_ms + RETRY_MS;
            }
            (Some(error), None) => dir.record_failure(&error, now_ms),
            (None, wal) => {
                dir.failing_since_ms = None;
                let unreadable = wal.as_ref().map_or(&[][..], Backlog::unreadable);
                dir.report_skipped(unreadable);
            }
        }
        dir.has_unreadable_segments = maintained.wal.as_ref().is_some_and(Backlog::lacks_segments);
        if let Some(wal) = &mut maintained.wal
            && dir.bytes.replace(wal.segments().bytes()).is_none()
        {
            wal.share_limits_with(live);
        }
        if maintained.is_done {
            let as_far = match dir.has_unreadable_segments {
                true => ", except for its unreadable segments",
                false => "",
            };
            info!(
                dir = %dir.path.display(),
                "finished sending a WAL of a previous shard count{as_far}"
            );
        }
        if let Some(cursors) = maintained.wal.as_ref().map(Backlog::cursors) {
            let orphans = cursors.orphans().map(|(name, count)| (name.into(), count));
            dir.orphans = (orphans.collect(), cursors.orphaned_samples_lost());
        }
        dir.is_done = maintained.is_done;
        dir.wal = maintained.wal.take().filter(|_| !maintained.is_done);
        if let Some(wal) = dir.wal.as_mut().filter(|_| self.has_endpoints) {
            configure(wal, &self.endpoints, now.unix_ms);
        }
        self.last_scrapes.append(&mut maintained.last_scrapes);
    }

    /// Saves the cursors of all open directories at shutdown. Blocks on the disk.
    pub(crate) fn finish(&mut self, unix_ms: i64) {
        for dir in &mut self.dirs {
            if let Some(wal) = dir.wal.take()
                && let Some(error) =
                    maintenance::maintain(wal, &*self.storage, unix_ms, &RetentionLimits::default())
                        .error
            {
                warn!(%error, "cannot save the cursors of the WAL of a previous shard count");
            }
        }
    }

    /// The next job that is due: to open a directory, or to save its cursors and delete segments.
    /// The `live` WAL shares one size limit with the old WALs.
    pub(super) fn take_job(
        &mut self,
        live: &ShardLog,
        endpoints: impl Iterator<Item = Arc<EndpointConfig>>,
        now: Now,
    ) -> Option<OldWalJob> {
        self.report_last_scrapes();
        self.report_sent();
        let is_due = |dir: &SealedDir| !dir.is_done && now.monotonic_ms >= dir.retry_at_ms;
        let index = self.dirs.iter().position(is_due)?;
        let wal = self.dirs[index].take_wal();
        let dir = &self.dirs[index];
        let is_newest = self.all_wals.last().map(|wal| wal.generation) == Some(dir.generation);
        let work = match wal {
            Some(backlog) => JobKind::Maintain {
                limits: self.limits(live, endpoints.collect(), now),
                backlog: Box::new(backlog),
            },
            None => JobKind::Open {
                path: dir.path.clone(),
                last_ms: (is_newest && self.needs_last_scrapes)
                    .then_some(now.unix_ms - RESTORE_AGE_MS_MAX),
                without_unreadable: dir.is_wait_over(now.monotonic_ms),
            },
        };
        self.dirs[index].retry_at_ms = u64::MAX;
        self.jobs_running += 1;
        Some(OldWalJob {
            dir_index: index,
            storage: self.storage.clone(),
            unix_ms: now.unix_ms,
            work,
        })
    }

    fn limits(
        &self,
        live: &ShardLog,
        settings: Vec<Arc<EndpointConfig>>,
        now: Now,
    ) -> RetentionLimits {
        RetentionLimits {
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

/// Configures the endpoints' cursors in `wal`.
fn configure(wal: &mut Backlog, endpoints: &[EndpointIdentities], unix_ms: i64) {
    let begin = wal.begin();
    continue_cursors(endpoints, wal.cursors_mut());
    let configured = endpoints.iter().map(|endpoint| endpoint.identity.as_str());
    wal.cursors_mut().configure(configured, begin, unix_ms);
}
