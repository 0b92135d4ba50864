//! The tests' reference model: builds the record that Prometheus' append loop would produce for a
//! body.
//!
//! It parses every body in full and relabels every line separately, which is slow but simple. The
//! layout matcher must produce the same [`Record`]. Source: Prometheus scrape/scrape.go `append`,
//! `checkAddError`, `scrapeCache`; tsdb/agent/db.go `Append`. It shares the deviations listed in
//! this crate's documentation.

mod record;

pub use record::{ExemplarOf, Record, Sample};

use super::outcome::{Failure, Report};
use crate::matcher::SeriesRules;
use ringscrape_exposition::{self as exposition, Dialect, Exemplar, Next, Piece};
use ringscrape_model::labels::{Labels, LabelsBuilder, Value};
use ringscrape_model::relabel::Verdict;
use ringscrape_model::settings::ScrapeRules;
use ringscrape_wal::definition::{FamilyKind, Target};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// An exemplar as exposed: label set, bits of the value, timestamp.
type ExposedExemplar = (Vec<(String, String)>, u64, Option<i64>);

/// The state of one target.
#[derive(Debug)]
pub struct Model {
    target: Arc<Target>,
    rules: Arc<ScrapeRules>,
    /// The series that do not count towards `scrape_series_added`, each as its exposed name and
    /// labels and its final labels.
    cache: HashSet<(Vec<u8>, Labels)>,
    /// The TYPE under which each series was first seen, keyed by its exposed name and labels.
    kinds: HashMap<Vec<u8>, FamilyKind>,
    tracked: BTreeSet<Labels>,
    last_ms: HashMap<Labels, i64>,
    /// The explicit timestamp and the value of the newest sample that has one.
    last_timestamped: HashMap<Labels, (i64, u64)>,
    last_exemplar: HashMap<Labels, ExposedExemplar>,
    has_reported: bool,
}

/// The state collected while reading one body.
#[derive(Default)]
struct BodyState {
    total: u32,
    post_relabel: u32,
    added: u32,
    counted: u64,
    over_limit: bool,
    error: Option<&'static str>,
    dropped: [u32; 3],
    /// Every series in the body, as exposed and with its final labels, even if its sample was
    /// dropped.
    lines: HashSet<(Vec<u8>, Labels)>,
    series: BTreeSet<Labels>,
    plain: BTreeSet<Labels>,
    cache: HashSet<(Vec<u8>, Labels)>,
    tracked: BTreeSet<Labels>,
    last_ms: HashMap<Labels, i64>,
    /// The explicit timestamp and the value of the newest sample that has one.
    last_timestamped: HashMap<Labels, (i64, u64)>,
    samples: Vec<Sample>,
    exemplars: Vec<ExemplarOf>,
    last_exemplar: HashMap<Labels, ExposedExemplar>,
}

impl Model {
    /// Creates the state of a target that has not been scraped yet.
    #[inline]
    pub fn new(target: Arc<Target>, rules: Arc<ScrapeRules>) -> Self {
        Self {
            target,
            rules,
            cache: HashSet::new(),
            kinds: HashMap::new(),
            tracked: BTreeSet::new(),
            last_ms: HashMap::new(),
            last_timestamped: HashMap::new(),
            last_exemplar: HashMap::new(),
            has_reported: false,
        }
    }

    /// Changes the rules, and clears the cache if they can change the series.
    #[inline]
    pub fn set_rules(&mut self, rules: Arc<ScrapeRules>) {
        let same = SeriesRules::of(&self.rules) == SeriesRules::of(&rules)
            && self.rules.honor_timestamps == rules.honor_timestamps
            && self.rules.track_timestamps_staleness == rules.track_timestamps_staleness;
        if !same {
            self.cache.clear();
            self.last_ms.clear();
            self.last_timestamped.clear();
            self.last_exemplar.clear();
        }
        self.rules = rules;
    }

    /// Models a scrape that failed without a body.
    #[inline]
    pub fn fail(&mut self, failure: &Failure, report: &Report) -> Record {
        let body_bytes = match failure {
            Failure::BodySizeLimit { .. } => -1.0,
            Failure::Other(_) => 0.0,
        };
        self.empty_scrape(report, Some("failed"), body_bytes)
    }

