//! Serves the routes that say why a series is not at the receiver, and that try other rules:
//! `/api/v1/explain/*` and `/api/v1/cardinality/refused`.

use super::fan_out::{
    LONG_TIMEOUT, MissingNode, SHORT_TIMEOUT, ask_node, ask_nodes, find_target,
    refuse_if_bodies_hidden, request_per_node,
};
use super::inspector::InspectRequest;
use super::series_owner::{ExplainRequest, RefusedRow, SHOWN_MAX, merged};
use crate::admission::{BodyError, read_body};
use crate::cluster::Fleet;
use crate::envelope::{bad_data, failure, run_search, success};
use crate::explain::{
    RULES_BYTES_MAX, SeriesSelector, TargetExplanation, WORK_TIME_MAX, as_yaml, parse_rules,
    try_on_targets,
};
use crate::parameters::{Parameters, number, parameter};
use crate::work::has_time;
use crate::{Context, ControlRequest, DiscoveredJob, ask, configs, targets_of};
use axum::body::Body;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use ringscrape_target::CompactTarget;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Limits on one request: the number of targets examined, how many concurrently, and the time after
/// which no further target is started.
const TARGETS_MAX: usize = 100;
const CONCURRENT_TARGETS_MAX: usize = 4;
const QUERY_TIME_MAX: Duration = Duration::from_secs(4);
/// Rules are tried on the series of this many targets.
const TRIAL_TARGETS_MAX: usize = 12;
/// The most targets that are listed only for their notes.
const NOTE_ONLY_TARGETS_MAX: usize = 5;

async fn find_job(context: &Context, parameters: &Parameters) -> Result<DiscoveredJob, Response> {
    let name = parameter(parameters, "job").ok_or_else(|| bad_data("name a job"))?;
    let mut jobs = ask(context, ControlRequest::Jobs).await?.into_iter();
    jobs.find(|job| job.config.job_name == name).ok_or_else(|| {
        let text = format!("there is no job {name:?}; /targets lists them");
        failure(StatusCode::NOT_FOUND, "not_found", &text)
    })
}

async fn rules_text(parts: &Parts, body: Body) -> Result<String, Response> {
    let read = read_body(&parts.extensions, body, RULES_BYTES_MAX, LONG_TIMEOUT).await;
    let bytes = read.map_err(|error| match error {
        BodyError::TooLong => {
            bad_data(&format!("the rules have more than {RULES_BYTES_MAX} bytes"))
        }
        BodyError::TooSlow | BodyError::Broken(_) => bad_data("the rules did not arrive whole"),
    })?;
    String::from_utf8(bytes).map_err(|_| bad_data("the rules are not UTF-8"))
}

/// A job's rules as YAML.
pub(super) async fn rules(
    context: State<Context>,
    parameters: Parameters,
    parts: Parts,
) -> Result<Response, Response> {
    let job = find_job(&context, &parameters).await?;
    let is_shown = job.stored_in.is_none() || configs::may_read_texts(&context, &parts).await;
    let yaml = |rules| is_shown.then(|| as_yaml(rules));
    Ok(success(&json!({
        "relabelConfigs": yaml(&job.config.relabel_configs),
        "metricRelabelConfigs": yaml(&job.config.rules.metric_relabel_configs),
    })))
}

/// Tries the `relabel_configs` in the body on a job's discovered targets.
pub(super) async fn try_targets(
    context: State<Context>,
    parameters: Parameters,
    parts: Parts,
    body: Body,
) -> Result<Response, Response> {
    let text = rules_text(&parts, body).await?;
    let job = find_job(&context, &parameters).await?;
    run_search(move || match parse_rules(&text, &job.config) {
        Ok(rules) => success(&try_on_targets(&job, rules, &has_time(WORK_TIME_MAX))),
        Err(problems) => bad_data(&problems),
    })
    .await
}

/// Tries the `metric_relabel_configs` in the body on the series of some of a job's targets.
pub(super) async fn try_series(
    context: State<Context>,
    parameters: Parameters,
    parts: Parts,
    body: Body,
) -> Result<Response, Response> {
    let text = rules_text(&parts, body).await?;
    let job = find_job(&context, &parameters).await?;
    let checked = run_search(move || parse_rules(&text, &job.config).map(|_| text)).await?;
    let text = checked.map_err(|problems| bad_data(&problems))?;
    explain(&context, &parameters, &parts, Some(text)).await
}

/// Explains the series that match a selector.
pub(super) async fn series(
    context: State<Context>,
    parameters: Parameters,
    parts: Parts,
) -> Result<Response, Response> {
    explain(&context, &parameters, &parts, None).await
}

