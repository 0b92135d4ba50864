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

/// How many pushes are processed at once. They take up at most that many messages in a shard's
/// mailbox.
const CONCURRENT_PUSHES_MAX: usize = 64;
const SWEEP_MS: u64 = 5_000;
/// Pushes are refused above this share of the memory limit, which is lower than the share at which
/// scrapes fail.
const MEMORY_PERCENT: u64 = 75;
/// A push that does not fit although `1 / REQUEST_DIVISOR` of the memory limit is free is refused
/// as too large.
const REQUEST_DIVISOR: u64 = 4;
/// The cache of series takes at most `1 / CACHE_DIVISOR` of the memory limit.
const CACHE_DIVISOR: u64 = 6;
/// Pushes leave `1 / DISK_RESERVE_DIVISOR` of the disk to scrapes, up to `DISK_RESERVE_BYTES_MAX`.
const DISK_RESERVE_DIVISOR: u64 = 10;
const DISK_RESERVE_BYTES_MAX: u64 = 1 << 30;
/// How often the free disk space is read.
const DISK_CHECK_INTERVAL_MS: u64 = 100;

/// A handle to the thread that decodes pushes. The thread ends when this is dropped.
#[derive(Debug)]
pub struct PushReceiver {
    jobs: mpsc::Sender<PushJob>,
    permits: Arc<Semaphore>,
    state: Arc<Mutex<State>>,
}

/// The stats of the thread that decodes pushes, and of its cache of series.
#[derive(Debug, Clone, Copy, Default)]
#[allow(missing_docs)]
pub struct PushStats {
    pub series: usize,
    pub bytes: usize,
    pub exemplars_dropped: u64,
}

#[derive(Debug, Default)]
struct State {
    /// `None` while the process starts or stops.
    shards: Option<Arc<(Destination, Vec<WeakSender<Message>>)>>,
    cache: PushStats,
}

/// A push's counts, and the pending response of each shard that got a part of it.
type Dispatched = (Counts, Vec<oneshot::Receiver<Result<(), Refusal>>>);

#[derive(Debug)]
struct PushJob {
    push: Push,
    permit: OwnedSemaphorePermit,
    reply: oneshot::Sender<Result<Dispatched, Refusal>>,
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
            disk_check: (false, 0),
            was_short_of_memory: false,
        };
        std::thread::Builder::new()
            .name("push".into())
            .spawn(move || worker.run(&queued))?;
        let turns = Arc::new(Semaphore::new(CONCURRENT_PUSHES_MAX));
        Ok(Self {
            jobs,
            permits: turns,
            state,
        })
    }

    /// Sends the next pushes to these shards, which must have been given the `endpoints`.
    pub fn open(&self, endpoints: &[Arc<ringscrape_config::EndpointConfig>], shards: &[Mailbox]) {
        let destination = Destination::new(endpoints, shards.len());
        let shards = shards.iter().map(Mailbox::downgrade).collect();
        lock(&self.state).shards = Some(Arc::new((destination, shards)));
    }

    /// Refuses the next pushes.
    pub fn close(&self) {
        lock(&self.state).shards = None;
    }

    /// The cache's stats as of the last push or sweep.
    pub fn cache(&self) -> PushStats {
        lock(&self.state).cache
    }

    /// Returns once all valid samples of a push are in the files of the WAL.
    ///
    /// # Errors
    /// The push was refused, and some of its samples may not have been written.
    pub async fn write(&self, push: Push) -> Result<Counts, Refusal> {
        let permit = self.permits.clone().acquire_owned().await;
        let permit = permit.or(Err(Refusal::NotReady))?;
        let (reply, replied) = oneshot::channel();
        self.jobs
            .send(PushJob {
                push,
                permit,
                reply,
            })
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
    disk_check: (bool, u64),
    /// Whether memory has been short since the last sweep.
    was_short_of_memory: bool,
}

impl Worker {
    fn run(mut self, jobs: &mpsc::Receiver<PushJob>) {
        let mut sweep_ms = 0;
        loop {
            match jobs.recv_timeout(Duration::from_millis(SWEEP_MS)) {
                // Skip a push whose sender has given up, because that sender may have gone on to
                // newer samples.
                Ok(job) if !job.reply.is_closed() => {
                    drop(job.reply.send(self.dispatch(&job.push, job.permit)))
                }
                Ok(_) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            self.relay
                .shrink_to((self.budget.limit().bytes / CACHE_DIVISOR) as usize);
            if clock::monotonic_ms() >= sweep_ms {
                self.relay.sweep(clock::now_ms());
                if std::mem::take(&mut self.was_short_of_memory) {
                    self.relay.shrink_to(self.relay.bytes() / 2);
                    heap::trim();
                }
                sweep_ms = clock::monotonic_ms() + SWEEP_MS;
            }
            lock(&self.state).cache = PushStats {
                series: self.relay.series(),
                bytes: self.relay.bytes(),
                exemplars_dropped: self.relay.exemplars_dropped(),
            };
        }
    }

    fn dispatch(
        &mut self,
        push: &Push,
        permit: OwnedSemaphorePermit,
    ) -> Result<Dispatched, Refusal> {
        let shards = lock(&self.state).shards.clone().ok_or(Refusal::NotReady)?;
        let (destination, mailboxes) = &*shards;
        let now_ms = clock::now_ms();
        if self.is_disk_short() {
            return Err(Refusal::Disk);
        }
        let used = self.budget.resident_bytes() + self.budget.claimed_bytes();
        let capacity = (self.budget.limit().bytes / 100 * MEMORY_PERCENT).saturating_sub(used);
        self.relay.set_destination(destination, now_ms);
        let taken = match self.relay.decode_push(push, capacity as usize, now_ms) {
            Err(Refusal::Memory) if capacity >= self.budget.limit().bytes / REQUEST_DIVISOR => {
                Err(Refusal::TooLarge("fits into a quarter of the memory limit"))
            }
            taken => taken,
        };
        let taken =
            taken.inspect_err(|refusal| self.was_short_of_memory |= *refusal == Refusal::Memory)?;
        let permit = Arc::new(permit);
        let mut responses = Vec::new();
        for (shard, part) in taken.parts {
            let (reply, response) = PushReply::new(permit.clone());
            let mailbox = mailboxes[shard].upgrade().ok_or(Refusal::NotReady)?;
            mailbox
                .blocking_send(Message::Push(part.into(), reply))
                .or(Err(Refusal::NotReady))?;
            responses.push(response);
        }
        Ok((taken.counts, responses))
    }

    fn is_disk_short(&mut self) -> bool {
        if clock::monotonic_ms() >= self.disk_check.1 {
            // If the folder is gone, the shards notice that.
            let is_short = nix::sys::statvfs::statvfs(&self.storage_path).is_ok_and(|disk| {
                let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
                let reserve = bytes(disk.blocks()) / DISK_RESERVE_DIVISOR;
                bytes(disk.blocks_available()) < reserve.min(DISK_RESERVE_BYTES_MAX)
            });
            self.disk_check = (is_short, clock::monotonic_ms() + DISK_CHECK_INTERVAL_MS);
        }
        self.disk_check.0
    }
}
