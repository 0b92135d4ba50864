//! Tests that nodes which publish costs round after round reach even loads and then stop
//! publishing.

use super::{CostEstimator, PUBLISH_INTERVAL_MS, PollContext};
use crate::control::jobs::tests::{configured, found};
use proptest::prelude::*;
use ringscrape_cluster::View;
use ringscrape_cluster::member::{HeavyTarget, JobId, JobVersion, Stage, ZoneId};
use ringscrape_cluster::view::Active;
use ringscrape_shard::internal::{CostReport, JobCost};
use ringscrape_target::Target;
use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

struct Fleet {
    targets: Vec<(Arc<Target>, f32)>,
    counts: BTreeMap<(JobId, ZoneId, u8), u64>,
    places: HashSet<u64>,
    /// If set, targets that are cheaper than the first have long intervals: a node has measured
    /// them only if it also had them in this view.
    earlier: Option<Arc<View>>,
}

impl Fleet {
    fn new(costs: &[f32]) -> Self {
        let job = configured("j", None).config;
        let built = ringscrape_target::targets(&job, &found("j", costs.len()).groups);
        let mut fleet = Self {
            targets: built
                .targets
                .into_iter()
                .zip(costs.iter().copied())
                .collect(),
            counts: BTreeMap::new(),
            places: HashSet::new(),
            earlier: None,
        };
        for (target, _) in &fleet.targets {
            let placement = &target.spot;
            fleet.places.insert(placement.key.0);
            let of = (target.job, placement.zone, placement.replica.index);
            *fleet.counts.entry(of).or_default() += 1;
        }
        fleet
    }

    fn owner<'a>(&self, view: &'a View, target: &Target) -> Option<&'a str> {
        view.owner_of(target.job, &target.spot)
    }

    /// The report of a node that has scraped its targets.
    fn report(&self, view: &View, node: &str, asked: &[u64]) -> CostReport {
        let mine = self
            .targets
            .iter()
            .filter(|(target, _)| self.owner(view, target) == Some(node));
        let mine = mine.filter(|(target, cost)| {
            let had = |view| self.owner(view, target) == Some(node);
            *cost >= self.targets[0].1 || self.earlier.as_deref().is_none_or(had)
        });
        let mine: Vec<&(Arc<Target>, f32)> = mine.collect();
        let sum_of_logarithms: f64 = mine.iter().map(|(_, cost)| f64::from(cost.log2())).sum();
        let usual = (sum_of_logarithms / mine.len().max(1) as f64).exp2() as f32;
        let expensive = mine
            .iter()
            .filter(|(target, cost)| *cost > 2.0 * usual || asked.contains(&target.key.0));
        CostReport {
            jobs: vec![JobCost {
                job: JobId::new("j"),
                targets: mine.len() as u64,
                samples_per_s: mine.iter().map(|(_, cost)| f64::from(*cost)).sum(),
            }],
            targets: mine.len() as u64,
            sum_of_logs: sum_of_logarithms,
            expensive: expensive.map(|target| (*target).clone()).collect(),
        }
    }

    /// The highest node load and the highest target cost, both relative to the mean load.
    fn skew(&self, view: &View) -> (f64, f64) {
        let mut loads = vec![0.0; view.members().len()];
        let mut heaviest = 0.0f64;
        for (target, cost) in &self.targets {
            if let Some(owner) = self.owner(view, target) {
                loads[view.index_of(owner).unwrap() as usize] += f64::from(*cost);
            }
            heaviest = heaviest.max(f64::from(*cost));
        }
        let mean = loads.iter().sum::<f64>() / loads.len() as f64;
        let most = loads.iter().copied().fold(0.0, f64::max);
        (most / mean, heaviest / mean)
    }
}

struct Cluster {
    fleet: Fleet,
    nodes: BTreeMap<String, (CostEstimator, Stage)>,
    now_ms: i64,
    budget: u32,
    /// Caches the last view, which takes long to compute.
    view: RefCell<Arc<View>>,
}

impl Cluster {
    fn new(fleet: Fleet, nodes: usize) -> Self {
        let mut cluster = Self {
            fleet,
            nodes: BTreeMap::new(),
            now_ms: 1_000_000,
            budget: 0,
            view: RefCell::default(),
        };
        for node in 0..nodes {
            cluster.join(node);
        }
        cluster
    }

