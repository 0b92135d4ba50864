//! Bisects a refused request to find the series that the receiver rejects.
//!
//! After `age` and `culprits` have had their say, the request is halved by target, with both halves
//! in flight at once, so that targets without rejected series can continue after a few round trips.
//! The series of each remaining target are then bisected at a limited rate, while its newer samples
//! wait. The `refusals` module then keeps the offending series out of later requests.
//!
//! The receiver may have stored the rest of the refused request, and then refuse valid samples
//! because they come again. So a series is omitted only after it was refused alone, and only if
//! neither coming again nor the sample's time can have been the reason. Otherwise it is only a
//! suspect.
//!
//! The `budget` module limits the requests of all searches.

use super::Sender;
use super::culprits::dividing;
use super::reports::answer_text;
use super::trial::is_affordable;
use super::window::Kind;
use crate::queue::Now;
use crate::queue::batch::{Payload, Repeat, Series};
use crate::queue::causes::Cause;
use crate::queue::retry::{SendResult, is_out_of_order};
use xxhash_rust::xxh3::xxh3_64;

/// If a batch has more request bodies than this, as after an outage, the search for its refused
/// series is not rate-limited. Only the credit bounds it then.
const PAYLOADS_BACKLOG: usize = 100;
/// The search for a batch's refused series is abandoned if the batch has more request bodies than
/// this, since every poll iterates over them all.
const PAYLOADS_MAX: usize = 10_000;
/// It is also abandoned when it has held newer samples back for this long, and has found so many
/// refused ones that there are probably many more.
const SEARCH_MS_MAX: u64 = 30_000;
const FOUND_MANY: usize = 8;
/// What this many searches within one kind of metric find may make the others needless.
const SEARCHES_OF_KIND_MAX: usize = 2;
/// Each round compresses all later ones again, and a push can bring thousands of rounds.
const ROUNDS_MAX: usize = 64;

impl Sender {
    /// Takes a token from the rate limiter for the batch's next bisection request. Returns `None`
    /// if the request may be sent, and otherwise the time at which to try again.
    pub(super) fn search_wait(&mut self, sequence: u64, now: Now) -> Option<u64> {
        let batch = self.flow.window.get(sequence);
        // Only the first attempt at a bisection step needs a token.
        if !batch.is_searched || batch.attempt > 0 || self.search_is_spent(sequence, now) {
            return None;
        }
        if batch.payloads.len() > PAYLOADS_BACKLOG {
            return None;
        }
        (self.waits_for_its_kind(sequence, now) || !self.take_token(now))
            .then_some(now.monotonic_ms + 10)
    }

    /// Uses this shard's share of the rate, or else what the others leave of theirs.
    fn take_token(&mut self, now: Now) -> bool {
        let has_own = self.flow.budget.take_token();
        match &self.all_searches {
            Some((rate, per_s)) => rate.admit(has_own, *per_s, now.monotonic_ms),
            None => has_own,
        }
    }

    fn waits_for_its_kind(&self, sequence: u64, now: Now) -> bool {
        let window = &self.flow.window;
        let is_in_kind =
            |at: &u64| window.get(*at).has_one_kind && window.get(*at).payloads[0].is_examined();
        let older = window.active().iter().take_while(|at| **at < sequence);
        is_in_kind(&sequence)
            && now.monotonic_ms < window.get(sequence).began_ms + SEARCH_MS_MAX / 2
            && older.filter(|at| is_in_kind(at)).count() >= SEARCHES_OF_KIND_MAX
    }

    fn search_is_spent(&self, sequence: u64, now: Now) -> bool {
        let batch = self.flow.window.get(sequence);
        self.flow.budget.is_spent()
            || batch.payloads.len() > PAYLOADS_MAX
            || (batch.found.len() >= FOUND_MANY
                && now.monotonic_ms >= batch.began_ms + SEARCH_MS_MAX)
    }

    /// Notes that the receiver accepted a payload.
    pub(super) fn taken(&mut self, payload: &Payload) {
        let flow = &mut *self.flow;
        flow.budget.note_taken();
        flow.culprits.note_in_order(payload);
        if flow.refusals.concern(payload) || payload.history.is_searched() {
            let all = payload.list();
            flow.culprits.note_accepted(&all);
            if all.iter().filter(|one| flow.refusals.accept(one)).count() > 0 {
                flow.budget.note_found();
            }
        }
    }

