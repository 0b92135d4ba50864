//! Finds the targets that begin on this node without a handover, and the nodes that may have older
//! samples of them.
//!
//! A handover is missing if the previous owner has crashed, has not found or scraped the target, or
//! cannot reach this node. But the ring tells who has owned a target's place in any case.

use ringscrape_cluster::member::JobId;
use ringscrape_cluster::{PlacementKey, Slots, Timeline, View};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// For how long a view or a peer counts as recent. That is longer than a stop takes.
pub(crate) const RECENT_MS: i64 = 120_000;
const VIEWS_MAX: usize = 16;
/// How long before the change of owners a handover counts as missing.
const LEAD_MS: i64 = 50;
/// How long before the change of owners a handover may arrive.
const ANNOUNCED_MS: i64 = 30_000;

/// The other nodes that may have unsent samples, each with how many ms ago it last had targets.
pub type Peers = BTreeMap<String, u64>;

/// A target that the shards are about to get, or to get again.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub struct Assigned {
    pub key: u64,
    pub job: JobId,
    pub placement: PlacementKey,
    /// From when its slots are this node's.
    pub from_ms: i64,
    pub slots: Slots,
    /// Whether the cluster has already agreed that the target moves on.
    pub is_ending: bool,
    pub is_after_crash: bool,
}

impl Assigned {
    /// The time of the last slot that is not this node's. A handover of an older scrape, as from
    /// the log of a restarted node, does not tell who has had the target since.
    fn slot_before_ms(&self) -> i64 {
        let first = self.slots.number_from(self.from_ms);
        self.slots.time_ms(first.saturating_sub(1))
    }
}

/// Targets that begin without a handover.
#[derive(Debug, Default)]
pub(crate) struct Unannounced {
    /// For each of their recent owners: the time until which it was one, and the targets.
    pub(crate) by_owner: BTreeMap<String, (i64, Vec<u64>)>,
    /// Those that come by a change of owners, and not by discovery.
    pub(crate) moved: Vec<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Seen {
    /// With the time of the scrape.
    HandedOver(i64),
    /// See `Assigned` for the times.
    Begun { from_ms: i64, slot_before_ms: i64 },
}

/// What a node remembers of the ring, and of the targets that are coming.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    timeline: Option<Arc<Timeline>>,
    /// The views that have been in force, each with the time until which it was, oldest first.
    views: Vec<(i64, Arc<View>)>,
    /// The other nodes that have had targets, each with the time until which it did.
    peers: BTreeMap<String, i64>,
    /// By key, each with whether it comes by a change of owners.
    expected: HashMap<u64, (Assigned, bool)>,
    due_ms: Option<i64>,
    /// By key, each with the time at which it was noted.
    seen: HashMap<u64, (Seen, i64)>,
    pruned_ms: i64,
    assigned_ms: i64,
    has_new_timeline: bool,
    /// From when this node is a first owner. It waits for all logs when it learns that. If it
    /// begins only later, its targets wait again, since a second cluster may have scraped them.
    first_owner_ms: i64,
}

impl Arrivals {
    pub(crate) fn new(peers: &Peers, now_ms: i64) -> Self {
        let until_ms = |ago_ms: &u64| now_ms.saturating_sub_unsigned(*ago_ms);
        Self {
            peers: peers
                .iter()
                .map(|(peer, ago)| (peer.clone(), until_ms(ago)))
                .collect(),
            ..Self::default()
        }
    }

