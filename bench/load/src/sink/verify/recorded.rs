//! Verifies the samples of a fleet that replays recorded responses.
//!
//! The series [`RESPONSE`] says which response a scrape got. It may arrive after other samples of
//! that scrape, which then wait for it.

use std::collections::HashMap;
use std::sync::Arc;

use super::{CHANGING, STAMPED, Verifier};
use crate::replay::company::{Company, REPLIES, Value};
use crate::replay::{self, RESPONSE, Recording};
use crate::scheme::{Check, Law, RESPONSES};
use crate::sink::labels::{self, Class};
use crate::sink::report::Defect;
use crate::sink::table::Series;

/// How many scrapes of a target may be lost or late before its new series count as wrong.
const STEPS_AHEAD_MAX: u64 = 8;

/// What is known about the targets that replay a recording.
pub(in crate::sink) struct Replayed {
    recording: Arc<Recording>,
    /// By index in `Verifier::targets`.
    targets: Vec<Option<Target>>,
}

struct Target {
    number: u32,
    labels: Vec<(&'static str, String)>,
    /// The index of each series that the target has, or in a company its `Value`, by its identity.
    series: HashMap<u64, u64>,
    /// The last step of a company's rollouts whose series are in `series`.
    step: u64,
    /// How many series it has in each response.
    counts: Vec<u32>,
    /// Ascending by time.
    scrapes: Vec<Scrape>,
}

#[derive(Default)]
struct Scrape {
    at: u32,
    response: Option<usize>,
    samples: u32,
    /// The series and values that came before the response was known.
    waiting: Vec<(u64, f64)>,
}

impl Target {
    fn new(recording: &Recording, number: u32) -> Target {
        let mut series = HashMap::new();
        let counts = if let Some(company) = &recording.company {
            series.extend(
                company
                    .series(number, 1)
                    .iter()
                    .map(|(key, value)| (*key, value.0)),
            );
            vec![series.len() as u32; REPLIES as usize]
        } else {
            let program = recording.program(number);
            let host = recording.host(number);
            for ((index, other_series), kept) in (0..).zip(&program.series).zip(program.kept(host))
            {
                if kept {
                    series.insert(
                        replay::identity(borrowed(&other_series.labels(host))),
                        index,
                    );
                }
            }
            program.counts(host)
        };
        Target {
            number,
            labels: recording.target_labels(number),
            series,
            step: 1,
            counts,
            scrapes: Vec::new(),
        }
    }

    /// Looks for an unknown series in the pages of later steps.
    fn follow_rollouts(&mut self, company: &Company, identity: u64) {
        while company.lists_pods(self.number)
            && !self.series.contains_key(&identity)
            && self.step < self.scrapes.len() as u64 + STEPS_AHEAD_MAX
        {
            self.step += 1;
            let series = company.series(self.number, self.step);
            self.series
                .extend(series.iter().map(|(key, value)| (*key, value.0)));
        }
    }

    fn scrape(&mut self, at: u32) -> &mut Scrape {
        let later = self
            .scrapes
            .iter()
            .rev()
            .take_while(|scrape| scrape.at >= at);
        let index = self.scrapes.len() - later.count();
        if self.scrapes.get(index).is_none_or(|scrape| scrape.at != at) {
            let scrape = Scrape {
                at,
                ..Scrape::default()
            };
            self.scrapes.insert(index, scrape);
        }
        &mut self.scrapes[index]
    }
}

fn borrowed(labels: &[(Vec<u8>, Vec<u8>)]) -> impl Iterator<Item = (&[u8], &[u8])> {
    labels.iter().map(|(name, value)| (&name[..], &value[..]))
}

impl Replayed {
    pub(in crate::sink) fn new(recording: Arc<Recording>) -> Replayed {
        Replayed {
            recording,
            targets: Vec::new(),
        }
    }

    /// Sets the class of a new series of the replaying target `number`, and for a recorded series
    /// its index as the identity. `added` are the names of the labels that the scraper adds.
    ///
    /// # Errors
    /// The target has no series with these labels.
    pub(super) fn classify(
        &mut self,
        series: &mut Series,
        number: u32,
        pairs: &[(&[u8], &[u8])],
        added: &[String],
    ) -> Result<(), &'static str> {
        let index = series.target as usize;
        if self.targets.len() <= index {
            self.targets.resize_with(index + 1, || None);
        }
        let target =
            self.targets[index].get_or_insert_with(|| Target::new(&self.recording, number));
        let has = |name: &str, value: &str| pairs.contains(&(name.as_bytes(), value.as_bytes()));
        // A company's series may have their own `pod`, so their identity covers all labels.
        let of_company = self.recording.company.as_ref().and_then(|company| {
            let identity = replay::identity(pairs.iter().copied());
            if series.class == Class::Foreign
                && !has("__name__", RESPONSES)
                && !has("__name__", RESPONSE)
            {
                target.follow_rollouts(company, identity);
            }
            target.series.get(&identity).copied()
        });
        if of_company.is_none() && !target.labels.iter().all(|(name, value)| has(name, value)) {
            return Err("a label of the target is missing or wrong");
        }
        if matches!(series.class, Class::Up | Class::Automatic) {
            return Ok(());
        }
        if has("__name__", RESPONSES) {
            series.class = Class::Responses;
        } else if has("__name__", RESPONSE) {
            series.class = Class::Response;
        } else {
            let is_own = |pair: &(&[u8], &[u8])| added.iter().all(|name| name.as_bytes() != pair.0);
            let identity = || replay::identity(pairs.iter().copied().filter(is_own));
            let known = of_company.or_else(|| target.series.get(&identity()).copied());
            series.identity = known.ok_or("the target has no such series")?;
            series.class = Class::Recorded;
            // Missing samples are counted by scrape, not by series.
            series.flags |= CHANGING;
        }
        if series.class != Class::Responses && self.recording.is_stamped(number) {
            series.flags |= STAMPED;
        }
        Ok(())
    }

