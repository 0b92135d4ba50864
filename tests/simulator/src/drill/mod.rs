//! Simulates a cluster with its discovery, WALs and senders under overlapping faults, and checks
//! what reaches the receiver.
//!
//! `README.md` says which parts are the product's code and which are modelled. In reading order:
//!
//! - `setup`, `plan`, `long`, `large`, `play`: the configuration and the faults.
//! - `targets`, `books`, `scrapes`, `receiver`: the targets, their scrapes, and where those go.
//! - `shaping`, `pages`, `database`: the same for runs with aggregation and downsampling.
//! - `pushes`: the senders of runs with pushes.
//! - `node`, `job`, `shard`, `disk`, `open_wal`: the parts of one node.
//! - `gossip`, `control`, `health`, `handovers`, `custodian`, `adoption`, `posting`, `process`: how
//!   the product's state machines get their inputs, and what becomes of their effects.
//! - `judge`, `limits`: the checks, and the cases in which they are known to fail.

mod adoption;
mod books;
mod control;
mod custodian;
mod database;
mod disk;
mod gossip;
mod handovers;
mod health;
mod job;
mod judge;
mod large;
mod limits;
mod long;
mod node;
mod open_wal;
mod pages;
mod plan;
mod play;
mod posting;
mod process;
mod pushes;
mod receiver;
mod scrapes;
mod setup;
mod shaping;
mod shard;
mod targets;

