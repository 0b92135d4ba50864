//! Turns a seed into a schedule of overlapping faults.

use std::fmt;

use clap::ValueEnum;
use serde::Serialize;

/// Milliseconds. In a fault schedule and in the records of its run, times count from the start of
/// the schedule.
pub(super) type Ms = i64;
pub(super) const SECOND: Ms = 1000;

/// The schedule is divided into episodes of about this length, each with two or three overlapping
/// faults.
const EPISODE: Ms = 90 * SECOND;
/// A fault schedule never reduces the cluster to fewer nodes than this.
const NODES_MIN: usize = 3;

/// The kinds of fault that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
pub(super) enum Kind {
    ReceiverAll,
    ReceiverOne,
    DiscoveryEmpty,
    DiscoveryLate,
    Unreachable,
    FullDisk,
    Join,
    Leave,
    Rollout,
    Kill,
    KillForGood,
    Pause,
    Targets,
}

impl Kind {
    /// Whether this kind of fault lasts for a while, so that other faults can happen during it.
    fn lasts(self) -> bool {
        use Kind::*;
        matches!(
            self,
            ReceiverAll | ReceiverOne | DiscoveryEmpty | DiscoveryLate | Unreachable | FullDisk
        )
    }

    /// Whether this kind of fault stops a node's process, temporarily or permanently.
    fn stops(self) -> bool {
        matches!(
            self,
            Kind::Leave | Kind::Kill | Kind::KillForGood | Kind::Pause
        )
    }
}

/// One fault. Times count from the start of the schedule.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    /// The node that the fault affects, counted from 1, or 0 if it affects all nodes.
    pub(super) node: usize,
    pub(super) from: Ms,
    pub(super) to: Ms,
    /// A random number that decides the fault's details: how the receiver fails, or which targets
    /// change.
    pub(super) detail: u64,
}

impl Fault {
    /// Whether the receiver closes connections during its outage instead of answering 503.
    pub(super) fn hangs_up(&self) -> bool {
        self.detail % 2 == 1
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self
            .kind
            .to_possible_value()
            .expect("BUG: a kind of fault has no command-line name");
        write!(
            out,
            "{}..{} s {}",
            self.from / SECOND,
            self.to / SECOND,
            kind.get_name()
        )?;
        if self.node != 0 {
            write!(out, " node-{}", self.node)?;
        }
        match self.kind {
            Kind::ReceiverAll | Kind::ReceiverOne if self.hangs_up() => write!(out, " (closed)"),
            Kind::ReceiverAll | Kind::ReceiverOne => write!(out, " (503)"),
            _ => Ok(()),
        }
    }
}

/// The `protocol` of the nodes, if they send OTLP instead of remote write.
pub(super) fn otlp(seed: u64) -> Option<&'static str> {
    let mut dice = Dice(!seed, 0);
    (dice.below(3) == 0).then(|| ["otlp/http", "otlp/grpc"][usize::from(dice.below(2) == 0)])
}

/// Random numbers that depend only on the seed.
struct Dice(u64, u64);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.1 += 1;
        (xxhash_rust::xxh3::xxh3_64_with_seed(&self.1.to_le_bytes(), self.0) % bound as u64)
            as usize
    }

    fn between(&mut self, low: Ms, high: Ms) -> Ms {
        low + self.below((high - low + 1) as usize) as Ms
    }

    fn pick<T: Copy>(&mut self, items: impl Iterator<Item = T>) -> Option<T> {
        let items = Vec::from_iter(items);
        (!items.is_empty()).then(|| items[self.below(items.len())])
    }
}

struct Planner {
    dice: Dice,
    /// The nodes that run at the start of the current group of overlapping faults and are not
    /// removed by one of them.
    members: Vec<usize>,
    /// The highest number of a node so far.
    highest: usize,
    faults: Vec<Fault>,
}

/// Plans faults that all end within `length`. Uses only the kinds in `only`, or all kinds if `only`
/// is empty.
pub(super) fn plan(seed: u64, nodes: usize, length: Ms, only: &[Kind]) -> Vec<Fault> {
    let kinds = if only.is_empty() {
        Kind::value_variants()
    } else {
        only
    };
    let mut planner = Planner {
        dice: Dice(seed, 0),
        members: (1..=nodes).collect(),
        highest: nodes,
        faults: Vec::new(),
    };
    let episodes = (length / EPISODE).max(1);
    for index in 0..episodes {
        planner.episode(kinds, index * (length / episodes), length / episodes);
    }
    planner.faults.sort_by_key(|fault| fault.from);
    planner.faults
}

