//! Holds the first samples of `deferred` series, and decides which of them are sent next.
//!
//! A payload that fails is divided, and both parts are tried. That goes fast while there is credit,
//! and the payloads go first whose other part has passed. All else is retried in turn, at a rate
//! that does not depend on how much is waiting. Nothing is dropped here.

use super::budget::SearchBudget;
use super::culprits::{Culprits, dividing};
use super::deferred::Deferred;
use super::refusals::RefusedSeries;
use crate::compress::request::Compressor;
use crate::queue::batch::Payload;
use ahash::{AHashMap, AHashSet};

/// No further batch is deferred while the payloads have this many compressed bytes.
const BYTES_MAX: usize = 32 << 20;
/// With this many payloads, only those are divided that have no misses.
const DOUBTFUL_MAX: usize = 256;
const IN_FLIGHT_MAX: usize = 6;
/// The misses of a target whose most likely series has failed.
const UNLIKELY: u32 = 4;
/// The credit that each miss leaves for likelier searches.
const SPARE_PER_MISS: u32 = 16;
/// After this many failures in a row, everything may be failing.
const FAILURES_MAX: u32 = 8;
/// The pause between two turns grows while the trouble lasts.
const TURN_MS_MIN: u64 = 5_000;
const TURN_MS_MAX: u64 = 30_000;
/// New trouble is retried more often than that which has lasted, up to this age.
const LASTING_MS: u64 = 10 * 60_000;

#[derive(Debug)]
pub(super) struct Retry {
    pub(super) payload: Payload,
    /// The kind of its metrics, if they have only one.
    pub(super) kind: Option<u8>,
    /// The batch that is sending it.
    pub(super) batch: Option<u64>,
    /// When its samples were deferred.
    since_ms: u64,
    /// When it was last sent.
    sent_ms: u64,
    /// When it has last failed as it is now.
    pub(super) failed_ms: Option<u64>,
    /// How often it has been divided within a target, without anything passing.
    pub(super) misses: u32,
    /// The number that it shares with its other part.
    pub(super) pair: Option<u64>,
    /// Whether it is being sent because it was its turn.
    pub(super) is_in_turn: bool,
    /// Whether waiting has not helped it or the payload that it was part of, as it would at a
    /// limit.
    pub(super) is_stubborn: bool,
    /// Set for a single series that has failed.
    pub(super) shown: Option<RefusedSeries>,
}

#[derive(Debug, Default)]
pub(super) struct Retries {
    all: Vec<Retry>,
    pairs: u64,
    turns: u64,
    /// How many have failed since any request has passed.
    pub(super) failures: u32,
    /// When it is the next payload's turn.
    turn_ms: u64,
    /// Nothing is sent before this time.
    paused_until_ms: u64,
}

impl Retries {
    pub(super) fn each(&self) -> impl Iterator<Item = &Retry> {
        self.all.iter()
    }

    pub(super) fn do_all_fail(&self) -> bool {
        self.failures >= FAILURES_MAX
    }

    pub(super) fn is_full(&self) -> bool {
        self.each().map(|one| one.payload.body.len()).sum::<usize>() > BYTES_MAX
    }

    pub(super) fn add(&mut self, mut payload: Payload, now_ms: u64) -> &mut Retry {
        payload.is_plain = true;
        let all = payload.list();
        self.all.push_mut(Retry {
            kind: Some(all[0].kind).filter(|kind| all.iter().all(|one| one.kind == *kind)),
            payload,
            batch: None,
            since_ms: now_ms,
            sent_ms: 0,
            failed_ms: None,
            misses: 0,
            pair: None,
            is_in_turn: false,
            is_stubborn: false,
            shown: None,
        })
    }

    pub(super) fn of_batch(&mut self, sequence: u64) -> Option<&mut Retry> {
        self.all.iter_mut().find(|one| one.batch == Some(sequence))
    }

    /// Notes a failure, with the end of its `Retry-After`. A search sends other samples each time,
    /// so it heeds that only while all of them fail.
    pub(super) fn note_failed(&mut self, until_ms: Option<u64>) {
        self.failures = self.failures.saturating_add(1);
        self.turn_ms = self.turn_ms.max(until_ms.unwrap_or(0));
        self.paused_until_ms = until_ms.filter(|_| self.do_all_fail()).unwrap_or(0);
    }

    /// Has all payloads sent again, as if they had never failed.
    pub(super) fn forget_misses(&mut self) {
        self.all
            .iter_mut()
            .for_each(|one| (one.misses, one.failed_ms) = (0, None));
    }

    pub(super) fn end_pause(&mut self) {
        (self.turn_ms, self.paused_until_ms) = (0, 0);
    }

    /// Has all payloads with this status sent again, because it has passed for one of them.
    pub(super) fn wake(&mut self, status: u16) {
        for retry in self
            .all
            .iter_mut()
            .filter(|one| one.payload.failed_with.is_none_or(|own| own == status))
        {
            (retry.failed_ms, retry.is_stubborn) = (None, false);
        }
    }

    /// Removes and returns the payloads that have ended, and lets their series go on.
    pub(super) fn end(
        &mut self,
        deferred: &mut Deferred,
        has_ended: impl Fn(&Retry) -> bool,
    ) -> Vec<Retry> {
        let ended = Vec::from_iter(self.all.extract_if(.., |one| has_ended(one)));
        let targets = ended
            .iter()
            .flat_map(|one| one.payload.targets())
            .chain(deferred.take_releasable());
        let mut failing = AHashMap::from_iter(targets.map(|key| (key, AHashSet::new())));
        if failing.is_empty() {
            return ended;
        }
        for retry in &mut self.all {
            let target = retry.payload.slices[0].target;
            let is_first_pass = failing.contains_key(&target)
                && !deferred.has_passed(target)
                && retry.misses >= UNLIKELY;
            if is_first_pass
                || (retry.pair.is_some() && ended.iter().any(|one| one.pair == retry.pair))
            {
                retry.misses = 0;
            }
            if retry
                .payload
                .slices
                .iter()
                .any(|one| failing.contains_key(&one.target))
            {
                for series in retry.payload.list() {
                    failing
                        .get_mut(&series.record.target)
                        .map(|own| own.insert(series.hash));
                }
            }
        }
        deferred.release(&failing);
        ended
    }

