//! Checks that each record has reached the receiver, or is missing for a cause that is counted and
//! that a kill, a pause or a full disk explains.

use super::{DRAIN_MS, Rule, Watch};
use crate::drill::books::{Fate, Record};
use crate::drill::limits::Limit;
use crate::drill::node::Phase;
use crate::drill::plan::{KILLS, Kind};
use crate::drill::{Drill, SECOND};
use std::collections::BTreeSet;

impl Drill {
    pub(super) fn check_samples(&self, watch: &mut Watch) {
        // The disks that are lost with their nodes, or that were full when their nodes left.
        let is_lost = |id| {
            let mut faults = self.faults.iter().filter(|one| one.node == Some(id));
            self.nodes[id].phase == Phase::Off
                && faults.any(|one| matches!(one.kind, Kind::KillForGood | Kind::FullDisk))
        };
        let lost = (0..self.nodes.len()).filter(|id| is_lost(*id));
        let logs = lost.flat_map(|id| &self.nodes[id].logs);
        let on_lost_disks = BTreeSet::from_iter(logs.flat_map(|log| log.left_on_disk()));
        let harms = [&KILLS[..], &[Kind::Pause, Kind::FullDisk]].concat();
        for (id, record) in self.books.records.iter().enumerate() {
            let (at_ms, spot) = (
                record.timestamp_ms,
                (record.target.instance, record.timestamp_ms),
            );
            match record.fate {
                Fate::Delivered => {}
                Fate::Unsent if at_ms > self.now_ms - DRAIN_MS || on_lost_disks.contains(&id) => {}
                Fate::Unsent => {
                    watch.add(Rule::Unsent, spot, self.excuse(Rule::Unsent, spot, watch))
                }
                Fate::Unwritten if self.is_unwritten_second(record) => {}
                Fate::Unwritten => {
                    let mut full = self.faults.iter().filter(|one| one.kind == Kind::FullDisk);
                    let is_full = full
                        .any(|one| one.node == Some(record.node) && at_ms >= one.from_ms - SECOND);
                    let limit = is_full.then_some(Limit::MemoryOnFullDisk);
                    watch.add(Rule::Unwritten, spot, limit);
                }
                // Whether refused markers were needed is checked with the series.
                Fate::Refused if record.samples == 0 || self.is_around(&harms, at_ms) => {}
                Fate::Refused => {
                    watch.add(Rule::Refused, spot, self.excuse(Rule::Refused, spot, watch))
                }
            }
        }
    }

    fn is_unwritten_second(&self, record: &Record) -> bool {
        let mut kills = self.kills.iter();
        kills.any(|(id, at_ms)| {
            *id == record.node && (at_ms - SECOND..=*at_ms).contains(&record.logged_ms)
        })
    }
}
