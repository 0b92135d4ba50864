//! Charges a shard's scrapes to the memory budget, and fails those that have to make room.

use crate::budget::{self, Owner};
use crate::charges::UNASKED_BYTES_MIN;
use crate::scrapes::Scrapes;
use crate::{Fetcher, Shard, memory};
use ringscrape_fetch::FetchError;
use ringscrape_scrape::Excess;

/// A scrape asks the budget only for more than this, or than one in `UNASKED_ONE_IN` of the limit.
const UNASKED_BYTES_MAX: u64 = 1 << 20;
const UNASKED_ONE_IN: u64 = 4_096;
/// Resident memory is read this often, and whenever scrapes have taken one in `MEASURE_ONE_IN` of
/// the limit.
const MEASURE_MS: u64 = 1_000;
const MEASURE_ONE_IN: u64 = 128;
/// Unused series are freed before their time once scrapes have taken this part of the room.
const SWEEP_ONE_IN: u64 = 4;

impl Scrapes {
    /// Reads the next part of a body, and returns the bytes consumed.
    ///
    /// # Errors
    /// The rest of the body must not be read.
    pub(super) fn read(
        &mut self,
        index: usize,
        bytes: &[u8],
        last: bool,
    ) -> Result<usize, FetchError> {
        let Some(entry) = self.targets.slab.get_mut(index) else {
            return Ok(bytes.len());
        };
        let Some(running) = entry.running.as_deref_mut() else {
            return Ok(bytes.len());
        };
        let (Some(reader), claim) = (&mut running.reader, &mut running.claim) else {
            return Ok(bytes.len());
        };
        let (shard, unasked_bytes) = (self.shard, self.charges.unasked_bytes);
        let mut allows = |need| claim.covers(need, Owner { shard, index }, unasked_bytes);
        // An invalid body is still read to its end. That keeps the connection usable, and tells a
        // parse error from a truncated response.
        let fed = reader.feed_within(bytes, last, &mut allows);
        running.body_start.note_window(bytes, &fed);
        let need = reader.need();
        if !allows(need) || (last && !claim.settle()) {
            return Err(self.charges.refusal(entry, self.now.monotonic_ns));
        }
        if reader.is_check_due(need)
            && let Some(mut running) = entry.running.take()
        {
            let reader = running.reader.as_mut();
            let excess = reader.and_then(|reader| reader.check(&mut self.tables, entry.state()));
            let is_granted = excess != Some(Excess::Limit) || running.claim.settle();
            entry.running = Some(running);
            if !is_granted {
                return Err(self.charges.refusal(entry, self.now.monotonic_ns));
            }
            if let Some(excess) = excess {
                return Err(FetchError::Body {
                    cause: "series",
                    message: excess.to_string(),
                });
            }
        }
        Ok(fed.unwrap_or(bytes.len()))
    }

    /// Fails the running scrapes whose claims were refused in favour of smaller ones.
    fn fail_refused(&mut self, fetcher: &mut Fetcher) {
        for index in budget::refused_in(self.shard) {
            if let Some(entry) = self.targets.slab.get(index) {
                let error = self.charges.refusal(entry, self.now.monotonic_ns);
                fetcher.forget(index as u32);
                self.finish(index, Err(error));
            }
        }
    }
}

impl Shard {
    /// Does what the budget asks of this shard. Cheap unless a claim was refused or a measurement
    /// is due.
    pub(super) fn keep_budget(&mut self) {
        let refusals = budget::refusals();
        if std::mem::replace(&mut self.scrapes.charges.refusals, refusals) != refusals {
            self.scrapes.fail_refused(&mut self.fetcher);
        }
        let charges = &mut self.scrapes.charges;
        let is_time = self.turn_began_ms >= charges.measure_at_ms;
        if !is_time && charges.unmeasured_bytes <= charges.limit.bytes / MEASURE_ONE_IN {
            return;
        }
        charges.unswept_bytes += std::mem::take(&mut charges.unmeasured_bytes);
        if is_time {
            charges.measure_at_ms = self.turn_began_ms + MEASURE_MS;
            let is_short = charges.has_failed
                || charges.room_bytes == 0
                || charges.unswept_bytes > charges.room_bytes / SWEEP_ONE_IN;
            if is_short {
                self.sweep_series();
                // Not `trim_soon`: the room is measured next.
                memory::trim();
            }
        }
        let charges = &mut self.scrapes.charges;
        let was_full = charges.room_bytes == 0;
        (charges.limit, charges.room_bytes) = (budget::limit(), budget::room_bytes());
        let is_full = charges.room_bytes == 0;
        let share = charges.limit.bytes / UNASKED_ONE_IN;
        charges.unasked_bytes = match is_full {
            true => UNASKED_BYTES_MIN,
            false => share.clamp(UNASKED_BYTES_MIN, UNASKED_BYTES_MAX),
        };
        if !is_full {
            budget::fails_from_bytes(self.options.shard, 0);
            charges.fails_from_bytes = u64::MAX;
        } else if is_time {
            let entries = self.scrapes.targets.slab.iter().map(|(_, entry)| entry);
            let scraped = entries.filter(|entry| !entry.lifecycle.is_removed());
            let largest_bytes = scraped.map(|entry| entry.held_bytes).max().unwrap_or(0);
            let from_bytes = budget::fails_from_bytes(self.options.shard, largest_bytes);
            // Fail a target only if sweeping has not helped.
            charges.fails_from_bytes = if was_full { from_bytes } else { u64::MAX };
        }
    }
}
