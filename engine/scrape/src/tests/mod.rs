//! The shared harness of the scrape tests, which port Prometheus' own tests or compare with the
//! reference model.

mod admission;
mod containers;
mod converted;
mod differential;
mod excess;
mod families;
mod generate;
mod growth;
mod handover;
mod honoured;
mod job_options;
mod matching;
mod memory;
mod prometheus;
mod protobuf;
mod protobuf_random;
mod recognised;
mod scattered;
mod sealed;
mod semantics;
mod sharing;
mod types;

use super::model::Record;
use super::*;
use crate::matcher::Tables;
use ringscrape_exposition::Dialect;
use ringscrape_model::labels::Labels;
use ringscrape_model::relabel::{Action, RuleConfig, Rules};
use ringscrape_model::settings::ScrapeRules;
use ringscrape_wal::definition::{Route, Target};
use ringscrape_wal::scrape::Scrape;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Time between two scrapes of a test.
const STEP_MS: i64 = 15_000;

/// Action, source labels, regex, target label and replacement.
type Rule<'a> = (Action, &'a [&'a str], &'a str, &'a str, &'a str);

fn relabel(configs: &[Rule<'_>]) -> Rules {
    let configs = configs
        .iter()
        .map(|(action, source, regex, target, replacement)| RuleConfig {
            source_labels: (!source.is_empty())
                .then(|| source.iter().map(|s| s.to_string()).collect()),
            regex: (!regex.is_empty()).then(|| regex.to_string()),
            target_label: target.to_string(),
            replacement: replacement.to_string(),
            action: *action,
            modulus: if *action == Action::HashMod { 3 } else { 0 },
            ..RuleConfig::default()
        });
    Rules::new(configs.collect()).unwrap()
}

fn target(key: u64, pairs: &[(&str, &str)]) -> Arc<Target> {
    Target::new(key, labels(pairs).as_slice().into())
}

fn report_at(now_ms: i64, body: &[u8]) -> Report {
    Report {
        timestamp_ms: now_ms,
        now_ms,
        duration_s: 0.25,
        timeout_s: 10.0,
        body_bytes: body.len() as u64,
    }
}

fn labels(pairs: &[(&str, &str)]) -> Labels {
    Labels::from_pairs(pairs.iter().copied())
}

/// Makes `tables` reorder even a few new series by object (see `regroup`), whether or not that
/// saves anything.
fn regroup_everything(tables: &mut Tables) {
    let regrouping = &mut tables.regrouping;
    regrouping.series_min = 2;
    regrouping.near_distance_max = 1;
    regrouping.saving_min_bytes = -1_000;
    regrouping.block_len = 7;
}

/// One target scraped every `STEP_MS`.
struct Harness {
    tables: Tables,
    state: TargetState,
    now_ms: i64,
    dialect: Dialect,
    last: Option<Outcome>,
}

impl Harness {
    fn new(rules: ScrapeRules) -> Self {
        let target = target(1, &[("instance", "i"), ("job", "j")]);
        Self {
            tables: Tables::new(),
            state: TargetState::new(target, Arc::new(rules)),
            now_ms: 1_000_000_000,
            dialect: Dialect::Text,
            last: None,
        }
    }

    /// A harness with the default scrape rules, modified by `change`.
    fn with(change: impl FnOnce(&mut ScrapeRules)) -> Self {
        let mut rules = ScrapeRules::default();
        change(&mut rules);
        Self::new(rules)
    }

    fn report(&mut self, body: &[u8]) -> Report {
        self.now_ms += STEP_MS;
        report_at(self.now_ms, body)
    }

    fn scrape(&mut self, body: &str) -> Record {
        self.scrape_bytes(body)
    }

    fn scrape_bytes(&mut self, body: impl AsRef<[u8]>) -> Record {
        let body = body.as_ref();
        let report = self.report(body);
        let mut reader = BodyReader::begin(&mut self.tables, &self.state, self.dialect);
        if let Ok(used) = reader.feed(body, true) {
            assert_eq!(used, body.len());
        }
        let outcome = reader.finish(&mut self.tables, &mut self.state, &report);
        self.record(outcome)
    }

    fn fail(&mut self) -> Record {
        let report = self.report(b"");
        let failure = Failure::Other("connection refused".into());
        let outcome = fail(&mut self.tables, &mut self.state, failure, &report);
        self.record(outcome)
    }

    fn record(&mut self, outcome: Outcome) -> Record {
        let record = Record::of(&outcome, self.state.target()).expect("a record");
        self.last = Some(outcome);
        record
    }

    /// Converts the last outcome to a WAL record.
    fn take_scrape(&mut self) -> Scrape {
        let outcome = self.last.take().expect("a scrape");
        Scrape {
            target: self.state.target().clone(),
            route: Route::new([]),
            timestamp_ms: outcome.timestamp_ms,
            layout: outcome.layout,
            values: outcome.values,
            stale: outcome.stale,
            sides: outcome.sides,
        }
    }

    fn stats(&self) -> Stats {
        self.last.as_ref().expect("a scrape").stats
    }
}

/// The names of series without the target's labels: `name` or `name{label=value,…}`.
fn names<'a>(series: impl IntoIterator<Item = &'a Labels>) -> Vec<String> {
    let name = |labels: &Labels| {
        let own = ["__name__", "instance", "job"];
        let rest = labels.iter().filter(|(name, _)| !own.contains(name));
        let rest: Vec<_> = rest
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        match rest.is_empty() {
            true => labels.get("__name__").to_owned(),
            false => format!("{}{{{}}}", labels.get("__name__"), rest.join(",")),
        }
    };
    series.into_iter().map(name).collect()
}

fn stale(record: &Record) -> Vec<String> {
    names(&record.stale)
}

/// The exposed samples: name and value.
fn exposed(record: &Record) -> Vec<(String, f64)> {
    let count = record.samples.len() - 5;
    let samples = record.samples[..count].iter();
    samples
        .map(|(series, bits, _)| (names([series]).remove(0), f64::from_bits(*bits)))
        .collect()
}

/// The values of `up`, `scrape_samples_scraped`, `scrape_samples_post_metric_relabeling` and
/// `scrape_series_added`.
fn automatic(record: &Record) -> [f64; 4] {
    let value = |from_end: usize| f64::from_bits(record.samples[record.samples.len() - from_end].1);
    [value(5), value(3), value(2), value(1)]
}

fn is_unique(record: &Record) -> bool {
    let series: BTreeSet<_> = record.samples.iter().map(|(l, _, t)| (l, t)).collect();
    series.len() == record.samples.len()
}
