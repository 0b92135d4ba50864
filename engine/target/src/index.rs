//! Finds a job's targets by key, and keeps the totals that the cluster needs as targets come and
//! go.
//!
//! Several discovered targets may claim one key. Of those with the same URL and labels the first
//! one counts. Those that remain get the keys of their URLs. So the result does not depend on the
//! order of updates, and is the same on all nodes.

use crate::CompactTarget;
use crate::identity::{key_of_labels, other_key_of_labels, told_apart};
use crate::listing::{Delta, Listing};
use ahash::{AHashMap, AHashSet};
use ringscrape_cluster::member::ZoneId;
use ringscrape_model::labels::Labels;
use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// How many of the targets that came and went are reported.
const EXAMPLES_MAX: usize = 10_000;

/// The valid targets of a job, without duplicates.
#[derive(Debug, Clone, Default)]
pub struct TargetIndex {
    by_key: AHashSet<ByKey>,
    claims: Arc<AllClaims>,
    /// The keys among them that duplicates with different settings claim, so that order matters.
    ordered: AHashSet<u64>,
    /// The key of a target's labels and its own key, for the targets where the two differ.
    by_labels: BTreeSet<(u64, u64)>,
    /// The number of targets at each position on the hash ring, counting only targets whose
    /// position is not their own key.
    places: AHashMap<u64, u32>,
    merged: u64,
    zones: BTreeMap<(ZoneId, u8), u64>,
    /// The number of targets by the value of their `job` label.
    job_labels: AHashMap<Box<str>, usize>,
    digest: u64,
    loopbacks: usize,
}

/// What an update has changed.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct IndexChanges {
    /// The keys whose target has gone, changed or come, roughly in that order. Some may repeat.
    pub keys: Vec<u64>,
    /// Some of the targets that were removed or replaced.
    pub gone: Vec<Arc<CompactTarget>>,
    /// Some of the targets that were added.
    pub new: Vec<Arc<CompactTarget>>,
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
struct Claims {
    targets: Vec<Arc<CompactTarget>>,
    /// Those that count, as they are in the index.
    counted: Vec<Arc<CompactTarget>>,
}

/// The keys that several discovered targets claim.
#[derive(Debug, Clone, Default)]
pub(crate) struct AllClaims(AHashMap<u64, Claims>);

impl AllClaims {
    /// All targets that count. Most are in the order of `listing`, in which they also lie in
    /// memory, so that visiting them is several times faster.
    pub(crate) fn along<'a>(
        &'a self,
        listing: &'a Listing,
    ) -> impl Iterator<Item = &'a Arc<CompactTarget>> {
        let listed = listing.targets();
        let listed = listed.filter(|one| self.0.is_empty() || !self.0.contains_key(&one.key.0));
        listed.chain(self.counted())
    }

    /// The targets that count among those that claim one key with another.
    pub(crate) fn counted(&self) -> impl Iterator<Item = &Arc<CompactTarget>> {
        self.0.values().flat_map(|claims| &claims.counted)
    }
}

