//! The table of a shard's targets: applies assignments and tracks each target's lifecycle.

pub mod cardinality;
mod clients;
mod costs;
mod entry;
mod parts;
pub(crate) mod recent;
pub mod schedule;
pub(crate) mod totals;

use crate::interface::status::{Health, TargetMetadata, TargetStatus};
use crate::interface::{CompactAssignment, CostReport};
use ahash::AHashMap;
use clients::Clients;
use costs::Costs;
pub(crate) use entry::{
    Departure, Lifecycle, LookupState, RunningScrape, ScrapeStart, TargetEntry,
};
use hashbrown::HashTable;
pub(crate) use parts::Host;
use ringscrape_cluster::fitness::TargetHealth;
use ringscrape_config::ScrapeConfig;
use ringscrape_fetch::{FetchRequest, RequestSettings};
use schedule::SlotProgress;
use std::collections::HashMap;
use std::ops::{Index, IndexMut};
use std::sync::{Arc, Weak};

/// The table is shrunk only after more than this many removals; fewer would free too little memory.
const SHRINK_AFTER_REMOVALS: usize = 100;

/// A job's request settings. The `Weak` keeps another job's configuration from getting the same
/// address, which is part of the cache key.
type JobSettings = (Weak<ScrapeConfig>, Arc<RequestSettings>);

/// All targets of one shard.
#[derive(Default)]
pub(crate) struct Targets {
    slab: slab::Slab<TargetEntry>,
    /// The indexes into `slab`, by the hash of the target's key.
    by_key: HashTable<u32>,
    hasher: ahash::RandomState,
    /// Finds targets by placement key (the hash that decides a target's owner). Has only targets
    /// whose placement key differs from their own key, and one target per placement key.
    by_placement_key: HashMap<u64, usize>,
    costs: Costs,
    clients: Clients,
    /// The request settings, by the address of a job's configuration and the timeout.
    settings: AHashMap<(*const ScrapeConfig, u64), JobSettings>,
    /// Targets removed since the table was last shrunk.
    removed: usize,
}

impl Index<usize> for Targets {
    type Output = TargetEntry;

    fn index(&self, index: usize) -> &TargetEntry {
        &self.slab[index]
    }
}

impl IndexMut<usize> for Targets {
    fn index_mut(&mut self, index: usize) -> &mut TargetEntry {
        &mut self.slab[index]
    }
}

impl Targets {
    pub(crate) fn get(&self, index: usize) -> Option<&TargetEntry> {
        self.slab.get(index)
    }

    pub(crate) fn get_mut(&mut self, index: usize) -> Option<&mut TargetEntry> {
        self.slab.get_mut(index)
    }

