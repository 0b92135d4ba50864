//! Generates the simulated targets, with their keys, jobs, intervals and costs.

use crate::random::Random;
use ringscrape_cluster::member::JobId;
use ringscrape_cluster::{Slots, TargetKey};

/// A simulated target.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target {
    /// The key that decides the target's position on the hash ring and its offset within the scrape
    /// interval.
    pub(crate) key: TargetKey,
    /// Index into [`World::jobs`].
    pub(crate) job: usize,
    /// The scrape interval.
    pub(crate) interval_ms: u64,
    /// The target's cost, in samples per second.
    pub(crate) samples_per_s: f64,
}

/// All simulated targets. The first ones are "followed": each of their scheduled scrapes is
/// checked. The others only add load.
#[derive(Debug)]
pub(crate) struct World {
    /// The jobs that all nodes have, sorted.
    pub(crate) jobs: Vec<JobId>,
    pub(crate) targets: Vec<Target>,
    /// The number of targets for which every scheduled scrape is checked.
    pub(crate) followed: usize,
    /// The longest scrape interval.
    pub(crate) interval_ms_max: u64,
}

/// The targets' scrape intervals: short ones reveal a gap sooner, long ones are realistic.
const INTERVALS_MS: [u64; 5] = [1_000, 2_000, 5_000, 10_000, 15_000];
const JOBS: usize = 3;
/// The number of series of the smallest targets.
const SERIES_MIN: f64 = 20.0;
/// The exponent of the Pareto distribution from which the targets' sizes are drawn.
const TAIL: f64 = 1.2;

impl World {
    /// Generates random targets. Each costs at most a quarter of the mean load of `nodes` nodes,
    /// since a larger one could not be placed evenly.
    pub(crate) fn new(random: &mut Random, targets: usize, followed: usize, nodes: usize) -> Self {
        let mut jobs: Vec<JobId> = (0..JOBS).map(|n| JobId::new(&format!("job-{n}"))).collect();
        jobs.sort_unstable();
        let mut targets: Vec<Target> = (0..targets)
            .map(|_| {
                let interval_ms = INTERVALS_MS[random.below(INTERVALS_MS.len() as u64) as usize];
                let series = SERIES_MIN * (1.0 - random.unit()).powf(-1.0 / TAIL);
                Target {
                    key: TargetKey(random.next()),
                    job: random.below(JOBS as u64) as usize,
                    interval_ms,
                    samples_per_s: series * 1_000.0 / interval_ms as f64,
                }
            })
            .collect();
        let total: f64 = targets.iter().map(|target| target.samples_per_s).sum();
        let most = total / nodes.max(1) as f64 / 4.0;
        for target in &mut targets {
            target.samples_per_s = target.samples_per_s.min(most);
        }
        Self {
            jobs,
            followed: followed.min(targets.len()),
            targets,
            interval_ms_max: INTERVALS_MS.into_iter().max().unwrap_or_default(),
        }
    }

    /// The targets for which every scheduled scrape is checked.
    pub(crate) fn followed(&self) -> &[Target] {
        &self.targets[..self.followed]
    }
}

impl Target {
    /// The target's scrape times.
    pub(crate) fn slots(&self) -> Slots {
        Slots::new(self.key, self.interval_ms)
    }
}
