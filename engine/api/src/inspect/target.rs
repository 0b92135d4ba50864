//! Serves `/api/v1/target` and the routes below it, from the target's owner.

use super::cardinality::enum_parameter;
use super::fan_out::{SHORT_TIMEOUT, ask_node, ask_owner, find_target};
use super::inspector::{InspectRequest, RecentScrapes, SERIES_MAX, SeriesList};
use crate::Context;
use crate::cluster::{Fleet, Selector};
use crate::envelope::{bad_data, failure, run_blocking, success};
use crate::json::labels_object;
use crate::parameters::{Parameters, number, parameter};
use crate::work::Pool;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use ringscrape_shard::internal::requests::{InspectError, RawBody};
use ringscrape_target::CompactTarget;
use serde::Serialize;
use serde_json::json;
use std::sync::Arc;

type TargetLookup = Result<(Fleet, Arc<CompactTarget>), Response>;

async fn requested_target(context: &Context, parameters: &Parameters) -> TargetLookup {
    let text = parameter(parameters, "target").unwrap_or_default();
    find_target(context, text, parameter(parameters, "job")).await
}

/// Like `requested_target`, for a request whose response reveals the target's scrape body.
async fn requested_target_for_body(context: &Context, parameters: &Parameters) -> TargetLookup {
    let (fleet, target) = requested_target(context, parameters).await?;
    if target.scrape_config.rules.is_stored() {
        let text = InspectError::StoredConfig.to_string();
        return Err(failure(StatusCode::FORBIDDEN, "forbidden", &text));
    }
    Ok((fleet, target))
}

fn no_store_response(data: &impl Serialize) -> Response {
    ([(header::CACHE_CONTROL, "no-store")], success(data)).into_response()
}

pub(super) async fn show(
    context: State<Context>,
    parameters: Parameters,
) -> Result<Response, Response> {
    let (fleet, target) = requested_target(&context, &parameters).await?;
    let owner = fleet.owner(&target);
    let key = target.key.0;
    let mut last = None;
    let mut missing = Vec::new();
    if let Some(owner) = owner {
        let request = InspectRequest::Target { key };
        match ask_node::<RecentScrapes>(&context, &fleet, owner.to_owned(), request, SHORT_TIMEOUT)
            .await
        {
            Ok((_, mut response)) => {
                response.shows_bodies &= context.inspector.shows_bodies;
                last = Some(response);
            }
            Err(node) => missing.push(node),
        }
    }
    Ok(success(&json!({
        "thisNode": *fleet.me,
        "nowMs": fleet.now_ms,
        "job": target.scrape_config.job_name,
        "url": target.scrape_url(),
        "key": format!("{key:016x}"),
        "labels": labels_object(target.labels.iter()),
        "intervalMs": target.interval_ms,
        "timeoutMs": target.timeout_ms,
        "isStored": target.scrape_config.rules.is_stored(),
        "owner": owner,
        "last": last,
        "missing": missing,
    })))
}

pub(super) async fn series(
    context: State<Context>,
    parameters: Parameters,
) -> Result<Response, Response> {
    let stage =
        enum_parameter(&parameters, "stage", "before, after").map_err(|text| bad_data(&text))?;
    let limit = number(&parameters, "limit", 100).map_err(|text| bad_data(&text))?;
    let selector = parameter(&parameters, "match").unwrap_or("{}").to_owned();
    let pool = Pool::for_selector(&selector);
    let checked = pool
        .run(move || Selector::parse(&selector).map(|_| selector))
        .await?;
    let selector = checked.map_err(|reason| bad_data(&format!("match: {reason}")))?;
    let (fleet, target) = requested_target_for_body(&context, &parameters).await?;
    let ask = InspectRequest::Series {
        key: target.key.0,
        stage: stage.unwrap_or_default(),
        selector,
        limit: limit.min(SERIES_MAX),
    };
    let list: SeriesList = ask_owner(&context, &fleet, &target, ask).await?;
    run_blocking(move || no_store_response(&list)).await
}

pub(super) async fn error_body(
    context: State<Context>,
    parameters: Parameters,
) -> Result<Response, Response> {
    let (fleet, target) = requested_target_for_body(&context, &parameters).await?;
    let ask = InspectRequest::ErrorBody { key: target.key.0 };
    let body: Option<String> = ask_owner(&context, &fleet, &target, ask).await?;
    Ok(no_store_response(&json!({ "body": body })))
}

pub(super) async fn fetch(
    context: State<Context>,
    parameters: Parameters,
) -> Result<Response, Response> {
    let (fleet, target) = requested_target_for_body(&context, &parameters).await?;
    let ask = InspectRequest::Fetch { key: target.key.0 };
    let fetched: RawBody = ask_owner(&context, &fleet, &target, ask).await?;
    Ok(no_store_response(&fetched))
}
