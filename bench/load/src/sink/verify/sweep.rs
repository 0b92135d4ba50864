//! Scans all series for the defects that only show when a whole target is considered.

use super::{CHANGING, ENDED, STAMPED, Verifier};
use crate::sink::report::{Completeness, Findings};
use crate::sink::table::Series;
use crate::sink::targets::Target;

/// The number of samples missing from a constant series between its first and last sample.
pub(super) fn shortfall(state: &Series, target: &Target) -> u64 {
    if state.flags & CHANGING != 0 || state.first == 0 {
        return 0;
    }
    let due = Target::between(&target.scrapes, state.first - 1, state.last + 1) as u64;
    due.saturating_sub(u64::from(state.samples))
}

impl Verifier {
    /// All verification failures so far, including those that only show when a whole target is
    /// considered.
    ///
    /// The requests of one scrape arrive in any order. So a series that stopped is reported as
    /// missing its staleness marker only if at least two later scrapes of its target arrived, the
    /// first of them before `settled_ms`. This costs a pass over all series.
    pub fn sweep(&self, settled_ms: i64) -> Findings {
        let mut findings = self.findings;
        let since = |base| settled_ms.saturating_sub(base).clamp(0, u32::MAX.into()) as u32;
        let settled = self.base_ms.map_or(0, since);
        for state in self.table.iter() {
            if !state.class.is_of_page() || state.last == 0 {
                continue;
            }
            let target = self.targets.get(state.target);
            findings.gaps += shortfall(state, target);
            if state.flags & (ENDED | STAMPED) == 0 {
                let scrapes = &target.scrapes;
                let next = scrapes.partition_point(|at| *at <= state.last);
                let ended = scrapes.len() - next >= 2 && scrapes[next] < settled;
                findings.missing_markers += u64::from(ended);
            }
        }
        if let Some(replayed) = &self.replayed {
            findings.gaps += replayed.missing(settled);
        }
        for ((target, last, at), series) in &self.suspects {
            if !self.targets.get(*target).explains_absence(*last, *at) {
                findings.false_markers += series;
            }
        }
        findings
    }

    /// Compares what arrived with what was expected. Pass 0 if the expected number of targets or
    /// series is unknown.
    pub fn completeness(&self, targets_expected: u64, series_expected: u64) -> Completeness {
        let interval = f64::from(self.expect.scrape_interval_ms.max(1));
        let mut all = Completeness {
            targets_expected,
            samples_seen: self.totals.fleet,
            ..Completeness::default()
        };
        for target in &self.targets.list {
            let (Some(first), Some(last)) = (target.scrapes.first(), target.scrapes.last()) else {
                continue;
            };
            all.targets_seen += 1;
            all.slots_expected += (f64::from(last - first) / interval).round() as u64 + 1;
            all.slots_seen += target.scrapes.len() as u64;
            all.slots_failed += Target::between(&target.failures, *first, *last) as u64;
        }
        all.samples_expected = all.slots_seen * series_expected;
        let missing = targets_expected.saturating_sub(all.targets_seen);
        let mean = all.slots_expected as f64 / all.targets_seen.max(1) as f64;
        let due = all.slots_expected as f64 + missing as f64 * mean.max(1.0);
        all.share = if due > 0.0 {
            (all.slots_seen as f64 / due).min(1.0)
        } else {
            0.0
        };
        all
    }

    /// The number of `up` samples with value 1, and with value 0.
    pub fn ups_and_downs(&self) -> (u64, u64) {
        let sum = |count: fn(&Target) -> u64| self.targets.list.iter().map(count).sum();
        (
            sum(|target| target.ups),
            sum(|target| target.failures.len() as u64),
        )
    }

    /// The number of series seen, and the heap bytes of the table that holds them.
    pub fn series(&self) -> (u64, u64) {
        (self.table.len() as u64, self.table.heap_bytes() as u64)
    }
}
