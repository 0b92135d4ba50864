//! Supplies the real health checks with measurements and the peers' reports, like the engine's
//! `clustering/fitness.rs`.

use super::node::{Phase, Round};
use super::plan::Kind;
use super::targets::{JOBS, job_id};
use super::{Drill, Ms, SECOND, now};
use crate::network::NodeId;
use ringscrape_cluster::fitness::{JobReport, Report, can_relay, choose_relay};

const RESPONSE_TIMEOUT_MS: Ms = 2 * SECOND;

impl Drill {
    /// Begins or concludes a health check if that is due. Returns whether one was concluded.
    pub(super) fn check_health(&mut self, id: NodeId) -> bool {
        let now_ms = self.now_ms;
        let node = &mut self.nodes[id];
        if let Some(round) = node.round.take_if(|round| round.over_ms <= now_ms) {
            self.conclude(id, &round);
            let node = &mut self.nodes[id];
            let unreached = node.links.iter().filter(|(_, link)| link.is_unreachable());
            node.custody.set_unreachable_endpoints(
                unreached.map(|(name, _)| name.clone()).collect(),
                now(now_ms),
            );
            return true;
        }
        if node
            .checks
            .due_ms()
            .is_some_and(|due_ms| due_ms <= now(now_ms).monotonic_ms)
        {
            self.begin_check(id);
        }
        false
    }

    fn report(&self, id: NodeId) -> Report {
        let node = &self.nodes[id];
        let now_ms = now(self.now_ms).monotonic_ms;
        let receivers = node
            .links
            .iter()
            .map(|(name, link)| (name.clone(), link.report(now_ms)));
        let errors = self
            .fault(Kind::DiscoveryLate, id)
            .filter(|fault| fault.reports_errors());
        let jobs = (0..JOBS).map(|index| {
            let job = &node.jobs[index];
            let report = JobReport {
                hash: job.version.hash,
                has_answered: job.has_responded,
                is_failing: errors.is_some_and(|fault| fault.affects_job(index)),
                discovered: job.version.found.len() as u64,
                digest: job.version.digest(),
                ..JobReport::default()
            };
            (job_id(index).0, report)
        });
        node.checks.report(Report {
            receivers: receivers.collect(),
            is_crash_looping: node.is_crash_looping(self.now_ms),
            jobs: jobs.collect(),
            ..node.condition.clone()
        })
    }

    fn begin_check(&mut self, id: NodeId) {
        let own = self.report(id);
        let asked = self.nodes[id]
            .checks
            .begin(&own, now(self.now_ms).monotonic_ms);
        let mut peers = Vec::new();
        let mut over_ms = self.now_ms;
        let running = if asked.count > 0 {
            self.running(id)
        } else {
            Vec::new()
        };
        for (name, is_active) in running.into_iter().take(asked.count) {
            let peer = self.reached(id, &name);
            let busy_ms = self.charge(id, peer);
            over_ms = over_ms.max(self.now_ms + busy_ms.min(RESPONSE_TIMEOUT_MS));
            let responses =
                |peer: &NodeId| self.nodes[*peer].is_serving() && busy_ms < RESPONSE_TIMEOUT_MS;
            if let Some(peer) = peer.filter(responses) {
                let sent = self.report(peer).without_jobs_like(&own.digests());
                peers.push((name.into(), Some(sent.with_jobs_of(&own))));
            } else if is_active {
                peers.push((name.into(), None));
            }
            if peer.is_some_and(|peer_id| self.nodes[peer_id].paused_ms.is_some()) {
                over_ms = self.now_ms + RESPONSE_TIMEOUT_MS;
            }
        }
        let is_muted = self.nodes[id].custody.needs_probes(now(self.now_ms));
        let untried = self.nodes[id].checks.untried_receivers(&own);
        for endpoint in self.nodes[id].endpoints.clone() {
            let mut reports = peers.iter().flat_map(|(_, report)| report);
            if is_muted
                || untried.contains(&endpoint.identity)
                || reports.any(|peer| can_relay(&own, peer, &endpoint.identity))
            {
                self.probe_receiver(id, &endpoint.identity, &endpoint.url);
            }
        }
        self.nodes[id].round = Some(Round {
            asked,
            peers,
            over_ms,
        });
    }

    fn conclude(&mut self, id: NodeId, round: &Round) {
        let node = &mut self.nodes[id];
        (node.condition.targets_up, node.condition.targets_down) = node.shard.up_and_down();
        node.condition.is_log_failing =
            node.own_wal().is_suspended() || node.own_wal().is_stalled();
        let own = self.report(id);
        let node = &mut self.nodes[id];
        for (identity, link) in node.links.iter_mut().filter(|_| round.asked.is_full) {
            let chosen = choose_relay(&own, &round.peers, identity, link.relay_peer().as_ref());
            link.set_relay_peer(chosen.cloned());
        }
        let peers = Vec::from_iter(round.peers.iter().map(|(_, report)| report.as_ref()));
        let before = Vec::from_iter(node.checks.faults().cloned());
        let now_ms = now(self.now_ms).monotonic_ms;
        node.checks
            .conclude(round.asked, &own, &peers, false, now_ms);
        let after = Vec::from_iter(node.checks.faults().cloned());
        if after != before {
            // A node that is leaving has given up its targets anyway.
            if node.phase == Phase::Running {
                self.watch
                    .note_faults((id, node.started_ms), &before, &after, self.now_ms);
            }
            self.note(id, format_args!("has the faults {after:?}"));
        }
    }
}
