//! Models how targets come to a node by a handover or after a crash, after the engine's
//! `clustering/handover.rs` and `arrivals.rs`.

use super::job::Change;
use super::log::{Source, Wait};
use super::node::{Handover, id_of};
use super::targets::{Target, job_id};
use super::{Drill, Ms, SECOND};
use crate::network::NodeId;
use ringscrape_cluster::View;
use std::collections::BTreeMap;

/// For how long a handover is retried if it is refused, and if the new owner is paused.
const RETRY_MS: Ms = 800;
const RETRY_PAUSED_MS: Ms = 15 * SECOND;
/// How long a handed-over target may be unknown before its series are marked stale.
const UNCLAIMED_AFTER_MS: Ms = 4 * SECOND;

fn owner(view: &View, target: &Target) -> Option<NodeId> {
    (view.owner_of(job_id(target.job()), &target.placement())).map(id_of)
}

impl Drill {
    /// Delivers the handovers of the last step, and gathers new ones.
    pub(super) fn send_handovers(&mut self, id: NodeId) {
        for handover in std::mem::take(&mut self.nodes[id].handovers) {
            let (to, waited_ms) = (&self.nodes[handover.to], self.now_ms - handover.since_ms);
            if to.is_serving() {
                self.receive_handover(id, handover);
            } else if waited_ms < RETRY_MS || to.paused_ms.is_some() && waited_ms < RETRY_PAUSED_MS
            {
                self.nodes[id].handovers.push(handover);
            } else {
                self.note(id, format_args!("cannot hand over to node-{}", handover.to));
            }
        }
        let node = &mut self.nodes[id];
        while let Some((to, _)) = node.shard.outgoing.first().cloned() {
            let scrapes = node
                .shard
                .outgoing
                .extract_if(.., |(other, _)| *other == to);
            let handover = Handover {
                id: self.random.next(),
                to: id_of(&to),
                scrapes: scrapes.map(|(_, last)| last).collect(),
                since_ms: self.now_ms,
            };
            node.logs[0].record_mark(handover.id, self.now_ms);
            node.handovers.push(handover);
        }
    }

    fn receive_handover(&mut self, from: NodeId, handover: Handover) {
        let Handover {
            id, to, scrapes, ..
        } = handover;
        self.follow(
            to,
            (from, id),
            scrapes.iter().map(|last| last.target),
            false,
        );
        let node = &mut self.nodes[to];
        for last in scrapes {
            node.shard.inherit(last);
            if !node.jobs[last.target.job()].version.has(last.target.key) {
                (node.unclaimed).push_back((self.now_ms + UNCLAIMED_AFTER_MS, last));
            }
        }
    }

    /// Holds back the records of `targets` from now on, until the log of `from` is sent.
    fn follow(
        &mut self,
        id: NodeId,
        (from, handover): (NodeId, u64),
        targets: impl Iterator<Item = Target> + Clone,
        is_after_crash: bool,
    ) {
        let instances = Vec::from_iter(targets.clone().map(|one| one.instance));
        self.note(id, format_args!("holds {instances:?} for node-{from}"));
        let log = &mut self.nodes[id].logs[0];
        let wait = Wait {
            source: Source {
                node: from,
                log: None,
            },
            id: handover,
            mark: None,
            keys: targets.map(|one| one.key).collect(),
            from: log.end(),
            is_after_crash,
            answered_ms: self.now_ms,
            patient_until_ms: self.now_ms,
            poll_ms: self.now_ms,
            pause_ms: 0,
        };
        log.waits.push(wait);
        self.save_waits(id);
    }

    pub(super) fn end_unclaimed(&mut self, id: NodeId) {
        let now_ms = self.now_ms;
        while let Some((_, last)) = self.nodes[id].unclaimed.pop_front_if(|one| one.0 <= now_ms) {
            if !self.nodes[id].jobs[last.target.job()]
                .version
                .has(last.target.key)
            {
                self.on_shard(id, |shard, io| shard.end_unclaimed(&last, io));
            }
        }
    }

    /// Holds back the targets that `change` takes over from crashed nodes. `before` has their
    /// owners before the crash was known.
    pub(super) fn hold_orphans(&mut self, id: NodeId, change: &Change, before: &View) {
        let mut by_owner = BTreeMap::<NodeId, Vec<Target>>::new();
        for (target, _) in change.added.iter().filter(|(_, own)| own.after_crash) {
            if let Some(owner) = owner(before, target).filter(|owner| *owner != id) {
                by_owner.entry(owner).or_default().push(*target);
            }
        }
        for (owner, targets) in by_owner {
            let from = (owner, self.random.next());
            self.follow(id, from, targets.into_iter(), true);
        }
    }
}
