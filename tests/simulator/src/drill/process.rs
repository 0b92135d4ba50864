//! Starts a process on its disk, runs its WALs, and ends it, like the engine's
//! `clustering/{runs,leave,stopping}.rs`.

use super::books::End;
use super::disk::{Files, Folder, Volume};
use super::node::{DETECTION_MS, Node, Phase};
use super::open_wal::{OpenWal, set_shard_count};
use super::plan::Kind;
use super::shaping::Aggregation;
use super::shard::{Last, Shard};
use super::{Drill, Ms, SECOND, START_MS, STEP_MS, now};
use crate::network::NodeId;
use ringscrape_config::Destination;
use ringscrape_custody::{Custody, LeaveStage, OwnWal, PreviousRun, Run, is_backlog_unsendable};
use ringscrape_shard::internal::stats::EndpointStats;
use ringscrape_shard::internal::{Delivery, SharedDelivery};
use std::sync::atomic::Ordering::Relaxed;

/// The default of `--remote.flush-deadline`.
const FLUSH_MS: u64 = 10_000;
/// The default of `batch_send_deadline`. The lag need not show a record that is younger.
const BATCH_MS: Ms = 5 * SECOND;

impl Drill {
    pub(super) fn is_disk_full(&self, id: NodeId) -> bool {
        self.fault(Kind::FullDisk, id).is_some()
    }

    pub(super) fn can_store(&self, id: NodeId) -> bool {
        !self.is_disk_full(id) && self.fault(Kind::HungDisk, id).is_none()
    }

    pub(super) fn start(&mut self, id: NodeId) {
        let now_ms = self.now_ms;
        let restart = self.restart();
        let mut node = Node::new(self.nodes[id].number, restart, self.random.next(), now_ms);
        let former = self.nodes[id].name.clone();
        for peer in self.nodes.iter_mut().filter(|_| former != node.name) {
            if let Some((incarnation, true)) = peer.verdicts.remove(&id) {
                peer.vanished.push((former.clone(), incarnation));
            }
        }
        node.start_after(&mut self.nodes[id]);
        if former == node.name && node.volume.folders.is_empty() {
            self.books.empty_starts.push((id, now_ms));
        }
        let shard_count = self.setup.shard_count(restart);
        let files = Files::on(&node.volume);
        if let Some(folder) = node.volume.folders.get(&None)
            && folder.shard_count != shard_count
            && self.database.is_some()
        {
            let aggregation =
                Aggregation::new(node.name.clone(), &node.volume, folder.shard_count, now_ms);
            OpenWal::open(folder, &SharedDelivery::default(), None, now_ms)
                .catch_up_rules(aggregation, now_ms);
        }
        let folder = node.volume.folders.entry(None).or_insert(Folder {
            files,
            root: "/own".into(),
            shard_count,
            ..Folder::default()
        });
        if !self.is_disk_full(id) {
            set_shard_count(folder, shard_count);
        }
        let mut wal = OpenWal::open(folder, &node.commons, self.long.retention_ms, now_ms);
        let earlier = PreviousRun {
            fences: folder.fences.clone(),
            moves: node.volume.moves.clone(),
            ..node.run.previous_run()
        };
        node.custody = Custody::new(&node.name, folder.shard_count, earlier, now(now_ms));
        let shard_count = folder.shard_count;
        let aggregation =
            |_| Aggregation::new(node.name.clone(), &node.volume, shard_count, now_ms);
        wal.aggregation = self.database.as_ref().map(aggregation);
        node.wals.insert(None, wal);
        self.nodes[id] = node;
        self.note(id, format_args!("starts"));
        self.configure(id);
        for wal in Vec::from_iter(self.nodes[id].volume.folders.keys().flatten().cloned()) {
            self.open_adopted(id, &wal);
        }
    }

