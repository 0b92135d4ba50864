//! Manages the logs written with an earlier shard count: they are sent before this run's log (the
//! live log), then deleted.
//!
//! When the shard count changes, targets move between shards, and their old samples must arrive
//! before their new ones. Each old directory is sent by one shard. An endpoint gets no live samples
//! until every shard has reported, through the control loop, that the endpoint has all old ones.
//! Each change of the shard count leaves one generation of old directories, and each generation is
//! likewise sent by all shards before the next begins.
//!
//! An unreadable directory delays live samples for at most `UNREADABLE_WAIT_MS`. After that its
//! readable files are sent and the others stay on disk. A directory that cannot even be listed is
//! skipped, and sent later if it becomes readable.
//!
//! Opening a directory, deleting its segments and saving its cursors run on the blocking thread.
//! The directory is not read during that time.

mod dir;
mod maintenance;
#[cfg(test)]
mod tests;

use super::succession::{Identities, continue_cursors};
use crate::interface::options::{OldShardLog, ShardOptions};
use crate::interface::{FromShard, HANDOVERS_PER_MESSAGE_MAX, ShardIndex};
use crate::log::live::RESTORE_AGE_MS_MAX;
use dir::{Dir, Marks, RETRY_MS};
use maintenance::Work;
use ringscrape_remote_write::Now;
use ringscrape_remote_write::internal::Left;
use ringscrape_wal::backlog::Backlog;
use ringscrape_wal::cursor::Part;
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::segments::Segments;
use ringscrape_wal::storage::Storage;
use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::mpsc;
use tracing::{info, warn};

pub(super) use dir::UNREADABLE_WAIT_MS;
pub use maintenance::{Job, JobDone};

/// How often cursors are saved and segments deleted in old directories.
const MAINTENANCE_INTERVAL_MS: u64 = 1_000;

/// An endpoint's progress through the sequence of old logs, which ends at the live log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Waits for the old log directory with this index to be opened.
    Opening(usize),
    /// Reads the old log directory with this index.
    Reading(usize),
    /// Waits until all shards have sent this generation of old logs (those left by one change of
    /// the shard count).
    Waiting(u64),
    /// Reads this run's log.
    Live,
}

/// The retention limits that apply to old logs.
#[derive(Debug, Clone, Copy)]
struct Caps {
    /// The size limit for all logs of the process together, in bytes; 0 = no limit.
    bytes_max: u64,
    /// The age limit for samples, in milliseconds; 0 = no limit.
    age_ms_max: u64,
}

/// One shard's state for sending the logs written with an earlier shard count.
#[derive(Debug)]
pub(crate) struct OldShardLogs {
    pub(super) storage: Arc<dyn Storage>,
    shard: ShardIndex,
    shard_count: usize,
    caps: Caps,
    reports: mpsc::Sender<(ShardIndex, FromShard)>,
    /// The number of old directories of all shards at startup.
    dirs_count: usize,
    /// The generation numbers of all old directories, oldest first. Each change of the shard count
    /// leaves one generation.
    generations: Vec<u64>,
    /// The directories that this shard sends, oldest first.
    dirs: Vec<Dir>,
    /// The configured endpoints.
    endpoints: Vec<Identities>,
    /// The (endpoint, generation of old logs) pairs that all shards have finished sending.
    sent: BTreeSet<(String, u64)>,
    /// The (endpoint, generation of old logs) pairs that this shard has reported as sent.
    reported: BTreeSet<(String, u64)>,
    /// The last scrapes of targets, waiting to be forwarded to the targets' new shards.
    last: Vec<Arc<Scrape>>,
    /// The number of jobs running on the blocking thread.
    working: u32,
    /// The (directory, endpoint) pairs for which a directory that was skipped as unreadable has
    /// become readable and was sent late.
    read_late: BTreeSet<(usize, String)>,
}

