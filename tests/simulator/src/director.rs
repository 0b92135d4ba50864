//! Steps a simulation through its rounds (episodes of changes or faults): decides when each begins,
//! and schedules its changes and faults.

use crate::actions::Action;
use crate::faults::{CHANGES, MOVES};
use crate::judge::{Excuse, Scope, unix_ms};
use crate::network::NodeId;
use crate::random::Random;
use crate::shape::{Round, Shape};
use crate::simulation::{Happening, Simulation};
use crate::time::{MILLI, Micros, SECOND};
use std::collections::{BTreeMap, VecDeque};

/// A simulation's progress through its rounds of changes and faults.
#[derive(Debug)]
pub(crate) struct Director {
    rounds: VecDeque<Round>,
    phase: Phase,
    random: Random,
    pub(crate) rules: u64,
    pub(crate) config_hash: u64,
    /// The newest settings of each job, which starting nodes get.
    pub(crate) config_hashes: BTreeMap<usize, u64>,
    /// Whether a round of random faults has begun and the nodes have not yet agreed again.
    pub(crate) is_unstable: bool,
    /// When a node's wall clock was last made to jump.
    pub(crate) clock_set: Option<Micros>,
    /// Whether the run is over.
    pub(crate) is_done: bool,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    /// The first nodes start.
    Starting,
    /// The pause between two rounds.
    Calm { until: Micros },
    /// A round's changes and faults are being applied.
    Acting { until: Micros, is_chaos: bool },
    /// The round's actions are over, and all nodes must agree within the time limit.
    Settling { since: Micros },
    /// The run continues after the last round, so that the last scrapes can be checked.
    Ending { until: Micros },
}

/// The quiet period between two rounds.
const CALM: Micros = 3 * SECOND;
/// How long killed nodes stay dead in a round of crashes.
const DEAD: Micros = 12 * SECOND;
/// The length of a round of random, overlapping faults.
pub(crate) const CHAOS: Micros = 20 * SECOND;
/// Scrapes scheduled up to this long before a node's crash may be doubled, because the node that
/// declares it dead may not have heard from it for that long.
pub(crate) const UNHEARD_MS: i64 = 60_000;
/// The largest jump of a wall clock in a round of random faults.
pub(crate) const STEP_MS: u64 = 3_000;

impl Director {
    pub(crate) fn new(shape: &Shape, random: Random) -> Self {
        Self {
            rounds: shape.rounds.iter().copied().collect(),
            phase: Phase::Starting,
            random,
            rules: 0,
            config_hash: 1,
            config_hashes: BTreeMap::new(),
            is_unstable: false,
            clock_set: None,
            is_done: false,
        }
    }

    /// Whether a round of random faults is injecting faults right now.
    pub(crate) fn is_chaotic(&self) -> bool {
        matches!(self.phase, Phase::Acting { is_chaos: true, .. })
    }
}

impl Simulation {
    /// Moves to the next phase or round if it is due.
    pub(crate) fn direct(&mut self) {
        let now = self.now;
        match self.director.phase {
            Phase::Starting => {
                let starts = self.shape.start_gap * self.shape.nodes as Micros;
                if self.shape.start_gap > 0 && self.judge.since_ms.is_none() {
                    // With staggered starts, begin checking scrapes as soon as one node is active.
                    if self.agreement.is_anybody_active {
                        self.judge.since_ms = Some(unix_ms(now) + 1_000 + self.skew_ms());
                    }
                }
                if now >= starts && self.agreement.is_settled {
                    let since_ms = unix_ms(now) + 1_000 + self.skew_ms();
                    self.judge.since_ms.get_or_insert(since_ms);
                    self.measurements.agreed.add(now - starts);
                    let ran = self.processes.iter().filter_map(|p| p.running.as_ref());
                    let ran = ran.map(|running| now - running.started).sum();
                    let datagrams = self.measurements.datagram_bytes;
                    let streams = self.measurements.stream_bytes;
                    self.measurements.start = (datagrams, streams, ran);
                    self.director.phase = Phase::Calm { until: now + CALM };
                } else {
                    self.must_agree(starts);
                }
            }
            Phase::Calm { until } if now >= until => match self.director.rounds.pop_front() {
                Some(round) => {
                    self.measurements.rounds += 1;
                    self.begin(round);
                }
                None => {
                    let until = now + self.shape.after;
                    self.director.phase = Phase::Ending { until };
                }
            },
            Phase::Calm { .. } => {}
            Phase::Acting { until, is_chaos } if now >= until => {
                if is_chaos {
                    self.repair();
                }
                self.director.phase = Phase::Settling { since: now };
            }
            Phase::Acting { .. } => {}
            Phase::Settling { since } => {
                if self.agreement.is_settled {
                    self.measurements.agreed.add(now - since);
                    self.judge.end_all(unix_ms(now) + 1_000 + self.skew_ms());
                    self.director.is_unstable = false;
                    self.director.phase = Phase::Calm { until: now + CALM };
                } else {
                    self.must_agree(since);
                }
            }
            Phase::Ending { until } => self.director.is_done = now >= until,
        }
    }

