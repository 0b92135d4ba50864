//! Counts and logs the lines that jobs with `lenient_parsing` skip, for all shards together.

use crate::clock;
use ringscrape_scrape::Malformed;
use ringscrape_target::CompactTarget;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use tracing::warn;

/// The time between two log lines.
const QUIET_MS: u64 = 60_000;

static LINES: AtomicU64 = AtomicU64::new(0);
static QUIET_UNTIL_MS: AtomicU64 = AtomicU64::new(0);

/// How many lines were skipped since the process started.
pub fn lines() -> u64 {
    LINES.load(Relaxed)
}

pub(super) fn note(target: &CompactTarget, malformed: &Malformed) {
    LINES.fetch_add(malformed.count, Relaxed);
    let now_ms = clock::monotonic_ms();
    let if_due = |until_ms| (now_ms >= until_ms).then_some(now_ms + QUIET_MS);
    if QUIET_UNTIL_MS
        .fetch_update(Relaxed, Relaxed, if_due)
        .is_ok()
    {
        let job = &target.scrape_config;
        warn!(
            job = job.job_name,
            target = target.scrape_url(),
            lines = malformed.count,
            first = (!job.rules.is_stored()).then_some(malformed.first.as_str()),
            "malformed lines are skipped: correct the target"
        );
    }
}
