//! Decides what becomes of *unclaimed* targets: handed-over targets that this node's discovery has
//! not found.
//!
//! The node *borrows* such a target, which means that it asks the previous owner how to scrape it,
//! and does so. Either the target no longer exists, and its series need staleness markers, or this
//! node's discovery is late. The peers are asked which is the case. If a target cannot be borrowed,
//! its last scrape is kept until a node that has discovered it becomes its owner. That node counts
//! the scrapes that were missed meanwhile.

use super::{Custody, MemberListPurpose, Pending};
use crate::catalog::{LastScrapes, LentTarget, TargetCatalog, keys_and_jobs, target_keys};
use crate::effects::{Effect, HandoverEvent, Member, Reply, Ticket};
use crate::protocol::{HandoverKind, WalLocation};
use ringscrape_aggregation::forwarded_handover;
use ringscrape_cluster::fitness::unclaimed::{
    self, ASK_INTERVAL_MS, Ages, Owner, PEERS_MAX, PROPAGATION_MS, RETENTION_MS_MAX, Verdict,
};
use ringscrape_cluster::{Now, Timeline, View};
use ringscrape_wal::handover::encode;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The targets of one handover that this node's discovery has not found. Its times are monotonic.
#[derive(Debug)]
pub(super) struct UnclaimedBatch {
    pub(super) previous_owner: String,
    pub(super) handover_id: u64,
    pub(super) scrapes: LastScrapes,
    /// Whether the targets may be forwarded. It is false if they have been forwarded already, since
    /// nodes that disagree about the owner would otherwise send them back and forth.
    pub(super) may_forward: bool,
    stage: BatchStage,
    /// Whether the previous owner has lent any of the targets.
    has_loans: bool,
    /// The keys of the targets that the local jobs have borrowed, even if they have since been
    /// given back on behalf of another batch.
    borrowed_keys: BTreeSet<u64>,
    /// When this node first tried to pass the targets on, and so stopped aggregating them, on the
    /// wall clock.
    first_passed_on_ms: Option<i64>,
    arrived_ms: u64,
    /// When the targets arrived, or a peer last confirmed that one of them exists.
    confirmed_ms: u64,
}

/// What a batch needs next, while no message about it is under way.
#[derive(Debug)]
enum BatchStage {
    /// The previous owner has lent these targets, and the local jobs have yet to take them.
    Lent(Vec<LentTarget>),
    /// The local jobs have taken the lent targets, if there were any.
    Borrowed,
    /// The batch waits until this time, and then the peers are asked who owns its targets.
    Waiting(u64),
    /// The peers have reported the owner of each target. The list of a peer that did not respond is
    /// empty.
    Responded(Vec<Vec<Owner>>),
}

impl UnclaimedBatch {
    pub(super) fn new(from: String, id: u64, scrapes: LastScrapes, now: Now) -> Self {
        Self {
            previous_owner: from,
            handover_id: id,
            scrapes,
            may_forward: false,
            stage: BatchStage::Waiting(now.monotonic_ms + ASK_INTERVAL_MS),
            has_loans: false,
            borrowed_keys: BTreeSet::new(),
            first_passed_on_ms: None,
            arrived_ms: now.monotonic_ms,
            confirmed_ms: now.monotonic_ms,
        }
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        match self.stage {
            BatchStage::Waiting(at_ms) => Some(at_ms),
            _ => None,
        }
    }

    pub(super) fn ask_owners_soon(&mut self, now: Now) {
        self.ask_owners_by(now.unix_ms, now);
    }

    /// Makes sure that the peers are asked for the owners no later than shortly after `unix_ms`.
    fn ask_owners_by(&mut self, unix_ms: i64, now: Now) {
        if let BatchStage::Waiting(at_ms) = &mut self.stage {
            let left_ms = unix_ms.max(now.unix_ms).abs_diff(now.unix_ms);
            *at_ms = (*at_ms).min(now.monotonic_ms + left_ms + PROPAGATION_MS);
        }
    }