    fn must_agree(&mut self, since: Micros) {
        if self.now > since + self.shape.agree_within {
            let seconds = self.shape.agree_within / SECOND;
            let why = self.agreement.why_not.clone();
            let nodes: Vec<NodeId> = self.agreement.odd.iter().copied().take(4).collect();
            for node in &nodes {
                self.note_table(*node);
            }
            self.breach(format!("no agreement within {seconds} s: {why}"), &nodes);
        }
    }

    pub(crate) fn skew_ms(&self) -> i64 {
        let errors = self
            .processes
            .iter()
            .map(|p| p.clock.error_ms(self.now).abs());
        errors.max().unwrap_or_default()
    }

    /// Whether a clock was set so recently that membership changes may still have future
    /// timestamps.
    pub(crate) fn was_clock_set(&self) -> bool {
        let set = self.director.clock_set;
        set.is_some_and(|at| self.now < at + 2 * STEP_MS * MILLI)
    }

    pub(crate) fn schedule(&mut self, after: Micros, action: Action) {
        self.measurements.actions += 1;
        self.queue.add(self.now + after, Happening::Do(action));
    }

    /// The nodes that are running, are meant to run, and are not leaving.
    pub(crate) fn actives(&self) -> Vec<NodeId> {
        let active = |p: &&crate::process::Process| p.is_up() && p.is_wanted && !p.is_leaving;
        self.processes.iter().filter(active).map(|p| p.id).collect()
    }

    fn begin(&mut self, round: Round) {
        let mut actives = self.actives();
        let mut random = self.director.random.fork();
        random.shuffle(&mut actives);
        let mut until = 2 * SECOND;
        let mut is_chaos = false;
        match round {
            Round::Planned { changes } => {
                for _ in 0..changes {
                    until = until.max(self.plan_change(&mut random, CHANGES, 10 * SECOND));
                }
            }
            Round::Move => {
                until = until.max(self.plan_change(&mut random, MOVES, SECOND));
            }
            Round::Crash { nodes } => {
                // A majority must survive, or no node could declare the others dead.
                let most = actives.len().saturating_sub(1) / 2;
                for node in actives.into_iter().take(most.min(nodes as usize)) {
                    let after = random.below(2 * SECOND);
                    self.schedule(after, Action::Kill(node));
                    let again = after + DEAD + random.below(SECOND);
                    self.schedule(again, Action::Start(node));
                    until = until.max(again);
                }
            }
            Round::QuickRestart => {
                for node in actives.into_iter().take(1) {
                    let again = 200 * MILLI + random.below(SECOND);
                    self.schedule(0, Action::Kill(node));
                    self.schedule(again, Action::Start(node));
                }
            }
            Round::Standstill { for_ms } => {
                for node in actives.into_iter().take(1) {
                    self.schedule(0, Action::Pause(node));
                    self.schedule(for_ms * MILLI, Action::Resume(node));
                    until = until.max(for_ms * MILLI);
                }
            }
            Round::Costs => {
                for node in actives {
                    self.schedule(random.below(SECOND), Action::Costs(node));
                }
            }
            Round::Chaos { faults } => {
                let now_ms = unix_ms(self.now);
                self.judge.add(
                    Excuse {
                        cause: "many faults at once",
                        doubled_from_ms: now_ms - UNHEARD_MS,
                        missed_from_ms: i64::MAX,
                        until_ms: None,
                        of: Scope::AllSlots,
                    },
                    self.now,
                );
                // Tolerate missed scrapes only where the nodes disagree on the owner. Faults that
                // hit an agreed owner are tolerated separately, by `note_harm`.
                self.judge.add(
                    Excuse {
                        cause: "nodes disagreed",
                        doubled_from_ms: i64::MAX,
                        missed_from_ms: now_ms - self.skew_ms() - STEP_MS as i64,
                        until_ms: None,
                        of: Scope::Disputed,
                    },
                    self.now,
                );
                for _ in 0..faults {
                    self.plan_fault(&mut random);
                }
                until = CHAOS;
                is_chaos = true;
                self.director.is_unstable = true;
            }
        }
        let until = self.now + until + SECOND / 2;
        self.director.phase = Phase::Acting { until, is_chaos };
    }

    /// Ends all faults.
    fn repair(&mut self) {
        self.network.heal();
        for id in 0..self.processes.len() {
            self.resume(id);
            if self.processes[id].is_wanted && !self.processes[id].is_leaving {
                self.start(id, SECOND);
            }
        }
    }
}
