//! Decides which target costs (samples per second) this node publishes to the cluster, from its own
//! measurements and the costs that others publish.
//!
//! Unusually expensive (heavy) targets are listed one by one, and the other (light) ones only as a
//! total. Published costs make targets move between nodes, so the costs must not depend on which
//! node has which target, or targets would keep moving. A node therefore publishes an estimate for
//! *all* light targets, extrapolated from its own. It lists its heavy targets, and keeps listing
//! one that has moved until the new owner does. It publishes a change only if loads would otherwise
//! be uneven.

mod swings;
#[cfg(test)]
mod tests;

use ringscrape_cluster::member::{HeavyTarget, JobId, ZoneId};
use ringscrape_cluster::{PlacementKey, View};
use ringscrape_shard::internal::{CostReport, JobCost};
use ringscrape_target::Target;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use swings::{ClusterSize, OscillationDamper};

/// A heavy target, whose cost is published individually, costs at least this multiple of the
/// typical target's cost.
const HEAVY_COST_FACTOR: f64 = 4.0;
/// To be heavy (published individually), a target must also cost at least this fraction of the mean
/// load per node.
const HEAVY_LOAD_FRACTION: f64 = 1.0 / 300.0;
/// A heavy (individually published) target stays heavy until its cost falls below this fraction of
/// the cost at which targets become heavy.
const HEAVY_HYSTERESIS: f64 = 0.5;
/// Relative cost changes smaller than this are ignored.
const COST_TOLERANCE: f64 = 0.1;
/// The minimum cost of a heavy target. Costs are published as whole numbers, so for cheaper targets
/// the rounding error would exceed `COST_TOLERANCE`.
const HEAVY_COST_MIN: f64 = 0.5 / COST_TOLERANCE;
/// Publish again when the published costs of the heavy (unusually expensive) targets are wrong by
/// this fraction of the mean load per node.
const HEAVY_ERROR_MAX: f64 = 0.03;
/// Publish again when the published estimate for all light (ordinary) targets is wrong by this
/// fraction of the cluster's total cost.
const LIGHT_ERROR_MAX: f64 = 0.05;
/// If no target is heavy (unusually expensive), publish again only when the total cost is wrong by
/// this fraction.
const TOTAL_ERROR_MAX: f64 = 0.5;
/// A node estimates the cluster's total cost only after it has measured this fraction of the mean
/// number of targets per node.
const MEASURED_FRACTION_MIN: f64 = 0.25;
/// The maximum number of targets in the whole cluster whose costs are published individually.
const HEAVY_TARGETS_MAX: usize = 50_000;
/// The lower and upper bound on one node's limit for the number of targets whose costs it publishes
/// individually.
const HEAVY_PER_NODE_RANGE: (usize, usize) = (16, 1_000);
/// How long a node goes on publishing the cost of a target that it does not own. After that the
/// target counts as an ordinary one, so that some node takes and measures it.
const UNOWNED_LISTING_MS: i64 = 600_000;
/// Minimum time between two publications, unless a change is urgent.
const PUBLISH_INTERVAL_MS: i64 = 60_000;
/// How long after a start the shards are first asked for their targets' costs.
pub(super) const FIRST_POLL_DELAY: Duration = Duration::from_secs(10);
/// The interval at which the shards are asked for their targets' costs.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(20);
/// The delay before polling the shards when the node that published a heavy target's cost is gone.
pub(super) const URGENT_POLL_DELAY: Duration = Duration::from_millis(200);

/// Identifies a heavy (unusually expensive) target by its job and its position on the hash ring.
type HeavyId = (JobId, u64);

/// The costs that this node knows and has published.
#[derive(Debug, Default)]
pub(super) struct CostEstimator {
    /// The costs last published; `None` leaves those in the node's membership entry unchanged.
    published: Option<Arc<[HeavyTarget]>>,
    published_ms: Option<i64>,
    /// The known heavy (unusually expensive) targets, each with the node that published its cost.
    /// Entries are kept when that node leaves, so that a target's new owner knows the cost before
    /// its first scrape.
    known_heavy: HashMap<HeavyId, (HeavyTarget, Arc<str>)>,
    /// For each target whose cost only this node publishes although it does not own the target:
    /// when that began.
    unowned_since_ms: HashMap<HeavyId, i64>,
    damping: OscillationDamper,
}

