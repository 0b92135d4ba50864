//! Remembers the series that are expected to be refused, so that they are sent separately from the
//! rest.
//!
//! A series is a *suspect* from when one of its samples is dropped as refused until one is
//! accepted. Suspects are always sent, so a wrong suspicion ends by itself.

use super::reports::SHOWN_BYTES_MAX;
use crate::encode::wire::labels_text;
use crate::queue::batch::{Payload, Series};
use ahash::AHashMap;
use ringscrape_wal::scrape::Position;
use std::sync::Arc;

/// Series beyond this number are not remembered.
const SERIES_MAX: usize = 200_000;
/// A series is forgotten if it has had no sample for this long.
const UNSEEN_MS_MAX: u64 = 30 * 60_000;
const SWEEP_MS: u64 = 60_000;
/// A search for refused series lasts at most this long, since it holds newer samples back.
pub(super) const SEARCH_MS: u64 = 30_000;
/// The time from one search among suspects to the next.
const SEARCH_PAUSE_MS: u64 = 5 * 60_000;

/// A refused series, as the status page shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedSeries {
    /// The labels in exposition format, shortened.
    pub labels: Box<str>,
    /// The receiver's latest response for this series.
    pub answer: Arc<str>,
    /// How often the series was refused.
    pub times: u32,
}

impl RefusedSeries {
    /// Describes the payload's first series, which has been refused `before` if that is given.
    pub(super) fn of(payload: &Payload, response: String, before: Option<&Self>) -> Self {
        Self {
            labels: labels_text(&payload.first_labels(), SHOWN_BYTES_MAX).into(),
            answer: response.into(),
            times: before.map_or(1, |before| before.times.saturating_add(1)),
        }
    }
}

/// How likely a sample is to be refused. Only samples with the same level share a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suspicion {
    /// Release 0.2.0 has sent it, while it deferred other series of its target.
    SentBefore,
    Clear,
    Suspected,
    RefusedAlone,
}

#[derive(Debug, Default)]
struct Suspect {
    /// Its description for the status page, set once it has been refused in a request of its own.
    description: Option<Box<RefusedSeries>>,
    refused_ms: u64,
}

/// The positions from which a target's series were unsent when release 0.2.0 stopped.
#[derive(Debug, Default)]
pub(crate) struct DeferredSeries {
    /// By label hash.
    pub(crate) by_series: AHashMap<u64, Position>,
    pub(crate) others: Position,
}

/// The suspects of all targets, by target key and label hash.
#[derive(Debug, Default)]
pub(super) struct Suspects {
    targets: AHashMap<u64, AHashMap<u64, Suspect>>,
    series: usize,
    refused_alone: usize,
    /// The series that release 0.2.0 had deferred, by target key.
    pub(super) inherited: AHashMap<u64, DeferredSeries>,
    sweep_ms: u64,
    /// When the latest search among the suspects began.
    search_ms: Option<u64>,
}

impl Suspects {
    /// Whether any of these targets has suspects, or series that release 0.2.0 had deferred.
    pub(super) fn has_any_of(&self, targets: &[u64]) -> bool {
        let has = |key| self.targets.contains_key(key) || self.inherited.contains_key(key);
        (self.series > 0 || !self.inherited.is_empty()) && targets.iter().any(has)
    }

    pub(super) fn suspicion(&self, series: &Series) -> Suspicion {
        let record = &series.record;
        if let Some(unsent) = self.inherited.get(&record.target)
            && record.position < *unsent.by_series.get(&series.hash).unwrap_or(&unsent.others)
        {
            return Suspicion::SentBefore;
        }
        let of_target = self.targets.get(&record.target);
        match of_target.and_then(|of_target| of_target.get(&series.hash)) {
            None => Suspicion::Clear,
            Some(Suspect {
                description: None, ..
            }) => Suspicion::Suspected,
            Some(_) => Suspicion::RefusedAlone,
        }
    }

    pub(super) fn has(&self, series: &Series) -> bool {
        self.suspicion(series) >= Suspicion::Suspected
    }

    /// Whether a piece of suspects may be divided now. Otherwise a lasting refusal would use up the
    /// credit at each scrape.
    pub(super) fn may_search(&mut self, now_ms: u64) -> bool {
        let search_ms = &mut self.search_ms;
        search_ms.take_if(|since_ms| now_ms >= *since_ms + SEARCH_PAUSE_MS);
        now_ms < *search_ms.get_or_insert(now_ms) + SEARCH_MS
    }

    /// Notes that the series was in a piece that has been dropped.
    pub(super) fn add(&mut self, series: &Series, now_ms: u64) {
        let of_target = self.targets.get(&series.record.target);
        let is_new = !of_target.is_some_and(|of_target| of_target.contains_key(&series.hash));
        if !is_new || self.series < SERIES_MAX {
            self.series += usize::from(is_new);
            let own = self.targets.entry(series.record.target).or_default();
            own.entry(series.hash).or_default().refused_ms = now_ms;
        }
    }

    /// Notes that a suspect was refused in a `payload` of its own, which confirms that it is at
    /// fault.
    pub(super) fn confirm(&mut self, series: &Series, payload: &Payload, response: String) {
        let of_target = self.targets.get_mut(&series.record.target);
        if let Some(suspect) = of_target.and_then(|of_target| of_target.get_mut(&series.hash)) {
            let shown = RefusedSeries::of(payload, response, suspect.description.as_deref());
            self.refused_alone += usize::from(suspect.description.replace(shown.into()).is_none());
        }
    }

    /// Forgets a series because the receiver has accepted it.
    pub(super) fn accept(&mut self, series: &Series) {
        let target = series.record.target;
        let Some(own) = self.targets.get_mut(&target) else {
            return;
        };
        if let Some(suspect) = own.remove(&series.hash) {
            self.series -= 1;
            self.refused_alone -= usize::from(suspect.description.is_some());
        }
        if own.is_empty() {
            self.targets.remove(&target);
        }
    }

    /// Forgets all suspects, because new labels or a new receiver may get them accepted.
    pub(super) fn clear(&mut self) {
        *self = Self {
            inherited: std::mem::take(&mut self.inherited),
            ..Self::default()
        };
    }

    /// Forgets the series that their targets no longer expose.
    pub(super) fn sweep(&mut self, now_ms: u64) {
        if self.series == 0 || now_ms < self.sweep_ms {
            return;
        }
        self.sweep_ms = now_ms + SWEEP_MS;
        self.targets.retain(|_, target| {
            target.retain(|_, suspect| now_ms < suspect.refused_ms + UNSEEN_MS_MAX);
            !target.is_empty()
        });
        self.series = self.targets.values().map(|target| target.len()).sum();
        self.refused_alone = self.refused_series(None).count();
    }

    pub(super) fn refused_alone(&self) -> usize {
        self.refused_alone
    }

    /// The series that have been refused alone, of one target or of all.
    pub(super) fn refused_series(
        &self,
        target: Option<u64>,
    ) -> impl Iterator<Item = &RefusedSeries> {
        let all = self.targets.iter();
        let wanted = all.filter(move |(key, _)| target.is_none_or(|target| target == **key));
        wanted.flat_map(|(_, of_target)| {
            of_target
                .values()
                .filter_map(|suspect| suspect.description.as_deref())
        })
    }
}
