//! Sends a backlog with several samples under each series' labels.
//!
//! Old records go through `ReadAhead`, which groups them by target. A group is *merged* into the
//! open batch if it can be, and otherwise added record by record. Only the body differs: a payload
//! lists every record, and undoes the merging before it is split.

use super::open_batch::Added;
use super::positions::ReadPoint;
use super::size::BATCH_BYTES_MAX;
use super::stats::DropCause;
use super::{Now, ShardQueue};
use crate::encode::positions;
use crate::read::ahead::is_mergeable;
use ringscrape_wal::definition::Block;
use ringscrape_wal::outline::Outline;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::sync::Arc;

/// Reading ahead begins at a record of this age.
const BACKLOG_AGE_MS: i64 = 60_000;
/// The work of finding that a group's records are gone, as a number of samples to encode.
const LOST_GROUP_SAMPLES: u32 = 1_000;

impl ShardQueue {
    /// Whether more records may be read ahead. Not before a stop, because those that were sent
    /// ahead of the cursor would be sent again. Nor while records are held back, because these
    /// could overtake them.
    pub(super) fn may_read_ahead(&self) -> bool {
        !self.timing.is_flushing() && self.held.is_empty()
    }

    /// Whether the log's next record has to go through `ahead`.
    pub(super) fn is_backlog(&self, entry: &Entry, now: Now) -> bool {
        !self.ahead.is_empty()
            || (now.unix_ms.saturating_sub(entry.scrape.timestamp_ms) >= BACKLOG_AGE_MS
                && self.may_read_ahead()
                && self.negotiation.form().message == crate::Message::V1
                && self.read.samples_taken_of(entry.position) == 0)
    }

    pub(super) fn read_ahead(&mut self, outline: Outline, scrape: Option<Arc<Scrape>>) {
        self.read = ReadPoint::at(outline.end);
        let (samples_max, exemplars) = (self.size.samples(), self.endpoint.send_exemplars);
        self.ahead.push(outline, scrape, samples_max, exemplars);
    }

    /// Drops the records before `until` from `ahead`. The log counts a loss only from the latest
    /// record that was put in a request, so those that this one has overtaken are counted here.
    pub(super) fn lose_ahead(&mut self, until: Position, cause: DropCause) {
        let (samples_max, exemplars) = (self.size.samples(), self.endpoint.send_exemplars);
        for (position, samples) in self.ahead.lose(until, samples_max, exemplars) {
            if position < self.sent.highest() {
                self.stats.drop_samples(cause, samples.into());
            }
        }
    }

    /// Adds the first group of `ahead`, which must have been read, to the open batch, or as much of
    /// it as fits. Returns the number of samples processed.
    pub(super) fn add_ahead(&mut self, now: Now) -> u32 {
        let group = self.ahead.first();
        let Some(first) = group.first() else {
            self.ahead.pop(0);
            return LOST_GROUP_SAMPLES;
        };
        let samples = self.merge(&group, now).unwrap_or_else(|| {
            let (read, samples) = self.add(first, self.ahead.first_taken(), now);
            match read.position() == first.end {
                true => self.ahead.pop(1),
                false => (self.ahead).set_first_taken(read.samples_taken_of(first.position)),
            }
            samples
        });
        self.open.mark_out_of_log_order();
        samples
    }

    /// Merges the group into the open batch, or marks that as full. Returns the number of samples
    /// processed, or `None` if the records have to be added one by one.
    fn merge(&mut self, group: &[Entry], now: Now) -> Option<u32> {
        let [first, _, ..] = group else {
            return None;
        };
        let (scrape, key) = (&*first.scrape, first.scrape.target.key);
        let scrapes = Vec::from_iter(group.iter().map(|entry| &*entry.scrape));
        let samples: u32 = scrapes.iter().copied().map(positions).sum();
        let exemplars = self.endpoint.send_exemplars;
        if samples > self.size.samples()
            || self.ahead.first_taken() > 0
            || Some(scrape.timestamp_ms) < self.timestamp_ms_min(now)
            || self.has_refusals(key)
            || !(group.iter()).all(|one| is_mergeable(&Outline::of(one), exemplars))
        {
            return None;
        }
        let target = self.deriver.target_of(scrape);
        if self.open.is_empty() {
            self.open.request_mut().set_form(self.negotiation.form());
        } else if self.open.samples() + samples > self.size.samples() {
            let kept = |scrape| self.deriver.kept(scrape, &target, 0..positions(scrape));
            if self.open.samples() + scrapes.iter().copied().map(kept).sum::<u32>()
                > self.size.samples()
            {
                self.open.mark_full();
                return Some(0);
            }
        }
        let relabelled = &mut |block: &Arc<Block>| self.deriver.block(block, &target);
        let request = self.open.request_mut();
        let merged =
            request.encode_merged(&scrapes, &target.labels, BATCH_BYTES_MAX, relabelled)?;
        self.open.note_merged(merged.saved_bytes);
        for (entry, series) in group.iter().zip(merged.samples) {
            let (scrape, len) = (&entry.scrape, positions(&entry.scrape));
            if self.endpoint.send_metadata {
                self.metadata.observe(&scrape.layout);
            }
            if series > 0 {
                self.open.add(Added {
                    target_key: key,
                    position: entry.position,
                    end: entry.end,
                    samples: series,
                    is_rest: false,
                    timestamp_ms: scrape.timestamp_ms,
                    timestamp_ms_newest: scrape.timestamp_ms,
                    now_ms: now.monotonic_ms,
                });
            }
            let mut dropped = self.deriver.by_rules(scrape, &target, 0..len, len - series);
            dropped -= self.drop_oversized(scrape, &target, 0..len, dropped, now);
            (self.stats).drop_samples(DropCause::Relabelled, dropped.into());
        }
        self.open.check_full(&self.size);
        self.ahead.pop(group.len());
        Some(samples)
    }

    /// Whether the target's samples have to be filtered or kept apart because of refused series.
    fn has_refusals(&mut self, key: u64) -> bool {
        self.window.is_aside(key)
            || self.refusals.suspects.has_target(key)
            || self.open.unfiltered().contains(&key)
            || self.refusals.of(key).is_some()
    }
}
