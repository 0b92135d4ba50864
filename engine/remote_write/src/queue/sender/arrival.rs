//! Finds out whether samples that are refused as out of order were stored by an earlier attempt.
//!
//! A request is sent again if its response was lost, and so are the last records before a restart.
//! Such samples must not count as failed. But a series that really is out of order draws the same
//! refusal, and must not take the valid samples around it along.
//!
//! So a single series is sent as a test, `up` if there is one. If the receiver refuses that too, it
//! has newer samples. Prometheus stores a request completely or not at all, so two tests decide for
//! a whole request. After a restart it is unknown how records were grouped into requests, so those
//! are tested one by one.

use super::Sender;
use super::search::{each_labels, splits_to_single};
use crate::queue::Now;
use crate::queue::batch::{ArrivalTest, Payload, RecordSlice, Scope};
use crate::queue::retry::{SendResult, is_about_age, is_out_of_order};
use crate::queue::stats::DropCause;
use ahash::{AHashMap, AHashSet};
use ringscrape_wal::scrape::Position;
use xxhash_rust::xxh3::xxh3_64;

/// The encoded label `__name__="up"`.
const NAME_UP: &[u8] = b"\x0a\x08__name__\x12\x02up";

/// A series that could be sent as a test.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    /// Its place in the payload.
    index: u32,
    target: u64,
    /// The hash of its labels.
    hash: u64,
    is_up: bool,
}

impl Sender {
    /// Handles the refusal of the batch's first payload as out of order or too old.
    pub(super) fn out_of_order(&mut self, sequence: u64, result: &SendResult, now: Now) {
        let batch = self.lane.window.get(sequence);
        let payload = &batch.payloads[0];
        if let Some(test) = payload.test {
            return self.test_refused(sequence, test, result, now);
        }
        let is_from_earlier_run = |slice: &RecordSlice| self.lane.sent.may_be_resent(slice);
        if payload.may_have_arrived
            && !is_too_old(result)
            && !payload.slices.iter().any(is_from_earlier_run)
            && let Some(index) = best_of(&superseded_series(payload))
        {
            return self.send_test(sequence, index, Scope::Request, None);
        }
        let later = batch.latest_sent_behind();
        let may_be_stored = |slice: &&RecordSlice| {
            is_from_earlier_run(slice)
                || payload.may_have_arrived && later.get(&slice.target) > Some(&slice.position)
        };
        let doubtful = payload.slices.iter().filter(may_be_stored);
        let doubtful = AHashSet::from_iter(doubtful.map(|slice| slice.position));
        if doubtful.is_empty() {
            // Age hides whether the newer samples have arrived.
            self.lane.window.get_mut(sequence).payloads[0].may_have_arrived &= is_too_old(result);
            return self.refused(sequence, DropCause::OutOfOrder, result, now);
        }
        if payload.slices.len() == 1 {
            return self.record_refused(sequence, result, now);
        }
        let is_doubtful = |slice: &RecordSlice| doubtful.contains(&slice.position);
        if payload.slices.iter().all(is_doubtful) {
            return self.halve_records(sequence);
        }
        let payload = self.take_payload(sequence);
        let parts = payload.split_slices(&mut self.compressor, is_doubtful);
        self.put_parts(sequence, parts);
    }

    fn halve_records(&mut self, sequence: u64) {
        let payload = self.take_payload(sequence);
        let parts = payload.halve_between_slices(&mut self.compressor);
        self.put_parts(sequence, parts);
    }

    /// Handles the refusal of samples of one record, which the receiver may have already.
    fn record_refused(&mut self, sequence: u64, result: &SendResult, now: Now) {
        let payload = &self.lane.window.get(sequence).payloads[0];
        if payload.series > 1 && !payload.has_passed_test {
            let index = best_of(&all_series(payload)).unwrap_or(0);
            self.send_test(sequence, index, Scope::Record, None);
        } else if payload.series > 1 && self.lane.budget.can_spare(splits_to_single(payload)) {
            // Part of a newer record may have arrived, in which case this search finds nothing. So
            // it leaves credit for others.
            self.refused(sequence, DropCause::OutOfOrder, result, now);
        } else {
            self.drop_resent(sequence, result, now);
        }
    }

    /// Puts series `index` of the first payload in front of the others, as a test.
    fn send_test(&mut self, sequence: u64, index: u32, scope: Scope, refused: Option<u64>) {
        let payload = self.take_payload(sequence);
        let [mut series, rest] = payload.split(&mut self.compressor, |at, _| at == index);
        if let Some(series) = &mut series {
            series.test = Some(ArrivalTest { scope, refused });
        }
        self.put_parts(sequence, [series, rest]);
    }

    /// Notes that the receiver has accepted a test, whose other series are now the first payload.
    pub(super) fn test_accepted(&mut self, sequence: u64, test: ArrivalTest) {
        if let Some(rest) = self.lane.window.get_mut(sequence).payloads.front_mut() {
            match test.scope {
                Scope::Request => rest.may_have_arrived = false,
                Scope::Record => rest.has_passed_test = true,
            }
        }
    }