/// The cluster's state at the time when the shards report their targets' costs.
pub(super) struct PollContext<'a> {
    /// The name of this node.
    pub(super) me: &'a str,
    /// The latest agreed assignment of targets to members.
    pub(super) view: &'a View,
    /// Target counts of the clustered jobs on all nodes, by job, zone and replica index.
    pub(super) target_counts: &'a BTreeMap<(JobId, ZoneId, u8), u64>,
    /// Whether discovery still has this target.
    pub(super) exists: &'a dyn Fn(HeavyId) -> bool,
    /// This node's limit in samples per second; 0 = no limit.
    pub(super) budget_samples_per_s: u32,
    pub(super) now_ms: i64,
}

impl PollContext<'_> {
    fn cluster_size(&self) -> ClusterSize {
        (self.target_count(), self.view.members().len())
    }

    /// The number of targets to scrape, without replicas for which there are too few members.
    fn target_count(&self) -> u64 {
        let members = self.view.members().len();
        let counts = self.target_counts.iter();
        let wanted = counts.filter(|((.., index), _)| usize::from(*index) < members);
        wanted.map(|(_, count)| count).sum()
    }
}

/// The target costs that this node's shards have measured, added up.
#[derive(Debug, Default)]
struct MeasuredCosts {
    jobs: BTreeMap<JobId, JobCost>,
    targets: f64,
    /// The typical cost of a target: the geometric mean.
    typical_cost: f64,
    heavy_costs: BTreeMap<HeavyId, (PlacementKey, f64)>,
}

impl CostEstimator {
    /// The costs to publish; `None` keeps the previous ones.
    pub(super) fn published(&self, budget: u32) -> Option<Arc<[HeavyTarget]>> {
        let only = || (budget > 0).then(|| Arc::from([HeavyTarget::budget(budget)]));
        self.published.clone().or_else(only)
    }

    /// Records the costs that others publish. Returns true if this node owns a heavy (unusually
    /// expensive) target whose cost nobody publishes any more, so that it should publish the cost
    /// soon.
    pub(super) fn observe(&mut self, me: &str, view: &View) -> bool {
        let mut members: Vec<_> = view.members().iter().collect();
        members.sort_by_key(|member| member.stage.from_ms);
        let mut listed = HashSet::new();
        for member in members {
            for target in member
                .stage
                .heavy
                .iter()
                .filter(|target| target.is_target())
            {
                let id = (target.job, target.key);
                listed.insert(id);
                self.known_heavy.insert(id, (*target, member.name.clone()));
            }
        }
        // Forget a target's cost if its publisher is still a member but no longer lists it: the
        // target has become cheap.
        let is_gone = |name: &str| view.index_of(name).is_none();
        self.known_heavy
            .retain(|id, (_, by)| listed.contains(id) || is_gone(by));
        let is_urgent = |(id, (target, _)): (&HeavyId, &(HeavyTarget, Arc<str>))| {
            !listed.contains(id) && is_mine(me, view, target)
        };
        self.known_heavy.len() > listed.len() && self.known_heavy.iter().any(is_urgent)
    }

    /// The keys of the targets that the shards must report, however cheap they are.
    pub(super) fn keys_to_report(&self) -> Arc<[u64]> {
        let published = self.published.iter().flat_map(|published| published.iter());
        let published = published
            .filter(|target| target.is_target())
            .map(|target| target.key);
        let asked: HashSet<u64> = self
            .known_heavy
            .keys()
            .map(|(_, key)| *key)
            .chain(published)
            .collect();
        asked.into_iter().collect()
    }

    /// The number of targets whose costs this node publishes individually.
    pub(super) fn heavy_count(&self) -> usize {
        let published = self.published.iter().flat_map(|published| published.iter());
        published.filter(|target| target.is_target()).count()
    }