    /// Finds a future change of views that puts the previous owner's job settings back in force.
    /// Returns when the view before that change starts, and the views before and after it. It is
    /// `None` if the batch may not be forwarded.
    fn settings_rollback<'a>(
        &self,
        timeline: &'a Timeline,
        now: Now,
    ) -> Option<(i64, [&'a View; 2])> {
        let mut pairs = timeline.views().array_windows();
        let [(since_ms, before), (_, after)] = pairs.find(|[(_, before), (from_ms, after)]| {
            *from_ms > now.unix_ms && restores_settings(&self.previous_owner, before, after)
        })?;
        self.may_forward.then_some((*since_ms, [before, after]))
    }
}

/// The current view, and those that are agreed for later.
fn current_and_future_views(timeline: &Timeline, now: Now) -> impl Iterator<Item = &View> {
    let times = std::iter::successors(Some(now.unix_ms), |at| timeline.next_change_ms(*at));
    times.map(|at_ms| &**timeline.view_at(at_ms))
}

/// The owner of each target in the latest agreed view for which this node can determine it.
pub(super) fn final_owners(
    scrapes: &LastScrapes,
    jobs: &dyn TargetCatalog,
    timeline: &Timeline,
    now: Now,
) -> Vec<Owner> {
    let mut last = vec![Owner::Undecided; scrapes.len()];
    for view in current_and_future_views(timeline, now) {
        for (last, owner) in last.iter_mut().zip(jobs.owners(scrapes, view)) {
            if owner != Owner::Undecided || *last == Owner::NotFound {
                *last = owner;
            }
        }
    }
    last
}

/// Whether any job settings of `node` are in force in the second view, but not in the first.
fn restores_settings(node: &str, before: &View, after: &View) -> bool {
    let member = after.index_of(node).map(|at| &after.members()[at as usize]);
    member
        .iter()
        .flat_map(|active| active.stage.jobs.iter())
        .any(|version| {
            let holds = |view: &View| {
                view.job(version.job)
                    .is_some_and(|ring| ring.is_in_force(version.config_hash))
            };
            holds(after) && !holds(before)
        })
}

impl Custody {
    /// Asks the peers about unclaimed targets soon, because those targets may be getting another
    /// owner.
    pub fn expect_new_owners(&mut self, now: Now) {
        self.unclaimed_batches
            .iter_mut()
            .for_each(|batch| batch.ask_owners_soon(now));
    }

    /// Takes the lent targets, which the caller must add to its jobs. Call `resolve_unclaimed`
    /// afterwards.
    pub fn take_lent_targets(&mut self) -> Vec<LentTarget> {
        let mut all = Vec::new();
        for batch in &mut self.unclaimed_batches {
            if let BatchStage::Lent(lent) = &mut batch.stage {
                all.append(lent);
                batch.stage = BatchStage::Borrowed;
            }
        }
        all
    }

    /// Continues with the unclaimed targets for which other nodes have responded. Returns the keys
    /// of the borrowed targets that the jobs are to give back.
    pub fn resolve_unclaimed(
        &mut self,
        jobs: &mut dyn TargetCatalog,
        timeline: &Timeline,
        now: Now,
    ) -> Vec<u64> {
        self.now = now;
        self.review_misdirected(jobs, timeline);
        let mut keys_to_give_back = Vec::new();
        let mut newest_ms = BTreeMap::new();
        if self
            .unclaimed_batches
            .iter()
            .any(|batch| matches!(batch.stage, BatchStage::Responded(_)))
        {
            for last in self
                .unclaimed_batches
                .iter()
                .flat_map(|batch| &batch.scrapes)
            {
                let at_ms = newest_ms.entry(last.target.key).or_insert(i64::MIN);
                *at_ms = last.timestamp_ms.max(*at_ms);
            }
        }
        for mut batch in std::mem::take(&mut self.unclaimed_batches) {
            match &mut batch.stage {
                BatchStage::Borrowed => self.begin_loan(&mut batch, jobs, timeline),
                BatchStage::Responded(responses) => {
                    let responses = std::mem::take(responses);
                    keys_to_give_back.extend(
                        self.apply_verdicts(&mut batch, &responses, &newest_ms, jobs, timeline),
                    );
                    self.return_to_previous_owner(&mut batch, jobs, timeline);
                }
                BatchStage::Lent(_) | BatchStage::Waiting(_) => {}
            }
            self.keep_unclaimed(batch);
        }
        keys_to_give_back
    }

