//! Gets the `evidence` for a refusal, by sending something else that the receiver should take.
//!
//! That is a *witness*: one other sample of the batch, which goes ahead alone. An empty request
//! says less, because a receiver can refuse all samples and still take that.
//!
//! A receiver may also refuse all samples because it has them already. Only a newer sample shows
//! that, and if an outage ends at that very moment, it costs the older ones of its series. So it is
//! the last resort, if an empty request passes and new samples have not got the same words.

use super::Sender;
use super::window::{Kind, Question, State};
use crate::queue::Now;
use crate::queue::batch::{RecordSlice, Repeat};
use crate::queue::evidence::{Refused, Verdict};
use crate::queue::retry::{Action, SendResult};
use ahash::{AHashMap, AHashSet};
use std::iter::repeat_n;
use xxhash_rust::xxh3::xxh3_64;

/// After this many refusals in a row, a search waits for a sign that anything is accepted.
const REFUSALS_IN_A_ROW_MAX: u32 = 6;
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
        let (is_stall, lane) = (self.lane.is_stalled(), &mut self.lane);
        let batch = lane.window.get_mut(sequence);
        let payload = &mut batch.payloads[0];
        let has_refusals = |slice: &RecordSlice| lane.refusals.has_target(slice.target);
        let refused = Refused {
            result,
            samples: payload.series,
            bytes: payload.raw_len,
            is_old: payload.is_old(now),
            is_expected: payload.is_old(now) || payload.slices.iter().all(has_refusals),
            taken: batch.taken,
            at: self.ids.count(),
        };
        let has_empty_passed = payload.history.is_followed_by(batch.taken);
        let verdict = (lane.evidence).judge(&refused, &mut payload.history, now.monotonic_ms);
        let is_stuck =
            payload.series == 1 || lane.evidence.refusals_in_a_row() >= REFUSALS_IN_A_ROW_MAX;
        let needs_no_witness = match verdict {
            Verdict::Proven => return Some(true),
            Verdict::Likely if is_suspected => return Some(true),
            Verdict::Likely if is_stuck || is_last_step => refused.is_expected,
            Verdict::Passing if payload.series > 1 && batch.attempt < PASSING_ATTEMPTS => {
                payload.note_refused(result);
                self.retry_aloud(sequence, result, now);
                return None;
            }
            _ if is_stuck => refused.is_old && is_stall && payload.series == 1,
            _ => return Some(false),
        };
        payload.note_refused(result);
        let may_overtake = payload.series == 1
            && lane.evidence.may_mean_duplicate(result)
            && lane
                .outage
                .as_ref()
                .is_some_and(|it| it.allows_overtaking(now));
        let question = match needs_no_witness && !has_empty_passed {
            true => Some(Question::Empty),
            false if may_overtake => self.overtaking_question(sequence, has_empty_passed, now),
            false => None,
        };
        match question {
            Some(question) => {
                self.lane.window.get_mut(sequence).question = Some((question, result.clone()))
            }
            None => self.send_witness(sequence, result, now),
        }
        None
    }

    /// Whether the batch has to wait before its next request. One that can prove a refusal goes
    /// alone and after a pause, so that a rate limit has room for it.
    pub(super) fn waits_for_quiet(&mut self, sequence: u64, now: Now) -> bool {
        let lane = &mut self.lane;
        lane.alone
            .take_if(|alone| !lane.window.active().contains(alone));
        let batch = lane.window.get_mut(sequence);
        if lane.alone.is_none()
            && batch.question.is_none()
            && lane.evidence.is_decisive(&batch.payloads[0].history)
        {
            (lane.alone, batch.earliest_retry_ms) = (Some(sequence), None);
            batch.state = State::Due(now.monotonic_ms + QUIET_MS);
            return true;
        }
        lane.alone.is_some_and(|alone| alone != sequence)
    }

    /// The next step towards sending a newer sample of the first payload's series, if there is one.
    fn overtaking_question(
        &mut self,
        sequence: u64,
        has_empty_passed: bool,
        now: Now,
    ) -> Option<Question> {
        let payloads = &mut self.lane.window.get_mut(sequence).payloads;
        let series = payloads[0].first_labels();
        let mut new = (payloads.iter().enumerate()).filter(|(_, one)| {
            !one.history.is_refused() && one.repeat == Repeat::No && !one.may_have_arrived
        });
        let (place, [newer, rest]) = new.find_map(|(place, one)| {
            let mut wanted = Some(&series[..]);
            let parts = one.split(&mut self.compressor, |_, labels| {
                wanted.take_if(|it| *it == labels).is_some()
            });
            parts[0].is_some().then_some((place, parts))
        })?;
        if !has_empty_passed {
            return Some(Question::Empty);
        }
        self.lane.outage.as_mut()?.postpone_overtaking(now);
        let form = payloads[0].form;
        payloads[place] = newer?;
        payloads[place].transform(form, &mut self.compressor);
        if let Some(rest) = rest {
            payloads.insert(place + 1, rest);
        }
        Some(Question::Newer(place))
    }

    /// Handles the response to the newer sample at `place`. If it was accepted, makes it the first
    /// payload and returns true.
    pub(super) fn on_newer_result(
        &mut self,
        (sequence, place): (u64, usize),
        result: &SendResult,
        refusal: &SendResult,
        now: Now,
    ) -> bool {
        let is_accepted = self.action(result) == Action::Done;
        let payloads = &mut self.lane.window.get_mut(sequence).payloads;
        if is_accepted {
            payloads.make_contiguous()[..=place].rotate_right(1);
        } else {
            payloads[place].repeat = Repeat::Same;
            self.send_witness(sequence, refusal, now);
        }
        is_accepted
    }

    /// Handles the response to the empty request `id`, which was sent because of `refusal`.
    pub(super) fn on_empty_result(
        &mut self,
        (sequence, id): (u64, u64),
        result: &SendResult,
        refusal: &SendResult,
        now: Now,
    ) {
        match self.action(result) {
            Action::Done => self.lane.evidence.note_empty_taken(id),
            Action::Retry { .. } => self.retry_aloud(sequence, result, now),
            _ => {
                if let Some(outage) = &mut self.lane.outage {
                    outage.postpone_overtaking(now);
                }
                self.send_witness(sequence, refusal, now);
            }
        }
    }

    /// Has a witness sent after a pause, or else the refused payload again.
    fn send_witness(&mut self, mut sequence: u64, result: &SendResult, now: Now) {
        let batch = self.lane.window.get(sequence);
        let is_outage = !self
            .lane
            .evidence
            .has_taken_since(&batch.payloads[0].history);
        // All of its series may be invalid, and then only other targets can bear witness.
        if batch.kind == Kind::Plain && self.lane.window.apart() < APART_MAX {
            let targets = batch.targets();
            let (window, compressor) = (&mut self.lane.window, &mut self.compressor);
            sequence = window.set_aside(sequence, &targets, compressor, now.monotonic_ms);
        }
        let has_invalid = self.lane.evidence.is_proven(result) || !self.lane.refusals.is_empty();
        self.bring_witness_forward(sequence, has_invalid);
        self.retry(sequence, result, now);
        // The first witnesses usually pass, and then there has been no outage to report.
        if is_outage && self.lane.is_stalled() {
            self.lane.reports.note_retry(result, now);
        }
    }

    /// `has_invalid` says that the receiver refuses some series, so that witnesses may be among
    /// them.
    fn bring_witness_forward(&mut self, sequence: u64, has_invalid: bool) {
        let batch = self.lane.window.get_mut(sequence);
        // Only the oldest sample of a series can go ahead, and only from its target's first record
        // with untried samples: `arrival` takes a stored record as proof of those before it.
        let (mut seen, mut records) = (AHashSet::new(), AHashMap::new());
        let (mut new, mut tried) = (Vec::new(), None);
        for (place, payload) in batch.payloads.iter().enumerate().take(CANDIDATES) {
            let of_slice = |slice: &RecordSlice| repeat_n(slice.position, slice.series as usize);
            let mut samples = (0..).zip(payload.slices.iter().flat_map(of_slice));
            payload.each_labels(|target, labels| {
                let Some((index, record)) = samples.next() else {
                    return;
                };
                match seen.insert(xxh3_64(labels)) {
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
        let Some((place, index)) = new.copied().filter(|_| is_new_due).or(tried) else {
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
        if self.lane.window.is_ahead(sequence) {
            self.lane
                .window
                .get_mut(sequence)
                .payloads
                .make_contiguous()[..=place]
                .rotate_left(1);
        }
    }
}
