//! Keeps trouble with its samples: a batch that keeps failing while others pass is deferred.
//!
//! A 403, a 429 or a 5xx may be what every request gets, or concern one tenant, target or series.
//! If no other request shows which, an empty one and the canary do.

use super::refusals::RefusedSeries;
use super::reports::answer_text;
use super::retries::Retry;
use super::window::{Batch, Kind, Question, State};
use super::{Sender, SizeLimit};
use crate::queue::Now;
use crate::queue::batch::Payload;
use crate::queue::causes::Cause;
use crate::queue::retry::{Action, RETRY_AFTER_MS_MAX, SendResult};
use ahash::{AHashMap, AHashSet};
use ringscrape_wal::scrape::Position;
use std::collections::VecDeque;
use std::ops::Range;

/// For this long a failure may be a passing one, or be mended by a `plain` request.
const PATIENCE_MS: u64 = 10_000;
/// Failures that are further apart have nothing to do with each other.
const APART_MS: u64 = 60_000;
/// A single series that gets a 403 or the like is refused for good at this age. Otherwise one
/// sample that a firewall dislikes would keep the whole log on disk for ever. The series' next
/// samples are then still within Prometheus' hour.
const FORBIDDEN_MS: i64 = 50 * 60_000;
/// Targets that are above their rate have this many batches, each with at least this pause.
const LIMITED_BATCHES: usize = 2;
const LIMITED_PAUSE_MS: u64 = 3_000;
const HALVINGS_MAX: u32 = 8;
/// If only a few of a target's series wait, up to this many batches are read to fill one.
const SPARSENESS_MAX: u32 = 4;

/// What a flow knows of its failures.
#[derive(Debug, Default)]
pub(super) struct Trouble {
    /// When the latest request began that did not fail.
    pub(super) passed_at: Option<u64>,
    /// The least lag in the present series of failures, and the time of the latest.
    lag: Option<(i64, u64)>,
    /// When the next empty request may be sent.
    empty_ms: u64,
    /// The statuses for which batches were deferred, and whether a single series has got each.
    statuses: AHashMap<u16, bool>,
    /// When a payload has last passed after failing with each status, as it does at a rate limit.
    passing_ms: AHashMap<u16, u64>,
    /// When a batch has last passed that waited for the rate of its targets.
    limited_ms: Option<u64>,
    /// When samples have last passed at once, without being deferred.
    head_ms: Option<u64>,
    /// By this power of two, the batches that are read again are smaller than others.
    halvings: u32,
    /// Of how many samples that were last read again one was waiting.
    sparseness: u32,
}

impl Trouble {
    /// Notes that the request that began `at` did not fail.
    pub(super) fn note_answered(&mut self, at: u64) {
        (self.passed_at, self.empty_ms) = (self.passed_at.max(Some(at)), 0);
    }

    /// Whether the batch has last failed as those that were deferred.
    pub(super) fn is_shared_by(&self, batch: &Batch) -> bool {
        batch.failures.latest[1].is_some_and(|status| self.statuses.contains_key(&status))
    }

    /// Whether deferred series compete for a rate.
    fn is_limited(&self, now: Now) -> bool {
        self.limited_ms
            .is_some_and(|at_ms| now.monotonic_ms < at_ms + PATIENCE_MS)
    }

    /// Whether waiting has lately helped against this failure.
    fn is_passing(&self, status: u16, now: Now) -> bool {
        let passed_ms = self.passing_ms.get(&status);
        passed_ms.is_some_and(|at_ms| now.monotonic_ms < at_ms + APART_MS)
    }
}

impl Sender {
    /// Runs `work` with the size limit that applies to this batch.
    pub(super) fn with_size_of(&mut self, sequence: u64, work: impl FnOnce(&mut Self)) {
        match self.flow.window.get(sequence).kind {
            Kind::Deferred => self.with_deferred_size(work),
            _ => work(self),
        }
    }

