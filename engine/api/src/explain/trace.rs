//! Traces the series of one target through the relabelling rules of its job and of each endpoint,
//! and describes the result.
//!
//! *Trial rules* are rules that the caller supplies, to see what they would do in place of the
//! job's `metric_relabel_configs`.

use super::aggregation;
use super::selector::{SeriesSelector, job_may_change, may_change};
use crate::discovered::step;
use crate::json::labels_object;
use ringscrape_config::format_duration;
use ringscrape_model::job_options::SeriesOptions;
use ringscrape_model::labels::{Labels, LabelsBuilder};
use ringscrape_model::relabel::{Extension, Limit, Rules, Verdict};
use ringscrape_model::shown::shortened;
use ringscrape_shard::internal::requests::{Receiver, SeriesStatus};
use ringscrape_target::Target;
use ringscrape_target::explain::Step;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

/// No further series of a target is explained once those so far have this many bytes of JSON.
const SHOWN_BYTES_MAX: usize = 256 << 10;
/// The steps of one list of rules are shortened once their labels have this many bytes.
const STEPS_BYTES_MAX: usize = 16 << 10;
const VALUE_BYTES_MAX: usize = 2 << 10;
/// An endpoint whose lag exceeds this is reported as behind.
const LAG_MS_MAX: u64 = 30_000;

/// What a list of rules makes of a series: its labels, `None` if it is dropped, or an error.
type RelabelResult = Result<Option<Labels>, String>;

/// The explanation of one target's series, as the target's owner returns it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TargetExplanation {
    /// How many series match.
    pub(crate) matched: u64,
    /// Some of the matching series, each traced rule by rule. With trial rules, only the series
    /// whose result differs.
    pub(crate) series: Vec<Value>,
    pub(crate) effect: TrialEffect,
    /// What is wrong with the target, or missing from this response.
    pub(crate) notes: Vec<String>,
    /// Whether labels from before the job's rules were left out.
    pub(crate) hides_input: bool,
}

/// What the trial rules would change among the series that match.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TrialEffect {
    /// The number of distinct series left by the current rules (`before`) and by the trial rules
    /// (`after`).
    pub(crate) before: u64,
    pub(crate) after: u64,
    /// The series whose result differs.
    pub(crate) changed: u64,
    /// The series that would have the labels of an earlier one.
    pub(crate) duplicates: u64,
    /// The series that would fail the scrape.
    pub(crate) failing: u64,
}

impl TargetExplanation {
    /// Adds the counts of another target.
    pub(crate) fn add(&mut self, other: &Self) {
        self.hides_input |= other.hides_input;
        let own = &mut self.effect;
        let effect = &other.effect;
        for (sum, more) in [
            (&mut self.matched, other.matched),
            (&mut own.before, effect.before),
            (&mut own.after, effect.after),
            (&mut own.changed, effect.changed),
            (&mut own.duplicates, effect.duplicates),
            (&mut own.failing, effect.failing),
        ] {
            *sum = sum.saturating_add(more);
        }
    }
}

/// Traces one target's series for one request.
pub(crate) struct SeriesTracer {
    pub(crate) target: Arc<Target>,
    pub(crate) receivers: Vec<Receiver>,
    pub(crate) selector: SeriesSelector,
    /// Rules to apply in place of the job's `metric_relabel_configs`.
    pub(crate) trial_rules: Option<Rules>,
    /// Whether the labels from before the job's rules may be shown, or matched.
    pub(crate) shows_input: bool,
    pub(crate) shown_max: usize,
}

/// The hashes of the distinct relabelling results so far, each with the hash of the first input
/// series that produced it.
#[derive(Default)]
struct DistinctResults(HashMap<u64, u64>, RandomState);

impl DistinctResults {
    /// Records a result, and returns whether a different series has already produced it.
    fn add(&mut self, input: &Labels, result: &RelabelResult) -> bool {
        let Ok(Some(labels)) = result else {
            return false;
        };
        let input = self.1.hash_one(input);
        *self.0.entry(self.1.hash_one(labels)).or_insert(input) != input
    }
}

impl SeriesTracer {
    fn job_rules(&self) -> &Rules {
        &self.target.scrape_config.rules.metric_relabel_configs
    }

    /// Whether a label from before the job's rules may be shown.
    fn is_shown(&self, name: &str) -> bool {
        let is_of_target = || !self.target.labels.get(name).is_empty();
        let may_be_exposed = self.target.scrape_config.rules.honor_labels;
        self.shows_input || name == "__name__" || (is_of_target() && !may_be_exposed)
    }