    /// Notes what the receiver's acceptance of a whole payload shows about it.
    pub(super) fn accepted(&mut self, sequence: u64, payload: &Payload, now: Now) {
        let elapsed_ms = self.flow.window.get(sequence).elapsed_ms;
        self.flow
            .ages
            .note_taken(payload.timestamp_ms, elapsed_ms, now);
        if self.flow.trials.is_due()
            && is_affordable(elapsed_ms, now.unix_ms - payload.timestamp_ms)
            && let Some(last) = payload.slices.last()
        {
            let has_refusals = self.flow.window.get(sequence).is_searched
                || self.flow.refusals.has_target(last.target);
            self.flow.trials.note_accepted(payload, has_refusals, now);
        }
        // A refusal that was not about the samples has stored none, so they were no repeats.
        if self
            .flow
            .evidence
            .note_accepted(&payload.history, payload.series, now.monotonic_ms)
        {
            return self.flow.refusals.forget_tolerated();
        }
        if !payload.history.is_refused() || self.flow.refusals.tolerates(payload.repeat) {
            return;
        }
        self.flow.refusals.note_tolerated(Repeat::Same);
        if payload.repeat == Repeat::Older {
            // Had the receiver stored the rest, it would take only the latest sample of a series.
            let seen = &mut self.flow.window.get_mut(sequence).accepted_again;
            payload.each_labels(|_, labels| {
                if !seen.insert(xxh3_64(labels)) {
                    self.flow.refusals.note_tolerated(Repeat::Older);
                }
            });
        }
    }

    /// How the payload's samples may relate to those that the receiver has from earlier requests.
    pub(super) fn repeat_of(&self, payload: &Payload) -> Repeat {
        let mut slices = payload.slices.iter();
        if slices.any(|slice| self.flow.sent.may_be_resent(slice)) {
            Repeat::Older
        } else if payload.may_have_arrived {
            payload.repeat_after_sending()
        } else {
            payload.repeat
        }
    }

    /// Splits the first payload after a refusal, or drops it for `cause` if it cannot be split.
    pub(super) fn refused(&mut self, sequence: u64, cause: Cause, result: &SendResult, now: Now) {
        let payload = &self.flow.window.get(sequence).payloads[0];
        let all = payload.list();
        let are_suspects = all.iter().all(|one| self.flow.refusals.is_suspect(one));
        // A search that ends above single series proves nothing, so save up for a whole one.
        let (budget, splits) = (&self.flow.budget, splits_to_single(payload));
        let is_saving =
            are_suspects && !(budget.can_spare(splits) && budget.has_credit_for(splits));
        let are_unlike = match cause {
            _ if is_saving => None,
            Cause::OutOfOrder => self.flow.culprits.in_order(&all),
            _ => self.flow.culprits.unlike(&all),
        };
        let is_in_vain = self.flow.trials.has_stored(payload)
            || (self.flow.culprits.explain(&all) && !(are_suspects && self.flow.budget.is_idle()));
        // It is always worth a request to set apart a whole kind, the series that were out of
        // order before, or a target that may be sound.
        let targets = payload.targets();
        let has_sound_target = targets.len() > 1
            && !is_in_vain
            && !budget.is_full()
            && match cause {
                Cause::Refused => {
                    (targets.iter()).any(|key| self.flow.refusals.could_add_target(*key))
                }
                Cause::OutOfOrder => !all.iter().all(|one| self.flow.culprits.is_late(one)),
                _ => false,
            };
        let is_free = has_sound_target
            || (are_unlike.is_some()
                && (cause == Cause::OutOfOrder || all.iter().any(|one| one.kind != all[0].kind)));
        let is_spent = !is_free && (is_in_vain || self.search_is_spent(sequence, now));
        let is_last_step = payload.series == 1 || is_saving || is_spent;
        let may_drop = match cause {
            Cause::OutOfOrder => Some(true),
            _ => self.weigh_refusal(sequence, (is_last_step, are_suspects), result, now),
        };
        let Some(may_drop) = may_drop else { return };
        let flow = &mut *self.flow;
        let batch = flow.window.get_mut(sequence);
        batch.has_one_kind = all
            .iter()
            .all(|one| one.kind > 0 && one.kind == all[0].kind);
        let (payload, kind) = (&mut batch.payloads[0], batch.kind);
        flow.trials.note_refused(payload, result);
        payload.note_refused(result);
        match may_drop {
            true => flow.budget.end_waiting(),
            false => flow.budget.begin_waiting(),
        }
        if may_drop && cause == Cause::Refused {
            (flow.size).accepted(payload.series, batch.elapsed_ms, now.monotonic_ms);
        }
        if are_suspects && !is_last_step {
            flow.budget
                .spend_on_suspects(flow.evidence.refusals_in_a_row());
        }
        if self.divide_by_age(sequence, &all, may_drop.then_some(cause), result, now) {
            return;
        } else if !is_saving {
            self.flow.budget.note_refused();
        }
        if may_drop && is_last_step {
            self.flow.note_progress(now);
            let has_many = self.flow.window.get(sequence).found.len() >= FOUND_MANY;
            if is_saving
                || (are_suspects && (is_in_vain || has_many))
                || !self.spare_some(sequence, &all, cause)
            {
                if !are_suspects && !is_spent {
                    self.expect_more_refusals(sequence);
                }
                self.give_up_refused(sequence, &all, cause, result, now);
            }
        } else if let Some(are_unlike) = are_unlike {
            // No series may get a record ahead of others, which `arrival` would then take for
            // stored.
            let firsts = self.flow.window.get(sequence).payloads[0].first_records();
            let are_earlier = dividing(&all, |one| firsts.contains(&one.record.position));
            self.split_first(sequence, &are_earlier.unwrap_or(are_unlike));
        } else if kind == Kind::Deferred
            || (kind == Kind::Aside && self.flow.window.get(sequence).targets().len() == 1)
        {
            self.halve_first(sequence, are_suspects);
        } else if let [aside] = self.set_halves_aside(sequence, &targets, now)[..] {
            self.halve_first(aside, are_suspects);
        }
    }

