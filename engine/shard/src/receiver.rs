//! Runs the thread that decodes pushes, and waits until the shards have written their parts.

use crate::clock;
use crate::inbox::{Mailbox, Message, PushReply};
use crate::memory::budget::Budget;
use crate::memory::heap;
use ringscrape_push::{Counts, Destination, Push, Refusal, Relay};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc::WeakSender;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// How many pushes are worked on at once. They take at most as many places of a shard's mailbox.
const TURNS: usize = 64;
const SWEEP_MS: u64 = 5_000;
/// Pushes are refused above this share of the memory limit, which is before any scrape is.
const MEMORY_PERCENT: u64 = 75;
/// A push that needs more than this part of the limit, and more than is free, is too large.
const REQUEST_ONE_IN: u64 = 4;
/// The cache of series takes at most this part of the limit.
const CACHE_ONE_IN: u64 = 6;
/// Pushes leave this part of the disk to scrapes, up to `DISK_RESERVE_BYTES_MAX`.
const DISK_RESERVE_ONE_IN: u64 = 10;
const DISK_RESERVE_BYTES_MAX: u64 = 1 << 30;
/// How often the free space is read.
const DISK_MS: u64 = 100;

/// The way to the thread, which ends when this is dropped.
#[derive(Debug)]
pub struct PushReceiver {
    jobs: mpsc::Sender<Job>,
    turns: Arc<Semaphore>,
    state: Arc<Mutex<State>>,
}

/// The figures of the thread.
#[derive(Debug, Clone, Copy, Default)]
#[allow(missing_docs)]
pub struct PushCache {
    pub series: usize,
    pub bytes: usize,
    pub exemplars_dropped: u64,
}

#[derive(Debug, Default)]
struct State {
    /// `None` while the process starts or stops.
    shards: Option<Arc<(Destination, Vec<WeakSender<Message>>)>>,
    cache: PushCache,
}

/// A request's counts, and the answer of each shard that has a part.
type Passed = (Counts, Vec<oneshot::Receiver<Result<(), Refusal>>>);

