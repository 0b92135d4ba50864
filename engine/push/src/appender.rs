//! Appends pushed records to a shard's log, and tells when they are in its file.
//!
//! A sender repeats a request whose answer was lost, or which another shard has refused. Its
//! records are not appended twice, because a receiver may refuse the copies as out of order.

use crate::{Backlogs, Refusal};
use ahash::AHashMap;
use ringscrape_wal::definition::{Id, Target};
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::{Position, Scrape};
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

/// About this many samples are appended between two looks at the shard's scrapes.
const TURN_SAMPLES: usize = 4_096;
/// The work for a record in samples, and the bytes of labels that are as much work as one.
const SAMPLE_BYTES: usize = 256;
const RECORD_SAMPLES: usize = 32;
/// The pause between two segments that are closed because a push is refused.
const CLOSE_MS: u64 = 60_000;
/// A request is remembered for at least this long, or for this many later ones.
const REMEMBERED_MS: u64 = 150_000;
const REMEMBERED_MAX: usize = 28_000;

/// What one shard gets of a request.
#[derive(Debug, Default)]
pub struct Part {
    /// The hash of the request.
    pub(crate) id: u128,
    pub(crate) records: Vec<Arc<Scrape>>,
    /// How many of them have samples. The others have metadata, which is repeated on purpose.
    pub(crate) with_samples: usize,
}

/// One shard's pushes. `T` is the way to answer one.
#[derive(Debug)]
pub struct Appender<T> {
    awaits_sync: bool,
    is_stopped: bool,
    queued: VecDeque<(Part, T)>,
    /// Each with the position that the file must reach.
    waiting: VecDeque<(Position, T)>,
    /// The log's counts of failed writes, and of those that may have cost records.
    faults: u64,
    losses: u64,
    /// For the newer and the older requests, how many records have been appended.
    appended: [AHashMap<u128, usize>; 2],
    turned_ms: i64,
    /// When a refusal has last closed a segment.
    closed_ms: i64,
    /// The targets for which the log keeps state, and their number after the last sweep.
    targets: AHashMap<Id, Weak<Target>>,
    targets_swept: usize,
}

impl<T> Appender<T> {
    /// If it `awaits_sync`, a push is acknowledged only once it would survive a power cut.
    pub fn new(awaits_sync: bool) -> Self {
        Self {
            awaits_sync,
            is_stopped: false,
            queued: VecDeque::new(),
            waiting: VecDeque::new(),
            faults: 0,
            losses: 0,
            appended: Default::default(),
            turned_ms: 0,
            closed_ms: 0,
            targets: AHashMap::new(),
            targets_swept: 0,
        }
    }

    /// Queues a part for `advance`.
    pub fn add(&mut self, part: Part, reply: T) {
        self.queued.push_back((part, reply));
    }

    /// Refuses all that is not appended yet.
    pub fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Whether `advance` has more to do.
    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Whether a sender waits for the log's next write.
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether samples were pushed lately.
    pub fn is_in_use(&self) -> bool {
        !self.targets.is_empty()
    }

    /// Appends some records.
    pub fn advance(
        &mut self,
        log: &mut ShardLog,
        backlogs: &Backlogs<'_>,
        now_ms: i64,
        mut answer: impl FnMut(T, Result<(), Refusal>),
    ) {
        let mut work = 0;
        while work < TURN_SAMPLES
            && let Some((part, reply)) = self.queued.pop_front()
        {
            self.settle(log, &mut answer);
            let mut done = self.recall(part.id, now_ms);
            let admitted = self.admit(log, &part.records[0], backlogs, now_ms);
            let may_go_on =
                |done, work| admitted.is_ok() && (work < TURN_SAMPLES || done >= part.with_samples);
            while let Some(record) = part.records.get(done).filter(|_| may_go_on(done, work)) {
                let target = &record.target;
                self.targets
                    .entry(target.id)
                    .or_insert_with(|| Arc::downgrade(target));
                log.append(record.clone(), now_ms);
                (done, work) = (done + 1, work + work_for(record));
            }
            if done > 0 {
                self.appended[0].insert(part.id, done.min(part.with_samples));
            }
            match admitted {
                Ok(()) if done < part.records.len() => self.queued.push_front((part, reply)),
                Ok(()) => self.waiting.push_back((log.queued_end(), reply)),
                Err(refusal) => answer(reply, Err(refusal)),
            }
        }
        if self.targets.len() > self.targets_swept + self.targets_swept / 4 {
            self.sweep(log);
        }
    }

    /// Answers the pushes whose write has ended.
    pub fn settle(&mut self, log: &ShardLog, mut answer: impl FnMut(T, Result<(), Refusal>)) {
        let stats = log.stats();
        let losses = stats.failures_sync + stats.samples_dropped_not_durable;
        if std::mem::replace(&mut self.losses, losses) != losses {
            self.appended = Default::default();
        }
        // After a failure, the end of the file says nothing about the records before it.
        let faults = losses
            + stats.failures_no_space
            + stats.failures_io
            + stats.failures_slow
            + stats.records_not_durable;
        if std::mem::replace(&mut self.faults, faults) != faults || log.suspended() {
            (self.waiting.drain(..)).for_each(|(_, reply)| answer(reply, Err(Refusal::Disk)));
        }
        let end = if self.awaits_sync {
            log.synced_end()
        } else {
            log.written_end()
        };
        while let Some((_, reply)) = self.waiting.pop_front_if(|(own, _)| *own <= end) {
            answer(reply, Ok(()));
        }
    }

    /// Frees what the log keeps for sources that no longer push.
    pub fn sweep(&mut self, log: &mut ShardLog) {
        for (id, _) in self
            .targets
            .extract_if(|_, target| target.strong_count() == 0)
        {
            log.forget_target(id);
        }
        self.targets_swept = self.targets.len();
    }

    /// How many records of a request have been appended before.
    fn recall(&mut self, id: u128, now_ms: i64) -> usize {
        let periods = now_ms.abs_diff(self.turned_ms) / REMEMBERED_MS;
        let [newer, older] = &mut self.appended;
        if periods > 2 {
            (*newer, *older) = Default::default();
        }
        let done = newer.get(&id).or(older.get(&id)).copied();
        if periods > 0 || newer.len() >= REMEMBERED_MAX {
            (*older, self.turned_ms) = (std::mem::take(newer), now_ms);
        }
        done.unwrap_or(0)
    }

    fn admit(
        &mut self,
        log: &mut ShardLog,
        record: &Scrape,
        backlogs: &Backlogs<'_>,
        now_ms: i64,
    ) -> Result<(), Refusal> {
        if self.is_stopped || !log.adopted() {
            return Err(Refusal::NotReady);
        } else if log.suspended() || log.is_stalled() {
            return Err(Refusal::Disk);
        }
        let refusal = backlogs.refusal(log, record, now_ms);
        if refusal.is_some() && now_ms.abs_diff(self.closed_ms) >= CLOSE_MS {
            // Most of the open segment may be sent already, but only a closed one is deleted.
            log.close();
            self.closed_ms = now_ms;
        }
        refusal.map_or(Ok(()), Err)
    }
}

/// The first block tells whether labels are unusually long.
fn work_for(record: &Scrape) -> usize {
    let histograms = record.sides.iter().flat_map(|sides| &sides.histograms);
    let labels = record.layout.runs[0].block.labels.memory_bytes();
    let bytes = histograms.fold(labels, |sum, one| sum + one.bytes.len());
    RECORD_SAMPLES + record.values.len() + bytes / SAMPLE_BYTES
}
