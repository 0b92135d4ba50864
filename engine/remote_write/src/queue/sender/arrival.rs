//! Finds out whether samples that are refused as out of order were stored by an earlier attempt.
//!
//! A request is sent again if its response was lost, and so are the last records before a restart.
//! Such samples are doubtful, not lost: another node may have sent the newer ones. Only a sample
//! that the receiver names as a duplicate is known to have arrived. A series that really is out of
//! order draws the same refusal, and must not take the valid samples around it along.
//!
//! So a single series is sent as a test, `up` if there is one. If the receiver refuses that too, it
//! has newer samples. Prometheus stores a request completely or not at all, so two tests decide for
//! a whole request. After a restart it is unknown how records were grouped into requests, so those
//! are tested one by one.

use super::Sender;
use super::culprits::dividing;
use super::deferred::Likeness;
use super::search::splits_to_single;
use super::window::Kind;
use crate::queue::Now;
use crate::queue::batch::{ArrivalTest, Payload, RecordSlice, Scope, Series};
use crate::queue::causes::Cause;
use crate::queue::retry::{SendResult, is_about_age, is_out_of_order};
use ahash::{AHashMap, AHashSet};
use ringscrape_wal::scrape::Position;
use xxhash_rust::xxh3::xxh3_64;

/// The encoded names of the first two series that a scrape adds.
const NAME_UP: &[u8] = b"\x0a\x08__name__\x12\x02up";
const NAME_AFTER_UP: &[u8] = b"\x0a\x08__name__\x12\x17scrape_duration_seconds";

/// A sample that is this much older than its scrape explains a complaint about age.
const OWN_AGE_MS: i64 = 60 * 60_000;
/// At most this many series are tried one by one.
const RUN_MAX: u32 = 16;

/// A series that could be sent as a test.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    /// Its place in the payload.
    index: u32,
    target: u64,
    /// The hash of its labels.
    hash: u64,
    /// Whether it is the scrape's own `up`.
    is_up: bool,
}

impl Sender {
    /// Handles the refusal of the batch's first payload as out of order or too old.
    pub(super) fn out_of_order(&mut self, sequence: u64, result: &SendResult, now: Now) {
        if self.set_unsent_apart(sequence) {
            return;
        }
        let batch = self.flow.window.get(sequence);
        let payload = &batch.payloads[0];
        if let Some(test) = payload.test {
            return self.test_refused(sequence, test, result, now);
        }
        if payload.may_be_superseded
            && payload
                .slices
                .iter()
                .all(|one| batch.superseded.contains(&one.position))
        {
            return self.drop_resent(sequence, result, now);
        }
        let is_old = |one: &Series| one.timestamp_ms < payload.timestamp_ms - OWN_AGE_MS;
        if is_too_old(result) && payload.list().iter().any(is_old) {
            return self.refused(sequence, Cause::OutOfOrder, result, now);
        }
        // A whole sender can be out of order, so its series must not speak for a request.
        let is_tested_alone = |slice: &RecordSlice| {
            self.flow.sent.may_be_resent(slice) || slice.is_pushed && payload.may_have_arrived
        };
        if payload.may_have_arrived
            && !is_too_old(result)
            && !payload.slices.iter().any(is_tested_alone)
            && let Some(series) = first_choice(&superseded_series(payload))
        {
            return self.send_test(sequence, series, Scope::Request, None);
        }
        let later = batch.latest_sent_behind();
        let may_be_stored = |slice: &&RecordSlice| {
            is_tested_alone(slice)
                || payload.may_be_superseded && !is_too_old(result)
                || payload.may_have_arrived && later.get(&slice.target) > Some(&slice.position)
        };
        let doubtful = payload.slices.iter().filter(may_be_stored);
        let doubtful = AHashSet::from_iter(doubtful.map(|slice| slice.position));
        if doubtful.is_empty() {
            // Age hides whether the newer samples have arrived.
            self.flow.window.get_mut(sequence).payloads[0].may_have_arrived &= is_too_old(result);
            return self.refused(sequence, Cause::OutOfOrder, result, now);
        }
        if payload.slices.len() == 1 {
            return self.record_refused(sequence, result, now);
        }
        // The tests of different targets can be in flight together.
        if let targets @ [_, _, ..] = &payload.targets()[..] {
            if batch.kind != Kind::Deferred && payload.may_be_superseded {
                return drop(self.set_halves_aside(sequence, targets, now));
            } else if batch.kind == Kind::Deferred && self.flow.retries.of_batch(sequence).is_none()
            {
                let (window, half) = (&mut self.flow.window, &targets[..targets.len() / 2]);
                return window.divide_deferred(
                    sequence,
                    half,
                    &mut self.compressor,
                    now.monotonic_ms,
                );
            }
        }
        let is_doubtful = |slice: &RecordSlice| doubtful.contains(&slice.position);
        if payload.slices.iter().all(is_doubtful) {
            return self.halve_records(sequence);
        }
        let payload = self.take_payload(sequence);
        let parts = payload.split_slices(&mut self.compressor, is_doubtful);
        self.put_parts(sequence, parts);
    }

