//! Keeps what a shard knows of the memory budget, and words the errors of scrapes that it fails.

use crate::budget::{self, Limit, REMEDY};
use crate::targets::TargetEntry;
use ringscrape_fetch::FetchError;
use ringscrape_scrape::{Outcome, Stats};
use tracing::warn;

/// The `result` of a scrape that fails for lack of memory.
const CAUSE: &str = "memory_limit";
/// While the budget is full, a scrape asks it for more than this.
pub(super) const UNASKED_BYTES_MIN: u64 = 16 << 10;
/// For ranking targets: what a series holds besides its text.
const SERIES_BYTES: u64 = 64;
/// A body is steady if at most one in this many of its lines is new.
const NEW_ONE_IN: u32 = 16;
/// The minimum time between two warnings of a shard.
const QUIET_NS: u64 = 60_000_000_000;

/// What a shard knows of the budget.
#[derive(Debug)]
pub(super) struct Charges {
    pub(super) limit: Limit,
    pub(super) unasked_bytes: u64,
    /// The next target that holds this much fails. `u64::MAX` unless the budget is full.
    pub(super) fails_from_bytes: u64,
    /// The last value of `budget::refusals` that was acted on.
    pub(super) refusals: u64,
    pub(super) room_bytes: u64,
    pub(super) measure_at_ms: u64,
    /// The bytes that finished scrapes have needed since the last measurement, and since the last
    /// sweep.
    pub(super) unmeasured_bytes: u64,
    pub(super) unswept_bytes: u64,
    /// Whether a scrape has failed for lack of memory since the last sweep.
    pub(super) has_failed: bool,
    quiet_until_ns: u64,
}

impl Charges {
    pub(super) fn new() -> Self {
        Self {
            limit: budget::limit(),
            unasked_bytes: UNASKED_BYTES_MIN,
            fails_from_bytes: u64::MAX,
            refusals: 0,
            room_bytes: u64::MAX,
            measure_at_ms: 0,
            unmeasured_bytes: 0,
            unswept_bytes: 0,
            has_failed: false,
            quiet_until_ns: 0,
        }
    }

    /// Records a finished scrape that needed `needed_bytes` for a body of `body_bytes`.
    pub(super) fn note(
        &mut self,
        entry: &mut TargetEntry,
        outcome: &Outcome,
        cause: &str,
        (needed_bytes, body_bytes): (u64, u64),
    ) {
        self.unmeasured_bytes += needed_bytes;
        if cause == CAUSE {
            entry.state().forget_lines();
            (entry.held_bytes, entry.usual_bytes) = (0, 0);
            self.has_failed = true;
        } else if let lines @ 1.. = u64::from(outcome.stats.samples_scraped) {
            entry.held_bytes = body_bytes + lines * SERIES_BYTES;
            if outcome.error.is_none() {
                entry.usual_bytes = usual_bytes(&outcome.stats, needed_bytes, entry.held_bytes);
            }
        }
    }

    pub(super) fn note_sweep(&mut self) {
        (self.unswept_bytes, self.has_failed) = (0, false);
    }

    /// The error of a target that `does` something with `bytes`. Also logs it, unless another was
    /// logged recently.
    #[cold]
    fn error(&mut self, entry: &TargetEntry, does: &str, bytes: u64, now_ns: u64) -> FetchError {
        let message = format!(
            "memory limit of {} reached, and this target {does} {:.1} MiB: have it expose fewer \
             or smaller series, or {REMEDY}",
            self.limit,
            bytes as f64 / f64::from(1 << 20),
        );
        if now_ns >= self.quiet_until_ns {
            self.quiet_until_ns = now_ns + QUIET_NS;
            let target = &entry.target;
            warn!(
                job = target.scrape_config.job_name,
                target = target.scrape_url(),
                "a scrape fails: {message}"
            );
        }
        FetchError::Body {
            cause: CAUSE,
            message,
        }
    }

    /// The error of a running scrape whose claim was refused.
    pub(super) fn refusal(&mut self, entry: &TargetEntry, now_ns: u64) -> FetchError {
        let running = entry.running.as_ref();
        let bytes = running.map_or(0, |running| running.claim.peak_bytes);
        let does = "needs the most of all running scrapes, at least";
        self.error(entry, does, bytes, now_ns)
    }

    /// The error of a target that has to give up its series instead of being scraped.
    pub(super) fn eviction(&mut self, entry: &TargetEntry, now_ns: u64) -> Option<FetchError> {
        (entry.held_bytes >= self.fails_from_bytes).then(|| {
            self.fails_from_bytes = u64::MAX;
            let does = "is the largest, with a body and series of";
            self.error(entry, does, entry.held_bytes, now_ns)
        })
    }
}

/// What the next scrape of a working target may need: `held_bytes` for some new lines, and what a
/// steady body needs each time for its timestamps, exemplars and histograms.
fn usual_bytes(stats: &Stats, needed_bytes: u64, held_bytes: u64) -> u64 {
    let is_steady = stats.parsed <= stats.samples_scraped / NEW_ONE_IN;
    held_bytes + u64::from(is_steady) * (needed_bytes + needed_bytes / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_body_of_new_series_needs_never_becomes_usual() {
        let usual = |parsed| {
            let mut stats = Stats::default();
            (stats.parsed, stats.samples_scraped) = (parsed, 1_600);
            usual_bytes(&stats, 4_000, 700)
        };
        assert_eq!([0, 100, 101, 1_600].map(usual), [5_700, 5_700, 700, 700]);
    }
}
