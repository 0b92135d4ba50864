//! The event loop that simulates a cluster.

use crate::actions::Action;
use crate::agreement::Agreement;
use crate::director::Director;
use crate::judge::{Judge, unix_ms};
use crate::ledger::Ledger;
use crate::measurements::Measurements;
use crate::network::{Network, NodeId};
use crate::notes::view_note;
use crate::process::{Process, Running, SOCKET_DATAGRAMS_MAX, name, node_at};
use crate::random::Random;
use crate::scraper::Scraper;
use crate::shape::Shape;
use crate::streams::Streams;
use crate::time::{EPOCH_MS, MILLI, Micros, Queue, SECOND};
use crate::trace::Trace;
use crate::views::Views;
use crate::world::World;
use ringscrape_cluster::Now;
use ringscrape_cluster::node::{Node, Outbox};
use ringscrape_cluster::state::{Death, Event};
use std::collections::VecDeque;
use std::rc::Rc;

/// A simulated cluster, with its network, targets and checks.
#[derive(Debug)]
pub struct Simulation {
    pub(crate) shape: Shape,
    pub(crate) now: Micros,
    pub(crate) queue: Queue<Happening>,
    pub(crate) random: Random,
    pub(crate) network: Network,
    pub(crate) processes: Vec<Process>,
    pub(crate) streams: Streams,
    pub(crate) world: World,
    pub(crate) views: Views,
    pub(crate) ledger: Ledger,
    pub(crate) judge: Judge,
    pub(crate) director: Director,
    pub(crate) agreement: Agreement,
    pub(crate) measurements: Measurements,
    pub(crate) trace: Trace,
    pub(crate) breach: Option<Breach>,
    /// Caches the index of each target's owner, for the target assignment with this ID.
    pub(crate) owners: Option<(crate::views::ViewId, Vec<u32>)>,
}

/// An event in the simulation's queue.
#[derive(Debug)]
pub(crate) enum Happening {
    /// A node's timer fires, unless it has been rescheduled or the process has restarted.
    Alarm(NodeId, u32),
    /// A datagram arrives: its sender, its receiver and its bytes.
    Datagram(NodeId, NodeId, Rc<[u8]>),
    /// A stream's connection is established.
    Connected(u64),
    /// A frame arrives: the stream's ID, whether it arrives at the node that accepted the stream,
    /// and the bytes.
    Frame(u64, bool, Vec<u8>),
    /// A stream times out or is refused.
    StreamOver(u64),
    /// A process resolves its join addresses.
    Join(NodeId, u32),
    /// A process retries one join address.
    RetryJoin(NodeId, u32, NodeId),
    /// A process's attempt to contact its join addresses times out.
    JoinOver(NodeId, u32),
    /// A process's service discovery has delivered its targets.
    Ready(NodeId, u32),
    /// A change or a fault.
    Do(Action),
    /// All nodes are checked for agreement.
    Poll,
}

/// A violation of one of the cluster's guarantees.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}\n{notes}")]
pub struct Breach {
    /// When the guarantee was broken, in true time.
    pub at: Micros,
    /// The guarantee that was broken.
    pub what: String,
    /// The recent events of the nodes involved.
    pub notes: String,
}

/// A scheduled scrape is checked this long after its interval has ended. Must exceed any backward
/// jump of a clock.
const JUDGE_AFTER_MS: i64 = 10_000;
/// Scheduled scrapes are added to the list of scrapes to check this far ahead of their time. Must
/// exceed any forward jump of a clock.
const SLOTS_AHEAD_MS: i64 = 10_000;
/// The largest random delay of a node's timer.
const ALARM_LATE: Micros = 2 * MILLI;
/// A node counts as stuck after this many consecutive ticks that do not advance the time of its
/// next tick.
const IDLE_TICKS_MAX: u32 = 1_000;

