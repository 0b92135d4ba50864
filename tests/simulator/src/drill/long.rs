//! Plans the runs whose faults end on either side of the product's time limits.

use super::plan::{Fault, Kind, NODES};
use super::{Drill, Ms, SECOND, START_MS};
use crate::random::Random;
use std::ops::Range;

const MINUTE: Ms = 60 * SECOND;
const HOUR: Ms = 60 * MINUTE;
const DAY: Ms = 24 * HOUR;
/// The time from one replacement to the next, and the least between two other troubles.
const GAP_MS: Ms = 45 * SECOND;

/// What only such a run has.
#[derive(Debug, Default)]
pub(super) struct Long {
    /// How long it takes to copy a WAL.
    pub(super) copy_ms: Ms,
    /// How much longer than usual the nodes may take to send the backlog.
    pub(super) catch_up_ms: Ms,
    /// `--storage.retention-time`.
    pub(super) retention_ms: Option<Ms>,
    /// The earliest end of the run.
    pub(super) until_ms: Ms,
}

/// Lays troubles out one after another. Its times count from the start of the run.
struct Planner {
    random: Random,
    faults: Vec<Fault>,
    at_ms: Ms,
    /// When each node may be given its next fault.
    free_ms: [Ms; NODES],
}

fn pick<T: Copy>(random: &mut Random, all: &[T]) -> T {
    all[random.below(all.len() as u64) as usize]
}

impl Planner {
    fn new(random: Random, outage: Range<Ms>) -> Self {
        let mut this = Self {
            random,
            faults: Vec::new(),
            at_ms: outage.start,

            free_ms: [0; NODES],
        };
        this.add(Kind::ReceiverAll, None, outage.end - outage.start);
        this
    }

    fn add(&mut self, kind: Kind, node: Option<usize>, length_ms: Ms) {
        self.faults.push(Fault {
            kind,
            node,
            from_ms: START_MS + self.at_ms,
            to_ms: START_MS + self.at_ms + length_ms,
            detail: self.random.next(),
        });
    }

    /// Adds a fault of one node, and returns when that is free again.
    fn afflict(&mut self, kind: Kind, length_ms: Ms) -> Ms {
        let free = Vec::from_iter((0..NODES).filter(|id| self.free_ms[*id] <= self.at_ms));
        let id = pick(&mut self.random, &free);
        self.add(kind, Some(id), length_ms);
        self.free_ms[id] = self.at_ms + length_ms + GAP_MS;
        self.free_ms[id]
    }

    /// Replaces nodes one at a time, after a planned stop or a kill.
    fn replace(&mut self, kind: Kind, count: usize) {
        for _ in 0..count {
            self.at_ms = self.afflict(kind, 10 * SECOND);
        }
    }

    /// Adds one of the other troubles, and a replacement during it if that is wanted.
    fn trouble(&mut self, has_replacement: bool) {
        let all: [(Kind, &[Ms]); 6] = [
            (Kind::Kill, &[20, 45, 240, 360, 3_900]),
            (Kind::Rename, &[10, 45, 360]),
            (Kind::HungDisk, &[5, 20, 50, 400]),
            (Kind::Partition, &[1, 10, 40, 90, 400]),
            (Kind::LostResponses, &[20, 90]),
            (Kind::Starved, &[20, 60]),
        ];
        let (kind, lengths_s) = pick(&mut self.random, &all);
        let length_ms = pick(&mut self.random, lengths_s) * SECOND;
        let over_ms = self.afflict(kind, length_ms);
        self.at_ms += pick(&mut self.random, &[2, 8, 15]) * SECOND;
        self.replace(Kind::Replace, has_replacement.into());
        self.at_ms = self.at_ms.max(over_ms);
    }

    fn roll(&mut self) {
        self.add(Kind::Rollout, None, SECOND);
        self.at_ms += GAP_MS;
    }
}

/// Each WAL waits for the one before it, whose holder looks at it once a second.
pub(super) fn catch_up_ms(outage_ms: Ms, wals: usize) -> Ms {
    (outage_ms / 100 / SECOND + 2 * wals as Ms) * SECOND
}