    /// Models the removal of the target, which marks all its series stale.
    #[inline]
    pub fn end_of_run(&mut self, timestamp_ms: i64) -> Option<Record> {
        if !std::mem::take(&mut self.has_reported) {
            return None;
        }
        let mut stale = self.mark_stale(&BTreeSet::new(), timestamp_ms);
        stale.extend(self.automatic_labels());
        Some(Record {
            stale,
            ..Record::default()
        })
    }

    /// Models a scrape that returned `body`.
    #[inline]
    pub fn scrape(&mut self, dialect: Dialect, body: &[u8], report: &Report) -> Record {
        if body.is_empty() {
            return self.empty_scrape(report, None, 0.0);
        }
        let mut pass = BodyState {
            last_ms: self.last_ms.clone(),
            last_timestamped: self.last_timestamped.clone(),
            last_exemplar: self.last_exemplar.clone(),
            ..BodyState::default()
        };
        let mut rest = body;
        let mut texts = HashSet::new();
        let mut kind = FamilyKind::Unknown;
        while pass.error.is_none() {
            match exposition::next_piece(dialect, rest, true) {
                Err(_) => pass.error = Some("parse"),
                Ok(Next::Sample(piece)) => {
                    kind = exposition::kind_in_force(dialect, piece.prefix, kind);
                    rest = &rest[piece.len..];
                    let first = self.kinds.get(piece.series).copied().unwrap_or(kind);
                    self.sample(&mut pass, dialect, first, &piece, report);
                    if pass.error.is_none() {
                        self.kinds.insert(piece.series.to_vec(), first);
                        texts.insert(piece.series);
                    }
                }
                Ok(_) => break,
            }
        }
        if pass.over_limit && pass.error.is_none() {
            pass.error = Some("sample limit");
        }
        let stale = self.mark_stale(&pass.tracked, report.timestamp_ms);
        let mut record = Record {
            stale,
            error: pass.error,
            dropped: pass.dropped,
            ..Record::default()
        };
        if pass.error.is_none() {
            self.cache.extend(pass.cache);
            self.kinds.retain(|text, _| texts.contains(&text[..]));
            self.cache.retain(|line| pass.lines.contains(line));
            for (series, last_ms) in &mut pass.last_ms {
                *last_ms = (*last_ms).max(self.last_ms.get(series).copied().unwrap_or(i64::MIN));
            }
            self.last_timestamped = pass.last_timestamped;
            self.last_ms = pass.last_ms;
            self.last_ms
                .retain(|series, _| pass.series.contains(series));
            self.last_exemplar = pass.last_exemplar;
            self.last_exemplar
                .retain(|series, _| pass.series.contains(series));
            record.samples = pass.samples;
            record.exemplars = pass.exemplars;
            record.exemplars.sort();
        } else {
            self.cache.extend(pass.cache);
        }
        self.tracked = pass.tracked;
        let values = [
            f64::from(u8::from(pass.error.is_none())),
            report.duration_s,
            f64::from(pass.total),
            f64::from(pass.post_relabel),
            f64::from(pass.added),
            report.timeout_s,
            self.rules.sample_limit as f64,
            report.body_bytes as f64,
        ];
        // Skip an automatic series (`up`, `scrape_*`) that the target itself exposes at this
        // timestamp (deviation 4 in the crate's documentation).
        let exposed: BTreeSet<_> = record
            .samples
            .iter()
            .cloned()
            .map(|(l, _, t)| (l, t))
            .collect();
        for (labels, value) in self.automatic_labels().into_iter().zip(values) {
            let here = (labels, report.timestamp_ms);
            if !exposed.contains(&here) {
                record.samples.push((here.0, value.to_bits(), here.1));
            }
        }
        self.has_reported = true;
        record
    }

