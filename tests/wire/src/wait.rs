//! Helpers that poll a condition until it holds or a timeout expires.

use std::time::{Duration, Instant};

/// The shortest and the longest pause between two polls.
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(200);
/// The pause between polls is the time waited so far divided by this, so that long waits cost
/// little.
const POLL_PART: u32 = 20;

/// Polls `condition` until it returns `Some`, and returns that value.
///
/// # Panics
/// If `limit` expires first. The message includes `what` and the result of `state`.
#[track_caller]
pub fn until<T>(
    what: &str,
    limit: Duration,
    state: impl Fn() -> String,
    mut condition: impl FnMut() -> Option<T>,
) -> T {
    match within(limit, &mut condition) {
        Some(value) => value,
        None => panic!("waited {limit:?} in vain until {what}; {}", state()),
    }
}

/// Polls `condition` until it returns `Some`, and panics if `limit` expires first. Unlike
/// [`until`], it takes no description of the state for the panic message.
#[track_caller]
pub fn until_some<T>(what: &str, limit: Duration, condition: impl FnMut() -> Option<T>) -> T {
    until(what, limit, String::new, condition)
}

/// Polls `condition` until it returns true, and panics if `limit` expires first.
#[track_caller]
pub fn until_true(what: &str, limit: Duration, mut condition: impl FnMut() -> bool) {
    until_some(what, limit, || condition().then_some(()));
}

/// Polls `condition` until it returns `Some`; returns `None` once `limit` expires.
pub fn within<T>(limit: Duration, mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    loop {
        if let Some(value) = condition() {
            return Some(value);
        }
        let waited = began.elapsed();
        if waited >= limit {
            return None;
        }
        std::thread::sleep((waited / POLL_PART).clamp(POLL_MIN, POLL_MAX));
    }
}