    pub(super) fn reload(&mut self, id: NodeId) {
        self.note(id, format_args!("reloads"));
        self.nodes[id].is_rolled = true;
        self.configure(id);
        for wal in Vec::from_iter(self.nodes[id].wals.keys().flatten().cloned()) {
            self.connect_adopted(id, &wal);
        }
    }

    /// Gives a node's own WAL the endpoints of the present configuration.
    fn configure(&mut self, id: NodeId) {
        let mut endpoints = self.setup.endpoints(self.restart());
        let is_full = self.is_disk_full(id);
        let node = &mut self.nodes[id];
        let folder = node
            .volume
            .folders
            .get_mut(&None)
            .expect("the log has no folder");
        Destination::assign_identities(&folder.destinations, &mut endpoints);
        let destinations = Destination::of_all(&endpoints);
        if !is_full {
            folder.destinations.clone_from(&destinations);
        }
        node.set_endpoints(&endpoints);
        let jobs_hash = node.jobs.iter().map(|job| job.version.hash).sum();
        if let Some(own) = &mut node.own_wal().aggregation {
            own.jobs.all = jobs_hash;
            own.jobs.clustered = jobs_hash;
        }
        self.on_custody(id, |custody, _| custody.set_endpoints(&endpoints));
        let requests = self.setup.requests_max;
        let wal = self.nodes[id].own_wal();
        wal.connect(&endpoints, requests, &mut self.books, self.now_ms);
        let keys = wal
            .aggregation
            .as_ref()
            .map(|aggregation| aggregation.rules.keys());
        self.nodes[id]
            .custody
            .set_result_keys(keys.unwrap_or_default());
    }

    /// Tells a node's aggregator what its cluster and its shard know.
    pub(super) fn tell_takeovers(&mut self, id: NodeId) {
        let node = &mut self.nodes[id];
        if let Some(wal) = node
            .wals
            .get_mut(&None)
            .filter(|wal| wal.aggregation.is_some())
        {
            wal.aggregation
                .iter_mut()
                .for_each(|aggregation| aggregation.is_paused = node.shard.is_paused);
            let takeovers = node.custody.takeovers(DETECTION_MS as u64);
            if takeovers.bootstrapped_ms < Ms::MAX {
                self.books
                    .starts
                    .entry((id, node.started_ms))
                    .or_insert(self.now_ms);
            }
            wal.set_takeovers(takeovers, self.now_ms);
        }
    }

    pub(super) fn run_wals(&mut self, id: NodeId) {
        self.tell_takeovers(id);
        self.send(id);
        let node = &mut self.nodes[id];
        for (wal, open) in &mut node.wals {
            for record in open.take_restored().filter(|_| wal.is_none()) {
                let record = &self.books.records[record];
                node.shard.inherit(Last {
                    target: record.target,
                    timestamp_ms: record.timestamp_ms,
                    series: record.samples,
                    snapshots: None,
                });
            }
        }
        let pause_ms = if self.step_ms > STEP_MS {
            5 * SECOND
        } else {
            SECOND
        };
        if (self.now_ms - self.nodes[id].started_ms) % pause_ms < self.step_ms {
            self.finish_adopted(id);
            self.save_runs(id, true);
        }
    }

    /// Writes `runs.json`.
    fn save_runs(&mut self, id: NodeId, is_running: bool) {
        let now_ms = self.now_ms;
        let is_full = self.is_disk_full(id);
        let node = &mut self.nodes[id];
        let mut links = node.links.values();
        let monotonic_ms = now(now_ms).monotonic_ms;
        let has_failures =
            links.any(|link| link.has_failed_within(Run::RECENT_FAILURE_MS, monotonic_ms));
        let runs = node
            .run
            .to_saved(is_running, &mut node.custody, has_failures, now(now_ms));
        node.are_runs_old = is_full;
        if !is_full {
            node.volume.runs = runs;
        }
    }

