//! Finds the targets that start on this node without a handover, and the nodes that may have older
//! samples of them. Such targets are called *unannounced*.
//!
//! A handover is missing if the previous owner has crashed, has not discovered or scraped the
//! target, or cannot reach this node. The recent views of the ring still tell who has owned the
//! target.

use ringscrape_cluster::member::JobId;
use ringscrape_cluster::{PlacementKey, Slots, Timeline, View};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// For how long a past view of the ring, or a former owner, is remembered. This is longer than a
/// node takes to stop.
pub(crate) const RECENT_WINDOW_MS: i64 = 120_000;
/// The most past views of the ring that are remembered.
const VIEWS_MAX: usize = 16;
/// A handover counts as missing if it has not arrived this long before the target changes owners.
const HANDOVER_LEAD_MS: i64 = 50;
/// How long before the change of owners a handover may arrive.
const HANDOVER_VALID_MS: i64 = 30_000;

/// The other nodes that may have unsent samples, each with how many ms ago it last had targets.
pub type RecentPeers = BTreeMap<String, u64>;

/// A target that is about to be assigned to this node's shards, for the first time or again.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub struct AssignedTarget {
    pub key: u64,
    pub job: JobId,
    pub placement: PlacementKey,
    /// The time from which this node scrapes the target.
    pub from_ms: i64,
    pub slots: Slots,
    /// Whether the cluster has already agreed that the target moves on.
    pub is_ending: bool,
    /// Whether this node takes the target over because its previous owner has crashed.
    pub is_after_crash: bool,
}

impl AssignedTarget {
    /// The time of the target's last scrape slot before this node takes over. A handover of an
    /// older scrape, as from the WAL of a restarted node, does not tell who has scraped the target
    /// since.
    fn previous_slot_ms(&self) -> i64 {
        let first = self.slots.number_from(self.from_ms);
        self.slots.time_ms(first.saturating_sub(1))
    }
}

/// Targets that start on this node although no handover has arrived for them.
#[derive(Debug, Default)]
pub(crate) struct UnannouncedTargets {
    /// For each recent owner: the time until which it owned the targets, and their keys.
    pub(crate) by_owner: BTreeMap<String, (i64, Vec<u64>)>,
    /// The keys of the targets that arrive because owners have changed, not because they were just
    /// discovered.
    pub(crate) moved_keys: Vec<u64>,
}

/// How far the move of a target to this node has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ArrivalStage {
    /// A handover has arrived, which has the target's scrape from this time.
    HandedOver(i64),
    /// This node's turn to scrape the target has started. The times are those of `AssignedTarget`.
    Started { from_ms: i64, previous_slot_ms: i64 },
}

/// Tracks the recent views of the ring, and the targets that are moving to this node.
#[derive(Debug, Default)]
pub(crate) struct ArrivalTracker {
    timeline: Option<Arc<Timeline>>,
    /// The views that have been in force, each with the time until which it was, oldest first.
    recent_views: Vec<(i64, Arc<View>)>,
    /// The other nodes that have had targets, each with the time until which it did.
    peers: BTreeMap<String, i64>,
    /// The targets that are about to start here, by key. The flag is true if a change of owners
    /// brings the target, and false if discovery does.
    expected_targets: HashMap<u64, (AssignedTarget, bool)>,
    /// When the earliest of the expected targets must have its handover, on the wall clock.
    due_ms: Option<i64>,
    /// The stage of each recently arrived target, with the time at which that stage was recorded.
    stage_by_key: HashMap<u64, (ArrivalStage, i64)>,
    last_pruned_ms: i64,
    last_assignment_ms: i64,
    /// Whether the timeline has changed since the last complete assignment of targets.
    has_new_timeline: bool,
    /// The time from which this node is a bootstrap node, that is, one of the cluster's first
    /// owners. It starts to wait for all WALs as soon as it learns of that. If it learns of that
    /// ahead of time, it waits once more when it begins to scrape, because nodes that had
    /// bootstrapped a separate cluster may have scraped its targets in between.
    bootstrap_ms: i64,
}

