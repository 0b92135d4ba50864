//! Reads the wall clock and the monotonic clock, in milliseconds or microseconds.

use nix::time::ClockId;
use std::time::{SystemTime, UNIX_EPOCH};

/// Milliseconds since the Unix epoch, from the wall clock. A clock before 1970 reads as 0.
pub fn now_ms() -> i64 {
    i64::try_from(now_us() / 1_000).unwrap_or(i64::MAX)
}

/// Microseconds since the Unix epoch, from the wall clock.
pub fn now_us() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// Milliseconds on the monotonic clock, counted from an arbitrary starting point.
pub fn monotonic_ms() -> u64 {
    monotonic_us() / 1_000
}

/// Microseconds on the monotonic clock, counted from an arbitrary starting point.
pub fn monotonic_us() -> u64 {
    read_us(ClockId::CLOCK_MONOTONIC)
}

/// The CPU time that the calling thread has used, in microseconds.
#[doc(hidden)]
pub fn thread_cpu_us() -> u64 {
    read_us(ClockId::CLOCK_THREAD_CPUTIME_ID)
}

fn read_us(clock: ClockId) -> u64 {
    let time = clock.now().expect("BUG: Linux always has this clock");
    time.tv_sec() as u64 * 1_000_000 + time.tv_nsec() as u64 / 1_000
}
