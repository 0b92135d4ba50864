//! Turns a seed into two or three overlapping faults.

use super::setup::Setup;
use super::targets::TENANTS;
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
    RestartAll,
    Reload,
    Kill,
    KillForGood,
    Pause,
    Targets,
    /// A node stops, and one with an empty disk follows. Only long runs have this and the next.
    Replace,
    /// A node is killed, and one with an empty disk and a new name follows.
    Spot,
    /// A node is killed, and its disk returns under a new name.
    Rename,
    HungDisk,
    /// A node reaches its targets and the receiver, but no peer.
    Partition,
    /// Some responses of the peers and the receiver do not reach a node.
    LostResponses,
    /// A process runs only now and then.
    Starved,
    /// Each request takes a node far more time. Only large runs have this.
    Throttled,
}

use Kind::*;

/// What a restart or a reload changes in the first entry of `remote_write`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Name,
    Url,
    Token,
    Tuning,
}

/// How the receiver fails for all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outage {
    Unreached,
    Unavailable,
    RateLimited,
}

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
pub(super) const KILLS: [Kind; 5] = [Kill, KillForGood, CrashLoop, Spot, Rename];
/// The faults for which peers may take a running process for dead.
pub(super) const SILENCES: [Kind; 3] = [Pause, Partition, Starved];
/// The faults that bring a new configuration. A run has at most one.
pub(super) const RESTARTS: [Kind; 3] = [Rollout, RestartAll, Reload];
const BRIEF: [Kind; 8] = [
    Join,
    Leave,
    Rollout,
    RestartAll,
    Kill,
    KillForGood,
    Pause,
    Targets,
];
/// The faults that end or pause a process. No node gets two of them.
const STOPS: [Kind; 5] = [Leave, Kill, KillForGood, Pause, CrashLoop];

/// The number of nodes at the start, except in large runs. One more may join.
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
    /// restarted process no response at all.
    pub(super) fn reports_errors(&self) -> bool {
        self.kind == DiscoveryLate && self.detail & 2 == 0
    }

    /// One of `count` choices, which is independent of those made from another `byte`.
    fn choice(&self, byte: usize, count: u8) -> usize {
        usize::from(self.detail.to_le_bytes()[byte] % count)
    }

    /// Whether a rollout changes the settings of the jobs.
    pub(super) fn changes_jobs(&self) -> bool {
        self.kind == Rollout && self.choice(0, 6) < 3
    }

    /// Whether it changes the targets' labels with them.
    pub(super) fn relabels(&self) -> bool {
        self.kind == Rollout && self.choice(0, 6) < 2
    }

    /// Whether a rollout gives each node an empty disk.
    pub(super) fn discards_disks(&self) -> bool {
        self.kind == Rollout && self.choice(1, 2) == 1
    }

    /// Whether all nodes are killed for a restart, instead of stopped.
    pub(super) fn kills_all(&self) -> bool {
        self.kind == RestartAll && self.choice(1, 2) == 1
    }

    pub(super) fn change(&self) -> Option<Change> {
        let all = [Change::Name, Change::Url, Change::Token, Change::Tuning];
        let choices = if self.kind == Reload { 4 } else { 6 };
        all.get(self.choice(2, choices)).copied()
    }

    /// How many shards a restart adds. The count goes round from 3 to 1.
    pub(super) fn more_shards(&self) -> usize {
        self.choice(3, 5).saturating_sub(2) * usize::from(self.kind != Reload)
    }

    pub(super) fn outage(&self) -> Outage {
        [Outage::Unreached, Outage::Unavailable, Outage::RateLimited][self.choice(0, 3)]
    }

    /// Whether an outage affects a URL of a store, and a tenant there. Half of them affect only the
    /// first of the stores, URLs and tenants.
    pub(super) fn affects(&self, setup: &Setup, to: (usize, usize), tenant: Option<&str>) -> bool {
        let is_first_tenant = !setup.entries[to.0].has_tenants || tenant == Some(TENANTS[0]);
        self.choice(1, 2) == 0 || to == (0, 0) && is_first_tenant
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [from, until] = [self.from_ms, self.to_ms].map(super::seconds);
        write!(to, "{from}..{until} s {:?}", self.kind)?;
        if self.kind == ReceiverAll {
            let part = [" of all", " of the first"][self.choice(1, 2)];
            write!(to, " {:?}{part}", self.outage())?;
        } else if RESTARTS.contains(&self.kind) {
            write!(to, " {:?} +{} shards", self.change(), self.more_shards())?;
        }
        let details = [
            (self.changes_jobs(), " new jobs"),
            (self.relabels(), " and labels"),
            (self.discards_disks(), " empty disks"),
            (self.kills_all(), " killed"),
        ];
        for (_, text) in details.iter().filter(|(is_so, _)| *is_so) {
            to.write_str(text)?;
        }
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
        let mut kinds = [&[ReceiverAll; 6][..], &SICKNESSES].concat();
        if index > 0 {
            kinds = [
                &[ReceiverAll][..],
                &SICKNESSES,
                &BRIEF,
                &BRIEF,
                &[Rollout; 3],
            ]
            .concat();
        }
        kinds.retain(|kind| faults.iter().all(|fault| fault.kind != *kind));
        if faults.iter().any(|fault| RESTARTS.contains(&fault.kind)) {
            kinds.retain(|kind| !RESTARTS.contains(kind));
        }
        let kind = kinds[random.below(kinds.len() as u64) as usize];
        let is_stopped = |id| {
            faults
                .iter()
                .any(|fault| fault.node == Some(id) && STOPS.contains(&fault.kind))
        };
        let free =
            Vec::from_iter((0..NODES).filter(|id| !(STOPS.contains(&kind) && is_stopped(*id))));
        let node = match kind {
            ReceiverAll | Rollout | RestartAll | Targets => None,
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

/// Plans a reload for some of the runs that have no restart. It takes up to 20 s to reach all
/// nodes.
pub(super) fn reload(faults: &[Fault], random: &mut Random) -> Option<Fault> {
    let has_restart = faults.iter().any(|fault| RESTARTS.contains(&fault.kind));
    let from_ms = super::START_MS + WARM_MS + random.between(40, 46 * 20) as Ms * 50;
    (!has_restart && random.chance(0.4)).then(|| Fault {
        kind: Reload,
        node: None,
        from_ms,
        to_ms: from_ms + random.between(0, 20) as Ms * SECOND,
        detail: random.next(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_occurs_during_another() {
        let plans = Vec::from_iter((0..200).map(|seed| plan(&mut Random::new(seed))));
        for faults in &plans {
            assert!((2..=3).contains(&faults.len()));
            let covers = |long: &Fault| faults.iter().all(|fault| fault.from_ms < long.to_ms);
            assert!(faults.iter().any(covers), "{faults:?}");
        }
        for kind in [&[ReceiverAll][..], &SICKNESSES, &BRIEF].concat() {
            assert!(
                plans.iter().flatten().any(|fault| fault.kind == kind),
                "{kind:?}"
            );
        }
    }
}
