//! Defines the interface through which `Custody` queries a node's scrape jobs about handed-over
//! targets.

use ringscrape_cluster::fitness::unclaimed::{BorrowState, Owner};
use ringscrape_cluster::{Timeline, View};
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::Scrape;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The last scrapes of some targets, without values.
pub type LastScrapes = Vec<Arc<Scrape>>;

/// What a previous owner provides so that a node can scrape a target before its own discovery has
/// found it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct LentTarget {
    pub key: u64,
    pub job: String,
    /// Its labels before relabelling, without those that the job's settings give it.
    pub labels: Vec<(String, String)>,
}

/// The targets that a node has discovered, or has borrowed from their previous owners. Each
/// returned list has one item for each of the given scrapes.
pub trait TargetCatalog {
    /// Whether any job yields the scrape's target under the currently configured settings.
    fn has_target(&self, last: &Scrape) -> bool;
    /// Whether any job yields the target, by its configured settings or by older ones still in use.
    fn is_in_use(&self, key: u64) -> bool;
    /// The key and the owner of a target that replaces the scrape's target, because it has the same
    /// labels under another key.
    fn successor<'a>(&self, last: &Scrape, view: &'a View) -> Option<(u64, Option<&'a str>)>;
    /// The owner of each target in `view`, as far as this node has discovered the target.
    fn owners(&self, scrapes: &[Arc<Scrape>], view: &View) -> Vec<Owner>;
    /// The owner of each target's next slot after its scrape, if the target is discovered or
    /// borrowed.
    fn next_owners<'a>(
        &self,
        scrapes: &[Arc<Scrape>],
        timeline: &'a Timeline,
    ) -> Vec<Option<&'a str>> {
        self.next_owners_after(i64::MIN, scrapes, timeline)
    }
    /// Like `next_owners`, for the next slot that is also after `after_ms`.
    fn next_owners_after<'a>(
        &self,
        after_ms: i64,
        scrapes: &[Arc<Scrape>],
        timeline: &'a Timeline,
    ) -> Vec<Option<&'a str>>;
    /// The state of each target's loan, or `None` if the target is not borrowed.
    fn loans(&self, scrapes: &[Arc<Scrape>]) -> Vec<Option<BorrowState>>;
    /// Counts the slots between each of these scrapes and this node's first scrape of the target as
    /// missed.
    fn count_missed_slots(&mut self, scrapes: &[Arc<Scrape>]);
    /// The endpoints to which the jobs send, if all jobs send to the same ones.
    fn common_route(&self) -> Option<Arc<Route>>;
}

/// The value of a target's `job` label, which is usually the name of its job.
pub fn job_label(scrape: &Scrape) -> &str {
    let mut labels = scrape.target.labels.iter();
    let found = labels.find(|(name, _)| &**name == "job");
    found.map_or("", |(_, value)| value)
}

/// The key and the `job` label of each scrape's target, which identify it in requests between
/// nodes.
pub fn keys_and_jobs(scrapes: &[Arc<Scrape>]) -> Vec<(u64, String)> {
    let target = |last: &Arc<Scrape>| (last.target.key, job_label(last).to_owned());
    scrapes.iter().map(target).collect()
}

pub(crate) fn target_keys(scrapes: &[Arc<Scrape>]) -> Vec<u64> {
    scrapes.iter().map(|last| last.target.key).collect()
}