impl ArrivalTracker {
    pub(crate) fn new(peers: &RecentPeers, now_ms: i64) -> Self {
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
        self.update_history(now_ms);
        let had_owners = self
            .recent_views
            .last()
            .is_some_and(|(_, view)| !view.members().is_empty());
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
        let is_new = first.is_some() && self.bootstrap_ms < now_ms;
        // The planned bootstrap is dropped if another node turns out to become an owner sooner.
        let past_ms = self.bootstrap_ms.min(now_ms);
        self.bootstrap_ms = first.map_or(past_ms, |at| views[at].0.max(now_ms));
        self.timeline = Some(timeline);
        self.has_new_timeline = true;
        self.update_history(now_ms);
        is_new
    }

    /// Records the views that have taken effect and the members of the current and future views,
    /// and forgets what is no longer recent.
    fn update_history(&mut self, now_ms: i64) {
        let Some(timeline) = &self.timeline else {
            return;
        };
        for (from_ms, view) in timeline.views() {
            let until_ms = timeline.next_change_ms(*from_ms).unwrap_or(i64::MAX);
            if *from_ms <= now_ms {
                self.recent_views
                    .retain(|(_, known)| !Arc::ptr_eq(known, view));
                self.recent_views.push((until_ms.min(now_ms), view.clone()));
            }
            let others = view
                .members()
                .iter()
                .filter(|active| active.name != *timeline.me());
            let others = others.filter(|_| until_ms > now_ms);
            self.peers
                .extend(others.map(|active| (active.name.to_string(), now_ms)));
        }
        self.recent_views.sort_by_key(|(until_ms, _)| *until_ms);
        self.recent_views
            .drain(..self.recent_views.len().saturating_sub(VIEWS_MAX));
        self.recent_views
            .retain(|(at_ms, _)| *at_ms > now_ms - RECENT_WINDOW_MS);
        self.peers
            .retain(|_, at_ms| *at_ms > now_ms - RECENT_WINDOW_MS);
        if now_ms.abs_diff(self.last_pruned_ms) >= HANDOVER_VALID_MS.unsigned_abs() {
            self.stage_by_key
                .retain(|_, (_, recorded_ms)| *recorded_ms > now_ms - HANDOVER_VALID_MS);
            self.stage_by_key.shrink_to_fit();
            self.last_pruned_ms = now_ms;
        }
    }

