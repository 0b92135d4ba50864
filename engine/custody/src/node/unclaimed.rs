//! Decides what becomes of handed-over targets that this node's discovery has not found.
//!
//! The node borrows them from their previous owner, and scrapes them. Either such a target no
//! longer exists, and its series need staleness markers, or this node's discovery is late. The
//! peers tell which. The last scrape of one that cannot be borrowed is kept until a node that has
//! found it becomes its owner, and that node counts the scrapes that were missed meanwhile.

use super::{Custody, MembersFor, Pending};
use crate::catalog::{Catalog, Lent, Scrapes, keys, keys_and_jobs};
use crate::effects::{Effect, Member, Reply, ShardNews, Ticket};
use crate::protocol::{Passage, Source};
use ringscrape_aggregation::passed_on;
use ringscrape_cluster::fitness::unclaimed::{
    self, Ages, KEPT_MS_MAX, Owner, PAUSE_MS, PEERS_MAX, SPREAD_MS, Verdict,
};
use ringscrape_cluster::{Now, Timeline, View};
use ringscrape_wal::handover::encode;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The last scrapes of the unknown targets of one handover. Its times are monotonic.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) from: String,
    pub(super) id: u64,
    pub(super) scrapes: Scrapes,
    /// False if it has been forwarded already: nodes that disagree would send it to and fro.
    pub(super) may_forward: bool,
    stage: Stage,
    has_loans: bool,
    /// The keys of those that the jobs have taken. Another batch may give them back.
    borrowed: BTreeSet<u64>,
    /// When this node first tried to pass them on, and so stopped aggregating them, by the wall
    /// clock.
    passed_ms: Option<i64>,
    arrived_ms: u64,
    /// When the targets arrived, or a peer last confirmed that one of them exists.
    confirmed_ms: u64,
}

/// What a batch needs next, while no message about it is under way.
#[derive(Debug)]
enum Stage {
    /// The previous owner has lent these.
    Lent(Vec<Lent>),
    /// The jobs have taken them.
    Borrowed,
    /// The peers are asked at this time.
    Waiting(u64),
    /// What each peer knows of each target; nothing if it has not answered.
    Answered(Vec<Vec<Owner>>),
}

impl Batch {
    pub(super) fn new(from: String, id: u64, scrapes: Scrapes, now: Now) -> Self {
        Self {
            from,
            id,
            scrapes,
            may_forward: false,
            stage: Stage::Waiting(now.monotonic_ms + PAUSE_MS),
            has_loans: false,
            borrowed: BTreeSet::new(),
            passed_ms: None,
            arrived_ms: now.monotonic_ms,
            confirmed_ms: now.monotonic_ms,
        }
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        match self.stage {
            Stage::Waiting(at_ms) => Some(at_ms),
            _ => None,
        }
    }

    pub(super) fn hurry(&mut self, now: Now) {
        self.ask_by(now.unix_ms, now);
    }

    /// Has the peers asked soon after this time on the wall clock, at the latest.
    fn ask_by(&mut self, unix_ms: i64, now: Now) {
        if let Stage::Waiting(at_ms) = &mut self.stage {
            let left_ms = unix_ms.max(now.unix_ms).abs_diff(now.unix_ms);
            *at_ms = (*at_ms).min(now.monotonic_ms + left_ms + SPREAD_MS);
        }
    }

    /// If the sender's settings are going to be in force again: the views before and after that,
    /// and when the first of them begins.
    fn interlude<'a>(&self, timeline: &'a Timeline, now: Now) -> Option<(i64, [&'a View; 2])> {
        let mut pairs = timeline.views().array_windows();
        let [(since_ms, before), (_, after)] = pairs.find(|[(_, before), (from_ms, after)]| {
            *from_ms > now.unix_ms && restores_settings(&self.from, before, after)
        })?;
        self.may_forward.then_some((*since_ms, [before, after]))
    }
}

/// The current view, and those that are agreed for later.
fn coming(timeline: &Timeline, now: Now) -> impl Iterator<Item = &View> {
    let times = std::iter::successors(Some(now.unix_ms), |at| timeline.next_change_ms(*at));
    times.map(|at_ms| &**timeline.view_at(at_ms))
}