    /// After a change of labels, deferred series are sent with the rest of their target, which has
    /// arrived long ago and cannot speak for them. Returns whether the payload has been divided.
    fn set_unsent_apart(&mut self, sequence: u64) -> bool {
        let (batch, deferred) = (self.flow.window.get_mut(sequence), &self.flow.deferred);
        if batch.kind != Kind::Deferred {
            return false;
        }
        let all = batch.payloads[0].list();
        let most = all.iter().map(|one| deferred.likeness(one)).max();
        if let Some(are_first) = dividing(&all, |one| Some(deferred.likeness(one)) == most) {
            return self.split_first(sequence, &are_first);
        }
        batch.payloads[0].has_passed_test |=
            matches!(most, Some(Likeness::Metric | Likeness::AllButName));
        false
    }

    /// Has the record or series that follows the refused first payload sent alone. Refusals come in
    /// runs, through which halving would take twice as many requests.
    pub(super) fn expect_more_refusals(&mut self, sequence: u64) {
        let batch = self.flow.window.get_mut(sequence);
        let (refused, Some(next)) = (&batch.payloads[0], batch.payloads.get(1)) else {
            return;
        };
        let is_same_record = next.first == refused.first;
        let count = match next.slices[..] {
            _ if !next.history.is_searched() || next.targets() != refused.targets() => return,
            [_] if is_same_record && batch.found.len() > 1 && next.series <= RUN_MAX => 1,
            [first, _, ..] if !is_same_record => first.series,
            _ => return,
        };
        if let [Some(first), Some(rest)] = next.split(&mut self.compressor, |at, _| at < count) {
            batch.payloads[1] = first;
            batch.payloads.insert(2, rest);
        }
    }

    pub(super) fn halve_records(&mut self, sequence: u64) {
        let payload = self.take_payload(sequence);
        let parts = payload.halve_between_slices(&mut self.compressor);
        self.put_parts(sequence, parts);
    }

    /// Handles the refusal of samples of one record, which the receiver may have already.
    fn record_refused(&mut self, sequence: u64, result: &SendResult, now: Now) {
        let payload = &self.flow.window.get(sequence).payloads[0];
        if payload.series > 1
            && !payload.has_passed_test
            && let Some(series) = first_choice(&all_series(payload))
        {
            self.send_test(sequence, series, Scope::Record, None);
        } else if payload.series > 1
            && (self.flow.budget.has_credit_for(splits_to_single(payload))
                || self.flow.culprits.in_order(&payload.list()).is_some())
        {
            // Part of a newer record may have arrived, in which case this search finds nothing. So
            // it leaves credit for others.
            self.refused(sequence, Cause::OutOfOrder, result, now);
        } else {
            let hash = xxh3_64(&payload.first_labels());
            let is_deferred = self.flow.window.get(sequence).kind == Kind::Deferred;
            let found = (payload.may_be_superseded || is_deferred).then_some(hash);
            if payload.series == 1 {
                self.flow.culprits.add_late(hash);
            }
            self.flow.window.get_mut(sequence).found.extend(found);
            self.expect_more_refusals(sequence);
            self.drop_resent(sequence, result, now);
        }
    }

