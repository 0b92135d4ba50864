//! Enforces an endpoint's `rate_limit`, and the rate of its searches for refused series, over all
//! shards.
//!
//! Each request advances a shared virtual time by its cost, and its shard sends nothing more before
//! that time. So the shards take turns, and each can be ahead of the limit by one request.

use ringscrape_model::routing::RateLimit;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// How much idle time can be saved up for a burst.
const BURST_US: u64 = 1_000_000;

/// The monotonic time, in microseconds, until which the requests so far have used up the limit.
#[derive(Debug, Default)]
pub struct RateLimiter(AtomicU64);

impl RateLimiter {
    /// Charges a request. Returns the monotonic time from which its shard may send the next.
    pub fn spend(&self, limit: RateLimit, samples: u64, bytes: u64, now_ms: u64) -> u64 {
        let time_us = |amount: u64, per_s| (amount * 1_000_000).checked_div(per_s).unwrap_or(0);
        let cost_us = time_us(samples, limit.samples_per_s).max(time_us(bytes, limit.bytes_per_s));
        let earliest_us = (now_ms * 1_000).saturating_sub(BURST_US);
        self.0.fetch_max(earliest_us, Relaxed);
        (self.0.fetch_add(cost_us, Relaxed) + cost_us) / 1_000
    }

    /// Charges one request against a limit of `per_s` requests a second.
    pub(super) fn spend_request(&self, per_s: f64, now_ms: u64) {
        let earliest_us = (now_ms * 1_000).saturating_sub(BURST_US);
        self.0.fetch_max(earliest_us, Relaxed);
        self.0.fetch_add((1e6 / per_s.max(1.0)) as u64, Relaxed);
    }

    /// The monotonic time from which the next request may be sent.
    pub(super) fn next_allowed_ms(&self) -> u64 {
        self.0.load(Relaxed) / 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_get_their_rate_and_a_second_of_burst() {
        let rate = RateLimiter::default();
        let mut sent = 0;
        for now_ms in 50_000..60_000 {
            while rate.next_allowed_ms() <= now_ms {
                rate.spend_request(100.0, now_ms);
                sent += 1;
            }
        }
        assert_eq!(sent, 1_100);
    }

    #[test]
    fn busy_shards_share_the_stricter_limit_evenly() {
        for (samples_per_s, bytes_per_s) in [(1_000, 0), (0, 10_000), (5_000, 10_000)] {
            let limit = RateLimit {
                samples_per_s,
                bytes_per_s,
            };
            let rate = RateLimiter::default();
            let mut shards = [(0, 0_u32); 3];
            for now_ms in 50_000..150_000 {
                for (free_at_ms, requests) in &mut shards {
                    if *free_at_ms <= now_ms {
                        *free_at_ms = rate.spend(limit, 100, 1_000, now_ms);
                        *requests += 1;
                    }
                }
            }
            // 100 s and the burst, at ten requests a second, and one request ahead for each shard.
            let is_fair = |(_, requests): &(u64, u32)| (336..=338).contains(requests);
            assert!(shards.iter().all(is_fair), "{shards:?}");
        }
    }
}
