//! Notes of each scrape what the pages show: its figures, its error's body and how its series have
//! changed.

use super::Scrapes;
use crate::targets::cardinality::changes::{Change, Ended};
use crate::targets::recent::BodyStart;
use ringscrape_scrape::Outcome;
use std::sync::Arc;

impl Scrapes {
    /// Notes a finished scrape. `last_duration_s` must still be that of the one before.
    pub(super) fn note_scrape(
        &mut self,
        index: usize,
        outcome: &Outcome,
        body_bytes: u64,
        body_start: BodyStart,
    ) {
        let entry = &mut self.targets[index];
        let is_up = outcome.error.is_none();
        let figures = (outcome.stats.samples_scraped, body_bytes, is_up);
        let before_s = entry.last_duration_s;
        let before = entry.recent.push(&outcome.layout, figures, before_s);
        let target = &entry.target;
        let is_quoted = !is_up && !target.scrape_config.rules.is_stored();
        let start = is_quoted.then_some(body_start);
        self.error_bodies.set(target.key.0, start);
        if (before.as_ref()).is_some_and(|before| Arc::ptr_eq(before, &outcome.layout)) {
            return;
        }
        let now_ms = self.now.monotonic_ns / 1_000_000;
        let is_starting = self.changes.is_starting(now_ms, target.interval_ms);
        if entry.recent.was_there || is_starting && before.is_none() {
            entry.recent.was_there = !is_up;
        } else {
            let change = match &before {
                Some(before) => Change::to(before, outcome),
                None => Change {
                    old: &[],
                    new: &outcome.layout.runs,
                    ended: Ended::Listed(&[]),
                },
            };
            self.changes.note(target.as_ref().into(), &change, now_ms);
        }
    }

    /// Notes that the series of a removed target have ended with `outcome`.
    pub(super) fn note_end(&mut self, index: usize, outcome: &Outcome) {
        let entry = &self.targets[index];
        let mut old = (entry.recent.layout.as_ref()).map_or(&outcome.stale, |last| &last.runs);
        let (origin, now_ms) = (
            entry.target.as_ref().into(),
            self.now.monotonic_ns / 1_000_000,
        );
        // A target often fails before it is removed. The series that it had until then end too.
        let state = entry.known_state().filter(|_| !entry.recent.is_up());
        if let Some(last) = state.and_then(|state| state.last_successful()) {
            let (new, ended) = (&last.runs, Ended::Listed(&[]));
            self.changes
                .note(origin, &Change { old, new, ended }, now_ms);
            old = new;
        }
        let (new, ended) = (&[], Ended::Listed(old));
        self.changes
            .note(origin, &Change { old, new, ended }, now_ms);
        self.changes.forget_target(origin.key);
    }

    pub(super) fn note_error_body(&mut self, index: usize, bytes: &[u8]) {
        let entry = self.targets.get_mut(index);
        if let Some(running) = entry.and_then(|entry| entry.running.as_mut()) {
            running.body_start.push(bytes);
        }
    }

    /// Forgets old changes, and the bodies of targets that are gone.
    pub(super) fn sweep_notes(&mut self, now_ms: u64) {
        self.changes.advance(now_ms);
        let targets = &self.targets;
        self.error_bodies.retain(|key| targets.find(key).is_some());
    }
}