    fn target(&mut self, index: u32) -> &mut Target {
        let target = self.targets[index as usize].as_mut();
        target.expect("BUG: a recorded series has no target")
    }

    /// Checks a value against what a series has in a response of the target `number`.
    fn check(&self, number: u32, response: usize, series: u64, value: f64) -> Check {
        if let Some(company) = &self.recording.company {
            return Law::Constant(company.value(number, response, Value(series))).check(value);
        }
        let program = self.recording.program(number);
        let host = self.recording.host(number);
        match program.value(host, response, series as u32) {
            Some(expected) => Law::Constant(expected).check(value),
            None => Check::Wrong,
        }
    }

    /// The time of the scrape that a series' sample at `at` belongs to.
    fn scraped_at(&self, state: &Series, at: u32) -> u32 {
        match self.recording.company {
            Some(_) => at.saturating_add(Value(state.identity).age_ms()),
            None => at,
        }
    }

    /// Whether `value` can be that of a recorded series in the scrape at `at`.
    pub(super) fn fits(&mut self, state: &Series, value: f64, at: u32) -> bool {
        let at = self.scraped_at(state, at);
        let target = self.target(state.target);
        let number = target.number;
        let response = target.scrape(at).response;
        let check = |response| self.check(number, response, state.identity, value);
        response.is_none_or(|response| check(response) != Check::Wrong)
    }

    /// The samples that are missing in scrapes before `settled`. A target's last scrape is not
    /// counted, because a sender that stops may have sent only a part of it.
    pub(super) fn missing(&self, settled: u32) -> u64 {
        let mut missing = 0;
        for target in self.targets.iter().flatten() {
            let earlier = target.scrapes.iter().rev().skip(1);
            for scrape in earlier.filter(|scrape| scrape.at < settled) {
                missing += u64::from(match scrape.response {
                    Some(response) => target.counts[response].saturating_sub(scrape.samples),
                    None => 1,
                });
            }
        }
        missing
    }
}

impl Verifier {
    fn replayed(&mut self) -> &mut Replayed {
        let replayed = self.replayed.as_mut();
        replayed.expect("BUG: a recorded series without a recording")
    }

    /// Takes a sample of [`RESPONSE`], and checks the samples that waited for it.
    pub(super) fn check_response(&mut self, state: &Series, value: f64, at: u32) {
        let target = self.replayed().target(state.target);
        let number = target.number;
        if value.fract() != 0.0 || !(0.0..target.counts.len() as f64).contains(&value) {
            return self.wrong_value(number, RESPONSE.to_owned(), value, at);
        }
        let scrape = target.scrape(at);
        scrape.response = Some(value as usize);
        for (series, waited) in std::mem::take(&mut scrape.waiting) {
            self.compare(number, value as usize, series, waited, at);
        }
    }

    /// Checks a sample of a recorded series, now or when the scrape's response is known.
    pub(super) fn check_recorded(&mut self, state: &Series, value: f64, at: u32) {
        let at = self.replayed().scraped_at(state, at);
        let target = self.replayed().target(state.target);
        let number = target.number;
        let series = state.identity;
        let scrape = target.scrape(at);
        scrape.samples += 1;
        match scrape.response {
            Some(response) => self.compare(number, response, series, value, at),
            None => scrape.waiting.push((series, value)),
        }
    }

    fn compare(&mut self, number: u32, response: usize, series: u64, value: f64, at: u32) {
        let replayed = self.replayed();
        match replayed.check(number, response, series, value) {
            Check::Right(_) => {}
            Check::Inexact(_) => self.totals.inexact += 1,
            Check::Wrong if let Some(company) = &replayed.recording.company => {
                let right = company.value(number, response, Value(series));
                self.wrong_value(
                    number,
                    format!("a series with the value {right:?}"),
                    value,
                    at,
                );
            }
            Check::Wrong => {
                let recording = &replayed.recording;
                let one = &recording.program(number).series[series as usize];
                let own = one.labels(recording.host(number));
                let text = labels::text(&Vec::from_iter(borrowed(&own)));
                self.wrong_value(number, text, value, at);
            }
        }
    }

    fn wrong_value(&mut self, number: u32, series: String, value: f64, at: u32) {
        self.findings.wrong_values += 1;
        if self.defects.len() < self.expect.defects_max {
            let instance = self.replayed().recording.instance(number);
            self.defects.push(Defect {
                kind: "wrong values".to_owned(),
                series,
                before_ms: 0,
                at_ms: self.ms(at),
                detail: format!("{value:?} is not what {instance} answered in this scrape"),
            });
        }
    }
}
