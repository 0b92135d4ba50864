//! Applies the planned faults to the nodes and the targets.

use super::limits::Limit;
use super::node::{NEW_NAME, Node, Phase};
use super::plan::{Fault, Kind, RESTARTS};
use super::{Drill, Ms, SECOND, STEP_MS};
use crate::network::NodeId;
use ringscrape_custody::PeerRequest;

/// How long a rolling restart waits for a node to get ready.
const PATIENCE_MS: Ms = 90 * SECOND;

impl Drill {
    /// The fault of this kind that affects the node now.
    pub(super) fn fault(&self, kind: Kind, id: NodeId) -> Option<Fault> {
        let affects =
            |fault: &&Fault| fault.kind == kind && fault.node.is_none_or(|node| node == id);
        self.lasting.iter().find(affects).copied()
    }

    /// The restart or reload whose configuration a process gets if it starts now.
    pub(super) fn restart(&self) -> Option<Fault> {
        let has_begun =
            |fault: &&Fault| RESTARTS.contains(&fault.kind) && fault.from_ms <= self.now_ms;
        self.faults.iter().find(has_begun).copied()
    }

    /// Whether a rolling restart is under way, or has ended within this time.
    pub(super) fn is_rolling(&self, within_ms: Ms) -> bool {
        let mut rollouts = self
            .faults
            .iter()
            .filter(|fault| fault.kind == Kind::Rollout);
        rollouts.any(|fault| (fault.from_ms..fault.to_ms + within_ms).contains(&self.now_ms))
    }

    pub(super) fn play(&mut self) {
        for index in 0..self.faults.len() {
            let fault = self.faults[index];
            if (fault.from_ms..=fault.to_ms).contains(&self.now_ms) {
                self.apply(index, fault);
            }
        }
        for (name, _) in Vec::from_iter(
            self.forgets
                .extract_if(.., |forget| forget.1 <= self.now_ms),
        ) {
            for peer in 0..self.nodes.len() {
                if self.nodes[peer].is_up() {
                    self.on_custody(peer, |custody, now| {
                        custody.respond(PeerRequest::ForgetNode(name.clone()), now)
                    });
                }
            }
        }
        for id in 0..self.nodes.len() {
            let node = &self.nodes[id];
            let is_due = node.start_ms.is_some_and(|at_ms| at_ms <= self.now_ms);
            // Nodes that have stopped together do not all start in one step.
            let is_late = node.start_ms.is_some_and(|at_ms| at_ms < self.now_ms);
            if node.phase == Phase::Off && is_due && (!is_late || self.random.chance(0.05)) {
                self.start(id);
            }
        }
    }

    fn crash(&mut self, id: NodeId) {
        if self.nodes[id].phase != Phase::Off {
            // A paused process has written nothing since it was paused.
            self.kills
                .push((id, self.nodes[id].paused_ms.unwrap_or(self.now_ms)));
            self.books.keep_moving_wals(id, Limit::KilledInMove);
            self.note_delayed_results(id);
            self.kill(id);
        }
    }

    /// Notes for how long a node's results have been waiting for a peer when it is interrupted.
    fn note_delayed_results(&mut self, id: NodeId) {
        let node = &self.nodes[id];
        let own_wal = node.wals.get(&None);
        let Some(aggregation) = own_wal.and_then(|wal| wal.aggregation.as_ref()) else {
            return;
        };
        let at_ms = node.paused_ms.unwrap_or(self.now_ms);
        let rules = aggregation.rules.settings().rules.iter();
        let lag_ms = rules.filter_map(|rule| rule.stats().lag_ms(at_ms)).max();
        if let Some(lag_ms @ 1..) = lag_ms {
            self.books.results_delayed.push((at_ms - lag_ms, at_ms));
        }
    }

    /// Stops or kills all nodes at once, and starts each again within a few seconds.
    fn restart_all(&mut self, fault: Fault) {
        // In an outage, they are sometimes late enough for a new node to found the cluster.
        let outage = self.fault(Kind::ReceiverAll, 0);
        let is_covered = |at_ms: &Ms| outage.is_some_and(|fault| at_ms + 12 * SECOND < fault.to_ms);
        let mut joins = self.faults.iter().filter(|fault| fault.kind == Kind::Join);
        let join = joins.find(|fault| (1..12 * SECOND).contains(&(fault.from_ms - self.now_ms)));
        let from_ms = join
            .map(|fault| fault.from_ms + 3 * SECOND)
            .filter(is_covered);
        for id in 0..self.nodes.len() {
            if self.nodes[id].phase == Phase::Running {
                let pause_ms = STEP_MS * self.random.between(4, 100) as Ms;
                self.nodes[id].start_ms = Some(from_ms.unwrap_or(self.now_ms) + pause_ms);
                let node = &self.nodes[id];
                let is_idle = node.applied.view_at(Ms::MAX).index_of(&node.name).is_none();
                if is_idle && fault.kills_all() {
                    self.books.idle_kills.push((id, self.now_ms));
                }
                match fault.kills_all() {
                    true => self.crash(id),
                    false => self.terminate(id),
                }
            }
        }
    }

