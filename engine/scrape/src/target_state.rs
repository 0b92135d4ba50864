//! The state that a target keeps between scrapes: the lines of its last body, and the series that
//! get a staleness marker when they disappear.

use crate::admission::AdmissionState;
use crate::matcher::{Derivation, Layout, SeriesRules, Tables, push_run};
use crate::outcome::{NEVER_MS, Outcome};
use crate::rare_state::LazyRareState;
use ringscrape_model::settings::ScrapeRules;
use ringscrape_wal::definition as wal;
use ringscrape_wal::scrape::{Scrape, Sides};
use std::rc::Rc;
use std::sync::Arc;

/// One target's state: the lines that its next body is expected to have (`layout`), and the series
/// tracked for staleness.
///
/// All indices count the sample lines of `layout`. Usually all these lines are tracked and the
/// lists are empty. After a scrape whose body was invalid or over a limit, the layout is the part
/// of the body that was read, followed by the rest of the previous layout, and it is only partly
/// tracked.
#[derive(Debug)]
pub struct TargetState {
    pub(super) target: Arc<wal::Target>,
    pub(super) rules: Arc<ScrapeRules>,
    /// Relabels this target's lines. Fetched from `Tables` on first use, and reset to `None` when
    /// the rules change.
    pub(super) derivation: Option<Rc<Derivation>>,
    pub(super) layout: Option<Rc<Layout>>,
    /// Sample lines at or after this index are not tracked for staleness.
    pub(super) tracked_to: u32,
    /// Whether lines with an explicit timestamp are tracked for staleness too.
    pub(super) tracks_timestamped: bool,
    /// Whether the layout comes from a scrape whose body was invalid or over a limit.
    pub(super) is_from_failed_scrape: bool,
    /// When a sample or staleness marker was last written for the lines without an explicit
    /// timestamp.
    pub(super) written_ms: i64,
    /// The number of sample lines in the last successful scrape that had a body.
    pub(super) successful_len: u32,
    /// Whether any scrape has been recorded, so that the automatic series (`up`, `scrape_*`) exist.
    pub(super) has_reported: bool,
    pub(super) rare: LazyRareState,
    /// Set if the target has a limit on series.
    pub(super) admitted: Option<Box<AdmissionState>>,
}

impl TargetState {
    /// Creates the state of a target that has not been scraped yet.
    pub fn new(target: Arc<wal::Target>, rules: Arc<ScrapeRules>) -> Self {
        let mut state = Self {
            admitted: AdmissionState::for_rules(&rules, None),
            target,
            rules,
            derivation: None,
            layout: None,
            tracked_to: 0,
            tracks_timestamped: false,
            is_from_failed_scrape: false,
            written_ms: NEVER_MS,
            successful_len: 0,
            has_reported: false,
            rare: LazyRareState::default(),
        };
        state.rare.oversized_labels = oversized_labels(&state.target, &state.rules);
        state.free_unused();
        state
    }

    /// The target's labels and key.
    pub fn target(&self) -> &Arc<wal::Target> {
        &self.target
    }

    /// The blocks of the last body, which hold the metadata of its metric families.
    pub fn blocks(&self) -> Vec<Arc<wal::Block>> {
        let runs = self.layout.iter().flat_map(|layout| &layout.runs);
        let mut seen = ahash::AHashSet::new();
        let blocks = runs.flat_map(|run| &run.derived.blocks);
        blocks
            .filter(|block| seen.insert(block.id))
            .cloned()
            .collect()
    }

