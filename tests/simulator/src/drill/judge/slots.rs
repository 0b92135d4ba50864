//! Checks that the nodes have counted the slots that none of them scraped.

use super::excuses::covering;
use super::{Rule, Watch};
use crate::drill::books::{End, Record};
use crate::drill::limits::Limit;
use crate::drill::plan::{Kind, SILENCES};
use crate::drill::{Drill, Ms, SECOND, START_MS};

/// A crash is dated back to the last contact, which may be this many slots before it.
const SLOTS_PER_CRASH: i64 = 2;
/// How long discovery may take to report a change.
const DISCOVERY_MS: Ms = SECOND;

impl Drill {
    /// The gaps in series that have gone on without markers, after other labels held for a moment.
    fn skipped_for_other_labels(&self, scrapes: &[&Record]) -> i64 {
        let runs = Vec::from_iter(scrapes.chunk_by(|a, b| a.target.key == b.target.key));
        let gap = |[before, _, after]: &[&[&Record]; 3]| {
            let last = before.last()?;
            let next = after[0];
            let slots = last.target.slots();
            let between = last.logged_ms..next.logged_ms;
            let has_ended = self.books.records.iter().any(|record| {
                (record.target.key, record.samples) == (last.target.key, 0)
                    && between.contains(&record.logged_ms)
            });
            let slots = slots.number_at(next.timestamp_ms) - slots.number_at(last.timestamp_ms);
            (!has_ended).then_some((slots - 1).max(0))
        };
        runs.array_windows().filter_map(gap).sum()
    }

    pub(super) fn check_slots(&self, watch: &mut Watch) {
        let mut scrapes = vec![Vec::<&Record>::new(); self.world.lives.len()];
        for record in self
            .books
            .records
            .iter()
            .filter(|record| record.samples != 0)
        {
            scrapes[record.target.instance].push(record);
        }
        // A node that was paused does not know what has become of its peers and targets since.
        let has_other_moves = !self.kills.is_empty()
            || self
                .faults
                .iter()
                .any(|fault| matches!(fault.kind, Kind::Join | Kind::Leave | Kind::Rollout));
        let pauses = self
            .faults
            .iter()
            .filter(|fault| SILENCES.contains(&fault.kind) && has_other_moves);
        let unheard = pauses.map(|fault| (fault.to_ms - fault.from_ms) / self.world.interval_ms);
        let inexact = SLOTS_PER_CRASH * self.crashes() as i64 + unheard.sum::<i64>();
        let stopped = (self.all_stopped().end - self.all_stopped().start) / self.world.interval_ms;
        for (instance, scrapes) in scrapes.iter().enumerate() {
            // The slots that were certainly missed, and those that may have been.
            let mut missed = 0;
            let mut doubtful = 0;
            let mut at_ms = self.now_ms;
            for pair in scrapes.windows(2) {
                let slots = pair[0].target.slots();
                let [from_ms, to_ms] = [0, 1].map(|at| pair[at].timestamp_ms);
                let count = if pair[0].target.key == pair[1].target.key {
                    slots.number_at(to_ms) - slots.number_at(from_ms) - 1
                } else {
                    // New labels shift the slots.
                    doubtful += i64::from(to_ms - from_ms > self.world.interval_ms);
                    (to_ms - from_ms) / self.world.interval_ms - 1
                };
                if count > 0 && to_ms > START_MS + self.warm_ms {
                    missed += count;
                    at_ms = from_ms;
                }
            }
            doubtful += self.skipped_for_other_labels(scrapes);
            // The next process cannot know of a scrape that a kill has taken with it.
            let is_gone = |record: &&&Record| matches!(record.end, Some(End::Unwritten(_)));
            doubtful += scrapes.iter().filter(is_gone).count() as i64;
            // Discovery takes time, so the slots just after an instance was added or before it was
            // removed may count or not.
            let life = self.world.lives[instance];
            let end_ms = life
                .removed_ms
                .map_or(self.now_ms, |at_ms| at_ms + self.world.interval_ms);
            let [first_ms, last_ms] = [scrapes.first(), scrapes.last()]
                .map(|scrape| scrape.map_or(end_ms, |record| record.timestamp_ms));
            doubtful += (first_ms - life.added_ms).max(0) / self.world.interval_ms
                + (end_ms - last_ms).max(0) / self.world.interval_ms;
            // Slots of a new instance that are due after discovery should have found it.
            let unseen_ms = first_ms - life.added_ms.max(START_MS + self.warm_ms) - DISCOVERY_MS;
            let is_shifted = scrapes
                .first()
                .is_some_and(|record| record.target.is_relabelled);
            let unseen = (unseen_ms / self.world.interval_ms - i64::from(is_shifted)).max(0);
            let counted = self.books.accounts[instance].missed as i64;
            let (rule, off) = match counted < missed + unseen {
                true => (Rule::Uncounted, missed + unseen - counted),
                false => (Rule::Overcounted, counted - missed - doubtful),
            };
            if off <= 0 {
                continue;
            }
            let mut excuses = vec![
                (Limit::SlotsAfterCrash, inexact),
                (Limit::AllStopped, stopped),
            ];
            if rule == Rule::Overcounted && self.all_stopped().contains(&at_ms) {
                // Nodes pass on the last scrapes in their WALs, and count the slots since those.
                let since_ms = self.all_stopped().start - self.faults[0].from_ms;
                excuses.push((Limit::AllStopped, since_ms / self.world.interval_ms));
            } else if rule == Rule::Uncounted && self.blind(instance).count() > 0 {
                excuses.push((Limit::NewTargetUnseen, unseen));
            }
            let excuses = excuses.into_iter();
            let excuses = excuses.map(|(limit, slots)| (limit, slots.unsigned_abs()));
            let excuses = excuses.chain(self.slot_excuses(rule, instance));
            match covering(excuses, off.unsigned_abs()) {
                Ok(limit) => watch.add(rule, (instance, at_ms), Some(limit)),
                Err(slots) => (0..slots).for_each(|_| watch.add(rule, (instance, at_ms), None)),
            }
        }
    }
}