impl Drill {
    /// Plans one outage, with a rollout, replacements and other troubles in it and after it.
    pub(super) fn plan_long(&mut self) {
        let mut random = self.random.fork();
        let outage_ms = match random.below(100) {
            0 => 26 * HOUR,
            _ => pick(&mut random, &[1, 4, 4, 8, 8, 20, 55, 80]) * MINUTE,
        };
        let count = pick(&mut random, &[0, 1, 1, 2, 3, 8, 8, 24]);
        let interval_ms = if outage_ms > 30 * MINUTE {
            MINUTE
        } else {
            10 * SECOND
        };
        let retentions = [None, None, Some(outage_ms / 2), Some(2 * outage_ms)];
        self.long = Long {
            copy_ms: pick(&mut random, &[0, 2, 20]) * SECOND / (count as Ms).max(1),
            catch_up_ms: catch_up_ms(outage_ms, count + 2 * NODES),
            retention_ms: pick(&mut random, &retentions).filter(|ms| *ms >= 10 * MINUTE),
            until_ms: START_MS,
        };
        let from_ms = 3 * interval_ms;
        let mut plan = Planner::new(random.fork(), from_ms..from_ms + outage_ms);
        if outage_ms > DAY {
            // Fences rest only while nothing reaches the receiver, which keeps the run short.
            plan.faults[0].detail = 0;
        }
        plan.at_ms += 20 * SECOND;
        let mut turns = [0, 1, 2, 3];
        random.shuffle(&mut turns);
        for turn in turns {
            match turn {
                0 => plan.roll(),
                1 => plan.replace(pick(&mut random, &[Kind::Replace, Kind::Spot]), count),
                _ => plan.trouble(random.chance(0.5)),
            }
        }
        self.follow(plan, interval_ms);
    }

    /// Plans a week with 100 replacements, in which the receiver is unreachable for two days.
    pub(super) fn plan_week(&mut self) {
        self.long = Long {
            copy_ms: SECOND,
            catch_up_ms: catch_up_ms(2 * DAY, 40),
            retention_ms: Some(3 * DAY),
            until_ms: START_MS + 7 * DAY,
        };
        let mut plan = Planner::new(self.random.fork(), 2 * DAY..4 * DAY);
        plan.faults[0].detail = 0;
        for round in 0..10 {
            plan.at_ms = (6 + 17 * round) * HOUR;
            plan.replace(
                [Kind::Replace, Kind::Replace, Kind::Spot][round as usize % 3],
                9,
            );
            plan.trouble(true);
            plan.trouble(false);
            if round == 5 {
                plan.roll();
            }
        }
        // Each further queue would take minutes.
        self.setup.entries.truncate(1);
        self.stores.truncate(1);
        self.setup.shard_count = 1;
        self.follow(plan, 2 * MINUTE);
    }

    fn follow(&mut self, mut plan: Planner, interval_ms: Ms) {
        plan.faults.sort_by_key(|fault| fault.from_ms);
        self.faults = plan.faults;
        self.world.interval_ms = interval_ms;
        self.setup.is_long = true;
        self.setup.changes_rules = plan.random.chance(0.7);
        for entry in &mut self.setup.entries {
            // Catching up would take a good part of the outage's length.
            entry.has_rate_limit = false;
            entry.has_deadline = false;
        }
    }

    /// Puts the remaining troubles off while the next may not begin.
    pub(super) fn postpone(&mut self) {
        let now_ms = self.now_ms;
        let is_left = |fault: &Fault| fault.kind != Kind::ReceiverAll && fault.from_ms >= now_ms;
        if !self
            .faults
            .iter()
            .any(|fault| fault.from_ms == now_ms && is_left(fault))
        {
            return;
        }
        let hinders = |fault: &Fault| {
            matches!(fault.kind, Kind::Rollout | Kind::Replace)
                && !is_left(fault)
                && now_ms < fault.to_ms + 30 * SECOND
        };
        if self.setup.is_long && self.faults.iter().any(hinders) {
            for fault in self.faults.iter_mut().filter(|fault| is_left(fault)) {
                fault.from_ms += 15 * SECOND;
                fault.to_ms += 15 * SECOND;
            }
        }
    }

    /// Whether nothing but an outage is going on, so that time may pass in larger steps.
    pub(super) fn is_calm(&self) -> bool {
        let is_near = |at_ms: Ms, ms: Ms| (at_ms - 2 * SECOND..at_ms + ms).contains(&self.now_ms);
        let stirs = |fault: &Fault| match fault.kind {
            Kind::ReceiverAll => {
                is_near(fault.from_ms, 0) || is_near(fault.to_ms, self.long.catch_up_ms)
            }
            Kind::Kill => is_near(fault.from_ms, 10 * SECOND) || is_near(fault.to_ms, 10 * SECOND),
            _ => is_near(fault.from_ms, fault.to_ms - fault.from_ms + 10 * SECOND),
        };
        self.setup.is_long
            && !is_near(START_MS, 20 * SECOND)
            && self
                .nodes
                .iter()
                .all(|node| node.apply_ms == Ms::MAX || !node.is_up())
            && !self.faults.iter().any(stirs)
    }
}
