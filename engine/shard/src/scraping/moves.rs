//! Keeps what aggregation must know about targets that move between nodes.

use crate::interface::CompactAssignment;
use ahash::AHashSet;
use ringscrape_aggregation::Notes;
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

/// A handover waits for this many iterations of the shard's loop while rules catch up with the log.
const TURNS_MAX: u32 = 20;

/// What a shard keeps about moving targets while there are aggregation rules.
#[derive(Default)]
pub(crate) struct Moves {
    /// `None` without rules.
    pub(super) notes: Option<Notes>,
    is_clustered: bool,
    /// The targets that another node owned until they were assigned here, and that have no note.
    pub(super) moved: AHashSet<u64>,
    /// Handovers that lack their values, with the new owners, and how long they have waited.
    pub(super) handovers: Vec<(Arc<str>, Arc<Scrape>)>,
    turns: u32,
    /// The latest time at which a target that has left is first scraped elsewhere.
    pub(crate) left_ms: i64,
}

impl Moves {
    pub(crate) fn set(&mut self, has_rules: bool, is_clustered: bool) {
        self.notes = has_rules.then(|| self.notes.take().unwrap_or_default());
        self.is_clustered = is_clustered;
    }

    pub(super) fn note_assignment(&mut self, assignment: &CompactAssignment, now_ms: i64) {
        let slots = &assignment.slots;
        // A planned move is agreed beforehand, while a new target is scraped from now on.
        if self.is_clustered && (slots.after_crash || slots.from_ms > now_ms) {
            self.moved.insert(assignment.target.key.0);
        }
    }

    pub(super) fn waiting(&self) -> usize {
        self.handovers.len()
    }

    pub(crate) fn has_handovers(&self) -> bool {
        !self.handovers.is_empty()
    }

    pub(crate) fn take_handovers(&mut self, is_behind: bool) -> Vec<(Arc<str>, Arc<Scrape>)> {
        if is_behind && self.has_handovers() && self.turns < TURNS_MAX {
            self.turns += 1;
            return Vec::new();
        }
        self.turns = 0;
        std::mem::take(&mut self.handovers)
    }
}