    /// Returns targets to their previous owner if its job settings are going to be in force again.
    /// It may be the only node with those settings, and this node may be leaving.
    fn return_to_previous_owner(
        &mut self,
        batch: &mut UnclaimedBatch,
        jobs: &dyn TargetCatalog,
        timeline: &Timeline,
    ) {
        let Some((since_ms, views)) = batch.settings_rollback(timeline, self.now) else {
            return;
        };
        if since_ms > self.now.unix_ms {
            // Before that view starts, the previous owner would mistake the targets for part of its
            // current assignment.
            return batch.ask_owners_by(since_ms, self.now);
        }
        let [before, after] = views.map(|view| jobs.owners(&batch.scrapes, view));
        let mut owners = before.into_iter().zip(after);
        let returning = Vec::from_iter(batch.scrapes.extract_if(.., |last| {
            owners.next() == Some((Owner::NotFound, Owner::Undecided))
                && !batch.borrowed_keys.contains(&last.target.key)
        }));
        if !returning.is_empty() {
            self.pass_on(&batch.previous_owner, batch, returning);
        }
    }

    pub(super) fn keep_unclaimed(&mut self, batch: UnclaimedBatch) {
        if !batch.scrapes.is_empty() {
            self.effects
                .extend(batch.due_ms().is_none().then_some(Effect::ResolveUnclaimed));
            self.unclaimed_batches.push(batch);
        }
    }

    /// Asks the previous owner to lend the targets, and then finishes the `ticket`.
    pub(super) fn borrow_targets(&mut self, batch: UnclaimedBatch, ticket: Option<Ticket>) {
        if batch.scrapes.is_empty() {
            return self.on_lent(batch, ticket, Reply::Failed);
        }
        let from = batch.previous_owner.clone();
        let targets = keys_and_jobs(&batch.scrapes);
        let effect = |ticket| Effect::BorrowTargets(ticket, from, targets);
        self.start_effect(effect, Pending::BorrowTargets(batch, ticket));
    }

    pub(super) fn on_lent(
        &mut self,
        mut batch: UnclaimedBatch,
        ticket: Option<Ticket>,
        reply: Reply,
    ) {
        (batch.has_loans, batch.stage) = match reply {
            Reply::LentTargets(lent) => (!lent.is_empty(), BatchStage::Lent(lent)),
            _ => (false, BatchStage::Borrowed),
        };
        self.keep_unclaimed(batch);
        if let Some(ticket) = ticket {
            self.finish_ticket(ticket, Reply::Done);
        }
    }

    /// Records which targets the jobs have borrowed, counts the slots missed before that, and
    /// schedules the request for their owners.
    fn begin_loan(
        &mut self,
        batch: &mut UnclaimedBatch,
        jobs: &mut dyn TargetCatalog,
        timeline: &Timeline,
    ) {
        if batch.may_forward {
            self.forward_transit_targets(batch, jobs, timeline);
        }
        let owners = jobs.next_owners(&batch.scrapes, timeline);
        let all = batch
            .scrapes
            .iter()
            .zip(jobs.loans(&batch.scrapes))
            .zip(owners);
        let taken = all.filter(|((_, loan), _)| loan.is_some());
        batch.borrowed_keys = taken
            .clone()
            .map(|((scrape, _), _)| scrape.target.key)
            .collect();
        let own = taken.filter(|(_, owner)| *owner == Some(&self.node_name));
        jobs.count_missed_slots(&Vec::from_iter(own.map(|((scrape, _), _)| scrape.clone())));
        batch.stage = BatchStage::Waiting(batch.arrived_ms + ASK_INTERVAL_MS);
        let is_foreign = |view: &View| {
            jobs.owners(&batch.scrapes, view)
                .contains(&Owner::Undecided)
        };
        // Ask the peers at once in two cases. If the job keeps other settings than this node's, the
        // handover was meant for a change that has been called off, and after the next change no
        // peer could name the owner. And a node that is leaving has no time to wait for its
        // discovery.
        if self.leaving.is_some() || current_and_future_views(timeline, self.now).all(is_foreign) {
            batch.ask_owners_soon(self.now);
        } else if let Some((since_ms, _)) = batch.settings_rollback(timeline, self.now) {
            batch.ask_owners_by(since_ms, self.now);
        }
    }

