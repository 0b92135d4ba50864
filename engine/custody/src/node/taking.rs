//! Takes the handovers of other nodes, and forwards those whose targets have gone elsewhere.

use super::unclaimed::{Batch, last_owners};
use super::{Custody, Pending};
use crate::catalog::{Catalog, Scrapes, keys};
use crate::effects::{Effect, Reply, ShardNews, Ticket};
use crate::protocol::{Passage, Source};
use ringscrape_aggregation::passed_on;
use ringscrape_cluster::fitness::unclaimed::Owner;
use ringscrape_cluster::{Now, Timeline};
use ringscrape_wal::definition::Target;
use ringscrape_wal::handover::encode;
use ringscrape_wal::scrape::Scrape;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Last scrapes that have come from another node.
#[derive(Debug)]
pub struct Arrival {
    /// The node that has sent them.
    pub sender: String,
    /// See [`handover_id`](crate::handover_id).
    pub id: u64,
    /// How they have come.
    pub passage: Passage,
    /// The decoded message.
    pub scrapes: Scrapes,
}

impl Custody {
    /// Passes last scrapes to the shards, and holds their targets back until the older samples are
    /// sent. Confirm the message once all the tickets are finished, since its sender may stop then.
    pub fn take_over(
        &mut self,
        arrival: Arrival,
        jobs: &mut dyn Catalog,
        timeline: &Timeline,
        now: Now,
    ) -> Vec<Ticket> {
        self.now = now;
        let own_log = |node: &str| Some(Source::own_log_of(node));
        let (unsent_in, from, id) = match arrival.passage.clone() {
            Passage::Direct => (own_log(&arrival.sender), arrival.sender, arrival.id),
            Passage::Forward { from, id, .. } => (own_log(&from), from, id),
            Passage::PassOn { id, unsent_in } => (unsent_in, String::new(), id),
        };
        let mut batch = Batch::new(from, id, arrival.scrapes, now);
        let all = (batch.scrapes.iter()).map(|last| (last.target.key, last.timestamp_ms));
        if let Passage::Forward {
            has_same_keys: false,
            ..
        } = arrival.passage
        {
            self.rekeyed_ms = Some(now.unix_ms);
        }
        let saved = unsent_in.map(|log| self.receive(log, &Vec::from_iter(all), now));
        self.tell_shards(ShardNews::TakeOver, batch.scrapes.clone());
        let (view, mut tickets) = (timeline.view_at(i64::MAX), Vec::from_iter(saved));
        match arrival.passage {
            Passage::Direct => {
                self.gap.note_handover(&keys(&batch.scrapes));
                self.forward_passing(&batch, jobs, timeline);
                self.redirect(&mut batch, jobs, timeline);
                let ticket = self.ticket();
                tickets.push(ticket);
                batch.may_forward = true;
                self.borrow(batch, Some(ticket));
            }
            Passage::Forward { .. } => {
                let mut owners = jobs.owners(&batch.scrapes, view).into_iter();
                (batch.scrapes).retain(|_| !matches!(owners.next(), Some(Owner::Node(_))));
                self.borrow(batch, None);
            }
            Passage::PassOn { .. } => {
                let owners = last_owners(&batch.scrapes, jobs, timeline, now);
                if (owners.iter()).any(|it| matches!(it, Owner::Node(name) if *name != self.me)) {
                    batch.hurry(now);
                }
                let mut owners = owners.into_iter();
                let me = Some(Owner::Node(self.me.clone()));
                let own = Vec::from_iter(batch.scrapes.extract_if(.., |_| owners.next() == me));
                jobs.count_missed(&own);
                self.keep_unclaimed(batch);
            }
        }
        tickets
    }

    /// Forwards the last scrapes of targets that move on before this node has a slot of them. The
    /// node that scrapes them next must wait for their previous owner too.
    pub(super) fn forward_passing(&mut self, batch: &Batch, jobs: &dyn Catalog, of: &Timeline) {
        let owners = jobs.next_owners(&batch.scrapes, of);
        let passing = batch
            .scrapes
            .iter()
            .zip(owners)
            .filter_map(|(last, owner)| {
                let owner = owner.filter(|it| *it != batch.from && *it != self.me)?;
                Some((last.clone(), last.target.key, owner))
            });
        self.forward(batch, passing.collect());
    }

    /// Leaves in the batch only the targets that no job has. If another target has the same labels,
    /// forwards the series to the node that scrapes that one first.
    fn redirect(&mut self, batch: &mut Batch, jobs: &dyn Catalog, of: &Timeline) {
        let mut replaced = Vec::new();
        batch.scrapes.retain(|last| !jobs.has(last));
        batch.scrapes.retain(|last| {
            let successor = jobs.successor(last, of.view_at(i64::MAX));
            if let Some((key, Some(last_owner))) = successor {
                let owner = first_owner((key, last), jobs, of, self.now.unix_ms);
                replaced.push((last.clone(), key, owner.unwrap_or(last_owner)));
            }
            successor.is_none()
        });
        self.forward(batch, replaced);
    }

    /// Each scrape comes with its target's present key and owner.
    fn forward(&mut self, batch: &Batch, all: Vec<(Arc<Scrape>, u64, &str)>) {
        let (mut by_owner, now_ms) = (BTreeMap::<&str, Scrapes>::new(), self.now.unix_ms);
        let has_same_keys = all.iter().all(|(last, key, _)| *key == last.target.key);
        if !has_same_keys {
            self.rekeyed_ms = Some(now_ms);
        }
        for (last, key, owner) in &all {
            let mut passed = passed_on(last, now_ms);
            if *key != last.target.key {
                Arc::make_mut(&mut passed).target = Target::new(*key, last.target.labels.clone());
            }
            by_owner.entry(owner).or_default().push(passed);
        }
        let scrapes = all.into_iter().map(|(last, ..)| last).collect();
        self.tell_shards(ShardNews::PassedOn(now_ms), scrapes);
        for (owner, scrapes) in by_owner {
            let to = owner.to_owned();
            let (from, id) = (batch.from.clone(), batch.id);
            let (passage, bytes) = (
                Passage::Forward {
                    from,
                    id,
                    has_same_keys,
                },
                encode(&scrapes),
            );
            let effect = |ticket| Effect::Deliver(ticket, owner.into(), passage, bytes);
            self.cause(effect, Pending::Forward { to, scrapes });
        }
    }

    /// Late 0.1.0 takes only direct handovers. It then waits for this node's log, which waits for
    /// the previous owner's.
    pub(super) fn on_forwarded(&mut self, to: &str, scrapes: Scrapes, reply: &Reply) {
        if matches!(reply, Reply::Unsupported) {
            self.hand_over(to, scrapes, self.now);
        }
    }
}

/// Who has the first slot of the target `key`, which replaces that of `last`, once its settings are
/// in force.
fn first_owner<'a>(
    (key, last): (u64, &Scrape),
    jobs: &dyn Catalog,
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
