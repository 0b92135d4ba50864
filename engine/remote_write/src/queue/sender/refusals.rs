//! Remembers the series that were in refused requests, and for how long each is left out.
//!
//! All of them are *suspects*, which are sent in a request of their own so that they cannot harm
//! other series. One that the receiver refuses alone in two scrapes is left out for a minute, and
//! is a mere suspect again afterwards.

use super::reports::SHOWN_BYTES_MAX;
use crate::encode::wire::labels_text;
use crate::queue::batch::{Payload, Repeat, Series};
use ahash::AHashMap;
use std::ops::Range;
use std::sync::Arc;

/// This counts in the time of scrapes, so that a backlog loses no more than current samples do.
const LEFT_OUT_MS: i64 = 60_000;
/// Series beyond this number are not remembered.
const SERIES_MAX: usize = 200_000;
/// A series is forgotten if it has had no sample for this long.
const UNSEEN_MS_MAX: u64 = 30 * 60_000;
const SWEEP_MS: u64 = 60_000;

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
    pub(super) fn of(payload: &Payload, answer: String, before: Option<&Self>) -> Self {
        Self {
            labels: labels_text(&payload.first_labels(), SHOWN_BYTES_MAX).into(),
            answer: answer.into(),
            times: before.map_or(1, |before| before.times.saturating_add(1)),
        }
    }
}

#[derive(Debug, Default)]
struct Suspect {
    /// Set once it has been refused alone.
    shown: Option<Box<RefusedSeries>>,
    /// The times of the scrapes from which it is left out.
    left_out: Range<i64>,
    refused_ms: u64,
}

/// The suspects of all targets, by target key and label hash.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    targets: AHashMap<u64, AHashMap<u64, Suspect>>,
    series: usize,
    /// How many of them have been refused alone.
    blamed: usize,
    sweep_ms: u64,
    /// The most that the receiver has tolerated in a request that was sent again after a refusal.
    tolerated: Repeat,
}

impl Refusals {
    /// Whether the receiver is known not to refuse samples merely for being repeated in this way.
    pub(super) fn tolerates(&self, repeat: Repeat) -> bool {
        repeat <= self.tolerated
    }

    pub(super) fn note_tolerated(&mut self, repeat: Repeat) {
        self.tolerated = self.tolerated.max(repeat);
    }

    pub(super) fn forget_tolerated(&mut self) {
        self.tolerated = Repeat::No;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.targets.is_empty()
    }

    pub(super) fn has_target(&self, target: u64) -> bool {
        self.targets.contains_key(&target)
    }

    /// Whether the target has no suspects, although there is room for them.
    pub(super) fn could_add_target(&self, target: u64) -> bool {
        !self.has_target(target) && self.series < SERIES_MAX
    }

    /// Whether any of the payload's targets has suspects.
    pub(super) fn concern(&self, payload: &Payload) -> bool {
        !self.is_empty() && payload.slices.iter().any(|one| self.has_target(one.target))
    }

    fn get(&self, series: &Series) -> Option<&Suspect> {
        self.targets.get(&series.record.target)?.get(&series.hash)
    }

    pub(super) fn is_suspect(&self, series: &Series) -> bool {
        self.get(series).is_some()
    }

    /// Whether the series has been refused alone, and not accepted since.
    pub(super) fn is_blamed(&self, series: &Series) -> bool {
        self.get(series).is_some_and(|one| one.shown.is_some())
    }

    pub(super) fn is_left_out(&self, series: &Series) -> bool {
        let scraped_ms = series.record.timestamp_ms;
        (self.get(series)).is_some_and(|one| one.left_out.contains(&scraped_ms))
    }

    /// Notes that the series was in a refused request.
    pub(super) fn suspect(&mut self, series: &Series, now_ms: u64) {
        let is_new = !self.is_suspect(series);
        if !is_new || self.series < SERIES_MAX {
            self.series += usize::from(is_new);
            let own = self.targets.entry(series.record.target).or_default();
            own.entry(series.hash).or_default().refused_ms = now_ms;
        }
    }

    /// Notes that a suspect, which is all that `payload` has, was refused for what it is.
    pub(super) fn blame(&mut self, series: &Series, payload: &Payload, answer: String) {
        let own = self.targets.get_mut(&series.record.target);
        let Some(suspect) = own.and_then(|own| own.get_mut(&series.hash)) else {
            return;
        };
        let shown = RefusedSeries::of(payload, answer, suspect.shown.as_deref());
        let scraped_ms = series.record.timestamp_ms;
        match suspect.shown.replace(shown.into()) {
            Some(_) => suspect.left_out = scraped_ms..scraped_ms + LEFT_OUT_MS,
            // Only this one sample may have been at fault.
            None => self.blamed += 1,
        }
    }

    /// Forgets a series because the receiver has accepted it. Returns whether it was a suspect.
    pub(super) fn accept(&mut self, series: &Series) -> bool {
        let target = series.record.target;
        let own = self.targets.get_mut(&target);
        let Some(suspect) = own.and_then(|own| own.remove(&series.hash)) else {
            return false;
        };
        self.series -= 1;
        self.blamed -= usize::from(suspect.shown.is_some());
        if self.targets[&target].is_empty() {
            self.targets.remove(&target);
        }
        true
    }

    /// Leaves nothing out any more, because the receiver may be another one now.
    pub(super) fn doubt(&mut self) {
        (self.tolerated, self.blamed) = (Repeat::No, 0);
        for suspect in self.targets.values_mut().flat_map(|own| own.values_mut()) {
            (suspect.shown, suspect.left_out) = (None, 0..0);
        }
    }

    /// Forgets the series that their targets no longer expose.
    pub(super) fn sweep(&mut self, now_ms: u64) {
        if self.is_empty() || now_ms < self.sweep_ms {
            return;
        }
        self.sweep_ms = now_ms + SWEEP_MS;
        self.targets.retain(|_, own| {
            own.retain(|_, one| now_ms < one.refused_ms + UNSEEN_MS_MAX);
            !own.is_empty()
        });
        self.series = self.targets.values().map(|own| own.len()).sum();
        self.blamed = self.shown(None).count();
    }

    pub(super) fn blamed(&self) -> usize {
        self.blamed
    }

    /// The series that have been refused alone, of one target or of all.
    pub(super) fn shown(&self, target: Option<u64>) -> impl Iterator<Item = &RefusedSeries> {
        let all = self.targets.iter();
        let wanted = all.filter(move |(key, _)| target.is_none_or(|target| target == **key));
        wanted.flat_map(|(_, own)| own.values().filter_map(|one| one.shown.as_deref()))
    }
}
