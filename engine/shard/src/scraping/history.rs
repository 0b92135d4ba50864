//! Records what the pages show of each scrape: its stats, the body of an error response, and how
//! its series have changed.

use super::Scrapes;
use crate::targets::cardinality::changes::{EndedSeries, SeriesChange};
use crate::targets::recent::BodyStart;
use ringscrape_scrape::Outcome;
use std::sync::Arc;

impl Scrapes {
    /// Records a finished scrape. The target's `last_duration_s` must still be that of the previous
    /// scrape.
    pub(super) fn record_scrape(
        &mut self,
        index: usize,
        outcome: &Outcome,
        body_bytes: u64,
        body_start: BodyStart,
    ) {
        let entry = &mut self.targets[index];
        let is_up = outcome.error.is_none();
        let samples = outcome.stats.samples_scraped;
        let before_s = entry.last_duration_s;
        let before = entry
            .recent
            .push(&outcome.layout, samples, body_bytes, is_up, before_s);
        let target = &entry.target;
        let is_quoted = !is_up && !target.scrape_config.rules.is_stored();
        let start = is_quoted.then_some(body_start);
        self.error_bodies.set(target.key.0, start);
        if before
            .as_ref()
            .is_some_and(|before| Arc::ptr_eq(before, &outcome.layout))
        {
            return;
        }
        let now_ms = self.now.monotonic_ns / 1_000_000;
        let is_starting = self.series_changes.is_starting(now_ms, target.interval_ms);
        if entry.recent.has_preexisting_series || is_starting && before.is_none() {
            entry.recent.has_preexisting_series = !is_up;
        } else {
            let change = match &before {
                Some(before) => SeriesChange::to(before, outcome),
                None => SeriesChange {
                    old: &[],
                    new: &outcome.layout.runs,
                    ended: EndedSeries::Listed(&[]),
                },
            };
            self.series_changes
                .record(target.as_ref().into(), &change, now_ms);
        }
    }

    /// Notes that the series of a removed target have ended with `outcome`.
    pub(super) fn record_series_end(&mut self, index: usize, outcome: &Outcome) {
        let entry = &self.targets[index];
        let mut old = entry
            .recent
            .layout
            .as_ref()
            .map_or(&outcome.stale, |last| &last.runs);
        let origin = entry.target.as_ref().into();
        let now_ms = self.now.monotonic_ns / 1_000_000;
        // A target often fails before it is removed. The series that it had until then end too.
        let state = entry.known_state().filter(|_| !entry.recent.is_up());
        if let Some(last) = state.and_then(|state| state.last_successful()) {
            let new = &last.runs;
            let ended = EndedSeries::Listed(&[]);
            self.series_changes
                .record(origin, &SeriesChange { old, new, ended }, now_ms);
            old = new;
        }
        let new = &[];
        let ended = EndedSeries::Listed(old);
        self.series_changes
            .record(origin, &SeriesChange { old, new, ended }, now_ms);
        self.series_changes.forget_target(origin.key);
    }

    pub(super) fn record_error_body(&mut self, index: usize, bytes: &[u8]) {
        let entry = self.targets.get_mut(index);
        if let Some(running) = entry.and_then(|entry| entry.running.as_mut()) {
            running.body_start.push(bytes);
        }
    }

    /// Forgets old changes, and the bodies of targets that are gone.
    pub(super) fn sweep_history(&mut self, now_ms: u64) {
        self.series_changes.advance(now_ms);
        let targets = &self.targets;
        self.error_bodies.retain(|key| targets.find(key).is_some());
    }
}
