//! Notes in the log which targets come from other nodes, go to them, or are replicas. Aggregation
//! needs that to count each increase once in the whole cluster.

use crate::scrapes::Scrapes;
use ringscrape_aggregation::{LastValues, Note};
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

impl Scrapes {
    /// Queues a handover, which first gets its values if there are rules.
    pub(crate) fn push_handover(&mut self, to: &Arc<str>, scrape: Arc<Scrape>) {
        match self.moves.notes {
            Some(_) => self.moves.handovers.push((to.clone(), scrape)),
            None => self.handovers.push(to, scrape),
        }
    }

    /// Notes where a target comes from, before its first scrape, which has the timestamp `at_ms`,
    /// is logged.
    pub(crate) fn note_arrival(&mut self, index: usize, handover: Option<&Scrape>, at_ms: i64) {
        if self.moves.notes.is_none() {
            return;
        }
        let target = &self.targets.slab[index].target;
        let has_moved = self.moves.moved.remove(&target.key.0);
        let note = match handover {
            _ if target.spot.replica.index > 0 => Note::Replica,
            Some(handover) => Note::HandedOver(LastValues::of(handover)),
            None if has_moved => Note::Moved,
            None => return,
        };
        self.log_note(target.key.0, &note, at_ms);
    }

    /// Notes that a target is dropped. `goes_on` says that its series get no staleness markers,
    /// because another node or target continues them.
    pub(crate) fn note_departure(&mut self, index: usize, goes_on: bool) {
        let entry = &self.targets.slab[index];
        let (key, now_ms) = (entry.target.key.0, self.now.unix_ns / 1_000_000);
        if self.moves.notes.is_none() {
            return;
        }
        self.moves.moved.remove(&key);
        if goes_on {
            let next = |last_ms| entry.slots.time_ms(entry.slots.number_at(last_ms) + 1);
            let at_ms = entry.last_scrape_ms().map_or(now_ms, next);
            self.moves.left_ms = self.moves.left_ms.max(at_ms);
            self.log_note(key, &Note::Left { at_ms }, now_ms.min(at_ms));
        }
    }

    fn log_note(&self, key: u64, note: &Note, at_ms: i64) {
        if let Some(notes) = &self.moves.notes {
            let now_ms = self.now.unix_ns / 1_000_000;
            (self.log.borrow_mut()).append(notes.record(key, note, at_ms), now_ms);
        }
    }
}
