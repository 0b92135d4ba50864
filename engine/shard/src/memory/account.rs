//! Tracks one shard's use of the memory budget, and builds the errors of scrapes that fail for lack
//! of memory.

use super::budget::{Budget, ClaimOwner, Limit, MemoryClaim, REMEDY};
use ringscrape_fetch::FetchError;
use ringscrape_scrape::{MemoryNeed, Outcome, Stats};
use ringscrape_target::CompactTarget;
use std::sync::Arc;
use tracing::warn;

/// The `result` of a scrape that fails for lack of memory.
const CAUSE: &str = "memory_limit";
/// While the budget is full, a scrape that needs more than this must claim the memory from the
/// budget.
const UNCLAIMED_BYTES_MIN: u64 = 16 << 10;
/// Otherwise a scrape needs no claim for up to `1 / UNCLAIMED_DIVISOR` of the limit, but at most
/// this.
const UNCLAIMED_BYTES_MAX: u64 = 1 << 20;
const UNCLAIMED_DIVISOR: u64 = 4_096;
/// Resident memory is read this often, and whenever scrapes have used `1 / MEASURE_DIVISOR` of the
/// limit.
const MEASURE_INTERVAL_MS: u64 = 1_000;
const MEASURE_DIVISOR: u64 = 128;
/// Unused series are freed early once scrapes have used `1 / SWEEP_DIVISOR` of the free memory.
const SWEEP_DIVISOR: u64 = 4;
/// The estimated memory of a series besides its text, used to rank targets by size.
const SERIES_BYTES: u64 = 64;
/// A body counts as steady if at most one in this many of its lines is new.
const NEW_LINES_DIVISOR: u32 = 16;
/// The minimum time between two warnings of a shard.
const WARNING_INTERVAL_NS: u64 = 60_000_000_000;

/// One shard's view of the memory budget.
#[derive(Debug)]
pub(crate) struct MemoryAccount {
    shard: usize,
    budget: Arc<Budget>,
    limit: Limit,
    unclaimed_bytes_max: u64,
    /// The next target that holds at least this much memory fails its scrape. `u64::MAX` unless the
    /// budget is full.
    pub(crate) eviction_threshold_bytes: u64,
    /// The last value of `Budget::refusals` that was acted on.
    refusals: u64,
    free_bytes: u64,
    measure_at_ms: u64,
    /// The bytes that finished scrapes have needed since the last measurement, and since the last
    /// sweep.
    unmeasured_bytes: u64,
    unswept_bytes: u64,
    /// Whether a scrape has failed for lack of memory since the last sweep.
    has_failed: bool,
    quiet_until_ns: u64,
}

impl MemoryAccount {
    pub(crate) fn new(shard: usize, budget: Arc<Budget>) -> Self {
        Self {
            shard,
            limit: budget.limit(),
            budget,
            unclaimed_bytes_max: UNCLAIMED_BYTES_MIN,
            eviction_threshold_bytes: u64::MAX,
            refusals: 0,
            free_bytes: u64::MAX,
            measure_at_ms: 0,
            unmeasured_bytes: 0,
            unswept_bytes: 0,
            has_failed: false,
            quiet_until_ns: 0,
        }
    }

    /// Records a finished scrape that needed `needed_bytes` for a body of `body_bytes`, and updates
    /// the memory that its target holds and usually needs. Returns whether the target must give up
    /// its series.
    pub(crate) fn record_scrape(
        &mut self,
        held: &mut u64,
        usual: &mut u64,
        outcome: &Outcome,
        cause: &str,
        needed_bytes: u64,
        body_bytes: u64,
    ) -> bool {
        self.unmeasured_bytes += needed_bytes;
        if cause == CAUSE {
            *held = 0;
            *usual = 0;
            self.has_failed = true;
            return true;
        }
        if let lines @ 1.. = u64::from(outcome.stats.samples_scraped) {
            *held = body_bytes + lines * SERIES_BYTES;
            if outcome.error.is_none() {
                *usual = usual_bytes(&outcome.stats, needed_bytes, *held);
            }
        }
        false
    }

    /// Whether the running scrape of the target at `index` may use the memory that it needs.
    #[inline]
    pub(crate) fn allows(&self, claim: &mut MemoryClaim, index: usize, need: MemoryNeed) -> bool {
        let shard = self.shard;
        claim.allows(
            &self.budget,
            need,
            ClaimOwner { shard, index },
            self.unclaimed_bytes_max,
        )
    }

    /// The targets whose running scrapes have to fail, if a claim was refused since the last call.
    pub(crate) fn take_refused(&mut self) -> Option<Vec<usize>> {
        let before = std::mem::replace(&mut self.refusals, self.budget.refusals());
        (before != self.refusals).then(|| self.budget.ledger().refused_in(self.shard))
    }

