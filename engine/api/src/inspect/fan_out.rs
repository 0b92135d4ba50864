//! Sends a request to a target's owner or to all nodes, and names those that give no response.

use super::history::{self, Point};
use super::inspector::InspectRequest;
use super::reply::{InspectRefusal, Reply};
use crate::cluster::stream_limit::ask_with_permit;
use crate::cluster::{Fleet, TargetQuery};
use crate::envelope::{bad_data, failure, run_blocking, success};
use crate::parameters::{Parameters, asks_all};
use crate::work::{RESPONSE_POOL, until_caller_leaves};
use crate::{Context, ControlRequest, ask, ask_fleet};
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::StreamExt;
use ringscrape_runtime::clock;
use ringscrape_target::CompactTarget;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// How long a node may take to respond: `SHORT_TIMEOUT` if it has the data at hand, `LONG_TIMEOUT`
/// if it has to compute it.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const LONG_TIMEOUT: Duration = Duration::from_secs(9);
/// How many nodes one request asks at once.
const CONCURRENT_NODES_MAX: usize = 16;

/// A node that did not contribute to a response, with the reason.
#[derive(Debug, Serialize)]
pub(super) struct MissingNode {
    pub(super) node: String,
    pub(super) reason: String,
}

/// Asks one node, which may be this one. The error says why there is no response.
pub(super) async fn ask_node<T: DeserializeOwned + Send + 'static>(
    context: &Context,
    fleet: &Fleet,
    node: String,
    ask: InspectRequest,
    timeout: Duration,
) -> Result<(String, T), MissingNode> {
    let response = until_caller_leaves(async {
        match &fleet.peers {
            Some(peers) if *node != *fleet.me => {
                let asking = ask_with_permit(|| peers.ask(&node, ask.encode()), timeout);
                tokio::time::timeout(timeout, asking).await
            }
            _ => {
                let responding = context.inspector.clone().respond(ask.encode());
                tokio::time::timeout(timeout, responding).await.map(Ok)
            }
        }
    });
    let reason = match response.await {
        Err(unfinished) => unfinished.to_string(),
        Ok(Err(_)) => format!("no response within {timeout:?}"),
        Ok(Ok(Err(reason))) => reason,
        Ok(Ok(Ok(bytes))) => match RESPONSE_POOL
            .run(move || serde_json::from_slice(&bytes))
            .await
        {
            Ok(Ok(Reply::Inspected(response))) => return Ok((node, response)),
            Ok(Ok(Reply::Refused(reason))) => reason,
            _ => "cannot parse its response: releases differ".to_owned(),
        },
    };
    Err(MissingNode { node, reason })
}

/// Sends each node its request. Returns the responses and the nodes that gave none, both sorted by
/// name.
pub(super) async fn ask_nodes<T: DeserializeOwned + Send + 'static>(
    context: &Context,
    fleet: &Fleet,
    mut requests: Vec<(String, InspectRequest)>,
    timeout: Duration,
) -> (Vec<(String, T)>, Vec<MissingNode>) {
    requests.sort_by(|a, b| a.0.cmp(&b.0));
    let asked = futures_util::stream::iter(requests);
    let asked = asked.map(|(node, request)| ask_node(context, fleet, node, request, timeout));
    let mut responses = Vec::new();
    let mut missing = Vec::new();
    for result in asked
        .buffered(CONCURRENT_NODES_MAX)
        .collect::<Vec<_>>()
        .await
    {
        match result {
            Ok(response) => responses.push(response),
            Err(node) => missing.push(node),
        }
    }
    (responses, missing)
}

/// The same request for this node and, with `all`, for the other members.
pub(super) fn request_per_node(
    fleet: &Fleet,
    all: bool,
    ask: &InspectRequest,
) -> Vec<(String, InspectRequest)> {
    let others = fleet.other_members().into_iter().filter(|_| all);
    let nodes = others.chain([fleet.me.to_string()]);
    nodes.map(|node| (node, ask.clone())).collect()
}

/// Refuses a request that would reveal parts of a scrape body, unless this node may show bodies.
/// The target's owner checks again.
pub(super) fn refuse_if_bodies_hidden(context: &Context, ask: &InspectRequest) -> Option<Response> {
    let text = InspectRefusal::BodiesOff.to_string();
    let is_refused = ask.reveals_body() && !context.inspector.shows_bodies;
    is_refused.then(|| failure(StatusCode::FORBIDDEN, "forbidden", &text))
}

