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
use ringscrape_cluster::fitness::unclaimed::Owner;
use ringscrape_cluster::{Now, Timeline};
use std::collections::VecDeque;

/// How much later than a handover's sender this node may hear of a change of owners.
const TIMELINE_LAG_MS_MAX: u64 = 1_000;

/// The handovers that seem misdirected, each with the time of its arrival.
#[derive(Debug, Default)]
pub(super) struct MisdirectedHandovers {
    /// Oldest first.
    waiting: VecDeque<(Now, LastScrapes)>,
    /// Those that have waited long enough, until the jobs can be asked.
    due: Vec<(Now, LastScrapes)>,
}

impl MisdirectedHandovers {
    pub(super) fn due_ms(&self) -> Option<u64> {
        let (arrived, _) = self.waiting.front()?;
        Some(arrived.monotonic_ms + TIMELINE_LAG_MS_MAX)
    }
}

/// Whether this node owns each target in any view from `since_ms` on.
fn are_owned_since(
    since_ms: i64,
    scrapes: &LastScrapes,
    jobs: &dyn TargetCatalog,
    timeline: &Timeline,
) -> Vec<bool> {
    let me = Owner::Node(timeline.me().to_string());
    let mut are_owned = vec![false; scrapes.len()];
    for at_ms in std::iter::successors(Some(since_ms), |at_ms| timeline.next_change_ms(*at_ms)) {
        let owners = jobs.owners(scrapes, timeline.view_at(at_ms));
        for (is_owned, owner) in are_owned.iter_mut().zip(owners) {
            *is_owned |= owner == me;
        }
    }
    are_owned
}

/// The discovered targets that this node owns in no view from `since_ms` on.
fn never_owned(
    mut scrapes: LastScrapes,
    since_ms: i64,
    jobs: &dyn TargetCatalog,
    timeline: &Timeline,
) -> LastScrapes {
    let mut are_owned = are_owned_since(since_ms, &scrapes, jobs, timeline).into_iter();
    scrapes.retain(|last| are_owned.next() == Some(false) && jobs.has_target(last));
    scrapes
}

impl Custody {
    /// Remembers those targets of a handover that this node does not seem to get.
    pub(super) fn note_misdirected(
        &mut self,
        scrapes: &LastScrapes,
        jobs: &dyn TargetCatalog,
        timeline: &Timeline,
    ) {
        let scrapes = never_owned(scrapes.clone(), self.now.unix_ms, jobs, timeline);
        if !scrapes.is_empty() {
            self.misdirected.waiting.push_back((self.now, scrapes));
        }
    }

    pub(super) fn review_misdirected_if_due(&mut self) {
        let handovers = &mut self.misdirected;
        while handovers
            .due_ms()
            .is_some_and(|at_ms| at_ms <= self.now.monotonic_ms)
        {
            handovers.due.extend(handovers.waiting.pop_front());
            self.effects.push(Effect::ResolveUnclaimed);
        }
    }

    /// Has the shards stop counting the targets that this node still does not get.
    pub(super) fn release_misdirected(&mut self, jobs: &dyn TargetCatalog, timeline: &Timeline) {
        for (arrived, scrapes) in std::mem::take(&mut self.misdirected.due) {
            let scrapes = never_owned(scrapes, arrived.unix_ms, jobs, timeline);
            self.notify_shards(HandoverEvent::PassedOn(self.now.unix_ms), scrapes);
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
        let mut owners = jobs.next_owners(&batch.scrapes, timeline).into_iter();
        let mut scrapes = batch.scrapes.clone();
        scrapes.retain(|_| owners.next() == Some(Some(&batch.previous_owner)));
        let are_owned = are_owned_since(now_ms, &scrapes, jobs, timeline);
        let are_kept = are_owned_since(i64::MAX, &scrapes, jobs, timeline);
        let mut ownership = are_owned.into_iter().zip(are_kept);
        scrapes.retain(|_| ownership.next() == Some((true, false)));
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
    use ringscrape_cluster::View;
    use ringscrape_cluster::fitness::unclaimed::{BorrowState, PROPAGATION_MS};
    use ringscrape_wal::definition::{Layout, Route, Target};
    use ringscrape_wal::scrape::Scrape;
    use std::sync::Arc;

    /// Jobs that have found all targets.
    struct Jobs {
        /// The owner of the next slot, and of all views but `own_view`.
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
            vec![Owner::Node(owner.to_owned()); all.len()]
        }

        fn next_owners<'a>(&self, all: &[Arc<Scrape>], _: &'a Timeline) -> Vec<Option<&'a str>> {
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

    /// What node `me` does within `ms` of a handover, if its timeline has the first of the `owners`
    /// when that arrives, and then the second. Returns the nodes to which it passes the target on,
    /// and whether its shards stop counting it.
    fn outcome(kind: HandoverKind, owners: [&'static str; 2], ms: u64) -> (Vec<String>, bool) {
        let timeline = Timeline::new("me".into(), vec![(i64::MIN, Arc::default())]);
        let [mut first, mut second] = owners.map(owned_by);
        let mut custody = Custody::new("me", 1, PreviousRun::default(), at(0));
        custody.take_over(handover(kind), &mut first, &timeline, at(0));

        let now = at(ms);
        custody.tick(now);
        let mut receivers = Vec::new();
        let mut is_released = false;
        let mut effects = custody.take_effects();
        while let Some(effect) = effects.pop() {
            match effect {
                Effect::ListMembers(ticket) | Effect::AskOwners(ticket, ..) => {
                    custody.reply(ticket, Reply::Failed, now);
                }
                Effect::ResolveUnclaimed => {
                    custody.resolve_unclaimed(&mut second, &timeline, now);
                }
                Effect::SendHandover(_, to, ..) => receivers.push(to),
                Effect::NotifyShards(HandoverEvent::PassedOn(_), _) => is_released = true,
                _ => {}
            }
            effects.extend(custody.take_effects());
        }
        (receivers, is_released)
    }

    #[test]
    fn a_forwarded_handover_goes_on_to_the_owner_whichever_timeline_was_older() {
        let outcome = |owners| {
            let kind = HandoverKind::Forward {
                from: "previous".to_owned(),
                id: 2,
                has_same_keys: true,
            };
            outcome(kind, owners, PROPAGATION_MS)
        };
        assert_eq!(outcome(["sender", "sender"]), (vec!["sender".into()], true));
        assert_eq!(outcome(["third", "third"]), (vec!["third".into()], true));
        assert_eq!(outcome(["sender", "me"]), (vec![], false));
        assert_eq!(outcome(["me", "me"]), (vec![], false));
    }

    #[test]
    fn a_move_that_was_called_off_is_released_once_the_news_would_have_come() {
        let is_released = |owners, ms| outcome(HandoverKind::Direct, owners, ms).1;
        assert!(is_released(["sender", "sender"], TIMELINE_LAG_MS_MAX));
        assert!(!is_released(["sender", "sender"], TIMELINE_LAG_MS_MAX - 1));
        assert!(!is_released(["sender", "me"], TIMELINE_LAG_MS_MAX));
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
