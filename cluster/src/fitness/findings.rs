//! Decides when a fault has lasted long enough to give up targets, and when to take them back.

use super::judge::{Fault, Symptom};
use super::report::Report;
use std::collections::{BTreeMap, BTreeSet};

/// The wait before taking targets back doubles each time that a fault returns, at most this many
/// times.
const DOUBLINGS_MAX: u32 = 4;
/// After this long without a fault, the wait before taking targets back returns to its initial
/// length.
const BACKOFF_RESET_MS: u64 = 3_600_000;

/// The faults that this node has, or had until recently.
#[derive(Debug, Default)]
pub(super) struct FaultTracker {
    faults: BTreeMap<Fault, Finding>,
    /// How often this node has recently taken its targets back after a fault, and when it last did
    /// so.
    recoveries: u32,
    recovered_ms: u64,
    /// The time between two polls of discovery, by job id, for the jobs whose sources poll.
    poll_intervals_ms: BTreeMap<u64, u64>,
    /// When the process first compared itself with its peers.
    first_comparison_ms: Option<u64>,
    /// The jobs for which this node has, at some time, discovered at least half as many targets as
    /// a peer.
    matched_jobs: BTreeSet<u64>,
}

#[derive(Debug)]
struct Finding {
    first_ms: u64,
    last_ms: u64,
    is_confirmed: bool,
}

/// Two delays in seconds: how long a fault must last before targets are given up, and how long it
/// must be gone before they are taken back.
fn delays_s(fault: &Fault) -> (u64, u64) {
    match fault {
        Fault::Receiver(_) => (10, 30),
        Fault::Wal => (4, 30),
        // A node that has given up its targets cannot tell whether they would respond again, so it
        // takes them back after a while to find out.
        Fault::Targets => (10, 120),
        // For the next two faults, targets are taken back as soon as the fault is gone. A crash
        // loop counts as over only after some uptime anyway, and discovery that had never responded
        // is fine after its first response.
        Fault::CrashLoop => (0, 0),
        Fault::Discovery(_, Symptom::NoResponse) => (4, 0),
        // Wait longer here: nodes poll their discovery source at different times, so their targets
        // differ for a while after every change.
        Fault::Discovery(_, Symptom::TooFewTargets | Symptom::Failing) => (35, 30),
        // The time between two polls is added to this delay.
        Fault::Discovery(_, Symptom::Differs) => (24, 30),
    }
}

impl FaultTracker {
    /// Sets the time between two polls of discovery, by job id. A node's discovery does not count
    /// as outdated before its next poll was due.
    pub(super) fn set_poll_intervals_ms(&mut self, polls_ms: BTreeMap<u64, u64>) {
        self.poll_intervals_ms = polls_ms;
    }

    /// Records the jobs for which this node has discovered at least half as many targets as a peer
    /// with the same settings.
    pub(super) fn record_matches(&mut self, own: &Report, peers: &[Option<&Report>]) {
        self.matched_jobs.retain(|id| own.jobs.contains_key(id));
        for (id, job) in own.jobs.iter().filter(|(_, job)| job.has_answered) {
            let theirs = peers.iter().flatten().filter_map(|peer| peer.jobs.get(id));
            let mut known = theirs.filter(|report| report.hash == job.hash && report.has_answered);
            if known.any(|report| report.discovered <= 2 * job.discovered) {
                self.matched_jobs.insert(*id);
            }
        }
    }

