//! Divides a refused request by age, if it has older samples than the receiver has taken lately.
//!
//! Of old scrapes, one sample goes ahead as a test. If that is refused too, an `age_probe` finds
//! what is too old. Samples with old timestamps of their own are only set apart, because they come
//! again in every scrape.

use super::Sender;
use super::age_probe::{Edge, Next, Probe};
use super::culprits::dividing;
use super::window::Question;
use crate::queue::Now;
use crate::queue::batch::{Payload, Series};
use crate::queue::causes::Cause;
use crate::queue::evidence::ErrorKind;
use crate::queue::retry::{Action, SendResult, is_about_age, is_out_of_order};

/// For this long a response tells which ages the receiver takes.
const EVIDENCE_MS: u64 = 60_000;
/// Every receiver takes this age.
const YOUNG_MS: i64 = 20_000;
/// Ages that differ by less count as the same, since the parts of a request go one after the other.
const SLACK_MS: i64 = 10_000;
/// No receiver refuses samples for being less far in the future.
const AHEAD_MS: i64 = 60_000;
/// Samples that would become too old within this many requests go with those that are.
const MARGIN_REQUESTS: i64 = 4;
/// Each request that is refused as too old speaks for this many further ones beyond the edge.
const SPARED_PER_REFUSAL: u32 = 3;
const SPARED_MAX: u32 = 32;
/// The least pause between two tests for one error, also as the time of so many requests.
const TEST_PAUSE_MS: u64 = 500;
const TEST_PAUSE_REQUESTS: u64 = 10;
/// This many different errors each get a test at once.
const KINDS_MAX: usize = 4;

/// What one receiver's responses have lately shown about the age of samples.
#[derive(Debug, Default)]
pub(super) struct Ages {
    /// The greatest age that it has accepted, and when.
    taken: Option<(i64, u64)>,
    edge: Option<(Edge, u64)>,
    /// The error for which the edge was sought.
    error: Option<ErrorKind>,
    /// How many batches beyond the edge need not be sent, and as what they are counted.
    spared: Option<(u32, Cause)>,
    /// When the first of the latest tests began, when the last ended, and their errors.
    tested: Option<(u64, u64, Vec<ErrorKind>)>,
}

fn fresh<T>(shown: Option<(T, u64)>, now: Now) -> Option<T> {
    shown.and_then(|(value, at_ms)| (now.monotonic_ms < at_ms + EVIDENCE_MS).then_some(value))
}

impl Ages {
    /// Notes an accepted request that has lasted for `elapsed_ms`.
    pub(super) fn note_taken(&mut self, timestamp_ms: i64, elapsed_ms: u64, now: Now) {
        let age_ms = (now.unix_ms - timestamp_ms).saturating_sub_unsigned(elapsed_ms);
        if Some(age_ms) >= fresh(self.taken, now) {
            self.taken = Some((age_ms, now.monotonic_ms));
        }
        self.edge
            .take_if(|(edge, _)| timestamp_ms <= edge.refused_ms);
    }

    /// Whether samples are becoming too old while they wait.
    pub(super) fn has_edge(&self, now: Now) -> bool {
        fresh(self.edge, now).is_some()
    }

    /// Whether this is the error that samples beyond the edge get.
    pub(super) fn explains(&self, result: &SendResult, now: Now) -> bool {
        self.has_edge(now) && self.error == Some(ErrorKind::of(result))
    }

    /// Whether the sample's age may be the reason for this refusal.
    pub(super) fn is_old(&self, timestamp_ms: i64, result: &SendResult, now: Now) -> bool {
        let taken_ms = fresh(self.taken, now).unwrap_or(0);
        !is_about_order(result) && timestamp_ms < now.unix_ms - (taken_ms + SLACK_MS).max(YOUNG_MS)
    }

    /// Whether the sample is as young as one that the receiver has taken, and not from the future.
    pub(super) fn is_cleared(&self, series: &Series, now: Now) -> bool {
        let age_ms = now.unix_ms.saturating_sub(series.timestamp_ms);
        fresh(self.taken, now).is_some_and(|taken| (-AHEAD_MS..=taken + SLACK_MS).contains(&age_ms))
    }

