//! Assigns light targets (those whose cost is not reported individually) within a group of members
//! that have the same jobs.

use super::fill::{self, MemberLoad, bucket_of};
use super::{Loads, NOBODY};
use crate::key::TargetKey;
use crate::member::{Active, ZoneId};
use crate::placement_key::{PlacementKey, REPLICAS_MAX, replica_position};
use crate::ring::Ring;
use std::collections::BTreeMap;

/// The members that scrape the same jobs.
#[derive(Debug)]
pub(crate) struct Group {
    pub(super) all_zones: Part,
    /// The members by zone. Empty if all are in the same zone, or none has a zone.
    pub(super) zones: BTreeMap<ZoneId, Part>,
}

/// The members of one zone or of all zones, with their hash ring and the owner of each range of
/// ring positions.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) ring: Ring,
    /// Maps a member's index in the ring to its index among all active members.
    pub(super) indexes: Vec<u32>,
    /// For each replica index, the owner of each bucket of ring positions: an index among all
    /// active members, or `NOBODY`. A replica index is absent if no costs are known for it. Owners
    /// are then looked up on the ring directly.
    pub(super) buckets: BTreeMap<u8, Vec<u32>>,
}

/// Whether a target is scraped from its preferred zone, and if not, why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ZoneFit {
    /// The target has no zone, or the members are not spread over several zones.
    Any,
    /// The owner is in the target's zone.
    Own,
    /// The target's zone has no member that scrapes its job.
    Empty,
    /// The members in the target's zone have no capacity left.
    Full,
}

impl Group {
    pub(crate) fn new(members: &[Active], indexes: &[u32]) -> Self {
        let zone = |index: &u32| ZoneId::new(&members[*index as usize].zone);
        let mut by_zone = BTreeMap::<ZoneId, Vec<u32>>::new();
        for index in indexes {
            by_zone.entry(zone(index)).or_default().push(*index);
        }
        let are_same = by_zone.len() < 2;
        by_zone.retain(|zone, _| !are_same && *zone != ZoneId::NONE);
        let part = |(zone, indexes): (ZoneId, Vec<u32>)| (zone, Part::new(members, &indexes));
        let mut zones: BTreeMap<ZoneId, Part> = by_zone.into_iter().map(part).collect();
        zones.retain(|_, part| !part.indexes.is_empty());
        Self {
            all_zones: Part::new(members, indexes),
            zones,
        }
    }

    /// The owner of a target whose cost is not reported individually; `NOBODY` if no member has
    /// capacity for it. `taken` lists the members that own other replicas of the target.
    #[inline(always)]
    pub(crate) fn owner(&self, placement: &PlacementKey, taken: &[u32]) -> Option<u32> {
        let place = placement.place();
        let index = placement.replica.index;
        match self.zones.get(&placement.zone) {
            None => self.all_zones.owner(place, index, taken),
            Some(part) => match part.owner(place, index, taken) {
                Some(NOBODY) | None => self.all_zones.owner(overflow_position(place), index, taken),
                owner => owner,
            },
        }
    }

    /// The first member at or after the target on the ring that passes `is_free`. The target's zone
    /// is preferred if it has capacity and such a member.
    pub(crate) fn next(
        &self,
        placement: &PlacementKey,
        is_free: impl Fn(&u32) -> bool,
    ) -> Option<u32> {
        let place = placement.place();
        let index = placement.replica.index;
        let own = self.zones.get(&placement.zone);
        if own.is_some_and(|part| part.is_full(place, index)) {
            let key = replica_position(overflow_position(place), index);
            return self.all_zones.next(key, is_free);
        }
        // First check that the zone has a free member. Finding that out by walking the ring would
        // visit each member over 100 times.
        let own = own.filter(|part| part.indexes.iter().any(&is_free));
        let part = own.unwrap_or(&self.all_zones);
        part.next(replica_position(place, index), is_free)
    }

    /// Whether there are enough members for a replica with this index.
    pub(crate) fn has_member_for(&self, index: u8) -> bool {
        usize::from(index) < self.all_zones.indexes.len()
    }

    /// Whether `owner` is in the target's preferred `zone`, and if not, why.
    pub(crate) fn zone_fit(&self, owner: u32, zone: ZoneId) -> ZoneFit {
        if self.zones.is_empty() || zone == ZoneId::NONE {
            return ZoneFit::Any;
        }
        match self.zones.get(&zone) {
            None => ZoneFit::Empty,
            Some(part) if part.indexes.contains(&owner) => ZoneFit::Own,
            Some(_) => ZoneFit::Full,
        }
    }