impl Planner {
    /// Plans one episode: a long-lasting fault, if `kinds` has one, and further faults that start
    /// almost together during it.
    fn episode(&mut self, kinds: &[Kind], start: Ms, length: Ms) {
        let percent = |share: Ms| start + length * share / 100;
        let mut episode: Vec<Fault> = Vec::new();
        let meeting = self.dice.between(percent(15), percent(45));
        for _ in 0..2 + self.dice.below(2) {
            let lead = episode.is_empty() && kinds.iter().any(|kind| kind.lasts());
            let open = kinds.iter().copied().filter(|&kind| {
                (kind.lasts() || !lead)
                    && self.allows(kind)
                    && episode.iter().all(|fault| fault.kind != kind)
            });
            // A receiver outage makes every other fault harder to handle, so it is chosen more
            // often as the first fault.
            let outage = kinds
                .iter()
                .copied()
                .filter(|&kind| lead && kind == Kind::ReceiverAll);
            let open = Vec::from_iter(open.chain(outage.cycle().take(2)));
            let Some(kind) = self.dice.pick(open.into_iter()) else {
                break;
            };
            let from = match lead {
                true => self.dice.between(percent(2), percent(8)),
                false => meeting - self.dice.between(0, 1400),
            };
            let to = match kind {
                Kind::ReceiverAll => self.dice.between(percent(50), percent(70)),
                // The first, long-lasting fault must outlast the time that the cluster is allowed
                // for working around a faulty node.
                _ if lead => self.dice.between(percent(80), percent(97)),
                _ if kind.lasts() => self.dice.between(percent(55), percent(97)),
                Kind::Pause => from + self.dice.between(1500, 12 * SECOND),
                Kind::Kill => from + self.dice.between(1500, length / 4),
                _ => from + 5 * SECOND,
            };
            let node = self.victim(kind, &episode);
            if matches!(kind, Kind::Leave | Kind::KillForGood) {
                self.members.retain(|&member| member != node);
            }
            let detail = self.dice.below(1 << 16) as u64;
            episode.push(Fault {
                kind,
                node,
                from,
                to,
                detail,
            });
        }
        let joined = episode.iter().filter(|fault| fault.kind == Kind::Join);
        self.members.extend(joined.map(|fault| fault.node));
        self.faults.extend(episode);
    }

    fn allows(&self, kind: Kind) -> bool {
        let spare = self.members.len() > NODES_MIN;
        match kind {
            Kind::Leave => spare,
            // Kill at most one node permanently: it still counts towards the cluster's size, and
            // the running nodes must remain a majority.
            Kind::KillForGood => spare && self.faults.iter().all(|fault| fault.kind != kind),
            _ => true,
        }
    }

    /// Chooses the node that a fault affects. A node is never stopped by two faults of the same
    /// `episode` (group of overlapping faults).
    fn victim(&mut self, kind: Kind, episode: &[Fault]) -> usize {
        match kind {
            Kind::ReceiverAll | Kind::Rollout | Kind::Targets => 0,
            Kind::Join => {
                self.highest += 1;
                self.highest
            }
            _ => {
                let stopped = |node| {
                    episode
                        .iter()
                        .any(|fault| fault.node == node && fault.kind.stops())
                };
                let free = self
                    .members
                    .iter()
                    .copied()
                    .filter(|&node| !(kind.stops() && stopped(node)));
                self.dice
                    .pick(free)
                    .expect("BUG: no node is left for the fault to affect")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_decides_the_schedule() {
        assert_eq!(plan(1, 5, 180_000, &[]), plan(1, 5, 180_000, &[]));
        assert_ne!(plan(1, 5, 180_000, &[]), plan(2, 5, 180_000, &[]));
    }

    #[test]
    fn two_or_three_faults_overlap_and_all_end() {
        for seed in 0..500 {
            for (nodes, length) in [(3, 30_000), (5, 180_000), (4, 900_000)] {
                let faults = plan(seed, nodes, length, &[]);
                let mut gone = Vec::new();
                for index in 0..(length / EPISODE).max(1) {
                    let episode =
                        Vec::from_iter(faults.iter().filter(|fault| fault.from / EPISODE == index));
                    assert!((2..=3).contains(&episode.len()), "{seed}");
                    let last = episode.last().unwrap().from;
                    assert!(
                        episode
                            .iter()
                            .all(|fault| last < fault.to && fault.to <= length),
                        "{seed}"
                    );
                    assert!(
                        episode.iter().all(|fault| !gone.contains(&fault.node)),
                        "{seed}"
                    );
                    let removed = episode
                        .iter()
                        .filter(|fault| matches!(fault.kind, Kind::Leave | Kind::KillForGood));
                    gone.extend(removed.map(|fault| fault.node));
                }
                let joined = faults
                    .iter()
                    .filter(|fault| fault.kind == Kind::Join)
                    .count();
                assert!(nodes + joined - gone.len() >= NODES_MIN, "{seed}");
            }
        }
    }

    #[test]
    fn twenty_seeds_have_every_kind() {
        let faults = Vec::from_iter((1..=20).flat_map(|seed| plan(seed, 5, 180_000, &[])));
        for kind in Kind::value_variants() {
            assert!(faults.iter().any(|fault| fault.kind == *kind), "{kind:?}");
        }
    }

    #[test]
    fn kinds_can_be_chosen() {
        let only = [Kind::Join, Kind::Leave];
        let faults = plan(1, 5, 180_000, &only);
        assert_eq!(faults.len(), 4);
        assert!(faults.iter().all(|fault| only.contains(&fault.kind)));
    }
}