impl Simulation {
    /// Creates a simulation in which no node has started yet.
    pub fn new(shape: Shape) -> Self {
        let mut random = Random::new(shape.seed);
        let count = shape.nodes + shape.spares;
        let world = World::new(
            &mut random.fork(),
            shape.targets,
            shape.followed,
            shape.nodes,
        );
        let processes = (0..count).map(|id| Process::new(id, &shape, &world, random.fork()));
        let processes: Vec<Process> = processes.collect();
        let names: Vec<String> = (0..count).map(name).collect();
        let mut simulation = Self {
            now: 0,
            queue: Queue::new(),
            network: Network::new(shape.links.clone(), random.fork()),
            processes,
            streams: Streams::default(),
            views: Views::new(&names),
            ledger: Ledger::new(EPOCH_MS - SLOTS_AHEAD_MS),
            judge: Judge::default(),
            director: Director::new(&shape, random.fork()),
            agreement: Agreement::default(),
            measurements: Measurements {
                nodes: shape.nodes,
                targets: shape.targets,
                ..Measurements::default()
            },
            trace: Trace::new(count),
            breach: None,
            owners: None,
            random,
            world,
            shape,
        };
        simulation
            .ledger
            .extend(&simulation.world, EPOCH_MS + SLOTS_AHEAD_MS);
        for node in 0..simulation.shape.nodes {
            let at = simulation.shape.start_gap * node as Micros;
            simulation.queue.add(at, Happening::Do(Action::Start(node)));
        }
        simulation.queue.add(0, Happening::Poll);
        simulation
    }

    /// Runs to the end. `progress` is called now and then with the true time.
    ///
    /// # Errors
    /// The first guarantee that was broken.
    pub fn run(
        mut self,
        mut progress: impl FnMut(Micros, &Measurements),
    ) -> Result<Measurements, Box<Breach>> {
        while let Some((at, happening)) = self.queue.take() {
            self.now = at;
            self.measurements.events += 1;
            if self.measurements.events.is_multiple_of(1 << 16) {
                self.measurements.tally = self.judge.tally.clone();
                progress(at, &self.measurements);
            }
            self.handle(happening);
            if let Some(breach) = self.breach.take() {
                return Err(Box::new(breach));
            }
            if self.director.is_done {
                break;
            }
        }
        self.measure_skew();
        if let Some(breach) = self.breach.take() {
            return Err(Box::new(breach));
        }
        self.measurements.duration = self.now;
        self.measurements.tally = self.judge.tally;
        self.measurements.views = self.views.count();
        self.measurements.trace = self.trace.digest();
        Ok(self.measurements)
    }

    pub(crate) fn handle(&mut self, happening: Happening) {
        match happening {
            Happening::Alarm(node, life) => self.alarm(node, life),
            Happening::Datagram(from, to, bytes) => self.datagram(from, to, bytes),
            Happening::Connected(stream) => self.connected(stream),
            Happening::Frame(stream, is_answerer, bytes) => self.frame(stream, is_answerer, bytes),
            Happening::StreamOver(stream) => self.stream_over(stream),
            Happening::Join(node, life) => self.join(node, life),
            Happening::RetryJoin(node, life, to) => self.retry_join(node, life, to),
            Happening::JoinOver(node, life) => self.join_over(node, life),
            Happening::Ready(node, life) => self.ready(node, life),
            Happening::Do(action) => self.act(action),
            Happening::Poll => self.poll(),
        }
    }

    /// Calls into a node if its process is running, then handles the messages and events that the
    /// node produced.
    pub(crate) fn drive<T>(
        &mut self,
        id: NodeId,
        action: impl FnOnce(&mut Node, Now, &mut Outbox) -> T,
    ) -> Option<T> {
        let process = &mut self.processes[id];
        let now = process.clock.now(self.now);
        let running = process
            .running
            .as_mut()
            .filter(|running| !running.is_paused)?;
        let mut out = Outbox::default();
        let result = action(&mut running.node, now, &mut out);
        let events = running.node.take_events();
        let due_ms = running.node.next_due_ms();
        for (address, bytes) in out.datagrams {
            self.send(id, address, bytes);
        }
        for (name, address) in out.exchanges {
            self.open(id, address, &name);
        }
        for event in events {
            self.event(id, event);
        }
        self.set_alarm(id, due_ms, now);
        Some(result)
    }