impl OldShardLogs {
    pub(super) fn of(
        options: &ShardOptions,
        storage: Arc<dyn Storage>,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
    ) -> Self {
        let caps = Caps {
            bytes_max: options.retention_bytes_max * options.shard_count as u64,
            age_ms_max: options.retention_age_ms_max,
        };
        let (shard, shard_count) = (options.shard, options.shard_count);
        Self::new(shard, shard_count, &options.former, caps, storage, reports)
    }

    fn new(
        shard: ShardIndex,
        shard_count: usize,
        logs: &[OldShardLog],
        caps: Caps,
        storage: Arc<dyn Storage>,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
    ) -> Self {
        let mut generations: Vec<u64> = logs.iter().map(|log| log.generation).collect();
        generations.dedup();
        let own = logs.iter().skip(shard).step_by(shard_count);
        Self {
            storage,
            shard,
            shard_count,
            caps,
            reports,
            dirs_count: logs.len(),
            generations,
            dirs: own.map(|log| Dir::new(log.generation, &log.dir)).collect(),
            endpoints: Vec::new(),
            sent: BTreeSet::new(),
            reported: BTreeSet::new(),
            last: Vec::new(),
            working: 0,
            read_late: BTreeSet::new(),
        }
    }

    /// The number of this shard's old directories that are not fully sent.
    pub(super) fn dirs_left(&self) -> u64 {
        self.dirs.iter().filter(|dir| !dir.is_done).count() as u64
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
        self.endpoints = endpoints;
        for named in &self.endpoints {
            // Old logs that were sent to an endpoint under its previous identity need not be sent
            // again.
            let of_former =
                |(name, _): &&(String, u64)| named.former.iter().any(|former| **former == **name);
            let sent: Vec<u64> = self
                .sent
                .iter()
                .filter(of_former)
                .map(|one| one.1)
                .collect();
            let sent = sent.into_iter().map(|age| (named.identity.clone(), age));
            self.sent.extend(sent);
        }
        for dir in &mut self.dirs {
            if let Some(log) = &mut dir.log {
                dir.marks = configure(log, &self.endpoints, unix_ms);
            }
        }
    }

    /// Records that all shards have sent this generation of old logs (those left by one change of
    /// the shard count) to this endpoint.
    pub(crate) fn mark_sent_by_all(&mut self, endpoint: String, generation: u64) {
        self.sent.insert((endpoint, generation));
    }

    pub(super) fn first_stage(&self) -> Stage {
        self.stage_of(0, 0)
    }

    /// Returns what an endpoint reads or waits for after it has finished `stage`, or `stage` itself
    /// if it must keep waiting.
    pub(super) fn next_stage(&mut self, stage: Stage, endpoint: &str) -> Stage {
        match stage {
            Stage::Opening(dir) if self.cursor(dir, endpoint).is_some() => Stage::Reading(dir),
            Stage::Opening(dir) if self.dirs[dir].is_done || self.dirs[dir].is_skipped => {
                self.after(dir)
            }
            Stage::Opening(_) => stage,
            Stage::Live => self.late(endpoint).map_or(stage, Stage::Reading),
            Stage::Reading(dir) => {
                if self.dirs[dir].is_skipped {
                    self.read_late.insert((dir, endpoint.to_owned()));
                }
                self.after(dir)
            }
            Stage::Waiting(generation) => {
                let what = (endpoint.to_owned(), generation);
                if self.sent.contains(&what) {
                    let at = self
                        .generations
                        .partition_point(|other| *other <= generation);
                    let dir = self
                        .dirs
                        .partition_point(|dir| dir.generation <= generation);
                    return self.stage_of(at, dir);
                }
                if !self.reported.contains(&what) {
                    // Do not wait for room in the channel: the control loop may be waiting for this
                    // shard.
                    let message = FromShard::OldLogsSent {
                        endpoint: endpoint.to_owned(),
                        generation,
                    };
                    if self.reports.try_send((self.shard, message)).is_ok() {
                        self.reported.insert(what);
                    }
                }
                stage
            }
        }
    }

