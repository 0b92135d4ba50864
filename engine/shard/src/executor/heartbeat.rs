//! Keeps a short timer pending in glommio at all times, so that glommio cannot sleep for long.
//!
//! glommio 0.9 goes to sleep with tasks ready if a completion reaches its latency ring just before
//! it would run them. Only a timer then wakes it. No task can renew that timer, since none runs.
//! The timer's waker cannot either, since glommio's timers are borrowed while it runs. So that
//! waker registers a second waker, which waits for a channel to connect. glommio calls such wakers
//! right after its timers, and the second waker renews the timer.

use glommio::channels::shared_channel;
use glommio::timer::Timer;
use ringscrape_runtime::task::LocalTask;
use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

/// The longest time that glommio may sleep. The timer causes no wake-ups while the thread sleeps in
/// tokio.
const PERIOD: Duration = Duration::from_millis(1);

thread_local! {
    static HEARTBEAT: RefCell<Option<Heartbeat>> = const { RefCell::new(None) };
}

struct Heartbeat {
    timer: Timer,
    /// A future that waits for a channel whose other end never connects.
    connecting: LocalTask,
}

/// Ends the heartbeat of this thread when dropped.
pub(super) struct HeartbeatGuard;

impl Drop for HeartbeatGuard {
    fn drop(&mut self) {
        HEARTBEAT.take();
    }
}

/// Starts the heartbeat of the calling task's executor.
pub(super) fn start() -> HeartbeatGuard {
    let connecting = Box::pin(async {
        let (sender, _receiver) = shared_channel::new_bounded::<u8>(1);
        sender.connect().await;
    });
    let timer = Timer::new(PERIOD);
    HEARTBEAT.set(Some(Heartbeat { timer, connecting }));
    Arc::new(RenewWaker).wake();
    HeartbeatGuard
}

/// Makes glommio call `waker` when it next polls for events, instead of going to sleep.
pub(super) fn wake_at_next_poll(waker: &Waker) {
    HEARTBEAT.with_borrow_mut(|heartbeat| {
        if let Some(Heartbeat { connecting, .. }) = heartbeat {
            let polled = connecting.as_mut().poll(&mut Context::from_waker(waker));
            assert!(polled.is_pending(), "BUG: an unused channel has connected");
        }
    });
}

/// The waker of the timer.
struct ExpiryWaker;

impl Wake for ExpiryWaker {
    fn wake(self: Arc<Self>) {
        wake_at_next_poll(&Arc::new(RenewWaker).into());
    }
}

/// The waker that sets the timer again.
struct RenewWaker;

impl Wake for RenewWaker {
    fn wake(self: Arc<Self>) {
        let expired = Arc::new(ExpiryWaker).into();
        let mut context = Context::from_waker(&expired);
        HEARTBEAT.with_borrow_mut(|heartbeat| {
            // A timer that has expired before its poll is not registered.
            while let Some(Heartbeat { timer, .. }) = heartbeat
                && Pin::new(&mut *timer).poll(&mut context).is_ready()
            {
                timer.reset(PERIOD);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use crate::executor::{Io, run_tasks, spawn, start, uring_refused};
    use glommio::LocalExecutorBuilder;
    use glommio::io::BufferedFile;
    use std::sync::mpsc;
    use std::time::{Duration, Instant};

    const LIMIT: Duration = Duration::from_secs(120);

    #[test]
    fn an_executor_that_runs_no_task_wakes_again_and_again() {
        if let Some(reason) = uring_refused() {
            return eprintln!("skipped by the kernel: {reason}");
        }
        let (started, thread_dir) = mpsc::channel();
        let (end, ended) = tokio::sync::oneshot::channel();
        let thread = LocalExecutorBuilder::default().io_memory(64 << 10);
        let thread = thread.spawn(move || async move {
            let _heartbeat = super::start();
            let dir = std::fs::canonicalize("/proc/thread-self").unwrap();
            started.send(dir).unwrap();
            ended.await.unwrap()
        });
        let path = thread_dir.recv().unwrap().join("status");
        let sleeps = || {
            let status = std::fs::read_to_string(&path).unwrap();
            let (_, rest) = status.split_once("\nvoluntary_ctxt_switches:").unwrap();
            rest.split_whitespace().next().unwrap().parse::<u64>()
        };
        let before = sleeps().unwrap();
        let began = Instant::now();
        while sleeps().unwrap() < before + 100 {
            assert!(began.elapsed() < LIMIT, "it sleeps on");
            std::thread::sleep(Duration::from_millis(10));
        }
        end.send(()).unwrap();
        thread.unwrap().join().unwrap();
    }

    /// Without the heartbeat, about every second run hangs on an idle machine.
    #[test]
    fn every_turn_ends_while_the_kernel_completes_writes() {
        if let Some(reason) = uring_refused() {
            return eprintln!("skipped by the kernel: {reason}");
        }
        let dir = tempfile::tempdir().unwrap();
        let (done, ended) = mpsc::channel();
        let threads = ["a", "b", "c", "d"].map(|name| {
            let path = dir.path().join(name);
            let done = done.clone();
            let main = move || async move {
                let mut writing = spawn(async {
                    let file = BufferedFile::create(path).await.unwrap();
                    let began = Instant::now();
                    while began.elapsed() < Duration::from_secs(8) {
                        file.write_at(vec![1; 100], 0).await.unwrap();
                    }
                    file.close().await.unwrap();
                });
                while !writing.has_ended() {
                    run_tasks().await;
                }
                done.send(()).unwrap();
            };
            start(Io::Uring, "test", None, main).unwrap()
        });
        for _ in &threads {
            assert_eq!(ended.recv_timeout(LIMIT), Ok(()), "a turn has not ended");
        }
        threads.into_iter().for_each(|thread| thread.join());
    }
}
