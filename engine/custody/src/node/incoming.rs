//! Receives handovers from other nodes, and forwards those whose targets have already moved on.

use super::unclaimed::{UnclaimedBatch, final_owners};
use super::{Custody, Pending};
use crate::catalog::{LastScrapes, TargetCatalog, target_keys};
use crate::effects::{Effect, HandoverEvent, Reply, Ticket};
use crate::protocol::{HandoverKind, WalLocation};
use ringscrape_aggregation::forwarded_handover;
use ringscrape_cluster::fitness::unclaimed::Owner;
use ringscrape_cluster::{Now, Timeline};
use ringscrape_wal::definition::Target;
use ringscrape_wal::handover::encode;
use ringscrape_wal::scrape::Scrape;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A handover that has arrived from another node.
#[derive(Debug)]
pub struct IncomingHandover {
    /// The node that has sent the handover.
    pub sender: String,
    /// See [`handover_id`](crate::handover_id).
    pub id: u64,
    /// Whether the handover comes from the previous owner, or through another node.
    pub kind: HandoverKind,
    /// The last scrape of each target.
    pub scrapes: LastScrapes,
}

impl Custody {
    /// Passes a handover's last scrapes to the shards, and holds the targets' new samples back
    /// until the older ones are sent. Confirm the handover only once all returned tickets are
    /// finished, since its sender may stop then.
    pub fn take_over(
        &mut self,
        handover: IncomingHandover,
        jobs: &mut dyn TargetCatalog,
        timeline: &Timeline,
        now: Now,
    ) -> Vec<Ticket> {
        self.now = now;
        let own_wal = |node: &str| Some(WalLocation::own_wal_of(node));
        let (awaited_wal, from, id) = match handover.kind.clone() {
            HandoverKind::Direct => (own_wal(&handover.sender), handover.sender, handover.id),
            HandoverKind::Forward { from, id, .. } => (own_wal(&from), from, id),
            HandoverKind::PassOn { id, awaited_wal } => (awaited_wal, String::new(), id),
        };
        let mut batch = UnclaimedBatch::new(from, id, handover.scrapes, now);
        let all = batch
            .scrapes
            .iter()
            .map(|last| (last.target.key, last.timestamp_ms));
        if let HandoverKind::Forward {
            has_same_keys: false,
            ..
        } = handover.kind
        {
            self.rekeyed_ms = Some(now.unix_ms);
        }
        let saved =
            awaited_wal.map(|wal| self.close_handover_fence(wal, &Vec::from_iter(all), now));
        self.notify_shards(HandoverEvent::TakenOver, batch.scrapes.clone());
        if !matches!(handover.kind, HandoverKind::PassOn { .. }) {
            self.note_misdirected(&batch.scrapes, jobs, timeline);
        }
        let view = timeline.view_at(i64::MAX);
        let mut tickets = Vec::from_iter(saved);
        match handover.kind {
            HandoverKind::Direct => {
                self.missed_slots
                    .record_handover(&target_keys(&batch.scrapes));
                self.forward_transit_targets(&batch, jobs, timeline);
                self.return_passing_targets(&batch, jobs, timeline);
                self.forward_replaced_targets(&mut batch, jobs, timeline);
                let ticket = self.new_ticket();
                tickets.push(ticket);
                batch.may_forward = true;
                self.borrow_targets(batch, Some(ticket));
            }
            HandoverKind::Forward { has_same_keys, .. } => {
                if has_same_keys {
                    self.redirect_forwarded(&batch, jobs, timeline);
                }
                let mut owners = jobs.owners(&batch.scrapes, view).into_iter();
                batch
                    .scrapes
                    .retain(|_| !matches!(owners.next(), Some(Owner::Node(_))));
                self.borrow_targets(batch, None);
            }
            HandoverKind::PassOn { .. } => {
                let owners = final_owners(&batch.scrapes, jobs, timeline, now);
                if owners
                    .iter()
                    .any(|owner| matches!(owner, Owner::Node(name) if *name != self.node_name))
                {
                    batch.ask_owners_soon(now);
                }
                let mut owners = owners.into_iter();
                let me = Some(Owner::Node(self.node_name.clone()));
                let own = Vec::from_iter(batch.scrapes.extract_if(.., |_| owners.next() == me));
                jobs.count_missed_slots(&own);
                self.keep_unclaimed(batch);
            }
        }
        tickets
    }