/// Finds the one target that `text` names, in any form of `TargetQuery`.
pub(super) async fn find_target(
    context: &Context,
    text: &str,
    job: Option<&str>,
) -> Result<(Fleet, Arc<CompactTarget>), Response> {
    let query = TargetQuery::parse(text).map_err(|text| bad_data(&text))?;
    let (fleet, targets) = ask_fleet(context).await?;
    let job = job.map(str::to_owned);
    let (fleet, found) = run_blocking(move || {
        let is_of_job = |target: &CompactTarget| {
            job.as_ref()
                .is_none_or(|job| *job == target.scrape_config.job_name)
        };
        let found = targets
            .iter()
            .filter(|target| query.matches_target(target) && is_of_job(target));
        let found = Vec::from_iter(found.take(3).cloned());
        (fleet, found)
    })
    .await?;
    match &found[..] {
        [target] => Ok((fleet, target.clone())),
        [] => {
            let text = format!("there is no target {text:?}; /targets lists them");
            Err(failure(StatusCode::NOT_FOUND, "not_found", &text))
        }
        several => {
            let named = several.iter().map(|target| {
                let job = &target.scrape_config.job_name;
                format!(
                    "{:016x} ({} of job {job})",
                    target.key.0,
                    target.scrape_url()
                )
            });
            let named = Vec::from_iter(named).join(", ");
            Err(bad_data(&format!(
                "{text:?} names several targets; give a key, such as {named}"
            )))
        }
    }
}

/// Asks the node that scrapes `target`.
pub(super) async fn ask_owner<T: DeserializeOwned + Send + 'static>(
    context: &Context,
    fleet: &Fleet,
    target: &CompactTarget,
    ask: InspectRequest,
) -> Result<T, Response> {
    if let Some(refusal) = refuse_if_bodies_hidden(context, &ask) {
        return Err(refusal);
    }
    let unavailable = |text: &str| failure(StatusCode::SERVICE_UNAVAILABLE, "unavailable", text);
    let owner = fleet.owner(target).map(str::to_owned);
    let owner = owner.ok_or_else(|| unavailable("no node scrapes this target"))?;
    match ask_node(context, fleet, owner, ask, LONG_TIMEOUT).await {
        Ok((_, response)) => Ok(response),
        Err(MissingNode { node, reason }) => {
            Err(unavailable(&format!("its owner {node}: {reason}")))
        }
    }
}

/// Serves `/api/v1/history`.
pub(super) async fn history(
    State(context): State<Context>,
    parameters: Parameters,
) -> Result<Response, Response> {
    let all = asks_all(&parameters).map_err(|text| bad_data(&text))?;
    let fleet = ask(&context, ControlRequest::Fleet).await?;
    let requests = request_per_node(&fleet, all, &InspectRequest::History);
    let (responses, missing) =
        ask_nodes::<Vec<Point>>(&context, &fleet, requests, SHORT_TIMEOUT).await;
    run_blocking(move || {
        let nodes = responses.iter().map(|(node, points)| {
            json!({"name": node, "sinceMs": points.first().map(|first| first.at_ms)})
        });
        success(&json!({
            "thisNode": *fleet.me,
            "nowMs": clock::now_ms(),
            "stepMs": history::STEP_MS,
            "nodes": Vec::from_iter(nodes),
            "missing": missing,
            "points": history::sum(responses.iter().map(|(_, points)| &points[..])),
        }))
    })
    .await
}

/// Serves `/api/v1/routing`, which covers only this node.
pub(super) async fn routing(State(context): State<Context>) -> Response {
    let unavailable = |text: &str| failure(StatusCode::SERVICE_UNAVAILABLE, "unavailable", text);
    match tokio::time::timeout(LONG_TIMEOUT, context.inspector.routing()).await {
        Ok(Ok(endpoints)) => success(&json!({"endpoints": endpoints})),
        Ok(Err(error)) => unavailable(&error.to_string()),
        Err(_) => unavailable(&InspectRefusal::Busy.to_string()),
    }
}
