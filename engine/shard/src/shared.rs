//! Holds what all shards of a process have in common, also those that send an adopted log.

use crate::delivery::{Commons, Orphans};
use crate::memory::budget::Budget;
use crate::scraping::appended::Appended;
use crate::scraping::malformed::MalformedLines;
use ringscrape_remote_write::internal::Fronts;
use std::sync::{Arc, LazyLock};

/// The state that shards share. Clones refer to the same state.
#[derive(Clone, Default)]
pub struct Shared {
    /// The memory budget.
    pub budget: Arc<Budget>,
    /// The lines that `lenient_parsing` has skipped.
    pub malformed: Arc<MalformedLines>,
    /// The samples of all scrapes.
    pub appended: Arc<Appended>,
    pub(crate) delivery: Commons,
}

impl Shared {
    /// The backlogs without a successor, as of the last question for the shards' figures.
    pub fn orphans(&self) -> &Orphans {
        &self.delivery.orphans
    }

    /// How far the backlogs of this process and its peers have been sent.
    #[doc(hidden)]
    pub fn fronts(&self) -> &Fronts {
        &self.delivery.fronts
    }

    /// The value for entry points whose released signatures cannot take one. They pass it on.
    pub fn of_process() -> &'static Self {
        static SHARED: LazyLock<Shared> = LazyLock::new(Shared::default);
        &SHARED
    }
}
