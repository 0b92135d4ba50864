//! Lets any thread end a driver's wait, through an eventfd.
//!
//! All wake-ups between two waits share one system call. None is lost: data published before a
//! wake-up is visible after the wait that it ends.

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

/// Ends the wait of one driver. `Waker::from(Arc<LoopWaker>)` makes it a task's waker.
#[derive(Debug)]
pub struct LoopWaker {
    event: EventFd,
    /// A wake-up is in the eventfd, or about to be.
    is_signalled: AtomicBool,
}

impl LoopWaker {
    /// A waker that has not been used.
    ///
    /// # Errors
    /// eventfd(2) failed: too many open files, or no memory.
    pub(super) fn new() -> io::Result<Arc<LoopWaker>> {
        Ok(Arc::new(LoopWaker {
            event: EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?,
            is_signalled: AtomicBool::new(false),
        }))
    }

    /// Ends the present wait, or the next one if there is none.
    pub fn end_wait(&self) {
        if self.is_signalled.swap(true, Ordering::AcqRel) {
            return;
        }
        // This fails only if the counter is full, and then the eventfd is readable anyway.
        let _ = self.event.write(1);
    }

    /// Waits until woken, until `timeout` (nothing: for ever), or, if `also` is given, until that
    /// is readable.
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

    /// Takes a wake-up, if there is one.
    pub(super) fn clear_if_signalled(&self) -> bool {
        let was_signalled = self.is_signalled.load(Ordering::Acquire);
        if was_signalled {
            self.clear();
        }
        was_signalled
    }

    /// Readable when woken.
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
        let (published, seen) = (AtomicU64::new(0), AtomicU64::new(0));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for round in 1..=ROUNDS {
                    published.store(round, Ordering::Relaxed);
                    waker.end_wait();
                    // Sometimes in lockstep with the waiter, sometimes ahead of it.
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