    /// The part of the selector that can be checked before relabelling, because no rule changes its
    /// labels.
    pub(crate) fn prefilter(&self) -> SeriesSelector {
        let endpoints = || self.receivers.iter().map(|receiver| &receiver.endpoint);
        let aggregating = || self.receivers.iter().flat_map(|receiver| &receiver.rules);
        let unchanged = self.selector.restricted_to(|name| {
            let of_endpoints = endpoints().map(|endpoint| &endpoint.write_relabel_configs);
            let mut rules = of_endpoints.chain(&self.trial_rules);
            (self.is_shown(name) || self.job_rules().is_empty())
                && !job_may_change(&self.target.scrape_config.rules, name)
                && !rules.any(|rules| may_change(rules, name))
                && endpoints().all(|endpoint| endpoint.external_labels.get(name).is_empty())
                && !aggregating().any(|rule| aggregation::may_change(rule, name))
        });
        unchanged.or_with_suffixes(aggregating().flat_map(aggregation::suffixes))
    }

    /// Explains `series`, whose labels are from before the job's rules, until `has_time` returns
    /// false.
    pub(crate) fn run(
        &self,
        series: &[(Labels, SeriesStatus)],
        has_time: &dyn Fn() -> bool,
    ) -> TargetExplanation {
        let mut found = TargetExplanation {
            hides_input: !self.shows_input && !self.job_rules().is_empty(),
            ..TargetExplanation::default()
        };
        let mut before = DistinctResults::default();
        let mut after = DistinctResults::default();
        let mut shown = HashSet::new();
        let mut shown_bytes = 0;
        let of_shown = self.selector.restricted_to(|name| self.is_shown(name));
        let options = &self.target.scrape_config.rules.options().series;
        for (done, (input, fate)) in series.iter().enumerate() {
            if !has_time() {
                found
                    .notes
                    .push(format!("There was time for only {done} series."));
                break;
            }
            let of_job = |rules| match fate {
                SeriesStatus::Automatic => Ok(Some(input.clone())),
                SeriesStatus::Kept | SeriesStatus::Dropped => {
                    apply_job_rules(rules, options, input)
                }
            };
            let present = of_job(self.job_rules());
            let tried = self.trial_rules.as_ref().map(of_job);
            let was_duplicate = before.add(input, &present);
            let is_duplicate = tried
                .as_ref()
                .map_or(was_duplicate, |tried| after.add(input, tried));
            let is_kept = matches!(present, Ok(Some(_)));
            let matches_after = |result: &RelabelResult| match result {
                Ok(Some(labels)) => self.matches_downstream(labels),
                _ => false,
            };
            let matches = match self.shows_input {
                true => {
                    self.selector.matches(input)
                        || matches_after(&present)
                        || tried.as_ref().is_some_and(matches_after)
                }
                // The labels of a failed scrape have reached no receiver either.
                false if is_kept => *fate != SeriesStatus::Dropped && matches_after(&present),
                false => of_shown.matches(input),
            };
            if !matches {
                continue;
            }
            found.matched += 1;
            if let Some(tried) = &tried {
                let effect = &mut found.effect;
                effect.before += u64::from(is_kept && !was_duplicate);
                effect.after += u64::from(matches!(tried, Ok(Some(_))) && !is_duplicate);
                effect.duplicates += u64::from(is_duplicate);
                effect.failing += u64::from(tried.is_err());
                effect.changed += u64::from(present != *tried);
            }
            let is_wanted = tried.as_ref().is_none_or(|tried| present != *tried);
            if is_wanted && found.series.len() < self.shown_max && shown_bytes < SHOWN_BYTES_MAX {
                let explanation =
                    self.explain(input, *fate, tried.unwrap_or(present), is_duplicate);
                // Without their own labels, dropped series of one metric look the same.
                let text = explanation.to_string();
                let bytes = text.len();
                if shown.insert(text) {
                    shown_bytes += bytes;
                    found.series.push(explanation);
                }
            }
        }
        found
    }

    /// Whether the selector matches a series at any stage after the job's rules: directly after
    /// them, as sent to an endpoint, or as an output of aggregation.
    fn matches_downstream(&self, labels: &Labels) -> bool {
        let as_sent = |labels: &Labels, receiver: &Receiver| {
            let input = with_external_labels(labels, receiver);
            let output = relabel(&receiver.endpoint.write_relabel_configs, &input);
            self.selector.matches(&input)
                || output
                    .is_ok_and(|output| output.is_some_and(|labels| self.selector.matches(&labels)))
        };
        let at_endpoint = |receiver: &Receiver| {
            let rules = aggregation::aggregate(labels, 0, receiver);
            let results = rules.iter().flat_map(|rule| &rule.results);
            results
                .chain([labels])
                .any(|labels| as_sent(labels, receiver))
        };
        self.selector.matches(labels) || self.receivers.iter().any(at_endpoint)
    }