/// The targets that may have matching series, the likeliest first.
struct Candidates {
    fleet: Fleet,
    likeliest: Vec<Arc<CompactTarget>>,
    /// The total number of candidates. `hidden_count` more belong to stored configurations that the
    /// caller may not see.
    count: usize,
    hidden_count: usize,
}

async fn candidates(
    context: &Context,
    parameters: &Parameters,
    shows_stored: bool,
) -> Result<Candidates, Response> {
    let job = parameter(parameters, "job").map(str::to_owned);
    if job.is_some() {
        find_job(context, parameters).await?;
    }
    let (fleet, only) = match parameter(parameters, "target") {
        Some(text) => {
            let (fleet, target) = find_target(context, text, job.as_deref()).await?;
            (fleet, Some(target.key))
        }
        None => (ask(context, ControlRequest::Fleet).await?, None),
    };
    let text = parameter(parameters, "match")
        .unwrap_or_default()
        .to_owned();
    let targets = targets_of(context, &fleet).await?;
    let found = run_search(move || {
        let selector = SeriesSelector::parse(&text)?;
        let mut ranked = selector.rank_targets(targets.iter().filter(|target| {
            only.is_none_or(|key| key == target.key)
                && job
                    .as_ref()
                    .is_none_or(|job| *job == target.scrape_config.job_name)
        }));
        let all = ranked.len();
        ranked.retain(|target| shows_stored || !target.scrape_config.rules.is_stored());
        let count = ranked.len();
        let first = ranked.into_iter().take(TARGETS_MAX).cloned().collect();
        let stored = all - count;
        Ok::<_, String>(Candidates {
            fleet,
            likeliest: first,
            count,
            hidden_count: stored,
        })
    });
    found
        .await?
        .map_err(|reason| bad_data(&format!("match: {reason}")))
}

async fn explain(
    context: &Context,
    parameters: &Parameters,
    parts: &Parts,
    rules: Option<String>,
) -> Result<Response, Response> {
    let limit = number(parameters, "limit", 20).map_err(|text| bad_data(&text))?;
    let limit = limit.clamp(1, SHOWN_MAX);
    let is_trial = rules.is_some();
    let shows_stored = configs::is_administrator(context, parts).await;
    let request = |key| {
        InspectRequest::Explain(ExplainRequest {
            key,
            selector: parameter(parameters, "match")
                .unwrap_or_default()
                .to_owned(),
            limit,
            rules: rules.clone(),
            shows_stored,
            shows_bodies: context.inspector.shows_bodies,
        })
    };
    if let Some(refusal) = refuse_if_bodies_hidden(context, &request(0)) {
        return Err(refusal);
    }
    let found = candidates(context, parameters, shows_stored).await?;
    let mut unreadable_jobs = HashSet::<String>::new();
    if shows_stored && !configs::may_read_texts(context, parts).await {
        let jobs = ask(context, ControlRequest::Jobs).await?.into_iter();
        let stored = jobs.filter(|job| job.stored_in.is_some());
        unreadable_jobs.extend(stored.map(|job| job.config.job_name.clone()));
    }
    let fleet = &found.fleet;
    let began = Instant::now();
    let mut all = TargetExplanation::default();
    let mut targets = Vec::new();
    let mut asked = 0;
    let mut noted = 0;
    let mut capacity = limit;
    for some in found.likeliest.chunks(CONCURRENT_TARGETS_MAX) {
        let has_enough = if is_trial {
            asked >= TRIAL_TARGETS_MAX
        } else {
            capacity == 0
        };
        if has_enough || began.elapsed() > QUERY_TIME_MAX {
            break;
        }
        let responses = some
            .iter()
            .map(|target| explain_on_owner(context, fleet, target, request(target.key.0)));
        for (target, mut explained) in some.iter().zip(join_all(responses).await) {
            asked += 1;
            all.add(&explained);
            explained.series.truncate(capacity);
            capacity -= explained.series.len();
            if unreadable_jobs.contains(&target.scrape_config.job_name) {
                for series in &mut explained.series {
                    hide_rules(series, is_trial);
                }
            }
            noted += usize::from(explained.series.is_empty() && !explained.notes.is_empty());
            if !explained.series.is_empty()
                || (!explained.notes.is_empty() && noted <= NOTE_ONLY_TARGETS_MAX)
            {
                targets.push(json!({
                    "job": target.scrape_config.job_name,
                    "url": target.scrape_url(),
                    "key": format!("{:016x}", target.key.0),
                    "owner": fleet.owner(target).unwrap_or("nobody"),
                    "matched": explained.matched,
                    "series": explained.series,
                    "notes": explained.notes,
                }));
            }
        }
    }
    let response = success(&json!({
        "thisNode": *fleet.me,
        "summary": summary(&all, asked, found.count, limit - capacity, is_trial),
        "notes": notes(&all, &found),
        "matched": all.matched,
        "asked": asked,
        "candidates": found.count,
        "effect": is_trial.then_some(&all.effect),
        "targets": targets,
    }));
    Ok(([(header::CACHE_CONTROL, "no-store")], response).into_response())
}

