//! Gets the `evidence` for a refusal, by sending something else that the receiver should take.
//!
//! That is a *witness*: one other sample of the batch, which goes ahead alone. An empty request
//! says less, because a receiver can refuse all samples and still take that.
//!
//! But all samples at hand may be too old, invalid or stored already. A newer one must not go
//! ahead, because that would cost the older ones of its series. So the last resort is the `canary`.

use super::Sender;
use super::window::{Kind, Question, State};
use crate::queue::Now;
use crate::queue::batch::{Payload, RecordSlice};
use crate::queue::evidence::{Canary, Refused, Verdict, has_own_words, speaks_of_age};
use crate::queue::retry::{Action, SendResult};
use ahash::{AHashMap, AHashSet};
use std::iter::repeat_n;
use xxhash_rust::xxh3::xxh3_64;

/// After this many refusals in a row, a search waits for a sign that anything is accepted.
const REFUSALS_IN_A_ROW_MAX: u32 = 6;
/// Witnesses have their turn before the canary, which leaves a series at the receiver.
const REFUSALS_BEFORE_CANARY: u32 = 2 * REFUSALS_IN_A_ROW_MAX;
/// For this long after an accepted canary, the next one does not wait for them.
const CANARY_AGAIN_MS: u64 = 60_000;
/// How often a request is repeated whole if its error has passed before.
const PASSING_ATTEMPTS: u32 = 9;
/// No further batch is set aside for want of evidence if this many are.
const APART_MAX: usize = 16;
/// How long nothing is sent before a request that can prove a refusal.
pub(super) const QUIET_MS: u64 = 500;
/// A witness is picked among about this many samples at the front of the batch.
const CANDIDATES: usize = 100;

impl Sender {
    /// Judges a refusal of the batch's first payload that does not explain itself. Returns whether
    /// its samples may be dropped, or `None` if it has to wait for evidence.
    ///
    /// `is_last_step` says that a search would not split it further, and `is_suspected` that all
    /// its series have been refused before.
    pub(super) fn weigh_refusal(
        &mut self,
        sequence: u64,
        (is_last_step, is_suspected): (bool, bool),
        result: &SendResult,
        now: Now,
    ) -> Option<bool> {
        let (is_stall, flow) = (self.flow.is_stalled(), &mut self.flow);
        let batch = flow.window.get_mut(sequence);
        let payload = &mut batch.payloads[0];
        let has_refusals = |slice: &RecordSlice| flow.refusals.has_target(slice.target);
        let is_old = |timestamp_ms| flow.ages.is_old(timestamp_ms, result, now);
        let is_too_old = speaks_of_age(result)
            && (is_old(payload.timestamp_ms)
                || payload.list().iter().all(|one| is_old(one.timestamp_ms)));
        let refused = Refused {
            result,
            samples: payload.series,
            bytes: payload.raw_len,
            is_too_old,
            is_expected: is_too_old
                || (has_own_words(result) && payload.slices.iter().all(has_refusals)),
            taken: batch.taken,
            at: self.ids.count(),
        };
        let has_empty_passed = payload.history.is_followed_by(batch.taken);
        // A canary can settle nothing about a sample that has yet to be refused alone.
        let is_first_alone = payload.series == 1 && !payload.history.is_refused_alone();
        let has_canary_passed =
            has_empty_passed && flow.evidence.is_canary_latest() && !is_first_alone;
        let verdict = (flow.evidence).judge(&refused, &mut payload.history, now.monotonic_ms);
        let is_stuck =
            payload.series == 1 || flow.evidence.refusals_in_a_row() >= REFUSALS_IN_A_ROW_MAX;
        let needs_no_witness = match verdict {
            Verdict::Proven => return Some(true),
            Verdict::Likely if is_suspected => return Some(true),
            Verdict::Likely if is_stuck || is_last_step => refused.is_expected,
            Verdict::Passing if payload.series > 1 && batch.attempt < PASSING_ATTEMPTS => {
                payload.note_refused(result);
                self.retry_aloud(sequence, result, now);
                return None;
            }
            _ if is_stuck => is_too_old && is_stall && payload.series == 1,
            _ => return Some(false),
        };
        payload.note_refused(result);
        // If a canary has not settled the matter, the next round comes after a pause.
        let allows_canary = !(has_canary_passed || refused.is_limit());
        let question = match needs_no_witness && !has_empty_passed {
            true => Some(Question::Empty),
            false => self.canary(sequence, now).filter(|_| allows_canary),
        };
        match question {
            Some(question) => self.ask(sequence, question, result),
            None => self.send_witness(sequence, result, now),
        }
        None
    }