    /// Finds a directory that was skipped as unreadable, but is readable now and has unsent records
    /// for the endpoint.
    fn late(&self, endpoint: &str) -> Option<usize> {
        let is_late = |(index, dir): &(usize, &Dir)| {
            let cursor = dir.log.as_ref().filter(|_| dir.is_skipped);
            let cursor = cursor.and_then(|log| Some((log.cursors().get(endpoint)?, log.end())));
            cursor.is_some_and(|(cursor, end)| cursor.low_water < end)
                && !self.read_late.contains(&(*index, endpoint.to_owned()))
        };
        let late = self.dirs.iter().enumerate().find(is_late)?;
        Some(late.0)
    }

    fn after(&self, dir: usize) -> Stage {
        let generation = self.dirs[dir].generation;
        match self.dirs.get(dir + 1) {
            Some(next) if next.generation == generation => Stage::Opening(dir + 1),
            _ => Stage::Waiting(generation),
        }
    }

    /// What an endpoint does first for the generation of old logs with index `at`: open a
    /// directory, wait for the other shards, or read the live log if no generation is left. `dir`
    /// is this shard's first directory of that generation or a later one.
    fn stage_of(&self, at: usize, dir: usize) -> Stage {
        match (self.generations.get(at), self.dirs.get(dir)) {
            (None, _) => Stage::Live,
            (Some(generation), Some(next)) if next.generation == *generation => Stage::Opening(dir),
            (Some(generation), _) => Stage::Waiting(*generation),
        }
    }

    /// Whether a directory is fully sent and deleted.
    pub(super) fn is_deleted(&self, dir: usize) -> bool {
        self.dirs[dir].is_done
    }

    /// An endpoint's backlog in all of this shard's old directories.
    pub(super) fn left(&self, endpoint: &str) -> Left {
        let dirs = self.dirs.iter().map(|dir| dir.left(endpoint));
        dirs.fold(Left::default(), Left::and)
    }

    pub(super) fn path(&self, dir: usize) -> &Path {
        &self.dirs[dir].path
    }

    /// A directory's segments, or `None` while it is not open.
    pub(super) fn segments(&self, dir: usize) -> Option<&Segments> {
        self.dirs[dir].log.as_ref().map(Backlog::segments)
    }

    /// For an open directory, the position before which an endpoint has acknowledged everything,
    /// and the highest position sent to it.
    pub(super) fn cursor(&self, dir: usize, endpoint: &str) -> Option<(Position, Position)> {
        let log = self.dirs[dir].log.as_ref()?;
        let cursor = log.cursors().get(endpoint)?;
        Some((cursor.low_water, cursor.highest_sent))
    }

    /// Returns two things that a directory stores for an endpoint: its previous identities, and the
    /// position before which it gets all records, even those logged for other endpoints (`start_at:
    /// oldest`).
    pub(super) fn marks(&self, dir: usize, endpoint: &str) -> (Vec<Box<str>>, Option<Position>) {
        self.dirs[dir]
            .marks
            .get(endpoint)
            .cloned()
            .unwrap_or_default()
    }

    /// Marks a partly unreadable segment, so that it is moved to the quarantine directory once its
    /// readable records are sent.
    pub(super) fn set_aside(&mut self, dir: usize, segment: u64) {
        if let Some(log) = &mut self.dirs[dir].log {
            log.set_aside(segment);
        }
    }

    /// Advances an endpoint's cursor in a directory.
    pub(super) fn advance(&mut self, dir: usize, endpoint: &str, marks: (Position, Position)) {
        if let Some(log) = &mut self.dirs[dir].log {
            log.cursors_mut().advance(endpoint, marks.0, marks.1);
        }
    }

    /// The parts of an endpoint's cursor in an open directory.
    pub(super) fn parts(&self, dir: usize, endpoint: &str) -> Vec<Part> {
        let log = self.dirs[dir].log.as_ref();
        log.map_or_else(Vec::new, |log| log.cursors().parts(endpoint))
    }