    /// Records the faults that a comparison with the peers has found. `now_ms` is monotonic.
    pub(super) fn observe(&mut self, faults: &BTreeSet<Fault>, now_ms: u64) {
        debug_assert!(
            self.faults
                .values()
                .all(|finding| finding.last_ms <= now_ms)
        );
        if self.faults.is_empty() && now_ms - self.recovered_ms > BACKOFF_RESET_MS {
            self.recoveries = 0;
        }
        let first_ms = *self.first_comparison_ms.get_or_insert(now_ms);
        for fault in faults {
            let finding = self.faults.entry(fault.clone()).or_insert(Finding {
                first_ms: now_ms,
                last_ms: now_ms,
                is_confirmed: false,
            });
            finding.last_ms = now_ms;
            let poll_ms = match fault {
                Fault::Discovery(id, Symptom::Differs) => self.poll_intervals_ms.get(id).copied(),
                _ => None,
            };
            // If discovery has missed most targets since the process started, use the short delay
            // of a discovery that never responded. Otherwise this node's targets would go unscraped
            // for the long delay after each restart. During a rollout of new settings the first
            // comparison cannot show the fault yet, so `matched_jobs` is checked too.
            let like = match fault {
                Fault::Discovery(id, Symptom::TooFewTargets)
                    if finding.first_ms == first_ms || !self.matched_jobs.contains(id) =>
                {
                    &Fault::Discovery(*id, Symptom::NoResponse)
                }
                _ => fault,
            };
            let delay_ms = (delays_s(like).0 * 1_000).saturating_add(poll_ms.unwrap_or(0));
            finding.is_confirmed |= now_ms - finding.first_ms >= delay_ms;
        }
        let mut has_returned = false;
        self.faults.retain(|fault, finding| {
            let wait_ms = (delays_s(fault).1 * 1_000) << self.recoveries;
            let is_recent = finding.is_confirmed && now_ms - finding.last_ms < wait_ms;
            let stays = faults.contains(fault) || is_recent;
            has_returned |= !stays && finding.is_confirmed && wait_ms > 0;
            stays
        });
        if has_returned {
            self.recoveries = (self.recoveries + 1).min(DOUBLINGS_MAX);
            self.recovered_ms = now_ms;
        }
    }

    /// Forgets the faults that match `is_dismissed` at once, without the usual delay.
    pub(super) fn dismiss(&mut self, is_dismissed: impl Fn(&Fault) -> bool) {
        self.faults.retain(|fault, _| !is_dismissed(fault));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.faults.is_empty()
    }

    /// The faults for which this node gives up targets.
    pub(super) fn confirmed(&self) -> impl Iterator<Item = &Fault> {
        let confirmed = self
            .faults
            .iter()
            .filter(|(_, finding)| finding.is_confirmed);
        confirmed.map(|(fault, _)| fault)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fitness::JobReport;

    /// The seconds at which the node gives up its targets or takes them back.
    fn switches(seconds: u64, is_sick: impl Fn(u64, bool) -> bool) -> Vec<u64> {
        let mut findings = FaultTracker::default();
        let mut is_out = false;
        let has_switched = |second: &u64| {
            let faults = BTreeSet::from_iter(is_sick(*second, is_out).then_some(Fault::Wal));
            findings.observe(&faults, second * 1_000);
            let now = findings.confirmed().next().is_some();
            std::mem::replace(&mut is_out, now) != now
        };
        (0..seconds).filter(has_switched).collect()
    }

    #[test]
    fn short_faults_move_nothing_and_a_long_one_moves_targets_once() {
        assert_eq!(switches(100, |second, _| second % 5 < 3), [0; 0]);
        assert_eq!(switches(100, |second, _| second <= 20), [4, 50]);
    }

    #[test]
    fn discovery_is_late_only_after_its_next_poll_was_due() {
        let faults = [Fault::Discovery(7, Symptom::Differs)].into();
        for (polls_ms, expected) in [(None, 24), (Some((7, 60_000)), 84)] {
            let mut findings = FaultTracker::default();
            findings.set_poll_intervals_ms(BTreeMap::from_iter(polls_ms));
            let is_confirmed = |second: &u64| {
                findings.observe(&faults, second * 1_000);
                findings.confirmed().next().is_some()
            };
            assert_eq!((0..200).find(is_confirmed), Some(expected));
        }
    }

    #[test]
    fn discovery_that_is_empty_from_the_start_is_not_waited_for() {
        let empty = |hash| {
            let job = JobReport {
                hash,
                has_answered: true,
                ..JobReport::default()
            };
            Report {
                jobs: [(7, job)].into(),
                ..Report::default()
            }
        };
        for (from, peer_settings, expected) in [(0, 1, 4), (1, 1, 36), (20, 2, 24)] {
            let mut findings = FaultTracker::default();
            findings.record_matches(&empty(1), &[Some(&empty(peer_settings))]);
            let is_confirmed = |second: &u64| {
                let fault =
                    (*second >= from).then_some(Fault::Discovery(7, Symptom::TooFewTargets));
                findings.observe(&BTreeSet::from_iter(fault), second * 1_000);
                findings.confirmed().next().is_some()
            };
            assert_eq!((0..200).find(is_confirmed), Some(expected));
        }
    }

    #[test]
    fn a_fault_that_shows_only_under_load_is_tried_less_and_less_often() {
        let expected = [4, 34, 39, 99, 104, 224, 229, 469, 474, 954, 959];
        assert_eq!(switches(1_000, |_, is_out| !is_out), expected);
    }
}
