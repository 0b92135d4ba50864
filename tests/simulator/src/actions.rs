//! Applies planned changes and faults to the simulated nodes, clocks and network.

use crate::director::UNHEARD_MS;
use crate::judge::{Excuse, Scope, Victim, unix_ms};
use crate::network::{NodeId, Rule};
use crate::simulation::Simulation;
use crate::time::{MILLI, SECOND};
use ringscrape_cluster::member::JobVersion;

/// A change or a fault.
#[derive(Debug, Clone)]
pub(crate) enum Action {
    /// Starts a node that is not running.
    Start(NodeId),
    /// A node leaves gracefully, then its process ends.
    Leave(NodeId),
    /// A node changes its weight.
    Weight(NodeId, u32),
    /// A node gets new settings for a job: the job's index and the settings' hash.
    Job(NodeId, usize, u64),
    /// A node reports the costs of its targets.
    Costs(NodeId),
    /// A process is killed.
    Kill(NodeId),
    /// A process is paused.
    Pause(NodeId),
    /// A paused process resumes.
    Resume(NodeId),
    /// A node's wall clock jumps by this many ms.
    Step(NodeId, i64),
    /// A network fault begins.
    Break(u64, Box<Rule>),
    /// The network fault with this id ends.
    Mend(u64),
}

/// How long a process keeps running after its leave has taken effect.
const LINGER_MS: i64 = 1_000;

impl Simulation {
    /// How long after a node fails its scrapes may still be missed.
    fn bound_ms(&self) -> i64 {
        self.shape.detection_ms as i64 * 3 / 2 + 2_000
    }

    /// Tolerates missed or doubled scrapes of a node's targets until others have had time to take
    /// over; in a round of random faults, until all nodes agree again.
    fn excuse_node(&mut self, id: NodeId, cause: &'static str, for_ms: i64) {
        let process = &self.processes[id];
        let Some(running) = &process.running else {
            return;
        };
        running.scraper.note_owners(&self.views);
        let true_ms = unix_ms(self.now);
        let own_ms = process.moment(self.now).unix_ms;
        let first_ms = true_ms.min(own_ms) - self.skew_ms();
        let excuse = Excuse {
            cause,
            doubled_from_ms: first_ms - UNHEARD_MS,
            missed_from_ms: first_ms - 100,
            until_ms: (!self.director.is_unstable)
                .then(|| true_ms.max(own_ms) + self.skew_ms() + for_ms),
            of: Scope::Of(Victim {
                node: id,
                views: running.scraper.views().to_vec(),
            }),
        };
        self.judge.add(excuse, self.now);
    }

    /// In a round of random faults, records that the fault `cause` keeps a node from scraping, so
    /// that missed or doubled scrapes of its targets are tolerated.
    pub(crate) fn note_harm(&mut self, id: NodeId, cause: &'static str) {
        if self.director.is_unstable {
            self.excuse_node(id, cause, 0);
        }
    }

    pub(crate) fn act(&mut self, action: Action) {
        match action {
            Action::Start(id) => {
                let discovery = 100 * MILLI + self.random.below(SECOND);
                self.start(id, discovery);
            }
            Action::Leave(id) => {
                let active = self.actives();
                if active.len() > 2 && active.contains(&id) {
                    let process = &mut self.processes[id];
                    process.is_leaving = true;
                    process.is_wanted = false;
                    process.desired.is_active = false;
                    self.publish_desired(id);
                }
            }
            Action::Weight(id, weight) => {
                self.processes[id].desired.weight = weight;
                self.publish_desired(id);
            }
            Action::Job(id, job, hash) => {
                self.set_job(id, job, hash);
                self.publish_desired(id);
            }
            Action::Costs(id) => {
                if let Some(heavy) = self.costs_of(id) {
                    self.processes[id].desired.heavy = Some(heavy);
                    self.publish_desired(id);
                }
            }
            Action::Kill(id) => {
                self.settle_slots();
                // Within `bound_ms()` of the kill, either the process is back or other nodes have
                // taken over its targets.
                self.excuse_node(id, "killed", self.bound_ms());
                if self.processes[id].is_up() {
                    self.agreement.killed(id, self.now);
                }
                self.stop(id, "killed");
            }
            Action::Pause(id) => {
                self.settle_slots();
                self.excuse_node(id, "stood still", self.bound_ms());
                if let Some(running) = &mut self.processes[id].running {
                    running.is_paused = true;
                    self.trace.note(self.now, id, "stands still".to_owned());
                }
            }
            Action::Resume(id) => self.resume(id),
            Action::Step(id, by_ms) => {
                self.settle_slots();
                self.note_harm(id, "clock set");
                self.director.clock_set = Some(self.now);
                let process = &mut self.processes[id];
                process.clock.step(by_ms);
                let moment = process.moment(self.now);
                if let Some(running) = process.running.as_mut().filter(|_| by_ms > 0) {
                    running.scraper.skip(moment);
                }
                self.trace
                    .note(self.now, id, format!("clock set by {by_ms} ms"));
            }
            Action::Break(id, rule) => self.network.add(id, *rule),
            Action::Mend(id) => self.network.remove(id),
        }
    }