    pub(super) fn set_parts(&mut self, dir: usize, endpoint: &str, parts: &[Part]) {
        if let Some(log) = &mut self.dirs[dir].log {
            log.cursors_mut().set_parts(endpoint, parts);
        }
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
                warn!(%error, "cannot clean up the log of a previous shard count; retrying");
                dir.retry_at_ms = now_ms + RETRY_MS;
            }
            (Some(error), None) => dir.failed(&error, now_ms),
            (None, log) => {
                dir.failing_since_ms = None;
                let unreadable = log.as_ref().map_or(&[][..], Backlog::unreadable);
                dir.report_skipped(unreadable);
            }
        }
        if maintained.is_done {
            let as_far = match maintained.log.as_ref().is_some_and(Backlog::lacks_segments) {
                true => ", except for its unreadable segments",
                false => "",
            };
            info!(
                dir = %dir.path.display(),
                "finished sending a log of a previous shard count{as_far}"
            );
        }
        dir.is_done = maintained.is_done;
        dir.log = maintained.log.take().filter(|_| !maintained.is_done);
        if let Some(log) = &mut dir.log {
            dir.marks = configure(log, &self.endpoints, now.unix_ms);
        }
        self.last.append(&mut maintained.last);
    }

    /// Saves the cursors of all open directories at shutdown. Blocks on the disk.
    pub(crate) fn finish(&mut self, unix_ms: i64) {
        for dir in &mut self.dirs {
            if let Some(log) = dir.log.take()
                && let Some(error) =
                    maintenance::maintain(log, &*self.storage, unix_ms, None, None).error
            {
                warn!(%error, "cannot save the cursors of the log of a previous shard count");
            }
        }
    }

    /// The next job that is due: to open a directory, or to save its cursors and delete segments.
    /// The `live` log shares one size limit with the old logs.
    pub(super) fn take_job(&mut self, live: &ShardLog, now: Now) -> Option<Job> {
        self.report_last();
        let is_due = |dir: &Dir| !dir.is_done && now.monotonic_ms >= dir.retry_at_ms;
        let index = self.dirs.iter().position(is_due)?;
        let dir = &mut self.dirs[index];
        let live_bytes = live.segments().bytes() * self.shard_count as u64;
        let is_newest = self.generations.last() == Some(&dir.generation);
        let work = match dir.take_log() {
            Some(backlog) => Work::Maintain {
                backlog: Box::new(backlog),
                bytes_max: Some(self.caps.bytes_max)
                    .filter(|max| *max > 0)
                    .map(|max| max.saturating_sub(live_bytes) / self.dirs_count as u64),
                oldest_ms: i64::try_from(self.caps.age_ms_max)
                    .ok()
                    .filter(|age| *age > 0)
                    .map(|age| now.unix_ms.saturating_sub(age)),
            },
            None => Work::Open {
                path: dir.path.clone(),
                last_ms: is_newest.then_some(now.unix_ms - RESTORE_AGE_MS_MAX),
                without_unreadable: dir.is_wait_over(now.monotonic_ms),
            },
        };
        dir.retry_at_ms = u64::MAX;
        self.working += 1;
        Some(Job {
            dir: index,
            storage: self.storage.clone(),
            unix_ms: now.unix_ms,
            work,
        })
    }
}

/// Configures the endpoints' cursors in `log`. Returns each endpoint's previous identities, and the
/// position before which it gets all records (`start_at: oldest`).
fn configure(log: &mut Backlog, endpoints: &[Identities], unix_ms: i64) -> HashMap<String, Marks> {
    // Until the endpoints are known, nothing may be deleted.
    if !endpoints.is_empty() {
        let begin = log.begin();
        continue_cursors(endpoints, log.cursors_mut());
        let configured = endpoints.iter().map(|endpoint| endpoint.identity.as_str());
        log.cursors_mut().configure(configured, begin, unix_ms);
    }
    let is_free = |former: &str| !endpoints.iter().any(|one| one.identity == former);
    let marks = |endpoint: &Identities| {
        let identity = &endpoint.identity;
        let mut former = log.cursors().inheritance(identity);
        former.retain(|former| is_free(former));
        let marks = (former, log.cursors().backfill_until(identity));
        (identity.clone(), marks)
    };
    endpoints.iter().map(marks).collect()
}
