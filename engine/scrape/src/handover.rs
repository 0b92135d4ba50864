//! Hands a target's known series to its next owner, encoded as a scrape without values.
//!
//! This lets the next owner mark series stale that disappear during the move, and not count known
//! series as added. As in the log, the layout's last run is the automatic series. The last explicit
//! timestamp and exemplar of each series are not handed over, so one of each may be sent again, as
//! after a restart.

use super::change::Tracking;
use super::target_state::TargetState;
use crate::matcher::{Layout, Tables, push_run};
use ringscrape_wal::definition::{self as wal, next_id};
use ringscrape_wal::scrape::{OptionalColumns, Scrape};
use std::sync::Arc;

/// Collects series, in order, for the layout of a handover.
#[derive(Default)]
struct Series {
    runs: Vec<wal::Run>,
    len: u32,
    /// The positions of series that are known but not tracked for staleness, in ascending order.
    untracked: Vec<u32>,
}

impl Series {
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
        if !self.reported && self.restored.is_empty() && self.taken_over.is_empty() {
            return None;
        }
        let automatic = self.derivation(tables).automatic.clone();
        let steady = self.layout.as_ref().filter(|layout| {
            self.is_plain() && self.taken_over.is_empty() && layout.stamped.is_empty()
        });
        let (layout, untracked) = match steady {
            Some(layout) => (layout.logged().layout.clone(), Vec::new()),
            None => self.irregular(&automatic),
        };
        let sides = OptionalColumns {
            skipped: untracked,
            ..OptionalColumns::default()
        };
        Some(Scrape {
            target: self.target.clone(),
            // The route is empty, because each node has its own endpoints.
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
        self.taken_over = known.map_or(Vec::new(), |(_, known)| known.to_vec());
        true
    }

    /// Builds a layout of all known series. Also returns the positions of the untracked ones.
    fn irregular(&self, automatic: &Arc<wal::Block>) -> (Arc<wal::Layout>, Vec<u32>) {
        let mut series = Series::default();
        if let Some(layout) = self.layout.as_deref() {
            self.push_layout(layout, &mut series);
        }
        let tracked = |run: &wal::Run, kept: u32| {
            self.restored.iter().any(|have| {
                Arc::ptr_eq(&have.block, &run.block) && (have.from..have.to).contains(&kept)
            })
        };
        // After a takeover, `taken_over` is a superset of `restored`.
        let known = match self.taken_over.is_empty() {
            true => &self.restored,
            false => &self.taken_over,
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

    fn push_layout(&self, layout: &Layout, series: &mut Series) {
        let tracking = Tracking {
            layout,
            to: self.tracked_to,
            except: &self.untracked,
            stamped: self.tracked_stamped,
        };
        let mut counts_as_added = self.counts_as_added.iter().peekable();
        let mut known = Vec::new();
        for raw in 0..layout.len() {
            while counts_as_added.next_if(|(_, to)| *to <= raw).is_some() {}
            let is_known = counts_as_added.peek().is_none_or(|(from, _)| raw < *from);
            let is_tracked = tracking.contains(raw);
            if let Some((block, kept)) = layout.kept(raw)
                && (is_tracked || (is_known && layout.canonical(raw) == raw))
            {
                known.push((block, kept, is_tracked));
            }
        }
        if layout.is_regrouped() {
            known.sort_unstable_by_key(|(block, kept, _)| (block.id, *kept));
        }
        for (block, kept, is_tracked) in known {
            series.push(block, kept, is_tracked);
        }
    }
}
