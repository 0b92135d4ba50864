//! Bisects a refused request to find the series that the receiver rejects.
//!
//! The request is first halved by target, with both halves in flight at once, so that targets
//! without rejected series can continue after a few round trips. The series of each remaining
//! target are then bisected at a limited rate, while its newer samples wait. The `refusals` module
//! then omits the offending series from later requests.
//!
//! The receiver may have stored the rest of the refused request, and then refuse valid samples
//! because they come again. So a series is omitted only after it was refused alone, and only if
//! coming again cannot have been the reason. Otherwise it is one of the `suspects`.
//!
//! The `budget` module limits the requests of all searches.

use super::Sender;
use super::reports::answer_text;
use super::size::SMALL_BYTES;
use super::window::{Kind, State};
use crate::queue::Now;
use crate::queue::batch::{Payload, Repeat};
use crate::queue::cut::Cut;
use crate::queue::retry::{SendResult, is_out_of_order};
use crate::queue::stats::DropCause;
use ahash::AHashSet;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// If a batch has more request bodies than this, as after an outage, the search for its refused
/// series is not rate-limited. Only the credit bounds it then.
const PAYLOADS_BACKLOG: usize = 100;
/// The search for a batch's refused series is abandoned if the batch has more request bodies than
/// this, since every poll iterates over them all.
const PAYLOADS_MAX: usize = 10_000;
/// If a request keeps getting 429 for this long while other requests succeed, the cause is taken to
/// be the tenant's limit on series, not a rate limit.
const SERIES_LIMIT_MS: u64 = 30_000;
/// How long a 429 must last to count as a series limit if no other request succeeds, which happens
/// when every request contains new series.
const SERIES_LIMIT_ALONE_MS: u64 = 90_000;
/// How often a request with a single series is retried after a 429 before the series is dropped.
/// Several tries are needed because a rate limit may refuse it by chance.
const SERIES_LIMIT_ATTEMPTS: u32 = 3;
/// How long a single small series is retried after a 413.
const SINGLE_MS_MAX: u64 = 30_000;
const SINGLE_PAUSE_MS: u64 = 250;

impl Sender {
    /// Takes a token from the rate limiter for the batch's next bisection request. Returns `None`
    /// if the request may be sent, and otherwise the time at which to try again.
    pub(super) fn search_wait(&mut self, sequence: u64, now: Now) -> Option<u64> {
        let batch = self.lane.window.get(sequence);
        // Only the first attempt at a bisection step needs a token.
        if !batch.is_searched || batch.attempt > 0 || self.search_is_spent(sequence) {
            return None;
        }
        if batch.payloads.len() > PAYLOADS_BACKLOG {
            return None;
        }
        (!self.lane.budget.take_token()).then_some(now.monotonic_ms + 10)
    }

    fn search_is_spent(&self, sequence: u64) -> bool {
        self.lane.budget.is_spent() || self.lane.window.get(sequence).payloads.len() > PAYLOADS_MAX
    }

    /// Prepares a batch that isolates or retries refused series, and returns whether its next
    /// request can be sent. Loops because dropping refused series may empty a payload and bring the
    /// next one to the front.
    pub(super) fn prepare_apart(&mut self, sequence: u64, now: Now) -> bool {
        while !self.lane.window.is_ahead(sequence) {
            let batch = self.lane.window.get(sequence);
            if self.lane.refusals.is_empty()
                || batch.kind != Kind::Aside
                || batch.attempt > 0
                || batch.payloads[0].is_filtered
            {
                return true;
            }
            if !self.drop_refused_series(sequence, now) || !self.drop_custom_buckets(sequence) {
                break;
            }
        }
        false
    }