    /// Puts a series of the first payload in front of the others, as a test.
    fn send_test(&mut self, sequence: u64, series: Candidate, scope: Scope, refused: Option<u64>) {
        let Candidate { index, is_up, .. } = series;
        let payload = self.take_payload(sequence);
        let [mut test, rest] = payload.split(&mut self.compressor, |at, _| at == index);
        if let Some(test) = &mut test {
            test.test = Some(ArrivalTest {
                scope,
                is_up,
                refused,
            });
        }
        self.put_parts(sequence, [test, rest]);
    }

    /// Notes that the receiver has accepted a test, whose other series are now the first payload.
    pub(super) fn test_accepted(&mut self, sequence: u64, test: ArrivalTest) {
        if let Some(rest) = self.flow.window.get_mut(sequence).payloads.front_mut() {
            match test.scope {
                Scope::Request => rest.may_have_arrived = false,
                Scope::Record => rest.has_passed_test = true,
            }
        }
    }

    /// A refused test is believed for its target if it was `up` or the second, and for a whole
    /// request if a test of another target was refused before.
    fn test_refused(&mut self, sequence: u64, test: ArrivalTest, result: &SendResult, now: Now) {
        let payloads = &self.flow.window.get(sequence).payloads;
        let (target, has_rest) = (payloads[0].slices[0].target, payloads.len() > 1);
        let tested = xxh3_64(&payloads[0].first_labels());
        let is_believed = test.is_up || test.refused.is_some();
        self.drop_resent(sequence, result, now);
        if !has_rest {
            return;
        }
        // A duplicate shows only that this sample has arrived. Its record may have gone in parts.
        if test.scope == Scope::Record && is_duplicate(result) {
            return self.test_accepted(sequence, test);
        }
        let rest = &self.flow.window.get(sequence).payloads[0];
        match (test.scope, test.refused) {
            (Scope::Record, _) if is_believed => {
                let record = rest.first.filter(|_| rest.may_be_superseded);
                self.flow.window.get_mut(sequence).superseded.extend(record);
                self.expect_more_refusals(sequence);
                self.drop_resent(sequence, result, now)
            }
            (Scope::Record, _) => {
                if let [_, .., last] = all_series(rest)[..] {
                    self.send_test(sequence, last, Scope::Record, Some(target));
                }
            }
            _ if is_too_old(result) => self.refused(sequence, Cause::OutOfOrder, result, now),
            // The receiver has no newer sample, as it would if it had stored the request.
            _ if is_duplicate(result) && rest.slices.len() > 1 => self.halve_records(sequence),
            (_, Some(first)) if first != target => self.drop_resent(sequence, result, now),
            (_, Some(_)) => self.drop_older_records(sequence, target),
            (_, None) => {
                let is_own = |series: &Candidate| series.target == target;
                let (own, others): (Vec<_>, Vec<_>) =
                    superseded_series(rest).into_iter().partition(is_own);
                let own = (own.iter()).rfind(|series| !is_believed && series.hash != tested);
                // Targets of one program begin with the same series, so the last is taken.
                match up_among(&others).or(others.last().or(own).copied()) {
                    Some(series) => self.send_test(sequence, series, Scope::Request, Some(target)),
                    None if is_believed => self.drop_older_records(sequence, target),
                    None => self.halve_records(sequence),
                }
            }
        }
    }

    /// Counts all but the newest of a target's records in the first payload as doubtful. A
    /// receiver takes the newest sample of a series twice, so the others are simply sent again.
    fn drop_older_records(&mut self, sequence: u64, target: u64) {
        let payload = self.take_payload(sequence);
        let own = payload.slices.iter().filter(|slice| slice.target == target);
        let newest = own.map(|slice| slice.position).max();
        let is_older =
            |slice: &RecordSlice| slice.target == target && Some(slice.position) < newest;
        let [older, rest] = payload.split_slices(&mut self.compressor, is_older);
        self.stats.samples_resent += older.map_or(0, |older| u64::from(older.samples()));
        self.put_parts(sequence, [rest, None]);
        self.end_payload(sequence);
    }

