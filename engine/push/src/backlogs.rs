//! Decides whether a push must be refused because the endpoints' backlogs are near a retention
//! limit.
//!
//! A push is accepted if any one endpoint can take it, and only the backlog of the push's tenant
//! counts. Other backlogs are left to retention, as with scrapes, so that no sender or receiver can
//! block the others.

use crate::Refusal;
use ringscrape_wal::caps::{Cap, CapUse, WARN_RATIO};
use ringscrape_wal::definition::Target;
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::{Position, Scrape};

/// Pushes are refused above this fraction of a size limit. The rest is reserved for scrapes, which
/// cannot be retried.
const BYTES_RATIO_MAX: f64 = 0.5;

/// What a shard knows of its backlogs, beyond what its WAL does.
pub struct Backlogs<'a> {
    /// The bytes of adopted WALs of other nodes, which count towards the size limit.
    pub adopted_bytes: u64,
    /// Given an endpoint and a target, returns the start of the backlog that the target's next
    /// record would queue behind. `None` stands for the endpoint's cursor.
    pub backlog_start: &'a dyn Fn(&str, &Target) -> Option<Position>,
}

impl Backlogs<'_> {
    /// Returns the reason for refusing the push that contains `record`, or `None` if some endpoint
    /// can take it.
    pub(crate) fn refusal(&self, wal: &ShardLog, record: &Scrape, now_ms: i64) -> Option<Refusal> {
        let share_of = |max: u64| self.adopted_bytes as f64 / max as f64;
        let left = 1.0 - wal.retention_bytes().map_or(0.0, share_of).min(1.0);
        let uses = wal.cap_uses(now_ms);
        let refusal_of = |used: &CapUse| {
            let (ratio_max, limit) = match used.cap {
                Cap::Bytes => (BYTES_RATIO_MAX * left, "--storage.retention-bytes"),
                Cap::EndpointBytes => (BYTES_RATIO_MAX, "its `max_disk_usage`"),
                Cap::Age => (WARN_RATIO, "--storage.retention-hours"),
                // Refusing would not help, because samples age just as fast while their sender
                // keeps them.
                Cap::EndpointAge => return None,
            };
            let is_near = used.ratio > ratio_max
                && (self.backlog_start)(&used.endpoint, &record.target)
                    .is_none_or(|from| wal.cap_ratio_from(used, from, now_ms) > ratio_max);
            is_near.then(|| Refusal::Retention {
                endpoint: used.endpoint.clone(),
                limit,
            })
        };
        let endpoints = wal.cursors().holding().map(|cursor| &cursor.endpoint);
        let mut first = None;
        for endpoint in endpoints.filter(|endpoint| record.route.has(endpoint)) {
            let mut endpoint_uses = uses.iter().filter(|used| used.endpoint == *endpoint);
            first.get_or_insert(endpoint_uses.find_map(refusal_of)?);
        }
        first
    }
}