    /// The payload to send now, if any. The caller sets its `batch`.
    pub(super) fn next(
        &mut self,
        budget: &SearchBudget,
        known: (&Culprits, &Deferred),
        compressor: &mut Compressor,
        now_ms: u64,
    ) -> Option<&mut Retry> {
        let idle = || {
            self.all
                .iter()
                .enumerate()
                .filter(|(_, one)| one.batch.is_none())
        };
        let in_flight = self.all.len() - idle().count();
        if in_flight >= IN_FLIGHT_MAX || now_ms < self.paused_until_ms {
            return None;
        }
        let is_divisible = |one: &Retry| {
            one.payload.series > 1 && (one.misses == 0 || self.all.len() < DOUBTFUL_MAX)
        };
        let is_woken = |one: &Retry| one.failed_ms.is_none() && one.payload.failed_with.is_some();
        // If one kind of metric keeps failing, the others have failed along with it or by chance.
        let likely_kind = known
            .0
            .likely_kind()
            .filter(|_| self.failures < 4 * FAILURES_MAX);
        let is_promising =
            |one: &Retry| likely_kind.is_some() && one.kind != likely_kind && one.misses < UNLIKELY;
        let is_worth_it = |(_, one): &(usize, &Retry)| match one.failed_ms {
            _ if is_promising(one) => true,
            None => !is_woken(one) || (budget.can_spare(0) && in_flight < IN_FLIGHT_MAX / 2),
            Some(_) if one.misses > 0 && self.do_all_fail() => false,
            Some(_) => is_divisible(one) && budget.can_spare(1 + SPARE_PER_MISS * one.misses),
        };
        let rank = |(_, one): &(usize, &Retry)| {
            (
                !is_promising(one),
                is_woken(one).then_some(one.sent_ms),
                one.failed_ms.is_some(),
                one.misses,
                one.payload.series,
            )
        };
        let searched = idle().filter(is_worth_it).min_by_key(rank);
        let has_turn = now_ms >= self.turn_ms;
        let neglect = |(_, one): &(usize, &Retry)| {
            let waited_ms = now_ms - one.failed_ms.unwrap_or(0);
            waited_ms * LASTING_MS / (now_ms - one.since_ms).clamp(1, LASTING_MS)
        };
        let (mut index, chosen) =
            searched.or_else(|| has_turn.then(|| idle().max_by_key(neglect))?)?;
        let is_in_turn = searched.is_none();
        // Many turns repeat a payload as it is, to see whether its trouble has ended.
        if chosen.failed_ms.is_some()
            && is_divisible(chosen)
            && (!is_in_turn || self.turns % 8 == 7 || (self.turns % 2 == 1 && !self.do_all_fail()))
        {
            index = self.divide(index, known, compressor);
        } else if chosen.failed_ms.is_some() && !is_in_turn {
            self.all[index].misses += 1;
        }
        self.turns += u64::from(is_in_turn);
        let lasted_ms = self
            .each()
            .map(|one| now_ms - one.since_ms)
            .min()
            .unwrap_or(0);
        self.turn_ms = now_ms + (lasted_ms / 8).clamp(TURN_MS_MIN, TURN_MS_MAX);
        (self.all[index].is_in_turn, self.all[index].sent_ms) = (is_in_turn, now_ms);
        Some(&mut self.all[index])
    }

    /// Replaces a payload by two parts, and returns the index of the first.
    fn divide(
        &mut self,
        index: usize,
        (culprits, deferred): (&Culprits, &Deferred),
        compressor: &mut Compressor,
    ) -> usize {
        let whole = self.all.swap_remove(index);
        let (all, targets) = (whole.payload.list(), whole.payload.targets());
        let half = AHashSet::from_iter(&targets[..targets.len() / 2]);
        let from = |first: usize| Vec::from_iter((0..all.len()).map(|at| at >= first));
        let (are_first, misses) = if let Some(are_unlike) = culprits.unlike(&all) {
            (are_unlike, [0, 1])
        } else if let Some(are_first) = dividing(&all, |one| half.contains(&one.record.target)) {
            (are_first, [0; 2])
        } else if whole.misses == 0 && whole.kind == Some(0) && !deferred.has_passed(targets[0]) {
            // A scrape's last series is one that the engine adds. If it fails, all probably do.
            (from(all.len() - 1), [UNLIKELY; 2])
        } else {
            (from(all.len() / 2), [1; 2])
        };
        if misses[0] == UNLIKELY {
            // That one series speaks for the target's other payloads too.
            let own = self
                .all
                .iter_mut()
                .filter(|one| one.payload.targets() == targets);
            own.for_each(|one| one.misses = one.misses.max(UNLIKELY));
        }
        self.pairs += 1;
        let pair = (misses[0] == misses[1]).then_some(self.pairs);
        let parts = whole
            .payload
            .divide(compressor, &are_first)
            .into_iter()
            .flatten();
        for (payload, misses) in parts.zip(misses) {
            let part = self.add(payload, whole.since_ms);
            (part.misses, part.pair, part.is_stubborn) =
                (whole.misses + misses, pair, whole.is_stubborn);
        }
        self.all.len() - 2
    }
}
