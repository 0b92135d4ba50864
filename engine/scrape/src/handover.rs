//! Hands a target's known series to the node that scrapes it next, encoded as a scrape without
//! values.
//!
//! The new owner can then write staleness markers for series that disappear during the move, and
//! does not count known series in `scrape_series_added`. As in the WAL, the automatic series (`up`,
//! `scrape_*`) come last. The last explicit timestamp and the last exemplar of each series are not
//! handed over, so one sample and one exemplar may be sent again, as after a restart.

use super::change::TrackedLines;
use super::target_state::TargetState;
use crate::matcher::{Layout, Tables, push_run};
use ringscrape_wal::definition::{self as wal, next_id};
use ringscrape_wal::scrape::{OptionalColumns, Scrape};
use std::sync::Arc;

/// Collects, in order, the series to hand over to the target's next owner.
#[derive(Default)]
struct HandoverSeries {
    runs: Vec<wal::Run>,
    len: u32,
    /// The positions of series that are known but not tracked for staleness, in ascending order.
    untracked: Vec<u32>,
}

impl HandoverSeries {
    fn push(&mut self, block: &Arc<wal::Block>, kept: u32, is_tracked: bool) {
        push_run(&mut self.runs, block, kept, kept + 1);
        if !is_tracked {
            self.untracked.push(self.len);
        }
        self.len += 1;
    }
}

impl TargetState {
    /// Builds the handover for the next owner. Returns `None` if this node has neither scraped the
    /// target nor inherited its series.
    pub fn hand_over(&mut self, tables: &mut Tables, timestamp_ms: i64) -> Option<Scrape> {
        if !self.has_reported && self.rare.restored.is_empty() && self.rare.taken_over.is_empty() {
            return None;
        }
        let automatic = self.derivation(tables).automatic.clone();
        let steady = self.layout.as_ref().filter(|layout| {
            self.is_steady() && self.rare.taken_over.is_empty() && layout.timestamped.is_empty()
        });
        let (layout, untracked) = match steady {
            Some(layout) => (layout.record_plan().layout.clone(), Vec::new()),
            None => self.known_series(&automatic),
        };
        let sides = OptionalColumns {
            skipped: untracked,
            ..OptionalColumns::default()
        };
        Some(Scrape {
            target: self.target.clone(),
            // List no remote write endpoints, because each node has its own.
            route: Arc::new(wal::Route {
                id: next_id(),
                endpoints: Box::default(),
            }),
            timestamp_ms,
            layout,
            values: Vec::new(),
            stale: Box::default(),
            sides: (!sides.skipped.is_empty()).then(|| Box::new(sides)),
        })
    }

    /// Adopts the series that the previous owner knew. Returns `false` and does nothing after the
    /// first scrape, or if the target's labels differ.
    pub fn take_over(&mut self, scrape: &Scrape) -> bool {
        if !self.restore(scrape) {
            return false;
        }
        let known = scrape.layout.runs.split_last();
        self.rare.taken_over = known.map_or(Vec::new(), |(_, known)| known.to_vec());
        true
    }

    /// Lists all known series of the target as a `wal::Layout`. Also returns the positions of those
    /// that are not tracked for staleness.
    fn known_series(&self, automatic: &Arc<wal::Block>) -> (Arc<wal::Layout>, Vec<u32>) {
        let mut series = HandoverSeries::default();
        if let Some(layout) = self.layout.as_deref() {
            self.push_layout(layout, &mut series);
        }
        let tracked = |run: &wal::Run, kept: u32| {
            self.rare.restored.iter().any(|have| {
                Arc::ptr_eq(&have.block, &run.block) && (have.from..have.to).contains(&kept)
            })
        };
        // After a handover from another node, `taken_over` holds all series that it knew, including
        // the tracked ones in `restored`. After a restart, only `restored` is set.
        let known: &[wal::Run] = match self.rare.taken_over.is_empty() {
            // If all scrapes since the start have failed, only the limit on series knows any.
            true if self.rare.restored.is_empty() && self.layout.is_none() => {
                self.admitted().map_or(&[], |admitted| admitted.runs())
            }
            true => &self.rare.restored,
            false => &self.rare.taken_over,
        };
        for run in known {
            for kept in run.from..run.to {
                series.push(&run.block, kept, tracked(run, kept));
            }
        }
        let count = automatic.labels.count();
        series.runs.push(wal::Run {
            block: automatic.clone(),
            from: 0,
            to: count,
        });
        let layout = wal::Layout {
            id: next_id(),
            runs: series.runs.into(),
            len: series.len + count,
        };
        (Arc::new(layout), series.untracked)
    }

    fn push_layout(&self, layout: &Layout, series: &mut HandoverSeries) {
        let tracking = TrackedLines {
            layout,
            to: self.tracked_to,
            except: &self.rare.untracked,
            includes_timestamped: self.tracks_timestamped,
        };
        let mut counts_as_added = self.rare.counts_as_added.iter().peekable();
        let mut known = Vec::new();
        for line_index in 0..layout.len() {
            while counts_as_added
                .next_if(|(_, to)| *to <= line_index)
                .is_some()
            {}
            let is_known = counts_as_added
                .peek()
                .is_none_or(|(from, _)| line_index < *from);
            let is_tracked = tracking.contains(line_index);
            if let Some((block, kept)) = layout.kept(line_index)
                && (is_tracked
                    || (is_known && layout.first_line_of_series(line_index) == line_index))
            {
                known.push((block, kept, is_tracked));
            }
        }
        if layout.is_sorted_by_block() {
            known.sort_unstable_by_key(|(block, kept, _)| (block.id, *kept));
        }
        for (block, kept, is_tracked) in known {
            series.push(block, kept, is_tracked);
        }
    }
}