    /// Moves each half of these targets to a batch of its own, and returns the new batches.
    pub(super) fn set_halves_aside(
        &mut self,
        sequence: u64,
        targets: &[u64],
        now: Now,
    ) -> Vec<u64> {
        let (window, compressor) = (&mut self.flow.window, &mut self.compressor);
        let halves = targets.chunks(targets.len().div_ceil(2));
        halves
            .map(|half| window.set_aside(sequence, half, compressor, now.monotonic_ms))
            .collect()
    }

    /// Splits a payload that is about to be dropped, if it has more than Prometheus would lose:
    /// more samples than a plain request, or newer records, in which the fault may have ended.
    fn spare_some(&mut self, sequence: u64, all: &[Series], cause: Cause) -> bool {
        let (payload, plain) = (
            &self.flow.window.get(sequence).payloads[0],
            self.flow.size.plain(),
        );
        if payload.has_a_target_twice() {
            let mut targets = Vec::from_iter(payload.slices.iter().map(|slice| slice.target));
            targets.sort_unstable();
            match targets.chunk_by(u64::eq).any(|own| own.len() > ROUNDS_MAX) {
                true => self.halve_records(sequence),
                false => self.split_into_rounds(sequence),
            }
            return true;
        }
        let are_first = match self.flow.culprits.newest_untried(all) {
            Some(newest) if cause == Cause::OutOfOrder && payload.series <= plain => newest,
            _ => Vec::from_iter((0..payload.series).map(|index| index < plain)),
        };
        self.split_first(sequence, &are_first)
    }

    /// Splits the first payload so that no part has two records of one target.
    fn split_into_rounds(&mut self, sequence: u64) {
        let (mut rest, mut rounds) = (Some(self.take_payload(sequence)), Vec::new());
        while let Some(payload) = rest {
            let firsts = payload.first_records();
            let [round, later] = payload.split_slices(&mut self.compressor, |slice| {
                firsts.contains(&slice.position)
            });
            rounds.push(round);
            rest = later;
        }
        for round in rounds.into_iter().rev() {
            self.put_parts(sequence, [round, None]);
        }
    }

    fn halve_first(&mut self, sequence: u64, are_suspects: bool) {
        self.flow.window.get_mut(sequence).is_searched = true;
        let payload = self.take_payload(sequence);
        let mut parts = payload.halve(&mut self.compressor);
        // The credit may last for only one path, which must not be the same at every scrape.
        let is_swapped = xxh3_64(&self.ids.count().to_le_bytes()) & 1 == 1;
        if are_suspects && is_swapped && !payload.has_a_target_twice() {
            parts.reverse();
        }
        self.put_parts(sequence, parts);
    }

    /// Drops the first payload, which has `all` these series, and remembers them.
    fn give_up_refused(
        &mut self,
        sequence: u64,
        all: &[Series],
        cause: Cause,
        result: &SendResult,
        now: Now,
    ) {
        let repeat = self.repeat_of(&self.flow.window.get(sequence).payloads[0]);
        let flow = &mut *self.flow;
        let (batch, refusals) = (flow.window.get_mut(sequence), &mut flow.refusals);
        let (payload, is_late) = (&batch.payloads[0], is_out_of_order(result.text()));
        let is_found = all.iter().all(|one| one.hash == all[0].hash)
            || all.iter().all(|one| refusals.is_blamed(one));
        if !refusals.is_suspect(&all[0]) && (!is_late || payload.may_be_superseded) {
            batch.found.insert(all[0].hash);
        }
        let is_no_repeat = result.written().is_some() || refusals.tolerates(repeat);
        // The next sample of a series that was out of order may well be accepted.
        let is_narrow = !is_late
            && (is_found
                || all.iter().all(|one| flow.culprits.is_like(one))
                || payload.targets().len() == 1);
        for series in all {
            if is_narrow || refusals.is_suspect(series) {
                refusals.suspect(series, now.monotonic_ms);
            }
        }
        if let (Cause::OutOfOrder, [record]) = (cause, &payload.slices[..]) {
            flow.culprits.add_late_record(record);
        }
        if is_late && all.len() == 1 {
            flow.culprits.add_late(all[0].hash);
        } else if let [series] = all {
            flow.culprits.add(series);
            if flow.ages.is_cleared(series, now) && is_no_repeat {
                refusals.blame(series, payload, answer_text(result));
            }
        }
        let cause = if is_found || flow.culprits.explain(all) {
            cause
        } else {
            Cause::BudgetSpent
        };
        self.give_up(sequence, cause, result, now);
    }
}

/// The most halvings, by target and then by series, that lead to one series of the payload.
pub(super) fn splits_to_single(payload: &Payload) -> u32 {
    let halvings = |count: usize| count.next_power_of_two().ilog2();
    halvings(payload.targets().len()) + halvings(payload.series as usize)
}
