//! Asks the shards for the health of all their targets.

use super::{InspectError, Shards, Walk};
use crate::Shard;
use crate::status::{Health, TargetStatus};
use crate::targets::TargetEntry;
use ringscrape_cluster::member::JobId;
use std::num::NonZeroI64;

/// The result of a target's last scrape, without its error.
#[derive(Debug, Clone, Copy)]
pub struct LastScrape {
    /// Whether it has succeeded.
    pub health: Health,
    /// How long it took.
    pub duration_us: u32,
    at_ms: Option<NonZeroI64>,
}

// A page of targets collects one for each target.
const _: () = assert!(size_of::<LastScrape>() <= 16);

impl LastScrape {
    /// The result of a scrape that began at `at_ms`.
    pub fn new(health: Health, at_ms: Option<i64>, duration_s: f64) -> Self {
        Self {
            health,
            duration_us: (duration_s * 1e6 + 0.5) as u32,
            at_ms: at_ms.and_then(NonZeroI64::new),
        }
    }

    /// When it began.
    pub fn at_ms(&self) -> Option<i64> {
        self.at_ms.map(NonZeroI64::get)
    }
}

impl Shards {
    /// Whether there is no shard to ask.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The last scrapes of all targets, by key. Of those that have had none, each shard gives the
    /// first `unknown_max`.
    pub async fn last_scrapes(
        &self,
        mut unknown_max: usize,
    ) -> Result<Vec<(u64, LastScrape)>, InspectError> {
        let last_scrape = move |entry: &TargetEntry| {
            if entry.health == Health::Unknown {
                unknown_max = unknown_max.checked_sub(1)?;
            }
            let last = LastScrape::new(entry.health, entry.last_scrape_ms(), entry.last_duration_s);
            Some((entry.target.key.0, last))
        };
        let mut parts = self.of_each(last_scrape).await?.into_iter();
        let mut all = parts.next().unwrap_or_default();
        parts.for_each(|part| all.extend(part));
        Ok(all)
    }

    /// The statuses of each shard's targets, or only of those of `job`.
    pub async fn statuses(
        &self,
        job: Option<JobId>,
    ) -> Result<Vec<Vec<TargetStatus>>, InspectError> {
        let is_wanted = move |entry: &TargetEntry| job.is_none_or(|job| job == entry.target.job);
        self.of_each(move |entry| is_wanted(entry).then(|| entry.status())?)
            .await
    }

    async fn of_each<T: Send + 'static>(
        &self,
        mut describe: impl FnMut(&TargetEntry) -> Option<T> + Clone + Send + 'static,
    ) -> Result<Vec<Vec<T>>, InspectError> {
        let begin = move || {
            let (mut walk, mut found) = (Walk::default(), Vec::new());
            move |shard: &Shard| {
                let targets = &shard.scrapes.targets;
                found.extend(walk.step(targets).filter_map(&mut describe));
                walk.has_ended(targets).then(|| std::mem::take(&mut found))
            }
        };
        self.ask_all(begin).await
    }
}
