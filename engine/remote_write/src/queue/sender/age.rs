//! Divides a refused request by age, if it has older samples than the receiver has taken lately.
//!
//! One sample that is too old speaks for all before it. So single samples go ahead as tests, each
//! the newest that overtakes nothing of its series, until one of them passes.
//!
//! A test may be invalid instead. So unless the error speaks of age, tests count only once the
//! canary has been refused with an old timestamp and accepted with a newer one.

use super::Sender;
use super::culprits::dividing;
use super::window::Question;
use crate::queue::Now;
use crate::queue::batch::Series;
use crate::queue::causes::Cause;
use crate::queue::evidence::{ErrorKind, speaks_of_age};
use crate::queue::retry::{SendResult, is_about_age, is_out_of_order};
use ahash::AHashSet;

/// For this long a response tells which ages the receiver takes.
const EVIDENCE_MS: u64 = 60_000;
/// Ages that differ by less count as the same, since the parts of a request go one after the other.
const SLACK_MS: i64 = 10_000;
/// No receiver refuses samples for being less far in the future.
const AHEAD_MS: i64 = 60_000;
/// A test may overtake the samples that would become too old within this many requests anyway.
const LEAP_REQUESTS: i64 = 25;

/// A time or an age that a response has shown, and until when that holds.
#[derive(Debug, Default, Clone, Copy)]
struct Shown(i64, u64);

impl Shown {
    fn get(self, now: Now) -> Option<i64> {
        (now.monotonic_ms < self.1).then_some(self.0)
    }

    fn raise(&mut self, value: i64, now: Now) {
        if Some(value) >= self.get(now) {
            *self = Self(value, now.monotonic_ms + EVIDENCE_MS);
        }
    }
}

/// What one receiver's responses have lately shown about the age of samples.
#[derive(Debug, Default)]
pub(super) struct Ages {
    /// The greatest age that it has accepted.
    taken: Shown,
    /// The latest timestamp that is too old, and the error that it got.
    too_old: Shown,
    error: Option<ErrorKind>,
    /// The metric of the latest test, if that was refused and nothing has been accepted since.
    tested: Option<u64>,
    /// The latest timestamp with which the canary was refused. A test may leap that far.
    canary: Shown,
    /// Whether the canary has shown that age matters, and when.
    has_window: Option<(bool, u64)>,
}

impl Ages {
    pub(super) fn note_taken(&mut self, timestamp_ms: i64, now: Now) {
        self.taken
            .raise(now.unix_ms.saturating_sub(timestamp_ms), now);
        self.tested = None;
        for refused in [&mut self.too_old, &mut self.canary] {
            if timestamp_ms <= refused.0 {
                *refused = Shown::default();
            }
        }
    }

    pub(super) fn note_canary(&mut self, timestamp_ms: i64, is_taken: bool, now: Now) {
        let has_window = match is_taken {
            true => self
                .canary
                .get(now)
                .is_some_and(|refused_ms| refused_ms < timestamp_ms),
            false => self.has_window(now) == Some(true),
        };
        self.has_window = Some((has_window, now.monotonic_ms));
        match is_taken {
            true => self.note_taken(timestamp_ms, now),
            false => self.canary = Shown(timestamp_ms, now.monotonic_ms + EVIDENCE_MS),
        }
    }

    /// Notes that the canary is about to be sent, which may get no answer that says anything.
    fn await_canary(&mut self, now: Now) {
        self.has_window = Some((false, now.monotonic_ms));
    }

    fn has_window(&self, now: Now) -> Option<bool> {
        let (has_window, at_ms) = self.has_window?;
        (now.monotonic_ms < at_ms + EVIDENCE_MS).then_some(has_window)
    }

    /// Whether the sample's age may be the reason for this refusal.
    pub(super) fn is_old(&self, timestamp_ms: i64, result: &SendResult, now: Now) -> bool {
        timestamp_ms < self.young_from_ms(result, now)
    }

    /// Whether this refusal of `all` these samples needs no further evidence.
    pub(super) fn explain(&self, all: &[Series], result: &SendResult, now: Now) -> bool {
        self.too_old.get(now).is_some()
            && self.error == Some(ErrorKind::of(result))
            && (self.taken.get(now).is_some() || speaks_of_age(result))
            && all
                .iter()
                .any(|one| self.is_old(one.timestamp_ms, result, now))
    }