    fn explain(
        &self,
        input: &Labels,
        fate: SeriesStatus,
        result: RelabelResult,
        is_duplicate: bool,
    ) -> Value {
        let mut steps = match fate {
            SeriesStatus::Automatic => Vec::new(),
            _ => steps(self.trial_rules.as_ref().unwrap_or(self.job_rules()), input),
        };
        let said = |state, reason: &str| (state, reason.to_owned());
        let (state, reason) = match &result {
            Err(reason) => ("fails", format!("fails the scrape: {reason}")),
            Ok(None) => ("dropped", dropped_by(&steps, "metric_relabel_configs")),
            Ok(_) if is_duplicate => said(
                "dropped",
                "dropped: an earlier series has the same labels after the rules",
            ),
            Ok(_) if fate == SeriesStatus::Dropped && self.trial_rules.is_none() => {
                said("dropped", "not sent, because its scrape has failed")
            }
            Ok(_) if self.receivers.is_empty() => {
                said("dropped", "kept, but its job has no `remote_write`")
            }
            Ok(_) if fate == SeriesStatus::Automatic => said(
                "kept",
                "added by the scrape, after the job's rules and limits",
            ),
            Ok(_) => said("kept", "kept by the job"),
        };
        let labels = result.ok().flatten();
        let mut input = labels_json(input);
        if !self.shows_input && !steps.is_empty() {
            if let Some(all) = input.as_object_mut() {
                all.retain(|name, _| self.is_shown(name));
            }
            for step in &mut steps {
                *step = json!({"rule": step["rule"], "keep": step["keep"]});
            }
        }
        let sent = labels.iter().filter(|_| state == "kept");
        let replica = self.target.spot.replica.index;
        let to_each = |labels| {
            self.receivers
                .iter()
                .map(move |receiver| explain_endpoint(labels, replica, receiver))
        };
        let endpoints = sent.flat_map(to_each);
        json!({
            "input": input,
            "state": state,
            "reason": reason,
            "steps": steps,
            "labels": labels.as_ref().map(labels_json),
            "endpoints": Value::from_iter(endpoints),
        })
    }
}

fn apply_job_rules(rules: &Rules, options: &SeriesOptions, input: &Labels) -> RelabelResult {
    let finished = |labels: Labels| {
        let mut labels = LabelsBuilder::from(&labels);
        options.finish(&mut labels);
        labels.to_labels()
    };
    match relabel(rules, input)?.map(finished) {
        Some(labels) if options.lenient_parsing && labels.get("__name__").is_empty() => Ok(None),
        Some(labels) if labels.get("__name__").is_empty() => {
            Err("it has no metric name after the rules".to_owned())
        }
        result => Ok(result),
    }
}

fn relabel(rules: &Rules, input: &Labels) -> RelabelResult {
    let mut labels = LabelsBuilder::from(input);
    let limit = Limit::of_series(&labels);
    let verdict = rules.apply_within(&mut labels, limit);
    let is_kept = verdict.map_err(|excess| excess.to_string())? == Verdict::Keep;
    Ok((is_kept && !labels.is_empty()).then(|| labels.to_labels()))
}

/// What each rule does to `input`, up to one that drops it.
pub(super) fn steps(rules: &Rules, input: &Labels) -> Vec<Value> {
    let mut steps = Vec::new();
    let mut before = input.clone();
    let mut bytes = 0;
    let mut extensions = rules.extensions();
    rules.apply_observed(
        &mut LabelsBuilder::from(input),
        &mut |rule, labels, verdict| {
            let explanation = Step {
                rule: rule.clone(),
                output: labels.to_labels(),
                keeps: verdict == Verdict::Keep,
            };
            bytes += if explanation.output == before {
                0
            } else {
                explanation.output.byte_len()
            };
            let extension = extensions.next().unwrap_or(Extension::NONE);
            let mut shown = step(&before, &explanation, extension, bytes > STEPS_BYTES_MAX);
            shown.as_object_mut().map(|fields| fields.remove("output"));
            steps.push(shown);
            before = explanation.output;
        },
    );
    steps
}

fn dropped_by(steps: &[Value], key: &str) -> String {
    match steps.last().is_some_and(|last| last["keep"] == false) {
        true => format!("dropped by rule {} of `{key}`", steps.len()),
        false => format!("dropped: `{key}` leave it no label"),
    }
}

fn labels_json(labels: &Labels) -> Value {
    let short = |(name, value)| (name, shortened(value, VALUE_BYTES_MAX));
    let pairs: Vec<_> = labels.iter().map(short).collect();
    labels_object(pairs.iter().map(|(name, value)| (*name, &**value)))
}

