//! Sends a question to a target's owner or to all nodes, and names those that give no answer.

use super::history::{self, Point};
use super::inspector::Ask;
use super::reply::{Refusal, Reply};
use crate::cluster::turns::ask_in_turn;
use crate::cluster::{Fleet, TargetQuery};
use crate::envelope::{bad_data, failure, run_blocking, success};
use crate::parameters::{Parameters, asks_all};
use crate::work::{ANSWERS, while_wanted};
use crate::{Context, Query, ask, ask_fleet};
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

/// How long a node may take for an answer that it has at hand, and for one that is work.
pub(super) const SHORT: Duration = Duration::from_secs(2);
pub(super) const LONG: Duration = Duration::from_secs(9);
/// How many nodes one request asks at once.
const NODES_AT_ONCE: usize = 16;

/// A node whose part is not in an answer.
#[derive(Debug, Serialize)]
pub(super) struct Missing {
    pub(super) node: String,
    pub(super) reason: String,
}

/// Asks one node, which may be this one. The error says why there is no answer.
pub(super) async fn ask_node<T: DeserializeOwned + Send + 'static>(
    context: &Context,
    fleet: &Fleet,
    (node, ask): (String, Ask),
    timeout: Duration,
) -> Result<(String, T), Missing> {
    let answer = while_wanted(async {
        match &fleet.peers {
            Some(peers) if *node != *fleet.me => {
                let asking = ask_in_turn(|| peers.ask(&node, ask.encode()), timeout);
                tokio::time::timeout(timeout, asking).await
            }
            _ => {
                let answering = context.inspector.clone().answer(ask.encode());
                tokio::time::timeout(timeout, answering).await.map(Ok)
            }
        }
    });
    let reason = match answer.await {
        Err(unfinished) => unfinished.to_string(),
        Ok(Err(_)) => format!("no answer within {timeout:?}"),
        Ok(Ok(Err(reason))) => reason,
        Ok(Ok(Ok(bytes))) => match ANSWERS.run(move || serde_json::from_slice(&bytes)).await {
            Ok(Ok(Reply::Inspected(answer))) => return Ok((node, answer)),
            Ok(Ok(Reply::Refused(reason))) => reason,
            _ => "cannot parse its answer: releases differ".to_owned(),
        },
    };
    Err(Missing { node, reason })
}

/// Asks each node its question. Returns the answers and the missing nodes, both sorted by name.
pub(super) async fn ask_nodes<T: DeserializeOwned + Send + 'static>(
    context: &Context,
    fleet: &Fleet,
    mut questions: Vec<(String, Ask)>,
    timeout: Duration,
) -> (Vec<(String, T)>, Vec<Missing>) {
    questions.sort_by(|a, b| a.0.cmp(&b.0));
    let asked = futures_util::stream::iter(questions);
    let asked = asked.map(|question| ask_node(context, fleet, question, timeout));
    let (mut answers, mut missing) = (Vec::new(), Vec::new());
    for result in asked.buffered(NODES_AT_ONCE).collect::<Vec<_>>().await {
        match result {
            Ok(answer) => answers.push(answer),
            Err(node) => missing.push(node),
        }
    }
    (answers, missing)
}

/// The same question for this node and, with `all`, for the other members.
pub(super) fn to_each(fleet: &Fleet, all: bool, ask: &Ask) -> Vec<(String, Ask)> {
    let others = fleet.other_members().into_iter().filter(|_| all);
    let nodes = others.chain([fleet.me.to_string()]);
    nodes.map(|node| (node, ask.clone())).collect()
}

/// Refuses a question that quotes a body, unless this node shows bodies. The owner checks again.
pub(super) fn guard(context: &Context, ask: &Ask) -> Option<Response> {
    let text = Refusal::BodiesOff.to_string();
    let is_refused = ask.quotes_body() && !context.inspector.shows_bodies;
    is_refused.then(|| failure(StatusCode::FORBIDDEN, "forbidden", &text))
}

/// Finds the one target that `text` names, in any form of `TargetQuery`.
pub(super) async fn find_target(
    context: &Context,
    text: &str,
    job: Option<&str>,
) -> Result<(Fleet, Arc<CompactTarget>), Response> {
    let query = TargetQuery::parse(text).map_err(|text| bad_data(&text))?;
    let ((fleet, targets), job) = (ask_fleet(context).await?, job.map(str::to_owned));
    let (fleet, found) = run_blocking(move || {
        let is_of_job = |one: &CompactTarget| {
            job.as_ref()
                .is_none_or(|job| *job == one.scrape_config.job_name)
        };
        let found = targets
            .iter()
            .filter(|one| query.fits(one) && is_of_job(one));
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
            let named = several.iter().map(|one| {
                let job = &one.scrape_config.job_name;
                format!("{:016x} ({} of job {job})", one.key.0, one.scrape_url())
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
    (fleet, target): (&Fleet, &CompactTarget),
    ask: Ask,
) -> Result<T, Response> {
    if let Some(refusal) = guard(context, &ask) {
        return Err(refusal);
    }
    let unavailable = |text: &str| failure(StatusCode::SERVICE_UNAVAILABLE, "unavailable", text);
    let owner = fleet.owner(target).map(str::to_owned);
    let owner = owner.ok_or_else(|| unavailable("no node scrapes this target"))?;
    match ask_node(context, fleet, (owner, ask), LONG).await {
        Ok((_, answer)) => Ok(answer),
        Err(Missing { node, reason }) => Err(unavailable(&format!("its owner {node}: {reason}"))),
    }
}

/// Serves `/api/v1/history`.
pub(super) async fn history(
    State(context): State<Context>,
    parameters: Parameters,
) -> Result<Response, Response> {
    let all = asks_all(&parameters).map_err(|text| bad_data(&text))?;
    let fleet = ask(&context, Query::Fleet).await?;
    let questions = to_each(&fleet, all, &Ask::History);
    let (answers, missing) = ask_nodes::<Vec<Point>>(&context, &fleet, questions, SHORT).await;
    run_blocking(move || {
        let nodes = answers.iter().map(|(node, points)| {
            json!({"name": node, "sinceMs": points.first().map(|first| first.at_ms)})
        });
        success(&json!({
            "thisNode": *fleet.me,
            "nowMs": clock::now_ms(),
            "stepMs": history::STEP_MS,
            "nodes": Vec::from_iter(nodes),
            "missing": missing,
            "points": history::sum(answers.iter().map(|(_, points)| &points[..])),
        }))
    })
    .await
}

/// `/api/v1/routing`, which is about this node alone.
pub(super) async fn routing(State(context): State<Context>) -> Response {
    let unavailable = |text: &str| failure(StatusCode::SERVICE_UNAVAILABLE, "unavailable", text);
    match tokio::time::timeout(LONG, context.inspector.routing()).await {
        Ok(Ok(endpoints)) => success(&json!({"endpoints": endpoints})),
        Ok(Err(error)) => unavailable(&error.to_string()),
        Err(_) => unavailable(&Refusal::Busy.to_string()),
    }
}
