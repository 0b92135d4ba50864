//! Finds a job's targets by key, and keeps the totals that the cluster needs as targets come and
//! go.
//!
//! Several discovered targets may have the same key, which is a *conflict*. Among those that also
//! have the same URL and labels, only the first is kept. The remaining ones (the *winners*) get
//! keys that include their URLs. So the result does not depend on the order of updates, and is the
//! same on all nodes.

use crate::CompactTarget;
use crate::identity::{differing_labels_key, key_of_labels, with_url_key};
use crate::listing::{Delta, Listing};
use ahash::{AHashMap, AHashSet};
use ringscrape_cluster::member::ZoneId;
use ringscrape_model::labels::Labels;
use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The most added and removed targets that one update reports as examples.
const EXAMPLES_MAX: usize = 10_000;

/// The valid targets of a job, without duplicates.
#[derive(Debug, Clone, Default)]
pub struct TargetIndex {
    by_key: AHashSet<ByKey>,
    conflicts: Arc<KeyConflicts>,
    /// The conflicting keys whose duplicates have different settings, so that their order decides
    /// which one is kept.
    order_dependent_keys: AHashSet<u64>,
    /// The key of a target's labels and its own key, for the targets where the two differ.
    by_labels: BTreeSet<(u64, u64)>,
    /// The number of targets at each position on the hash ring, counting only targets whose
    /// position is not their own key.
    targets_per_position: AHashMap<u64, u32>,
    colocated_count: u64,
    zones: BTreeMap<(ZoneId, u8), u64>,
    /// The number of targets by the value of their `job` label.
    job_labels: AHashMap<Box<str>, usize>,
    digest: u64,
    loopback_count: usize,
}

/// What an update has changed.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct IndexChanges {
    /// The keys whose target has gone, changed or come, roughly in that order. Some may repeat.
    pub keys: Vec<u64>,
    /// Some of the targets that were removed or replaced.
    pub removed: Vec<Arc<CompactTarget>>,
    /// Some of the targets that were added.
    pub added: Vec<Arc<CompactTarget>>,
    /// The number of listed targets and objects that were relabelled.
    pub relabelled: usize,
}

/// An entry of a set that is searched by key. It takes half the memory of a map's.
#[derive(Debug, Clone)]
struct ByKey(Arc<CompactTarget>);

impl Borrow<u64> for ByKey {
    fn borrow(&self) -> &u64 {
        &self.0.key.0
    }
}

impl Hash for ByKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.key.0.hash(state);
    }
}

impl PartialEq for ByKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.key == other.0.key
    }
}

impl Eq for ByKey {}

#[derive(Debug, Clone)]
struct KeyConflict {
    targets: Vec<Arc<CompactTarget>>,
    /// The targets that are kept, in the form in which the index holds them.
    winners: Vec<Arc<CompactTarget>>,
}

/// The keys that several discovered targets share, each with these targets.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeyConflicts(AHashMap<u64, KeyConflict>);

impl KeyConflicts {
    /// All targets except duplicates. Most come in the order of `listing`, which is also their
    /// order in memory and makes iteration several times faster.
    pub(crate) fn effective_targets<'a>(
        &'a self,
        listing: &'a Listing,
    ) -> impl Iterator<Item = &'a Arc<CompactTarget>> {
        let listed = listing.targets();
        let listed =
            listed.filter(|target| self.0.is_empty() || !self.0.contains_key(&target.key.0));
        listed.chain(self.winners())
    }

    /// The winners of all key conflicts.
    pub(crate) fn winners(&self) -> impl Iterator<Item = &Arc<CompactTarget>> {
        self.0.values().flat_map(|claims| &claims.winners)
    }
}

impl KeyConflict {
    /// The first target of each URL, and whether one of the others has different settings.
    fn distinct(&self) -> (Vec<&Arc<CompactTarget>>, bool) {
        let mut firsts = Vec::new();
        let mut by_key = AHashMap::new();
        let mut differ = false;
        for target in &self.targets {
            let first = by_key.entry(target.common_key).or_insert_with(|| {
                firsts.push(target);
                target
            });
            differ |= !first.has_same_scrape_settings(target);
        }
        (firsts, differ)
    }
}

impl TargetIndex {
    /// The target with this key.
    pub fn get(&self, key: u64) -> Option<&Arc<CompactTarget>> {
        self.by_key.get(&key).map(|entry| &entry.0)
    }

    /// Whether a target has this key.
    pub fn contains(&self, key: u64) -> bool {
        self.by_key.contains(&key)
    }

    /// The number of targets, counting each replica.
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Whether there is no target.
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// All targets, in no order.
    fn unordered(&self) -> impl Iterator<Item = &Arc<CompactTarget>> {
        self.by_key.iter().map(|entry| &entry.0)
    }

    pub(crate) fn conflicts(&self) -> &Arc<KeyConflicts> {
        &self.conflicts
    }