    /// Evaluates the shards' cost reports. Returns whether there are new costs to publish.
    pub(super) fn poll(&mut self, reports: &[CostReport], poll: &PollContext<'_>) -> bool {
        if poll.view.index_of(poll.me).is_none() {
            return false;
        }
        let before: Vec<HeavyTarget> = match &self.published {
            Some(published) => published.to_vec(),
            None => own_published_costs(poll).to_vec(),
        };
        self.observe(poll.me, poll.view);
        self.known_heavy.retain(|id, _| (poll.exists)(*id));
        self.track_unowned(&before, poll);
        let own = MeasuredCosts::new(reports, poll);
        let fresh = self.compute_costs(&own, &before, poll);
        let (is_outdated, is_urgent) = self.compare(&before, &fresh, poll);
        let is_settled = self.published_ms.is_none_or(|published_ms| {
            poll.now_ms.saturating_sub(published_ms) >= PUBLISH_INTERVAL_MS
        });
        if !(is_outdated && (is_settled || is_urgent)) {
            return false;
        }
        let [old, new] = [&before, &fresh].map(|costs| {
            let rest = costs
                .iter()
                .filter(|target| target.job == HeavyTarget::REST);
            rest.map(|target| u64::from(target.samples_per_s))
                .sum::<u64>()
        });
        if self.published.is_some() && old != new {
            self.damping
                .record_change(new > old, poll.cluster_size(), poll.now_ms);
        }
        self.published = Some(fresh.into());
        self.published_ms = Some(poll.now_ms);
        true
    }

    /// Tracks the targets whose cost this node publishes although it does not own them.
    fn track_unowned(&mut self, before: &[HeavyTarget], poll: &PollContext<'_>) {
        let me = poll.view.index_of(poll.me);
        let others = listed_by(poll.view, |index| Some(index) != me);
        let is_kept = |target: &&HeavyTarget| {
            let is_mine = is_mine(poll.me, poll.view, target);
            target.is_target() && !is_mine && !others.contains_key(&(target.job, target.key))
        };
        let kept = before.iter().filter(is_kept).map(|target| {
            let id = (target.job, target.key);
            let since_ms = self.unowned_since_ms.get(&id).copied();
            (id, since_ms.unwrap_or(poll.now_ms))
        });
        self.unowned_since_ms = kept.collect();
    }

