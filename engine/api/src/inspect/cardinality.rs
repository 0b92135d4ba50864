//! Serves `/api/v1/cardinality`: the number of series in the whole cluster, by job, target, metric,
//! label or value.

use super::fan_out::{
    LONG_TIMEOUT, MissingNode, SHORT_TIMEOUT, ask_nodes, find_target, refuse_if_bodies_hidden,
    request_per_node,
};
use super::inspector::InspectRequest;
use super::rule;
use crate::cluster::{Fleet, FleetTargets};
use crate::envelope::{bad_data, failure, run_blocking, success};
use crate::parameters::{Parameters, number, parameter};
use crate::{Context, ControlRequest, ask, targets_of};
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use ringscrape_shard::internal::cardinality::{Count, GroupBy, Question, Row, Sort, Stage, Tally};
use ringscrape_target::CompactTarget;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

const LIMIT_DEFAULT: usize = 20;
const LIMIT_MAX: usize = 1_000;

/// Reads a parameter that names a variant of `T`. `all` lists them for the error.
pub(super) fn enum_parameter<T: DeserializeOwned>(
    parameters: &HashMap<String, String>,
    name: &str,
    all: &str,
) -> Result<Option<T>, String> {
    let read = |text: &str| {
        let chosen = serde_json::from_value(text.into());
        chosen.map_err(|_| format!("{name}={text:?} must be one of {all}"))
    };
    parameter(parameters, name).map(read).transpose()
}

/// Parses the parameters into a request for the nodes, whose target is filled in later, and the
/// number of rows to return.
fn parse(parameters: &HashMap<String, String>) -> Result<(Question, usize), String> {
    let text = |name| parameter(parameters, name).map(str::to_owned);
    let by = enum_parameter(
        parameters,
        "by",
        "job, target, metric, label, value, change",
    )?;
    let by = by.unwrap_or_default();
    let sort = enum_parameter(parameters, "sort", "series, values, grown, churned")?;
    let request = Question {
        by,
        stage: enum_parameter(parameters, "stage", "before, after")?.unwrap_or_default(),
        sort: sort.unwrap_or(match by {
            GroupBy::Label => Sort::Values,
            GroupBy::Change => Sort::Grown,
            _ => Sort::Series,
        }),
        job: text("job"),
        // A placeholder for the target's key, which is looked up later.
        target: text("target").map(|_| 0),
        metric: text("metric"),
        label: text("label"),
        only: None,
        shows_stored: false,
    };
    let needs_changes =
        by == GroupBy::Change || matches!(request.sort, Sort::Grown | Sort::Churned);
    if by == GroupBy::Value && request.label.is_none() {
        Err("to count by value, name a label".to_owned())
    } else if request.sort == Sort::Values && by != GroupBy::Label {
        Err("only labels can be sorted by their values".to_owned())
    } else if needs_changes && !request.has_changes() {
        Err(
            "growth and churn are known after the rules: of jobs, of targets, and of the metrics \
             of all jobs or of one"
                .to_owned(),
        )
    } else {
        let limit = number(parameters, "limit", LIMIT_DEFAULT)?;
        Ok((request, limit.clamp(1, LIMIT_MAX)))
    }
}

pub(super) async fn count(
    context: State<Context>,
    parameters: Parameters,
    parts: Parts,
) -> Result<Response, Response> {
    let (mut request, limit) = parse(&parameters).map_err(|text| bad_data(&text))?;
    request.shows_stored = crate::configs::is_administrator(&context, &parts).await;
    if let Some(refusal) =
        refuse_if_bodies_hidden(&context, &InspectRequest::Count(request.clone()))
    {
        return Err(refusal);
    }
    let (fleet, target) = match parameter(&parameters, "target") {
        Some(text) => {
            let (fleet, target) = find_target(&context, text, request.job.as_deref()).await?;
            request.target = Some(target.key.0);
            (fleet, Some(target))
        }
        None => (ask(&context, ControlRequest::Fleet).await?, None),
    };
    let mut nodes = request_per_node(&fleet, true, &InspectRequest::Count(request.clone()));
    if let Some(target) = &target {
        nodes.retain(|(node, _)| Some(node.as_str()) == fleet.owner(target));
    }
    let mut response = collect(&context, &fleet, nodes, request.clone(), limit).await?;
    if response.may_undercount {
        // The top rows are known, but some of their series may not have been counted. Count only
        // these rows again.
        let mut ids = Vec::from_iter(response.tally.rows().iter().map(|row| row.id));
        ids.sort_unstable();
        let again = InspectRequest::Count(Question {
            only: Some(ids),
            ..request.clone()
        });
        let nodes = response
            .nodes
            .iter()
            .map(|node| (node.clone(), again.clone()));
        let mut exact = collect(&context, &fleet, nodes.collect(), request.clone(), limit).await?;
        exact.tally.names = response.tally.names;
        exact.missing.append(&mut response.missing);
        // A target is counted whole by one shard, so the first pass cannot have missed a top
        // target.
        exact.may_undercount = request.by != GroupBy::Target;
        exact.tally.is_cut = true;
        response = exact;
    }
    if let Some(job) = request
        .job
        .as_ref()
        .filter(|_| response.tally.rows().is_empty())
    {
        let jobs = ask(&context, ControlRequest::Jobs).await?;
        if !jobs
            .iter()
            .any(|discovered_job| discovered_job.config.job_name == *job)
        {
            let text = format!("there is no job {job:?}; /targets lists them");
            return Err(failure(StatusCode::NOT_FOUND, "not_found", &text));
        }
    }
    let all = targets_of(&context, &fleet).await?;
    run_blocking(move || success(&view(&request, &response, &fleet, &all, target))).await
}