    /// Whether the batch has to wait before its next request. One that can prove a refusal goes
    /// alone and after a pause, so that a rate limit has room for it.
    pub(super) fn waits_for_quiet(&mut self, sequence: u64, now: Now) -> bool {
        let flow = &mut self.flow;
        flow.alone
            .take_if(|alone| !flow.window.active().contains(alone));
        let batch = flow.window.get_mut(sequence);
        if flow.alone.is_none()
            && batch.question.is_none()
            && flow.evidence.is_decisive(&batch.payloads[0].history)
        {
            (flow.alone, batch.earliest_retry_ms) = (Some(sequence), None);
            batch.state = State::Due(now.monotonic_ms + QUIET_MS);
            return true;
        }
        flow.alone.is_some_and(|alone| alone != sequence)
    }

    /// The canary, if no witness has settled the batch's refusal in time, or one has just passed.
    fn canary(&self, sequence: u64, now: Now) -> Option<Question> {
        let (payloads, latest) = (
            &self.flow.window.get(sequence).payloads,
            self.flow.evidence.canary(),
        );
        // Witnesses that are as old may be refused for that.
        let is_old = now.unix_ms - payloads[0].timestamp_ms >= CANARY_AGAIN_MS as i64;
        let is_urgent = is_old || payloads.iter().any(|one| !one.history.is_refused());
        let is_due = payloads[0].series == 1
            && self.flow.evidence.refusals_in_a_row()
                >= REFUSALS_BEFORE_CANARY >> u32::from(is_old)
            && (self.flow.outage.as_ref()).is_some_and(|it| it.allows_canary(is_urgent, now));
        let earliest_ms = latest.map_or(0, |one| one.timestamp_ms + 1);
        (is_due || latest.is_some_and(|one| now.monotonic_ms < one.until_ms))
            .then(|| Question::Canary(payloads[0].timestamp_ms.max(earliest_ms).min(now.unix_ms)))
    }

    /// Handles the response to request `id`, the empty one or the canary, which stood in for a
    /// witness of `refusal`.
    pub(super) fn on_stand_in_result(
        &mut self,
        (sequence, id): (u64, u64),
        question: Question,
        result: &SendResult,
        refusal: &SendResult,
        now: Now,
    ) {
        let action = self.action(result);
        let next = match question {
            Question::Canary(timestamp_ms) if self.has_taken_canary(result) => {
                return self.note_canary_taken(id, timestamp_ms, now);
            }
            Question::Canary(_) => {
                self.flow.evidence.note_canary(None);
                if let Some(outage) = &mut self.flow.outage {
                    outage.postpone_canary(now);
                }
                None
            }
            _ if action == Action::Done => return self.flow.evidence.note_empty_taken(id),
            // Some receivers take no empty request.
            _ => self.canary(sequence, now),
        };
        match next {
            Some(next) => self.ask(sequence, next, refusal),
            None if matches!(action, Action::Retry { .. }) => {
                self.retry_aloud(sequence, result, now)
            }
            None => self.send_witness(sequence, refusal, now),
        }
    }

    /// Notes that the request that began `at` has left a canary, so that others may follow at once.
    pub(super) fn note_canary_taken(&mut self, at: u64, timestamp_ms: i64, now: Now) {
        let until_ms = now.monotonic_ms + CANARY_AGAIN_MS;
        self.flow.evidence.note_canary(Some(Canary {
            at,
            timestamp_ms,
            until_ms,
        }));
    }