    fn join(&mut self, node: usize) {
        let job = JobVersion {
            job: JobId::new("j"),
            config_hash: 1,
            since_ms: 0,
        };
        let stage = Stage {
            from_ms: self.now_ms,
            is_active: true,
            weight: 1,
            jobs: [job].into(),
            heavy: [].into(),
        };
        self.nodes
            .insert(format!("n{node}"), (CostEstimator::default(), stage));
    }

    fn view(&self) -> Arc<View> {
        let active = |(name, (_, stage)): (&String, &(CostEstimator, Stage))| Active {
            name: name.as_str().into(),
            zone: "".into(),
            stage: stage.clone(),
        };
        let members = Vec::from_iter(self.nodes.iter().map(active));
        if self.view.borrow().members() != members {
            self.view.replace(Arc::new(View::new(members)));
        }
        self.view.borrow().clone()
    }

    /// Polls each node in turn, applying its costs at once. Returns how many nodes published.
    fn round(&mut self) -> usize {
        let mut published = 0;
        let names: Vec<String> = self.nodes.keys().cloned().collect();
        self.now_ms += PUBLISH_INTERVAL_MS;
        for name in names {
            self.now_ms += 1_000;
            let view = self.view();
            let (learner, stage) = self.nodes.get_mut(&name).unwrap();
            learner.observe(&name, &view);
            let report = self.fleet.report(&view, &name, &learner.keys_to_report());
            let poll = PollContext {
                me: &name,
                view: &view,
                target_counts: &self.fleet.counts,
                exists: &|(_, place)| self.fleet.places.contains(&place),
                budget_samples_per_s: self.budget,
                now_ms: self.now_ms,
            };
            if learner.poll(&[report], &poll) {
                stage.heavy = learner.published(self.budget).unwrap();
                stage.from_ms = self.now_ms;
                assert!(stage.heavy.is_sorted());
                published += 1;
            }
        }
        published
    }

    /// Runs rounds until no node publishes, and returns their number.
    fn settle(&mut self, most: usize) -> usize {
        for round in 0..most {
            if self.round() == 0 {
                return round;
            }
        }
        panic!(
            "after {most} rounds there is still something new: {:?}",
            self.fleet.skew(&self.view())
        );
    }

    fn assert_level(&self, what: &str) {
        let (skew, heaviest) = self.fleet.skew(&self.view());
        // If one target costs more than the mean load, its node's load cannot be lower than that
        // cost.
        let best = heaviest.max(1.0);
        // Ordinary targets are placed by hash, not by cost, so allow for some imbalance.
        assert!(skew <= 1.13 * best, "{what}: {skew}, at best {best}");
    }
}

#[test]
fn one_giant_among_many_is_made_up_for() {
    let mut costs = vec![20.0; 2_000];
    costs[77] = 2_000.0 * 4.0;
    let mut cluster = Cluster::new(Fleet::new(&costs), 3);
    let rounds = cluster.settle(6);
    assert!(rounds <= 3, "{rounds}");
    cluster.assert_level("three nodes");

    // The node that published the expensive target's cost leaves. The next owner must still know
    // the cost.
    let view = cluster.view();
    let giant = cluster.fleet.targets[77].0.clone();
    let owner = cluster.fleet.owner(&view, &giant).unwrap().to_owned();
    cluster.nodes.retain(|name, (learner, _)| {
        learner.observe(name, &view);
        *name != owner
    });
    let view = cluster.view();
    let heir = cluster.fleet.owner(&view, &giant).unwrap().to_owned();
    let is_listed = view.job(giant.job).unwrap().is_heavy(giant.spot.key);
    let (learner, _) = cluster.nodes.get_mut(&heir).unwrap();
    assert_eq!(learner.observe(&heir, &view), !is_listed);
    cluster.settle(6);
    cluster.assert_level("one left");
    cluster.join(5);
    cluster.settle(6);
    cluster.assert_level("another one joined");

    // The target becomes cheap, so its cost is no longer published individually.
    cluster.fleet.targets[77].1 = 20.0;
    cluster.settle(6);
    cluster.assert_level("it has shrunk");
    assert!(
        !cluster
            .view()
            .job(giant.job)
            .unwrap()
            .is_heavy(giant.spot.key)
    );
}

