//! Keeps one shard's account with the memory budget, and words the errors of scrapes that it fails.

use super::budget::{Budget, Claim, Limit, Owner, REMEDY};
use ringscrape_fetch::FetchError;
use ringscrape_scrape::{Need, Outcome, Stats};
use ringscrape_target::CompactTarget;
use std::sync::Arc;
use tracing::warn;

/// The `result` of a scrape that fails for lack of memory.
const CAUSE: &str = "memory_limit";
/// While the budget is full, a scrape asks it for more than this.
const UNASKED_BYTES_MIN: u64 = 16 << 10;
/// A scrape asks the budget only for more than this, or than one in `UNASKED_ONE_IN` of the limit.
const UNASKED_BYTES_MAX: u64 = 1 << 20;
const UNASKED_ONE_IN: u64 = 4_096;
/// Resident memory is read this often, and whenever scrapes have taken one in `MEASURE_ONE_IN` of
/// the limit.
const MEASURE_MS: u64 = 1_000;
const MEASURE_ONE_IN: u64 = 128;
/// Unused series are freed before their time once scrapes have taken this part of the room.
const SWEEP_ONE_IN: u64 = 4;
/// For ranking targets: what a series holds besides its text.
const SERIES_BYTES: u64 = 64;
/// A body is steady if at most one in this many of its lines is new.
const NEW_ONE_IN: u32 = 16;
/// The minimum time between two warnings of a shard.
const QUIET_NS: u64 = 60_000_000_000;

/// What a shard knows of the budget.
#[derive(Debug)]
pub(crate) struct Account {
    shard: usize,
    budget: Arc<Budget>,
    limit: Limit,
    unasked_bytes: u64,
    /// The next target that holds this much fails. `u64::MAX` unless the budget is full.
    pub(crate) fails_from_bytes: u64,
    /// The last value of `Budget::refusals` that was acted on.
    refusals: u64,
    room_bytes: u64,
    measure_at_ms: u64,
    /// The bytes that finished scrapes have needed since the last measurement, and since the last
    /// sweep.
    unmeasured_bytes: u64,
    unswept_bytes: u64,
    /// Whether a scrape has failed for lack of memory since the last sweep.
    has_failed: bool,
    quiet_until_ns: u64,
}

impl Account {
    pub(crate) fn new(shard: usize, budget: Arc<Budget>) -> Self {
        Self {
            shard,
            limit: budget.limit(),
            budget,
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

    /// Records a finished scrape that needed `needed_bytes` for a body of `body_bytes`, and
    /// updates what its target holds and usually needs. Returns whether it must give up its series.
    pub(crate) fn note(
        &mut self,
        (held, usual): (&mut u64, &mut u64),
        outcome: &Outcome,
        cause: &str,
        (needed_bytes, body_bytes): (u64, u64),
    ) -> bool {
        self.unmeasured_bytes += needed_bytes;
        if cause == CAUSE {
            (*held, *usual) = (0, 0);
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

    /// Whether the running scrape of the target at `index` may have what it needs.
    #[inline]
    pub(crate) fn covers(&self, claim: &mut Claim, index: usize, need: Need) -> bool {
        let shard = self.shard;
        claim.covers(
            &self.budget,
            need,
            Owner { shard, index },
            self.unasked_bytes,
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
        if !is_time && self.unmeasured_bytes <= self.limit.bytes / MEASURE_ONE_IN {
            return None;
        }
        self.unswept_bytes += std::mem::take(&mut self.unmeasured_bytes);
        let has_grown = self.unswept_bytes > self.room_bytes / SWEEP_ONE_IN;
        Some(is_time && (self.has_failed || self.room_bytes == 0 || has_grown))
    }

    /// Reads how much room is left. `held_bytes` has the sizes of the shard's targets.
    pub(crate) fn measure(&mut self, now_ms: u64, held_bytes: impl Iterator<Item = u64>) {
        let is_time = now_ms >= self.measure_at_ms;
        if is_time {
            self.measure_at_ms = now_ms + MEASURE_MS;
        }
        let was_full = self.room_bytes == 0;
        (self.limit, self.room_bytes) = (self.budget.limit(), self.budget.room_bytes());
        let is_full = self.room_bytes == 0;
        let share = self.limit.bytes / UNASKED_ONE_IN;
        self.unasked_bytes = match is_full {
            true => UNASKED_BYTES_MIN,
            false => share.clamp(UNASKED_BYTES_MIN, UNASKED_BYTES_MAX),
        };
        if !is_full {
            self.budget.ledger().fails_from_bytes(self.shard, 0);
            self.fails_from_bytes = u64::MAX;
        } else if is_time {
            let largest_bytes = held_bytes.max().unwrap_or(0);
            let from_bytes = (self.budget.ledger()).fails_from_bytes(self.shard, largest_bytes);
            // Fail a target only if sweeping has not helped.
            self.fails_from_bytes = if was_full { from_bytes } else { u64::MAX };
        }
    }

    pub(crate) fn note_sweep(&mut self) {
        (self.unswept_bytes, self.has_failed) = (0, false);
    }

    /// The error of a target that `does` something with `bytes`. Also logs it, unless another was
    /// logged recently.
    #[cold]
    fn error(&mut self, target: &CompactTarget, does: &str, bytes: u64, now_ns: u64) -> FetchError {
        let message = format!(
            "memory limit of {} reached, and this target {does} {:.1} MiB: have it expose fewer \
             or smaller series, or {REMEDY}",
            self.limit,
            bytes as f64 / f64::from(1 << 20),
        );
        if now_ns >= self.quiet_until_ns {
            self.quiet_until_ns = now_ns + QUIET_NS;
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
    pub(crate) fn refusal(
        &mut self,
        target: &CompactTarget,
        bytes: u64,
        now_ns: u64,
    ) -> FetchError {
        let does = "needs the most of all running scrapes, at least";
        self.error(target, does, bytes, now_ns)
    }

    /// The error of a target that has to give up its series instead of being scraped.
    pub(crate) fn eviction(
        &mut self,
        target: &CompactTarget,
        held_bytes: u64,
        now_ns: u64,
    ) -> Option<FetchError> {
        (held_bytes >= self.fails_from_bytes).then(|| {
            self.fails_from_bytes = u64::MAX;
            let does = "is the largest, with a body and series of";
            self.error(target, does, held_bytes, now_ns)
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
