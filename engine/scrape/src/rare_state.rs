//! The part of a target's state that stays empty while its scrapes succeed and have neither
//! timestamps nor exemplars. It takes memory only while it is not empty.

use crate::last_times::LastTimestamps;
use crate::zero_samples::LastWriteTimes;
use ringscrape_wal::definition as wal;
use std::collections::HashMap;
use std::ops::{Deref, DerefMut};
use std::sync::LazyLock;

/// All indices count the sample lines of the target's layout.
#[derive(Debug, Default)]
pub(crate) struct RareState {
    /// The indices of further sample lines, before `tracked_to`, that are not tracked for
    /// staleness. In ascending order.
    pub(crate) untracked: Vec<u32>,
    /// The ascending ranges of lines whose series will count towards `scrape_series_added` when
    /// their sample is next appended.
    pub(crate) counts_as_added: Vec<(u32, u32)>,
    /// The tracked series restored from the WAL after a restart, or from the previous owner's
    /// handover.
    pub(crate) restored: Vec<wal::Run>,
    /// The series that the target's previous owner knew, which do not count towards
    /// `scrape_series_added`. Cleared after the first successful scrape, because `layout` then
    /// holds the known series.
    pub(crate) taken_over: Vec<wal::Run>,
    pub(crate) times: LastTimestamps,
    /// The hash or timestamp of each series' last exemplar, keyed by the index of its first sample
    /// line.
    pub(crate) exemplars: HashMap<u32, u64>,
    /// The time of the last write for each sample line. Set only if the lines were last written at
    /// different times, and then used instead of `written_ms`.
    pub(crate) written_per_line_ms: Option<Box<[i64]>>,
    /// The last write time of each series. Only kept if the job writes a sample of 0 at each start
    /// timestamp.
    pub(crate) last_written: Option<Box<LastWriteTimes>>,
    /// The indices of target labels whose values exceed `label_value_length_limit`.
    pub(crate) oversized_labels: Vec<u16>,
}

/// Reads as an empty `RareState` until it is written.
#[derive(Debug, Default)]
pub(crate) struct LazyRareState(Option<Box<RareState>>);

impl RareState {
    fn is_empty(&self) -> bool {
        // Without `..`, so that a new field cannot be forgotten.
        let Self {
            untracked,
            counts_as_added,
            restored,
            taken_over,
            times,
            exemplars,
            written_per_line_ms,
            last_written,
            oversized_labels: oversized,
        } = self;
        untracked.is_empty()
            && counts_as_added.is_empty()
            && restored.is_empty()
            && taken_over.is_empty()
            && times.is_empty()
            && exemplars.is_empty()
            && written_per_line_ms.is_none()
            && last_written.is_none()
            && oversized.is_empty()
    }
}

impl LazyRareState {
    pub(crate) fn free_if_empty(&mut self) {
        self.0.take_if(|rare| rare.is_empty());
    }
}

impl Deref for LazyRareState {
    type Target = RareState;

    fn deref(&self) -> &RareState {
        static EMPTY: LazyLock<RareState> = LazyLock::new(RareState::default);
        self.0.as_deref().unwrap_or_else(|| &EMPTY)
    }
}

impl DerefMut for LazyRareState {
    fn deref_mut(&mut self) -> &mut RareState {
        self.0.get_or_insert_default()
    }
}