/// The merged responses of the nodes.
struct Answer {
    tally: Tally,
    nodes: Vec<String>,
    missing: Vec<MissingNode>,
    /// Whether a row's count may be too low, because a shard or a node truncated its list.
    may_undercount: bool,
}

async fn collect(
    context: &Context,
    fleet: &Fleet,
    nodes: Vec<(String, InspectRequest)>,
    request: Question,
    limit: usize,
) -> Result<Answer, Response> {
    let timeout = if request.by == GroupBy::Change {
        SHORT_TIMEOUT
    } else {
        LONG_TIMEOUT
    };
    let (responses, missing) = ask_nodes::<Tally>(context, fleet, nodes, timeout).await;
    run_blocking(move || {
        let mut tally = Tally::default();
        let mut nodes = Vec::new();
        let mut cut = Vec::new();
        for (node, part) in responses {
            if part.is_cut && request.by != GroupBy::Target {
                cut.push(HashSet::<u64>::from_iter(
                    part.rows().iter().map(|row| row.id),
                ));
            }
            nodes.push(node);
            tally.merge(part);
        }
        tally.keep_first(request.sort, limit, usize::MAX);
        let lacks_row = |ids: &HashSet<u64>| tally.rows().iter().any(|row| !ids.contains(&row.id));
        Answer {
            may_undercount: tally.may_lack || cut.iter().any(lacks_row),
            tally,
            nodes,
            missing,
        }
    })
    .await
}

fn view(
    request: &Question,
    response: &Answer,
    fleet: &Fleet,
    all: &FleetTargets,
    target: Option<Arc<CompactTarget>>,
) -> Value {
    let tally = &response.tally;
    let mut targets = HashMap::new();
    if request.by == GroupBy::Target {
        let keys: HashSet<u64> = tally.rows().iter().map(|row| row.id).collect();
        let shown = all.iter().filter(|target| keys.contains(&target.key.0));
        targets.extend(shown.map(|target| (target.key.0, &**target)));
    }
    // A row without series is listed only because its series have changed.
    let is_shown = |row: &&Row| match request.sort {
        Sort::Grown if request.by == GroupBy::Change => row.grown > 0,
        Sort::Churned if request.by == GroupBy::Change => row.churned > 0,
        Sort::Grown | Sort::Churned => true,
        Sort::Series | Sort::Values => row.counts.all() > 0,
    };
    let rows = tally.rows().iter().filter(is_shown).map(|row| {
        let target = targets.get(&row.id).copied().or(target.as_deref());
        row_view(request, row, target)
    });
    let rows = Vec::from_iter(rows);
    let mut warnings = Vec::new();
    if response.may_undercount {
        warnings.push(
            "There are too many rows to rank them all. The counts are exact, but a row with \
             more series may be missing: choose a job or a metric.",
        );
    }
    if tally.lacks_changes {
        warnings.push("So much has changed that small changes are left out of growth and churn.");
    }
    let is_counted = request.by != GroupBy::Change;
    let rows_in_all = match request.by {
        GroupBy::Target => Count {
            count: tally.targets,
            is_estimate: false,
        },
        _ => tally.names.count(),
    };
    json!({
        "thisNode": *fleet.me,
        "by": request.by,
        "stage": request.stage,
        "sort": request.sort,
        "target": target.as_ref().map(|target| target.scrape_url()),
        "series": is_counted.then(|| tally.total.all()),
        "logged": is_counted.then(|| tally.total.written()),
        "targets": is_counted.then_some(tally.targets),
        "hiddenSeries": tally.hidden,
        "rowsInAll": is_counted.then_some(rows_in_all),
        "hasChanges": request.has_changes(),
        "hasMore": tally.is_cut && rows.len() == tally.rows().len(),
        "rows": rows,
        "nodes": response.nodes,
        "missing": response.missing,
        "warnings": warnings,
    })
}

fn row_view(request: &Question, row: &Row, target: Option<&CompactTarget>) -> Value {
    let mut view = json!({"name": row.name, "rule": rule::drop_rule(request, row, target)});
    if row.is_shortened {
        view["name"] = format!("{}…", row.name).into();
    }
    match request.by {
        GroupBy::Target => {
            let key = format!("{:016x}", row.id);
            view["name"] = json!(target.map_or_else(|| key.clone(), |target| target.scrape_url()));
            view["job"] = json!(target.map(|target| &target.scrape_config.job_name));
            view["key"] = key.into();
        }
        GroupBy::Change => view["job"] = json!(row.job),
        GroupBy::Label => view["values"] = json!(row.values.as_ref().map(|values| values.count())),
        GroupBy::Job | GroupBy::Metric | GroupBy::Value => {}
    }
    if request.by != GroupBy::Change {
        view["series"] = row.counts.all().into();
    }
    if request.stage == Stage::Before {
        view["logged"] = row.counts.written().into();
    }
    if request.has_changes() {
        view["grown"] = row.grown.into();
        view["churned"] = row.churned.into();
    }
    view
}
