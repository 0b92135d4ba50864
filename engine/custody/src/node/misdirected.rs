//! Handles *misdirected* handovers, whose targets this node has discovered but does not get.
//!
//! A move may be changed or called off while its handover is under way, and a paused node sends its
//! handovers late. Aggregation counts a target from its handover on, so it would count twice. But
//! this node's timeline may also be the older one, so nothing is decided at once.

use super::Custody;
use super::unclaimed::UnclaimedBatch;
use crate::catalog::{LastScrapes, TargetCatalog};
use crate::effects::{Effect, HandoverEvent};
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

/// The discovered targets that this node owns in no view from `since_ms` on.
fn never_owned(
    mut scrapes: LastScrapes,
    since_ms: i64,
    jobs: &dyn TargetCatalog,
    timeline: &Timeline,
) -> LastScrapes {
    let me = Some(Owner::Node(timeline.me().to_string()));
    for at_ms in std::iter::successors(Some(since_ms), |at_ms| timeline.next_change_ms(*at_ms)) {
        let mut owners = jobs.owners(&scrapes, timeline.view_at(at_ms)).into_iter();
        scrapes.retain(|_| owners.next() != me);
    }
    scrapes.retain(|last| jobs.has_target(last));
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

    /// Jobs that have found all targets, and give them to the named node.
    struct OwnedBy(&'static str);

    impl TargetCatalog for OwnedBy {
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
            vec![Owner::Node(self.0.to_owned()); all.len()]
        }

        fn next_owners<'a>(&self, all: &[Arc<Scrape>], _: &'a Timeline) -> Vec<Option<&'a str>> {
            vec![Some(self.0); all.len()]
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

    /// What node `me` does within `ms` of a handover, if its timeline has the first of the `owners`
    /// when that arrives, and then the second. Returns the nodes to which it passes the target on,
    /// and whether its shards stop counting it.
    fn outcome(kind: HandoverKind, owners: [&'static str; 2], ms: u64) -> (Vec<String>, bool) {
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
            kind,
            scrapes: vec![last.into()],
        };
        let timeline = Timeline::new("me".into(), vec![(i64::MIN, Arc::default())]);
        let [mut first, mut second] = owners.map(OwnedBy);
        let mut custody = Custody::new("me", 1, PreviousRun::default(), at(0));
        custody.take_over(handover, &mut first, &timeline, at(0));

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
}
