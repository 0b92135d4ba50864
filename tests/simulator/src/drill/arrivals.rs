//! Models how targets come to a node by a handover, after the engine's
//! `clustering/{handover,arrivals,unclaimed,inquiries}.rs`.

use super::judge::AROUND_MS;
use super::limits::Limit;
use super::node::{Handover, Unclaimed, id_of};
use super::shard::{Last, Shard};
use super::targets::{Target, job_id};
use super::{Drill, Ms, SECOND};
use crate::network::NodeId;
use crate::process::name;
use ringscrape_aggregation::{passed_on, question_pause_ms};
use ringscrape_cluster::View;
use ringscrape_cluster::fitness::unclaimed::{self, Ages, Owner, Verdict};
use ringscrape_custody::Source;

/// For how long a handover is retried if it is refused, and if the new owner is paused.
const RETRY_MS: Ms = 800;
const RETRY_PAUSED_MS: Ms = 15 * SECOND;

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
                self.on_shard(id, |shard, io| {
                    (handover.scrapes.iter()).for_each(|last| shard.fail_handover(last, io))
                });
            }
        }
        self.on_shard(id, Shard::finish_handovers);
        while let Some((to, _)) = self.nodes[id].shard.outgoing.first().cloned() {
            let scrapes = self.nodes[id]
                .shard
                .outgoing
                .extract_if(.., |(other, _)| *other == to);
            let handover = Handover {
                id: self.random.next(),
                to: id_of(&to),
                scrapes: scrapes.map(|(_, last)| last).collect(),
                since_ms: self.now_ms,
            };
            self.on_custody(id, |custody, _| custody.hand_over(handover.id));
            self.nodes[id].handovers.push(handover);
        }
    }

    /// Carries the question of a node's aggregator to the others, and their answers back.
    pub(super) fn inquire(&mut self, id: NodeId) {
        let (now_ms, own) = (self.now_ms, self.nodes[id].own_log().aggregation.as_ref());
        let own = own.filter(|own| own.ask_ms <= now_ms && own.aggregator.has_question());
        let Some(question) = own.and_then(|own| own.aggregator.question()) else {
            return;
        };
        let peers = self.running_in_order(id);
        let mut ask = |peer: NodeId| {
            let node = Some(&mut self.nodes[peer]).filter(|node| node.is_serving())?;
            let own = node.logs.get_mut(&None)?.aggregation.as_mut()?;
            let is_found = |key| node.jobs.iter().any(|job| job.version.has(key));
            Some(own.aggregator.answer(&question, &is_found, now_ms))
        };
        let (mut answers, mut silent) = (Vec::new(), Vec::new());
        for (peer, _) in &peers {
            match ask(*peer) {
                Some(answer) => answers.push(answer),
                None => silent.push(name(*peer)),
            }
        }
        if let Some(own) = &mut self.nodes[id].own_log().aggregation {
            own.aggregator.hear(&question, &answers, &silent, now_ms);
            own.ask_ms = now_ms + question_pause_ms(peers.len()) as Ms;
        }
    }

    fn receive_handover(&mut self, from: NodeId, mut handover: Handover) {
        self.take(handover.to, from, &handover.scrapes);
        let node = &self.nodes[handover.to];
        let is_found = |last: &Last| node.jobs[last.target.job()].version.has(last.target.key);
        let unknown = handover.scrapes.iter().filter(|last| !is_found(last));
        let unknown = Vec::from_iter(unknown.copied());
        self.borrow((handover.to, from), &unknown);
        self.forward_passing(from, &handover);
        handover.scrapes = unknown;
        self.keep_unclaimed(Some(from), handover);
    }

    /// Lets a node scrape the targets that their previous owner can lend, and counts the slots that
    /// have passed since.
    fn borrow(&mut self, (id, from): (NodeId, NodeId), scrapes: &[Last]) {
        for last in scrapes {
            let (target, job) = (last.target, last.target.job());
            if self.nodes[from].is_serving()
                && self.nodes[from].jobs[job].version.knows(target.key)
                && self.relabels(id) == target.is_relabelled
            {
                self.note(id, format_args!("borrows t{}", target.instance));
                let borrowed = &mut self.nodes[id].jobs[job].version.borrowed;
                borrowed.insert(target.key, (target, target.placement()));
                self.reconcile(id, job, false);
                if self.next_owner(id, last) == Some(id) {
                    self.count_missed_before_own(id, last);
                }
            }
        }
    }

    /// Who has the slot after a last scrape, as far as node `id` knows.
    fn next_owner(&self, id: NodeId, last: &Last) -> Option<NodeId> {
        let (timeline, slots) = (self.nodes[id].state.timeline(), last.target.slots());
        let next_ms = slots.time_ms(slots.number_at(last.timestamp_ms) + 1);
        owner(timeline.view_at(next_ms), &last.target)
    }

    /// Forwards the last scrapes of targets that move on before their new owner has a slot.
    fn forward_passing(&mut self, from: NodeId, handover: &Handover) {
        for last in &handover.scrapes {
            let (node, target) = (&self.nodes[handover.to], &last.target);
            let next = self.next_owner(handover.to, last);
            if let Some(next) = next
                && node.jobs[target.job()].version.knows(target.key)
                && ![from, handover.to].contains(&next)
                && self.nodes[next].is_serving()
            {
                let last = &self.let_go(handover.to, *last);
                self.take(next, from, &[*last]);
                if !self.nodes[next].jobs[target.job()].version.has(target.key) {
                    self.borrow((next, from), &[*last]);
                    let forwarded = Handover {
                        to: next,
                        scrapes: vec![*last],
                        ..*handover
                    };
                    self.keep_unclaimed(Some(from), forwarded);
                }
            }
        }
    }

    /// Tells a node's shard that a last scrape is passed on, and returns what the next node gets.
    fn let_go(&mut self, id: NodeId, mut last: Last) -> Last {
        let (key, now_ms) = (last.target.key, self.now_ms);
        (self.nodes[id].own_log()).tell(key, |it, log| it.pass_on(key, log, now_ms));
        if let Some(index) = &mut last.parcels {
            let all = &mut self.books.handovers;
            all.push(passed_on(&all[*index], now_ms));
            *index = all.len() - 1;
        }
        last
    }

    /// Whether a job has other settings than the node's, now and after all agreed changes.
    fn keeps_other_settings(&self, id: NodeId, job: usize) -> bool {
        let (timeline, own) = (self.nodes[id].state.timeline(), &self.nodes[id].jobs[job]);
        std::iter::successors(Some(self.now_ms), |at| timeline.next_change_ms(*at)).all(|at_ms| {
            let ring = timeline.view_at(at_ms).job(job_id(job));
            ring.is_some_and(|it| it.config_hash != own.version.hash || !own.has_answered)
        })
    }

    fn keep_unclaimed(&mut self, from: Option<NodeId>, mut handover: Handover) {
        if !handover.scrapes.is_empty() {
            handover.since_ms = self.now_ms;
            let is_astray = |last: &Last| self.keeps_other_settings(handover.to, last.target.job());
            let pause_ms = match from.is_some() && handover.scrapes.iter().any(is_astray) {
                true => unclaimed::SPREAD_MS,
                false => unclaimed::PAUSE_MS,
            };
            self.nodes[handover.to].unclaimed.push(Unclaimed {
                from,
                handover,
                confirmed_ms: self.now_ms,
                due_ms: self.now_ms + pause_ms as Ms,
            });
        }
    }

    /// Gives last scrapes to a node. It holds back their targets until the log of `from` is sent.
    fn take(&mut self, id: NodeId, from: NodeId, scrapes: &[Last]) {
        let instances = Vec::from_iter(scrapes.iter().map(|last| last.target.instance));
        self.note(id, format_args!("holds {instances:?} for node-{from}"));
        let keys = Vec::from_iter(scrapes.iter().map(|last| last.target.key));
        let last_ms = scrapes.iter().fold(0, |ms, last| last.timestamp_ms.max(ms));
        let source = Source::own_log_of(&name(from));
        self.on_custody(id, |it, now| it.receive(source, (&keys, last_ms), now));
        self.on_shard(id, |shard, io| {
            scrapes.iter().for_each(|it| shard.receive(*it, io))
        });
    }

    /// What a node knows of a target's future owner.
    fn owner_known_to(&self, id: NodeId, target: &Target) -> Owner {
        self.owner_at(id, target, Ms::MAX)
    }

    /// Whether other settings may bring a target back before the last agreed change.
    fn may_return(&self, id: NodeId, target: &Target) -> bool {
        let next = |at_ms: &Ms| self.nodes[id].applied.next_change_ms(*at_ms);
        self.owner_known_to(id, target) == Owner::NotFound
            && std::iter::successors(Some(self.now_ms), next)
                .any(|at_ms| self.owner_at(id, target, at_ms) == Owner::Undecided)
    }

    fn owner_at(&self, id: NodeId, target: &Target, at_ms: Ms) -> Owner {
        let node = &self.nodes[id];
        let (job, view) = (&node.jobs[target.job()], node.applied.view_at(at_ms));
        match view.job(job_id(target.job())) {
            None if self.nodes[id].jobs.iter().any(|one| !one.has_answered) => Owner::Undecided,
            Some(ring) if ring.config_hash != job.version.hash || !job.has_answered => {
                Owner::Undecided
            }
            _ => {
                let owner = view.owner_of(job_id(target.job()), &target.placement());
                let owner = owner.filter(|_| job.version.has(target.key));
                owner.map_or(Owner::NotFound, |name| Owner::Node(name.to_owned()))
            }
        }
    }

    /// Asks the peers about the handed-over targets that this node has not found, if that is due.
    pub(super) fn settle_unclaimed(&mut self, id: NodeId) {
        let now_ms = self.now_ms;
        while let Some(index) = self.nodes[id]
            .unclaimed
            .iter()
            .position(|one| one.due_ms <= now_ms)
        {
            let mut batch = self.nodes[id].unclaimed.remove(index);
            let mut peers = Vec::from_iter(self.running(id).into_iter().map(|(peer, _)| peer));
            if peers.len() > 1 {
                peers.retain(|peer| Some(*peer) != batch.from);
            }
            let ages = Ages {
                arrived_ms: (now_ms - batch.handover.since_ms).unsigned_abs(),
                confirmed_ms: (now_ms - batch.confirmed_ms).unsigned_abs(),
            };
            for last in std::mem::take(&mut batch.handover.scrapes) {
                self.settle(&mut batch, last, &peers, ages);
            }
            if !batch.handover.scrapes.is_empty() {
                batch.due_ms = now_ms + unclaimed::pause_ms(ages.arrived_ms) as Ms;
                self.nodes[id].unclaimed.push(batch);
            }
        }
    }

    /// Passes on a target's last scrape, marks its series stale, or puts it back into `batch`.
    fn settle(&mut self, batch: &mut Unclaimed, last: Last, peers: &[NodeId], ages: Ages) {
        let (id, target) = (batch.handover.to, last.target);
        let ask = |peer: &NodeId| {
            let node = &self.nodes[*peer];
            (node.is_serving()).then(|| {
                match node.checks.has_faulty_discovery(job_id(target.job())) {
                    true => Owner::Undecided,
                    false => self.owner_known_to(*peer, &target),
                }
            })
        };
        let (own, answers) = (
            self.owner_known_to(id, &target),
            Vec::from_iter(peers.iter().map(ask)),
        );
        let answers = Vec::from_iter(answers.iter().map(Option::as_ref));
        let loan = self.nodes[id].jobs[target.job()].loan(target.key);
        let verdict = match unclaimed::decide((&name(id), &own), loan, &answers, ages) {
            Verdict::Ended if self.may_return(id, &target) => Verdict::Open,
            other => other,
        };
        self.note(
            id,
            format_args!(
                "judges t{} by {own:?} {answers:?}: {verdict:?}",
                target.instance
            ),
        );
        let witnesses = peers.iter().zip(&answers);
        let witnesses = witnesses.filter(|(_, answer)| **answer == Some(&Owner::NotFound));
        let witnesses = Vec::from_iter(witnesses.map(|(peer, _)| *peer));
        self.note_unclaimed_limits((id, &witnesses), &target, verdict);
        match verdict {
            Verdict::GiveBack => {
                (self.nodes[id].jobs[target.job()].version.borrowed).remove(&target.key);
                self.reconcile(id, target.job(), false);
            }
            Verdict::GoesTo(owner) if self.nodes[id_of(owner)].is_serving() => {
                self.pass_on((id, batch.handover.id), id_of(owner), last);
            }
            Verdict::GoesTo(_) | Verdict::Exists => {
                batch.confirmed_ms = self.now_ms;
                batch.handover.scrapes.push(last);
            }
            Verdict::Open => batch.handover.scrapes.push(last),
            Verdict::Ended if !self.nodes[id].jobs[target.job()].version.has(target.key) => {
                self.on_shard(id, |shard, io| shard.end_unclaimed(&last, io));
            }
            Verdict::Ended | Verdict::Dropped => {}
        }
    }

    /// Notes the known limits of a verdict by node `id`. The `witnesses` have not found the target.
    fn note_unclaimed_limits(
        &mut self,
        (id, witnesses): (NodeId, &[NodeId]),
        target: &Target,
        verdict: Verdict<'_>,
    ) {
        let is_blind = |id: &NodeId| {
            let mut faults = self.blind(target.instance);
            faults.any(|one| one.node == Some(*id) && one.from_ms <= self.now_ms)
        };
        let exists = matches!(verdict, Verdict::GoesTo(_) | Verdict::Exists);
        let stopped = self.all_stopped();
        let is_restarting = (stopped.start..stopped.end + AROUND_MS).contains(&self.now_ms);
        let is_in_rollout =
            (exists || is_blind(&id)) && (is_restarting || self.is_rolling(AROUND_MS));
        let is_misled = !witnesses.is_empty() && witnesses.iter().all(is_blind);
        if is_in_rollout {
            self.books
                .note_limit(target, Limit::UnclaimedInRollout, self.now_ms);
        }
        if is_misled && matches!(verdict, Verdict::Ended | Verdict::GiveBack) {
            self.books
                .note_limit(target, Limit::BlindWitness, self.now_ms);
        }
    }

    /// Gives a last scrape to its target's owner, which counts the slots that were missed since.
    fn pass_on(&mut self, (from, id): (NodeId, u64), to: NodeId, mut last: Last) {
        let (target, since_ms) = (last.target, self.now_ms);
        if to != from {
            last = self.let_go(from, last);
            self.take(to, from, &[last]);
        }
        if self.owner_known_to(to, &target) != Owner::Node(name(to)) {
            let scrapes = vec![last];
            return self.keep_unclaimed(
                None,
                Handover {
                    id,
                    to,
                    scrapes,
                    since_ms,
                },
            );
        }
        self.count_missed_before_own(to, &last);
    }

    /// Counts the slots between a last scrape and the node's first.
    fn count_missed_before_own(&mut self, id: NodeId, last: &Last) {
        let (target, slots) = (&last.target, last.target.slots());
        let sent = self.nodes[id].jobs[target.job()].sent.get(&target.key);
        let from_ms = sent.map_or(self.now_ms, |(_, own)| own.from_ms);
        let missed = slots.number_from(from_ms) - slots.number_at(last.timestamp_ms) - 1;
        self.books.count_missed(target, missed);
    }
}