    #[inline]
    fn sample(
        &self,
        pass: &mut BodyState,
        dialect: Dialect,
        kind: FamilyKind,
        piece: &Piece<'_>,
        report: &Report,
    ) {
        let rules = &*self.rules;
        let explicit_ms = piece.timestamp_ms.filter(|_| rules.honor_timestamps);
        pass.total += 1;
        let labels = match self.relabelled(dialect, piece.series, kind) {
            Ok(Some(labels)) => labels,
            Ok(None) => return,
            Err(error) => {
                pass.error = Some(error);
                return;
            }
        };
        pass.post_relabel += 1;
        pass.series.insert(labels.clone());
        let line = (piece.series.to_vec(), labels.clone());
        let again = !pass.lines.insert(line.clone());
        let timestamp_ms = explicit_ms.unwrap_or(report.timestamp_ms);
        let window_ms = rules.out_of_order_window_ms as i64;
        let mut appended = false;
        let mut rejected = false;
        if again && explicit_ms.is_none() {
            pass.dropped[0] += 1;
        } else {
            pass.counted += 1;
            let first_plain = explicit_ms.is_some() || pass.plain.insert(labels.clone());
            let last_ms = pass.last_ms.get(&labels);
            let sample = (timestamp_ms, piece.value.to_bits());
            if rules.sample_limit > 0 && pass.counted > rules.sample_limit {
                pass.over_limit = true;
                rejected = true;
            } else if explicit_ms.is_some_and(|ms| ms > report.now_ms + 600_000) {
                pass.dropped[2] += 1;
                rejected = true;
            } else if !first_plain {
                // Prometheus appends this duplicate, but one sample of a series is enough
                // (deviation 1 in the crate's documentation).
                pass.dropped[0] += 1;
                appended = true;
            } else if last_ms.is_some_and(|&last_ms| timestamp_ms <= last_ms - window_ms) {
                pass.dropped[1] += 1;
                rejected = true;
                let is_repeat = explicit_ms.as_ref() == last_ms
                    && pass.last_timestamped.get(&labels) == Some(&sample);
                if is_repeat && rules.track_timestamps_staleness {
                    pass.tracked.insert(labels.clone());
                }
            } else {
                if explicit_ms.as_ref() > last_ms {
                    pass.last_timestamped.insert(labels.clone(), sample);
                }
                appended = true;
                let newest_ms = last_ms.map_or(timestamp_ms, |&last_ms| last_ms.max(timestamp_ms));
                pass.last_ms.insert(labels.clone(), newest_ms);
                pass.samples
                    .push((labels.clone(), piece.value.to_bits(), timestamp_ms));
                if explicit_ms.is_none() || rules.track_timestamps_staleness {
                    pass.tracked.insert(labels.clone());
                }
            }
        }
        if appended && !self.cache.contains(&line) && pass.cache.insert(line) && !pass.over_limit {
            pass.added += 1;
        }
        if let Some(exemplar) = &piece.exemplar
            && !rejected
        {
            exemplar_of(pass, labels, exemplar, timestamp_ms);
        }
    }