    /// The costs that would be published now.
    fn compute_costs(
        &self,
        own: &MeasuredCosts,
        before: &[HeavyTarget],
        poll: &PollContext<'_>,
    ) -> Vec<HeavyTarget> {
        let me = poll.view.index_of(poll.me);
        let others: HashMap<HeavyId, HeavyTarget> = listed_by(poll.view, |index| Some(index) != me);
        let published: HashMap<HeavyId, HeavyTarget> =
            before.iter().filter(|t| t.is_target()).map(by_id).collect();
        let last_published = |id: &HeavyId| published.get(id).or_else(|| others.get(id));
        // This node's own targets that may be expensive enough to be published individually.
        let mut mine = HashMap::<HeavyId, HeavyTarget>::new();
        for ((job, key), (placement, cost)) in &own.heavy_costs {
            let id = (*job, *key);
            let fresh = HeavyTarget {
                key: *key,
                job: *job,
                zone: placement.zone,
                replica: placement.replica,
                samples_per_s: rounded(*cost),
            };
            let last = last_published(&id).copied().filter(|last| {
                last.placement_key() == *placement
                    && (cost - cost_of(last)).abs() <= COST_TOLERANCE * cost_of(last)
            });
            if is_mine(poll.me, poll.view, &fresh) {
                mine.insert(id, last.unwrap_or(fresh));
            }
        }
        for (id, (target, _)) in &self.known_heavy {
            let is_unlisted = !others.contains_key(id);
            // Take over the cost that a former owner published, until it is measured here.
            if is_unlisted
                && !own.heavy_costs.contains_key(id)
                && is_mine(poll.me, poll.view, target)
            {
                mine.insert(*id, *target);
            }
        }
        // Keep listing a target that has moved or has no owner, until another node lists it.
        let is_long = |since_ms: &i64| poll.now_ms.saturating_sub(*since_ms) >= UNOWNED_LISTING_MS;
        let kept = published.iter().filter(|(id, target)| {
            !is_mine(poll.me, poll.view, target)
                && !others.contains_key(*id)
                && (poll.exists)(**id)
                && !self.unowned_since_ms.get(*id).is_some_and(is_long)
        });
        let kept: HashMap<HeavyId, HeavyTarget> = kept.map(|(p, t)| (*p, *t)).collect();
        let everything = |mine: &HashMap<HeavyId, HeavyTarget>| {
            let mut all = others.clone();
            all.extend(kept.iter().chain(mine).map(|(id, target)| (*id, *target)));
            all
        };
        let is_listed = |id: &HeavyId| published.contains_key(id) || others.contains_key(id);
        let from =
            |id: &HeavyId, least: f64| least * if is_listed(id) { HEAVY_HYSTERESIS } else { 1.0 };
        let usual = HEAVY_COST_FACTOR * own.typical_cost(poll);
        // The typical cost differs between nodes. If each new owner judged an unchanged target
        // again, the target could be listed and dropped in turn for ever.
        mine.retain(|id, target| {
            let is_unchanged = last_published(id) == Some(&*target);
            cost_of(target) >= HEAVY_COST_MIN
                && (is_unchanged || cost_of(target) >= from(id, usual))
        });
        let all = everything(&mine);
        let listed: f64 = all.values().map(cost_of).sum();
        let rest: f64 = own.estimate_light_costs(&all, poll).values().sum();
        let share = (listed + rest) / poll.view.members().len() as f64;
        mine.retain(|id, target| cost_of(target) >= from(id, share * HEAVY_LOAD_FRACTION));
        let mut fresh: Vec<HeavyTarget> = mine.values().chain(kept.values()).copied().collect();
        fresh.sort_by_key(|target| (std::cmp::Reverse(target.samples_per_s), target.key));
        let (least, most) = HEAVY_PER_NODE_RANGE;
        fresh.truncate((HEAVY_TARGETS_MAX / poll.view.members().len()).clamp(least, most));
        fresh.extend(
            (poll.budget_samples_per_s > 0).then(|| HeavyTarget::budget(poll.budget_samples_per_s)),
        );
        match own.has_enough_targets(poll) {
            true => {
                let rest = own
                    .estimate_light_costs(&everything(&mine), poll)
                    .into_iter();
                let published = |((zone, index), sum)| HeavyTarget::rest(zone, index, rounded(sum));
                fresh.extend(rest.map(published));
            }
            false => fresh.extend(before.iter().filter(|t| t.job == HeavyTarget::REST)),
        }
        fresh.sort();
        fresh
    }