    fn apply(&mut self, index: usize, fault: Fault) {
        let now_ms = self.now_ms;
        let id = fault.node.unwrap_or_default();
        let is_first = now_ms == fault.from_ms;
        let is_last = now_ms == fault.to_ms;
        let node = &mut self.nodes[id];
        if is_first && matches!(fault.kind, Kind::Kill | Kind::Rename | Kind::Partition) {
            let records = node
                .volume
                .folders
                .values()
                .flat_map(|folder| &folder.records);
            self.books
                .absences
                .push((fault, records.copied().collect()));
        }
        match fault.kind {
            // Late discovery has an effect only if the targets change.
            Kind::Targets | Kind::DiscoveryLate if is_first => {
                self.world.change(&mut self.random, now_ms);
                self.books
                    .accounts
                    .resize(self.world.lives.len(), Default::default());
            }
            Kind::Join if is_first => node.start_ms = Some(now_ms),
            Kind::Leave => {
                node.start_ms = None;
                node.is_disk_discarded = true;
                if is_first && node.phase == Phase::Off {
                    self.lose_disk(id, true);
                }
                self.terminate(id);
                if is_last && self.nodes[id].phase != Phase::Off {
                    self.faults[index].to_ms += STEP_MS;
                }
            }
            Kind::Kill | Kind::KillForGood if is_first => {
                node.start_ms = (fault.kind == Kind::Kill).then_some(fault.to_ms);
                node.is_host_gone = fault.kind == Kind::KillForGood;
                self.crash(id);
                if fault.kind == Kind::KillForGood {
                    self.lose_disk(id, true);
                }
            }
            Kind::Replace | Kind::Spot | Kind::Rename => self.replace(index, fault),
            Kind::Starved => {
                let period_ms = [400, 900, 1_500, 3_000][fault.detail as usize % 4];
                let runs = is_last || (now_ms - fault.from_ms) % period_ms < 2 * STEP_MS;
                node.paused_ms =
                    (!runs && node.phase != Phase::Off).then(|| node.paused_ms.unwrap_or(now_ms));
            }
            Kind::CrashLoop
                if (now_ms - fault.from_ms) % (3 * SECOND + (fault.detail % 8) as Ms * SECOND)
                    == 0 =>
            {
                node.start_ms = Some(now_ms + 300);
                self.crash(id);
            }
            Kind::Pause if is_first && node.is_up() => {
                node.paused_ms = Some(now_ms);
                self.note_delayed_results(id);
            }
            Kind::Pause if is_last => node.paused_ms = None,
            Kind::RestartAll if is_first => self.restart_all(fault),
            // It lasts until the old processes have ended, and a new one has targets.
            Kind::RestartAll if is_last => {
                let is_back = |node: &Node| node.is_rolled && node.is_ready(now_ms);
                let is_old = |node: &Node| !node.is_rolled && node.phase != Phase::Off;
                let is_over = self.nodes.iter().any(is_back) && !self.nodes.iter().any(is_old);
                if !is_over && now_ms - fault.from_ms < PATIENCE_MS {
                    self.faults[index].to_ms += STEP_MS;
                }
            }
            // A node that is paused or stopping gets the configuration later.
            Kind::Reload => {
                for id in 0..self.nodes.len() {
                    let node = &self.nodes[id];
                    let is_due = now_ms >= fault.to_ms || self.random.chance(0.01);
                    if is_due && node.is_serving() && !node.is_rolled {
                        self.reload(id);
                    }
                }
                let is_old = |node: &Node| !node.is_rolled && node.phase != Phase::Off;
                if is_last && self.nodes.iter().any(is_old) {
                    self.faults[index].to_ms += STEP_MS;
                }
            }
            Kind::Rollout => {
                let goes_on = self.roll(fault);
                if goes_on && is_last {
                    self.faults[index].to_ms += STEP_MS;
                }
            }
            _ => {}
        }
    }

    fn replace(&mut self, index: usize, fault: Fault) {
        let id = fault.node.unwrap_or_default();
        let node = &mut self.nodes[id];
        if self.now_ms == fault.from_ms {
            let keeps_name = fault.kind == Kind::Replace && fault.detail.is_multiple_of(2);
            node.number += if keeps_name { 0 } else { NEW_NAME };
            node.start_ms = Some(fault.to_ms);
            node.is_disk_discarded = true;
            node.is_host_gone = fault.kind == Kind::Spot;
            match fault.kind {
                Kind::Replace => self.terminate(id),
                _ => self.crash(id),
            }
            if fault.kind == Kind::Spot {
                self.lose_disk(id, true);
            }
        } else if self.now_ms == fault.to_ms && node.started_ms < fault.from_ms {
            self.faults[index].to_ms += STEP_MS;
        }
    }

    /// Restarts the next node with the old configuration, once the one before is ready. Returns
    /// whether the rolling restart goes on.
    fn roll(&mut self, fault: Fault) -> bool {
        if let Some((id, since_ms)) = self.restarting {
            let node = &self.nodes[id];
            let is_gone = node.phase != Phase::Running && node.start_ms.is_none();
            let is_done = is_gone || node.is_rolled && node.is_ready(self.now_ms);
            if !is_done && self.now_ms - since_ms < PATIENCE_MS {
                return true;
            }
        }
        let is_old = |node: &Node| node.phase != Phase::Off && !node.is_rolled;
        let mut nodes = self.nodes.iter();
        let next =
            nodes.position(|node| node.phase == Phase::Running && node.is_up() && !node.is_rolled);
        self.restarting = next.map(|id| (id, self.now_ms));
        if let Some(id) = next {
            self.nodes[id].start_ms = Some(self.now_ms);
            self.nodes[id].is_disk_discarded = fault.discards_disks();
            self.terminate(id);
        }
        self.nodes.iter().any(is_old)
    }
}
