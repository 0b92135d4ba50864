//! Appends pushed records to a shard's WAL, and reports when they have been written to disk.
//!
//! A sender repeats a request if the response was lost, or if another shard refused its part. The
//! records of such a request are not appended twice, because a receiver may refuse the copies as
//! out of order.

use crate::{Backlogs, Refusal};
use ahash::AHashMap;
use ringscrape_wal::definition::{Id, Target};
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::{Position, Scrape};
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

/// About this many samples are appended in one call, before the shard attends to its scrapes again.
const SAMPLES_PER_TURN: usize = 4_096;
/// This many bytes of labels or histograms are as much work to append as one sample.
const BYTES_PER_WORK_UNIT: usize = 256;
/// The fixed work of appending a record, in samples.
const WORK_PER_RECORD: usize = 32;
/// The shortest time between two segment closings that refused pushes trigger.
const SEGMENT_CLOSE_INTERVAL_MS: u64 = 60_000;
/// For detecting repeats, a request is remembered for at least this long, unless
/// `DEDUP_REQUESTS_MAX` later requests arrive first.
const DEDUP_WINDOW_MS: u64 = 150_000;
const DEDUP_REQUESTS_MAX: usize = 28_000;

/// The records of one request that belong to one shard.
#[derive(Debug, Default)]
pub struct Part {
    /// The hash of the request.
    pub(crate) request_hash: u128,
    pub(crate) records: Vec<Arc<Scrape>>,
    /// The number of records with samples, which come first. The rest hold metadata, and are
    /// appended again even for a repeated request.
    pub(crate) sample_record_count: usize,
}

/// Appends one shard's pushes to its WAL. `T` is the handle through which a push gets its response.
#[derive(Debug)]
pub struct Appender<T> {
    awaits_sync: bool,
    is_stopped: bool,
    queued: VecDeque<(Part, T)>,
    /// The appended pushes that await their write, each with the position that the WAL's file must
    /// reach.
    awaiting_write: VecDeque<(Position, T)>,
    /// The WAL's count of write failures, as last seen.
    write_failures: u64,
    /// The WAL's count of those failures that may have lost records, as last seen.
    lossy_failures: u64,
    /// How many records of each recent request have been appended, by request hash. There are two
    /// generations, the newer one first.
    appended_counts: [AHashMap<u128, usize>; 2],
    /// When the generations of `appended_counts` were last rotated.
    rotated_ms: i64,
    /// When a refused push last caused the open segment to be closed.
    segment_closed_ms: i64,
    /// The push targets for which the WAL keeps state.
    targets: AHashMap<Id, Weak<Target>>,
    /// The length of `targets` after the last sweep.
    targets_after_sweep: usize,
}

impl<T> Appender<T> {
    /// Creates an appender. If `awaits_sync` is set, a push is acknowledged only once it would
    /// survive a power cut.
    pub fn new(awaits_sync: bool) -> Self {
        Self {
            awaits_sync,
            is_stopped: false,
            queued: VecDeque::new(),
            awaiting_write: VecDeque::new(),
            write_failures: 0,
            lossy_failures: 0,
            appended_counts: Default::default(),
            rotated_ms: 0,
            segment_closed_ms: 0,
            targets: AHashMap::new(),
            targets_after_sweep: 0,
        }
    }

    /// Queues a part for `advance`.
    pub fn add(&mut self, part: Part, reply: T) {
        self.queued.push_back((part, reply));
    }

    /// Makes `advance` refuse every push that has not been appended yet.
    pub fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Whether `advance` has more to do.
    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Whether a sender waits for the WAL's next write.
    pub fn is_waiting(&self) -> bool {
        !self.awaiting_write.is_empty()
    }

    /// Whether samples were pushed lately.
    pub fn is_in_use(&self) -> bool {
        !self.targets.is_empty()
    }

