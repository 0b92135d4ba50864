//! Handles *misdirected* handovers, whose targets this node has discovered but will not scrape.
//!
//! A move may be changed or called off while its handover is under way, and a paused node sends its
//! handovers late. Aggregation counts a target from its handover on, so it would count twice. But
//! this node's timeline may also be the older one, so it first waits for news.

use super::Custody;
use super::unclaimed::UnclaimedBatch;
use crate::catalog::{LastScrapes, TargetCatalog};
use crate::effects::{Effect, HandoverEvent};
use ringscrape_aggregation::forwarded_handover;
use ringscrape_cluster::fitness::unclaimed::{ASK_INTERVAL_MS, Owner};
use ringscrape_cluster::{Now, Timeline};
use std::collections::VecDeque;

/// The time between two reviews of a handover. Most news of a change of owners spreads within it.
const REVIEW_INTERVAL_MS: u64 = 1_000;

/// The targets of one handover that this node does not seem to get.
#[derive(Debug)]
struct Misdirected {
    arrived: Now,
    scrapes: LastScrapes,
    /// Whether the shards have stopped counting them.
    is_released: bool,
}

/// The handovers that seem misdirected.
#[derive(Debug, Default)]
pub(super) struct MisdirectedHandovers {
    /// Each with the monotonic time of its next review, earliest first.
    waiting: VecDeque<(u64, Misdirected)>,
    /// Those that have waited long enough, until the jobs can be asked.
    due: Vec<Misdirected>,
    /// Those that have arrived before this node knew of any owners, as just after its start.
    early: Vec<Misdirected>,
}

impl MisdirectedHandovers {
    /// Schedules the review of the early handovers, if this timeline can decide about them.
    pub(super) fn set_timeline(&mut self, timeline: &Timeline, now: Now) {
        if has_members(timeline) {
            let at_ms = now.monotonic_ms + REVIEW_INTERVAL_MS;
            self.waiting
                .extend(self.early.drain(..).map(|handover| (at_ms, handover)));
        }
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        self.waiting.front().map(|(at_ms, _)| *at_ms)
    }

    /// Schedules a review, unless the move would have taken effect by now.
    fn review_later(&mut self, handover: Misdirected, now: Now) {
        let is_recent = now.monotonic_ms < handover.arrived.monotonic_ms + ASK_INTERVAL_MS;
        if is_recent && !handover.scrapes.is_empty() {
            let at_ms = now.monotonic_ms + REVIEW_INTERVAL_MS;
            self.waiting.push_back((at_ms, handover));
        }
    }
}

fn has_members(timeline: &Timeline) -> bool {
    timeline
        .views()
        .iter()
        .any(|(_, view)| !view.members().is_empty())
}

/// Whether this node owns each target in any view from `since_ms` on. It is `None` if none of those
/// views has a known owner for the target.
fn are_owned_since(
    since_ms: i64,
    scrapes: &LastScrapes,
    jobs: &dyn TargetCatalog,
    timeline: &Timeline,
) -> Vec<Option<bool>> {
    let mut are_owned = vec![None; scrapes.len()];
    for at_ms in std::iter::successors(Some(since_ms), |at_ms| timeline.next_change_ms(*at_ms)) {
        let owners = jobs.owners(scrapes, timeline.view_at(at_ms));
        for (is_owned, owner) in are_owned.iter_mut().zip(owners) {
            if let Owner::Node(name) = owner {
                *is_owned.get_or_insert(false) |= *name == **timeline.me();
            }
        }
    }
    are_owned
}

impl Misdirected {
    /// Keeps the discovered targets that only other nodes own, from the handover's arrival on.
    fn retain_foreign(&mut self, jobs: &dyn TargetCatalog, timeline: &Timeline) {
        let are_owned = are_owned_since(self.arrived.unix_ms, &self.scrapes, jobs, timeline);
        let mut are_owned = are_owned.into_iter();
        self.scrapes
            .retain(|last| are_owned.next() == Some(Some(false)) && jobs.has_target(last));
    }

