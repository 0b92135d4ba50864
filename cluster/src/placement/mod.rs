//! Balances targets among members by cost: heavy (expensive) targets one by one, and the other,
//! light targets in buckets of ring positions.
//!
//! A heavy target goes to the first member at or after it on the ring that has capacity for it. A
//! member has capacity up to its weighted share of the total load, plus some slack. Light targets
//! then fill all members to the same load per weight, bucket by bucket. The load is thus even, and
//! few targets move when it changes.
//!
//! A target stays in its zone while the zone's members have capacity: up to their budgets (load
//! limits), or 1.5 times the mean load. A target that fits into no budget is refused. All nodes
//! compute the same result from the membership table. For some seconds after a crash, members may
//! exceed these limits (`view/interim.rs`).
//!
//! If the budgets together are too small, the heaviest targets are refused first, so that a target
//! that suddenly grows does not push out many others.
//!
//! No member gets two replicas of a target: each bucket is assigned once per replica index, to a
//! member that has no lower-numbered replica of it.
//!
//! Source: Mirrokni, Thorup, Zadimoghaddam, Consistent Hashing with Bounded Loads, 2016.

mod fill;
mod group;
#[cfg(test)]
mod tests;

use crate::key::TargetKey;
use crate::member::{Active, HeavyTarget, JobId, ZoneId};
use crate::placement_key::REPLICAS_MAX;
pub(crate) use group::Group;
use group::Part;
pub use group::ZoneFit;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

/// The fraction by which a member's load from expensive ("heavy") targets may exceed its fair
/// share.
const HEAVY_SLACK: f64 = 0.05;
/// A member without a load limit takes targets of its own zone up to this multiple of its fair
/// share.
const ZONE_OVERLOAD_FACTOR: f64 = 1.5;
/// Stands in for a member index when no member has capacity.
pub(crate) const NOBODY: u32 = u32::MAX;

/// The costs of targets that the members have reported.
#[derive(Debug)]
pub(crate) struct Costs {
    /// The individually reported targets, each once; sorted by descending cost, then by job and
    /// key.
    heavy: Vec<HeavyTarget>,
    /// The total cost of all targets that are not reported individually, by replica index and zone;
    /// empty if no member has reported it.
    light_totals: BTreeMap<(u8, ZoneId), f64>,
}

/// Each member's load and limits, in samples per second.
#[derive(Debug)]
pub(crate) struct Loads {
    /// Each member's weight. Like the other fields, it is indexed by member.
    weights: Vec<f64>,
    budgets: Vec<f64>,
    /// The load up to which each member takes targets of its own zone.
    zone_limits: Vec<f64>,
    /// Each member's load from the expensive targets that are placed individually.
    heavy: Vec<f64>,
}

impl Costs {
    /// Collects the costs that `members` have reported. Returns `None` if there are none.
    pub(crate) fn new(members: &[Active]) -> Option<Self> {
        let mut heavy = BTreeMap::<(JobId, u64), (i64, HeavyTarget)>::new();
        let mut rest = BTreeMap::<(u8, ZoneId), f64>::new();
        let mut reporters = 0usize;
        for stage in members.iter().map(|member| &member.stage) {
            for target in stage.heavy.iter().filter(|target| target.is_target()) {
                // The old and the new owner may both report a target; the later report wins.
                let report = (stage.from_ms, *target);
                let last = heavy.entry((target.job, target.key)).or_insert(report);
                let order =
                    |report: &(i64, HeavyTarget)| (report.0, report.1.samples_per_s, report.1.zone);
                if order(&report) > order(last) {
                    *last = report;
                }
            }
            let of_rest = |target: &&HeavyTarget| target.job == HeavyTarget::REST;
            reporters += usize::from(stage.heavy.iter().any(|target| of_rest(&target)));
            for target in stage.heavy.iter().filter(of_rest) {
                let index = target.replica.index.min(REPLICAS_MAX - 1);
                let sum = rest.entry((index, target.zone)).or_default();
                *sum += f64::from(target.samples_per_s);
            }
        }
        // Each member estimates the whole cluster's load, so take the mean.
        rest.values_mut()
            .for_each(|sum| *sum /= reporters.max(1) as f64);
        // Each replica of a target needs its own member. Replicas beyond the number of members are
        // therefore not scraped and add no load.
        let takers = members.iter().filter(|member| member.stage.weight > 0);
        let takers = takers.count();
        rest.retain(|(index, _), sum| *sum > 0.0 && usize::from(*index) < takers);
        let mut heavy: Vec<HeavyTarget> = heavy.into_values().map(|(_, target)| target).collect();
        heavy.sort_by_key(|target| (Reverse(target.samples_per_s), target.job, target.key));
        (!rest.is_empty() || !heavy.is_empty()).then_some(Self {
            heavy,
            light_totals: rest,
        })
    }