    pub(crate) fn with_deferred_size<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let usual = std::mem::replace(&mut self.flow.size, self.flow.deferred_size);
        let result = work(self);
        self.flow.deferred_size = std::mem::replace(&mut self.flow.size, usual);
        result
    }

    /// Notes that the batch's first payload has passed, in the request that began `at`.
    pub(super) fn note_passed(&mut self, sequence: u64, at: u64, now: Now) {
        let flow = &mut *self.flow;
        flow.trouble.note_answered(at);
        flow.retries.failures = 0;
        if flow.is_stalled() {
            // What has failed in an outage says nothing of its content or size.
            flow.retries.forget_misses();
            flow.budget.restore_spare();
            flow.size.doubt();
        }
        let batch = flow.window.get(sequence);
        if batch.kind != Kind::Deferred {
            let is_divided = batch.kind == Kind::Aside || batch.payloads.len() > 1;
            let (slices, oldest) = (&batch.payloads[0].slices, flow.oldest());
            flow.deferred.note_passed(slices, is_divided, oldest);
            if batch.attempt == 0 && !flow.deferred.is_empty() {
                flow.trouble.head_ms = Some(now.monotonic_ms);
            }
        }
        if flow.window.get(sequence).is_limited {
            flow.trouble.limited_ms = Some(now.monotonic_ms);
        }
        let Some(status) = flow.window.get(sequence).payloads[0].failed_with else {
            return;
        };

        if let Some(retry) = flow.retries.of_batch(sequence) {
            retry.payload.failed_with = Some(status);
        }
        match flow.is_stalled() {
            true => flow.trouble.lag = None,
            false => drop(flow.trouble.passing_ms.insert(status, now.monotonic_ms)),
        }
    }

    /// Handles a failure after which the samples may yet be taken. Returns false if the batch is
    /// to be retried as in an outage.
    pub(super) fn defer(&mut self, sequence: u64, result: &SendResult, now: Now) -> bool {
        let (flow, now_ms, status) = (
            &mut *self.flow,
            now.monotonic_ms,
            result.status().unwrap_or(0),
        );
        let batch = flow.window.get_mut(sequence);
        if matches!(result, SendResult::Unreached(_) | SendResult::TimedOut) {
            (batch.failures, batch.stuck_since_ms, flow.trouble.lag) = Default::default();
            return false;
        }
        batch.payloads[0].failed_with = Some(status);
        let stuck_ms = now_ms - *batch.stuck_since_ms.get_or_insert(now_ms);
        let is_expected =
            batch.kind == Kind::Deferred && flow.trouble.statuses.contains_key(&status);
        if !is_expected && !self.keeps_failing_alone(sequence, stuck_ms, result, now) {
            return false;
        }
        self.flow.trouble.statuses.entry(status).or_default();
        if is_expected && self.is_limited(sequence, status, stuck_ms, now) {
            self.retry(sequence, result, now);
            let window = &self.flow.window;
            let limited = window
                .active()
                .iter()
                .filter(|at| window.get(**at).is_limited)
                .count();
            // The pause leaves requests to other targets. Without any, it only wastes the rate.
            let has_others = (self.flow.trouble.head_ms)
                .is_some_and(|at_ms| now.monotonic_ms < at_ms + APART_MS / 2);
            let pause_ms = LIMITED_PAUSE_MS * limited.div_ceil(LIMITED_BATCHES).max(1) as u64;
            let batch = self.flow.window.get_mut(sequence);
            // One error may be chance.
            batch.is_limited = status == 429 || batch.attempt > 2;
            if batch.is_limited
                && has_others
                && let State::Due(due_ms) = &mut batch.state
            {
                (*due_ms, batch.earliest_retry_ms) =
                    (*due_ms + pause_ms + stuck_ms.min(PATIENCE_MS), None);
            }
        } else if self.flow.retries.of_batch(sequence).is_some() {
            self.retry_failed(sequence, result, now);
        } else {
            self.defer_batch(sequence, now);
        }
        true
    }

    /// Whether a deferred batch has only targets that are above their rate, which no search mends.
    fn is_limited(&mut self, sequence: u64, status: u16, stuck_ms: u64, now: Now) -> bool {
        let flow = &mut *self.flow;
        let payload = &flow.window.get(sequence).payloads[0];
        if let [target] = payload.targets()[..] {
            flow.deferred.note_failed_alone(target);
        }
        let is_shared = flow.trouble.is_limited(now);
        let mut is_stubborn = stuck_ms >= if is_shared { APART_MS } else { PATIENCE_MS };
        if let Some(retry) = flow.retries.of_batch(sequence) {
            retry.is_stubborn |= is_stubborn || (retry.is_in_turn && !is_shared);
            // Dividing by kind takes less time than waiting.
            is_stubborn = retry.is_stubborn || (retry.kind.is_none() && status != 429);
        }
        !is_stubborn
            && flow.trouble.is_passing(status, now)
            && payload
                .slices
                .iter()
                .all(|one| flow.deferred.has_failed_alone(one))
    }

    /// Gives a batch's samples to `deferred` and `retries`, but none that wait for another batch.
    fn defer_batch(&mut self, sequence: u64, now: Now) {
        let (flow, compressor) = (&mut *self.flow, &mut self.compressor);
        let all = flow.window.get(sequence).payloads.iter();
        let count = all
            .take_while(|one| !flow.window.has_older(sequence, one))
            .count();
        let batch = flow.window.get_mut(sequence);
        let (mut payloads, is_uneven) = (
            Vec::from_iter(batch.payloads.drain(..count)),
            batch.is_uneven,
        );
        batch.begin_payload();
        if batch.kind == Kind::Deferred {
            flow.trouble.halvings = (flow.trouble.halvings + 2).min(HALVINGS_MAX);
        } else {
            payloads = Vec::from_iter(
                payloads
                    .into_iter()
                    .filter_map(|one| flow.deferred.leave_out(one, compressor)),
            );
            if !flow.retries.do_all_fail() {
                flow.budget.restore_credit();
            }
        }
        // The receiver may have stored a part, and then refuses the first records as out of order.
        let ends = payloads
            .iter()
            .flat_map(|one| &one.slices)
            .map(|one| one.end);
        flow.sent.doubt_until(ends.max().unwrap_or_default());
        for payload in flow.deferred.defer(payloads, is_uneven, compressor) {
            let failed_ms = payload
                .failed_with
                .filter(|_| payload.is_plain && payload.series > 1)
                .map(|_| now.monotonic_ms);
            flow.retries.add(payload, now.monotonic_ms).failed_ms = failed_ms;
        }
        self.end_payload(sequence);
    }

    /// Whether the batch's failures hold up samples that could pass. If that is not known, its next
    /// attempt follows an empty request.
    fn keeps_failing_alone(
        &mut self,
        sequence: u64,
        stuck_ms: u64,
        result: &SendResult,
        now: Now,
    ) -> bool {
        let (flow, now_ms, status) = (
            &mut *self.flow,
            now.monotonic_ms,
            result.status().unwrap_or(0),
        );
        let lag_ms = now.unix_ms - flow.oldest_ms().unwrap_or(now.unix_ms);
        let (trouble, batch) = (&mut flow.trouble, flow.window.get_mut(sequence));
        let before = trouble.lag.filter(|(_, at_ms)| now_ms < at_ms + APART_MS);
        let least_ms = before.map_or(lag_ms, |(least_ms, _)| least_ms.min(lag_ms));
        trouble.lag = Some((least_ms, now_ms));
        let (since_ms, failed_at) = *batch
            .failures
            .first
            .entry(status)
            .or_insert((now_ms, self.ids.count()));
        let before = batch.failures.latest;
        batch.failures.latest = [before[1], Some(status)];
        if !before.contains(&Some(status)) {
            return false;
        }
        let failing_ms = now_ms - since_ms;
        let is_lasting = match trouble.is_passing(status, now) {
            // A tenant that is above its rate lets every batch pass in the end, but ever later.
            true => stuck_ms >= PATIENCE_MS || lag_ms >= 2 * (least_ms + PATIENCE_MS as i64),
            false => failing_ms >= PATIENCE_MS || trouble.statuses.contains_key(&status),
        };
        let have_others_passed = trouble.passed_at >= Some(failed_at);
        let is_soon_lasting = is_lasting
            || result
                .retry_after_ms()
                .is_some_and(|ms| failing_ms + 2 * ms.min(APART_MS) >= PATIENCE_MS);
        if is_soon_lasting && !have_others_passed && now_ms >= trouble.empty_ms {
            trouble.empty_ms = now_ms + (failing_ms / 4).clamp(PATIENCE_MS / 2, APART_MS / 4);
            batch.form = self.negotiation.plain();
            batch.question = Some((Question::Empty, result.clone()));
        }
        // Otherwise its compression may be all that is wrong with it.
        let is_plain =
            batch.form == self.negotiation.plain() || self.negotiation.is_fallback(batch.form);
        is_lasting
            && is_plain
            && batch.attempt > u32::from(trouble.is_passing(status, now))
            && batch.passed_at >= Some(failed_at)
            && !flow.retries.is_full()
    }

    fn retry_failed(&mut self, sequence: u64, result: &SendResult, now: Now) {
        let is_forbidden = self.action(result) == Action::ConfigFault;
        let (flow, now_ms) = (&mut *self.flow, now.monotonic_ms);
        if !flow.is_retrying() {
            // The expected failure is back, so any other that came between was no outage.
            flow.outage.take_if(|one| !one.is_stall());
        }
        let retry = (flow.retries.of_batch(sequence)).expect("BUG: the batch is no retry");
        let first = retry.payload.slices[0];
        let has_passed = flow.deferred.has_passed(first.target);
        if retry.shown.is_some()
            && is_forbidden
            && has_passed
            && flow.progress_ms > retry.failed_ms
            && now.unix_ms - first.logged_ms >= FORBIDDEN_MS
        {
            return self.give_up(sequence, Cause::Refused, result, now);
        }
        // The batch may have been split, and some of its parts may have passed.
        let mut payloads = std::mem::take(&mut flow.window.get_mut(sequence).payloads);
        flow.window.finish(sequence);
        let series: u32 = payloads.iter().map(|one| one.series).sum();
        let failed = (payloads.pop_front()).expect("BUG: an unfinished batch has no payload");
        let mut whole = std::mem::replace(&mut retry.payload, failed);
        (retry.batch, retry.failed_ms) = (None, Some(now_ms));
        if !retry.is_in_turn {
            flow.budget.spend_spare(1);
        }
        if retry.payload.series == 1 {
            let what = if has_passed { "series" } else { "target" };
            let answer = format!("{}; the {what} waits in the WAL", answer_text(result));
            let shown = RefusedSeries::of(&retry.payload, answer, retry.shown.as_ref());
            flow.reports.note_deferred(retry.shown.insert(shown), now);
            if flow
                .trouble
                .statuses
                .insert(result.status().unwrap_or(0), true)
                != Some(true)
            {
                // So it was not their size that made the requests fail.
                flow.size = SizeLimit::new(&self.endpoint);
                flow.deferred_size = flow.size;
            }
            if has_passed {
                flow.culprits.add(&retry.payload.list()[0]);
            }
        }
        if series < whole.series {
            // It ends like a retry that has passed, which lets those parts' series go on.
            whole.failed_with = None;
            flow.retries.add(whole, now_ms).batch = Some(sequence);
        }
        for payload in payloads {
            flow.retries.add(payload, now_ms);
        }
        flow.retries.note_failed(
            result
                .retry_after_ms()
                .map(|ms| now_ms + ms.min(RETRY_AFTER_MS_MAX)),
        );
    }

    /// Lets the deferred series go on whose batches have ended.
    pub(crate) fn settle_deferred(&mut self, now: Now) {
        let flow = &mut *self.flow;
        let active = flow.window.active();
        let has_ended = |one: &Retry| one.batch.is_some_and(|batch| !active.contains(&batch));
        for passed in flow.retries.end(&mut flow.deferred, has_ended) {
            flow.budget.note_found();
            if let Some(status) = passed.payload.failed_with {
                flow.retries.wake(status);
            }
            if passed.pair.is_some() && flow.retries.each().next().is_none() {
                // All parts have passed, so their content is not at fault.
                flow.trouble.statuses.clear();
            }
        }
        let is_outage = flow.is_stalled();
        let reads = active
            .iter()
            .map(|at| flow.window.get(*at).part_of.unwrap_or(*at));
        flow.deferred
            .end_batches(&Vec::from_iter(reads), is_outage, now);
        // What is left here was not in the log any more, or has passed `sample_age_limit`.
        let gone = flow
            .deferred
            .forget_before(flow.deferred.oldest().map_or(u64::MAX, |at| at.segment));
        if self.endpoint.queue.sample_age_limit_ms > 0 {
            self.stats.drop_samples(Cause::TooOld, gone);
        }
        if flow.deferred.is_empty() {
            (flow.trouble.statuses, flow.trouble.halvings) = Default::default();
        }
    }

    /// Makes batches of the retries that are due.
    pub(super) fn queue_retries(&mut self, now: Now) {
        let (backoff, now_ms, flow) = (self.backoff(), now.monotonic_ms, &mut *self.flow);
        let (known, do_all_fail) = ((&flow.culprits, &flow.deferred), flow.retries.do_all_fail());
        while let Some(retry) = flow
            .retries
            .next(&flow.budget, known, &mut self.compressor, now_ms)
        {
            let mut batch = Batch::deferred([retry.payload.clone()].into(), backoff, now_ms);
            batch.is_searched = !retry.is_in_turn;
            // If nothing else passes, the connection or the token may be at fault after all.
            batch.attempt = u32::from(retry.is_in_turn && do_all_fail);
            retry.batch = Some(flow.window.add(batch));
        }
    }

    /// The ranges before `end` in which to read targets again, and the samples for one batch.
    pub(crate) fn to_resume(
        &self,
        end: Position,
        now: Now,
    ) -> (AHashMap<u64, Range<Position>>, u32) {
        let (flow, queue) = (&self.flow, &self.endpoint.queue);
        let batches_max = queue.requests_in_flight_max.div_ceil(4).max(1) as usize;
        let samples = flow.deferred_size.batch_samples() >> flow.trouble.halvings;
        let samples = samples.saturating_mul(flow.trouble.sparseness.clamp(1, SPARSENESS_MAX));
        let is_limited = flow.trouble.is_limited(now);
        let batches_max = [
            batches_max,
            if is_limited {
                LIMITED_BATCHES
            } else {
                batches_max
            },
        ];
        (flow.deferred.to_resume(end, batches_max), samples)
    }

    /// Takes the `payloads` that reading these `targets` again up to `next` has given.
    pub(crate) fn resume(
        &mut self,
        targets: &AHashMap<u64, Range<Position>>,
        next: Position,
        payloads: Vec<Payload>,
        now: Now,
    ) {
        let (backoff, flow) = (self.backoff(), &mut *self.flow);
        let timestamp_ms = payloads.first().map(Payload::logged_ms);
        let count = |all: &[Payload]| all.iter().map(|one| one.series).sum::<u32>();
        let read = count(&payloads);
        let picked = payloads
            .into_iter()
            .filter_map(|one| flow.deferred.pick(one, &mut self.compressor));
        let mut picked = Vec::from_iter(picked);
        let can_join = !flow.has_replicas && picked.iter().all(|one| one.can_join(&picked[0]));
        flow.trouble.sparseness = read
            .checked_div(count(&picked))
            .filter(|_| can_join)
            .unwrap_or(1);
        if can_join && picked.len() > 1 && count(&picked) <= flow.deferred_size.samples() {
            picked = vec![Payload::join(&picked, &mut self.compressor)];
        }
        let payloads = VecDeque::from_iter(picked);
        let keys = AHashSet::from_iter(payloads.iter().flat_map(Payload::targets));
        // The slices of one round may be in flight together.
        let is_one_round = (payloads.iter().flat_map(|one| &one.slices))
            .all(|one| one.round == payloads[0].slices[0].round);
        let groups = match is_one_round {
            true => Vec::from_iter(payloads.into_iter().map(|one| [one].into())),
            false => vec![payloads],
        };
        let added = groups.into_iter().map(|own| {
            flow.window
                .add(Batch::deferred(own, backoff, now.monotonic_ms))
        });
        let batch = added
            .map(|sequence| sequence..sequence + 1)
            .reduce(|first, last| first.start..last.end);
        flow.trouble.halvings = flow.trouble.halvings.saturating_sub(1);
        let batch_of = |key| {
            targets
                .contains_key(&key)
                .then(|| batch.clone().filter(|_| keys.contains(&key)))
        };
        flow.deferred.advance(next, timestamp_ms, batch_of);
    }

    /// Drops the deferred samples before `until`, which were deleted from the log.
    pub(super) fn lose_deferred(&mut self, until: Position, cause: Cause) {
        let flow = &mut *self.flow;
        let is_lost = |one: &Retry| {
            one.batch.is_none() && one.payload.slices.iter().all(|one| one.position < until)
        };
        let lost = flow.retries.end(&mut flow.deferred, is_lost);
        let samples: u64 = lost
            .iter()
            .map(|one| u64::from(one.payload.samples()))
            .sum();
        self.stats
            .drop_samples(cause, samples + flow.deferred.forget_before(until.segment));
        flow.deferred.map_positions(|at| at.max(until));
    }
}
