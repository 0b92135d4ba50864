//! Handlers that list discovered targets and explain why each is or is not scraped.

mod explanation;
mod search;

pub(crate) use explanation::step;

use crate::cluster::{TargetQuery, owners};
use crate::envelope::{bad_data, failure, run_search, success};
use crate::parameters::{Parameters, parameter};
use crate::work::has_time;
use crate::{Context, ControlRequest, ask, ask_fleet, configs};
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use search::Search;
use serde_json::{Value, json};
use std::time::Duration;

/// Time limit for relabelling targets in one request.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(10);
/// Maximum number of inactive targets explained in an error from `owner`.
const REASONS_MAX: usize = 5;

pub(crate) async fn scrape_pools(context: State<Context>) -> Result<Response, Response> {
    let jobs = ask(&context, ControlRequest::Jobs).await?;
    let mut names: Vec<&str> = jobs
        .iter()
        .map(|job| job.config.job_name.as_str())
        .collect();
    names.sort_unstable();
    Ok(success(&json!({ "scrapePools": names })))
}

pub(crate) async fn jobs(context: State<Context>) -> Result<Response, Response> {
    let jobs = ask(&context, ControlRequest::Jobs)
        .await?
        .into_iter()
        .map(|job| {
            json!({
                "name": job.config.job_name,
                "discovered": search::discovered_count(&job),
                "active": job.active,
                "dropped": job.dropped,
                "invalid": job.invalid,
            })
        });
    Ok(success(&json!({ "jobs": Value::from_iter(jobs) })))
}

pub(crate) async fn targets(
    context: State<Context>,
    parameters: Parameters,
    parts: Parts,
) -> Result<Response, Response> {
    let search = Search::parse(&parameters).map_err(|text| bad_data(&text))?;
    let shows_stored = configs::may_read_texts(&context, &parts).await;
    let jobs = ask(&context, ControlRequest::Jobs).await?;
    let (fleet, targets) = ask_fleet(&context).await?;
    run_search(move || {
        let Some(found) = search.run(&jobs, &targets, &has_time(SEARCH_TIME_MAX)) else {
            return timed_out();
        };
        let page = found.iter().take(search.limit);
        success(&json!({
            "thisNode": *fleet.me,
            "targets": Value::from_iter(page.map(|found| explanation::json(found, &fleet, shows_stored))),
            "hasMore": found.len() > search.limit,
        }))
    })
    .await
}

/// Looks up a target's owner. If the target is not active, the error says why.
pub(crate) async fn owner(
    context: State<Context>,
    parameters: Parameters,
) -> Result<Response, Response> {
    let text = parameter(&parameters, "target")
        .unwrap_or_default()
        .to_owned();
    let query = TargetQuery::parse(&text).map_err(|text| bad_data(&text))?;
    let jobs = ask(&context, ControlRequest::Jobs).await?;
    let (fleet, targets) = ask_fleet(&context).await?;
    run_search(move || {
        match owners(&fleet, &targets, &query, parameter(&parameters, "without")) {
            Ok(found) if found.matched > 0 => return success(&found),
            Ok(_) => {}
            Err(text) => return bad_data(&text),
        }
        let search = Search::of(query, REASONS_MAX);
        let Some(found) = search.run(&jobs, &targets, &has_time(SEARCH_TIME_MAX)) else {
            return timed_out();
        };
        let reasons = found.iter().take(REASONS_MAX).map(|found| {
            format!(
                "in job {} it is {}",
                found.job.config.job_name,
                explanation::reason(found, &fleet)
            )
        });
        let text = match Vec::from_iter(reasons).join("; ").as_str() {
            "" => format!(
                "this node has not discovered a target {text:?}; \
                 /service-discovery lists the discovered targets"
            ),
            reasons => format!(
                "{text:?} was discovered, and {reasons}; \
                 `ringscrape explain` shows each rule"
            ),
        };
        failure(StatusCode::NOT_FOUND, "not_found", &text)
    })
    .await
}

fn timed_out() -> Response {
    let text = "there are too many discovered targets to search them all; specify a job";
    failure(StatusCode::SERVICE_UNAVAILABLE, "timeout", text)
}