fn with_external_labels(labels: &Labels, receiver: &Receiver) -> Labels {
    // Of two values for a name, the later wins.
    Labels::from_pairs(
        receiver
            .endpoint
            .external_labels
            .iter()
            .chain(labels.iter()),
    )
}

/// What becomes of a series at one endpoint.
fn explain_endpoint(labels: &Labels, replica: u8, receiver: &Receiver) -> Value {
    let rules = aggregation::aggregate(labels, replica, receiver);
    let mut shown = match aggregation::withheld_reason(receiver, !rules.is_empty()) {
        Some((state, reason)) => json!({
            "name": receiver.endpoint.identity,
            "url": receiver.endpoint.display_url(),
            "state": state,
            "reason": reason,
            "steps": [],
            "labels": null,
        }),
        None => explain_raw_series(labels, receiver),
    };
    let as_sent = |result: &Labels| {
        let input = with_external_labels(result, receiver);
        let sent = relabel(&receiver.endpoint.write_relabel_configs, &input);
        let sent = sent.ok().flatten();
        json!({"labels": labels_json(sent.as_ref().unwrap_or(&input)), "isSent": sent.is_some()})
    };
    let rules = rules.iter().map(|rule| {
        json!({"text": rule.text, "results": Value::from_iter(rule.results.iter().map(as_sent))})
    });
    if rules.len() > 0 {
        shown["aggregation"] = rules.collect();
    }
    shown
}

fn explain_raw_series(labels: &Labels, receiver: &Receiver) -> Value {
    let endpoint = &receiver.endpoint;
    let input = with_external_labels(labels, receiver);
    let steps = steps(&endpoint.write_relabel_configs, &input);
    let result = relabel(&endpoint.write_relabel_configs, &input);
    let thinned = aggregation::downsampling_note(receiver);
    let (state, reason) = match &result {
        Err(reason) => ("dropped", format!("not sent: {reason}")),
        Ok(None) => ("dropped", dropped_by(&steps, "write_relabel_configs")),
        Ok(Some(labels)) if receiver.is_for_other_urls(labels) => {
            ("elsewhere", "`spread` gives it to another URL".to_owned())
        }
        Ok(Some(labels)) => match (&receiver.tenant, receiver_state(labels, receiver)) {
            (None, (state, reason)) => (state, reason + &thinned),
            (Some(Ok(id)), (state, reason)) => (state, format!("{reason} (tenant {id}){thinned}")),
            (Some(Err(cause)), _) => ("dropped", format!("not sent: {cause}")),
        },
    };
    json!({
        "name": endpoint.identity,
        "url": endpoint.display_url(),
        "state": state,
        "reason": reason,
        "steps": steps,
        "labels": result.ok().flatten().as_ref().map(labels_json),
    })
}

fn receiver_state(labels: &Labels, receiver: &Receiver) -> (&'static str, String) {
    // A queue keeps the labels of a refused series as text, and cuts long ones off with `…}`.
    let pairs = labels
        .iter()
        .map(|(name, value)| format!("{name}={value:?}"));
    let text = format!("{{{}}}", Vec::from_iter(pairs).join(", "));
    for refused in &receiver.refused {
        let response = &refused.answer;
        if *refused.labels == text {
            return ("refused", format!("the receiver refuses it: {response}"));
        }
        if refused
            .labels
            .strip_suffix("…}")
            .is_some_and(|start| text.starts_with(start))
        {
            let reason = format!("the receiver refuses it, or one that begins like it: {response}");
            return ("refused", reason);
        }
    }
    let lag = format_duration(receiver.lag_ms / 1_000 * 1_000);
    match &receiver.answer {
        None => (
            "waiting",
            "to be sent; the receiver has not responded yet".to_owned(),
        ),
        Some(last) if last.status == 0 => (
            "waiting",
            format!("waits in the WAL, {lag} behind: {}", last.text),
        ),
        Some(last) if !(200..300).contains(&last.status) => (
            "waiting",
            format!(
                "the receiver's last response was {}: {}",
                last.status, last.text
            ),
        ),
        Some(_) if receiver.lag_ms > LAG_MS_MAX => ("waiting", format!("sent, {lag} behind")),
        // Some receivers store part of a request, and do not say which series they have refused.
        Some(_) => match receiver
            .error
            .as_ref()
            .filter(|response| response.status / 100 == 4)
        {
            None => ("sent", "sent".to_owned()),
            Some(error) => (
                "sent",
                format!(
                    "sent; the receiver has lately refused something: {}",
                    error.text
                ),
            ),
        },
    }
}
