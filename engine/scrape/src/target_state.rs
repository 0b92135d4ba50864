//! The state that a target keeps between scrapes: its layout and its tracked series.

use crate::matcher::{Derivation, Layout, SeriesRules, Tables, push_run};
use crate::outcome::{NEVER_MS, Outcome};
use crate::zero_samples::LastWritten;
use ringscrape_model::settings::ScrapeRules;
use ringscrape_wal::definition as wal;
use ringscrape_wal::scrape::{Scrape, Sides};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

/// One target's state: the layout that its next body is expected to follow, and the series tracked
/// for staleness.
///
/// All indices are raw indices of `layout`. Usually all its entries are tracked and the lists are
/// empty. After a rolled-back scrape, the layout is the part of the body that was read, followed by
/// the rest of the previous layout, and it is only partly tracked.
#[derive(Debug)]
pub struct TargetState {
    pub(super) target: Arc<wal::Target>,
    pub(super) rules: Arc<ScrapeRules>,
    /// Fetched from the tables on first use, and reset to `None` when the rules change.
    pub(super) derivation: Option<Rc<Derivation>>,
    pub(super) layout: Option<Rc<Layout>>,
    /// Entries at or after this raw index are not tracked.
    pub(super) tracked_to: u32,
    /// Whether entries with an explicit timestamp are tracked too.
    pub(super) tracked_stamped: bool,
    /// The untracked entries before `tracked_to`, in ascending order.
    pub(super) untracked: Vec<u32>,
    /// The ascending ranges of entries that `scrape_series_added` still treats as unknown.
    pub(super) counts_as_added: Vec<(u32, u32)>,
    /// Whether the layout comes from a rolled-back scrape.
    pub(super) patched: bool,
    /// The tracked series restored from the log after a restart, or from the previous owner's
    /// handover.
    pub(super) restored: Vec<wal::Run>,
    /// The series that the previous owner knew, which do not count as added. Cleared after the
    /// first successful scrape, when the layout takes over.
    pub(super) taken_over: Vec<wal::Run>,
    /// The last timestamp of each series that has explicit ones, keyed by the raw index of its
    /// first line.
    pub(super) times: HashMap<u32, i64>,
    /// The hash or timestamp of each series' last exemplar, keyed by the raw index of its first
    /// line.
    pub(super) exemplars: HashMap<u32, u64>,
    /// When a sample or staleness marker was last written for the entries without an explicit
    /// timestamp.
    pub(super) written_ms: i64,
    /// Replaces `written_ms` with one time per entry, if the times differ between entries.
    pub(super) written_each_ms: Option<Box<[i64]>>,
    /// The last write time of each series. Only kept if start timestamps become zero samples.
    pub(super) last_written: Option<Box<LastWritten>>,
    /// The indices of target labels whose values exceed `label_value_length_limit`.
    pub(super) oversized: Vec<u16>,
    /// The number of sample lines in the last successful scrape that had a body.
    pub(super) successful_len: u32,
    /// Whether any scrape has been reported, so that the automatic series exist.
    pub(super) reported: bool,
}