/// Hides the relabelling rules of a series' job and endpoints. Trial rules stay, because the caller
/// supplied them.
fn hide_rules(series: &mut Value, is_trial: bool) {
    fn items<'a>(of: &'a mut Value, key: &str) -> &'a mut [Value] {
        match of.get_mut(key) {
            Some(Value::Array(all)) => all.as_mut_slice(),
            _ => &mut [],
        }
    }
    fn hide(of: &mut Value) {
        for step in items(of, "steps") {
            if let Some(rule) = step.get_mut("rule") {
                *rule = json!("(shown only with --config.enable-read-api)");
            }
        }
    }
    if !is_trial {
        hide(series);
    }
    items(series, "endpoints").iter_mut().for_each(hide);
}

/// Asks the target's owner for the explanation. If the owner does not respond, a note says why.
async fn explain_on_owner(
    context: &Context,
    fleet: &Fleet,
    target: &CompactTarget,
    request: InspectRequest,
) -> TargetExplanation {
    let note = match fleet.owner(target) {
        None => "No node scrapes it.".to_owned(),
        Some(owner) => {
            match ask_node(context, fleet, owner.to_owned(), request, LONG_TIMEOUT).await {
                Ok((_, response)) => return response,
                Err(MissingNode { node, reason }) => {
                    format!("Its owner {node} gives no response: {reason}.")
                }
            }
        }
    };
    TargetExplanation {
        notes: vec![note],
        ..TargetExplanation::default()
    }
}

fn summary(
    all: &TargetExplanation,
    asked: usize,
    count: usize,
    shown: usize,
    is_trial: bool,
) -> String {
    let targets = match (asked, count) {
        (_, 0) => {
            return "No target is asked: none fits. `ringscrape explain ADDRESS` says why a \
                    target is not scraped."
                .to_owned();
        }
        (_, 1) => "1 target".to_owned(),
        _ if asked == count => format!("{count} targets"),
        _ => format!("{asked} of {count} targets"),
    };
    let matched = all.matched;
    let effect = &all.effect;
    let mut text = match matched {
        0 => format!("No series matches in the last scrape of {targets}."),
        _ if is_trial => format!(
            "These rules change {} of {matched} series in {targets}, and leave {} where the \
             present ones leave {}.",
            effect.changed, effect.after, effect.before
        ),
        _ => format!("Found {matched} series in the last scrape of {targets}; {shown} shown."),
    };
    for (series, what) in [
        (effect.duplicates, "would be dropped as duplicates"),
        (effect.failing, "would fail the scrape"),
    ] {
        text.extend((series > 0).then(|| format!(" {series} {what}.")));
    }
    if asked < count {
        text += " To ask others, add labels of the target, such as `instance`, to the selector.";
    }
    text
}

fn notes(all: &TargetExplanation, found: &Candidates) -> Vec<String> {
    let hidden = "Labels from before the job's rules may hold secrets, so they are neither shown \
                  nor matched. To see them, start the nodes with --web.enable-bodies or \
                  `run --web.enable-lifecycle`.";
    let stored = || {
        format!(
            "{} targets of stored configurations are left out. Ask from the node's own host, or \
             with the role `write` if it has a tokens file.",
            found.hidden_count
        )
    };
    let notes = [
        all.hides_input.then(|| hidden.to_owned()),
        (found.hidden_count > 0).then(stored),
    ];
    notes.into_iter().flatten().collect()
}

/// The series that limits leave out, on all nodes.
pub(super) async fn refused(context: State<Context>) -> Result<Response, Response> {
    let fleet = ask(&context, ControlRequest::Fleet).await?;
    let requests = request_per_node(&fleet, true, &InspectRequest::Refused);
    let (responses, missing) =
        ask_nodes::<Vec<RefusedRow>>(&context, &fleet, requests, SHORT_TIMEOUT).await;
    let rows = merged(responses.into_iter().flat_map(|(_, rows)| rows));
    Ok(success(&json!({"rows": rows, "missing": missing})))
}