    /// Appends queued records, up to the work limit of one turn. Calls `response` for the pushes
    /// that are refused or already written.
    pub fn advance(
        &mut self,
        wal: &mut ShardLog,
        backlogs: &Backlogs<'_>,
        now_ms: i64,
        mut response: impl FnMut(T, Result<(), Refusal>),
    ) {
        let mut work = 0;
        while work < SAMPLES_PER_TURN
            && let Some((part, reply)) = self.queued.pop_front()
        {
            self.respond_to_written(wal, &mut response);
            let mut done = self.already_appended(part.request_hash, now_ms);
            let admitted = self.admit(wal, &part.records[0], backlogs, now_ms);
            let may_go_on = |done, work| {
                admitted.is_ok() && (work < SAMPLES_PER_TURN || done >= part.sample_record_count)
            };
            while let Some(record) = part.records.get(done).filter(|_| may_go_on(done, work)) {
                let target = &record.target;
                self.targets
                    .entry(target.id)
                    .or_insert_with(|| Arc::downgrade(target));
                wal.append(record.clone(), now_ms);
                done += 1;
                work += work_for(record);
            }
            if done > 0 {
                self.appended_counts[0]
                    .insert(part.request_hash, done.min(part.sample_record_count));
            }
            match admitted {
                Ok(()) if done < part.records.len() => self.queued.push_front((part, reply)),
                Ok(()) => self.awaiting_write.push_back((wal.queued_end(), reply)),
                Err(refusal) => response(reply, Err(refusal)),
            }
        }
        if self.targets.len() > self.targets_after_sweep + self.targets_after_sweep / 4 {
            self.sweep(wal);
        }
    }

    /// Responds to the pushes whose write has completed or failed.
    pub fn respond_to_written(
        &mut self,
        wal: &ShardLog,
        mut response: impl FnMut(T, Result<(), Refusal>),
    ) {
        let stats = wal.stats();
        let losses = stats.failures_sync + stats.samples_dropped_not_durable;
        if std::mem::replace(&mut self.lossy_failures, losses) != losses {
            self.appended_counts = Default::default();
        }
        // After a failure, the file's end position does not prove that the records before it were
        // written.
        let faults = losses
            + stats.failures_no_space
            + stats.failures_io
            + stats.failures_slow
            + stats.records_not_durable;
        if std::mem::replace(&mut self.write_failures, faults) != faults || wal.suspended() {
            self.awaiting_write
                .drain(..)
                .for_each(|(_, reply)| response(reply, Err(Refusal::Disk)));
        }
        let end = if self.awaits_sync {
            wal.synced_end()
        } else {
            wal.written_end()
        };
        while let Some((_, reply)) = self
            .awaiting_write
            .pop_front_if(|(position, _)| *position <= end)
        {
            response(reply, Ok(()));
        }
    }

    /// Frees what the WAL keeps for sources that no longer push.
    pub fn sweep(&mut self, wal: &mut ShardLog) {
        for (id, _) in self
            .targets
            .extract_if(|_, target| target.strong_count() == 0)
        {
            wal.forget_target(id);
        }
        self.targets_after_sweep = self.targets.len();
    }

    /// How many records of a request have been appended before.
    fn already_appended(&mut self, id: u128, now_ms: i64) -> usize {
        let periods = now_ms.abs_diff(self.rotated_ms) / DEDUP_WINDOW_MS;
        let [newer, older] = &mut self.appended_counts;
        if periods > 2 {
            (*newer, *older) = Default::default();
        }
        let done = newer.get(&id).or(older.get(&id)).copied();
        if periods > 0 || newer.len() >= DEDUP_REQUESTS_MAX {
            *older = std::mem::take(newer);
            self.rotated_ms = now_ms;
        }
        done.unwrap_or(0)
    }

    fn admit(
        &mut self,
        wal: &mut ShardLog,
        record: &Scrape,
        backlogs: &Backlogs<'_>,
        now_ms: i64,
    ) -> Result<(), Refusal> {
        if self.is_stopped || !wal.adopted() {
            return Err(Refusal::NotReady);
        } else if wal.suspended() || wal.is_stalled() {
            return Err(Refusal::Disk);
        }
        let refusal = backlogs.refusal(wal, record, now_ms);
        if refusal.is_some() && now_ms.abs_diff(self.segment_closed_ms) >= SEGMENT_CLOSE_INTERVAL_MS
        {
            // Only closed segments are deleted. So close the open one, most of which may have been
            // sent already.
            wal.close();
            self.segment_closed_ms = now_ms;
        }
        refusal.map_or(Ok(()), Err)
    }
}

/// Estimates the work of appending a record, in samples. Only the first block is checked for
/// unusually long labels.
fn work_for(record: &Scrape) -> usize {
    let histograms = record.sides.iter().flat_map(|sides| &sides.histograms);
    let labels = record.layout.runs[0].block.labels.memory_bytes();
    let bytes = histograms.fold(labels, |sum, bytes| sum + bytes.bytes.len());
    WORK_PER_RECORD + record.values.len() + bytes / BYTES_PER_WORK_UNIT
}