    fn set_job(&mut self, id: NodeId, job: usize, hash: u64) {
        let job = self.world.jobs[job];
        let process = &mut self.processes[id];
        let since_ms = process.moment(self.now).unix_ms;
        let mut jobs = process.desired.jobs.to_vec();
        let others = |version: &&mut JobVersion| version.job == job && version.config_hash < hash;
        for version in jobs.iter_mut().filter(others) {
            version.config_hash = hash;
            version.since_ms = since_ms;
        }
        process.desired.jobs = jobs.into();
    }

    /// Gives a starting node the newest job settings.
    pub(crate) fn set_jobs(&mut self, id: NodeId) {
        for (job, hash) in self.director.config_hashes.clone() {
            self.set_job(id, job, hash);
        }
    }

    /// Resumes a paused process. Whether its timer fires before its queued input is delivered is
    /// chosen at random.
    pub(crate) fn resume(&mut self, id: NodeId) {
        let moment = self.processes[id].moment(self.now);
        let Some(running) = &mut self.processes[id].running else {
            return;
        };
        if !running.is_paused {
            return;
        }
        running.is_paused = false;
        running.scraper.skip(moment);
        let datagrams = std::mem::take(&mut running.socket);
        let frames = std::mem::take(&mut running.frames);
        self.trace.note(self.now, id, "goes on".to_owned());
        let is_clock_first = self.random.chance(0.5);
        if is_clock_first {
            self.drive(id, |node, now, out| node.tick(now, out));
        }
        for (from, bytes) in datagrams {
            let address = crate::process::address(from);
            self.drive(id, |node, now, out| node.receive(address, &bytes, now, out));
        }
        for (stream, is_answerer, bytes) in frames {
            self.frame(stream, is_answerer, bytes);
        }
        self.drive(id, |node, now, out| node.tick(now, out));
    }

    /// Stops the processes whose graceful leave has taken effect.
    pub(crate) fn end_leavers(&mut self) {
        for id in 0..self.processes.len() {
            let process = &self.processes[id];
            let moment = process.moment(self.now);
            let Some(running) = process.running.as_ref().filter(|_| process.is_leaving) else {
                continue;
            };
            // Wait until the leave has taken effect by the other nodes' clocks, too.
            let snapshot = running.node.snapshot(process.clock.now(self.now));
            let skews = snapshot.members.iter().filter_map(|status| status.skew_ms);
            let skew_ms = skews.map(i64::abs).max().unwrap_or_default();
            let since_ms = moment.unix_ms - LINGER_MS - skew_ms;
            let views = running.scraper.views().iter();
            let mut holds = views
                .filter(|(from_ms, _)| *from_ms > since_ms)
                .map(|(_, view)| *view)
                .chain([running.scraper.view_at(since_ms)]);
            if running.is_paused || holds.any(|view| self.views.members(view).contains(&id)) {
                continue;
            }
            self.drive(id, |node, now, out| node.leave(now, out));
            // Tolerate missed or doubled scrapes of the node's targets: if it was cut off after its
            // peers confirmed its leave, they may not know that the leave was agreed.
            self.note_harm(id, "had left");
            self.stop(id, "has left");
        }
    }
}