    fn young_from_ms(&self, result: &SendResult, now: Now) -> i64 {
        match result.text() {
            text if is_out_of_order(text) && !is_about_age(text) => i64::MIN,
            _ => {
                // Near the end of the receiver's window, seconds matter.
                let slack_ms = self.too_old.get(now).map_or(SLACK_MS, |_| 0);
                now.unix_ms - (slack_ms + self.taken.get(now).unwrap_or(0)).max(2 * SLACK_MS)
            }
        }
    }

    /// Whether the sample is as young as one that the receiver has taken, and not from the future.
    pub(super) fn is_cleared(&self, series: &Series, now: Now) -> bool {
        let age_ms = now.unix_ms.saturating_sub(series.timestamp_ms);
        let is_near_end =
            self.too_old.get(now) >= Some(series.timestamp_ms.saturating_sub(AHEAD_MS));
        !is_near_end
            && (self.taken.get(now))
                .is_some_and(|taken| (-AHEAD_MS..=taken + SLACK_MS).contains(&age_ms))
    }
}

fn span_ms(all: &[Series]) -> (i64, i64) {
    let times = all.iter().map(|one| one.timestamp_ms);
    (
        times.clone().fold(i64::MAX, i64::min),
        times.fold(i64::MIN, i64::max),
    )
}

fn has_own_time(series: &Series) -> bool {
    series.timestamp_ms < series.record.timestamp_ms
}

impl Sender {
    /// Takes the next step for the batch's first payload, which has `all` these series and was
    /// refused. Returns false if age is not the reason. `cause` is set if samples may be dropped.
    pub(super) fn divide_by_age(
        &mut self,
        sequence: u64,
        all: &[Series],
        cause: Option<Cause>,
        result: &SendResult,
        now: Now,
    ) -> bool {
        let lane = &mut *self.lane;
        let (oldest_ms, newest_ms) = span_ms(all);
        if is_about_age(result.text())
            && newest_ms <= now.unix_ms
            && !lane.ages.is_old(oldest_ms, result, now)
        {
            // The window has moved, as Prometheus' does when another sender gives it newer samples.
            lane.ages.taken = Shown::default();
        }
        let young_ms = lane.ages.young_from_ms(result, now);
        let by_youth = dividing(all, |one| one.timestamp_ms < young_ms)
            .or_else(|| dividing(all, |one| one.timestamp_ms <= now.unix_ms + AHEAD_MS));
        if let Some(are_older) = by_youth {
            return self.split_first(sequence, &are_older);
        } else if oldest_ms >= young_ms {
            return false;
        }
        let (too_old_ms, payloads) = (
            lane.ages.too_old.get(now),
            &mut lane.window.get_mut(sequence).payloads,
        );
        let are_always_old = newest_ms.saturating_sub(oldest_ms) < AHEAD_MS
            && all
                .iter()
                .all(|one| has_own_time(one) && lane.refusals.is_suspect(one));
        let has_window = match is_about_age(result.text()) || speaks_of_age(result) {
            _ if lane.ages.too_old.get(now).is_some()
                && lane.ages.error == Some(ErrorKind::of(result)) =>
            {
                Some(true)
            }
            true => Some(true),
            false if all.iter().all(has_own_time) => Some(false),
            false => lane.ages.has_window(now),
        };
        let is_test = all.len() == 1 && payloads.iter().skip(1).any(|rest| rest.awaits_age_test);
        match cause {
            Some(cause) if are_always_old => self.drop_first(sequence, cause, result, now),
            _ if has_window == Some(false) => return false,
            Some(_) if is_test && has_window.is_none() => {
                lane.ages.await_canary(now);
                let earliest_ms = lane.evidence.canary().map_or(0, |one| one.timestamp_ms + 1);
                lane.window.get_mut(sequence).question =
                    Some((Question::Canary(newest_ms.max(earliest_ms)), result.clone()));
            }
            Some(cause) if is_test => {
                // One metric alone may be at fault, so it takes two in a row.
                if lane
                    .ages
                    .tested
                    .replace(all[0].name)
                    .is_some_and(|name| name != all[0].name)
                {
                    lane.ages.too_old.raise(newest_ms, now);
                    lane.ages.error = Some(ErrorKind::of(result));
                }
                self.drop_first(sequence, cause, result, now);
                self.drop_too_old(sequence, cause, result, now);
            }
            Some(cause) if has_window.is_some() && Some(oldest_ms) <= too_old_ms => {
                self.drop_too_old(sequence, cause, result, now)
            }
            Some(cause) if all.len() == 1 && has_window.is_some() => {
                self.drop_first(sequence, cause, result, now)
            }
            _ if all.len() == 1 => return false,
            _ if std::mem::take(&mut payloads[0].awaits_age_test) => {
                // The test has passed, so the end of the window is within these samples.
                let are_older =
                    dividing(all, |one| one.timestamp_ms <= oldest_ms.midpoint(newest_ms));
                return are_older.is_some_and(|are_older| self.split_first(sequence, &are_older));
            }
            _ => self.send_age_test(sequence, all, now),
        }
        true
    }

