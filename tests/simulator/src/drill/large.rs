//! Plans the runs of a large cluster, each with one scenario and its budget of requests.

use super::plan::{Fault, Kind};
use super::{Drill, Ms, SECOND, START_MS, STEP_MS};
use clap::ValueEnum;

const INTERVAL_MS: Ms = 10 * SECOND;
/// By then all nodes must have started, and the first fault begins.
const WARM_MS: Ms = 50 * SECOND;
/// The time from one replacement to the next.
const REPLACEMENT_MS: Ms = 15 * SECOND;
/// How long after its last fault a cluster may make more requests than a quiet one.
const SETTLE_MS: Ms = 60 * SECOND;
/// For this long it is then watched.
const QUIET_MS: Ms = 15 * SECOND;
/// The requests that a node may make each second when all is quiet.
const QUIET_PER_SECOND: usize = 3;

/// How many nodes a run starts with, and how many targets they share.
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs)]
pub struct Size {
    pub nodes: usize,
    pub targets: usize,
}

/// What happens to a large cluster, after all its nodes have started at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// One node joins, and another leaves.
    Change,
    /// One node is killed, and returns.
    Crash,
    /// A third of the nodes vanish with their hosts.
    Zone,
    /// A tenth of the nodes are replaced one by one, while the receiver is down.
    Rollout,
    /// All nodes are short of CPU for a minute, in which a tenth are killed and return.
    Starved,
}

/// How many requests each node may make in one part of a run, which ends at `until_ms`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Budget {
    pub(super) part: &'static str,
    pub(super) until_ms: Ms,
    pub(super) requests_max: usize,
}

impl Drill {
    pub(super) fn plan_large(&mut self, scenario: Scenario) {
        let count = self.nodes.len() - 1;
        for node in &mut self.nodes[..count] {
            node.start_ms = Some(START_MS + STEP_MS * self.random.between(1, 20) as Ms);
        }
        self.warm_ms = WARM_MS;
        self.world.interval_ms = INTERVAL_MS;
        self.setup.entries.truncate(1);
        self.stores.truncate(1);
        self.setup.shard_count = 1;
        self.faults.clear();
        let (once, per_second) = self.plan_scenario(scenario, count);
        self.faults.sort_by_key(|fault| fault.from_ms);
        let over_ms = self
            .faults
            .iter()
            .map(|fault| fault.to_ms)
            .max()
            .unwrap_or(START_MS);
        let settled_ms = over_ms + self.long.catch_up_ms + SETTLE_MS;
        self.long.until_ms = settled_ms + QUIET_MS;
        let mut from_ms = START_MS;
        for (part, until_ms, once, per_second) in [
            ("start", START_MS + WARM_MS, 10 * count, QUIET_PER_SECOND),
            ("faults", settled_ms, once, per_second),
            ("quiet", settled_ms + QUIET_MS, 0, QUIET_PER_SECOND),
        ] {
            let seconds = ((until_ms - from_ms) / SECOND) as usize;
            let requests_max = once + per_second * seconds;
            self.budgets.push(Budget {
                part,
                until_ms,
                requests_max,
            });
            from_ms = until_ms;
        }
    }

    /// Returns how many requests the faults may cost a node: once, and for each second.
    fn plan_scenario(&mut self, scenario: Scenario, count: usize) -> (usize, usize) {
        let mut order = Vec::from_iter(0..count);
        self.random.shuffle(&mut order);
        let tenth = &order[..count.div_ceil(10)];
        let mut add = |kind, node, after_ms: Ms, length_ms: Ms| {
            let from_ms = START_MS + WARM_MS + after_ms;
            self.faults.push(Fault {
                kind,
                node,
                from_ms,
                to_ms: from_ms + length_ms,
                detail: self.random.next(),
            });
        };
        match scenario {
            Scenario::Change => {
                add(Kind::Join, Some(count), 0, SECOND);
                add(Kind::Leave, Some(order[0]), 30 * SECOND, SECOND);
                (2 * count, QUIET_PER_SECOND)
            }
            Scenario::Crash => {
                add(Kind::Kill, Some(order[0]), 0, 20 * SECOND);
                (200 + 2 * count, QUIET_PER_SECOND)
            }
            Scenario::Zone => {
                for id in &order[..count / 3] {
                    add(Kind::KillForGood, Some(*id), 0, SECOND);
                }
                (200 + 2 * count, QUIET_PER_SECOND)
            }
            Scenario::Rollout => {
                let length_ms = (2 + tenth.len() as Ms) * REPLACEMENT_MS;
                add(Kind::ReceiverAll, None, 0, length_ms);
                for (turn, id) in (1..).zip(tenth) {
                    add(Kind::Replace, Some(*id), turn * REPLACEMENT_MS, 10 * SECOND);
                }
                self.long.catch_up_ms = super::long::catch_up_ms(length_ms, 2 * tenth.len());
                (0, 10 + count / 4)
            }
            Scenario::Starved => {
                add(Kind::Throttled, None, 0, 60 * SECOND);
                for id in tenth {
                    add(Kind::Kill, Some(*id), 5 * SECOND, 20 * SECOND);
                }
                (200 + 2 * count, QUIET_PER_SECOND)
            }
        }
    }
}
