//! Holds what all shards of a process have in common, also those that send an adopted WAL.

use crate::delivery::routing::Registry;
use crate::delivery::{Orphans, SharedDelivery};
use crate::memory::budget::Budget;
use crate::scraping::appended::AppendedSamples;
use crate::scraping::malformed::MalformedLines;
use ringscrape_remote_write::internal::Watermarks;
use ringscrape_wal::quota::Usage;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, LazyLock};

/// The state that shards share. Clones refer to the same state.
#[derive(Clone, Default)]
pub struct Shared {
    /// The memory budget.
    pub budget: Arc<Budget>,
    /// The lines that `lenient_parsing` has skipped.
    pub malformed: Arc<MalformedLines>,
    /// The samples of all scrapes.
    pub appended: Arc<AppendedSamples>,
    /// The CPU time that shards with targets have used, in microseconds.
    pub cpu_us: Arc<AtomicU64>,
    /// The size of the adopted WALs, which share the limit of the node's own.
    pub adopted_bytes: Arc<AtomicU64>,
    pub(crate) delivery: SharedDelivery,
    /// By storage path, the sizes of its WALs and the number of its shards' targets.
    pub(crate) wal_usages: Arc<Registry<PathBuf, Usage>>,
    pub(crate) target_counts: Arc<Registry<PathBuf, AtomicUsize>>,
}

impl Shared {
    /// The backlogs without a successor, as of the last request for the shards' stats.
    pub fn orphans(&self) -> &Orphans {
        &self.delivery.orphans
    }

    /// How far the backlogs of this process and its peers have been sent.
    #[doc(hidden)]
    pub fn watermarks(&self) -> &Watermarks {
        &self.delivery.watermarks
    }

    /// The value for entry points whose released signatures cannot take one. They pass it on.
    pub fn of_process() -> &'static Self {
        static SHARED: LazyLock<Shared> = LazyLock::new(Shared::default);
        &SHARED
    }
}
