//! Checks rule 3: outside the time that a fault is given, every target has a recent sample.

use super::{CATCH_UP, Rule, Verdict};
use crate::faults::evidence::{Evidence, INTERVAL, Ms, SECOND};
use crate::faults::plan::{Fault, Kind};

/// The greatest age of a fresh sample: two intervals, and time to fill and send a request.
const AGE_MAX: Ms = 2 * INTERVAL + 8 * SECOND;
/// How long the cluster may take to work around a sick node.
const SICK: Ms = 60 * SECOND;

/// Whether `fault` allows stale targets at `at`.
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
    // A new target is given as long for its first sample as for any other.
    let mut newest = Vec::from_iter(evidence.targets.iter().map(|life| life.added));
    let mut arrivals = evidence.traffic.arrivals.iter().peekable();
    let (mut stale, mut checked, mut oldest) = (Vec::new(), 0, 0);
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
    verdict.figures.push(format!(
        "age at most {} s in {checked} s checked",
        oldest / SECOND
    ));
}
