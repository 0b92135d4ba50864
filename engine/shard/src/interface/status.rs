//! Defines the snapshot of a target that a shard reports for the API and the pages.

use ringscrape_target::Target;
use std::sync::Arc;

/// One active target as its shard sees it.
#[derive(Debug, Clone)]
pub struct TargetStatus {
    /// The target's labels and settings.
    pub target: Arc<Target>,
    /// Result of the last scrape.
    pub health: Health,
    /// Error of the last scrape, empty if it succeeded.
    pub last_error: String,
    /// Start of the last scrape, milliseconds since the Unix epoch.
    pub last_scrape_ms: Option<i64>,
    /// Duration of the last scrape in seconds.
    pub last_duration_s: f64,
}

impl TargetStatus {
    /// `job_name` of the target's job.
    pub fn job(&self) -> &str {
        &self.target.scrape_config.job_name
    }
}

/// Result of a target's last scrape.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Health {
    Unknown,
    Up,
    Down,
}

/// The metric metadata in a target's last body.
#[derive(Debug)]
pub struct TargetMetadata {
    /// The target that exposed the metadata.
    pub target: Arc<Target>,
    /// The series definitions, in blocks that each list their metric families. Targets with the
    /// same body share blocks.
    pub blocks: Vec<Arc<ringscrape_wal::definition::Block>>,
}
