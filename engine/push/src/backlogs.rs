//! Decides whether the backlogs before a push leave room for it.
//!
//! One endpoint that can take the push is enough, and only what its tenant waits for counts. The
//! rest is left to retention, as with scrapes, so that no sender or receiver can stop the others.

use crate::Refusal;
use ringscrape_wal::caps::{Cap, CapUse, WARN_RATIO};
use ringscrape_wal::definition::Target;
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::{Position, Scrape};

/// Pushes leave the rest of a size limit to scrapes, which cannot be retried.
const BYTES_RATIO_MAX: f64 = 0.5;

/// What a shard knows of its backlogs, beyond what its log does.
pub struct Backlogs<'a> {
    /// The part of the size limit that other nodes' logs take.
    pub adopted_bytes: u64,
    /// Where the backlog begins that a target's next record would wait for at an endpoint. `None`
    /// stands for the endpoint's cursor.
    pub start_of: &'a dyn Fn(&str, &Target) -> Option<Position>,
}

impl Backlogs<'_> {
    /// Why no endpoint can take the push that has this record.
    pub(crate) fn refusal(&self, log: &ShardLog, record: &Scrape, now_ms: i64) -> Option<Refusal> {
        let share_of = |max: u64| self.adopted_bytes as f64 / max as f64;
        let left = 1.0 - log.retention_bytes().map_or(0.0, share_of).min(1.0);
        let uses = log.cap_uses(now_ms);
        let refusal_of = |used: &CapUse| {
            let (ratio_max, limit) = match used.cap {
                Cap::Bytes => (BYTES_RATIO_MAX * left, "--storage.retention-bytes"),
                Cap::EndpointBytes => (BYTES_RATIO_MAX, "its `max_disk_usage`"),
                Cap::Age => (WARN_RATIO, "--storage.retention-hours"),
                // Samples grow just as old while their sender keeps them.
                Cap::EndpointAge => return None,
            };
            let is_near = used.ratio > ratio_max
                && (self.start_of)(&used.endpoint, &record.target)
                    .is_none_or(|from| log.cap_ratio_from(used, from, now_ms) > ratio_max);
            is_near.then(|| Refusal::Retention {
                endpoint: used.endpoint.clone(),
                limit,
            })
        };
        let endpoints = log.cursors().holding().map(|cursor| &cursor.endpoint);
        let mut first = None;
        for endpoint in endpoints.filter(|one| record.route.has(one)) {
            let mut own = uses.iter().filter(|used| used.endpoint == *endpoint);
            first.get_or_insert(own.find_map(refusal_of)?);
        }
        first
    }
}