    /// Chooses the owners of the expensive targets whose costs are reported individually.
    /// `group_of` returns the members that scrape a job.
    pub(crate) fn place<'a>(
        &self,
        members: &[Active],
        group_of: impl Fn(JobId) -> Option<&'a Group>,
    ) -> (HashMap<JobId, HashMap<u64, u32>>, Loads) {
        let mut loads = self.loads(members);
        let level = self.total(|_| true) / loads.weights.iter().sum::<f64>().max(1.0);
        let level_of_zone = self.levels_of_zones(members, &loads);
        let mut owners = HashMap::<JobId, HashMap<u64, u32>>::new();
        let shed = self.shed_count(members, &group_of);
        for (rank, target) in self.heavy.iter().enumerate() {
            let Some(group) =
                group_of(target.job).filter(|group| !group.all_zones.indexes.is_empty())
            else {
                continue;
            };
            let of_job = owners.entry(target.job).or_default();
            if rank < shed || !group.has_member_for(target.replica.index) {
                of_job.insert(target.key, NOBODY);
                continue;
            }
            // The replication factor may have changed since the cost was reported, so look up the
            // owners of all possible replicas.
            let mut placement = target.placement_key();
            placement.replica.count = REPLICAS_MAX;
            let siblings = placement.siblings();
            let taken = siblings.filter_map(|sibling| of_job.get(&sibling.key.0).copied());
            let placed = HeavyPlacement {
                target,
                taken: taken.collect(),
            };
            let own = group.zones.get(&target.zone);
            let own_level = level_of_zone.get(&target.zone).copied().unwrap_or(level);
            let find = |part, level: f64, most: &[f64]| {
                loads.first_within_level(part, &placed, level * (1.0 + HEAVY_SLACK), most)
            };
            let in_zone = |part: &'a Part| {
                find(part, own_level, &loads.budgets)
                    .or_else(|| loads.least_loaded(part, &placed, &loads.zone_limits))
            };
            let owner = own
                .and_then(in_zone)
                .or_else(|| find(&group.all_zones, level, &loads.budgets))
                // A target that is too expensive for any member's fair share stays in its zone.
                .or_else(|| own.and_then(|part| loads.least_loaded(part, &placed, &loads.budgets)))
                .or_else(|| loads.least_loaded(&group.all_zones, &placed, &loads.budgets))
                .unwrap_or(NOBODY);
            if let Some(load) = loads.heavy.get_mut(owner as usize) {
                *load += f64::from(target.samples_per_s);
            }
            of_job.insert(target.key, owner);
        }
        (owners, loads)
    }

    /// How many of the heaviest targets are refused so that the others fit into the budgets.
    fn shed_count<'a>(
        &self,
        members: &[Active],
        group_of: impl Fn(JobId) -> Option<&'a Group>,
    ) -> usize {
        let sheds = |target: &HeavyTarget| {
            target.job == HeavyTarget::BUDGET && target.key == HeavyTarget::SHEDS_HEAVIEST
        };
        let takers = || members.iter().filter(|member| member.stage.weight > 0);
        // Shed targets only if all members do, because a member of an older release would compute
        // other owners.
        if !takers().all(|member| member.stage.heavy.iter().any(sheds)) {
            return 0;
        }
        let mut capacity =
            takers().map(budget).sum::<f64>() - self.light_totals.values().sum::<f64>();
        let lightest_refused = self.heavy.iter().rposition(|target| {
            if group_of(target.job).is_some_and(|group| group.has_member_for(target.replica.index))
            {
                capacity -= f64::from(target.samples_per_s);
            }
            capacity < 0.0
        });
        lightest_refused.map_or(0, |rank| rank + 1)
    }

    /// Distributes the targets whose cost is reported only in total among `group`, the members that
    /// scrape the same jobs. That total is not broken down by job, so the group's share of it is
    /// estimated from the group's weight.
    pub(crate) fn fill(&self, group: &mut Group, loads: &Loads) {
        if self.light_totals.is_empty() {
            return;
        }
        let weight = |index: &u32| loads.weights[*index as usize];
        let of_group: f64 = group.all_zones.indexes.iter().map(weight).sum();
        let of_all: f64 = loads.weights.iter().sum();
        let part = of_group / of_all.max(1.0);
        let rest = self.light_totals.iter().map(|(of, sum)| (*of, sum * part));
        group.fill(&rest.collect(), loads);
    }

    /// The total cost of the targets in the zones that `is_meant` selects.
    fn total(&self, is_meant: impl Fn(ZoneId) -> bool) -> f64 {
        let heavy = self.heavy.iter().filter(|target| is_meant(target.zone));
        let heavy: f64 = heavy.map(|target| f64::from(target.samples_per_s)).sum();
        let rest = self
            .light_totals
            .iter()
            .filter(|((_, zone), _)| is_meant(*zone));
        heavy + rest.map(|(_, sum)| sum).sum::<f64>()
    }

    fn loads(&self, members: &[Active]) -> Loads {
        let weights: Vec<f64> = members.iter().map(|m| f64::from(m.stage.weight)).collect();
        let level = self.total(|_| true) / weights.iter().sum::<f64>().max(1.0);
        let budgets: Vec<f64> = members.iter().map(budget).collect();
        let in_zone = |(weight, budget): (&f64, &f64)| match budget.is_finite() {
            true => *budget,
            false => level * weight * ZONE_OVERLOAD_FACTOR,
        };
        Loads {
            zone_limits: weights.iter().zip(&budgets).map(in_zone).collect(),
            heavy: vec![0.0; members.len()],
            weights,
            budgets,
        }
    }

    /// The load per weight that each zone's own targets put on its members.
    fn levels_of_zones(&self, members: &[Active], loads: &Loads) -> BTreeMap<ZoneId, f64> {
        let mut zones = BTreeMap::<ZoneId, (f64, f64)>::new();
        for (index, member) in members.iter().enumerate() {
            let (weight, most) = zones.entry(ZoneId::new(&member.zone)).or_default();
            *weight += loads.weights[index];
            *most += loads.zone_limits[index];
        }
        let level = |(zone, (weight, most)): (ZoneId, (f64, f64))| {
            let own = self.total(|of| of == zone);
            (zone, own.min(most) / weight.max(1.0))
        };
        zones.into_iter().map(level).collect()
    }
}