    /// Whether a scrape of this time is older than any that the receiver is known to take.
    fn is_doubtful(&self, timestamp_ms: i64, result: &SendResult, now: Now) -> bool {
        // The window may have moved, as Prometheus' does when another sender is faster.
        let taken_ms = fresh(self.taken, now).filter(|_| !is_about_age(result.text()));
        now.unix_ms - timestamp_ms > taken_ms.unwrap_or(0).max(YOUNG_MS)
    }

    /// Whether it is time for another test, which is then expected.
    fn begin_test(&mut self, result: &SendResult, elapsed_ms: u64, now: Now) -> bool {
        let (kind, now_ms) = (ErrorKind::of(result), now.monotonic_ms);
        let least_ms = (TEST_PAUSE_REQUESTS * elapsed_ms).max(TEST_PAUSE_MS);
        let most_ms = fresh(self.taken, now).map_or(u64::MAX, |_| SLACK_MS as u64);
        let (first_ms, last_ms, kinds) = self.tested.get_or_insert((now_ms, now_ms, Vec::new()));
        // They become rare in an outage, whose end could let a canary overtake the backlog.
        let due_ms = *last_ms + ((*last_ms - *first_ms) / 2).min(most_ms).max(least_ms);
        if now_ms >= due_ms + EVIDENCE_MS {
            kinds.clear();
        }
        if !kinds.contains(&kind) && kinds.len() < KINDS_MAX {
            kinds.push(kind);
            *first_ms = now_ms;
        } else if now_ms < due_ms {
            return false;
        }
        *last_ms = now_ms;
        true
    }
}

fn is_about_order(result: &SendResult) -> bool {
    is_out_of_order(result.text()) && !is_about_age(result.text())
}

impl Sender {
    fn may_be_about_age(&self, result: &SendResult) -> bool {
        matches!(self.action(result), Action::Refused | Action::OutOfOrder)
            && !is_about_order(result)
    }

    /// Whether a response to the canary shows that the receiver takes samples of its time. It is
    /// out of order only behind that of another queue.
    pub(super) fn has_taken_canary(&self, result: &SendResult) -> bool {
        self.action(result) == Action::Done || (is_about_order(result) && !result.is_unclear())
    }

    /// Begins a test or a probe if the batch may have been refused for its age. Returns whether its
    /// first payload has to wait for that.
    pub(super) fn probe_age(&mut self, sequence: u64, result: &SendResult, now: Now) -> bool {
        if !self.may_be_about_age(result) {
            return false;
        } else if self.flow.is_probing() {
            return true;
        }
        let (ages, batch) = (&mut self.flow.ages, self.flow.window.get_mut(sequence));
        let payload = &mut batch.payloads[0];
        let (oldest_ms, is_single) = (payload.timestamp_ms, payload.series == 1);
        let is_doubtful = match is_single {
            true => ages.is_old(oldest_ms, result, now),
            false => ages.is_doubtful(oldest_ms, result, now),
        };
        let refusals = &self.flow.refusals;
        let is_expected = refusals.concern(payload)
            && payload
                .list()
                .iter()
                .all(|one| one.has_own_time() && refusals.is_suspect(one));
        if !(std::mem::take(&mut payload.is_age_test)
            || (is_doubtful && !is_expected && ages.begin_test(result, batch.elapsed_ms, now)))
        {
            return false;
        }
        payload.note_refused(result);
        if is_single {
            // If this one passes, age is no reason for as long as that counts as evidence.
            let first_ms = (oldest_ms - EVIDENCE_MS as i64).max(1);
            self.ask(
                sequence,
                Question::Age(Probe::new(first_ms, now.unix_ms)),
                result,
            );
        } else {
            // A scrape's last series is one that the engine adds, and so is likely to be valid.
            let (all, firsts) = (payload.list(), payload.first_records());
            let firsts = payload
                .slices
                .iter()
                .filter(|one| firsts.contains(&one.position));
            let oldest = firsts.min_by_key(|one| (one.timestamp_ms, one.position));
            let first = oldest.map(|one| one.position);
            let test = all
                .iter()
                .rposition(|one| Some(one.record.position) == first);
            self.split_first(
                sequence,
                &Vec::from_iter((0..all.len()).map(|at| Some(at) == test)),
            );
            self.flow.window.get_mut(sequence).payloads[0].is_age_test = true;
        }
        true
    }