/// The targets' owners in the last view for which this node can tell.
pub(super) fn last_owners(
    scrapes: &Scrapes,
    jobs: &dyn Catalog,
    timeline: &Timeline,
    now: Now,
) -> Vec<Owner> {
    let mut last = vec![Owner::Undecided; scrapes.len()];
    for view in coming(timeline, now) {
        for (last, owner) in last.iter_mut().zip(jobs.owners(scrapes, view)) {
            if owner != Owner::Undecided || *last == Owner::NotFound {
                *last = owner;
            }
        }
    }
    last
}

/// Whether settings of `node` come into force with the view `after`.
fn restores_settings(node: &str, before: &View, after: &View) -> bool {
    let member = after.index_of(node).map(|at| &after.members()[at as usize]);
    member
        .iter()
        .flat_map(|one| one.stage.jobs.iter())
        .any(|own| {
            let holds = |it: &View| {
                it.job(own.job)
                    .is_some_and(|it| it.is_in_force(own.config_hash))
            };
            holds(after) && !holds(before)
        })
}

impl Custody {
    /// Asks the peers about unknown targets soon, because those may get another owner.
    pub fn expect_new_owners(&mut self, now: Now) {
        self.unclaimed.iter_mut().for_each(|batch| batch.hurry(now));
    }

    /// The targets that the jobs are to borrow. Call `settle` once they have.
    pub fn take_lent(&mut self) -> Vec<Lent> {
        let mut all = Vec::new();
        for batch in &mut self.unclaimed {
            if let Stage::Lent(lent) = &mut batch.stage {
                all.append(lent);
                batch.stage = Stage::Borrowed;
            }
        }
        all
    }

    /// Goes on with the unknown targets about which other nodes have answered. Returns the keys of
    /// the borrowed ones that the jobs are to give back.
    pub fn settle(&mut self, jobs: &mut dyn Catalog, timeline: &Timeline, now: Now) -> Vec<u64> {
        self.now = now;
        let (mut needless, mut newest_ms) = (Vec::new(), BTreeMap::new());
        if (self.unclaimed.iter()).any(|it| matches!(it.stage, Stage::Answered(_))) {
            for last in self.unclaimed.iter().flat_map(|batch| &batch.scrapes) {
                let at_ms = newest_ms.entry(last.target.key).or_insert(i64::MIN);
                *at_ms = last.timestamp_ms.max(*at_ms);
            }
        }
        for mut batch in std::mem::take(&mut self.unclaimed) {
            match &mut batch.stage {
                Stage::Borrowed => self.begin_loan(&mut batch, jobs, timeline),
                Stage::Answered(answers) => {
                    let answers = std::mem::take(answers);
                    needless.extend(self.decide(
                        &mut batch,
                        (&answers, &newest_ms),
                        jobs,
                        timeline,
                    ));
                    self.send_back(&mut batch, jobs, timeline);
                }
                Stage::Lent(_) | Stage::Waiting(_) => {}
            }
            self.keep_unclaimed(batch);
        }
        needless
    }

    /// Returns targets to their previous owner if its settings are going to replace this node's
    /// again. No other peer may have those, and this node may be leaving.
    fn send_back(&mut self, batch: &mut Batch, jobs: &dyn Catalog, timeline: &Timeline) {
        let Some((since_ms, views)) = batch.interlude(timeline, self.now) else {
            return;
        };
        if since_ms > self.now.unix_ms {
            // Until then, that node would take them for part of its present assignment.
            return batch.ask_by(since_ms, self.now);
        }
        let [before, after] = views.map(|view| jobs.owners(&batch.scrapes, view));
        let mut owners = before.into_iter().zip(after);
        let returning = Vec::from_iter(batch.scrapes.extract_if(.., |last| {
            owners.next() == Some((Owner::NotFound, Owner::Undecided))
                && !batch.borrowed.contains(&last.target.key)
        }));
        if !returning.is_empty() {
            self.pass_on(&batch.from, batch, returning);
        }
    }

    pub(super) fn keep_unclaimed(&mut self, batch: Batch) {
        if !batch.scrapes.is_empty() {
            (self.effects).extend(batch.due_ms().is_none().then_some(Effect::Settle));
            self.unclaimed.push(batch);
        }
    }

    /// Asks the previous owner to lend the targets, and then finishes the `ticket`.
    pub(super) fn borrow(&mut self, batch: Batch, ticket: Option<Ticket>) {
        if batch.scrapes.is_empty() {
            return self.on_lent(batch, ticket, Reply::Failed);
        }
        let (from, targets) = (batch.from.clone(), keys_and_jobs(&batch.scrapes));
        let effect = |ticket| Effect::Borrow(ticket, from, targets);
        self.cause(effect, Pending::Borrow(batch, ticket));
    }

