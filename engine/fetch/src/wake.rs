//! Lets any thread wake a waiting I/O driver, through an eventfd.
//!
//! Wake-ups between two waits are coalesced into one system call. No wake-up is lost: data written
//! before a wake-up is visible to the woken thread.

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::time::TimeSpec;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;
use std::time::Duration;

/// Wakes one I/O driver. `Waker::from(Arc<LoopWaker>)` converts it into a task waker.
#[derive(Debug)]
pub struct LoopWaker {
    event: EventFd,
    /// Whether the eventfd has been written to, or is about to be.
    is_signalled: AtomicBool,
}

impl LoopWaker {
    /// Creates a waker with no wake-up pending.
    ///
    /// # Errors
    /// eventfd(2) failed: too many open files, or no memory.
    pub(super) fn new() -> io::Result<Arc<LoopWaker>> {
        Ok(Arc::new(LoopWaker {
            event: EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?,
            is_signalled: AtomicBool::new(false),
        }))
    }

    /// Wakes the driver. If it is not waiting, its next wait returns immediately.
    pub fn end_wait(&self) {
        if self.is_signalled.swap(true, Ordering::AcqRel) {
            return;
        }
        // This fails only if the counter is full, and then the eventfd is readable anyway.
        let _ = self.event.write(1);
    }

    /// Blocks until a wake-up arrives, `timeout` expires, or the descriptor `also` becomes
    /// readable. A `timeout` of `None` means no limit.
    ///
    /// # Errors
    /// ppoll(2) failed: no memory.
    pub(super) fn wait(
        &self,
        timeout: Option<Duration>,
        also: Option<BorrowedFd<'_>>,
    ) -> io::Result<()> {
        let own = self.event.as_fd();
        let mut polled = [own, also.unwrap_or(own)].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        let count = 1 + usize::from(also.is_some());
        let timeout = timeout.map(|timeout| {
            let seconds = timeout.as_secs().try_into().unwrap_or(libc::time_t::MAX);
            TimeSpec::new(seconds, timeout.subsec_nanos().into())
        });
        match ppoll(&mut polled[..count], timeout, None) {
            // A signal ends the wait, because the caller may have to handle it.
            Err(Errno::EINTR) => return Ok(()),
            result => result?,
        };
        if polled[0].any() != Some(false) {
            self.clear();
        }
        Ok(())
    }

    /// Consumes a pending wake-up, and returns whether there was one.
    pub(super) fn clear_if_signalled(&self) -> bool {
        let was_signalled = self.is_signalled.load(Ordering::Acquire);
        if was_signalled {
            self.clear();
        }
        was_signalled
    }

    /// The eventfd, which is readable while a wake-up is pending.
    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        self.event.as_fd()
    }

    /// Consumes the wake-up. The eventfd is read first, so that a concurrent wake-up merges with
    /// this one. In the other order the flag could stay set forever.
    fn clear(&self) {
        let _ = self.event.read();
        self.is_signalled.swap(false, Ordering::AcqRel);
    }
}

impl Wake for LoopWaker {
    fn wake(self: Arc<Self>) {
        self.end_wait();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.end_wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU64;
    use std::time::Instant;

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn waits(waker: &LoopWaker) -> bool {
        const SHORT: Duration = Duration::from_micros(300);
        let begin = Instant::now();
        waker.wait(Some(SHORT), None).unwrap();
        begin.elapsed() >= SHORT
    }

    #[test]
    fn one_wait_takes_all_wake_ups_before_it() {
        let waker = LoopWaker::new().unwrap();
        assert!(waits(&waker));
        for _ in 0..3 {
            waker.end_wait();
            std::task::Waker::from(Arc::clone(&waker)).wake_by_ref();
            waker.wait(None, None).unwrap();
            assert!(waits(&waker));
        }
    }

    #[test]
    fn another_descriptor_ends_a_wait_only_if_given() {
        let waker = LoopWaker::new().unwrap();
        let other = LoopWaker::new().unwrap();
        other.end_wait();
        waker.wait(None, Some(other.event.as_fd())).unwrap();
        assert!(waits(&waker));
    }

    #[test]
    fn what_was_published_before_a_wake_up_is_seen_after_it() {
        const ROUNDS: u64 = 20_000;
        let waker = LoopWaker::new().unwrap();
        let published = AtomicU64::new(0);
        let seen = AtomicU64::new(0);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for round in 1..=ROUNDS {
                    published.store(round, Ordering::Relaxed);
                    waker.end_wait();
                    // In every third round, wait for the woken thread to catch up. In the other
                    // rounds, run ahead of it.
                    while round % 3 == 0 && seen.load(Ordering::Relaxed) < round {
                        std::thread::yield_now();
                    }
                }
            });
            while seen.load(Ordering::Relaxed) < ROUNDS {
                let begin = Instant::now();
                waker.wait(Some(TIMEOUT), None).unwrap();
                assert!(begin.elapsed() < TIMEOUT, "a wake-up was lost");
                seen.store(published.load(Ordering::Relaxed), Ordering::Relaxed);
            }
        });
    }
}