    /// The final labels of a series; `None` if a rule drops it.
    #[inline]
    fn relabelled(
        &self,
        dialect: Dialect,
        series: &[u8],
        kind: FamilyKind,
    ) -> Result<Option<Labels>, &'static str> {
        let rules = &*self.rules;
        let mut labels = LabelsBuilder::new();
        exposition::series_labels(dialect, series, kind, &mut labels).map_err(|_| "series")?;
        let exposed = labels.clone();
        let empty = exposition::empty_labels(dialect, series);
        let mut conflicts: Vec<(&str, &str)> = Vec::new();
        for (name, value) in &self.target.labels {
            let is_exposed = exposed.get(name).is_some();
            if rules.honor_labels && (is_exposed || empty.iter().any(|have| **have == **name)) {
                continue;
            }
            if is_exposed {
                conflicts.push((name, exposed.text(name)));
            }
            labels.set_text(name, value);
        }
        conflicts.sort_by_key(|(name, _)| name.len());
        for (name, value) in conflicts {
            let mut renamed = format!("exported_{name}");
            while !labels.text(&renamed).is_empty() {
                renamed = format!("exported_{renamed}");
            }
            labels.set_text(&renamed, value);
        }
        if rules.metric_relabel_configs.apply(&mut labels) == Verdict::Drop || labels.is_empty() {
            return Ok(None);
        }
        if !rules.validation.allows_metric(labels.text("__name__"))
            || labels
                .iter()
                .any(|(name, _)| !name.is_empty() && !rules.validation.allows_label(name))
        {
            return Err("series");
        }
        let over = |have: usize, limit: u64| limit > 0 && have as u64 > limit;
        let too_long = labels.iter().any(|(name, value)| {
            over(name.len(), rules.label_name_length_limit)
                || matches!(value, Value::Text(v) if over(v.len(), rules.label_value_length_limit))
        });
        if over(labels.len(), rules.label_limit) || too_long {
            return Err("label limit");
        }
        Ok(Some(labels.to_labels()))
    }

    #[inline]
    fn empty_scrape(
        &mut self,
        report: &Report,
        error: Option<&'static str>,
        body_bytes: f64,
    ) -> Record {
        let stale = self.mark_stale(&BTreeSet::new(), report.timestamp_ms);
        self.tracked.clear();
        self.has_reported = true;
        let up = f64::from(u8::from(error.is_none()));
        let limit = self.rules.sample_limit as f64;
        let values = [
            up,
            report.duration_s,
            0.0,
            0.0,
            0.0,
            report.timeout_s,
            limit,
            body_bytes,
        ];
        let automatic = self.automatic_labels().into_iter().zip(values);
        Record {
            samples: automatic
                .map(|(l, v)| (l, v.to_bits(), report.timestamp_ms))
                .collect(),
            stale,
            error,
            ..Record::default()
        }
    }

    /// Returns the series to mark stale: those that were tracked and are missing from `now`.
    #[inline]
    fn mark_stale(&mut self, now: &BTreeSet<Labels>, timestamp_ms: i64) -> BTreeSet<Labels> {
        let automatic: BTreeSet<_> = self.automatic_labels().into_iter().collect();
        let mut stale: BTreeSet<_> = self.tracked.difference(now).cloned().collect();
        stale.retain(|series| {
            let newer = self
                .last_ms
                .get(series)
                .is_none_or(|&last_ms| last_ms < timestamp_ms);
            newer && !automatic.contains(series)
        });
        for series in &stale {
            self.last_ms.insert(series.clone(), timestamp_ms);
        }
        stale
    }

    #[inline]
    fn automatic_labels(&self) -> Vec<Labels> {
        let count = if self.rules.extra_scrape_metrics {
            8
        } else {
            5
        };
        let names = [
            "up",
            "scrape_duration_seconds",
            "scrape_samples_scraped",
            "scrape_samples_post_metric_relabeling",
            "scrape_series_added",
            "scrape_timeout_seconds",
            "scrape_sample_limit",
            "scrape_body_size_bytes",
        ];
        let target = self
            .target
            .labels
            .iter()
            .map(|(name, value)| (&**name, &**value));
        let names = names[..count].iter();
        names
            .map(|&name| Labels::from_pairs(target.clone().chain([("__name__", name)])))
            .collect()
    }
}

#[inline]
fn exemplar_of(pass: &mut BodyState, series: Labels, exemplar: &Exemplar<'_>, timestamp_ms: i64) {
    let mut labels = exposition::exemplar_labels(exemplar.labels);
    labels.retain(|(_, value)| !value.is_empty());
    labels.sort();
    let names: BTreeSet<_> = labels.iter().map(|(name, _)| name).collect();
    let runes: usize = labels
        .iter()
        .map(|(n, v)| n.chars().count() + v.chars().count())
        .sum();
    if names.len() < labels.len() || runes > 128 {
        return;
    }
    let this = (
        labels.clone(),
        exemplar.value.to_bits(),
        exemplar.timestamp_ms,
    );
    if pass.last_exemplar.insert(series.clone(), this.clone()) != Some(this) {
        let timestamp_ms = exemplar.timestamp_ms.unwrap_or(timestamp_ms);
        pass.exemplars
            .push((series, labels, exemplar.value.to_bits(), timestamp_ms));
    }
}
