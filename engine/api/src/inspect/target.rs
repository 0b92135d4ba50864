//! Serves `/api/v1/target` and the routes below it, from the target's owner.

use super::asking::{SHORT, ask_node, ask_owner, find_target};
use super::cardinality::choice;
use super::inspector::{Ask, LastScrapes, SERIES_MAX, SeriesList};
use crate::Context;
use crate::cluster::{Fleet, Selector};
use crate::envelope::{bad_data, failure, run_blocking, success};
use crate::json::labels_object;
use crate::parameters::{Parameters, number, parameter};
use crate::work::Pool;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use ringscrape_shard::internal::questions::{Fetched, InspectError};
use ringscrape_target::CompactTarget;
use serde::Serialize;
use serde_json::json;
use std::sync::Arc;

type Found = Result<(Fleet, Arc<CompactTarget>), Response>;

async fn named(context: &Context, parameters: &Parameters) -> Found {
    let text = parameter(parameters, "target").unwrap_or_default();
    find_target(context, text, parameter(parameters, "job")).await
}

/// Like `named`, for a request whose answer quotes the target's response.
async fn quotable(context: &Context, parameters: &Parameters) -> Found {
    let (fleet, target) = named(context, parameters).await?;
    if target.scrape_config.rules.is_stored() {
        let text = InspectError::Stored.to_string();
        return Err(failure(StatusCode::FORBIDDEN, "forbidden", &text));
    }
    Ok((fleet, target))
}

fn uncached(data: &impl Serialize) -> Response {
    ([(header::CACHE_CONTROL, "no-store")], success(data)).into_response()
}

pub(super) async fn show(
    context: State<Context>,
    parameters: Parameters,
) -> Result<Response, Response> {
    let (fleet, target) = named(&context, &parameters).await?;
    let (owner, key) = (fleet.owner(&target), target.key.0);
    let (mut last, mut missing) = (None, Vec::new());
    if let Some(owner) = owner {
        let question = (owner.to_owned(), Ask::Target { key });
        match ask_node::<LastScrapes>(&context, &fleet, question, SHORT).await {
            Ok((_, mut answer)) => {
                answer.shows_bodies &= context.inspector.shows_bodies;
                last = Some(answer);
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
    let stage = choice(&parameters, "stage", "before, after").map_err(|text| bad_data(&text))?;
    let limit = number(&parameters, "limit", 100).map_err(|text| bad_data(&text))?;
    let selector = parameter(&parameters, "match").unwrap_or("{}").to_owned();
    let pool = Pool::for_selector(&selector);
    let checked = pool
        .run(move || Selector::parse(&selector).map(|_| selector))
        .await?;
    let selector = checked.map_err(|reason| bad_data(&format!("match: {reason}")))?;
    let (fleet, target) = quotable(&context, &parameters).await?;
    let ask = Ask::Series {
        key: target.key.0,
        stage: stage.unwrap_or_default(),
        selector,
        limit: limit.min(SERIES_MAX),
    };
    let list: SeriesList = ask_owner(&context, (&fleet, &target), ask).await?;
    run_blocking(move || uncached(&list)).await
}

pub(super) async fn error_body(
    context: State<Context>,
    parameters: Parameters,
) -> Result<Response, Response> {
    let (fleet, target) = quotable(&context, &parameters).await?;
    let ask = Ask::ErrorBody { key: target.key.0 };
    let body: Option<String> = ask_owner(&context, (&fleet, &target), ask).await?;
    Ok(uncached(&json!({ "body": body })))
}

pub(super) async fn fetch(
    context: State<Context>,
    parameters: Parameters,
) -> Result<Response, Response> {
    let (fleet, target) = quotable(&context, &parameters).await?;
    let ask = Ask::Fetch { key: target.key.0 };
    let fetched: Fetched = ask_owner(&context, (&fleet, &target), ask).await?;
    Ok(uncached(&fetched))
}
