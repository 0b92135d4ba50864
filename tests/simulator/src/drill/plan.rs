//! Turns a seed into two or three overlapping faults.

use super::{Ms, SECOND};
use crate::network::NodeId;
use crate::random::Random;
use std::fmt;

/// The kinds of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    ReceiverAll,
    ReceiverOne,
    DiscoveryEmpty,
    DiscoveryLate,
    Unreachable,
    FullDisk,
    CrashLoop,
    Join,
    Leave,
    Rollout,
    Kill,
    KillForGood,
    Pause,
    Targets,
}

use Kind::*;

/// The faults that make one node less healthy than its peers.
pub(super) const SICKNESSES: [Kind; 6] = [
    ReceiverOne,
    DiscoveryEmpty,
    DiscoveryLate,
    Unreachable,
    FullDisk,
    CrashLoop,
];
/// The faults that kill a process.
pub(super) const KILLS: [Kind; 3] = [Kill, KillForGood, CrashLoop];
const BRIEF: [Kind; 7] = [Join, Leave, Rollout, Kill, KillForGood, Pause, Targets];
/// The faults that end or pause a process. No node gets two of them.
const STOPS: [Kind; 5] = [Leave, Kill, KillForGood, Pause, CrashLoop];

/// The number of nodes at the start. One more may join.
pub(super) const NODES: usize = 5;
/// The first fault begins after this time, when all nodes scrape.
pub(super) const WARM_MS: Ms = 12 * SECOND;

/// One fault. It lasts from `from_ms` until before `to_ms`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    /// The node that it affects; `None` for all.
    pub(super) node: Option<NodeId>,
    pub(super) from_ms: Ms,
    pub(super) to_ms: Ms,
    /// Random bits that decide the details.
    pub(super) detail: u64,
}

impl Fault {
    /// Whether a fault of discovery affects this job. Half of them affect only the first.
    pub(super) fn affects_job(&self, job: usize) -> bool {
        job == 0 || self.detail & 1 == 0
    }

    /// Whether late discovery is due to a source that reports errors. Such a source gives a
    /// restarted process no answer at all.
    pub(super) fn reports_errors(&self) -> bool {
        self.kind == DiscoveryLate && self.detail & 2 == 0
    }

    /// Whether a rollout changes the targets' labels, and not just other settings of the jobs.
    pub(super) fn relabels(&self) -> bool {
        self.kind == Rollout && self.detail & 3 != 0
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [from, until] = [self.from_ms, self.to_ms].map(super::seconds);
        write!(to, "{from}..{until} s {:?}", self.kind)?;
        self.node.map_or(Ok(()), |id| write!(to, " node-{id}"))
    }
}

/// Plans a long fault, and one or two others that begin during it.
pub(super) fn plan(random: &mut Random) -> Vec<Fault> {
    // A few runs are long enough for a sick node to try its targets again.
    let length_s = if random.chance(0.04) { 300 } else { 90 };
    let meeting_s = random.between(5, 45);
    let are_together = random.chance(0.5);
    let mut faults = Vec::<Fault>::new();
    for index in 0..random.between(2, 3) {
        // An outage makes every other fault harder to handle, so it is chosen more often.
        let mut kinds = [&[ReceiverAll; 3][..], &SICKNESSES].concat();
        if index > 0 {
            kinds = [&[ReceiverAll][..], &SICKNESSES, &BRIEF, &BRIEF].concat();
        }
        kinds.retain(|kind| faults.iter().all(|fault| fault.kind != *kind));
        let kind = kinds[random.below(kinds.len() as u64) as usize];
        let is_stopped = |id| {
            faults
                .iter()
                .any(|one| one.node == Some(id) && STOPS.contains(&one.kind))
        };
        let free =
            Vec::from_iter((0..NODES).filter(|id| !(STOPS.contains(&kind) && is_stopped(*id))));
        let node = match kind {
            ReceiverAll | Rollout | Targets => None,
            Join => Some(NODES),
            _ => random.pick(&free).copied(),
        };
        let mut between =
            |from_s: u64, to_s: u64| random.between(from_s * 20, to_s * 20) as Ms * 50;
        let from_ms = match index {
            0 => between(0, 4),
            _ if are_together => between(meeting_s, meeting_s + 1),
            _ => between(2, 46),
        };
        let to_ms = match kind {
            ReceiverAll => between(48, 65),
            Pause => from_ms + between(1, 12),
            Kill => from_ms + between(0, 22) + 200,
            _ if BRIEF.contains(&kind) => from_ms + SECOND,
            _ if index == 0 => between(length_s - 18, length_s),
            _ => between(50, length_s),
        };
        faults.push(Fault {
            kind,
            node,
            from_ms: super::START_MS + WARM_MS + from_ms,
            to_ms: super::START_MS + WARM_MS + to_ms,
            detail: random.next(),
        });
    }
    faults.sort_by_key(|fault| fault.from_ms);
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_occurs_during_another() {
        let plans = Vec::from_iter((0..200).map(|seed| plan(&mut Random::new(seed))));
        for faults in &plans {
            assert!((2..=3).contains(&faults.len()));
            let covers = |long: &Fault| faults.iter().all(|one| one.from_ms < long.to_ms);
            assert!(faults.iter().any(covers), "{faults:?}");
        }
        for kind in [&[ReceiverAll][..], &SICKNESSES, &BRIEF].concat() {
            assert!(
                plans.iter().flatten().any(|one| one.kind == kind),
                "{kind:?}"
            );
        }
    }
}