use crate::network::NodeId;
use crate::random::Random;
use books::Books;
use database::Database;
use judge::Watch;
pub use judge::{Outcome, Verdict};
pub use large::{Scenario, Size};
pub use limits::{Limit, Mode, inexact_runs_max};
pub use node::NEW_NAME as NODES_LIMIT;
use node::Node;
use plan::{Fault, Kind, NODES};
use posting::Flight;
use receiver::Store;
use ringscrape_cluster::Now;
use setup::Setup;
use std::fmt::{self, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::Relaxed;
use targets::World;

/// A time in ms since the Unix epoch, on which all nodes agree, or a duration.
type Ms = i64;
const SECOND: Ms = 1_000;
const START_MS: Ms = crate::time::EPOCH_MS;
/// Time advances in steps of this length.
const STEP_MS: Ms = 50;
/// The same while a long run is calm. With larger ones, a node would think that it was paused.
const CALM_STEP_MS: Ms = 500;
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
struct Drill {
    now_ms: Ms,
    /// The time since the previous step.
    step_ms: Ms,
    random: Random,
    setup: Setup,
    faults: Vec<Fault>,
    /// Those that last at present.
    lasting: Vec<Fault>,
    long: long::Long,
    /// How long after the start all nodes must scrape.
    warm_ms: Ms,
    /// Only a large run has any.
    budgets: Vec<large::Budget>,
    /// How many requests each node has made in the present part of the run.
    requests: Vec<usize>,
    /// The node that a rolling restart is at, and since when.
    restarting: Option<(NodeId, Ms)>,
    /// Each killed process's node, and the time.
    kills: Vec<(NodeId, Ms)>,
    /// The nodes whose disks were thrown away despite a warning, each with the time at which the
    /// operator has the others forget it.
    forgets: Vec<(String, Ms)>,
    world: World,
    nodes: Vec<Node>,
    /// One for each node, in a run with pushes.
    pushers: Vec<pushes::Pusher>,
    flights: Vec<Flight>,
    /// One for each entry of `remote_write`.
    stores: Vec<Store>,
    /// In place of those, if the only entry has aggregation rules.
    database: Option<Database>,
    books: Books,
    watch: Watch,
    /// What the nodes did, if that is wanted.
    story: Option<String>,
}

/// The faults of `run` and `run_shaped`, in the words of a failure's first line.
pub fn faults_of(seed: u64) -> String {
    let faults = plan::plan(&mut Random::new(seed));
    let reload = plan::reload(&faults, &mut Random::new(!seed));
    Vec::from_iter(faults.iter().chain(&reload).map(Fault::to_string)).join(", ")
}

/// Runs the faults of one seed. With `tells`, the outcome lists all that the nodes did.
pub fn run(seed: u64, tells: bool) -> Outcome {
    Drill::new(seed, tells).finish(seed)
}

/// The same, with aggregation and downsampling.
pub fn run_shaped(seed: u64, tells: bool) -> Outcome {
    let mut drill = Drill::shaped(seed, tells);
    drill.found();
    drill.finish(seed)
}

/// The same as `run`, with a sender that pushes to each node.
pub fn run_pushed(seed: u64, tells: bool) -> Outcome {
    let mut drill = Drill::new(seed, tells);
    drill.pushers = vec![pushes::Pusher::NEW; drill.nodes.len()];
    drill.finish(seed)
}

/// The same as `run`, with faults that end on either side of the product's time limits.
pub fn run_long(seed: u64, tells: bool) -> Outcome {
    let mut drill = Drill::unstarted(seed, tells);
    drill.plan_long();
    drill.found();
    drill.finish(seed)
}

/// The same for a week with 100 replaced nodes and an outage of 48 hours.
pub fn run_week(seed: u64, tells: bool) -> Outcome {
    let mut drill = Drill::unstarted(seed, tells);
    drill.plan_week();
    drill.found();
    drill.finish(seed)
}

/// Runs one scenario in a cluster of this size, and checks its requests too.
pub fn run_large(seed: u64, size: Size, scenario: Scenario, tells: bool) -> Outcome {
    let mut drill = Drill::sized(seed, size, tells);
    drill.plan_large(scenario);
    drill.finish(seed)
}

impl Drill {
    fn new(seed: u64, tells: bool) -> Self {
        let mut drill = Self::unstarted(seed, tells);
        drill.found();
        drill
    }

    /// An unstarted run with aggregation and downsampling.
    fn shaped(seed: u64, tells: bool) -> Self {
        let mut drill = Self::unstarted(seed, tells);
        drill.setup.entries.truncate(1);
        drill.setup.shaping = shaping::draw(&mut drill.random, seed.is_multiple_of(2));
        drill.stores.clear();
        let database = drill.database.insert(Database::default());
        database.has_window = drill.setup.entries[0].is_fresh_first;
        drill
    }

    fn unstarted(seed: u64, tells: bool) -> Self {
        let size = Size {
            nodes: NODES,
            targets: targets::INSTANCES,
        };
        Self::sized(seed, size, tells)
    }

    fn sized(seed: u64, size: Size, tells: bool) -> Self {
        let mut random = Random::new(seed);
        let mut faults = plan::plan(&mut random);
        faults.extend(plan::reload(&faults, &mut Random::new(!seed)));
        let setup = Setup::draw(&mut random).with_protocols(&mut Random::new(seed).fork());
        disk::NOW_MS.set(START_MS);
        let world = World::new(size.targets, &mut random, START_MS);
        let mut books = Books::default();
        books.accounts.resize(world.lives.len(), Default::default());
        let mut nodes = Vec::from_iter((0..=size.nodes).map(|id| Node::new(id, None, 0, START_MS)));
        // The others start once the first node scrapes alone.
        for node in &mut nodes[1..size.nodes] {
            node.start_ms = Some(START_MS + STEP_MS * random.between(20, 24) as Ms);
        }
        Self {
            now_ms: START_MS,
            step_ms: STEP_MS,
            lasting: Vec::new(),
            random,
            faults,
            long: Default::default(),
            warm_ms: plan::WARM_MS,
            budgets: Vec::new(),
            requests: vec![0; nodes.len()],
            restarting: None,
            kills: Vec::new(),
            forgets: Vec::new(),
            pushers: Vec::new(),
            flights: Vec::new(),
            stores: setup.entries.iter().copied().map(Store::new).collect(),
            database: None,
            setup,
            world,
            nodes,
            books,
            watch: Watch::default(),
            story: tells.then(String::new),
        }
    }

    fn found(&mut self) {
        self.start(0);
        self.nodes[0].state.join_round_over(now(START_MS));
    }

    /// Plays and judges the run. A panic fails only this seed.
    fn finish(mut self, seed: u64) -> Outcome {
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            self.play_all();
            self.judge(seed)
        }));
        outcome.unwrap_or_else(|_| self.panicked(seed))
    }

    fn play_all(&mut self) {
        let quiet_ms =
            QUIET_MS + self.long.catch_up_ms + 3 * (self.world.interval_ms - targets::INTERVAL_MS);
        // Results take much of a `rate_limit`, so what has waited for a crash loop drains slowly.
        let is_slow = self.database.is_some()
            && self.setup.entries.iter().any(|entry| entry.has_rate_limit)
            && self
                .faults
                .iter()
                .any(|fault| fault.kind == plan::Kind::CrashLoop);
        let quiet_ms = quiet_ms << u32::from(is_slow);
        while self.now_ms < self.long.until_ms
            || self
                .faults
                .iter()
                .any(|fault| self.now_ms < fault.to_ms + quiet_ms)
        {
            let is_calm = self.now_ms % CALM_STEP_MS == 0 && self.is_calm();
            self.step_ms = if is_calm { CALM_STEP_MS } else { STEP_MS };
            self.now_ms += self.step_ms;
            self.step();
        }
    }

    fn step(&mut self) {
        disk::NOW_MS.set(self.now_ms);
        self.postpone();
        let lasts = |fault: &&Fault| (fault.from_ms..fault.to_ms).contains(&self.now_ms);
        self.lasting = self.faults.iter().filter(lasts).copied().collect();
        for (id, node) in self.nodes.iter().enumerate() {
            node.volume.is_full.store(self.is_disk_full(id), Relaxed);
            node.volume
                .is_hung
                .store(self.fault(Kind::HungDisk, id).is_some(), Relaxed);
        }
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
                self.tend_custody(id);
                self.run_wals(id);
                self.leave(id);
            }
        }
        (0..self.pushers.len()).for_each(|id| self.push(id));
        self.carry_messages();
        self.carry_requests();
        if self.now_ms % SECOND == 0 {
            self.observe();
        }
    }

    fn note(&mut self, id: NodeId, text: fmt::Arguments<'_>) {
        if let Some(story) = &mut self.story {
            let name = &self.nodes[id].name;
            let _ = writeln!(story, "{:7.2} {name} {text}", seconds(self.now_ms));
        }
    }
}