    /// A target with these labels. `job_name` is the name of the targets' job.
    pub fn with_labels(&self, job_name: &str, labels: &Labels) -> Option<&Arc<CompactTarget>> {
        let key = key_of_labels(job_name, labels);
        let mut others = self.by_labels.range((key, 0)..=(key, u64::MAX));
        self.get(key).or_else(|| self.get(others.next()?.1))
    }

    /// Whether a target has this value of the label `job`.
    #[doc(hidden)]
    pub fn has_job_label(&self, value: &str) -> bool {
        self.job_labels.contains_key(value)
    }

    /// Whether a target has this position on the hash ring.
    pub fn has_ring_position(&self, place: u64) -> bool {
        let found = self.get(place);
        found.is_some_and(|target| target.placement_key.key.0 == place)
            || self.targets_per_position.contains_key(&place)
    }

    /// The number of targets that share their position on the hash ring with another.
    pub fn colocated_count(&self) -> u64 {
        self.colocated_count
    }

    /// The number of targets by zone and replica index.
    pub fn zones(&self) -> &BTreeMap<(ZoneId, u8), u64> {
        &self.zones
    }

    /// The sum of the hashes of the targets' URLs and labels. It is equal on nodes that have found
    /// the same targets.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// A target with a loopback address.
    pub fn loopback(&self) -> Option<&Arc<CompactTarget>> {
        let mut all = self.unordered().take_while(|_| self.loopback_count > 0);
        all.find(|target| target.is_loopback())
    }

    /// A lookup-only copy without the targets that have these keys.
    pub(crate) fn without(&self, keys: &AHashSet<u64>) -> Self {
        let mut rest = self.clone();
        let mut ignored = IndexChanges::default();
        keys.iter().for_each(|key| rest.remove(*key, &mut ignored));
        rest
    }

    /// The target in the index that corresponds to a target of the listing.
    pub(crate) fn indexed_target_for(&self, listed: &CompactTarget) -> Option<&Arc<CompactTarget>> {
        let same = self.get(listed.key.0);
        let same = same.filter(|target| target.common_key == listed.common_key);
        same.or_else(|| self.get(with_url_key(listed).key.0))
    }

    /// Whether applying `delta` is sure to change nothing.
    pub(crate) fn is_unaffected_by(&self, delta: &Delta) -> bool {
        delta.removed.is_empty() && delta.added.is_empty() && self.order_dependent_keys.is_empty()
    }

    /// Applies the `delta` that leads to `listing`.
    pub(crate) fn apply(&mut self, delta: Delta, listing: &Listing) -> IndexChanges {
        let mut changes = IndexChanges {
            relabelled: delta.relabelled,
            ..IndexChanges::default()
        };
        let mut touched = AHashSet::new();
        let mut withdrawn = AHashSet::new();
        for target in &delta.removed {
            if self.conflicts.0.contains_key(&target.key.0) {
                touched.insert(target.key.0);
                withdrawn.insert(Arc::as_ptr(target));
            } else {
                self.remove(target.key.0, &mut changes);
            }
        }
        // Resolve these conflicts first, because a target that got a URL-based key may hold the key
        // of a target that is being added.
        for key in touched.drain() {
            if let Some(claims) = self.conflicts_mut().get_mut(&key) {
                claims
                    .targets
                    .retain(|target| !withdrawn.contains(&Arc::as_ptr(target)));
            }
            self.update_order_dependence(key);
            self.resolve_conflict(key, &mut changes);
        }
        self.by_key.reserve(delta.added.len());
        for target in delta.added {
            let key = target.key.0;
            if self.conflicts.0.contains_key(&key) {
                let claims = self.conflicts_mut().entry(key);
                claims.and_modify(|claims| claims.targets.push(target));
            } else if let Some(first) = self.get(key) {
                let targets = vec![first.clone(), target];
                let counted = vec![first.clone()];
                self.conflicts_mut().insert(
                    key,
                    KeyConflict {
                        targets,
                        winners: counted,
                    },
                );
            } else {
                self.insert(target, &mut changes);
                continue;
            }
            touched.insert(key);
        }
        touched
            .iter()
            .for_each(|key| self.update_order_dependence(*key));
        self.sort_conflicts(listing);
        touched.extend(&self.order_dependent_keys);
        for key in touched {
            self.resolve_conflict(key, &mut changes);
        }
        if self.by_key.len() < self.by_key.capacity() / 4 {
            self.by_key.shrink_to_fit();
            self.targets_per_position.shrink_to_fit();
            self.conflicts_mut().shrink_to_fit();
        }
        changes
    }

    /// Mutable access to the conflicts. Copies them first if a [`crate::TargetList`] still refers
    /// to them.
    fn conflicts_mut(&mut self) -> &mut AHashMap<u64, KeyConflict> {
        &mut Arc::make_mut(&mut self.conflicts).0
    }

