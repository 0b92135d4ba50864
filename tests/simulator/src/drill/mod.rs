//! Simulates five nodes with their discovery, logs and senders under two or three overlapping
//! faults, and checks what reaches the receiver.
//!
//! `README.md` says which parts are the product's code and which are modelled. In reading order:
//!
//! - `plan`, `play`: the faults.
//! - `targets`, `books`: the targets, their scrapes and the receiver.
//! - `node`, `job`, `shard`, `log`: the parts of one node.
//! - `gossip`, `control`, `health`, `arrivals`, `sending`, `process`: what a node does in a step.
//! - `judge`, `limits`: the checks, and the cases in which they are known to fail.

mod arrivals;
mod books;
mod control;
mod gossip;
mod health;
mod job;
mod judge;
mod limits;
mod log;
mod node;
mod plan;
mod play;
mod process;
mod sending;
mod shard;
mod targets;

use crate::network::NodeId;
use crate::random::Random;
use books::Books;
pub use judge::Outcome;
use judge::Watch;
pub use limits::Limit;
use node::Node;
use plan::{Fault, NODES};
use ringscrape_cluster::Now;
use std::fmt::{self, Write as _};
use targets::World;

/// A time in ms since the Unix epoch, on which all nodes agree, or a duration.
type Ms = i64;
const SECOND: Ms = 1_000;
const START_MS: Ms = crate::time::EPOCH_MS;
/// Time advances in steps of this length.
const STEP_MS: Ms = 50;
/// How long a run goes on after its last fault: longer than the time allowed for catching up.
const QUIET_MS: Ms = 50 * SECOND;

fn now(unix_ms: Ms) -> Now {
    Now {
        unix_ms,
        monotonic_ms: (unix_ms - START_MS).unsigned_abs(),
    }
}

/// The seconds since the start of the run.
fn seconds(at_ms: Ms) -> f64 {
    (at_ms - START_MS) as f64 / 1e3
}

/// One run.
#[derive(Debug)]
struct Drill {
    now_ms: Ms,
    random: Random,
    faults: Vec<Fault>,
    /// The node that a rolling restart is at, and since when.
    restarting: Option<(NodeId, Ms)>,
    /// Each killed process's node, and the time.
    kills: Vec<(NodeId, Ms)>,
    world: World,
    nodes: Vec<Node>,
    books: Books,
    watch: Watch,
    /// What the nodes did, if that is wanted.
    story: Option<String>,
}

/// Runs the faults of one seed. With `tells`, the outcome lists all that the nodes did.
pub fn run(seed: u64, tells: bool) -> Outcome {
    let mut drill = Drill::new(seed, tells);
    drill.play_all();
    drill.judge(seed)
}

impl Drill {
    fn new(seed: u64, tells: bool) -> Self {
        let mut random = Random::new(seed);
        let faults = plan::plan(&mut random);
        let world = World::new(&mut random, START_MS);
        let mut books = Books::default();
        books.accounts.resize(world.lives.len(), Default::default());
        let mut nodes = Vec::from_iter((0..=NODES).map(|id| Node::new(id, false, 0, START_MS)));
        // The others start once the first node scrapes alone.
        for node in &mut nodes[1..NODES] {
            node.start_ms = Some(START_MS + STEP_MS * random.between(20, 24) as Ms);
        }
        let mut drill = Self {
            now_ms: START_MS,
            random,
            faults,
            restarting: None,
            kills: Vec::new(),
            world,
            nodes,
            books,
            watch: Watch::default(),
            story: tells.then(String::new),
        };
        drill.start(0);
        drill.nodes[0].state.join_round_over(now(START_MS));
        drill
    }

    fn play_all(&mut self) {
        while self
            .faults
            .iter()
            .any(|one| self.now_ms < one.to_ms + QUIET_MS)
        {
            self.now_ms += STEP_MS;
            self.step();
        }
    }

    fn step(&mut self) {
        // Scrapes come first, because they were due a little earlier. A node that is resumed in
        // this step notices its pause before it scrapes.
        for id in 0..self.nodes.len() {
            let node = &self.nodes[id];
            if node.is_up() && node.shard.is_due(self.now_ms) {
                self.on_shard(id, |shard, io| shard.advance(io));
            }
        }
        self.play();
        for id in 0..self.nodes.len() {
            if self.nodes[id].is_up() {
                self.gossip(id);
                if self.nodes[id].is_serving() {
                    self.control(id);
                }
                self.send(id);
                self.write(id);
                self.leave(id);
            }
        }
        if self.now_ms % SECOND == 0 {
            self.observe();
        }
    }

    fn note(&mut self, id: NodeId, text: fmt::Arguments<'_>) {
        if let Some(story) = &mut self.story {
            let _ = writeln!(story, "{:7.2} node-{id} {text}", seconds(self.now_ms));
        }
    }
}
