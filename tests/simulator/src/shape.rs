//! Defines the parameters of a simulation.

use crate::network::Links;
use crate::time::{Micros, SECOND};

/// The parameters of a run. The same parameters give the same run.
#[derive(Debug, Clone)]
pub struct Shape {
    /// The seed of all random choices.
    pub seed: u64,
    /// The number of nodes that start at the beginning.
    pub nodes: usize,
    /// The number of extra nodes that may join later, in rounds of planned changes.
    pub spares: usize,
    /// The number of targets.
    pub targets: usize,
    /// The number of "followed" targets: those for which every scheduled scrape is checked.
    pub followed: usize,
    /// The quality of the network, apart from injected faults.
    pub links: Links,
    /// The largest offset of a node's clock.
    pub skew_ms: u64,
    /// The largest drift of a node's clock, in parts per million.
    pub drift_ppm: u64,
    /// The time that it takes to detect a dead node.
    pub detection_ms: u64,
    /// The delay between the starts of the initial nodes; 0 starts all at once.
    pub start_gap: Micros,
    /// The rounds of changes and faults that follow the start.
    pub rounds: Vec<Round>,
    /// The largest allowed load of a node after the nodes have reported their targets' sample
    /// rates, as a multiple of its fair share of samples.
    pub skew_max: f64,
    /// How long the run continues after the last round.
    pub after: Micros,
    /// The time within which all nodes must agree after a round's faults have ended.
    pub agree_within: Micros,
}

/// One episode of changes or faults. Each round starts once all nodes agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Round {
    /// Joins, leaves, and changes of weights and jobs, which may overlap. No scrape may be missed
    /// or doubled.
    Planned {
        /// How many changes.
        changes: u32,
    },
    /// One node joins or leaves, and the number of targets that move is measured.
    Move,
    /// Some nodes are killed and stay dead for a while. Only their scrapes may be missed or
    /// doubled, and only until they are declared dead.
    Crash {
        /// How many nodes are killed.
        nodes: u32,
    },
    /// A process is killed and started again at once.
    QuickRestart,
    /// A process is paused for a while.
    Standstill {
        /// The length of the pause.
        for_ms: u64,
    },
    /// All nodes report their targets' sample rates at once. Each node must then scrape about the
    /// same number of samples.
    Costs,
    /// Overlapping random faults of all kinds, from which the cluster must recover soon afterwards.
    Chaos {
        /// How many faults.
        faults: u32,
    },
}

impl Shape {
    /// A small run in which nothing goes wrong.
    pub fn small(seed: u64, nodes: usize) -> Self {
        Self {
            seed,
            nodes,
            spares: 2,
            targets: 2_000,
            followed: 300,
            links: Links::local(),
            skew_ms: 50,
            drift_ppm: 50,
            detection_ms: 2_000,
            start_gap: 0,
            rounds: Vec::new(),
            skew_max: 1.10,
            after: 30 * SECOND,
            agree_within: 60 * SECOND,
        }
    }
}