    /// Returns whether the `fresh` costs differ enough from the published ones (`before`) to be
    /// published, and whether that is urgent.
    fn compare(
        &self,
        before: &[HeavyTarget],
        fresh: &[HeavyTarget],
        poll: &PollContext<'_>,
    ) -> (bool, bool) {
        if before == fresh {
            return (false, false);
        }
        let budgets = |published: &[HeavyTarget]| {
            let all = published.iter().filter(|t| t.job == HeavyTarget::BUDGET);
            all.map(|t| t.samples_per_s).min()
        };
        let rest = |published: &[HeavyTarget]| -> BTreeMap<HeavyId, f64> {
            let all = published.iter().filter(|t| t.job == HeavyTarget::REST);
            let id = |t: &HeavyTarget| (JobId(t.zone.0), t.replica.index.into());
            all.map(|t| (id(t), cost_of(t))).collect()
        };
        let heavy = |published: &[HeavyTarget]| -> BTreeMap<HeavyId, f64> {
            let all = published.iter().filter(|t| t.is_target());
            all.map(|t| ((t.job, t.key), cost_of(t))).collect()
        };
        let heavy_error = difference(&heavy(before), &heavy(fresh));
        let light_error = difference(&rest(before), &rest(fresh));
        let sum_of_rest: f64 = rest(fresh).values().sum();
        let members = poll.view.members();
        let sum = heavy_targets_of(poll.view).map(cost_of).sum::<f64>() + sum_of_rest;
        let load = sum / members.len() as f64;
        let heavy_matters =
            !heavy(fresh).is_empty() || heavy_targets_of(poll.view).next().is_some();
        let zones = members.iter().any(|member| member.zone != members[0].zone);
        let entries = members.iter().flat_map(|member| member.stage.heavy.iter());
        let mut entries = entries.chain(fresh);
        let has_budgets = entries.any(|target| target.job == HeavyTarget::BUDGET);
        let has_risen = sum_of_rest > rest(before).values().sum::<f64>();
        let tolerance = self
            .damping
            .tolerance_factor(has_risen, poll.cluster_size());
        let is_light_outdated = match heavy_matters || zones || has_budgets {
            // The estimate covers the whole cluster, so its relative error is that of each node's
            // load.
            true => light_error > LIGHT_ERROR_MAX * sum * tolerance,
            false => light_error > TOTAL_ERROR_MAX * sum_of_rest,
        };
        let is_changed = budgets(before) != budgets(fresh);
        let is_outdated = is_changed || heavy_error > HEAVY_ERROR_MAX * load || is_light_outdated;
        let listed = listed_by(poll.view, |_| true);
        let had = heavy(before);
        let is_urgent = heavy(fresh).keys().any(|id| {
            !had.contains_key(id) && !listed.contains_key(id) && self.known_heavy.contains_key(id)
        });
        (is_outdated || is_urgent, is_urgent || is_changed)
    }
}

impl MeasuredCosts {
    fn new(reports: &[CostReport], poll: &PollContext<'_>) -> Self {
        let is_shared = |job: JobId| {
            let mut of_job = poll.target_counts.range((job, ZoneId::NONE, 0)..);
            of_job.next().is_some_and(|((first, ..), _)| *first == job)
        };
        let mut own = Self::default();
        let mut targets = 0;
        let mut sum_of_logarithms = 0.0;
        for report in reports {
            targets += report.targets;
            sum_of_logarithms += report.sum_of_logs;
            for cost in report.jobs.iter().filter(|cost| is_shared(cost.job)) {
                let nothing = JobCost {
                    targets: 0,
                    samples_per_s: 0.0,
                    ..*cost
                };
                let sum = own.jobs.entry(cost.job).or_insert(nothing);
                sum.targets += cost.targets;
                sum.samples_per_s += cost.samples_per_s;
                own.targets += cost.targets as f64;
            }
            // Skip targets of `distribute_by: config`: they are placed by their configuration's
            // name, not individually.
            let is_placed = |target: &Target| is_shared(target.job) && !target.is_of_unit();
            for (target, cost) in report.expensive.iter().filter(|(t, _)| is_placed(t)) {
                // Targets at the same ring position move together, so their costs add up.
                let id = (target.job, target.spot.key.0);
                let sum = own.heavy_costs.entry(id).or_insert((target.spot, 0.0));
                sum.1 += f64::from(*cost);
            }
        }
        own.typical_cost = if targets > 0 {
            (sum_of_logarithms / targets as f64).exp2()
        } else {
            0.0
        };
        own
    }

    /// Whether this node has measured enough targets to extrapolate from.
    fn has_enough_targets(&self, poll: &PollContext<'_>) -> bool {
        let share = poll.target_count() as f64 / poll.view.members().len() as f64;
        self.targets > 0.0 && self.targets >= MEASURED_FRACTION_MIN * share
    }

    /// The typical cost of a light target, one that is too cheap to be listed individually.
    fn typical_cost(&self, poll: &PollContext<'_>) -> f64 {
        if self.has_enough_targets(poll) {
            return self.typical_cost;
        }
        let stages = poll.view.members().iter().map(|member| &member.stage);
        let published = |target: &&HeavyTarget| target.job == HeavyTarget::REST;
        let sums = stages.map(|stage| {
            stage
                .heavy
                .iter()
                .filter(published)
                .map(cost_of)
                .sum::<f64>()
        });
        let sums: Vec<f64> = sums.filter(|sum| *sum > 0.0).collect();
        let all = poll.target_count();
        match sums.is_empty() {
            true => self.typical_cost,
            false => sums.iter().sum::<f64>() / sums.len() as f64 / all.max(1) as f64,
        }
    }

