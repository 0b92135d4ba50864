//! Checks that only sick nodes step back, that none flaps, and that at least half go on scraping.

use super::{RETRY_MS, Rule, Watch};
use crate::drill::limits::Limit;
use crate::drill::node::{Node, Phase, Process};
use crate::drill::plan::Kind;
use crate::drill::targets::{JOBS, job_id};
use crate::drill::{Drill, Ms, SECOND};
use ringscrape_cluster::fitness::Fault;

/// How long a dead node may keep its targets.
const TAKEOVER_MS: Ms = 7 * SECOND;

/// A process gives up targets for a fault that it did not have just before.
#[derive(Debug)]
pub(super) struct Step {
    process: Process,
    fault: Fault,
    at_ms: Ms,
}

/// Whether two faults are the same, apart from the symptom of a job's discovery.
fn is_same(a: &Fault, b: &Fault) -> bool {
    a == b || matches!((a, b), (Fault::Discovery(a, _), Fault::Discovery(b, _)) if a == b)
}

impl Watch {
    pub(in crate::drill) fn note_faults(
        &mut self,
        process: Process,
        before: &[Fault],
        after: &[Fault],
        at_ms: Ms,
    ) {
        for (index, fault) in after.iter().enumerate() {
            if !before
                .iter()
                .chain(&after[..index])
                .any(|old| is_same(old, fault))
            {
                let fault = fault.clone();
                self.steps.push(Step {
                    process,
                    fault,
                    at_ms,
                });
            }
        }
    }

    /// Whether the process gave up its targets as unreachable before this time.
    pub(super) fn has_given_up_targets(&self, process: Process, before_ms: Ms) -> bool {
        let mut steps = self.steps.iter();
        steps.any(|step| {
            step.process == process && step.fault == Fault::Targets && step.at_ms <= before_ms
        })
    }
}

impl Drill {
    pub(super) fn check_steps(&self, watch: &mut Watch) {
        let steps = std::mem::take(&mut watch.steps);
        for (index, step) in steps.iter().enumerate() {
            let id = step.process.0;
            let spot = (step.process.0, step.at_ms);
            let kinds = match step.fault {
                Fault::Receiver(_) => &[Kind::ReceiverOne, Kind::LostResponses][..],
                Fault::Wal => &[Kind::FullDisk, Kind::HungDisk],
                Fault::Targets => &[Kind::Unreachable],
                Fault::CrashLoop => &[Kind::CrashLoop],
                Fault::Discovery(..) => &[Kind::DiscoveryEmpty, Kind::DiscoveryLate],
            };
            let causes = self
                .faults
                .iter()
                .filter(|fault| fault.node == Some(id) && kinds.contains(&fault.kind));
            let causes = causes.filter(|fault| fault.from_ms <= step.at_ms).count();
            let is_repeated = |old: &&Step| {
                let is_retry = step.fault == Fault::Targets && step.at_ms - old.at_ms >= RETRY_MS;
                old.process == step.process && is_same(&old.fault, &step.fault) && !is_retry
            };
            if causes == 0 {
                watch.add(Rule::NeedlessStep, spot, None);
            } else if steps[..index].iter().filter(is_repeated).count() >= causes {
                watch.add(Rule::Flapping, spot, None);
            }
        }
    }

    /// Checks that a node which has died alone is replaced in time, and that no healthy one idles
    /// while new settings leave all targets as they are.
    pub(super) fn check_shares(&mut self) {
        let lasting = self
            .faults
            .iter()
            .filter(|fault| (fault.from_ms..=fault.to_ms).contains(&self.now_ms));
        let [fault] = Vec::from_iter(lasting.filter(|fault| fault.kind != Kind::ReceiverAll))[..]
        else {
            return;
        };
        let running = || {
            self.nodes
                .iter()
                .filter(|node| node.phase == Phase::Running)
        };
        let count = |node: &Node| node.jobs.iter().map(|job| job.sent.len()).sum::<usize>();
        let is_broken = match fault.kind {
            Kind::Spot if self.now_ms - fault.from_ms > TAKEOVER_MS => {
                running().map(count).sum::<usize>() < self.world.lives.len()
            }
            Kind::Rollout if !fault.relabels() => {
                running().any(|node| node.is_ready(self.now_ms) && count(node) == 0)
            }
            _ => false,
        };
        if is_broken {
            self.watch.add(Rule::Unshared, (0, self.now_ms), None);
        }
    }

    pub(super) fn check_share_given_up(&mut self) {
        let running = || self.nodes.iter().filter(|node| node.phase != Phase::Off);
        for job in 0..JOBS {
            let concerns =
                |fault: &Fault| !matches!(fault, Fault::Discovery(id, _) if *id != job_id(job).0);
            let count = running()
                .filter(|node| node.checks.faults().any(concerns))
                .count();
            if 2 * count > running().count() {
                let is_new = |node: &Node| {
                    node.is_crash_looping(self.now_ms) && self.now_ms - node.started_ms < 6 * SECOND
                };
                let steps = self.watch.steps.iter().rev();
                let recent = steps.take_while(|step| self.now_ms - step.at_ms < 6 * SECOND);
                let are_together = recent.clone().any(|step| {
                    recent.clone().any(|other_step| {
                        other_step.at_ms == step.at_ms && other_step.process != step.process
                    })
                });
                let is_partial = are_together || running().any(is_new);
                let limit = is_partial.then_some(Limit::StepOnPartialView);
                self.watch
                    .add(Rule::TooManySteps, (job, self.now_ms), limit);
            }
        }
    }
}