#[derive(Debug)]
struct Job {
    push: Push,
    turn: OwnedSemaphorePermit,
    reply: oneshot::Sender<Result<Passed, Refusal>>,
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl PushReceiver {
    /// Starts the thread, which refuses all pushes until `open` is called.
    ///
    /// # Errors
    /// The operating system provides no thread.
    pub fn start(storage_path: &Path, budget: Arc<Budget>) -> std::io::Result<Self> {
        let (jobs, queued) = mpsc::channel();
        let state = Arc::<Mutex<State>>::default();
        let worker = Worker {
            relay: Relay::default(),
            state: state.clone(),
            budget,
            storage_path: storage_path.to_owned(),
            disk: (false, 0),
            was_short: false,
        };
        std::thread::Builder::new()
            .name("push".into())
            .spawn(move || worker.run(&queued))?;
        let turns = Arc::new(Semaphore::new(TURNS));
        Ok(Self { jobs, turns, state })
    }

    /// Sends the next pushes to these shards, which must have been given the `endpoints`.
    pub fn open(&self, endpoints: &[Arc<ringscrape_config::Endpoint>], shards: &[Mailbox]) {
        let destination = Destination::new(endpoints, shards.len());
        let shards = shards.iter().map(Mailbox::downgrade).collect();
        lock(&self.state).shards = Some(Arc::new((destination, shards)));
    }

    /// Refuses the next pushes.
    pub fn close(&self) {
        lock(&self.state).shards = None;
    }

    /// The figures as of the last push or sweep.
    pub fn cache(&self) -> PushCache {
        lock(&self.state).cache
    }

    /// Returns once all valid samples of a push are in the files of the log.
    ///
    /// # Errors
    /// Some of them may not be.
    pub async fn write(&self, push: Push) -> Result<Counts, Refusal> {
        let turn = self.turns.clone().acquire_owned().await;
        let (turn, (reply, replied)) = (turn.or(Err(Refusal::NotReady))?, oneshot::channel());
        self.jobs
            .send(Job { push, turn, reply })
            .or(Err(Refusal::NotReady))?;
        let (counts, parts) = replied.await.or(Err(Refusal::NotReady))??;
        for written in parts {
            written.await.or(Err(Refusal::NotReady))??;
        }
        Ok(counts)
    }
}

struct Worker {
    relay: Relay,
    state: Arc<Mutex<State>>,
    budget: Arc<Budget>,
    storage_path: PathBuf,
    /// Whether the disk is nearly full, and when to look again.
    disk: (bool, u64),
    /// Whether memory has been short since the last sweep.
    was_short: bool,
}

impl Worker {
    fn run(mut self, jobs: &mpsc::Receiver<Job>) {
        let mut sweep_ms = 0;
        loop {
            match jobs.recv_timeout(Duration::from_millis(SWEEP_MS)) {
                // A sender that has given up may have gone on to newer samples.
                Ok(job) if !job.reply.is_closed() => {
                    drop(job.reply.send(self.pass(&job.push, job.turn)))
                }
                Ok(_) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            self.relay
                .shrink_to((self.budget.limit().bytes / CACHE_ONE_IN) as usize);
            if clock::monotonic_ms() >= sweep_ms {
                self.relay.sweep(clock::now_ms());
                if std::mem::take(&mut self.was_short) {
                    self.relay.shrink_to(self.relay.bytes() / 2);
                    heap::trim();
                }
                sweep_ms = clock::monotonic_ms() + SWEEP_MS;
            }
            lock(&self.state).cache = PushCache {
                series: self.relay.series(),
                bytes: self.relay.bytes(),
                exemplars_dropped: self.relay.exemplars_dropped(),
            };
        }
    }

    fn pass(&mut self, push: &Push, turn: OwnedSemaphorePermit) -> Result<Passed, Refusal> {
        let shards = lock(&self.state).shards.clone().ok_or(Refusal::NotReady)?;
        let ((destination, mailboxes), now_ms) = (&*shards, clock::now_ms());
        if self.is_disk_short() {
            return Err(Refusal::Disk);
        }
        let used = self.budget.resident_bytes() + self.budget.claimed_bytes();
        let room = (self.budget.limit().bytes / 100 * MEMORY_PERCENT).saturating_sub(used);
        self.relay.set_destination(destination, now_ms);
        let taken = match self.relay.take(push, room as usize, now_ms) {
            Err(Refusal::Memory) if room >= self.budget.limit().bytes / REQUEST_ONE_IN => {
                Err(Refusal::TooLarge("fits into a quarter of the memory limit"))
            }
            taken => taken,
        };
        let taken = taken.inspect_err(|refusal| self.was_short |= *refusal == Refusal::Memory)?;
        let (turn, mut answers) = (Arc::new(turn), Vec::new());
        for (shard, part) in taken.parts {
            let (reply, answer) = PushReply::new(turn.clone());
            let mailbox = mailboxes[shard].upgrade().ok_or(Refusal::NotReady)?;
            (mailbox.blocking_send(Message::Push(part.into(), reply)))
                .or(Err(Refusal::NotReady))?;
            answers.push(answer);
        }
        Ok((taken.counts, answers))
    }

    fn is_disk_short(&mut self) -> bool {
        if clock::monotonic_ms() >= self.disk.1 {
            // If the folder is gone, the shards notice that.
            let is_short = nix::sys::statvfs::statvfs(&self.storage_path).is_ok_and(|disk| {
                let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
                let reserve = bytes(disk.blocks()) / DISK_RESERVE_ONE_IN;
                bytes(disk.blocks_available()) < reserve.min(DISK_RESERVE_BYTES_MAX)
            });
            self.disk = (is_short, clock::monotonic_ms() + DISK_MS);
        }
        self.disk.0
    }
}
