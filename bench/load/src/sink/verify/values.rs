//! Checks a sample's value and derives which response of its target it came from.

use super::{CHANGING, PLACED, Verifier};
use crate::scheme::{CYCLE_MAX, Check, Shape, law, read_responses_value};
use crate::sink::decode::{Sample, TimeSeries};
use crate::sink::report::LostScrapes;
use crate::sink::table::Series;
use crate::sink::targets::Target;

const LOST_MAX: usize = 10_000;

impl Verifier {
    pub(super) fn count_up(&mut self, target: u32, value: f64, at: u32) {
        let target = self.targets.get_mut(target);
        if value == 1.0 {
            target.ups += 1;
        } else {
            Target::add(&mut target.failures, at);
        }
    }

    pub(super) fn check_responses(
        &mut self,
        state: &Series,
        value: f64,
        at: u32,
        series: &TimeSeries<'_>,
    ) {
        let before_ms = self.ms(state.last);
        let at_ms = self.ms(at);
        let target = self.targets.get_mut(state.target);
        let read = read_responses_value(value).filter(|read| Some(read.target) == target.number);
        let Some(read) = read else {
            self.findings.wrong_values += 1;
            let detail = "not a value of this target's response counter";
            return self.defect("wrong values", series, before_ms, at_ms, detail);
        };
        self.totals.inexact += u64::from(!read.exact);
        let n = read.n;
        Target::add(&mut target.scrapes, at);
        let last = target.last_n;
        target.last_n = n.max(last);
        let (kind, detail) = if last == 0 || n == last + 1 {
            return;
        } else if n == last {
            self.findings.repeated += 1;
            ("repeated values", "the same response again")
        } else if n < last {
            self.findings.swapped += 1;
            ("swapped values", "an older response")
        } else {
            self.findings.lost_scrapes += n - last - 1;
            if self.lost.len() < LOST_MAX {
                self.lost.push(LostScrapes {
                    instance: target.instance.clone(),
                    from_n: last + 1,
                    to_n: n - 1,
                    before_ms,
                    after_ms: at_ms,
                });
            }
            ("lost scrapes", "responses are missing")
        };
        self.defect(kind, series, before_ms, at_ms, detail);
    }

    pub(super) fn check_cycle_length(
        &mut self,
        value: f64,
        sample: Sample,
        series: &TimeSeries<'_>,
    ) {
        let whole = value.fract() == 0.0 && (1.0..=f64::from(CYCLE_MAX)).contains(&value);
        if whole && (self.cycle == 0 || f64::from(self.cycle) == value) {
            self.cycle = value as u32;
        } else {
            self.findings.wrong_values += 1;
            let detail = "the cycle length is invalid or has changed";
            self.defect("wrong values", series, 0, sample.timestamp_ms, detail);
        }
    }

    /// Verifies a value and records its position in the target's repeating cycle of responses.
    /// `placed` is true if the previous position is known and the series has not gone stale since.
    pub(super) fn check_value(
        &mut self,
        next: &mut Series,
        shape: Shape,
        value: f64,
        placed: bool,
        at: u32,
        series: &TimeSeries<'_>,
    ) {
        let before_ms = self.ms(next.last);
        let at_ms = self.ms(at);
        let place = match law(shape, next.identity).check(value) {
            Check::Right(place) => place,
            Check::Inexact(place) => {
                self.totals.inexact += 1;
                place
            }
            Check::Wrong => {
                self.findings.wrong_values += 1;
                let detail = format!("{value:?} is not a valid value for this series");
                return self.defect("wrong values", series, before_ms, at_ms, &detail);
            }
        };
        let Some(place) = place else { return };
        let last = u32::from(next.place);
        next.place = place as u8;
        next.flags |= PLACED | CHANGING;
        if !placed {
            return;
        }
        // A target's values repeat in a cycle. Until its length is known, assume that the cycle
        // restarted whenever the position in it decreases.
        let step = if self.cycle == 0 {
            if place > last { place - last } else { 1 }
        } else {
            (place + self.cycle - last % self.cycle) % self.cycle
        };
        if step == 1 || self.cycle == 1 {
            return;
        }
        let kind = if step == 0 {
            self.findings.repeated += 1;
            "repeated values"
        } else if self.cycle > 0 && step > self.cycle / 2 {
            self.findings.swapped += 1;
            "swapped values"
        } else {
            self.findings.gaps += u64::from(step - 1);
            "gaps"
        };
        let detail = format!(
            "position {place} follows {last} in a cycle of {}",
            self.cycle
        );
        self.defect(kind, series, before_ms, at_ms, &detail);
    }
}