    /// Removes known refused series from the first payload. Suspects and those due for a retry
    /// become the next payload, and the rest are dropped. Returns whether anything is left of the
    /// batch.
    fn drop_refused_series(&mut self, sequence: u64, now: Now) -> bool {
        let refusals = &mut self.lane.refusals;
        let batch = self.lane.window.get_mut(sequence);
        batch.payloads[0].is_filtered = true;
        let payload = &batch.payloads[0];
        let targets = payload.target_of_each();
        let is_taken = |index: u32, labels: &[u8]| {
            let (target, series) = (targets[index as usize], xxh3_64(labels));
            !refusals.has(target, series) && !refusals.suspects.has(target, series)
        };
        let [rest, Some(known)] = payload.split(&mut self.compressor, is_taken) else {
            return true;
        };
        let mut held = AHashSet::new();
        each_labels(&known, |target, labels| {
            held.insert((target, xxh3_64(labels)));
        });
        let mut due = held.clone();
        due.retain(|(target, series)| refusals.suspects.has(*target, *series));
        for (target, series) in &due {
            refusals.suspects.add(*target, *series, now.monotonic_ms);
        }
        for target in known.targets() {
            if let Some(refused) = refusals.of(target)
                && let Some(mut again) = refused.due(now.monotonic_ms)
                && !self.lane.window.has_probe(target)
            {
                again.retain(|series| held.contains(&(target, *series)));
                due.extend(again.iter().map(|series| (target, *series)));
                refused.postpone(again, now.monotonic_ms);
            }
        }
        let batch = self.lane.window.get_mut(sequence);
        let targets = known.target_of_each();
        let is_due =
            |index: u32, labels: &[u8]| due.contains(&(targets[index as usize], xxh3_64(labels)));
        let [again, left_out] = known.split(&mut self.compressor, is_due);
        let left_out = left_out.map_or(0, |payload| payload.series);
        self.stats.drop_samples(DropCause::Refused, left_out.into());
        batch.payloads.pop_front();
        for payload in [again, rest].into_iter().flatten() {
            batch.payloads.push_front(payload);
        }
        let is_left = !batch.payloads.is_empty();
        if !is_left {
            self.lane.window.finish(sequence);
        }
        is_left
    }

    /// Notes that the receiver accepted a payload.
    pub(super) fn taken(&mut self, payload: &Payload, is_probe: bool, now: Now) {
        self.lane.budget.note_taken(now.monotonic_ms);
        self.lane.size.taken(now.monotonic_ms);
        // If the payload contained previously refused series, they are now accepted. Such series
        // are retried in `Probe` batches, and also in the separate batch of a target with refused
        // series, where `is_filtered` marks the payloads.
        if (is_probe || payload.is_filtered) && !self.lane.refusals.is_empty() {
            each_labels(payload, |target, labels| {
                self.lane.refusals.accept(target, labels);
            });
        }
    }

    /// Notes what the receiver's acceptance of a whole payload shows about it.
    pub(super) fn accepted(&mut self, sequence: u64, payload: &Payload, now: Now) {
        if self.lane.trials.is_due()
            && let Some(last) = payload.slices.last()
        {
            let has_refusals = self.lane.window.get(sequence).is_searched
                || self.lane.refusals.of(last.target).is_some()
                || self.lane.refusals.suspects.has_target(last.target);
            self.lane.trials.note_accepted(payload, has_refusals, now);
        }
        if self.lane.refusals.tolerates(payload.repeat) {
            return;
        }
        self.lane.refusals.note_tolerated(Repeat::Same);
        if payload.repeat == Repeat::Older {
            // Had the receiver stored the rest, it would take only the latest sample of a series.
            let seen = &mut self.lane.window.get_mut(sequence).accepted_again;
            each_labels(payload, |_, labels| {
                if !seen.insert(xxh3_64(labels)) {
                    self.lane.refusals.note_tolerated(Repeat::Older);
                }
            });
        }
    }

