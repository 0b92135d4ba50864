//! Connects `Custody`'s handovers to the simulated jobs and shards, and carries the requests of
//! aggregation.

use super::books::Books;
use super::job::Job;
use super::plan::Fault;
use super::shard::{Last, Shard};
use super::targets::{JOBS, Target, job_id};
use super::{Drill, Ms, now};
use crate::network::NodeId;
use ringscrape_aggregation::inquiry_pause_ms;
use ringscrape_cluster::fitness::unclaimed::{BorrowState, Owner};
use ringscrape_cluster::{Timeline, View};
use ringscrape_custody::{
    Custody, HandoverEvent, IncomingHandover, LastScrapes, LentTarget, TargetCatalog, Ticket,
};
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

struct Lookup<'a> {
    jobs: &'a [Job; JOBS],
    books: &'a mut Books,
    now_ms: Ms,
}

fn owner_in(view: &View, jobs: &[Job; JOBS], target: &Target) -> Owner {
    let id = job_id(target.job());
    let job = &jobs[target.job()];
    match view.job(id) {
        None if jobs.iter().any(|job| !job.has_responded) => Owner::Undecided,
        Some(ring) if !ring.is_in_force(job.version.hash) || !job.has_responded => Owner::Undecided,
        _ => {
            let owner = view.owner_of(id, &target.placement());
            let owner = owner.filter(|_| job.version.has(target.key));
            owner.map_or(Owner::NotFound, |name| Owner::Node(name.to_owned()))
        }
    }
}

impl Lookup<'_> {
    fn each<T>(&self, scrapes: &[Arc<Scrape>], find: impl Fn(&Job, Last) -> T) -> Vec<T> {
        let all = scrapes.iter().map(|scrape| self.books.last_of(scrape));
        Vec::from_iter(all.map(|last| find(&self.jobs[last.target.job()], last)))
    }
}

impl TargetCatalog for Lookup<'_> {
    fn has_target(&self, last: &Scrape) -> bool {
        self.is_in_use(last.target.key)
    }

    fn is_in_use(&self, key: u64) -> bool {
        self.jobs.iter().any(|job| job.version.has(key))
    }

    /// Here, equal labels give equal keys.
    fn successor<'a>(&self, _: &Scrape, _: &'a View) -> Option<(u64, Option<&'a str>)> {
        None
    }

    fn owners(&self, scrapes: &[Arc<Scrape>], view: &View) -> Vec<Owner> {
        self.each(scrapes, |_, last| owner_in(view, self.jobs, &last.target))
    }

    fn next_owners_after<'a>(
        &self,
        after_ms: i64,
        scrapes: &[Arc<Scrape>],
        of: &'a Timeline,
    ) -> Vec<Option<&'a str>> {
        self.each(scrapes, |job, last| {
            let target = last.target;
            let slots = last.target.slots();
            let number = slots.number_at(last.timestamp_ms.max(after_ms)) + 1;
            let view = of.view_at(slots.time_ms(number));
            let owner = view.owner_of(job_id(target.job()), &target.placement());
            owner.filter(|_| job.version.knows(target.key))
        })
    }

    fn loans(&self, scrapes: &[Arc<Scrape>]) -> Vec<Option<BorrowState>> {
        self.each(scrapes, |job, last| job.loan(last.target.key))
    }

    fn count_missed_slots(&mut self, scrapes: &[Arc<Scrape>]) {
        for last in self.each(scrapes, |_, last| last) {
            let target = &last.target;
            let slots = last.target.slots();
            let sent = self.jobs[target.job()].sent.get(&target.key);
            let from_ms = sent.map_or(self.now_ms, |(_, slots)| slots.from_ms);
            let missed = slots.number_from(from_ms) - slots.number_at(last.timestamp_ms) - 1;
            self.books.count_missed(target, missed);
        }
    }

    /// Only handovers of older releases need it.
    fn common_route(&self) -> Option<Arc<Route>> {
        None
    }
}

impl Drill {
    fn with_jobs<T>(
        &mut self,
        id: NodeId,
        call: impl FnOnce(&mut Custody, &mut dyn TargetCatalog, &Timeline) -> T,
    ) -> T {
        let node = &mut self.nodes[id];
        let mut lookup = Lookup {
            jobs: &node.jobs,
            books: &mut self.books,
            now_ms: self.now_ms,
        };
        call(&mut node.custody, &mut lookup, node.state.timeline())
    }

    /// Gives custody the last scrapes of the targets that leave the shard.
    pub(super) fn send_handovers(&mut self, id: NodeId) {
        self.on_shard(id, Shard::finish_handovers);
        for (to, scrape) in std::mem::take(&mut self.nodes[id].shard.outgoing) {
            self.on_custody(id, |custody, now| custody.hand_over(&to, vec![scrape], now));
        }
    }

    pub(super) fn take_over(&mut self, id: NodeId, arrival: IncomingHandover) -> Vec<Ticket> {
        let now = now(self.now_ms);
        self.with_jobs(id, |custody, jobs, timeline| {
            custody.take_over(arrival, jobs, timeline, now)
        })
    }