    pub(super) fn on_lent(&mut self, mut batch: Batch, ticket: Option<Ticket>, reply: Reply) {
        (batch.has_loans, batch.stage) = match reply {
            Reply::Lent(lent) => (!lent.is_empty(), Stage::Lent(lent)),
            _ => (false, Stage::Borrowed),
        };
        self.keep_unclaimed(batch);
        if let Some(ticket) = ticket {
            self.finish(ticket, Reply::Done);
        }
    }

    /// Counts the slots that have passed before the jobs had the targets.
    fn begin_loan(&mut self, batch: &mut Batch, jobs: &mut dyn Catalog, timeline: &Timeline) {
        if batch.may_forward {
            self.forward_passing(batch, jobs, timeline);
        }
        let owners = jobs.next_owners(&batch.scrapes, timeline);
        let all = (batch.scrapes.iter().zip(jobs.loans(&batch.scrapes))).zip(owners);
        let taken = all.filter(|((_, loan), _)| loan.is_some());
        batch.borrowed = taken.clone().map(|((it, _), _)| it.target.key).collect();
        let own = taken.filter(|(_, owner)| *owner == Some(&self.me));
        jobs.count_missed(&Vec::from_iter(own.map(|((it, _), _)| it.clone())));
        batch.stage = Stage::Waiting(batch.arrived_ms + PAUSE_MS);
        let is_foreign = |it: &View| jobs.owners(&batch.scrapes, it).contains(&Owner::Undecided);
        // If the job keeps other settings than this node's, the handover was meant for a change
        // that has been called off. After the next one, no peer could name the owner. A node that
        // is leaving has no time to wait for its discovery either.
        if self.leaving.is_some() || coming(timeline, self.now).all(is_foreign) {
            batch.hurry(self.now);
        } else if let Some((since_ms, _)) = batch.interlude(timeline, self.now) {
            batch.ask_by(since_ms, self.now);
        }
    }

    pub(super) fn ask_owners_if_due(&mut self) {
        let is_due = |it: &mut Batch| it.due_ms().is_some_and(|at| at <= self.now.monotonic_ms);
        for batch in Vec::from_iter(self.unclaimed.extract_if(.., is_due)) {
            self.list_members(MembersFor::Owners(batch));
        }
    }

    /// The previous owner may be the late one, so it is asked only about its loans, and only as the
    /// sole peer.
    pub(super) fn ask_owners(&mut self, batch: Batch, members: &[Member]) {
        let running = members.iter().filter(|one| one.is_running);
        let mut peers = Vec::from_iter(running.map(|one| one.name.clone()));
        if peers.len() > 1 || !batch.has_loans {
            peers.retain(|name| *name != batch.from);
        }
        peers.truncate(PEERS_MAX);
        let targets = keys_and_jobs(&batch.scrapes);
        let effect = |ticket| Effect::AskOwners(ticket, peers, targets);
        self.cause(effect, Pending::Owners(batch));
    }

    pub(super) fn on_owners(&mut self, mut batch: Batch, reply: Reply) {
        batch.stage = Stage::Answered(match reply {
            Reply::Owners(answers) => answers,
            _ => vec![Vec::new()],
        });
        self.keep_unclaimed(batch);
    }

