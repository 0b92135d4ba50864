//! Encodes several records of one target with all their samples under each series' labels.
//!
//! Only the body differs from that of records added one by one: a payload lists every record, and
//! undoes the merging before it is split.

use super::Batcher;
use super::drafts::lock;
use super::open_batch::{AddedSamples, UNMERGED_BYTES_MAX};
use crate::encode::positions;
use crate::queue::Now;
use crate::queue::causes::Cause;
use crate::queue::sender::Sender;
use crate::read::ahead::is_mergeable;
use ringscrape_wal::definition::Block;
use ringscrape_wal::outline::Outline;
use ringscrape_wal::tail::Entry;
use std::sync::Arc;

/// Why a group was not merged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MergeError {
    /// The open batch has no space, and is now marked as full.
    Full,
    /// The records have to be added one by one.
    NotMergeable,
}

impl Batcher {
    /// Merges a group of one target's records into the open batch. Returns the number of samples
    /// processed, or why it did not.
    pub(crate) fn merge(
        &mut self,
        group: &[Entry],
        sender: &mut Sender,
        now: Now,
    ) -> Result<u32, MergeError> {
        let [first, .., last] = group else {
            return Err(MergeError::NotMergeable);
        };
        let scrape = &*first.scrape;
        let key = first.scrape.target.key;
        let scrapes = Vec::from_iter(group.iter().map(|entry| &*entry.scrape));
        let samples: u32 = scrapes.iter().copied().map(positions).sum();
        let exemplars = self.endpoint.send_exemplars;
        let deriver = self.sharing.deriver.clone();
        let deriver = &mut *lock(&deriver);
        // Compare with the configured limit, not the current one, which may have fallen. Unmerged,
        // each record of the group would wait for the previous one, and block all other targets.
        if samples > self.endpoint.queue.samples_per_send_max
            || Some(scrape.timestamp_ms) < sender.timestamp_ms_min(now)
            || !deriver.has_same_spread(first.position, last.position)
            || !(group.iter()).all(|entry| is_mergeable(&Outline::of(entry), exemplars))
        {
            return Err(MergeError::NotMergeable);
        }
        let target = deriver.target_of(scrape, first.position);
        if self.open.is_empty() {
            self.open.begin(sender.form());
        } else if self.open.shared().is_some() {
            self.open.mark_full();
            return Err(MergeError::Full);
        } else if self.open.samples() + samples > sender.size_limit().batch_samples() {
            let kept = |scrape| deriver.kept(scrape, &target, 0..positions(scrape));
            if self.open.samples() + scrapes.iter().copied().map(kept).sum::<u32>()
                > sender.size_limit().batch_samples()
            {
                self.open.mark_full();
                return Err(MergeError::Full);
            }
        }
        let relabelled = &mut |block: &Arc<Block>| deriver.block(block, &target);
        let request = self.open.request_mut();
        let merged = request
            .encode_merged(&scrapes, &target.labels, UNMERGED_BYTES_MAX, relabelled)
            .ok_or(MergeError::NotMergeable)?;
        self.open.note_merged(merged.saved_bytes);
        for (entry, series) in group.iter().zip(merged.samples) {
            let scrape = &entry.scrape;
            let len = positions(&entry.scrape);
            if self.endpoint.send_metadata {
                self.metadata.observe(&scrape.layout);
            }
            if series > 0 {
                self.open.add(AddedSamples {
                    target_key: key,
                    replica: deriver.replica(scrape, &target),
                    position: entry.position,
                    end: entry.end,
                    round: entry.position,
                    series,
                    samples: series,
                    is_continuation: false,
                    route: &scrape.route,
                    timestamp_ms: scrape.timestamp_ms,
                    timestamp_ms_newest: scrape.timestamp_ms,
                    now_ms: now.monotonic_ms,
                });
            }
            let mut dropped = deriver.dropped_by_rules(scrape, &target, 0..len, len - series);
            sender.counters().accounting.skipped += u64::from(len - series - dropped);
            dropped -= Self::drop_oversized(scrape, deriver, &target, 0..len, dropped, sender, now);
            self.open.note_filtered(len - series);
            sender
                .counters()
                .drop_samples(Cause::Relabelled, dropped.into());
        }
        self.open.check_full(sender.size_limit());
        Ok(samples)
    }
}