#[test]
fn noise_is_not_published() {
    let mut costs = vec![20.0; 2_000];
    costs[5] = 9_000.0;
    let mut cluster = Cluster::new(Fleet::new(&costs), 4);
    cluster.settle(6);
    for step in 0..20u32 {
        for (index, (_, cost)) in cluster.fleet.targets.iter_mut().enumerate() {
            let noise = ((index as u32 + step) % 7) as f32 / 7.0 - 0.5;
            *cost = costs[index] * (1.0 + 0.08 * noise);
        }
        assert_eq!(cluster.round(), 0, "step {step}");
    }
}

#[test]
fn equal_costs_are_published_once() {
    let mut cluster = Cluster::new(Fleet::new(&[7.0; 900]), 3);
    assert_eq!(cluster.round(), 3);
    for node in 3..8 {
        cluster.join(node);
        assert_eq!(cluster.round(), 1, "the new one only");
    }
    assert_eq!(cluster.settle(1), 0);
    let view = cluster.view();
    assert!(
        view.members()
            .iter()
            .all(|active| active.stage.heavy.iter().all(|t| !t.is_target()))
    );
}

#[test]
fn a_budget_is_published_at_once_and_respected() {
    let mut costs = vec![20.0; 3_000];
    costs[9] = 5_000.0;
    let mut cluster = Cluster::new(Fleet::new(&costs), 3);
    cluster.budget = 15_000;
    assert_eq!(
        *CostEstimator::default().published(15_000).unwrap(),
        [HeavyTarget::budget(15_000)]
    );
    cluster.settle(8);
    let view = cluster.view();
    let mut loads = BTreeMap::<&str, f64>::new();
    let mut refused = 0.0;
    for (target, cost) in &cluster.fleet.targets {
        match cluster.fleet.owner(&view, target) {
            Some(owner) => *loads.entry(owner).or_default() += f64::from(*cost),
            None => refused += f64::from(*cost),
        }
    }
    assert!(
        loads
            .values()
            .all(|load| (14_000.0..16_000.0).contains(load)),
        "{loads:?}"
    );
    assert!((18_000.0..22_000.0).contains(&refused), "{refused}");
}

/// With few targets, what a node measures depends much on which of them it has.
#[test]
fn small_fleets_of_mixed_costs_come_to_rest() {
    let mut restless = Vec::new();
    let mixes = [
        [12.0, 2.0, 2.0, 1.0],
        [40.0, 9.0, 3.0, 1.0],
        [9.0, 1.0, 1.0, 1.0],
    ];
    for (mix, shares) in mixes.iter().enumerate() {
        for scale in [0.108, 1.0, 50.0] {
            for (targets, nodes) in (12..100).step_by(7).zip([2, 3, 5].into_iter().cycle()) {
                let costs = Vec::from_iter((0..targets).map(|n| scale * shares[n % 4]));
                let mut cluster = Cluster::new(Fleet::new(&costs), nodes);
                // Some costs are dropped only after ten rounds, so one quiet round proves nothing.
                let published = Vec::from_iter((0..50).map(|_| {
                    let view = cluster.view();
                    let published = cluster.round();
                    cluster.fleet.earlier = (targets % 2 == 0).then_some(view);
                    published
                }));
                let last = published.iter().rposition(|count| *count > 0);
                restless.extend((last > Some(15)).then_some((mix, scale, targets, last)));
            }
        }
    }
    assert_eq!(restless, []);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(10))]

    #[test]
    fn any_costs_settle_at_one_level(
        seed: u64,
        nodes in 2usize..7,
        tail in 1.3f64..4.0,
        per_node in 2_000usize..3_000,
    ) {
        let unit = |n: u64| {
            let mixed = (seed ^ n).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (seed >> 7);
            (mixed.wrapping_mul(0xd6e8_feb8_6659_fd93) >> 11) as f64 / (1u64 << 53) as f64
        };
        let cost = |n: usize| {
            let cost = 20.0 * (1.0 - unit(n as u64)).powf(-1.0 / tail);
            cost.min(20_000.0) as f32
        };
        let costs: Vec<f32> = (0..nodes * per_node).map(cost).collect();
        let mut cluster = Cluster::new(Fleet::new(&costs), nodes);
        cluster.settle(12);
        cluster.assert_level("at first");
        cluster.join(nodes);
        cluster.settle(12);
        cluster.assert_level("after a join");
    }
}
