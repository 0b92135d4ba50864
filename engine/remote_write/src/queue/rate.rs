//! Enforces an endpoint's `rate_limit`, and the rate of its searches, over all shards.
//!
//! Each request moves a shared time on by what it costs, and its shard sends nothing more before
//! that time. So the shards take turns, and each can be ahead of the limit by one request.

use ringscrape_model::routing::RateLimit;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// How much unused time may be made up for.
const BURST_US: u64 = 1_000_000;

/// The monotonic time, in microseconds, until which the requests so far have used up the limit.
#[derive(Debug, Default)]
pub struct Rate(AtomicU64);

impl Rate {
    /// Charges a request. Returns the monotonic time from which its shard may send the next.
    pub fn spend(&self, limit: RateLimit, samples: u64, bytes: u64, now_ms: u64) -> u64 {
        let time_us = |amount: u64, per_s| (amount * 1_000_000).checked_div(per_s).unwrap_or(0);
        let cost_us = time_us(samples, limit.samples_per_s).max(time_us(bytes, limit.bytes_per_s));
        let earliest_us = (now_ms * 1_000).saturating_sub(BURST_US);
        self.0.fetch_max(earliest_us, Relaxed);
        (self.0.fetch_add(cost_us, Relaxed) + cost_us) / 1_000
    }

    /// Charges one of `per_s` requests if the limit allows it, or if it `is_granted` anyway.
    /// Returns whether it may be sent.
    pub(super) fn admit(&self, is_granted: bool, per_s: f64, now_ms: u64) -> bool {
        let now_us = now_ms * 1_000;
        let charge = |used_us: u64| {
            let from_us = used_us.clamp(now_us.saturating_sub(BURST_US), now_us + BURST_US);
            (is_granted || used_us <= now_us).then_some(from_us + (1e6 / per_s) as u64)
        };
        self.0.fetch_update(Relaxed, Relaxed, charge).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_gets_the_requests_that_the_others_leave() {
        for (others_every_ms, expected) in [(100_000, 1_100), (20, 600)] {
            let rate = Rate::default();
            let sent = (50_001..60_000_u64).filter(|now_ms| {
                assert!(now_ms % others_every_ms > 0 || rate.admit(true, 100.0, *now_ms));
                rate.admit(false, 100.0, *now_ms)
            });
            assert!(sent.count().abs_diff(expected) <= 2);
        }
    }

    #[test]
    fn busy_shards_share_the_stricter_limit_evenly() {
        for (samples_per_s, bytes_per_s) in [(1_000, 0), (0, 10_000), (5_000, 10_000)] {
            let limit = RateLimit {
                samples_per_s,
                bytes_per_s,
            };
            let (rate, mut shards) = (Rate::default(), [(0, 0_u32); 3]);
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
