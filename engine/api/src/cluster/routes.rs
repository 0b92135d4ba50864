//! HTTP handlers of the cluster API, which query the control loop and other nodes.
//!
//! Work that iterates over all targets runs on a blocking thread, to keep the control loop free.

use super::peers::{self, Answer, Question};
use super::view::ClusterView;
use super::{Fleet, ring, status, what_if};
use crate::envelope::{bad_data, failure, run_blocking, success};
use crate::parameters::{Parameters, asks_all, parameter};
use crate::{Context, ControlRequest, ask, ask_fleet, targets_of};
use axum::Router;
use axum::extract::{Query as UrlQuery, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use std::collections::HashMap;

const JSON: &[u8] = b"application/json";

/// The routes of the cluster API.
pub(crate) fn routes() -> Router<Context> {
    Router::new()
        .route("/api/v0/web/peers", get(alloy_peers))
        .route("/debug/ring", get(agent_ring))
        .route("/api/v1/overview", get(overview))
        .route("/api/v1/cluster", get(cluster))
        .route("/api/v1/cluster/fitness", get(fitness))
        .route("/api/v1/cluster/what-if", get(what_if_leaves))
        .merge(super::commands::routes())
}

async fn overview(State(context): State<Context>) -> Result<Response, Response> {
    Ok(success(&ask(&context, ControlRequest::Overview).await?))
}

async fn cluster_view(context: &Context) -> Result<(ClusterView, Fleet), Response> {
    let (mut view, fleet) = ask(context, ControlRequest::Cluster).await?;
    let targets = targets_of(context, &fleet).await?;
    run_blocking(move || {
        status::count_among(&mut view, &fleet, &targets);
        (view, fleet)
    })
    .await
}

async fn cluster(
    State(context): State<Context>,
    UrlQuery(parameters): Parameters,
) -> Result<Response, Response> {
    let all = asks_all(&parameters).map_err(|text| bad_data(&text))?;
    let (mut view, fleet) = cluster_view(&context).await?;
    let own = ask(&context, ControlRequest::Overview).await?;
    let mut rates = HashMap::from([(view.this_node.clone(), own.samples_per_second)]);
    if let Some(peers) = fleet.peers.filter(|_| all) {
        // A node that has left is expected to be silent, so it is not asked.
        let members = view.members.iter();
        let others = members.filter(|member| !member.is_self && member.state.is_alive());
        let requests = others.map(|member| (member.name.clone(), Question::Figures));
        for (node, result) in peers::ask_all(&peers, requests.collect()).await {
            match result {
                Ok(Answer::Figures { samples_per_second }) => {
                    rates.insert(node, samples_per_second);
                }
                Ok(_) => view
                    .warnings
                    .push(format!("{node}: unexpected type of response")),
                Err(reason) => view.warnings.push(format!("{node}: {reason}")),
            }
        }
    }
    for member in &mut view.members {
        member.samples_per_second = rates.get(&member.name).copied();
    }
    Ok(success(&view))
}

async fn fitness(State(context): State<Context>) -> Result<Response, Response> {
    let (view, fleet) = cluster_view(&context).await?;
    let fitness = super::fitness::list(&context, &view, fleet.peers.as_deref()).await?;
    Ok(success(&serde_json::json!({
        "incidents": fitness.incidents(&view),
        "nodes": fitness.nodes,
        "silent": fitness.silent,
    })))
}

async fn alloy_peers(State(context): State<Context>) -> Result<Response, Response> {
    let (view, _) = cluster_view(&context).await?;
    Ok(axum::Json(status::alloy_peers(&view)).into_response())
}

/// Serves Grafana Agent's `/debug/ring`: JSON if the client accepts it, else a redirect to
/// `/cluster`.
async fn agent_ring(
    State(context): State<Context>,
    headers: HeaderMap,
) -> Result<Response, Response> {
    let (view, _) = cluster_view(&context).await?;
    let wants_json = |field: &HeaderValue| field.as_bytes().windows(JSON.len()).any(|w| w == JSON);
    Ok(if !view.enabled {
        (StatusCode::NOT_FOUND, "this node runs without a cluster\n").into_response()
    } else if headers.get_all(header::ACCEPT).iter().any(wants_json) {
        axum::Json(ring::ring(&view)).into_response()
    } else {
        Redirect::to("/cluster").into_response()
    })
}

async fn what_if_leaves(
    State(context): State<Context>,
    UrlQuery(parameters): Parameters,
) -> Result<Response, Response> {
    let Some(leave) = parameter(&parameters, "leave").map(str::to_owned) else {
        return Err(bad_data("missing parameter: what-if?leave=NODE"));
    };
    let (fleet, targets) = ask_fleet(&context).await?;
    match run_blocking(move || what_if(&fleet, &targets, &leave)).await? {
        Ok(view) => Ok(success(&view)),
        Err(text) => Err(failure(StatusCode::NOT_FOUND, "not_found", &text)),
    }
}
