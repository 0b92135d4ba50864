//! Defines what custody asks a node's jobs about handed-over targets.

use ringscrape_cluster::fitness::unclaimed::{Loan, Owner};
use ringscrape_cluster::{Timeline, View};
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::Scrape;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The last scrapes of some targets, without values.
pub type Scrapes = Vec<Arc<Scrape>>;

/// What is needed to scrape a target.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Lent {
    pub key: u64,
    pub job: String,
    /// Its labels before relabelling, without those that the job's settings give it.
    pub labels: Vec<(String, String)>,
}

/// The targets that a node has found or borrowed. Each list has one item for each of the scrapes.
pub trait Catalog {
    /// Whether the configured settings of any job yield the target.
    fn has(&self, last: &Scrape) -> bool;
    /// Whether any job yields the target, by its configured settings or by older ones still in use.
    fn is_in_use(&self, key: u64) -> bool;
    /// The key and the owner of another target with the same labels.
    fn successor<'a>(&self, last: &Scrape, view: &'a View) -> Option<(u64, Option<&'a str>)>;
    /// The owners that `view` gives the found targets.
    fn owners(&self, scrapes: &[Arc<Scrape>], view: &View) -> Vec<Owner>;
    /// The owners of the slots after these scrapes, for the found and the borrowed targets.
    fn next_owners<'a>(&self, scrapes: &[Arc<Scrape>], of: &'a Timeline) -> Vec<Option<&'a str>>;
    /// What has become of the borrowed targets.
    fn loans(&self, scrapes: &[Arc<Scrape>]) -> Vec<Option<Loan>>;
    /// Counts the slots between these scrapes and the node's first ones as missed.
    fn count_missed(&mut self, scrapes: &[Arc<Scrape>]);
    /// The endpoints of the jobs, if all have the same.
    fn only_route(&self) -> Option<Arc<Route>>;
}

/// The value of a target's `job` label, which is usually the name of its job.
pub fn job_label(scrape: &Scrape) -> &str {
    let mut labels = scrape.target.labels.iter();
    let found = labels.find(|(name, _)| &**name == "job");
    found.map_or("", |(_, value)| value)
}

/// How questions between nodes name targets.
pub fn keys_and_jobs(scrapes: &[Arc<Scrape>]) -> Vec<(u64, String)> {
    let target = |last: &Arc<Scrape>| (last.target.key, job_label(last).to_owned());
    scrapes.iter().map(target).collect()
}

pub(crate) fn keys(scrapes: &[Arc<Scrape>]) -> Vec<u64> {
    scrapes.iter().map(|last| last.target.key).collect()
}