impl Claims {
    /// The first target of each URL, and whether one of the others has different settings.
    fn distinct(&self) -> (Vec<&Arc<CompactTarget>>, bool) {
        let (mut firsts, mut by_key, mut differ) = (Vec::new(), AHashMap::new(), false);
        for target in &self.targets {
            let first = by_key.entry(target.common_key).or_insert_with(|| {
                firsts.push(target);
                target
            });
            differ |= !first.is_scraped_like(target);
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

    pub(crate) fn claims(&self) -> &Arc<AllClaims> {
        &self.claims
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
    pub fn has_place(&self, place: u64) -> bool {
        let found = self.get(place);
        found.is_some_and(|target| target.spot.key.0 == place) || self.places.contains_key(&place)
    }

    /// The number of targets that share their position on the hash ring with another.
    pub fn merged(&self) -> u64 {
        self.merged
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
        let mut all = self.unordered().take_while(|_| self.loopbacks > 0);
        all.find(|target| target.is_loopback())
    }

    /// A copy for lookups that lacks the targets with these keys.
    pub(crate) fn without(&self, keys: &AHashSet<u64>) -> Self {
        let (mut rest, mut ignored) = (self.clone(), IndexChanges::default());
        keys.iter().for_each(|key| rest.remove(*key, &mut ignored));
        rest
    }

    /// The target that stands for a listed one.
    pub(crate) fn counterpart(&self, listed: &CompactTarget) -> Option<&Arc<CompactTarget>> {
        let same = self.get(listed.key.0);
        let same = same.filter(|target| target.common_key == listed.common_key);
        same.or_else(|| self.get(told_apart(listed).key.0))
    }

    /// Whether applying `delta` is sure to change nothing.
    pub(crate) fn is_unaffected_by(&self, delta: &Delta) -> bool {
        delta.removed.is_empty() && delta.added.is_empty() && self.ordered.is_empty()
    }

    /// Applies the `delta` that leads to `listing`.
    pub(crate) fn apply(&mut self, delta: Delta, listing: &Listing) -> IndexChanges {
        let mut changes = IndexChanges {
            relabelled: delta.relabelled,
            ..IndexChanges::default()
        };
        let (mut touched, mut withdrawn) = (AHashSet::new(), AHashSet::new());
        for target in &delta.removed {
            if self.claims.0.contains_key(&target.key.0) {
                touched.insert(target.key.0);
                withdrawn.insert(Arc::as_ptr(target));
            } else {
                self.remove(target.key.0, &mut changes);
            }
        }
        // Settle these first: a target that was told apart may hold the key of one that is added.
        for key in touched.drain() {
            if let Some(claims) = self.claims_mut().get_mut(&key) {
                (claims.targets).retain(|one| !withdrawn.contains(&Arc::as_ptr(one)));
            }
            self.note_order(key);
            self.settle(key, &mut changes);
        }
        self.by_key.reserve(delta.added.len());
        for target in delta.added {
            let key = target.key.0;
            if self.claims.0.contains_key(&key) {
                let claims = self.claims_mut().entry(key);
                claims.and_modify(|claims| claims.targets.push(target));
            } else if let Some(first) = self.get(key) {
                let (targets, counted) = (vec![first.clone(), target], vec![first.clone()]);
                self.claims_mut().insert(key, Claims { targets, counted });
            } else {
                self.insert(target, &mut changes);
                continue;
            }
            touched.insert(key);
        }
        touched.iter().for_each(|key| self.note_order(*key));
        self.sort_claims(listing);
        touched.extend(&self.ordered);
        for key in touched {
            self.settle(key, &mut changes);
        }
        if self.by_key.len() < self.by_key.capacity() / 4 {
            self.by_key.shrink_to_fit();
            self.places.shrink_to_fit();
            self.claims_mut().shrink_to_fit();
        }
        changes
    }

    /// Copies the claims if a [`crate::TargetList`] still has them.
    fn claims_mut(&mut self) -> &mut AHashMap<u64, Claims> {
        &mut Arc::make_mut(&mut self.claims).0
    }

    /// Records whether the order of the claims to `key` matters.
    fn note_order(&mut self, key: u64) {
        match self
            .claims
            .0
            .get(&key)
            .is_some_and(|claims| claims.distinct().1)
        {
            true => self.ordered.insert(key),
            false => self.ordered.remove(&key),
        };
    }

    /// Puts the claims whose order matters into the order of the listing. They are rare, so this
    /// may look at all targets.
    fn sort_claims(&mut self, listing: &Listing) {
        if self.ordered.is_empty() {
            return;
        }
        let mut sorted = AHashMap::<u64, Vec<Arc<CompactTarget>>>::new();
        for target in listing
            .targets()
            .filter(|one| self.ordered.contains(&one.key.0))
        {
            sorted.entry(target.key.0).or_default().push(target.clone());
        }
        for (key, targets) in sorted {
            self.claims_mut()
                .entry(key)
                .and_modify(|claims| claims.targets = targets);
        }
    }

    /// Decides which of the targets that claim `key` count, and under which keys.
    fn settle(&mut self, key: u64, changes: &mut IndexChanges) {
        let Some(mut claims) = self.claims_mut().remove(&key) else {
            return;
        };
        let counted: Vec<Arc<CompactTarget>> = match &claims.distinct().0[..] {
            [only] => vec![Arc::clone(only)],
            all => all.iter().map(|one| Arc::new(told_apart(one))).collect(),
        };
        let keys = AHashSet::from_iter(counted.iter().map(|target| target.key.0));
        for former in claims
            .counted
            .iter()
            .filter(|one| !keys.contains(&one.key.0))
        {
            self.remove(former.key.0, changes);
        }
        let is_contested = claims.targets.len() > 1;
        for target in counted {
            // Without a claim, the index must hold the listing's own target: a later delta names it
            // by its address.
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
            claims.counted = Vec::with_capacity(keys.len());
            (claims.counted).extend(keys.iter().filter_map(|key| self.get(*key).cloned()));
            self.claims_mut().insert(key, claims);
        }
    }

    fn insert(&mut self, target: Arc<CompactTarget>, changes: &mut IndexChanges) {
        let (key, spot) = (target.key.0, &target.spot);
        self.digest = self.digest.wrapping_add(target.common_key.0);
        *self
            .zones
            .entry((spot.zone, spot.replica.index))
            .or_default() += 1;
        if spot.key.0 != key {
            let count = self.places.entry(spot.key.0).or_default();
            *count += 1;
            self.merged += merged_at(*count) - merged_at(*count - 1);
        }
        let job = target.labels.get("job");
        match self.job_labels.get_mut(job) {
            Some(count) => *count += 1,
            None => drop(self.job_labels.insert(job.into(), 1)),
        }
        self.loopbacks += usize::from(target.is_loopback());
        if let Some(of_labels) = other_key_of_labels(&target) {
            self.by_labels.insert((of_labels, key));
        }
        changes.keys.push(key);
        if changes.new.len() < EXAMPLES_MAX {
            changes.new.push(target.clone());
        }
        self.by_key.insert(ByKey(target));
    }

    fn remove(&mut self, key: u64, changes: &mut IndexChanges) {
        let Some(ByKey(target)) = self.by_key.take(&key) else {
            return;
        };
        let spot = &target.spot;
        self.digest = self.digest.wrapping_sub(target.common_key.0);
        let zone = (spot.zone, spot.replica.index);
        if let Some(count @ 2..) = self.zones.remove(&zone) {
            self.zones.insert(zone, count - 1);
        }
        if spot.key.0 != key
            && let Some(count) = self.places.remove(&spot.key.0)
        {
            self.merged -= merged_at(count) - merged_at(count - 1);
            self.places
                .extend((count > 1).then_some((spot.key.0, count - 1)));
        }
        let job = target.labels.get("job");
        match self.job_labels.get_mut(job) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.job_labels.remove(job)),
        }
        self.loopbacks -= usize::from(target.is_loopback());
        if let Some(of_labels) = other_key_of_labels(&target) {
            self.by_labels.remove(&(of_labels, key));
        }
        changes.keys.push(key);
        if changes.gone.len() < EXAMPLES_MAX {
            changes.gone.push(target);
        }
    }
}

/// How many of `count` targets at one position share it with another.
fn merged_at(count: u32) -> u64 {
    if count > 1 { count.into() } else { 0 }
}