    /// Handles the response to a probe's request `id`, which was made to understand `refusal`.
    pub(super) fn on_probe_result(
        &mut self,
        (sequence, id): (u64, u64),
        probe: Probe,
        result: &SendResult,
        refusal: &SendResult,
        now: Now,
    ) {
        let (is_taken, elapsed_ms) = (
            self.has_taken_canary(result),
            self.flow.window.get(sequence).elapsed_ms,
        );
        if is_taken {
            self.flow
                .ages
                .note_taken(probe.timestamp_ms, elapsed_ms, now);
            self.flow.evidence.note_samples_taken(id);
        }
        if let Some((_, last_ms, _)) = &mut self.flow.ages.tested {
            *last_ms = now.monotonic_ms;
        }
        if !is_taken && result.status() != refusal.status() {
            return;
        }
        match probe.answered(is_taken, elapsed_ms as i64, now.unix_ms) {
            Next::Ask(next) => self.ask(sequence, Question::Age(next), refusal),
            Next::Found(edge) => {
                self.flow.ages.edge = Some((edge, now.monotonic_ms));
                self.flow.ages.error = Some(ErrorKind::of(refusal));
                if self.drop_too_old(sequence, refusal, now) {
                    self.flow.ages.tested = None;
                }
            }
            Next::NoEdge
                if is_taken
                    && probe.timestamp_ms <= self.flow.window.get(sequence).timestamp_ms_oldest =>
            {
                self.note_canary_taken(id, probe.timestamp_ms, now)
            }
            Next::NoEdge => {}
        }
    }

    /// Divides the batch's first payload at a known edge, so that young samples are sent only once.
    /// The cut lies well beyond the edge, or the requests would only keep pace with it.
    pub(super) fn cut_at_edge(&mut self, sequence: u64, now: Now) {
        let batch = self.flow.window.get_mut(sequence);
        if let Some(edge) = fresh(self.flow.ages.edge, now)
            && let edge_ms = now.unix_ms - edge.taken_age_ms + SLACK_MS / 2
            && let Some(first) = batch
                .payloads
                .pop_front_if(|one| one.timestamp_ms <= edge_ms - SLACK_MS / 3)
        {
            let parts = first.split_slices(&mut self.compressor, |one| one.timestamp_ms <= edge_ms);
            self.put_parts(sequence, parts);
        }
    }

    /// Drops a new payload if it is beyond an edge that a refusal has just confirmed, and returns
    /// whether it did. The rest of the backlog would become too old while all these are sent.
    pub(super) fn drop_unsent(&mut self, payload: &Payload, newest_ms: i64, now: Now) -> bool {
        let flow = &mut *self.flow;
        if fresh(flow.ages.edge, now).is_some_and(|edge| newest_ms <= edge.refused_ms)
            && !payload.first.is_some_and(|at| flow.sent.was_sent(at))
            && let Some((left @ 1.., cause)) = &mut flow.ages.spared
        {
            *left -= 1;
            self.stats.drop_samples(*cause, payload.samples().into());
            return true;
        }
        false
    }