    /// Ends a process at once.
    pub(super) fn kill(&mut self, id: NodeId) {
        let node = &mut self.nodes[id];
        if std::mem::replace(&mut node.phase, Phase::Off) != Phase::Off {
            let ended_ms = node.paused_ms.take().unwrap_or(self.now_ms);
            let stats = node.wals.values().flat_map(|wal| wal.stats(ended_ms));
            // A process that has only just started does not know its lag.
            let before = node
                .volume
                .unsent_ms
                .filter(|_| ended_ms < node.started_ms + BATCH_MS);
            node.volume.unsent_ms = stats
                .map(|stats| ended_ms - BATCH_MS.max(stats.lag_ms as Ms))
                .chain(before.map(|range| range.0))
                .min()
                .map(|from_ms| (from_ms, ended_ms));
            let mut rules = node
                .wals
                .values()
                .filter_map(|wal| wal.aggregation.as_ref());
            if node.volume.is_full.load(Relaxed) || node.wals.values().any(OpenWal::is_suspended) {
                self.lose_unwritten_results(id, ended_ms);
            } else if rules.any(|rules| rules.files.has_unsaved()) {
                // The disk has space again, but only the next interval would have saved the rule.
                self.books.markers_lost.push((id, ended_ms));
            }
            for wal in std::mem::take(&mut self.nodes[id].wals).into_values() {
                wal.end(&mut self.books, ended_ms);
            }
            if self.is_disk_full(id) || self.nodes[id].are_runs_old {
                self.books.ends_on_full_disk_ms.push(self.now_ms);
            }
            self.reset_streams(id);
            self.note(id, format_args!("has ended"));
        }
    }

    /// Notes that a node's WAL has ended with the results that a full disk had kept in memory.
    pub(super) fn lose_unwritten_results(&mut self, id: NodeId, ended_ms: Ms) {
        // The lag does not tell since when, because a WAL that has moved counts as sent.
        let full = self
            .faults
            .iter()
            .filter(|fault| fault.kind == Kind::FullDisk && fault.from_ms <= ended_ms);
        let since_ms = full.map(|fault| fault.from_ms).min().unwrap_or(ended_ms);
        self.books.results_lost.push((since_ms - SECOND, ended_ms));
        self.books.markers_lost.push((id, ended_ms));
    }

    /// Replaces the disk of a node that is off. After a planned stop, only the WALs that the node
    /// has warned of may be lost with it.
    pub(super) fn lose_disk(&mut self, id: NodeId, was_killed: bool) {
        let node = &mut self.nodes[id];
        let empty = Volume {
            is_full: node.volume.is_full.clone(),
            ..Volume::default()
        };
        if was_killed || !node.not_adopted.is_empty() {
            self.books
                .results_lost
                .push(node.volume.unsent_ms.unwrap_or((START_MS, self.now_ms)));
        }
        for (wal, folder) in std::mem::replace(&mut node.volume, empty).folders {
            // The results in a killed node's own WAL are ended by its peers.
            if was_killed && wal.is_some() || node.not_adopted.contains(&wal) {
                let writer = folder
                    .records
                    .first()
                    .map_or(id, |record| self.books.records[*record].node);
                self.books.markers_lost.push((writer, self.now_ms));
            }
            for attempt in &folder.pushes {
                self.books.pushes[*attempt].is_destroyed |=
                    was_killed || node.not_adopted.contains(&wal);
            }
            if was_killed {
                self.books.destroy(folder.records, End::DiskLost);
            } else if node.not_adopted.contains(&wal) {
                self.books.destroy(folder.records, End::NotAdopted);
            }
            if node.not_adopted.contains(&wal) {
                self.forgets
                    .push((node.name.clone(), self.now_ms + 15 * SECOND));
            }
        }
    }

    /// Begins a planned leave.
    pub(super) fn terminate(&mut self, id: NodeId) {
        if self.nodes[id].phase == Phase::Running {
            self.nodes[id].phase = Phase::Leaving;
            self.on_custody(id, |custody, now| custody.leave(FLUSH_MS, now));
            self.note(id, format_args!("leaves"));
            self.propose(id);
        }
    }

