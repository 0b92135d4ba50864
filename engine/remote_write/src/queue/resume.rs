//! Reads the log again for the deferred series that the receiver takes again.

use super::Now;
use super::fences::Gate;
use super::lanes::Section;
use super::reader::Filled;
use super::rounds::Rounds;
use super::stream::Pipeline;
use crate::encode::positions;
use crate::read::source::{LogSource, Next};
use ringscrape_wal::definition::Target;

/// The most records that one poll looks at.
const READS_MAX: u32 = 1_024;
/// The most batches that one poll makes of a round of pushed records, to be in flight together.
const BATCHES_OF_ROUND_MAX: u32 = 8;

impl Pipeline {
    /// Makes one batch of the records in `section`, where the head has finished with everything.
    /// `is_own` tells the stream's targets from those of other tenants, which may have their keys.
    pub(super) fn resume<S: LogSource>(
        &mut self,
        mut section: Section<'_, S>,
        gate: Gate<'_>,
        is_own: impl Fn(&Target) -> bool,
        now: Now,
    ) -> Filled {
        let Self { batcher, sender } = self;
        sender.settle_deferred(now);
        // After a disk failure, positions can be compared again once the head has only new ones.
        if section.place_of(section.end) != section.end {
            return Filled::Pending;
        }
        sender
            .flow_mut()
            .deferred
            .map_positions(|at| section.place_of(at));
        let (mut targets, samples_max) = sender.to_resume(section.end, now);
        // After a restart, a fence is closed again before it is known which series it holds.
        targets.retain(|key, range| gate.holding(*key, range.start).is_none());
        let Some(mut at) = targets.values().map(|range| range.start).min() else {
            return Filled::AtEnd;
        };
        section.end = targets.values().fold(at, |end, range| end.max(range.end));
        let is_wanted = |target: &Target, position| {
            targets
                .get(&target.key)
                .is_some_and(|range| range.contains(&position))
                && is_own(target)
        };
        let (mut records, mut samples, mut filled) = (Vec::new(), 0, Filled::More);
        let mut rounds = Rounds::default();
        for _ in 0..READS_MAX {
            if let Some(other) = section
                .outline(None, at)
                .filter(|one| !is_wanted(&one.target, one.position))
            {
                at = other.end;
                continue;
            }
            match section.next(at) {
                Next::Skip { next } => at = next,
                Next::Record(entry) if !is_wanted(&entry.scrape.target, entry.position) => {
                    at = entry.end
                }
                Next::Record(entry) => {
                    samples += positions(&entry.scrape);
                    let round = batcher.round_of(&entry, &mut rounds);
                    let is_one_round = records.iter().all(|(_, own)| *own == round);
                    let batches = if is_one_round {
                        BATCHES_OF_ROUND_MAX
                    } else {
                        1
                    };
                    if samples > samples_max.saturating_mul(batches) && !records.is_empty() {
                        break;
                    }
                    at = entry.end;
                    records.push((entry, round));
                }
                Next::End => break,
                Next::Pending => {
                    filled = Filled::Pending;
                    break;
                }
            }
        }
        let payloads =
            sender.with_deferred_size(|sender| batcher.encode_again(&records, sender, now));
        sender.resume(&targets, at, payloads, now);
        filled
    }
}