    pub(crate) fn iter(&self) -> slab::Iter<'_, TargetEntry> {
        self.slab.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> slab::IterMut<'_, TargetEntry> {
        self.slab.iter_mut()
    }

    pub(crate) fn len(&self) -> usize {
        self.slab.len()
    }

    /// All indexes are below this.
    pub(crate) fn capacity(&self) -> usize {
        self.slab.capacity()
    }

    pub(crate) fn clients(&mut self) -> &mut Clients {
        &mut self.clients
    }

    pub(crate) fn awaits_credentials(&self) -> bool {
        self.clients.is_busy()
    }

    /// Gives a target a client with its job's TLS settings, and wakes its scrape.
    pub(crate) fn use_tls(&mut self, index: usize) {
        let entry = &mut self.slab[index];
        entry.connection.client = self.clients.of(&entry.target, true);
        self.clients.woken.push(index);
    }

    /// The index of the target with this key.
    pub(crate) fn find(&self, key: u64) -> Option<usize> {
        let has_key = |index: &u32| self.slab[*index as usize].target.key.0 == key;
        let found = self.by_key.find(self.hasher.hash_one(key), has_key);
        found.map(|index| *index as usize)
    }

    /// Whether this node, and no other, scrapes the target with this key now.
    pub(crate) fn is_scraped_here(&self, key: u64, now_ms: i64) -> bool {
        self.find(key)
            .is_some_and(|index| self.slab[index].is_scraped_here(now_ms))
    }

    /// The index of a target with this placement key (the hash that decides a target's owner).
    fn find_by_placement_key(&self, placement_key: u64) -> Option<usize> {
        let known = self.by_placement_key.get(&placement_key).copied();
        let has_place = |index: &usize| {
            let entry = self.slab.get(*index);
            entry.is_some_and(|entry| entry.target.placement_key.key.0 == placement_key)
        };
        known.or_else(|| self.find(placement_key)).filter(has_place)
    }

    fn index_placement_key(&mut self, index: usize) {
        let target = &self.slab[index].target;
        if target.placement_key.key != target.key {
            self.by_placement_key
                .insert(target.placement_key.key.0, index);
        }
    }

    /// Adds a target, or updates the one with the same key and keeps its series. Returns its index,
    /// and whether its next scrape must be scheduled anew (unless one is running).
    pub(crate) fn add(&mut self, assignment: CompactAssignment, now_ms: i64) -> (usize, bool) {
        let Some(index) = self.find(assignment.target.key.0) else {
            return (self.insert(assignment), true);
        };
        let from_ms = assignment.slots.from_ms;
        match &mut self.slab[index].lifecycle {
            // A target that has moved away may be assigned again before its last scrape is over.
            Lifecycle::Ending(end)
                if end.until.at_ms == from_ms || end.until.at_ms <= now_ms.min(from_ms) =>
            {
                end.replacement = Some(Box::new(assignment));
                return (index, false);
            }
            // The new assignment directly follows the old one, whose last scrape is already over,
            // so apply it now instead of queueing it.
            Lifecycle::Leaving(departure) if departure.until_ms == from_ms => {
                self.replace(index, assignment, from_ms)
            }
            _ => self.replace(index, assignment, now_ms),
        }
        (index, true)
    }

    /// The index of the target of `next`, if it has a queued assignment that `next` must not
    /// overwrite: one that should have begun already, or that `next` follows.
    pub(crate) fn find_overdue(&self, next: &CompactAssignment, now_ms: i64) -> Option<usize> {
        let index = self.find(next.target.key.0)?;
        let Lifecycle::Ending(end) = &self.slab[index].lifecycle else {
            return None;
        };
        let queued = &end.replacement.as_ref()?.slots;
        let is_followed = queued
            .until
            .as_ref()
            .is_some_and(|until| until.at_ms == next.slots.from_ms);
        (queued.from_ms <= now_ms || (end.until.at_ms <= now_ms && is_followed)).then_some(index)
    }

    /// Applies a new assignment to a target. If its scheduled scrape times change, the new schedule
    /// starts at `now_ms`.
    pub(crate) fn replace(&mut self, index: usize, assignment: CompactAssignment, now_ms: i64) {
        let target = &assignment.target;
        let own = &assignment.slots;
        let entry = &mut self.slab[index];
        let slots = target.slots();
        let rescheduled = entry.slots != slots;
        entry.slots = slots;
        let back = entry.lifecycle.is_removed();
        // When a removed target returns, the scrapes that were due in its absence do not count as
        // missed, unless it is taken over from a crashed node.
        let first_ms = match (rescheduled || back) && !own.after_crash {
            true => own.from_ms.max(now_ms),
            false => own.from_ms,
        };
        if entry.from_ms > now_ms.max(own.from_ms) {
            // An assignment that has not begun now starts earlier, so the slots that it would have
            // skipped are its own. Those of an earlier assignment must not be scraped again.
            entry.progress = match entry.last_scrape_ms() {
                Some(last_ms) => SlotProgress::after(&entry.slots, last_ms),
                None => SlotProgress::starting_at(&entry.slots, first_ms),
            };
        }
        let is_anew = rescheduled || own.after_crash;
        entry.progress = entry
            .progress
            .no_earlier_than(&entry.slots, is_anew, first_ms);
        let client = self.clients.of(target, false);
        entry.assign(assignment, client);
        self.index_placement_key(index);
    }

    fn insert(&mut self, assignment: CompactAssignment) -> usize {
        let hash = self.hasher.hash_one(assignment.target.key.0);
        let client = self.clients.of(&assignment.target, false);
        if self.by_key.len() == self.by_key.capacity() {
            self.index_keys(2 * self.slab.len());
        }
        let index = self.slab.insert(TargetEntry::new(assignment, client));
        self.by_key
            .insert_unique(hash, index as u32, hash_at(&self.slab, &self.hasher));
        self.index_placement_key(index);
        index
    }

    /// Builds `by_key` anew. Unlike the table's own resizing, this visits the targets in the order
    /// in which they lie in memory, so it holds up scrapes for a fraction of the time.
    fn index_keys(&mut self, capacity: usize) {
        self.by_key = HashTable::with_capacity(capacity);
        let hash_at = hash_at(&self.slab, &self.hasher);
        for (index, entry) in &self.slab {
            let hash = self.hasher.hash_one(entry.target.key.0);
            self.by_key.insert_unique(hash, index as u32, &hash_at);
        }
    }

    pub(crate) fn remove(&mut self, index: usize) {
        let entry = self.slab.remove(index);
        self.removed += 1;
        self.costs.forget(index);
        let hash = self.hasher.hash_one(entry.target.key.0);
        if let Ok(found) = self
            .by_key
            .find_entry(hash, |other| *other as usize == index)
        {
            found.remove();
        }
        if self.by_placement_key.get(&entry.target.placement_key.key.0) == Some(&index) {
            self.by_placement_key
                .remove(&entry.target.placement_key.key.0);
        }
    }

    /// Frees the clients and request settings that no target uses.
    pub(crate) fn sweep(&mut self) {
        self.clients.sweep();
        self.settings
            .retain(|_, (_, settings)| Arc::strong_count(settings) > 1);
    }

    /// Shrinks the table if many targets were removed, and returns whether it did.
    pub(crate) fn shrink_if_sparse(&mut self) -> bool {
        let shrunk = self.removed > SHRINK_AFTER_REMOVALS && self.removed > self.slab.len() / 8;
        if shrunk {
            self.removed = 0;
            self.slab.shrink_to_fit();
            if self.slab.len() <= self.by_key.capacity() / 2 {
                self.index_keys(self.slab.len());
            }
        }
        shrunk
    }

    /// The metric metadata of all targets.
    pub(crate) fn metadata(&self) -> Vec<TargetMetadata> {
        let slots = self.slab.iter().map(|(_, entry)| entry);
        slots.filter_map(TargetEntry::metadata).collect()
    }

    /// State of all targets, for the API.
    pub(crate) fn statuses(&self) -> Vec<TargetStatus> {
        let slots = self.slab.iter().map(|(_, entry)| entry);
        slots.filter_map(TargetEntry::status).collect()
    }

    /// State of the targets with these keys, for the API. Unknown keys are ignored.
    pub(crate) fn statuses_of(&self, keys: &[u64]) -> Vec<TargetStatus> {
        let slots = keys.iter().filter_map(|key| self.find(*key));
        slots
            .filter_map(|index| self.slab[index].status())
            .collect()
    }

    /// The health of each target of the jobs that the cluster shares.
    pub(crate) fn shared_health(&self) -> Vec<TargetHealth> {
        let of = |(_, entry): (usize, &TargetEntry)| {
            let counts = entry.target.scrape_config.is_clustered && !entry.lifecycle.is_removed();
            let is_up = (entry.health != Health::Unknown).then_some(entry.health == Health::Up);
            counts.then_some((entry.target.key.0, is_up))
        };
        self.slab.iter().filter_map(of).collect()
    }

    /// Records a target's cost (samples per second) after a successful scrape.
    pub(crate) fn record_cost(&mut self, index: usize, samples: u32) {
        let target = &self.slab[index].target;
        self.costs
            .set(index, target.job, samples, target.interval_ms);
    }

    /// Reports the targets' costs in samples per second. Removed targets are not listed.
    pub(crate) fn costs(&mut self, placement_keys: &[u64]) -> CostReport {
        let (mut report, mut expensive) = self.costs.report();
        let asked = placement_keys
            .iter()
            .filter_map(|placement_key| self.find_by_placement_key(*placement_key));
        expensive.extend(asked.filter_map(|index| Some((index, self.costs.of(index)?))));
        expensive.sort_unstable_by_key(|(index, _)| *index);
        expensive.dedup_by_key(|(index, _)| *index);
        let stays = expensive.into_iter().filter_map(|(index, samples_per_s)| {
            let entry = self.slab.get(index)?;
            let stays = !entry.lifecycle.is_removed();
            stays.then(|| (Arc::new(entry.target.to_target()), samples_per_s))
        });
        report.expensive = stays.collect();
        report
    }

    /// An estimate of the table's memory.
    pub(crate) fn memory_bytes(&self) -> usize {
        let active = self.slab.iter().filter(|(_, entry)| entry.has_activity());
        self.slab.capacity() * size_of::<TargetEntry>()
            + active.count() * size_of::<entry::Activity>()
            + self.by_key.capacity() * size_of::<u32>()
    }

    /// Returns a target's HTTP request, built on first use. A job's targets share its settings.
    pub(crate) fn request(&mut self, index: usize) -> Result<Arc<FetchRequest>, String> {
        let entry = &mut self.slab[index];
        let target = &entry.target;
        if let Some(request) = &entry.connection.request {
            return Ok(request.clone());
        }
        let job = &target.scrape_config;
        let timeout_ms = target.timeout_ms;
        let known = self.settings.entry((Arc::as_ptr(job), timeout_ms));
        let (_, settings) = known.or_insert_with(|| {
            let settings = RequestSettings::new(&job.rules, timeout_ms);
            (Arc::downgrade(job), Arc::new(settings))
        });
        let url = target.url_parts();
        let made = FetchRequest::new(&url.authority, &url.path_and_query, settings.clone());
        let made = Arc::new(made.map_err(|error| error.to_string())?);
        entry.connection.request = Some(made.clone());
        Ok(made)
    }
}

/// Gives the hash of the key of the target at an index.
fn hash_at<'a>(
    slab: &'a slab::Slab<TargetEntry>,
    hasher: &'a ahash::RandomState,
) -> impl Fn(&u32) -> u64 + 'a {
    |index| hasher.hash_one(slab[*index as usize].target.key.0)
}