    /// Removes and returns the targets that this node has turned out to scrape next.
    fn take_own(&mut self, jobs: &dyn TargetCatalog, timeline: &Timeline) -> LastScrapes {
        let are_owned = are_owned_since(self.arrived.unix_ms, &self.scrapes, jobs, timeline);
        let next_owners = jobs.next_owners(&self.scrapes, timeline);
        let mut ownership = are_owned.into_iter().zip(next_owners);
        let own = Some((Some(true), Some(&**timeline.me())));
        Vec::from_iter(self.scrapes.extract_if(.., |_| ownership.next() == own))
    }
}

impl Custody {
    /// Remembers those targets of a handover that this node does not seem to get.
    pub(super) fn note_misdirected(
        &mut self,
        scrapes: &LastScrapes,
        jobs: &dyn TargetCatalog,
        timeline: &Timeline,
    ) {
        let mut handover = Misdirected {
            arrived: self.now,
            scrapes: scrapes.clone(),
            is_released: false,
        };
        if !has_members(timeline) {
            return self.misdirected.early.push(handover);
        }
        handover.retain_foreign(jobs, timeline);
        self.misdirected.review_later(handover, self.now);
    }

    pub(super) fn ask_about_misdirected_if_due(&mut self) {
        let is_due = |(at_ms, _): &mut (u64, _)| *at_ms <= self.now.monotonic_ms;
        while let Some((_, handover)) = self.misdirected.waiting.pop_front_if(is_due) {
            self.misdirected.due.push(handover);
            self.effects.push(Effect::ResolveUnclaimed);
        }
    }

    /// Has the shards stop counting the targets that this node still does not get, and count them
    /// again if the news of their move comes later still.
    pub(super) fn review_misdirected(&mut self, jobs: &dyn TargetCatalog, timeline: &Timeline) {
        for mut handover in std::mem::take(&mut self.misdirected.due) {
            if std::mem::replace(&mut handover.is_released, true) {
                self.notify_shards(HandoverEvent::TakenOver, handover.take_own(jobs, timeline));
            } else {
                handover.retain_foreign(jobs, timeline);
                let released = HandoverEvent::PassedOn(self.now.unix_ms);
                self.notify_shards(released, handover.scrapes.clone());
            }
            self.misdirected.review_later(handover, self.now);
        }
    }

    /// Hands back the targets that this node owns so briefly that their next slot is again their
    /// previous owner's. This timeline has their move, so there is no need to wait.
    pub(super) fn return_passing_targets(
        &mut self,
        batch: &UnclaimedBatch,
        jobs: &dyn TargetCatalog,
        timeline: &Timeline,
    ) {
        let now_ms = self.now.unix_ms;
        let mut scrapes = batch.scrapes.clone();
        // The slot after a last scrape may be one that the previous owner has missed before the
        // move, as in a restart. So the next slot from now on must be its own too.
        for after_ms in [i64::MIN, now_ms - 1] {
            let mut owners = jobs
                .next_owners_after(after_ms, &scrapes, timeline)
                .into_iter();
            scrapes.retain(|_| owners.next() == Some(Some(&batch.previous_owner)));
        }
        let are_owned = are_owned_since(now_ms, &scrapes, jobs, timeline);
        let are_kept = are_owned_since(i64::MAX, &scrapes, jobs, timeline);
        let mut ownership = are_owned.into_iter().zip(are_kept);
        scrapes.retain(|_| matches!(ownership.next(), Some((Some(true), None | Some(false)))));
        let passed = scrapes.iter().map(|last| forwarded_handover(last, now_ms));
        self.hand_over(&batch.previous_owner, passed.collect(), self.now);
        self.notify_shards(HandoverEvent::PassedOn(now_ms), scrapes);
    }