impl TargetState {
    /// Creates the state of a target that has not been scraped yet.
    pub fn new(target: Arc<wal::Target>, rules: Arc<ScrapeRules>) -> Self {
        let oversized = oversized(&target, &rules);
        Self {
            target,
            rules,
            derivation: None,
            layout: None,
            tracked_to: 0,
            tracked_stamped: false,
            untracked: Vec::new(),
            counts_as_added: Vec::new(),
            patched: false,
            restored: Vec::new(),
            taken_over: Vec::new(),
            times: HashMap::new(),
            exemplars: HashMap::new(),
            written_ms: NEVER_MS,
            written_each_ms: None,
            last_written: None,
            oversized,
            successful_len: 0,
            reported: false,
        }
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
            // Prometheus starts a new cache: all series count as added once more.
            let len = self.layout.as_ref().map_or(0, |layout| layout.len());
            self.counts_as_added = if len > 0 { vec![(0, len)] } else { Vec::new() };
            self.times.clear();
            self.exemplars.clear();
            self.written_ms = NEVER_MS;
            self.written_each_ms = None;
        }
        self.oversized = oversized(&self.target, &rules);
        self.rules = rules;
        self.derivation = None;
    }

    /// Restores the tracked series from the target's last record in the log. Returns `false` and
    /// does nothing after the first scrape, or if the record's target has different labels.
    pub fn restore(&mut self, scrape: &Scrape) -> bool {
        if self.reported || scrape.target.labels != self.target.labels {
            return false;
        }
        self.taken_over.clear();
        if self.rules.start_timestamps.as_zero_samples {
            self.last_written.get_or_insert_default().restore(scrape);
        }
        let mut hidden: Vec<u32> = Vec::new();
        if let Some(sides) = &scrape.sides {
            hidden.extend(&sides.skipped);
            if !self.rules.track_timestamps_staleness {
                hidden.extend(sides.timestamps.iter().map(|side| side.index));
            }
            hidden.sort_unstable();
        }
        self.restored.clear();
        // The last run is the automatic series.
        let exposed = scrape
            .layout
            .runs
            .split_last()
            .map_or(&[][..], |(_, exposed)| exposed);
        let mut position = 0;
        for run in exposed {
            for index in run.from..run.to {
                if hidden.binary_search(&position).is_err() {
                    push_run(&mut self.restored, &run.block, index, index + 1);
                }
                position += 1;
            }
        }
        true
    }

    /// Returns a record of zero samples to log before `outcome`, if the rules enable them and a
    /// series has just started. Call it for every scrape. If zero samples are enabled, it also
    /// strips the start timestamps from `outcome` unless they are to be stored.
    pub fn zero_samples(&mut self, outcome: &mut Outcome) -> Option<Outcome> {
        let wanted = self.rules.start_timestamps;
        if !wanted.as_zero_samples {
            return None;
        }
        let zeros = self
            .last_written
            .get_or_insert_default()
            .zeros(&self.target, outcome);
        if let Some(sides) = outcome.sides.as_mut().filter(|_| !wanted.stored) {
            sides.start_timestamps = Vec::new();
        }
        outcome.sides.take_if(|sides| **sides == Sides::default());
        zeros
    }

    /// The derivation that relabels this target's text, looked up on first use.
    pub(super) fn derivation(&mut self, tables: &mut Tables) -> Rc<Derivation> {
        let made = self
            .derivation
            .get_or_insert_with(|| tables.derivation(&self.target, &self.rules));
        made.clone()
    }

    /// Whether all entries of the layout are tracked and known, with no special state left from
    /// earlier scrapes.
    pub(super) fn is_plain(&self) -> bool {
        let len = self.layout.as_ref().map_or(0, |layout| layout.len());
        self.tracked_to == len
            && !self.patched
            && self.untracked.is_empty()
            && self.counts_as_added.is_empty()
            && self.restored.is_empty()
            && self.times.is_empty()
            && self.written_each_ms.is_none()
    }

    /// Records the marker's time as the last timestamp of stale series that have explicit
    /// timestamps. `stale` holds raw indices.
    pub(super) fn note_markers(&mut self, layout: &Layout, stale: &[u32], timestamp_ms: i64) {
        if layout.stamped.is_empty() && self.times.is_empty() {
            return;
        }
        for &raw in stale {
            let series = layout.canonical(raw);
            if layout.is_stamped(raw) || self.times.contains_key(&series) {
                self.times.insert(series, timestamp_ms);
            }
        }
    }

    /// When the series of an entry without an explicit timestamp was last written.
    pub(super) fn written_ms(&self, raw: u32) -> Option<i64> {
        let written = match &self.written_each_ms {
            Some(each) => each[raw as usize],
            None => self.written_ms,
        };
        (written != NEVER_MS).then_some(written)
    }
}

fn oversized(target: &wal::Target, rules: &ScrapeRules) -> Vec<u16> {
    let limit = rules.label_value_length_limit;
    let labels = target.labels.iter().enumerate();
    labels
        .filter(|(_, (_, value))| limit > 0 && value.len() as u64 > limit)
        .filter_map(|(index, _)| u16::try_from(index).ok())
        .collect()
}