    /// Returns whether this node is going to be one of the first owners in a cluster that has none.
    pub(crate) fn set_timeline(&mut self, timeline: Arc<Timeline>, now_ms: i64) -> bool {
        self.remember(now_ms);
        let had_owners = (self.views.last()).is_some_and(|(_, view)| !view.members().is_empty());
        let views = timeline.views();
        let current = views
            .partition_point(|(from_ms, _)| *from_ms <= now_ms)
            .saturating_sub(1);
        let first = (current..views.len()).find(|at| !views[*at].1.members().is_empty());
        let first = first.filter(|at| {
            let view = &views[*at].1;
            // A node that resumes after a crash has been among the members all along.
            let follows_none = match at.checked_sub(1) {
                Some(before) => views[before].1.members().is_empty(),
                None => view.members().len() == 1,
            };
            follows_none && view.index_of(timeline.me()).is_some() && (*at > current || !had_owners)
        });
        let is_new = first.is_some() && self.first_owner_ms < now_ms;
        // Another node may turn out to begin sooner.
        let past_ms = self.first_owner_ms.min(now_ms);
        self.first_owner_ms = first.map_or(past_ms, |at| views[at].0.max(now_ms));
        (self.timeline, self.has_new_timeline) = (Some(timeline), true);
        self.remember(now_ms);
        is_new
    }

    /// Notes the views that have begun, and the members of the present and the coming ones.
    fn remember(&mut self, now_ms: i64) {
        let Some(timeline) = &self.timeline else {
            return;
        };
        for (from_ms, view) in timeline.views() {
            let until_ms = timeline.next_change_ms(*from_ms).unwrap_or(i64::MAX);
            if *from_ms <= now_ms {
                self.views.retain(|(_, known)| !Arc::ptr_eq(known, view));
                self.views.push((until_ms.min(now_ms), view.clone()));
            }
            let others = view.members().iter().filter(|it| it.name != *timeline.me());
            let others = others.filter(|_| until_ms > now_ms);
            (self.peers).extend(others.map(|one| (one.name.to_string(), now_ms)));
        }
        self.views.sort_by_key(|(until_ms, _)| *until_ms);
        self.views
            .drain(..self.views.len().saturating_sub(VIEWS_MAX));
        self.views.retain(|(at_ms, _)| *at_ms > now_ms - RECENT_MS);
        self.peers.retain(|_, at_ms| *at_ms > now_ms - RECENT_MS);
        if now_ms.abs_diff(self.pruned_ms) >= ANNOUNCED_MS.unsigned_abs() {
            self.seen.retain(|_, one| one.1 > now_ms - ANNOUNCED_MS);
            self.seen.shrink_to_fit();
            self.pruned_ms = now_ms;
        }
    }

    /// The other nodes that have had targets recently, and have not given their logs away since.
    pub(crate) fn peers(&mut self, now_ms: i64) -> Peers {
        self.remember(now_ms);
        (self.peers.iter())
            .map(|(peer, at_ms)| (peer.clone(), now_ms.abs_diff(*at_ms)))
            .collect()
    }

    /// Records that a node has stopped, and kept no unsent samples.
    pub(crate) fn forget_peer(&mut self, node: &str) {
        self.peers.remove(node);
    }

    pub(crate) fn timeline(&self) -> Option<Arc<Timeline>> {
        self.timeline.clone()
    }

    /// Whether a node has targets in the last view that is agreed.
    pub(crate) fn is_staying(&self, node: &str) -> bool {
        (self.timeline.iter()).any(|it| it.view_at(i64::MAX).index_of(node).is_some())
    }

    /// Notes the handover of a target's scrape from `last_ms`, unless that is known to be outdated.
    pub(crate) fn note_handover(&mut self, (key, last_ms): (u64, i64), now_ms: i64) {
        let known_ms = self.seen.get(&key).map(|(seen, _)| match *seen {
            Seen::HandedOver(scraped_ms) => scraped_ms,
            Seen::Begun { slot_before_ms, .. } => slot_before_ms,
        });
        if known_ms <= Some(last_ms) {
            self.seen.insert(key, (Seen::HandedOver(last_ms), now_ms));
        }
    }

    pub(crate) fn is_handed_over(&self, key: u64) -> bool {
        matches!(self.seen.get(&key), Some((Seen::HandedOver(_), _)))
    }