    /// A refused test is believed for its target if it was `up` or the second, and for a whole
    /// request if a test of another target was refused before.
    fn test_refused(&mut self, sequence: u64, test: ArrivalTest, result: &SendResult, now: Now) {
        let payloads = &self.lane.window.get(sequence).payloads;
        let (target, has_rest) = (payloads[0].slices[0].target, payloads.len() > 1);
        let labels = payloads[0].first_labels();
        let is_believed = test.refused.is_some() || is_up(&labels);
        self.drop_resent(sequence, result, now);
        if !has_rest {
            return;
        }
        let rest = &self.lane.window.get(sequence).payloads[0];
        match (test.scope, test.refused) {
            (Scope::Record, _) if is_believed => self.drop_resent(sequence, result, now),
            (Scope::Record, _) if rest.series == 1 => {}
            (Scope::Record, _) => {
                self.send_test(sequence, rest.series - 1, Scope::Record, Some(target));
            }
            _ if is_too_old(result) => self.refused(sequence, DropCause::OutOfOrder, result, now),
            (_, Some(first)) if first != target => self.drop_resent(sequence, result, now),
            (_, Some(_)) => self.drop_older_records(sequence, target),
            (_, None) => {
                let is_own = |series: &Candidate| series.target == target;
                let (own, others): (Vec<_>, Vec<_>) =
                    superseded_series(rest).into_iter().partition(is_own);
                let tested = xxh3_64(&labels);
                let own = (own.iter()).rfind(|series| !is_believed && series.hash != tested);
                match best_of(&others).or(own.map(|series| series.index)) {
                    Some(index) => self.send_test(sequence, index, Scope::Request, Some(target)),
                    None if is_believed => self.drop_older_records(sequence, target),
                    None => self.halve_records(sequence),
                }
            }
        }
    }

    /// Counts all but the newest of a target's records in the first payload as resent. A receiver
    /// takes the newest sample of a series twice, so the others are simply sent again.
    fn drop_older_records(&mut self, sequence: u64, target: u64) {
        let payload = self.take_payload(sequence);
        let own = payload.slices.iter().filter(|slice| slice.target == target);
        let newest = own.map(|slice| slice.position).max();
        let is_older =
            |slice: &RecordSlice| slice.target == target && Some(slice.position) < newest;
        let [older, rest] = payload.split_slices(&mut self.compressor, is_older);
        self.stats.samples_resent += older.map_or(0, |older| u64::from(older.series));
        self.put_parts(sequence, [rest, None]);
        self.end_payload(sequence);
    }

    /// Counts the first payload as resent, or as failed if it is too old and may never have gone.
    fn drop_resent(&mut self, sequence: u64, result: &SendResult, now: Now) {
        let payload = &self.lane.window.get(sequence).payloads[0];
        if self.unsent_and_too_old(payload, result) > 0 {
            return self.give_up(sequence, DropCause::OutOfOrder, result, now);
        }
        let payload = self.take_payload(sequence);
        self.stats.samples_resent += u64::from(payload.series);
        self.end_payload(sequence);
    }

    /// Whether a receiver that stores the rest of a request refused samples only because it has
    /// them from an earlier attempt.
    pub(super) fn has_arrived_before(&self, payload: &Payload, result: &SendResult) -> bool {
        let SendResult::Status { reason, .. } = result else {
            return false;
        };
        let before = |slice: &RecordSlice| self.lane.sent.may_be_resent(slice);
        is_out_of_order(reason)
            && (payload.may_have_arrived || payload.slices.iter().any(before))
            && self.unsent_and_too_old(payload, result) < payload.series
    }

    /// If the receiver complains of age, the number of samples not known to have been sent before.
    /// A backlog that waited through a restart is too old without ever having arrived.
    pub(super) fn unsent_and_too_old(&self, payload: &Payload, result: &SendResult) -> u32 {
        let slices = payload.slices.iter();
        let unsent = slices.filter(|slice| !self.lane.sent.was_sent(slice.position));
        match is_too_old(result) && !payload.may_have_arrived {
            true => unsent.map(|slice| slice.series).sum(),
            false => 0,
        }
    }
}

fn is_too_old(result: &SendResult) -> bool {
    matches!(result, SendResult::Status { reason, .. } if is_about_age(reason))
}

fn is_up(labels: &[u8]) -> bool {
    labels.windows(NAME_UP.len()).any(|bytes| bytes == NAME_UP)
}

/// The index of the best series for a test. `up` has the scrape's time and belongs to one target
/// whatever that exposes, so it is the least likely to be out of order itself.
fn best_of(candidates: &[Candidate]) -> Option<u32> {
    let up = candidates.iter().find(|series| series.is_up);
    up.or(candidates.first()).map(|series| series.index)
}

fn all_series(payload: &Payload) -> Vec<Candidate> {
    let mut all = Vec::new();
    each_labels(payload, |target, labels| {
        all.push(Candidate {
            index: all.len() as u32,
            target,
            hash: xxh3_64(labels),
            is_up: is_up(labels),
        });
    });
    all
}

/// The first sample of each series that has another in a later record of the payload. A receiver
/// that has stored the payload refuses each of them.
fn superseded_series(payload: &Payload) -> Vec<Candidate> {
    let of_slice = |slice: &RecordSlice| std::iter::repeat_n(slice.position, slice.series as usize);
    let mut records = (0..).zip(payload.slices.iter().flat_map(of_slice));
    // The index and record of a series' first sample, until a later record has it too.
    let mut firsts: AHashMap<(u64, u64), Option<(u32, Position)>> = AHashMap::new();
    let mut found = Vec::new();
    each_labels(payload, |target, labels| {
        let Some((index, record)) = records.next() else {
            return;
        };
        let hash = xxh3_64(labels);
        let first = (firsts.entry((target, hash))).or_insert(Some((index, record)));
        if let Some((index, _)) = first.take_if(|(_, first)| *first < record) {
            found.push(Candidate {
                index,
                target,
                hash,
                is_up: is_up(labels),
            });
        }
    });
    found
}