    /// `Some` if it is time for `measure`. It says whether unused series must be freed first.
    pub(crate) fn begin_measuring(&mut self, now_ms: u64) -> Option<bool> {
        let is_time = now_ms >= self.measure_at_ms;
        if !is_time && self.unmeasured_bytes <= self.limit.bytes / MEASURE_DIVISOR {
            return None;
        }
        self.unswept_bytes += std::mem::take(&mut self.unmeasured_bytes);
        let has_grown = self.unswept_bytes > self.free_bytes / SWEEP_DIVISOR;
        Some(is_time && (self.has_failed || self.free_bytes == 0 || has_grown))
    }

    /// Reads how much memory is left. `held_bytes` has the sizes of the shard's targets.
    pub(crate) fn measure(&mut self, now_ms: u64, held_bytes: impl Iterator<Item = u64>) {
        let is_time = now_ms >= self.measure_at_ms;
        if is_time {
            self.measure_at_ms = now_ms + MEASURE_INTERVAL_MS;
        }
        let was_full = self.free_bytes == 0;
        self.limit = self.budget.limit();
        self.free_bytes = self.budget.free_bytes();
        let is_full = self.free_bytes == 0;
        let share = self.limit.bytes / UNCLAIMED_DIVISOR;
        self.unclaimed_bytes_max = match is_full {
            true => UNCLAIMED_BYTES_MIN,
            false => share.clamp(UNCLAIMED_BYTES_MIN, UNCLAIMED_BYTES_MAX),
        };
        if !is_full {
            self.budget.ledger().eviction_threshold_bytes(self.shard, 0);
            self.eviction_threshold_bytes = u64::MAX;
        } else if is_time {
            let largest_bytes = held_bytes.max().unwrap_or(0);
            let from_bytes = self
                .budget
                .ledger()
                .eviction_threshold_bytes(self.shard, largest_bytes);
            // Fail a target only if sweeping has not helped.
            self.eviction_threshold_bytes = if was_full { from_bytes } else { u64::MAX };
        }
    }

    pub(crate) fn record_sweep(&mut self) {
        self.unswept_bytes = 0;
        self.has_failed = false;
    }

    /// The error of a target that fails for lack of memory. `does` and `bytes` complete the
    /// sentence "this target ...". Also logs the error, unless another was logged recently.
    #[cold]
    fn error(&mut self, target: &CompactTarget, does: &str, bytes: u64, now_ns: u64) -> FetchError {
        let message = format!(
            "memory limit of {} reached, and this target {does} {:.1} MiB: have it expose fewer \
             or smaller series, or {REMEDY}",
            self.limit,
            bytes as f64 / f64::from(1 << 20),
        );
        if now_ns >= self.quiet_until_ns {
            self.quiet_until_ns = now_ns + WARNING_INTERVAL_NS;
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

    /// The error of a running scrape whose claim of `bytes` was refused.
    pub(crate) fn refusal_error(
        &mut self,
        target: &CompactTarget,
        bytes: u64,
        now_ns: u64,
    ) -> FetchError {
        let does = "needs the most of all running scrapes, at least";
        self.error(target, does, bytes, now_ns)
    }

    /// The error of a target that has to give up its series instead of being scraped.
    pub(crate) fn eviction_error(
        &mut self,
        target: &CompactTarget,
        held_bytes: u64,
        now_ns: u64,
    ) -> Option<FetchError> {
        (held_bytes >= self.eviction_threshold_bytes).then(|| {
            self.eviction_threshold_bytes = u64::MAX;
            let does = "is the largest, with a body and series of";
            self.error(target, does, held_bytes, now_ns)
        })
    }
}

/// The memory that the next scrape of a working target is expected to need: `held_bytes` for some
/// new lines, plus what a steady body needs each time for its timestamps, exemplars and histograms.
fn usual_bytes(stats: &Stats, needed_bytes: u64, held_bytes: u64) -> u64 {
    let is_steady = stats.parsed <= stats.samples_scraped / NEW_LINES_DIVISOR;
    held_bytes + u64::from(is_steady) * (needed_bytes + needed_bytes / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_body_of_new_series_needs_never_becomes_usual() {
        let usual = |parsed| {
            let stats = Stats {
                parsed,
                samples_scraped: 1_600,
                ..Stats::default()
            };
            usual_bytes(&stats, 4_000, 700)
        };
        assert_eq!([0, 100, 101, 1_600].map(usual), [5_700, 5_700, 700, 700]);
    }
}