    /// Marks the batch's targets as stale, passes them to their owners, or leaves them in it.
    /// Returns the keys of those to give back.
    fn decide(
        &mut self,
        batch: &mut Batch,
        (answers, newest_ms): (&[Vec<Owner>], &BTreeMap<u64, i64>),
        jobs: &mut dyn Catalog,
        timeline: &Timeline,
    ) -> Vec<u64> {
        let (now_ms, scrapes) = (self.now.monotonic_ms, std::mem::take(&mut batch.scrapes));
        let ages = Ages {
            arrived_ms: now_ms - batch.arrived_ms,
            confirmed_ms: now_ms - batch.confirmed_ms,
        };
        batch.stage = Stage::Waiting(now_ms + unclaimed::pause_ms(ages.arrived_ms));
        let views = Vec::from_iter(coming(timeline, self.now).map(|it| jobs.owners(&scrapes, it)));
        let own = last_owners(&scrapes, jobs, timeline, self.now);
        let (loans, mut by_owner) = (jobs.loans(&scrapes), BTreeMap::<&str, Scrapes>::new());
        let (mut ended, mut needless) = (Vec::new(), Vec::new());
        for (index, scrape) in scrapes.into_iter().enumerate() {
            let of_peers = Vec::from_iter(answers.iter().map(|all| all.get(index)));
            // Peers answer for the last view. Until that, other settings may bring the target back.
            let may_return = own[index] == Owner::NotFound
                && views.iter().any(|all| all[index] == Owner::Undecided);
            match unclaimed::decide((&self.me, &own[index]), loans[index], &of_peers, ages) {
                Verdict::GiveBack => needless.push(scrape.target.key),
                // The jobs have scraped it since, so the owner would count their slots as missed.
                Verdict::GoesTo(_) if batch.borrowed.contains(&scrape.target.key) => {}
                Verdict::GoesTo(owner) => by_owner.entry(owner).or_default().push(scrape),
                Verdict::Exists => {
                    batch.confirmed_ms = now_ms;
                    batch.scrapes.push(scrape);
                }
                Verdict::Open => batch.scrapes.push(scrape),
                Verdict::Ended if may_return => batch.scrapes.push(scrape),
                // A later handover has the series that it ended with.
                Verdict::Ended
                    if newest_ms.get(&scrape.target.key) > Some(&scrape.timestamp_ms) => {}
                // Its last owner ends it. Markers from here could overtake that node's samples.
                Verdict::Ended if batch.borrowed.contains(&scrape.target.key) => {}
                Verdict::Ended if !jobs.is_in_use(scrape.target.key) => ended.push(scrape),
                Verdict::Ended | Verdict::Dropped => {}
            }
        }
        // If the move has been called off, the previous owner may have scraped them again.
        if (timeline.view_at(self.now.unix_ms).index_of(&batch.from)).is_some() {
            self.hold_for_running(keys(&ended), batch.from.clone());
        }
        self.end_series(ended, jobs);
        for (owner, scrapes) in by_owner {
            match owner == self.me {
                true => jobs.count_missed(&scrapes),
                false => self.pass_on(owner, batch, scrapes),
            }
        }
        needless
    }

    /// Sends last scrapes to their targets' owner. If it does not answer, they are kept.
    fn pass_on(&mut self, owner: &str, batch: &Batch, scrapes: Scrapes) {
        let at_ms = batch.passed_ms.unwrap_or(self.now.unix_ms);
        if batch.passed_ms.is_none() {
            self.tell_shards(ShardNews::PassedOn(at_ms), scrapes.clone());
        }
        let passed = Vec::from_iter(scrapes.iter().map(|last| passed_on(last, at_ms)));
        let kept = Batch {
            has_loans: batch.has_loans,
            passed_ms: Some(at_ms),
            arrived_ms: batch.arrived_ms,
            ..Batch::new(batch.from.clone(), batch.id, scrapes, self.now)
        };
        // This node's log waits for the previous owner's.
        let (id, unsent_in) = (batch.id, Some(Source::own_log_of(&self.me)));
        let passage = Passage::PassOn { id, unsent_in };
        let effect = |ticket| Effect::Deliver(ticket, owner.into(), passage, encode(&passed));
        self.cause(effect, Pending::PassOn(kept));
    }

    pub(super) fn on_passed_on(&mut self, batch: Batch, reply: &Reply) {
        let is_recent = self.now.monotonic_ms < batch.arrived_ms + KEPT_MS_MAX;
        if matches!(reply, Reply::Undelivered(_)) && is_recent {
            self.keep_unclaimed(batch);
        }
    }

    /// A handover from an older release does not say which endpoints get the series, so they are
    /// marked stale only if all jobs here send to the same endpoints.
    fn end_series(&mut self, mut scrapes: Scrapes, jobs: &dyn Catalog) {
        if let Some(route) = scrapes.first().and_then(|_| jobs.only_route()) {
            let unrouted = (scrapes.iter_mut()).filter(|it| it.route.endpoints.is_empty());
            unrouted.for_each(|last| Arc::make_mut(last).route = route.clone());
        }
        scrapes.retain(|last| !last.route.endpoints.is_empty());
        self.tell_shards(ShardNews::Ended, scrapes);
    }
}