    pub(super) fn ask_owners_if_due(&mut self) {
        let is_due = |batch: &mut UnclaimedBatch| {
            batch.due_ms().is_some_and(|at| at <= self.now.monotonic_ms)
        };
        for batch in Vec::from_iter(self.unclaimed_batches.extract_if(.., is_due)) {
            self.list_members(MemberListPurpose::Owners(batch));
        }
    }

    /// Asks some peers who owns the batch's targets. The previous owner's discovery may be the
    /// outdated one, so it is asked only if it has lent targets and is the only peer.
    pub(super) fn ask_owners(&mut self, batch: UnclaimedBatch, members: &[Member]) {
        let running = members.iter().filter(|member| member.is_running);
        let mut peers = Vec::from_iter(running.map(|member| member.name.clone()));
        if peers.len() > 1 || !batch.has_loans {
            peers.retain(|name| *name != batch.previous_owner);
        }
        peers.truncate(PEERS_MAX);
        let targets = keys_and_jobs(&batch.scrapes);
        let effect = |ticket| Effect::AskOwners(ticket, peers, targets);
        self.start_effect(effect, Pending::Owners(batch));
    }

    pub(super) fn on_owners(&mut self, mut batch: UnclaimedBatch, reply: Reply) {
        batch.stage = BatchStage::Responded(match reply {
            Reply::Owners(responses) => responses,
            _ => vec![Vec::new()],
        });
        self.keep_unclaimed(batch);
    }

    /// Decides for each of the batch's targets whether to mark it stale, pass it to its owner, or
    /// keep it in the batch. Returns the keys of the borrowed targets to give back.
    fn apply_verdicts(
        &mut self,
        batch: &mut UnclaimedBatch,
        responses: &[Vec<Owner>],
        newest_ms: &BTreeMap<u64, i64>,
        jobs: &mut dyn TargetCatalog,
        timeline: &Timeline,
    ) -> Vec<u64> {
        let now_ms = self.now.monotonic_ms;
        let scrapes = std::mem::take(&mut batch.scrapes);
        let ages = Ages {
            arrived_ms: now_ms - batch.arrived_ms,
            confirmed_ms: now_ms - batch.confirmed_ms,
        };
        batch.stage = BatchStage::Waiting(now_ms + unclaimed::pause_ms(ages.arrived_ms));
        let views = Vec::from_iter(
            current_and_future_views(timeline, self.now).map(|view| jobs.owners(&scrapes, view)),
        );
        let own = final_owners(&scrapes, jobs, timeline, self.now);
        let loans = jobs.loans(&scrapes);
        let view = timeline.view_at(self.now.unix_ms);
        let mut by_owner = BTreeMap::<&str, LastScrapes>::new();
        let mut ended = Vec::new();
        let mut keys_to_give_back = Vec::new();
        for (index, scrape) in scrapes.into_iter().enumerate() {
            let of_peers = Vec::from_iter(responses.iter().map(|all| all.get(index)));
            // Peers respond for the final view. Before that takes effect, other settings may bring
            // the target back.
            let may_return = own[index] == Owner::NotFound
                && views.iter().any(|all| all[index] == Owner::Undecided);
            match unclaimed::decide(
                (&self.node_name, &own[index]),
                loans[index],
                &of_peers,
                ages,
            ) {
                Verdict::GiveBack => keys_to_give_back.push(scrape.target.key),
                // This node has scraped the borrowed target since this scrape. If the scrape were
                // passed on, the owner would count those slots as missed.
                Verdict::OwnedBy(_) if batch.borrowed_keys.contains(&scrape.target.key) => {}
                Verdict::OwnedBy(owner) => by_owner.entry(owner).or_default().push(scrape),
                Verdict::Exists => {
                    batch.confirmed_ms = now_ms;
                    batch.scrapes.push(scrape);
                }
                Verdict::TooEarly => batch.scrapes.push(scrape),
                Verdict::Ended if may_return => batch.scrapes.push(scrape),
                // A later handover of the same target has its final set of series, and gets the
                // markers.
                Verdict::Ended
                    if newest_ms.get(&scrape.target.key) > Some(&scrape.timestamp_ms) => {}
                // The node that scrapes a borrowed target last writes its staleness markers.
                // Markers from here could overtake that node's samples.
                Verdict::Ended if batch.borrowed_keys.contains(&scrape.target.key) => {}
                // Its job was renamed after the handover had arrived, and the series go on.
                Verdict::Ended if jobs.successor(&scrape, view).is_some() => {}
                Verdict::Ended if !jobs.is_in_use(scrape.target.key) => ended.push(scrape),
                Verdict::Ended | Verdict::Dropped => {}
            }
        }
        // If the move has been called off, the previous owner may have scraped them again.
        if view.index_of(&batch.previous_owner).is_some() {
            self.hold_for_running_node(target_keys(&ended), batch.previous_owner.clone());
        }
        self.mark_series_stale(ended, jobs);
        for (owner, scrapes) in by_owner {
            match owner == self.node_name {
                true => jobs.count_missed_slots(&scrapes),
                false => self.pass_on(owner, batch, scrapes),
            }
        }
        keys_to_give_back
    }