    /// Counts the first payload as doubtful, or as lost if some of it is `unsent`.
    fn drop_resent(&mut self, sequence: u64, result: &SendResult, now: Now) {
        let payload = &self.flow.window.get(sequence).payloads[0];
        if self.unsent(payload, result) > 0 {
            return self.give_up(sequence, Cause::OutOfOrder, result, now);
        }
        let payload = self.take_payload(sequence);
        self.stats.samples_resent += u64::from(payload.samples());
        // The answer to several samples does not say which of them it means.
        self.stats.tally.resent_with_proof +=
            u64::from(payload.samples() == 1 && is_duplicate(result));
        self.end_payload(sequence);
    }

    /// Whether a receiver that stores the rest of a request refused samples only because it has
    /// them from an earlier attempt.
    pub(super) fn has_arrived_before(&self, payload: &Payload, result: &SendResult) -> bool {
        let SendResult::Status { reason, .. } = result else {
            return false;
        };
        let before = |slice: &RecordSlice| self.flow.sent.may_be_resent(slice);
        is_out_of_order(reason)
            && (payload.may_have_arrived || payload.slices.iter().any(before))
            && self.unsent(payload, result) < payload.samples()
    }

    /// The number of samples that are lost if they are refused, because they cannot have been sent
    /// before. If the receiver complains of age, so are all that are not known to have been: a
    /// backlog that waited through a restart is too old without ever having arrived.
    pub(super) fn unsent(&self, payload: &Payload, result: &SendResult) -> u32 {
        let is_unsent = |slice: &&RecordSlice| match is_too_old(result) {
            _ if payload.may_have_arrived => false,
            true => !self.flow.sent.was_sent(slice.position),
            false => !self.flow.sent.may_be_resent(slice),
        };
        let unsent = payload.slices.iter().filter(is_unsent);
        unsent.map(|slice| slice.samples).sum()
    }
}

fn is_duplicate(result: &SendResult) -> bool {
    result.text().contains("duplicate sample")
}

fn is_too_old(result: &SendResult) -> bool {
    matches!(result, SendResult::Status { reason, .. } if is_about_age(reason))
}

fn has_label(labels: &[u8], label: &[u8]) -> bool {
    labels.windows(label.len()).any(|bytes| bytes == label)
}

/// A scrape's own `up` has the scrape's time and belongs to one target whatever that exposes, so it
/// is the least likely series to be out of order itself.
fn up_among(candidates: &[Candidate]) -> Option<Candidate> {
    candidates.iter().find(|series| series.is_up).copied()
}

/// The series for a first test.
fn first_choice(candidates: &[Candidate]) -> Option<Candidate> {
    up_among(candidates).or(candidates.first().copied())
}

fn all_series(payload: &Payload) -> Vec<Candidate> {
    let (mut all, mut follows_up) = (Vec::<Candidate>::new(), false);
    let is_scraped = !payload.slices.iter().any(|one| one.is_pushed);
    payload.each_labels(|target, labels| {
        // This tells a scrape's own `up` from a federated one.
        if let Some(last) = all.last_mut() {
            last.is_up = follows_up && has_label(labels, NAME_AFTER_UP);
        }
        follows_up = is_scraped && has_label(labels, NAME_UP);
        all.push(Candidate {
            index: all.len() as u32,
            target,
            hash: xxh3_64(labels),
            is_up: false,
        });
    });
    all
}

/// The first sample of each series that has another in a later record of the payload. A receiver
/// that has stored the payload refuses each of them.
///
/// Only a target's first record is used. A series that got a whole record ahead of the others
/// would, after a crash, make it look as if that record had arrived.
fn superseded_series(payload: &Payload) -> Vec<Candidate> {
    let of_slice = |slice: &RecordSlice| std::iter::repeat_n(slice.position, slice.series as usize);
    let records = payload.slices.iter().flat_map(of_slice);
    let first_records = payload.first_records();
    // A series' first sample and its record, until a later record has the series too.
    let mut firsts: AHashMap<(u64, u64), Option<(Candidate, Position)>> = AHashMap::new();
    let superseded = |(series, record): (Candidate, Position)| {
        let first = firsts.entry((series.target, series.hash));
        let first = first.or_insert(first_records.contains(&record).then_some((series, record)));
        Some(first.take_if(|(_, first)| *first < record)?.0)
    };
    Vec::from_iter(
        all_series(payload)
            .into_iter()
            .zip(records)
            .filter_map(superseded),
    )
}