/// An expensive target that is being placed, and the members that own its other replicas.
struct HeavyPlacement<'a> {
    target: &'a HeavyTarget,
    taken: Vec<u32>,
}

impl Loads {
    /// A member's load per weight with the target added. `None` if its load would exceed its limit
    /// in `most`, or if it already owns another replica of the target.
    fn load_with_target(
        &self,
        member: u32,
        placed: &HeavyPlacement<'_>,
        most: &[f64],
    ) -> Option<f64> {
        let index = member as usize;
        let after = self.heavy[index] + f64::from(placed.target.samples_per_s);
        let may = after <= most[index] && !placed.taken.contains(&member);
        may.then_some(after / self.weights[index])
    }

    /// The first member at or after the target on the ring whose load per weight stays within
    /// `level`.
    fn first_within_level(
        &self,
        part: &Part,
        placed: &HeavyPlacement<'_>,
        level: f64,
        most: &[f64],
    ) -> Option<u32> {
        let has_capacity = |member: &u32| {
            let after = self.load_with_target(*member, placed, most);
            after.is_some_and(|after| after <= level)
        };
        members_from_target(part, placed.target).find(has_capacity)
    }

    /// The member with the lowest load after taking the target; ring order breaks ties.
    fn least_loaded(&self, part: &Part, placed: &HeavyPlacement<'_>, most: &[f64]) -> Option<u32> {
        let all = members_from_target(part, placed.target).chain(part.indexes.iter().copied());
        let may =
            all.filter_map(|member| Some((self.load_with_target(member, placed, most)?, member)));
        may.min_by(|a, b| a.0.total_cmp(&b.0))
            .map(|(_, member)| member)
    }
}

/// The members in ring order, starting at the target's position. The walk ends after eight ring
/// tokens per member.
fn members_from_target<'a>(part: &'a Part, target: &HeavyTarget) -> impl Iterator<Item = u32> + 'a {
    let members_from_target = part.ring.walk_from(TargetKey(target.key));
    let some = members_from_target.take(8 * part.indexes.len());
    some.map(|at| part.indexes[at as usize])
}

/// A member's budget in samples per second; infinite if it has none.
fn budget(member: &Active) -> f64 {
    let heavy = member.stage.heavy.iter();
    let budgets = heavy.filter(|target| target.job == HeavyTarget::BUDGET);
    let budget = budgets.map(|target| target.samples_per_s).min();
    budget.map_or(f64::INFINITY, f64::from)
}