    /// How the payload's samples may relate to those that the receiver has from earlier requests.
    pub(super) fn repeat_of(&self, payload: &Payload) -> Repeat {
        let mut slices = payload.slices.iter();
        if slices.any(|slice| self.lane.sent.may_be_resent(slice)) {
            Repeat::Older
        } else if payload.may_have_arrived {
            repeat_after_sending(payload)
        } else {
            payload.repeat
        }
    }

    /// Whether every series of the payload is suspected or known to be refused.
    fn has_only_suspects(&self, payload: &Payload) -> bool {
        let mut are_all = payload.is_filtered && !self.lane.refusals.suspects.is_empty();
        if are_all {
            each_labels(payload, |target, labels| {
                let (refusals, series) = (&self.lane.refusals, xxh3_64(labels));
                are_all &= refusals.suspects.has(target, series) || refusals.has(target, series);
            });
        }
        are_all
    }

    /// Splits the first payload after a refusal, or drops it for `cause` if it cannot be split.
    pub(super) fn refused(
        &mut self,
        sequence: u64,
        cause: DropCause,
        result: &SendResult,
        now: Now,
    ) {
        let payload = &self.lane.window.get(sequence).payloads[0];
        self.lane.trials.note_refused(payload, result);
        let are_suspects = self.has_only_suspects(payload);
        // A search that ends above single series proves nothing, so save up for a whole one.
        if are_suspects && !self.lane.budget.can_spare(splits_to_single(payload)) {
            return self.give_up_refused(sequence, cause, result, now);
        }
        let is_spent = self.search_is_spent(sequence);
        self.lane.budget.note_refused();
        if payload.series == 1 || is_spent {
            return self.give_up_refused(sequence, cause, result, now);
        }
        let batch = self.lane.window.get_mut(sequence);
        let payload = &mut batch.payloads[0];
        if payload.repeat == Repeat::No {
            batch.accepted_again.clear();
        }
        // `Written` headers that count no sample prove that nothing was stored.
        if matches!(result, SendResult::Status { written: None, .. }) {
            payload.repeat = repeat_after_sending(payload);
        }
        let targets = payload.targets();
        let is_plain = batch.kind == Kind::Plain;
        let (first, second) = targets.split_at(targets.len().div_ceil(2));
        if !second.is_empty() || is_plain {
            let compressor = &mut self.compressor;
            let aside = self
                .lane
                .window
                .set_aside(sequence, first, compressor, now.monotonic_ms);
            if !second.is_empty() {
                self.lane
                    .window
                    .set_aside(sequence, second, compressor, now.monotonic_ms);
                return;
            }
            return self.halve_first(aside, are_suspects);
        }
        self.halve_first(sequence, are_suspects);
    }

    fn halve_first(&mut self, sequence: u64, are_suspects: bool) {
        self.lane.window.get_mut(sequence).is_searched = true;
        let payload = self.take_payload(sequence);
        let mut parts = payload.halve(&mut self.compressor);
        // The credit may last for only one path, which must not be the same at every scrape.
        let is_swapped = xxh3_64(&self.ids.count().to_le_bytes()) & 1 == 1;
        if are_suspects && is_swapped && !payload.has_a_target_twice() {
            parts.reverse();
        }
        self.put_parts(sequence, parts);
    }

    fn give_up_refused(&mut self, sequence: u64, cause: DropCause, result: &SendResult, now: Now) {
        let batch = self.lane.window.get(sequence);
        let payload = &batch.payloads[0];
        let is_found = payload.series == 1 || batch.kind == Kind::Probe;
        let has_one_target = payload
            .slices
            .iter()
            .all(|slice| slice.target == payload.slices[0].target);
        // Do not remember a series as refused if its sample was out of order, since its next sample
        // may well be accepted.
        let was_out_of_order = match result {
            SendResult::Status { reason, .. } => is_out_of_order(reason),
            _ => false,
        };
        if has_one_target && !was_out_of_order {
            let answer: Arc<str> = answer_text(result).into();
            let says_written = matches!(
                result,
                SendResult::Status {
                    written: Some(_),
                    ..
                }
            );
            let is_proven = payload.series == 1
                && (says_written || self.lane.refusals.tolerates(self.repeat_of(payload)));
            let refusals = &mut self.lane.refusals;
            each_labels(payload, |target, labels| {
                let series = xxh3_64(labels);
                match is_proven || refusals.has(target, series) {
                    true => refusals.refuse(target, labels, &answer, now.monotonic_ms),
                    false => refusals.suspects.add(target, series, now.monotonic_ms),
                }
            });
            self.newly_refused = Some(payload.slices[0].target);
        }
        let cause = if is_found {
            cause
        } else {
            DropCause::BudgetSpent
        };
        self.give_up(sequence, cause, result, now);
    }