    /// Sends last scrapes to their targets' owner. If the owner does not confirm them, they are
    /// kept for another attempt.
    fn pass_on(&mut self, owner: &str, batch: &UnclaimedBatch, scrapes: LastScrapes) {
        let at_ms = batch.first_passed_on_ms.unwrap_or(self.now.unix_ms);
        if batch.first_passed_on_ms.is_none() {
            self.notify_shards(HandoverEvent::PassedOn(at_ms), scrapes.clone());
        }
        let passed = Vec::from_iter(scrapes.iter().map(|last| forwarded_handover(last, at_ms)));
        let kept = UnclaimedBatch {
            has_loans: batch.has_loans,
            first_passed_on_ms: Some(at_ms),
            arrived_ms: batch.arrived_ms,
            ..UnclaimedBatch::new(
                batch.previous_owner.clone(),
                batch.handover_id,
                scrapes,
                self.now,
            )
        };
        // The owner need only wait for this node's WAL, which in turn waits for the previous
        // owner's.
        let id = batch.handover_id;
        let unsent_in = Some(WalLocation::own_wal_of(&self.node_name));
        let passage = HandoverKind::PassOn {
            id,
            awaited_wal: unsent_in,
        };
        let effect = |ticket| Effect::SendHandover(ticket, owner.into(), passage, encode(&passed));
        self.start_effect(effect, Pending::PassOn(kept));
    }

    pub(super) fn on_passed_on(&mut self, batch: UnclaimedBatch, reply: &Reply) {
        let is_recent = self.now.monotonic_ms < batch.arrived_ms + RETENTION_MS_MAX;
        if matches!(reply, Reply::Undelivered(_)) && is_recent {
            self.keep_unclaimed(batch);
        }
    }

    /// Has the shards write staleness markers for these targets. A handover from an older release
    /// does not say which endpoints get the series, so those are marked stale only if all local
    /// jobs send to the same endpoints.
    fn mark_series_stale(&mut self, mut scrapes: LastScrapes, jobs: &dyn TargetCatalog) {
        if let Some(route) = scrapes.first().and_then(|_| jobs.common_route()) {
            let unrouted = scrapes
                .iter_mut()
                .filter(|scrape| scrape.route.endpoints.is_empty());
            unrouted.for_each(|last| Arc::make_mut(last).route = route.clone());
        }
        scrapes.retain(|last| !last.route.endpoints.is_empty());
        self.notify_shards(HandoverEvent::Ended, scrapes);
    }
}
