//! Checks rule 3 (freshness): every target has a recent sample at the receiver, except during the
//! recovery time allowed for a fault.

use super::{CATCH_UP, Rule, Verdict};
use crate::faults::evidence::{Evidence, INTERVAL, Ms, SECOND};
use crate::faults::plan::{Fault, Kind};

/// The greatest age at which a sample counts as recent: two scrape intervals, plus time to fill and
/// send a request.
const AGE_MAX: Ms = 2 * INTERVAL + 8 * SECOND;
/// How long the cluster may take to work around a faulty node.
const SICK: Ms = 60 * SECOND;

/// Whether `fault` excuses targets that have no recent sample at time `at`.
fn allows(fault: &Fault, at: Ms) -> bool {
    let deadline = match fault.kind {
        Kind::ReceiverAll => fault.to + CATCH_UP,
        Kind::ReceiverOne => (fault.to + CATCH_UP).min(fault.from + SICK),
        Kind::Join | Kind::Leave | Kind::Rollout | Kind::Targets => return false,
        _ => fault.from + SICK,
    };
    (fault.from..deadline).contains(&at)
}

pub(super) fn check(evidence: &Evidence, verdict: &mut Verdict) {
    // A new target's age counts from when it was added, so its first sample has the usual deadline.
    let mut newest = Vec::from_iter(evidence.targets.iter().map(|life| life.added));
    let mut arrivals = evidence.traffic.arrivals.iter().peekable();
    let mut stale = Vec::new();
    let mut checked = 0;
    let mut oldest = 0;
    for at in (0..=evidence.end).step_by(SECOND as usize) {
        while let Some(arrival) = arrivals.next_if(|arrival| arrival.at <= at) {
            if let Some(newest) = newest.get_mut(arrival.target) {
                *newest = arrival.timestamp.max(*newest);
            }
        }
        if evidence.faults.iter().any(|fault| allows(fault, at)) {
            continue;
        }
        checked += 1;
        for (target, life) in evidence.targets.iter().enumerate() {
            if life.removed.is_none_or(|removed| at < removed) {
                let age = at - newest[target];
                oldest = oldest.max(age);
                stale.extend((age > AGE_MAX).then_some((target, at)));
            }
        }
    }
    verdict.add_runs(
        Rule::Freshness,
        "target-seconds without a fresh sample",
        stale,
    );
    verdict.summary_stats.push(format!(
        "newest sample at most {} s old during the {checked} s checked",
        oldest / SECOND
    ));
}
