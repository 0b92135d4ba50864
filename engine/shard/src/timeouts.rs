//! Fails the fetches whose timeout has passed, after the sockets have been read once more.
//!
//! A response may have come in time while the shard was asleep, busy or not running. Its target
//! must not be reported as down.

use super::scrapes::Scrapes;
use crate::Fetcher;
use ringscrape_fetch::{FetchError, Phase};

/// How long a timeout waits at most while the sockets have more to read.
const GRACE_MS: u64 = 100;

impl Scrapes {
    /// Call it after polling the fetcher. `has_more` says that the poll has left work.
    pub(super) fn time_out(&mut self, fetcher: &mut Fetcher, has_more: bool) {
        let now_ms = self.now.monotonic_ns / 1_000_000;
        let is_late = |since_ms: u64| !has_more || now_ms >= since_ms + GRACE_MS;
        while let Some((index, _)) = self
            .overdue
            .pop_front_if(|(_, since_ms)| is_late(*since_ms))
        {
            let entry = self.targets.slab.get(index);
            // A later scrape of the target would have a timer.
            if entry.is_some_and(|entry| entry.running.is_some() && entry.timer.is_none()) {
                fetcher.timeout(index as u32, self);
                // Record the timeout even if the fetcher has no request for this scrape.
                self.finish(index, Err(FetchError::Timeout(Phase::Wait)));
            }
        }
    }
}