    pub(crate) fn assign(
        &mut self,
        removed: impl Iterator<Item = (u64, bool)>,
        added: impl Iterator<Item = Assigned>,
        has_more: bool,
        now_ms: i64,
    ) {
        self.remember(now_ms);
        // A target that began before the previous change is only being told of its end.
        let (before_ms, has_new_timeline) = (self.assigned_ms, self.has_new_timeline);
        if !has_more {
            (self.assigned_ms, self.has_new_timeline) = (now_ms, false);
        }
        // Staleness markers must wait like samples, even for a target that has not begun.
        for (key, _) in removed.filter(|(_, is_stale)| !is_stale) {
            self.expected.remove(&key);
        }
        for one in added.filter(|one| one.is_after_crash || one.from_ms >= before_ms) {
            let is_moved = has_new_timeline || one.from_ms > now_ms;
            // In a cluster at rest, a new target has had no other owner.
            let is_covered =
                one.from_ms <= self.first_owner_ms.min(now_ms) || self.stays(&one, now_ms);
            if (is_moved || self.views.len() > 1) && !is_covered {
                let due_ms = one.from_ms.saturating_sub(LEAD_MS);
                self.due_ms = Some(self.due_ms.map_or(due_ms, |at_ms| at_ms.min(due_ms)));
                self.expected.insert(one.key, (one, is_moved));
            }
        }
    }

    /// Whether a target that is here goes on under new settings.
    fn stays(&self, target: &Assigned, now_ms: i64) -> bool {
        let timeline = self.timeline.as_ref().filter(|_| target.from_ms > now_ms);
        timeline.is_some_and(|timeline| {
            let before = timeline.view_at(target.from_ms - 1);
            before.owner_of(target.job, &target.placement) == Some(timeline.me())
        })
    }

    /// The time on the wall clock at which to call `take_due`.
    pub(crate) fn due_ms(&self) -> Option<i64> {
        self.due_ms
    }

    /// Takes the targets that are about to begin although no handover has arrived.
    pub(crate) fn take_due(&mut self, now_ms: i64) -> Unannounced {
        let mut found = Unannounced::default();
        if self.due_ms.is_none_or(|at_ms| at_ms > now_ms) {
            return found;
        }
        self.remember(now_ms);
        let is_due = |_: &u64, (one, _): &mut (Assigned, bool)| one.from_ms <= now_ms + LEAD_MS;
        let mut due = Vec::from_iter(self.expected.extract_if(is_due));
        due.sort_unstable_by_key(|(key, _)| *key);
        self.expected.shrink_to_fit();
        let later = self.expected.values().map(|(one, _)| one.from_ms - LEAD_MS);
        self.due_ms = later.min();
        for (key, (one, is_moved)) in due {
            let (from_ms, slot_before_ms) = (one.from_ms, one.slot_before_ms());
            let begun = Seen::Begun {
                from_ms,
                slot_before_ms,
            };
            let seen = self.seen.insert(key, (begun, now_ms));
            let is_known = seen.is_some_and(|(seen, at_ms)| {
                let is_announced = at_ms > now_ms - ANNOUNCED_MS
                    && matches!(seen, Seen::HandedOver(last_ms) if last_ms >= slot_before_ms);
                seen == begun || is_announced && !one.is_after_crash
            });
            if !is_known {
                found.moved.extend(is_moved.then_some(key));
                self.add_owners(&one, &mut found);
            }
        }
        found
    }

    /// The owners of a target's place in the recent views.
    pub(crate) fn recent_owners(
        &self,
        job: JobId,
        placement: &PlacementKey,
    ) -> impl Iterator<Item = &str> {
        (self.views.iter()).filter_map(move |(_, view)| view.owner_of(job, placement))
    }

    fn add_owners(&self, target: &Assigned, found: &mut Unannounced) {
        for (until_ms, view) in &self.views {
            let owner = view.owner_of(target.job, &target.placement);
            if let Some(owner) = owner.filter(|owner| self.peers.contains_key(*owner)) {
                let (latest_ms, keys) = found.by_owner.entry(owner.to_owned()).or_default();
                *latest_ms = (*latest_ms).max(*until_ms);
                keys.extend((keys.last() != Some(&target.key)).then_some(target.key));
            }
        }
    }
}
