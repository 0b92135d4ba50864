//! Starts the thread of a shard, and gives the mailbox that leads to it.

use super::Shard;
use crate::executor::{self, Io, Thread};
use crate::former::FormerLog;
use crate::log::SyncPolicy;
use crate::mailbox::{FromShard, MAILBOX_MESSAGES_MAX, ShardIndex, ToShard};
use futures_util::FutureExt;
use futures_util::task::AtomicWaker;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;
use tokio::sync::mpsc;

/// How often a shard's executor is woken from outside. One that the system does not run for some
/// milliseconds between setting its timer and running a task takes itself for idle and sleeps in
/// its rings, with tasks that are ready (glommio 0.9, `run_task_queues`); nothing else would wake
/// it then. It can happen again as it wakes.
const NUDGE: Duration = Duration::from_millis(200);
/// So often without a sign of it: an executor that is awake looks at its wake-ups only when the
/// shard lets it, and panics at 32,767 of one task.
const NUDGES_MAX: u32 = 1_000;

/// What a shard is started with.
#[derive(Debug, Clone)]
pub struct ShardOptions {
    /// Number of this shard, from 0.
    pub shard: ShardIndex,
    /// How many there are.
    pub shard_count: usize,
    /// How scrapes and the log reach the kernel.
    pub io: Io,
    /// The core it is pinned to; `None`: it may use any.
    pub core: Option<usize>,
    /// Logs of former numbers of shards, oldest first.
    pub former: Arc<[FormerLog]>,
    /// The storage folder.
    pub storage_path: PathBuf,
    /// When the log is synced.
    pub sync: SyncPolicy,
    /// Cap on the bytes of this shard's log; 0 = none.
    pub retention_bytes_max: u64,
    /// Cap on the age of unsent samples; 0 = none.
    pub retention_age_ms_max: u64,
    /// Connections kept open at most.
    pub connections_max: usize,
    /// A turn that comes so much later than it was due shows that the shard stood still: it begins
    /// no scrape until it is told to go on; 0 = it is not looked at.
    pub standstill_ms: u64,
}

/// A running shard, as the control loop has it.
pub struct ShardThread {
    /// Where it takes messages.
    pub mailbox: mpsc::Sender<ToShard>,
    /// The shard's own task, each time that its executor has run it.
    ran: Arc<AtomicWaker>,
    thread: Thread,
}

impl ShardThread {
    /// Starts the thread. Whether the shard runs is told by `FromShard::Ready`; how it ends by
    /// `FromShard::Stopped`, in every case.
    ///
    /// # Errors
    /// The system gave no thread or no ring.
    pub fn start(
        options: ShardOptions,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
    ) -> Result<Self, String> {
        let (mailbox, messages) = mpsc::channel(MAILBOX_MESSAGES_MAX);
        let shard = options.shard;
        let ran = Arc::new(AtomicWaker::new());
        let runs = ran.clone();
        let last_word = LastWord {
            shard,
            reports: reports.clone(),
            said: false,
        };
        let (io, core) = (options.io, options.core);
        let main = move || async move {
            let mut last_word = last_word;
            let work = async {
                let shard = Shard::open(options, messages, reports)?;
                shard.run().await
            };
            let mut work = pin!(AssertUnwindSafe(work).catch_unwind());
            let result = poll_fn(|context| {
                runs.register(context.waker());
                work.as_mut().poll(context)
            });
            let result = result.await;
            last_word.say(result.unwrap_or_else(|panic| Err(panic_text(&*panic))));
        };
        let thread = executor::start(io, &format!("shard-{shard}"), core, main)?;
        Ok(Self {
            mailbox,
            ran,
            thread,
        })
    }

    /// Wakes the executors of all shards now and then, as long as it is polled.
    pub fn keep_awake(shards: &[Self]) -> impl Future<Output = ()> + use<> {
        let shard = |shard: &Self| (shard.ran.clone(), Waker::noop().clone(), 0);
        let mut shards: Vec<(Arc<AtomicWaker>, Waker, u32)> = shards.iter().map(shard).collect();
        async move {
            loop {
                tokio::time::sleep(NUDGE).await;
                for (ran, task, nudges) in &mut shards {
                    if let Some(again) = ran.take() {
                        (*task, *nudges) = (again, 0);
                    }
                    if *nudges < NUDGES_MAX {
                        task.wake_by_ref();
                        *nudges += 1;
                    }
                }
            }
        }
    }

    /// How it reaches the kernel.
    pub fn io(&self) -> Io {
        self.thread.io()
    }

    /// Waits for the thread's end.
    pub fn join(self) {
        // How it ended has been reported.
        self.thread.join();
    }
}

/// Reports the shard's end, also when the executor dies before it has run anything.
struct LastWord {
    shard: ShardIndex,
    reports: mpsc::Sender<(ShardIndex, FromShard)>,
    said: bool,
}

impl LastWord {
    fn say(&mut self, result: Result<(), String>) {
        self.said = true;
        // A full channel empties: the control loop reads until it has this message.
        let mut message = (self.shard, FromShard::Stopped(result));
        while let Err(mpsc::error::TrySendError::Full(back)) = self.reports.try_send(message) {
            message = back;
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Drop for LastWord {
    fn drop(&mut self) {
        if !self.said {
            let reason = "its executor did not start; --io=epoll does without io_uring";
            self.say(Err(reason.to_owned()));
        }
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    format!(
        "BUG: {}",
        text.unwrap_or_else(|| "panic without a text".to_owned())
    )
}