    /// The other nodes that have had targets recently, and have not given their WALs away since.
    pub(crate) fn peers(&mut self, now_ms: i64) -> RecentPeers {
        self.update_history(now_ms);
        self.peers
            .iter()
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

    /// Whether `node` has targets in the final view of the agreed timeline.
    pub(crate) fn is_in_final_view(&self, node: &str) -> bool {
        self.timeline
            .iter()
            .any(|timeline| timeline.view_at(i64::MAX).index_of(node).is_some())
    }

    /// Records that a target's scrape from `last_ms` was handed over, unless a later scrape or slot
    /// of that target is already known.
    pub(crate) fn record_handover(&mut self, key: u64, last_ms: i64, now_ms: i64) {
        let known_ms = self.stage_by_key.get(&key).map(|(stage, _)| match *stage {
            ArrivalStage::HandedOver(scraped_ms) => scraped_ms,
            ArrivalStage::Started {
                previous_slot_ms, ..
            } => previous_slot_ms,
        });
        if known_ms <= Some(last_ms) {
            self.stage_by_key
                .insert(key, (ArrivalStage::HandedOver(last_ms), now_ms));
        }
    }

    pub(crate) fn is_handed_over(&self, key: u64) -> bool {
        matches!(
            self.stage_by_key.get(&key),
            Some((ArrivalStage::HandedOver(_), _))
        )
    }

    /// Records a change of this node's targets, and notes which of them need a handover.
    pub(crate) fn assign(
        &mut self,
        removed: impl Iterator<Item = (u64, bool)>,
        added: impl Iterator<Item = AssignedTarget>,
        has_more: bool,
        now_ms: i64,
    ) {
        self.update_history(now_ms);
        // A target that started before the previous assignment is not new. It is listed again only
        // because its end time has been set.
        let before_ms = self.last_assignment_ms;
        let has_new_timeline = self.has_new_timeline;
        if !has_more {
            self.last_assignment_ms = now_ms;
            self.has_new_timeline = false;
        }
        // A removed target that gets staleness markers stays expected, even if it has not started,
        // because those markers must be sent in order like samples.
        for (key, _) in removed.filter(|(_, is_stale)| !is_stale) {
            self.expected_targets.remove(&key);
        }
        for assigned in
            added.filter(|assigned| assigned.is_after_crash || assigned.from_ms >= before_ms)
        {
            let is_moved = has_new_timeline || assigned.from_ms > now_ms;
            // If the ring has not changed recently, a newly discovered target has had no other
            // owner.
            let is_covered = assigned.from_ms <= self.bootstrap_ms.min(now_ms)
                || self.is_already_owned(&assigned, now_ms);
            if (is_moved || self.recent_views.len() > 1) && !is_covered {
                let due_ms = assigned.from_ms.saturating_sub(HANDOVER_LEAD_MS);
                self.due_ms = Some(self.due_ms.map_or(due_ms, |at_ms| at_ms.min(due_ms)));
                self.expected_targets
                    .insert(assigned.key, (assigned, is_moved));
            }
        }
    }

    /// Whether this node already owns the target just before it starts, so that only its settings
    /// change.
    fn is_already_owned(&self, target: &AssignedTarget, now_ms: i64) -> bool {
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
    pub(crate) fn take_due(&mut self, now_ms: i64) -> UnannouncedTargets {
        let mut unannounced = UnannouncedTargets::default();
        if self.due_ms.is_none_or(|at_ms| at_ms > now_ms) {
            return unannounced;
        }
        self.update_history(now_ms);
        let is_due = |_: &u64, (assigned, _): &mut (AssignedTarget, bool)| {
            assigned.from_ms <= now_ms + HANDOVER_LEAD_MS
        };
        let mut due = Vec::from_iter(self.expected_targets.extract_if(is_due));
        due.sort_unstable_by_key(|(key, _)| *key);
        self.expected_targets.shrink_to_fit();
        let later = self
            .expected_targets
            .values()
            .map(|(assigned, _)| assigned.from_ms - HANDOVER_LEAD_MS);
        self.due_ms = later.min();
        for (key, (assigned, is_moved)) in due {
            let from_ms = assigned.from_ms;
            let previous_slot_ms = assigned.previous_slot_ms();
            let begun = ArrivalStage::Started {
                from_ms,
                previous_slot_ms,
            };
            let stage = self.stage_by_key.insert(key, (begun, now_ms));
            let is_known = stage.is_some_and(|(stage, at_ms)| {
                let is_announced = at_ms > now_ms - HANDOVER_VALID_MS
                    && matches!(stage, ArrivalStage::HandedOver(last_ms)
                        if last_ms >= previous_slot_ms);
                stage == begun || is_announced && !assigned.is_after_crash
            });
            if !is_known {
                unannounced.moved_keys.extend(is_moved.then_some(key));
                self.add_recent_owners(&assigned, &mut unannounced);
            }
        }
        unannounced
    }

    /// The nodes to which the recent views of the ring assign a target.
    pub(crate) fn recent_owners(
        &self,
        job: JobId,
        placement: &PlacementKey,
    ) -> impl Iterator<Item = &str> {
        self.recent_views
            .iter()
            .filter_map(move |(_, view)| view.owner_of(job, placement))
    }

    fn add_recent_owners(&self, target: &AssignedTarget, unannounced: &mut UnannouncedTargets) {
        for (until_ms, view) in &self.recent_views {
            let owner = view.owner_of(target.job, &target.placement);
            if let Some(owner) = owner.filter(|owner| self.peers.contains_key(*owner)) {
                let (latest_ms, keys) = unannounced.by_owner.entry(owner.to_owned()).or_default();
                *latest_ms = (*latest_ms).max(*until_ms);
                keys.extend((keys.last() != Some(&target.key)).then_some(target.key));
            }
        }
    }
}