    /// Sets the rules for the next scrape. Series whose labels stay the same get no staleness
    /// marker.
    pub fn set_rules(&mut self, rules: Arc<ScrapeRules>) {
        if Arc::ptr_eq(&self.rules, &rules) {
            return;
        }
        let keeps_cache = SeriesRules::of(&self.rules) == SeriesRules::of(&rules)
            && self.rules.honor_timestamps == rules.honor_timestamps
            && self.rules.track_timestamps_staleness == rules.track_timestamps_staleness;
        if !keeps_cache {
            // As in Prometheus, which starts a new scrape cache here, all series count towards
            // `scrape_series_added` once more.
            let len = self.layout.as_ref().map_or(0, |layout| layout.len());
            self.rare.counts_as_added = if len > 0 { vec![(0, len)] } else { Vec::new() };
            self.rare.times.clear();
            self.rare.exemplars.clear();
            self.written_ms = NEVER_MS;
            self.rare.written_per_line_ms = None;
        }
        self.rare.oversized_labels = oversized_labels(&self.target, &rules);
        let had_limit = self.admitted.is_some();
        self.admitted = AdmissionState::for_rules(&rules, self.admitted.take());
        if !had_limit
            && !self.is_from_failed_scrape
            && let Some(admitted) = &mut self.admitted
            && let Some(layout) = &self.layout
        {
            // Admit the existing series, or a new budget would go to the targets that happen to be
            // scraped first.
            admitted.admit_existing(layout.record_plan().layout.clone());
        }
        self.rules = rules;
        self.derivation = None;
    }

    /// Restores the tracked series from the target's last record in the WAL. Returns `false` and
    /// does nothing after the first scrape, or if the record's target has different labels.
    pub fn restore(&mut self, scrape: &Scrape) -> bool {
        if self.has_reported || scrape.target.series_labels() != self.target.series_labels() {
            return false;
        }
        self.rare.taken_over.clear();
        if let Some(admitted) = &mut self.admitted {
            admitted.inherit(scrape);
        }
        if self.rules.start_timestamps.as_zero_samples {
            self.rare
                .last_written
                .get_or_insert_default()
                .restore(scrape);
        }
        let mut hidden: Vec<u32> = Vec::new();
        if let Some(sides) = &scrape.sides {
            // A handover, which has no values, skips the series that are not tracked. A record also
            // skips repeated samples and does not tell them apart, so a marker may come twice.
            if scrape.values.is_empty() || !self.rules.track_timestamps_staleness {
                hidden.extend(&sides.skipped);
            }
            if !self.rules.track_timestamps_staleness {
                hidden.extend(sides.timestamps.iter().map(|side| side.index));
            }
            hidden.sort_unstable();
        }
        self.rare.restored.clear();
        // Leave out the last run of series, which holds the automatic ones (`up`, `scrape_*`).
        let exposed = scrape
            .layout
            .runs
            .split_last()
            .map_or(&[][..], |(_, exposed)| exposed);
        let mut position = 0;
        for run in exposed {
            for index in run.from..run.to {
                if hidden.binary_search(&position).is_err() {
                    push_run(&mut self.rare.restored, &run.block, index, index + 1);
                }
                position += 1;
            }
        }
        true
    }

    /// Returns a record to write before `outcome`, with a sample of 0 at the start timestamp of
    /// each series that has just started, if the job enables these zero samples. Call it for every
    /// scrape. If they are enabled, it also strips the start timestamps from `outcome`, unless the
    /// job stores start timestamps.
    pub fn zero_samples(&mut self, outcome: &mut Outcome) -> Option<Outcome> {
        let wanted = self.rules.start_timestamps;
        if !wanted.as_zero_samples {
            return None;
        }
        let zeros = self
            .rare
            .last_written
            .get_or_insert_default()
            .zeros(&self.target, outcome);
        if let Some(sides) = outcome.sides.as_mut().filter(|_| !wanted.stored) {
            sides.start_timestamps = Vec::new();
        }
        outcome.sides.take_if(|sides| **sides == Sides::default());
        zeros
    }

    /// The `Derivation`, which relabels this target's lines and caches the results. Looked up on
    /// first use.
    pub(super) fn derivation(&mut self, tables: &mut Tables) -> Rc<Derivation> {
        let made = self
            .derivation
            .get_or_insert_with(|| tables.derivation(&self.target, &self.rules));
        made.clone()
    }