    /// Drops the samples of a refused batch that are beyond a known edge. Returns whether its
    /// first payload had any.
    pub(super) fn drop_too_old(&mut self, sequence: u64, result: &SendResult, now: Now) -> bool {
        let Some(edge) = fresh(self.flow.ages.edge, now).filter(|_| self.may_be_about_age(result))
        else {
            return false;
        };
        let batch = self.flow.window.get(sequence);
        let (first, elapsed_ms) = (&batch.payloads[0], batch.elapsed_ms);
        // Most edges move with the clock, but that is assumed only when it must be.
        let until_ms = match first.timestamp_ms <= edge.refused_ms
            || self.flow.ages.error != Some(ErrorKind::of(result))
        {
            true => edge.refused_ms,
            false => now.unix_ms - edge.taken_age_ms,
        };
        if first.timestamp_ms > until_ms {
            return false;
        }
        let until_ms = until_ms + (MARGIN_REQUESTS * elapsed_ms as i64).min(SLACK_MS);
        if self.flow.is_stalled() {
            self.flow.size.doubt();
        }
        self.flow
            .size
            .accepted(first.series, elapsed_ms, now.monotonic_ms);
        self.flow.reports.note_answer(result, now);
        self.flow.note_progress(now);
        let batch = self.flow.window.get_mut(sequence);
        batch.payloads[0].note_refused(result);
        batch.begin_payload();
        let cause = if is_about_age(result.text()) {
            Cause::OutOfOrder
        } else {
            Cause::Refused
        };
        let before = self.flow.ages.spared.map_or(0, |(left, _)| left);
        self.flow.ages.spared = Some((SPARED_MAX.min(before + SPARED_PER_REFUSAL), cause));
        for payload in std::mem::take(&mut batch.payloads) {
            let [old, rest] =
                payload.split_slices(&mut self.compressor, |one| one.timestamp_ms <= until_ms);
            self.flow.window.get_mut(sequence).payloads.extend(rest);
            let Some(old) = old else { continue };
            let [resent, lost] = old.split_slices(&mut self.compressor, |one| {
                self.flow.sent.was_sent(one.position)
            });
            self.stats.samples_resent += resent.map_or(0, |one| u64::from(one.samples()));
            if let Some(lost) = lost {
                self.report_refused(&lost, cause, result, now);
            }
        }
        self.end_payload(sequence);
        true
    }

    /// Takes the next step for the batch's first payload, which has `all` these series and was
    /// refused. Returns false if their own timestamps are not the reason. `cause` is set if samples
    /// may be dropped.
    pub(super) fn divide_by_age(
        &mut self,
        sequence: u64,
        all: &[Series],
        cause: Option<Cause>,
        result: &SendResult,
        now: Now,
    ) -> bool {
        let flow = &mut *self.flow;
        let is_old = |one: &Series| flow.ages.is_old(one.timestamp_ms, result, now);
        // A pushed sample that goes ahead must take the older ones of its series along.
        let has_pushed =
            (all.iter()).any(|one| one.record.is_pushed && one.has_own_time() && is_old(one));
        let is_old = |one: &Series| {
            (one.has_own_time() || has_pushed && one.record.is_pushed) && is_old(one)
        };
        let is_past = |one: &Series| one.timestamp_ms <= now.unix_ms + AHEAD_MS;
        if let Some(are_older) = dividing(all, is_old).or_else(|| dividing(all, is_past)) {
            return self.split_first(sequence, &are_older);
        }
        let Some(cause) = cause.filter(|_| is_old(&all[0])) else {
            return false;
        };
        let times = || all.iter().map(|one| one.timestamp_ms);
        let (oldest_ms, newest_ms) = (
            times().fold(i64::MAX, i64::min),
            times().fold(i64::MIN, i64::max),
        );
        let are_suspects = all.iter().all(|one| flow.refusals.is_suspect(one));
        if newest_ms.saturating_sub(oldest_ms) > if are_suspects { AHEAD_MS } else { 0 } {
            let middle_ms = oldest_ms.midpoint(newest_ms - 1);
            return self.split_first(sequence, &Vec::from_iter(times().map(|ms| ms <= middle_ms)));
        } else if !(are_suspects || all.len() == 1 || is_about_age(result.text())) {
            return false;
        }
        flow.note_progress(now);
        for series in all {
            flow.refusals.suspect(series, now.monotonic_ms);
        }
        self.give_up(sequence, cause, result, now);
        true
    }
}