    /// Has a witness sent after a pause, or else the refused payload again.
    fn send_witness(&mut self, mut sequence: u64, result: &SendResult, now: Now) {
        let batch = self.flow.window.get(sequence);
        let is_outage = !self
            .flow
            .evidence
            .has_taken_since(&batch.payloads[0].history);
        // All of its series may be invalid, and then only other targets can bear witness.
        if batch.kind == Kind::Plain && self.flow.window.apart() < APART_MAX {
            let targets = batch.targets();
            let (window, compressor) = (&mut self.flow.window, &mut self.compressor);
            sequence = window.set_aside(sequence, &targets, compressor, now.monotonic_ms);
        }
        self.flow.window.rejoin(sequence);
        let has_invalid = self.flow.evidence.is_proven(result) || !self.flow.refusals.is_empty();
        self.bring_witness_forward(sequence, has_invalid);
        self.retry(sequence, result, now);
        // The first witnesses usually pass, and then there has been no outage to report.
        if is_outage && self.flow.is_stalled() {
            self.flow.reports.note_retry(result, now);
        }
    }

    /// `has_invalid` says that the receiver refuses some series, so that witnesses may be among
    /// them.
    fn bring_witness_forward(&mut self, sequence: u64, has_invalid: bool) {
        let batch = self.flow.window.get_mut(sequence);
        // Only the oldest sample of a series can go ahead, and only from its target's first record
        // with untried samples: `arrival` takes a stored record as proof of those before it.
        let (mut seen, mut records) = (AHashSet::new(), AHashMap::new());
        let (mut new, mut tried, mut decisive) = (Vec::new(), None, None);
        let is_decisive = |one: &Payload| {
            one.history.latest_kind() == batch.payloads[0].history.latest_kind()
                && self.flow.evidence.is_decisive(&one.history)
        };
        for (place, payload) in batch.payloads.iter().enumerate().take(CANDIDATES) {
            let of_slice = |slice: &RecordSlice| repeat_n(slice.position, slice.series as usize);
            let mut samples = (0..).zip(payload.slices.iter().flat_map(of_slice));
            payload.each_labels(|target, labels| {
                let Some((index, record)) = samples.next() else {
                    return;
                };
                match seen.insert(xxh3_64(labels)) {
                    true if is_decisive(payload) => decisive = Some((place, index)),
                    true if payload.history.is_refused_alone() => tried = Some((place, index)),
                    true if *records.entry(target).or_insert(record) == record => {
                        new.push((place, index))
                    }
                    _ => {}
                }
            });
            if new.len() >= CANDIDATES {
                break;
            }
        }
        // A scrape's last series is one that the engine adds, and so the most likely to be valid.
        let random = xxh3_64(&self.ids.count().to_le_bytes()) as usize % new.len().max(1);
        let new = if batch.attempt == 0 {
            new.last()
        } else {
            new.get(random)
        };
        // Each witness costs a request after the outage, so mostly the same ones take turns.
        let is_new_due = matches!(batch.attempt, 1 | 4)
            || (has_invalid && batch.attempt < 16)
            || batch.attempt.is_multiple_of(32)
            || tried.is_none_or(|(at, _)| at == 0);
        let Some((place, index)) = decisive.or(new.copied().filter(|_| is_new_due)).or(tried)
        else {
            return;
        };
        // An arrival test speaks for the payload behind it, which may be another one now.
        batch.payloads[0].test = None;
        let parts = batch.payloads[place].split(&mut self.compressor, |at, _| at == index);
        let [witness, rest] = parts;
        match rest {
            Some(rest) => batch.payloads[place] = rest,
            None => drop(batch.payloads.remove(place)),
        }
        self.put_parts(sequence, [witness, None]);
        // Two batches with slices of one record would each wait for the other.
        if self.flow.window.is_ahead(sequence) {
            self.flow
                .window
                .get_mut(sequence)
                .payloads
                .make_contiguous()[..=place]
                .rotate_left(1);
        }
    }
}
