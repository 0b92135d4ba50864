//! Models the targets, the series that they expose, and the lists that discovery serves.

use super::{Ms, SECOND};
use crate::random::{Random, mix};
use ringscrape_cluster::member::JobId;
use ringscrape_cluster::{PlacementKey, Slots, TargetKey};

/// The scrape interval, except in long runs.
pub(super) const INTERVAL_MS: Ms = 2 * SECOND;
pub(super) const JOBS: usize = 2;
/// The number of targets, except in large runs.
pub(super) const INSTANCES: usize = 60;

/// A set of one target's series, as bits.
pub(super) type Series = u8;
/// The series that every scrape has, such as `up`.
pub(super) const AUTOMATIC: Series = 1;
/// A series that the target always exposes.
pub(super) const STEADY: Series = 2;
/// A series that comes and goes.
pub(super) const PASSING: Series = 4;

/// The names of the three, by bit. The queue knows a scrape's own `up` by the name that follows it.
pub(super) const SERIES_NAMES: [&str; 3] = ["up", "scrape_duration_seconds", "passing"];
pub(super) const TENANTS: [&str; 3] = ["a", "b", "c"];

/// An instance at one URL and with one set of labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) instance: usize,
    /// Whether it has the label that a rollout adds.
    pub(super) is_relabelled: bool,
    /// The hash of its labels. A new URL does not change it.
    pub(super) key: u64,
    pub(super) url: u64,
    pub(super) interval_ms: Ms,
}

impl Target {
    pub(super) fn job(&self) -> usize {
        job_of(self.instance)
    }

    pub(super) fn placement(&self) -> PlacementKey {
        PlacementKey::plain(TargetKey(self.key))
    }

    pub(super) fn slots(&self) -> Slots {
        Slots::new(TargetKey(self.key), self.interval_ms as u64)
    }

    /// The series of a successful scrape at this time.
    pub(super) fn exposed(&self, at_ms: Ms) -> Series {
        let is_there = (at_ms / (3 * self.interval_ms) + self.instance as Ms) % 2 == 0;
        AUTOMATIC | STEADY | if is_there { PASSING } else { 0 }
    }
}

pub(super) fn job_of(instance: usize) -> usize {
    instance % JOBS
}

pub(super) fn tenant_of(instance: usize) -> &'static str {
    TENANTS[instance % TENANTS.len()]
}

pub(super) fn job_id(job: usize) -> JobId {
    JobId(job as u64 + 1)
}

/// When an instance existed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Life {
    pub(super) added_ms: Ms,
    pub(super) removed_ms: Option<Ms>,
    /// Random numbers that stand for its labels and its present URL.
    labels: u64,
    url: u64,
}

/// Identifies a list that discovery has served.
pub(super) type ListId = usize;
pub(super) const EMPTY: ListId = 0;

/// All instances, and the history of the lists of them.
#[derive(Debug)]
pub(super) struct World {
    pub(super) interval_ms: Ms,
    pub(super) lives: Vec<Life>,
    /// Each list's instances and URLs.
    lists: Vec<Vec<(usize, u64)>>,
}

impl World {
    pub(super) fn new(count: usize, random: &mut Random, now_ms: Ms) -> Self {
        let mut world = Self {
            interval_ms: INTERVAL_MS,
            lives: Vec::new(),
            lists: vec![Vec::new()],
        };
        world.add(count, random, now_ms);
        world
    }

    /// Removes about a tenth of the instances, gives a fifth a new URL, and adds some.
    pub(super) fn change(&mut self, random: &mut Random, now_ms: Ms) {
        for life in self
            .lives
            .iter_mut()
            .filter(|life| life.removed_ms.is_none())
        {
            match random.below(10) {
                0 => life.removed_ms = Some(now_ms),
                1 | 2 => life.url = random.next(),
                _ => {}
            }
        }
        self.add(INSTANCES / 10, random, now_ms);
    }

    fn add(&mut self, count: usize, random: &mut Random, added_ms: Ms) {
        self.lives.extend((0..count).map(|_| Life {
            added_ms,
            removed_ms: None,
            labels: random.next(),
            url: random.next(),
        }));
        let lives = self.lives.iter().enumerate();
        let listed = lives.filter(|(_, life)| life.removed_ms.is_none());
        self.lists.push(
            listed
                .map(|(instance, life)| (instance, life.url))
                .collect(),
        );
    }

    pub(super) fn newest(&self) -> ListId {
        self.lists.len() - 1
    }

    /// A job's targets in a list, sorted by key.
    pub(super) fn targets(&self, list: ListId, job: usize, is_relabelled: bool) -> Vec<Target> {
        let all = self.lists[list].iter().map(|&(instance, url)| Target {
            instance,
            is_relabelled,
            key: mix(self.lives[instance].labels ^ u64::from(is_relabelled)),
            url,
            interval_ms: self.interval_ms,
        });
        let mut targets = Vec::from_iter(all.filter(|target| target.job() == job));
        targets.sort_unstable_by_key(|target| target.key);
        targets
    }
}