    /// Puts one of `all` the first payload's samples in front of the others.
    fn send_age_test(&mut self, sequence: u64, all: &[Series], now: Now) {
        let (ages, elapsed_ms) = (
            &self.lane.ages,
            self.lane.window.get(sequence).elapsed_ms as i64,
        );
        let (mut seen, (oldest_ms, _)) = (AHashSet::new(), span_ms(all));
        let leap_ms = (ages.canary.get(now))
            .max(oldest_ms.checked_add((LEAP_REQUESTS * elapsed_ms).min(AHEAD_MS / 2)));
        // It does not leap to where it is expected to pass.
        let young_ms = ages
            .taken
            .get(now)
            .map_or(i64::MAX, |age_ms| now.unix_ms - age_ms);
        let may_go = |(_, one): &(usize, &Series)| match ages.too_old.get(now) {
            None => one.timestamp_ms == oldest_ms,
            Some(_) => {
                let is_first = seen.insert(one.hash);
                one.timestamp_ms == oldest_ms
                    || (one.timestamp_ms < young_ms
                        && (is_first || Some(one.timestamp_ms) <= leap_ms))
            }
        };
        // A scrape's last series is one that the engine adds, and so the most likely to be valid.
        let test = all
            .iter()
            .enumerate()
            .filter(may_go)
            .max_by_key(|(_, one)| (Some(one.name) != ages.tested, one.timestamp_ms));
        let is_test = |index| test.is_some_and(|(at, _)| at == index);
        if self.split_first(sequence, &Vec::from_iter((0..all.len()).map(is_test))) {
            self.lane.window.get_mut(sequence).payloads[1].awaits_age_test = true;
        }
    }

    /// Drops the samples at the front of the batch that are known to be too old, and tests the
    /// next.
    fn drop_too_old(&mut self, sequence: u64, cause: Cause, result: &SendResult, now: Now) {
        let until_ms = self.lane.ages.too_old.get(now);
        while self.lane.window.active().contains(&sequence) {
            let all = self.lane.window.get(sequence).payloads[0].list();
            let are_too_old =
                Vec::from_iter(all.iter().map(|one| Some(one.timestamp_ms) <= until_ms));
            if !are_too_old.contains(&true) {
                if self.lane.ages.is_old(span_ms(&all).1, result, now) {
                    self.send_age_test(sequence, &all, now);
                }
                return;
            }
            self.split_first(sequence, &are_too_old);
            self.drop_first(sequence, cause, result, now);
        }
    }

    fn drop_first(&mut self, sequence: u64, cause: Cause, result: &SendResult, now: Now) {
        let lane = &mut *self.lane;
        lane.note_progress(now);
        // A series whose own timestamps are old will have such a one in the next scrape too.
        for series in lane.window.get(sequence).payloads[0]
            .list()
            .iter()
            .filter(|one| has_own_time(one))
        {
            lane.refusals.suspect(series, now.monotonic_ms);
        }
        self.give_up(sequence, cause, result, now);
    }
}