    /// The estimated total cost of the cluster's light targets (those not published individually),
    /// by zone and replica index.
    fn estimate_light_costs(
        &self,
        listed: &HashMap<HeavyId, HeavyTarget>,
        poll: &PollContext<'_>,
    ) -> BTreeMap<(ZoneId, u8), f64> {
        let mut unlisted = poll.target_counts.clone();
        for (id, target) in listed {
            let of = (id.0, target.zone, target.replica.index);
            if let Some(count) = unlisted.get_mut(&of) {
                *count = count.saturating_sub(1);
            }
        }
        let mut jobs = self.jobs.clone();
        for (id, (_, cost)) in &self.heavy_costs {
            let sum = jobs.get_mut(&id.0).filter(|_| listed.contains_key(id));
            if let Some(sum) = sum {
                sum.targets = sum.targets.saturating_sub(1);
                sum.samples_per_s = (sum.samples_per_s - cost).max(0.0);
            }
        }
        let mean = |targets: u64, sum: f64| (targets > 0).then(|| sum / targets as f64);
        let all_targets = jobs.values().map(|job| job.targets).sum();
        let of_all = mean(
            all_targets,
            jobs.values().map(|job| job.samples_per_s).sum(),
        );
        let mut rest = BTreeMap::<(ZoneId, u8), f64>::new();
        for ((job, zone, index), count) in unlisted {
            let of_job = jobs
                .get(&job)
                .and_then(|job| mean(job.targets, job.samples_per_s));
            let mean = of_job.or(of_all).unwrap_or(0.0);
            *rest.entry((zone, index)).or_default() += mean * count as f64;
        }
        rest.retain(|_, sum| *sum >= 1.0);
        rest
    }
}

/// The costs in this node's membership entry.
fn own_published_costs<'a>(poll: &PollContext<'a>) -> &'a [HeavyTarget] {
    let index = poll.view.index_of(poll.me);
    let member = index.and_then(|index| poll.view.members().get(index as usize));
    member.map_or(&[], |member| &member.stage.heavy)
}

fn heavy_targets_of(view: &View) -> impl Iterator<Item = &HeavyTarget> {
    let members = view.members().iter();
    let all = members.flat_map(|member| member.stage.heavy.iter());
    all.filter(|target| target.is_target())
}

/// The costs published by the selected members; the newer report of a target wins.
fn listed_by(view: &View, is_selected: impl Fn(u32) -> bool) -> HashMap<HeavyId, HeavyTarget> {
    let mut members: Vec<_> = view.members().iter().enumerate().collect();
    members.retain(|(index, _)| is_selected(*index as u32));
    members.sort_by_key(|(_, member)| member.stage.from_ms);
    let all = members
        .iter()
        .flat_map(|(_, member)| member.stage.heavy.iter());
    all.filter(|target| target.is_target()).map(by_id).collect()
}

fn by_id(target: &HeavyTarget) -> (HeavyId, HeavyTarget) {
    ((target.job, target.key), *target)
}

fn is_mine(me: &str, view: &View, target: &HeavyTarget) -> bool {
    view.owner_of(target.job, &target.placement_key()) == Some(me)
}

fn cost_of(target: &HeavyTarget) -> f64 {
    f64::from(target.samples_per_s)
}

fn rounded(cost: f64) -> u32 {
    cost.round().clamp(1.0, f64::from(u32::MAX)) as u32
}

fn difference<K: Ord>(before: &BTreeMap<K, f64>, after: &BTreeMap<K, f64>) -> f64 {
    let gone = before.iter().filter(|(key, _)| !after.contains_key(key));
    let gone: f64 = gone.map(|(_, cost)| cost).sum();
    let changed = after.iter().map(|(key, cost)| {
        let before = before.get(key).copied().unwrap_or(0.0);
        (cost - before).abs()
    });
    gone + changed.sum::<f64>()
}