    /// Records whether the order of the targets that share `key` decides which one is kept.
    fn update_order_dependence(&mut self, key: u64) {
        match self
            .conflicts
            .0
            .get(&key)
            .is_some_and(|claims| claims.distinct().1)
        {
            true => self.order_dependent_keys.insert(key),
            false => self.order_dependent_keys.remove(&key),
        };
    }

    /// Sorts the targets of each order-dependent conflict into the order of the listing. Such
    /// conflicts are rare, so scanning all targets is acceptable.
    fn sort_conflicts(&mut self, listing: &Listing) {
        if self.order_dependent_keys.is_empty() {
            return;
        }
        let mut sorted = AHashMap::<u64, Vec<Arc<CompactTarget>>>::new();
        for target in listing
            .targets()
            .filter(|target| self.order_dependent_keys.contains(&target.key.0))
        {
            sorted.entry(target.key.0).or_default().push(target.clone());
        }
        for (key, targets) in sorted {
            self.conflicts_mut()
                .entry(key)
                .and_modify(|claims| claims.targets = targets);
        }
    }

    /// Decides which of the targets that share `key` are kept, and under which keys.
    fn resolve_conflict(&mut self, key: u64, changes: &mut IndexChanges) {
        let Some(mut claims) = self.conflicts_mut().remove(&key) else {
            return;
        };
        let counted: Vec<Arc<CompactTarget>> = match &claims.distinct().0[..] {
            [only] => vec![Arc::clone(only)],
            all => all
                .iter()
                .map(|target| Arc::new(with_url_key(target)))
                .collect(),
        };
        let keys = AHashSet::from_iter(counted.iter().map(|target| target.key.0));
        for former in claims
            .winners
            .iter()
            .filter(|target| !keys.contains(&target.key.0))
        {
            self.remove(former.key.0, changes);
        }
        let is_contested = claims.targets.len() > 1;
        for target in counted {
            // Without a conflict, the index must hold the same `Arc` as the listing, because a
            // later delta identifies the target by its memory address.
            match self.get(target.key.0) {
                Some(known) if known.is_same_as(&target) && is_contested => {}
                Some(known) if Arc::ptr_eq(known, &target) => {}
                _ => {
                    self.remove(target.key.0, changes);
                    self.insert(target, changes);
                }
            }
        }
        if is_contested {
            claims.winners = Vec::with_capacity(keys.len());
            claims
                .winners
                .extend(keys.iter().filter_map(|key| self.get(*key).cloned()));
            self.conflicts_mut().insert(key, claims);
        }
    }

    fn insert(&mut self, target: Arc<CompactTarget>, changes: &mut IndexChanges) {
        let key = target.key.0;
        let spot = &target.placement_key;
        self.digest = self.digest.wrapping_add(target.common_key.0);
        *self
            .zones
            .entry((spot.zone, spot.replica.index))
            .or_default() += 1;
        if spot.key.0 != key {
            let count = self.targets_per_position.entry(spot.key.0).or_default();
            *count += 1;
            self.colocated_count += colocated_at(*count) - colocated_at(*count - 1);
        }
        let job = target.labels.get("job");
        match self.job_labels.get_mut(job) {
            Some(count) => *count += 1,
            None => drop(self.job_labels.insert(job.into(), 1)),
        }
        self.loopback_count += usize::from(target.is_loopback());
        if let Some(of_labels) = differing_labels_key(&target) {
            self.by_labels.insert((of_labels, key));
        }
        changes.keys.push(key);
        if changes.added.len() < EXAMPLES_MAX {
            changes.added.push(target.clone());
        }
        self.by_key.insert(ByKey(target));
    }

    fn remove(&mut self, key: u64, changes: &mut IndexChanges) {
        let Some(ByKey(target)) = self.by_key.take(&key) else {
            return;
        };
        let spot = &target.placement_key;
        self.digest = self.digest.wrapping_sub(target.common_key.0);
        let zone = (spot.zone, spot.replica.index);
        if let Some(count @ 2..) = self.zones.remove(&zone) {
            self.zones.insert(zone, count - 1);
        }
        if spot.key.0 != key
            && let Some(count) = self.targets_per_position.remove(&spot.key.0)
        {
            self.colocated_count -= colocated_at(count) - colocated_at(count - 1);
            self.targets_per_position
                .extend((count > 1).then_some((spot.key.0, count - 1)));
        }
        let job = target.labels.get("job");
        match self.job_labels.get_mut(job) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.job_labels.remove(job)),
        }
        self.loopback_count -= usize::from(target.is_loopback());
        if let Some(of_labels) = differing_labels_key(&target) {
            self.by_labels.remove(&(of_labels, key));
        }
        changes.keys.push(key);
        if changes.removed.len() < EXAMPLES_MAX {
            changes.removed.push(target);
        }
    }
}

/// How many of `count` targets at one position share it with another.
fn colocated_at(count: u32) -> u64 {
    if count > 1 { count.into() } else { 0 }
}