    /// Advances a planned leave.
    pub(super) fn leave(&mut self, id: NodeId) {
        let now_ms = self.now_ms;
        let node = &mut self.nodes[id];
        let is_futile = |node: &Node| {
            is_backlog_unsendable(
                &EndpointStats::states(node.wals[&None].stats(now_ms)),
                now_ms,
            )
        };
        match node.phase {
            Phase::Leaving => {
                let rules = node.own_wal().aggregation.as_ref();
                let owes_inputs = rules
                    .is_some_and(|aggregation| aggregation.aggregator.has_open_promises(now_ms));
                let is_futile = (!owes_inputs && !node.shard.has_ending()).then(|| is_futile(node));
                let stage = node
                    .custody
                    .leave_stage(node.state.timeline(), is_futile, now(now_ms));
                if let LeaveStage::Over | LeaveStage::Overdue = stage {
                    let left_ms = node.custody.flush_left_ms(now(now_ms));
                    self.stop_shards(id, now_ms + left_ms.unwrap_or(0) as Ms);
                }
            }
            Phase::Stopping(until_ms) => {
                let is_over =
                    now_ms >= until_ms || node.own_wal().may_stop(now_ms) || is_futile(node);
                if is_over && !node.own_wal().awaits_results() {
                    self.depart(id);
                }
            }
            Phase::Departing(None) => {
                self.save_runs(id, false);
                self.say_goodbye(id);
                self.kill(id);
                if self.nodes[id].is_disk_discarded {
                    self.lose_disk(id, false);
                    let stop = self.books.stops.iter().rfind(|stop| stop.0 == id);
                    let stop = stop.filter(|last_stop| self.all_stopped().contains(&last_stop.1));
                    self.books.inputs_lost.extend(stop);
                }
            }
            Phase::Off | Phase::Running | Phase::Departing(Some(_)) => {}
        }
    }

    fn stop_shards(&mut self, id: NodeId, until_ms: Ms) {
        self.note(id, format_args!("stops"));
        self.books.stops.push((id, self.now_ms));
        // The checkpoint is saved now, even if the disk has space again before the process ends.
        if self.is_disk_full(id) {
            self.books.inputs_lost.push((id, self.now_ms));
        }
        let node = &mut self.nodes[id];
        node.phase = Phase::Stopping(until_ms);
        node.run.record_stop(node.state.timeline());
        node.custody.stop_adopting();
        self.on_shard(id, Shard::stop);
        self.nodes[id].own_wal().stop_feeding(self.now_ms);
        for wal in self.nodes[id].wals.values_mut() {
            wal.each(Delivery::flush);
        }
        self.send(id);
        for wal in Vec::from_iter(self.nodes[id].wals.keys().skip(1).cloned()) {
            self.close_wal(id, &wal);
        }
    }

    fn depart(&mut self, id: NodeId) {
        let aggregation = self.nodes[id].own_wal().aggregation.as_ref();
        let kept = aggregation.map_or_else(Vec::new, |aggregation| aggregation.rules.keys().0);
        self.close_wal(id, &None);
        self.nodes[id].adopters = self.adopters(id);
        let node = &mut self.nodes[id];
        let folder = &node.volume.folders[&None];
        let lacks = |name: &str| {
            folder
                .unacknowledged
                .iter()
                .any(|identity| identity == name)
        };
        let manifests = |id: &str| {
            node.custody
                .manifests(id, lacks, folder.destinations.clone(), now(self.now_ms))
        };
        let is_needed =
            !folder.unacknowledged.is_empty() || !manifests("")[""].endpoints.is_empty();
        let own = is_needed.then(|| OwnWal {
            id: format!("{:016x}", self.random.next()),
            retained_keys: kept,
        });
        node.manifests = manifests(own.as_ref().map_or("", |wal| &wal.id));
        node.phase = Phase::Departing(Some(node.custody.depart(own, now(self.now_ms))));
        self.on_custody(id, |_, _| {});
    }
}