    /// Whether a 429 means the tenant's series limit rather than a rate limit.
    pub(super) fn is_limit_of_series(&mut self, sequence: u64, now: Now) -> bool {
        let batch = self.lane.window.get_mut(sequence);
        let since_ms = *batch.limited_since_ms.get_or_insert(now.monotonic_ms);
        let lasts_ms = now.monotonic_ms.saturating_sub(since_ms);
        let are_others_taken = self.lane.budget.has_taken_since(since_ms);
        if batch.payloads[0].series == 1 {
            let is_asked_enough = batch.attempt >= SERIES_LIMIT_ATTEMPTS;
            return lasts_ms >= SERIES_LIMIT_MS && are_others_taken && is_asked_enough;
        }
        let needed_ms = match are_others_taken {
            true => SERIES_LIMIT_MS,
            false => SERIES_LIMIT_ALONE_MS,
        };
        lasts_ms >= needed_ms && self.lane.budget.is_ample()
    }

    /// Handles a 413 for a single series. If the body is small, the error is probably transient, so
    /// the series is retried for a while, delaying only its target.
    pub(super) fn single_is_too_large(&mut self, sequence: u64, result: &SendResult, now: Now) {
        let batch = self.lane.window.get_mut(sequence);
        let since_ms = *batch.limited_since_ms.get_or_insert(now.monotonic_ms);
        let is_small = batch.payloads[0].body.len() <= SMALL_BYTES;
        if !is_small || now.monotonic_ms >= since_ms + SINGLE_MS_MAX {
            return self.give_up_refused(sequence, DropCause::TooLarge, result, now);
        }
        let (target, attempt) = (batch.payloads[0].slices[0].target, batch.attempt + 1);
        let sequence = match batch.kind {
            Kind::Plain => self.lane.window.set_aside(
                sequence,
                &[target],
                &mut self.compressor,
                now.monotonic_ms,
            ),
            Kind::Aside | Kind::Probe => sequence,
        };
        let batch = self.lane.window.get_mut(sequence);
        batch.attempt = attempt;
        batch.state = State::Due(now.monotonic_ms + SINGLE_PAUSE_MS);
    }
}

/// The most halvings, by target and then by series, that lead to one series of the payload.
pub(super) fn splits_to_single(payload: &Payload) -> u32 {
    let halvings = |count: usize| count.next_power_of_two().ilog2();
    halvings(payload.targets().len()) + halvings(payload.series as usize)
}

/// What the payload's samples are to a receiver that has stored them.
fn repeat_after_sending(payload: &Payload) -> Repeat {
    match payload.has_a_target_twice() {
        true => Repeat::Older,
        false => payload.repeat.max(Repeat::Same),
    }
}

/// Calls `take` with the target and the 1.0-encoded labels of each series.
pub(super) fn each_labels(payload: &Payload, mut take: impl FnMut(u64, &[u8])) {
    let raw = payload.raw();
    let mut cut = Cut::new(&raw, payload.form.message);
    let mut targets = payload.target_of_each().into_iter();
    while let (Some(labels), Some(target)) = (cut.next(), targets.next()) {
        take(target, labels);
    }
}
