//! The one place where a shard's thread sleeps: in tokio's epoll_wait(2).
//!
//! Meanwhile tokio serves the connections of remote write. The sleep ends at its deadline, or when
//! a message, an awaited response or the end of a file operation wakes the main task.

use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use std::any::Any;
use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::task::{Poll, Waker};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

thread_local! {
    /// The main task's waker, while it sleeps with file operations running.
    static DISK_WAKER: Cell<Option<Waker>> = const { Cell::new(None) };
    /// The panic of another task of this thread.
    static PANIC: Cell<Option<Box<dyn Any + Send>>> = const { Cell::new(None) };
}

/// Makes the main task's next sleep resume this panic.
pub(super) fn forward_panic(panic: Box<dyn Any + Send>) {
    PANIC.set(Some(panic));
}

/// Wakes the main task if it waits for the disk. Call it whenever tokio's wait returns. glommio
/// does not expose its rings, so tokio cannot wait for them, but the kernel interrupts the thread's
/// wait when it completes their operations.
pub(super) fn after_wait() {
    if let Some(main) = DISK_WAKER.take() {
        main.wake();
    }
}

/// Puts the main task to sleep. It has a timer of its own, because tokio's are up to 2 ms late.
pub(crate) struct Sleeper(AsyncFd<Timer>);

struct Timer(TimerFd);

impl AsRawFd for Timer {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

impl Sleeper {
    /// Creates the sleeper of the calling main task.
    pub(crate) fn new() -> io::Result<Self> {
        let flags = TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK;
        let timer = Timer(TimerFd::new(ClockId::CLOCK_MONOTONIC, flags)?);
        // SAFETY: `Timer` owns its descriptor, which stays open until it is dropped.
        let timer = unsafe { AsyncFd::register_with_interest(timer, Interest::READABLE) };
        Ok(Self(timer?))
    }

    /// Sleeps for `time`, or until anything wakes the task. With `awaits_disk`, the end of a file
    /// operation usually does. tokio's tasks run even if `time` is zero.
    pub(crate) async fn sleep(&self, time: Duration, awaits_disk: bool) -> io::Result<()> {
        if let Some(panic) = PANIC.take() {
            std::panic::resume_unwind(panic);
        }
        if time.is_zero() {
            tokio::task::yield_now().await;
            return Ok(());
        }
        // Setting the timer also resets it, so it is never read.
        let expiration = Expiration::OneShot(TimeSpec::from_duration(time));
        self.0
            .get_ref()
            .0
            .set(expiration, TimerSetTimeFlags::empty())?;
        let mut has_slept = false;
        poll_fn(|context| {
            if std::mem::replace(&mut has_slept, true) {
                DISK_WAKER.set(None);
                return Poll::Ready(Ok(()));
            }
            while let Poll::Ready(earlier) = self.0.poll_read_ready(context) {
                earlier?.clear_ready();
            }
            DISK_WAKER.set(awaits_disk.then(|| context.waker().clone()));
            Poll::Pending
        })
        .await
    }
}