    fn set_alarm(&mut self, id: NodeId, due_ms: u64, now: Now) {
        let process = &mut self.processes[id];
        let Some(running) = &mut process.running else {
            return;
        };
        if running.due_ms == due_ms && running.alarm > self.now {
            return;
        }
        running.due_ms = due_ms;
        // An overdue timer fires at the clock's next millisecond.
        let due = process.clock.when(due_ms.max(now.monotonic_ms + 1));
        if due == Micros::MAX {
            running.alarm = due;
            return;
        }
        running.alarm = due + self.random.below(ALARM_LATE);
        let happening = Happening::Alarm(id, process.life);
        self.queue.add(running.alarm, happening);
    }

    fn alarm(&mut self, id: NodeId, life: u32) {
        let process = &mut self.processes[id];
        let now = process.clock.now(self.now);
        let Some(running) = &mut process.running else {
            return;
        };
        if process.life != life || running.alarm != self.now || running.is_paused {
            return;
        }
        let is_idle = running.due_ms <= running.ticked_ms;
        running.ticked_ms = now.monotonic_ms;
        running.idle_ticks = if is_idle { running.idle_ticks + 1 } else { 0 };
        if running.idle_ticks > IDLE_TICKS_MAX {
            let what = format!("node-{id} is in a busy loop: its timer is always overdue");
            self.breach(what, &[id]);
        }
        self.trace.happened(self.now, b'a', [id as u64, 0], &[]);
        self.drive(id, |node, now, out| node.tick(now, out));
    }

    fn send(&mut self, from: NodeId, address: std::net::SocketAddr, bytes: Vec<u8>) {
        self.measurements.datagram_bytes += bytes.len() as u64;
        let Some(to) = node_at(address).filter(|to| *to < self.processes.len()) else {
            return;
        };
        let bytes: Rc<[u8]> = bytes.into();
        let queue = &mut self.queue;
        self.network.datagram(from, to, self.now, |at| {
            queue.add(at, Happening::Datagram(from, to, bytes.clone()));
        });
    }

    fn datagram(&mut self, from: NodeId, to: NodeId, bytes: Rc<[u8]>) {
        self.trace
            .happened(self.now, b'd', [from as u64, to as u64], &bytes);
        let Some(running) = &mut self.processes[to].running else {
            return;
        };
        if running.is_paused {
            if running.socket.len() < SOCKET_DATAGRAMS_MAX {
                running.socket.push_back((from, bytes));
            }
            return;
        }
        let address = crate::process::address(from);
        self.drive(to, |node, now, out| node.receive(address, &bytes, now, out));
    }

    fn event(&mut self, id: NodeId, event: Event) {
        let process = &mut self.processes[id];
        let moment = process.moment(self.now);
        let Some(running) = &mut process.running else {
            return;
        };
        let scraper = &mut running.scraper;
        scraper.advance(moment, &mut self.ledger, &self.views, &self.world);
        match &event {
            Event::TimelineChanged => {
                let timeline = running.node.timeline().clone();
                let before = scraper.views().to_vec();
                let ledger = &mut self.ledger;
                let views = &mut self.views;
                scraper.switch(&timeline, moment, ledger, views, &self.world);
                if before != scraper.views() {
                    let note = view_note(scraper, &self.views);
                    self.trace.note(self.now, id, note);
                }
                return;
            }
            Event::Died {
                reason,
                incarnation,
            } => {
                process.stored_incarnation = *incarnation;
                let is_accused = matches!(reason, Death::Accused { .. });
                self.measurements.false_accusations += u64::from(is_accused);
                self.note_harm(id, "found dead");
            }
            Event::IncarnationRaised(incarnation) => process.stored_incarnation = *incarnation,
            Event::Isolated(is_isolated) => running.is_isolated = *is_isolated,
            Event::StoodStill { .. } => {
                scraper.is_held = true;
                self.note_harm(id, "stood still");
            }
            Event::GoOn => {
                scraper.is_held = false;
            }
            Event::Agreed { after_ms, .. } => self.measurements.proposals.add(after_ms * MILLI),
            Event::Refused(refusal) => {
                let what = format!("node-{id} is refused: {refusal}");
                self.breach(what, &[id]);
            }
            _ => {}
        }
        self.trace.note(self.now, id, format!("{event:?}"));
    }

