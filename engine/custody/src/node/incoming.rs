//! Receives handovers from other nodes, and forwards those whose targets have already moved on.

use super::unclaimed::{UnclaimedBatch, current_and_future_views, final_owners};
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
            self.release_past_targets(&batch, jobs, timeline);
        }
        let view = timeline.view_at(i64::MAX);
        let mut tickets = Vec::from_iter(saved);
        match handover.kind {
            HandoverKind::Direct => {
                self.missed_slots
                    .record_handover(&target_keys(&batch.scrapes));
                self.forward_transit_targets(&batch, jobs, timeline);
                self.forward_replaced_targets(&mut batch, jobs, timeline);
                let ticket = self.new_ticket();
                tickets.push(ticket);
                batch.may_forward = true;
                self.borrow_targets(batch, Some(ticket));
            }
            HandoverKind::Forward { has_same_keys, .. } => {
                if has_same_keys {
                    self.keep_misdirected_targets(&batch, jobs, timeline);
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

    /// Tells the shards of the targets whose handover is so late that they have moved on since
    /// their next slot here. Aggregation would otherwise count them beside their present owner.
    fn release_past_targets(
        &mut self,
        batch: &UnclaimedBatch,
        jobs: &dyn TargetCatalog,
        timeline: &Timeline,
    ) {
        let mut next_owners = jobs.next_owners(&batch.scrapes, timeline).into_iter();
        let mut past = batch.scrapes.clone();
        past.retain(|_| next_owners.next() == Some(Some(&self.node_name)));
        for view in current_and_future_views(timeline, self.now) {
            let mut owners = jobs.owners(&past, view).into_iter();
            past.retain(
                |_| matches!(owners.next(), Some(Owner::Node(name)) if name != self.node_name),
            );
        }
        self.notify_shards(HandoverEvent::PassedOn(self.now.unix_ms), past);
    }

    /// Keeps the forwarded targets that another node is going to scrape, and passes them on once a
    /// change of owners has had time to spread. Until then it is unknown whether this node or the
    /// sender has the older timeline, and this node's aggregation includes the targets.
    fn keep_misdirected_targets(
        &mut self,
        batch: &UnclaimedBatch,
        jobs: &dyn TargetCatalog,
        timeline: &Timeline,
    ) {
        let next_owners = jobs.next_owners(&batch.scrapes, timeline);
        let last_owners = jobs.owners(&batch.scrapes, timeline.view_at(i64::MAX));
        let mut scrapes = Vec::new();
        for ((last, next_owner), owner) in batch.scrapes.iter().zip(next_owners).zip(last_owners) {
            if let Owner::Node(name) = owner
                && name != self.node_name
                && next_owner == Some(&name)
            {
                scrapes.push(last.clone());
            }
        }
        let from = batch.previous_owner.clone();
        let mut misdirected = UnclaimedBatch::new(from, batch.handover_id, scrapes, self.now);
        misdirected.ask_owners_soon(self.now);
        self.keep_unclaimed(misdirected);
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
    Arc::make_mut(&mut successor[0]).timestamp_ms = from_ms;
    jobs.next_owners(&successor, timeline)[0]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PreviousRun;
    use ringscrape_cluster::View;
    use ringscrape_cluster::fitness::unclaimed::{BorrowState, PROPAGATION_MS};
    use ringscrape_wal::definition::{Layout, Route};

    /// Jobs that have found all targets.
    struct Owners {
        /// The owner of the slot after the handover's scrape.
        next: &'static str,
        /// The owner in the current view and all later ones.
        present: &'static str,
    }

    fn owned_by(node: &'static str) -> Owners {
        Owners {
            next: node,
            present: node,
        }
    }

    impl TargetCatalog for Owners {
        fn has_target(&self, _: &Scrape) -> bool {
            true
        }

        fn is_in_use(&self, _: u64) -> bool {
            true
        }

        fn successor<'a>(&self, _: &Scrape, _: &'a View) -> Option<(u64, Option<&'a str>)> {
            None
        }

        fn owners(&self, all: &[Arc<Scrape>], _: &View) -> Vec<Owner> {
            vec![Owner::Node(self.present.to_owned()); all.len()]
        }

        fn next_owners<'a>(&self, all: &[Arc<Scrape>], _: &'a Timeline) -> Vec<Option<&'a str>> {
            vec![Some(self.next); all.len()]
        }

        fn loans(&self, all: &[Arc<Scrape>]) -> Vec<Option<BorrowState>> {
            vec![None; all.len()]
        }

        fn count_missed_slots(&mut self, _: &[Arc<Scrape>]) {}

        fn common_route(&self) -> Option<Arc<Route>> {
            None
        }
    }

    fn at(ms: u64) -> Now {
        Now {
            unix_ms: 1_800_000_000_000 + ms as i64,
            monotonic_ms: ms,
        }
    }

    fn timeline() -> Timeline {
        Timeline::new("me".into(), vec![(i64::MIN, Arc::default())])
    }

    /// The node `me`, which has just received a forwarded handover.
    fn receive(mut jobs: Owners) -> Custody {
        let last = Scrape {
            target: Target::new(1, Box::default()),
            route: Route::new(["a"]),
            timestamp_ms: at(0).unix_ms,
            layout: Layout::new(Box::default()),
            values: Vec::new(),
            stale: Box::default(),
            sides: None,
        };
        let handover = IncomingHandover {
            sender: "sender".to_owned(),
            id: 1,
            kind: HandoverKind::Forward {
                from: "previous".to_owned(),
                id: 2,
                has_same_keys: true,
            },
            scrapes: vec![last.into()],
        };
        let mut custody = Custody::new("me", 1, PreviousRun::default(), at(0));
        custody.take_over(handover, &mut jobs, &timeline(), at(0));
        custody
    }

    /// The nodes to which the handover goes on, if the receiver's timeline has the first owner when
    /// it arrives, and the second one a moment later.
    fn passed_on_to(first: &'static str, second: &'static str) -> Vec<String> {
        let mut custody = receive(owned_by(first));
        let now = at(PROPAGATION_MS);
        custody.tick(now);
        let mut receivers = Vec::new();
        let mut effects = custody.take_effects();
        while let Some(effect) = effects.pop() {
            match effect {
                Effect::ListMembers(ticket) | Effect::AskOwners(ticket, ..) => {
                    custody.reply(ticket, Reply::Failed, now);
                }
                Effect::ResolveUnclaimed => {
                    custody.resolve_unclaimed(&mut owned_by(second), &timeline(), now);
                }
                Effect::SendHandover(_, to, ..) => receivers.push(to),
                _ => {}
            }
            effects.extend(custody.take_effects());
        }
        receivers
    }

    #[test]
    fn a_forwarded_handover_goes_on_to_the_owner_whichever_timeline_was_older() {
        assert_eq!(passed_on_to("sender", "sender"), ["sender"]);
        assert_eq!(passed_on_to("third", "third"), ["third"]);
        assert!(passed_on_to("sender", "me").is_empty());
        assert!(passed_on_to("me", "me").is_empty());
    }

    #[test]
    fn a_late_handover_is_released_if_its_target_has_moved_on() {
        let is_released = |present| {
            let effects = receive(Owners {
                next: "me",
                present,
            })
            .take_effects();
            effects
                .iter()
                .any(|effect| matches!(effect, Effect::NotifyShards(HandoverEvent::PassedOn(_), _)))
        };
        assert!(is_released("other"));
        assert!(!is_released("me"));
    }
}
