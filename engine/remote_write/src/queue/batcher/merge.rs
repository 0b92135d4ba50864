//! Encodes several records of one target with all their samples under each series' labels.
//!
//! Only the body differs from that of records added one by one: a payload lists every record, and
//! undoes the merging before it is split.

use super::Batcher;
use super::drafts::lock;
use super::open_batch::{Added, UNMERGED_BYTES_MAX};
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
pub(crate) enum Unmerged {
    /// The open batch has no room, and is now marked as full.
    Full,
    /// The records have to be added one by one.
    Unfit,
}

impl Batcher {
    /// Merges a group of one target's records into the open batch. Returns the number of samples
    /// processed, or why it did not.
    pub(crate) fn merge(
        &mut self,
        group: &[Entry],
        sender: &mut Sender,
        now: Now,
    ) -> Result<u32, Unmerged> {
        let [first, .., last] = group else {
            return Err(Unmerged::Unfit);
        };
        let (scrape, key) = (&*first.scrape, first.scrape.target.key);
        let scrapes = Vec::from_iter(group.iter().map(|entry| &*entry.scrape));
        let samples: u32 = scrapes.iter().copied().map(positions).sum();
        let exemplars = self.endpoint.send_exemplars;
        let deriver = self.sharing.deriver.clone();
        let deriver = &mut *lock(&deriver);
        // A group stays whole if the limit has fallen since, or its records would each wait for the
        // one before, and all other targets for them.
        if samples > self.endpoint.queue.samples_per_send_max
            || Some(scrape.timestamp_ms) < sender.timestamp_ms_min(now)
            || !deriver.shares_alike(first.position, last.position)
            || !(group.iter()).all(|one| is_mergeable(&Outline::of(one), exemplars))
        {
            return Err(Unmerged::Unfit);
        }
        let target = deriver.target_of(scrape, first.position);
        if self.open.is_empty() {
            self.open.begin(sender.form());
        } else if self.open.shared().is_some() {
            self.open.mark_full();
            return Err(Unmerged::Full);
        } else if self.open.samples() + samples > sender.size().batch_samples() {
            let kept = |scrape| deriver.kept(scrape, &target, 0..positions(scrape));
            if self.open.samples() + scrapes.iter().copied().map(kept).sum::<u32>()
                > sender.size().batch_samples()
            {
                self.open.mark_full();
                return Err(Unmerged::Full);
            }
        }
        let relabelled = &mut |block: &Arc<Block>| deriver.block(block, &target);
        let request = self.open.request_mut();
        let merged = request
            .encode_merged(&scrapes, &target.labels, UNMERGED_BYTES_MAX, relabelled)
            .ok_or(Unmerged::Unfit)?;
        self.open.note_merged(merged.saved_bytes);
        for (entry, series) in group.iter().zip(merged.samples) {
            let (scrape, len) = (&entry.scrape, positions(&entry.scrape));
            if self.endpoint.send_metadata {
                self.metadata.observe(&scrape.layout);
            }
            if series > 0 {
                self.open.add(Added {
                    target_key: key,
                    replica: deriver.replica(scrape, &target),
                    position: entry.position,
                    end: entry.end,
                    round: entry.position,
                    series,
                    samples: series,
                    is_rest: false,
                    route: &scrape.route,
                    timestamp_ms: scrape.timestamp_ms,
                    timestamp_ms_newest: scrape.timestamp_ms,
                    now_ms: now.monotonic_ms,
                });
            }
            let mut dropped = deriver.by_rules(scrape, &target, 0..len, len - series);
            sender.counters().tally.passed_over += u64::from(len - series - dropped);
            dropped -=
                Self::drop_oversized(scrape, (deriver, &target), 0..len, dropped, sender, now);
            self.open.note_filtered(len - series);
            (sender.counters()).drop_samples(Cause::Relabelled, dropped.into());
        }
        self.open.check_full(sender.size());
        Ok(samples)
    }
}