    pub(super) fn tell_shard(&mut self, id: NodeId, news: HandoverEvent, scrapes: LastScrapes) {
        for scrape in scrapes {
            let mut last = self.books.last_of(&scrape);
            let key = scrape.target.key;
            self.note(id, format_args!("{news:?} t{}", last.target.instance));
            if self.database.is_some() {
                last.snapshots = Some(self.books.handovers.len());
                self.books.handovers.push(scrape);
            }
            self.on_shard(id, |shard, io| match news {
                HandoverEvent::TakenOver => shard.receive(last, io),
                HandoverEvent::PassedOn(ms) => io
                    .wal
                    .tell(key, |intake, wal| intake.note_forwarded(key, wal, ms)),
                HandoverEvent::NotHandedOver => shard.fail_handover(&last, io),
                HandoverEvent::Ended => shard.end_unclaimed(&last, io),
            });
        }
    }

    pub(super) fn lend(&self, id: NodeId, mut targets: Vec<(u64, String)>) -> Vec<LentTarget> {
        targets.retain(|(key, _)| {
            self.nodes[id]
                .jobs
                .iter()
                .any(|job| job.version.knows(*key))
        });
        let lent = |(key, job)| LentTarget {
            key,
            job,
            labels: Vec::new(),
        };
        targets.into_iter().map(lent).collect()
    }

    /// What each of the `peers` tells node `id` about the targets. A silent one is `None`.
    pub(super) fn owners(
        &mut self,
        id: NodeId,
        peers: &[Option<NodeId>],
        targets: &[(u64, String)],
    ) -> Vec<Vec<Owner>> {
        let mut responses = vec![Vec::new(); peers.len()];
        for (key, _) in targets {
            let target = self.books.handed_target(*key);
            let mut deniers = Vec::new();
            for (peer, responses) in peers.iter().zip(&mut responses) {
                let Some(node) = peer.map(|peer| &self.nodes[peer]) else {
                    continue;
                };
                let owner = match node.checks.has_faulty_discovery(job_id(target.job())) {
                    true => Owner::Undecided,
                    false => owner_in(node.state.timeline().view_at(Ms::MAX), &node.jobs, &target),
                };
                deniers.extend(peer.filter(|_| owner == Owner::NotFound));
                responses.push(owner);
            }
            let told = Vec::from_iter(responses.iter().map(|all| all.last()));
            self.note(id, format_args!("hears of t{}: {told:?}", target.instance));
            let is_found = told
                .iter()
                .any(|owner| matches!(owner, Some(Owner::Node(_))));
            self.note_unclaimed(id, &target, &deniers, is_found);
            if self.has_other_labels(id, &target) {
                let replaced = (target.instance, target.is_relabelled, self.now_ms);
                self.books.replaced.insert(replaced);
            }
        }
        responses
    }

    /// Whether the settings that are in force give a target other labels, as node `id` knows.
    fn has_other_labels(&self, id: NodeId, target: &Target) -> bool {
        let node = &self.nodes[id];
        let view = node.state.timeline().view_at(self.now_ms);
        let is_of_node = node.relabels == target.is_relabelled;
        let own_hash = node.jobs[target.job()].version.hash;
        self.faults.iter().any(Fault::relabels)
            && view
                .job(job_id(target.job()))
                .is_some_and(|ring| ring.is_in_force(own_hash) != is_of_node)
    }

    /// Carries out `Effect::Settle`.
    pub(super) fn settle(&mut self, id: NodeId) {
        let mut touched = Vec::new();
        for LentTarget { key, .. } in self.nodes[id].custody.take_lent_targets() {
            let target = self.books.handed_target(key);
            if self.nodes[id].relabels == target.is_relabelled {
                self.note(id, format_args!("borrows t{}", target.instance));
                let borrowed = &mut self.nodes[id].jobs[target.job()].version.borrowed;
                borrowed.insert(key, (target, target.placement()));
                touched.push(target.job());
            }
        }
        touched
            .into_iter()
            .for_each(|job| self.reconcile(id, job, false));
        let now = now(self.now_ms);
        let needless = self.with_jobs(id, |custody, jobs, timeline| {
            custody.resolve_unclaimed(jobs, timeline, now)
        });
        self.carry_out(id);
        for key in needless {
            let job = self.books.handed_target(key).job();
            self.nodes[id].jobs[job].version.borrowed.remove(&key);
            self.reconcile(id, job, false);
        }
    }

    /// Carries the request of a node's aggregator to the others, and their responses back.
    pub(super) fn inquire(&mut self, id: NodeId) {
        let now_ms = self.now_ms;
        let own = self.nodes[id].own_wal().aggregation.as_ref();
        let own = own.filter(|aggregation| {
            aggregation.ask_ms <= now_ms && aggregation.aggregator.has_inquiry()
        });
        let Some(request) = own.and_then(|aggregation| aggregation.aggregator.inquiry()) else {
            return;
        };
        let peers = self.running_in_order(id);
        let mut ask = |peer: &str| {
            let peer = self.reached(id, peer)?;
            let node = Some(&mut self.nodes[peer]).filter(|node| node.is_serving())?;
            let own = node.wals.get_mut(&None)?.aggregation.as_mut()?;
            let is_found = |key| node.jobs.iter().any(|job| job.version.has(key));
            Some(own.aggregator.respond(&request, &is_found, now_ms))
        };
        let mut responses = Vec::new();
        let mut silent = Vec::new();
        for (peer, _) in &peers {
            match ask(peer) {
                Some(response) => responses.push(response),
                None => silent.push(peer.clone()),
            }
        }
        if let Some(own) = &mut self.nodes[id].own_wal().aggregation {
            own.aggregator
                .receive_responses(&request, &responses, &silent, now_ms);
            own.ask_ms = now_ms + inquiry_pause_ms(peers.len()) as Ms;
        }
    }
}