    /// Whether the target is in its steady state: every line is tracked for staleness, none is new
    /// for `scrape_series_added`, and nothing is left over from a failed scrape, a restart or
    /// explicit timestamps.
    pub(super) fn is_steady(&self) -> bool {
        let len = self.layout.as_ref().map_or(0, |layout| layout.len());
        self.tracked_to == len
            && !self.is_from_failed_scrape
            && self.rare.untracked.is_empty()
            && self.rare.counts_as_added.is_empty()
            && self.rare.restored.is_empty()
            && self.rare.times.is_empty()
            && self.rare.written_per_line_ms.is_none()
    }

    /// For each stale series that has explicit timestamps, records the time of its staleness marker
    /// as its last timestamp. `stale` holds indices of sample lines.
    pub(super) fn note_markers(&mut self, layout: &Layout, stale: &[u32], timestamp_ms: i64) {
        if layout.timestamped.is_empty() && self.rare.times.is_empty() {
            return;
        }
        for &line_index in stale {
            let series = layout.first_line_of_series(line_index);
            if layout.has_timestamp(line_index) || self.rare.times.get(series).is_some() {
                self.rare.times.set(series, timestamp_ms);
            }
        }
    }

    /// When the series of sample line `raw`, which has no explicit timestamp, was last written.
    pub(super) fn written_ms(&self, line_index: u32) -> Option<i64> {
        let written = match &self.rare.written_per_line_ms {
            Some(each) => each[line_index as usize],
            None => self.written_ms,
        };
        (written != NEVER_MS).then_some(written)
    }
}

#[doc(hidden)]
impl TargetState {
    /// Frees the state that only unusual scrapes need, if it is empty. Call it after a scrape.
    pub fn free_unused(&mut self) {
        self.rare.free_if_empty();
    }

    /// Replaces the target's labels and key, and returns the old ones. A caller that takes them out
    /// between scrapes must put back equal ones with the same ID. Only the attributes may change,
    /// and then the ID must be new.
    pub fn replace_target(&mut self, target: Arc<wal::Target>) -> Arc<wal::Target> {
        std::mem::replace(&mut self.target, target)
    }

    /// The admission state, if the target has a series limit.
    pub fn admitted(&self) -> Option<&AdmissionState> {
        self.admitted.as_deref()
    }

    /// Like [`TargetState::restore`], but only marks the series as admitted under the series limit.
    /// The list may be out of date, so it must cause no staleness markers.
    pub fn restore_admitted(&mut self, scrape: &Scrape) {
        if let Some(admitted) = &mut self.admitted
            && !self.has_reported
            && scrape.target.series_labels() == self.target.series_labels()
        {
            admitted.inherit(scrape);
        }
    }

    /// Admits the series of an older record first in the next successful scrape, even ahead of the
    /// currently admitted series. Does nothing if the record's target has different labels.
    pub fn prioritise_series(&mut self, record: Arc<Scrape>) {
        if let Some(admitted) = &mut self.admitted
            && record.target.series_labels() == self.target.series_labels()
        {
            admitted.set_priority_record(record);
        }
    }

    /// Like [`TargetState::admitted`], but mutable.
    pub fn admitted_mut(&mut self) -> Option<&mut AdmissionState> {
        self.admitted.as_deref_mut()
    }

    /// Forgets when the series were last written, because the clock has been set back. Their next
    /// samples and staleness markers are then not dropped as out of order.
    pub fn forget_times(&mut self) {
        self.rare.times.clear();
        self.written_ms = NEVER_MS;
        self.rare.written_per_line_ms = None;
    }

    /// Frees the lines of the last body. Call it only after `fail`, which has ended their series.
    pub fn forget_lines(&mut self) {
        *self = Self {
            has_reported: self.has_reported,
            ..Self::new(self.target.clone(), self.rules.clone())
        };
    }
}

fn oversized_labels(target: &wal::Target, rules: &ScrapeRules) -> Vec<u16> {
    let limit = rules.label_value_length_limit;
    let labels = target.series_labels().iter().enumerate();
    labels
        .filter(|(_, (_, value))| limit > 0 && value.len() as u64 > limit)
        .filter_map(|(index, _)| u16::try_from(index).ok())
        .collect()
}