    /// Whether targets are distributed by cost rather than by the ring alone.
    pub(crate) fn is_balanced_by_cost(&self) -> bool {
        let mut parts = self.zones.values().chain([&self.all_zones]);
        parts.any(|part| !part.buckets.is_empty())
    }

    /// Distributes the targets whose cost is known only in total (`rest`): first within their
    /// zones, then the overflow among all members.
    pub(super) fn fill(&mut self, rest: &BTreeMap<(u8, ZoneId), f64>, loads: &Loads) {
        let mut load = loads.heavy.clone();
        for index in 0..REPLICAS_MAX {
            let mut left = 0.0;
            for ((_, zone), rest) in rest.range((index, ZoneId(0))..=(index, ZoneId(u64::MAX))) {
                left += match self.zones.get_mut(zone) {
                    None => *rest,
                    Some(part) => part.fill(&mut load, loads, &loads.zone_limits, *rest, index),
                };
            }
            self.all_zones
                .fill(&mut load, loads, &loads.budgets, left, index);
        }
    }
}

impl Part {
    fn new(members: &[Active], indexes: &[u32]) -> Self {
        let weight = |index: &u32| members[*index as usize].stage.weight;
        let name = |index: &u32| members[*index as usize].name.to_string();
        // Position `i` in `indexes` must be the ring's member `i`. That holds because both lists
        // are sorted by name.
        let with_weight = indexes.iter().copied().filter(|index| weight(index) > 0);
        Self {
            ring: Ring::new(indexes.iter().map(|index| (name(index), weight(index)))),
            indexes: with_weight.collect(),
            buckets: BTreeMap::new(),
        }
    }

    #[inline(always)]
    fn owner(&self, place: TargetKey, index: u8, taken: &[u32]) -> Option<u32> {
        let member = |at: u32| self.indexes[at as usize];
        let key = replica_position(place, index);
        let owner = match self.buckets.get(&index) {
            Some(buckets) => buckets.get(bucket_of(place)).copied(),
            None => self.ring.owner_index(key).map(member),
        };
        match owner {
            Some(owner) if taken.contains(&owner) => {
                self.next(key, |member| !taken.contains(member))
            }
            owner => owner,
        }
    }

    /// The first member at or after `key` on the ring that passes `is_free`.
    fn next(&self, key: TargetKey, is_free: impl Fn(&u32) -> bool) -> Option<u32> {
        let mut members = self.ring.walk_from(key).map(|at| self.indexes[at as usize]);
        members.find(is_free)
    }

    /// Whether no member had capacity for the bucket that contains the ring position `place`.
    fn is_full(&self, place: TargetKey, index: u8) -> bool {
        let buckets = self.buckets.get(&index);
        buckets.is_some_and(|buckets| buckets[bucket_of(place)] == NOBODY)
    }

    /// Distributes `amount` among the members and adds it to their loads. Returns the part that
    /// does not fit.
    fn fill(
        &mut self,
        load: &mut [f64],
        loads: &Loads,
        most: &[f64],
        amount: f64,
        index: u8,
    ) -> f64 {
        if amount <= 0.0 || self.indexes.is_empty() {
            return amount.max(0.0);
        }
        let member = |index: &u32| MemberLoad {
            weight: loads.weights[*index as usize],
            load: load[*index as usize],
            load_max: most[*index as usize],
        };
        let members: Vec<MemberLoad> = self.indexes.iter().map(member).collect();
        let has_lower = |bucket: usize, at: u32| {
            let mut lower = self.buckets.values();
            lower.any(|buckets| buckets[bucket] == self.indexes[at as usize])
        };
        let (mut buckets, capacities) =
            fill::buckets(&self.ring, &members, amount, index, has_lower);
        for owner in buckets.iter_mut().filter(|owner| **owner != NOBODY) {
            *owner = self.indexes[*owner as usize];
        }
        self.buckets.insert(index, buckets);
        for (member, capacity) in self.indexes.iter().zip(&capacities) {
            load[*member as usize] += capacity;
        }
        (amount - capacities.iter().sum::<f64>()).max(0.0)
    }
}

/// Rehashes the ring position of a target that does not fit into its zone. Such targets would
/// otherwise be close together on the ring.
fn overflow_position(key: TargetKey) -> TargetKey {
    TargetKey(key.0.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}
