//! Defines the limits that leave a target's new series out instead of failing its scrape.

/// The limits on a target's series.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SeriesLimits {
    /// `series_limit`, or the label `__series_limit__`; 0 = none.
    pub per_target: u32,
    /// `series_budget` of the job.
    pub job: Option<Budget>,
    /// `series_budget` of the stored configuration.
    pub config: Option<Budget>,
}

/// A number of series that many targets share, on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Budget {
    /// A stable hash of the name of the job or configuration.
    pub id: u64,
    /// The number of series; at least 1.
    pub series: u64,
}

impl Budget {
    /// Returns `None` for 0 series, which means no budget.
    pub fn new(id: u64, series: u64) -> Option<Self> {
        (series > 0).then_some(Self { id, series })
    }
}

impl SeriesLimits {
    /// Whether there is any limit.
    pub fn any(&self) -> bool {
        *self != Self::default()
    }

    /// Whether there is a limit that is shared with other targets.
    pub fn has_budget(&self) -> bool {
        self.job.is_some() || self.config.is_some()
    }
}
