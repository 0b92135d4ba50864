//! The part of a target's state that stays empty while its scrapes succeed and have neither
//! timestamps nor exemplars. It takes memory only while it is not empty.

use crate::last_times::LastTimes;
use crate::zero_samples::LastWritten;
use ringscrape_wal::definition as wal;
use std::collections::HashMap;
use std::ops::{Deref, DerefMut};
use std::sync::LazyLock;

/// All indices count the sample lines of the target's layout.
#[derive(Debug, Default)]
pub(crate) struct Rare {
    /// The indices of further sample lines, before `tracked_to`, that are not tracked for
    /// staleness. In ascending order.
    pub(crate) untracked: Vec<u32>,
    /// The ascending ranges of lines whose series will count towards `scrape_series_added` when
    /// their sample is next appended.
    pub(crate) counts_as_added: Vec<(u32, u32)>,
    /// The tracked series restored from the log after a restart, or from the previous owner's
    /// handover.
    pub(crate) restored: Vec<wal::Run>,
    /// The series that the target's previous owner knew, which do not count towards
    /// `scrape_series_added`. Cleared after the first successful scrape, because `layout` then
    /// holds the known series.
    pub(crate) taken_over: Vec<wal::Run>,
    pub(crate) times: LastTimes,
    /// The hash or timestamp of each series' last exemplar, keyed by the index of its first sample
    /// line.
    pub(crate) exemplars: HashMap<u32, u64>,
    /// The time of the last write for each sample line. Set only if the lines were last written at
    /// different times, and then used instead of `written_ms`.
    pub(crate) written_each_ms: Option<Box<[i64]>>,
    /// The last write time of each series. Only kept if the job writes a sample of 0 at each start
    /// timestamp.
    pub(crate) last_written: Option<Box<LastWritten>>,
    /// The indices of target labels whose values exceed `label_value_length_limit`.
    pub(crate) oversized: Vec<u16>,
}

/// Reads as an empty `Rare` until it is written.
#[derive(Debug, Default)]
pub(crate) struct RareOnDemand(Option<Box<Rare>>);

impl Rare {
    fn is_empty(&self) -> bool {
        // Without `..`, so that a new field cannot be forgotten.
        let Self {
            untracked,
            counts_as_added,
            restored,
            taken_over,
            times,
            exemplars,
            written_each_ms,
            last_written,
            oversized,
        } = self;
        untracked.is_empty()
            && counts_as_added.is_empty()
            && restored.is_empty()
            && taken_over.is_empty()
            && times.is_empty()
            && exemplars.is_empty()
            && written_each_ms.is_none()
            && last_written.is_none()
            && oversized.is_empty()
    }
}

impl RareOnDemand {
    pub(crate) fn free_if_empty(&mut self) {
        self.0.take_if(|rare| rare.is_empty());
    }
}

impl Deref for RareOnDemand {
    type Target = Rare;

    fn deref(&self) -> &Rare {
        static EMPTY: LazyLock<Rare> = LazyLock::new(Rare::default);
        self.0.as_deref().unwrap_or_else(|| &EMPTY)
    }
}

impl DerefMut for RareOnDemand {
    fn deref_mut(&mut self) -> &mut Rare {
        self.0.get_or_insert_default()
    }
}