    /// Starts a node's process. Its service discovery delivers targets after the delay `discovery`.
    pub(crate) fn start(&mut self, id: NodeId, discovery: Micros) {
        if self.processes[id].running.is_some() {
            return;
        }
        self.set_jobs(id);
        let process = &mut self.processes[id];
        process.is_wanted = true;
        process.is_leaving = false;
        process.desired.is_active = false;
        let Some(node) = process.node(self.now, self.shape.detection_ms) else {
            self.breach(format!("node-{id} cannot be created"), &[id]);
            return;
        };
        let now = process.clock.now(self.now);
        let mut scraper = Scraper::new(
            id,
            process.life,
            node.timeline(),
            &mut self.views,
            &self.world,
        );
        scraper.skip(process.moment(self.now));
        process.running = Some(Running {
            node,
            scraper,
            alarm: 0,
            due_ms: u64::MAX,
            ticked_ms: now.monotonic_ms.saturating_sub(1),
            idle_ticks: 0,
            is_paused: false,
            is_isolated: false,
            socket: VecDeque::new(),
            frames: Vec::new(),
            joining: 0,
            started: self.now,
        });
        let life = process.life;
        let note = format!("starts, incarnation {}", process.stored_incarnation);
        self.trace.note(self.now, id, note);
        let desired = process.desired.clone();
        self.drive(id, |node, now, out| node.set_desired(desired, now, out));
        self.queue.add(self.now, Happening::Join(id, life));
        self.queue
            .add(self.now + discovery, Happening::Ready(id, life));
    }

    /// Stops a node's process immediately.
    pub(crate) fn stop(&mut self, id: NodeId, why: &str) {
        let process = &mut self.processes[id];
        let moment = process.moment(self.now);
        if let Some(mut running) = process.running.take() {
            if !running.is_paused {
                running
                    .scraper
                    .advance(moment, &mut self.ledger, &self.views, &self.world);
            }
            self.measurements.node_time += self.now - running.started;
            self.trace.note(self.now, id, why.to_owned());
        }
    }

    fn ready(&mut self, id: NodeId, life: u32) {
        let process = &mut self.processes[id];
        if process.life != life || process.is_leaving {
            return;
        }
        process.desired.is_active = true;
        let is_paused = process.running.as_ref().is_some_and(|r| r.is_paused);
        if is_paused {
            let later = self.now + SECOND;
            self.queue.add(later, Happening::Ready(id, life));
        }
        self.publish_desired(id);
    }

    /// Passes the engine's desired state to the node.
    pub(crate) fn publish_desired(&mut self, id: NodeId) {
        let desired = self.processes[id].desired.clone();
        let weight = desired.weight;
        let is_active = desired.is_active;
        self.trace.note(
            self.now,
            id,
            format!("desires active={is_active} weight={weight}"),
        );
        self.drive(id, |node, now, out| node.set_desired(desired, now, out));
    }

    /// Records a broken guarantee, which ends the run.
    pub(crate) fn breach(&mut self, what: String, nodes: &[NodeId]) {
        if self.breach.is_none() {
            let at = crate::time::text(self.now);
            self.breach = Some(Breach {
                at: self.now,
                what: format!("seed {}, at {at}: {what}", self.shape.seed),
                notes: self.trace.last_of(nodes),
            });
        }
    }

    /// Records the scrapes up to now, and checks those that were due long enough ago.
    pub(crate) fn settle_slots(&mut self) {
        let now_ms = unix_ms(self.now);
        self.ledger.extend(&self.world, now_ms + SLOTS_AHEAD_MS);
        for process in &mut self.processes {
            let moment = process.moment(self.now);
            if let Some(running) = process.running.as_mut().filter(|r| !r.is_paused) {
                running
                    .scraper
                    .advance(moment, &mut self.ledger, &self.views, &self.world);
            }
        }
        let over_ms = now_ms - JUDGE_AFTER_MS - self.world.interval_ms_max as i64;
        while let Some(slot) = self.ledger.take_before(over_ms) {
            if let Some(fault) = self.judge.judge(&slot, &self.views) {
                let what = format!("slot {fault:?}: {}", self.describe(&slot));
                let nodes = self.concerned(&slot);
                self.breach(what, &nodes);
                return;
            }
        }
    }
}
