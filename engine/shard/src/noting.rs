//! Notes of each scrape what the pages show: its figures, its error's body and how its series have
//! changed.

use crate::cardinality::changes::Change;
use crate::recent::BodyStart;
use crate::scrapes::Scrapes;
use ringscrape_scrape::Outcome;
use std::sync::Arc;

impl Scrapes {
    /// Notes a finished scrape. The target's `last_duration_s` must still be that of the one before.
    pub(super) fn note_scrape(
        &mut self,
        index: usize,
        outcome: &Outcome,
        body_bytes: u64,
        body_start: BodyStart,
    ) {
        let entry = &mut self.targets.slab[index];
        let (is_up, was_up) = (outcome.error.is_none(), entry.recent.is_up());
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
        let was_there = match before {
            None => is_starting || entry.recent.is_taken_over,
            Some(_) => is_starting && !(is_up && was_up),
        };
        if !was_there {
            let change = Change {
                old: before.as_ref().map_or(&[], |before| &before.runs),
                new: &outcome.layout.runs,
                // The series of a failed scrape are expected back.
                ended: if is_up { &outcome.stale } else { &[] },
            };
            self.changes.note(target.as_ref().into(), &change, now_ms);
        }
    }

    /// Notes that the series of a removed target have ended with `outcome`.
    pub(super) fn note_end(&mut self, index: usize, outcome: &Outcome) {
        let entry = &self.targets.slab[index];
        let change = Change {
            old: (entry.recent.layout.as_ref()).map_or(&outcome.stale, |last| &last.runs),
            new: &[],
            ended: &outcome.stale,
        };
        let now_ms = self.now.monotonic_ns / 1_000_000;
        self.changes
            .note(entry.target.as_ref().into(), &change, now_ms);
    }

    pub(super) fn note_error_body(&mut self, index: usize, bytes: &[u8]) {
        let entry = self.targets.slab.get_mut(index);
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