    /// Forwards the last scrapes of targets that move on before this node has scraped them once.
    /// The node that scrapes them next must wait for their previous owner too.
    pub(super) fn forward_transit_targets(
        &mut self,
        batch: &UnclaimedBatch,
        jobs: &dyn TargetCatalog,
        timeline: &Timeline,
    ) {
        let owners = jobs.next_owners(&batch.scrapes, timeline);
        let passing = batch
            .scrapes
            .iter()
            .zip(owners)
            .filter_map(|(last, owner)| {
                let owner = owner
                    .filter(|name| *name != batch.previous_owner && *name != self.node_name)?;
                Some((last.clone(), last.target.key, owner))
            });
        self.forward(batch, passing.collect());
    }

    /// Removes from the batch the targets that a local job has, and those that another target with
    /// the same labels replaces. The last scrape of a replaced target is forwarded to the node that
    /// scrapes its replacement first.
    fn forward_replaced_targets(
        &mut self,
        batch: &mut UnclaimedBatch,
        jobs: &dyn TargetCatalog,
        timeline: &Timeline,
    ) {
        let mut replaced = Vec::new();
        batch.scrapes.retain(|last| !jobs.has_target(last));
        batch.scrapes.retain(|last| {
            let successor = jobs.successor(last, timeline.view_at(i64::MAX));
            if let Some((key, Some(last_owner))) = successor {
                let owner = first_slot_owner(key, last, jobs, timeline, self.now.unix_ms);
                replaced.push((last.clone(), key, owner.unwrap_or(last_owner)));
            }
            successor.is_none()
        });
        self.forward(batch, replaced);
    }

    /// Forwards last scrapes to other nodes. Each scrape comes with its target's current key and
    /// owner.
    fn forward(&mut self, batch: &UnclaimedBatch, all: Vec<(Arc<Scrape>, u64, &str)>) {
        let mut by_owner = BTreeMap::<&str, LastScrapes>::new();
        let now_ms = self.now.unix_ms;
        let has_same_keys = all.iter().all(|(last, key, _)| *key == last.target.key);
        if !has_same_keys {
            self.rekeyed_ms = Some(now_ms);
        }
        for (last, key, owner) in &all {
            let mut passed = forwarded_handover(last, now_ms);
            if *key != last.target.key {
                Arc::make_mut(&mut passed).target = Target::new(*key, last.target.labels.clone());
            }
            by_owner.entry(owner).or_default().push(passed);
        }
        let scrapes = all.into_iter().map(|(last, ..)| last).collect();
        self.notify_shards(HandoverEvent::PassedOn(now_ms), scrapes);
        for (owner, scrapes) in by_owner {
            let to = owner.to_owned();
            let from = batch.previous_owner.clone();
            let id = batch.handover_id;
            let passage = HandoverKind::Forward {
                from,
                id,
                has_same_keys,
            };
            let bytes = encode(&scrapes);
            let effect = |ticket| Effect::SendHandover(ticket, owner.into(), passage, bytes);
            self.start_effect(effect, Pending::Forward { to, scrapes });
        }
    }

    /// Falls back to a direct handover for late 0.1.0, which does not support forwarded ones. That
    /// node then waits for this node's WAL, which in turn waits for the previous owner's.
    pub(super) fn on_forwarded(&mut self, to: &str, scrapes: LastScrapes, reply: &Reply) {
        if matches!(reply, Reply::Unsupported) {
            self.hand_over(to, scrapes, self.now);
        }
    }
}

/// The node that first scrapes the target `key`, which replaces the target of `last`, once the new
/// target's settings are in force.
fn first_slot_owner<'a>(
    key: u64,
    last: &Scrape,
    jobs: &dyn TargetCatalog,
    timeline: &'a Timeline,
    now_ms: i64,
) -> Option<&'a str> {
    let mut successor = [Arc::new(last.clone())];
    Arc::make_mut(&mut successor[0]).target = Target::new(key, last.target.labels.clone());
    let mut times = std::iter::successors(Some(now_ms), |at_ms| timeline.next_change_ms(*at_ms));
    let from_ms = times.find(|at_ms| {
        let owners = jobs.owners(&successor, timeline.view_at(*at_ms));
        matches!(owners[..], [Owner::Node(_)])
    })?;
    // A slot at `from_ms` itself is the first.
    Arc::make_mut(&mut successor[0]).timestamp_ms = from_ms - 1;
    jobs.next_owners(&successor, timeline)[0]
}