    /// Treats the forwarded targets that another node is going to scrape like unclaimed ones, which
    /// are passed on to their owner. That may be the sender, which has stopped counting them.
    pub(super) fn redirect_forwarded(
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
        let mut redirected = UnclaimedBatch::new(from, batch.handover_id, scrapes, self.now);
        redirected.ask_owners_soon(self.now);
        self.keep_unclaimed(redirected);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::HandoverKind;
    use crate::{IncomingHandover, PreviousRun, Reply};
    use ringscrape_cluster::fitness::unclaimed::{BorrowState, PROPAGATION_MS};
    use ringscrape_cluster::member::Stage;
    use ringscrape_cluster::view::{Active, View};
    use ringscrape_wal::definition::{Layout, Route, Target};
    use ringscrape_wal::scrape::Scrape;
    use std::sync::Arc;

    /// Jobs that have found all targets.
    struct Jobs {
        /// The owner of the next slot, and of all views but `own_view`. Empty if it is unknown.
        owner: &'static str,
        /// A view in which node `me` owns the targets.
        own_view: Arc<View>,
    }

    fn owned_by(owner: &'static str) -> Jobs {
        let own_view = Arc::default();
        Jobs { owner, own_view }
    }

    impl TargetCatalog for Jobs {
        fn has_target(&self, _: &Scrape) -> bool {
            true
        }

        fn is_in_use(&self, _: u64) -> bool {
            true
        }

        fn successor<'a>(&self, _: &Scrape, _: &'a View) -> Option<(u64, Option<&'a str>)> {
            None
        }

        fn owners(&self, all: &[Arc<Scrape>], view: &View) -> Vec<Owner> {
            let is_own = std::ptr::eq(view, &*self.own_view);
            let owner = if is_own { "me" } else { self.owner };
            let owner = match owner {
                "" => Owner::NotFound,
                name => Owner::Node(name.to_owned()),
            };
            vec![owner; all.len()]
        }

        fn next_owners_after<'a>(
            &self,
            _: i64,
            all: &[Arc<Scrape>],
            _: &'a Timeline,
        ) -> Vec<Option<&'a str>> {
            vec![Some(self.owner); all.len()]
        }

        fn loans(&self, all: &[Arc<Scrape>]) -> Vec<Option<BorrowState>> {
            vec![None; all.len()]
        }

        fn count_missed_slots(&mut self, _: &[Arc<Scrape>]) {}

        fn common_route(&self) -> Option<Arc<Route>> {
            None
        }
    }

    fn timeline_of_sender() -> Timeline {
        let sender = Active {
            name: "sender".into(),
            zone: "".into(),
            stage: Stage {
                from_ms: 0,
                is_active: true,
                weight: 1,
                jobs: [].into(),
                heavy: [].into(),
            },
        };
        Timeline::new(
            "me".into(),
            vec![(i64::MIN, Arc::new(View::new(vec![sender])))],
        )
    }

    fn at(ms: u64) -> Now {
        Now {
            unix_ms: 1_800_000_000_000 + ms as i64,
            monotonic_ms: ms,
        }
    }

    fn handover(kind: HandoverKind) -> IncomingHandover {
        let last = Scrape {
            target: Target::new(1, Box::default()),
            route: Route::new(["a"]),
            timestamp_ms: at(0).unix_ms,
            layout: Layout::new(Box::default()),
            values: Vec::new(),
            stale: Box::default(),
            sides: None,
        };
        IncomingHandover {
            sender: "sender".to_owned(),
            id: 1,
            kind,
            scrapes: vec![last.into()],
        }
    }

    /// What node `me` does about a handover, if its timeline has the first of the `owners` when
    /// that arrives, and the next one after each step. Returns the nodes to which it passes the
    /// target on, and whether its shards count it in the end.
    fn outcome(kind: HandoverKind, owners: &[&'static str], step_ms: u64) -> (Vec<String>, bool) {
        let timeline = timeline_of_sender();
        let mut custody = Custody::new("me", 1, PreviousRun::default(), at(0));
        custody.take_over(handover(kind), &mut owned_by(owners[0]), &timeline, at(0));
        let mut receivers = Vec::new();
        let mut is_counted = false;
        for (step, owner) in (0..).zip(owners) {
            let now = at(step * step_ms);
            custody.tick(now);
            let mut effects = VecDeque::from(custody.take_effects());
            while let Some(effect) = effects.pop_front() {
                match effect {
                    Effect::ListMembers(ticket) | Effect::AskOwners(ticket, ..) => {
                        custody.reply(ticket, Reply::Failed, now);
                    }
                    Effect::ResolveUnclaimed => {
                        custody.resolve_unclaimed(&mut owned_by(owner), &timeline, now);
                    }
                    Effect::SendHandover(_, to, ..) => receivers.push(to),
                    Effect::NotifyShards(news, _) => is_counted = news == HandoverEvent::TakenOver,
                    _ => {}
                }
                effects.extend(custody.take_effects());
            }
        }
        (receivers, is_counted)
    }

    #[test]
    fn a_forwarded_handover_goes_on_to_the_owner_whichever_timeline_was_older() {
        let outcome = |owners: [_; 2]| {
            let kind = HandoverKind::Forward {
                from: "previous".to_owned(),
                id: 2,
                has_same_keys: true,
            };
            outcome(kind, &owners, PROPAGATION_MS)
        };
        assert_eq!(
            outcome(["sender", "sender"]),
            (vec!["sender".into()], false)
        );
        assert_eq!(outcome(["third", "third"]), (vec!["third".into()], false));
        assert_eq!(outcome(["sender", "me"]), (vec![], true));
        assert_eq!(outcome(["me", "me"]), (vec![], true));
    }

    #[test]
    fn a_move_that_was_called_off_stops_counting_unless_its_news_is_only_late() {
        let is_counted = |owners: &[_], step_ms| outcome(HandoverKind::Direct, owners, step_ms).1;
        assert!(is_counted(&["sender"; 2], REVIEW_INTERVAL_MS - 1));
        assert!(!is_counted(&["sender"; 2], REVIEW_INTERVAL_MS));
        assert!(!is_counted(&["sender"; 9], REVIEW_INTERVAL_MS));
        assert!(is_counted(&["sender", "me"], REVIEW_INTERVAL_MS));
        assert!(is_counted(
            &["sender", "sender", "sender", "me"],
            REVIEW_INTERVAL_MS
        ));
    }

    #[test]
    fn a_target_without_a_known_owner_goes_on_counting() {
        let timeline = timeline_of_sender();
        let mut custody = Custody::new("me", 1, PreviousRun::default(), at(0));
        let scrapes = handover(HandoverKind::Direct).scrapes;
        custody.note_misdirected(&scrapes, &owned_by(""), &timeline);
        assert_eq!(custody.misdirected.due_ms(), None);
    }

    #[test]
    fn a_handover_that_precedes_the_timeline_is_reviewed_after_it() {
        let empty = Timeline::new("me".into(), vec![(i64::MIN, Arc::default())]);
        let mut custody = Custody::new("me", 1, PreviousRun::default(), at(0));
        let scrapes = handover(HandoverKind::Direct).scrapes;
        custody.note_misdirected(&scrapes, &owned_by(""), &empty);
        custody.misdirected.set_timeline(&empty, at(1_000));
        assert_eq!(custody.misdirected.due_ms(), None);

        let timeline = timeline_of_sender();
        custody.misdirected.set_timeline(&timeline, at(7_000));
        custody.tick(at(7_000 + REVIEW_INTERVAL_MS));
        custody.review_misdirected(&owned_by("sender"), &timeline);
        let is_release = |effect: &Effect| match effect {
            Effect::NotifyShards(HandoverEvent::PassedOn(_), all) => all.len() == 1,
            _ => false,
        };
        assert!(custody.take_effects().iter().any(is_release));
    }

    #[test]
    fn a_target_that_only_passes_through_goes_back_at_once() {
        let is_returned = |is_owned_for_good: bool, knows_of_move: bool| {
            let mut jobs = owned_by("sender");
            let mut views = vec![(i64::MIN, Arc::default())];
            views.extend(knows_of_move.then(|| (at(500).unix_ms, jobs.own_view.clone())));
            views.extend((!is_owned_for_good).then(|| (at(900).unix_ms, Arc::default())));
            let timeline = Timeline::new("me".into(), views);
            let mut custody = Custody::new("me", 1, PreviousRun::default(), at(0));
            custody.take_over(handover(HandoverKind::Direct), &mut jobs, &timeline, at(0));
            custody.is_handing_over()
        };
        assert!(is_returned(false, true));
        assert!(!is_returned(false, false));
        assert!(!is_returned(true, true));
    }
}
