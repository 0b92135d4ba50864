//! Handlers that ask the control loop to drain this node, or to declare another node dead ("forget"
//! it).

use crate::envelope::{bad_data, failure, success};
use crate::{Context, ControlRequest, ask};
use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;

pub(super) fn routes() -> Router<Context> {
    Router::new()
        .route("/api/v1/cluster/drain", post(drain))
        .route("/api/v1/cluster/undrain", post(undrain))
        .route("/api/v1/cluster/forget", post(forget))
        .route("/debug/ring", post(forget_as_agent))
}

async fn drain(State(context): State<Context>) -> Result<Response, Response> {
    set_drained(&context, true).await
}

async fn undrain(State(context): State<Context>) -> Result<Response, Response> {
    set_drained(&context, false).await
}

async fn set_drained(context: &Context, is_drained: bool) -> Result<Response, Response> {
    if !context.options.lifecycle {
        let text = "draining over HTTP is off: start the node with --web.enable-lifecycle";
        return Err(failure(StatusCode::FORBIDDEN, "forbidden", text));
    }
    match ask(context, |reply| ControlRequest::Drain { is_drained, reply }).await? {
        Ok(()) => Ok(success(&serde_json::json!({ "drained": is_drained }))),
        Err(text) => Err(failure(StatusCode::CONFLICT, "unavailable", &text)),
    }
}

async fn forget(
    State(context): State<Context>,
    RawQuery(query): RawQuery,
    body: String,
) -> Result<Response, Response> {
    let nodes = forget_named(&context, "node", query, body).await?;
    Ok(success(&serde_json::json!({ "forgotten": nodes })))
}

/// Handles Grafana Agent's variant of the request to declare a node dead ("forget" it), and
/// redirects back to the ring page.
async fn forget_as_agent(
    State(context): State<Context>,
    RawQuery(query): RawQuery,
    body: String,
) -> Result<Response, Response> {
    forget_named(&context, "forget", query, body).await?;
    Ok((StatusCode::FOUND, [(header::LOCATION, "#")]).into_response())
}

/// Declares dead the nodes named by `field` in the query string or form body. Stops at the first
/// error.
async fn forget_named(
    context: &Context,
    field: &str,
    query: Option<String>,
    form: String,
) -> Result<Vec<String>, Response> {
    if !context.options.forgets_nodes {
        let text = "forgetting nodes over HTTP is off: start the node with --web.enable-forget or \
                    --web.enable-lifecycle";
        return Err(failure(StatusCode::FORBIDDEN, "forbidden", text));
    }
    let fields = format!("{}&{form}", query.unwrap_or_default());
    let named = url::form_urlencoded::parse(fields.as_bytes()).filter(|(name, _)| name == field);
    let nodes: Vec<String> = named.map(|(_, node)| node.into_owned()).collect();
    if nodes.is_empty() {
        return Err(bad_data(&format!("missing parameter: {field}=NAME")));
    }
    for (done, node) in nodes.iter().cloned().enumerate() {
        if let Err(mut text) = ask(context, |reply| ControlRequest::Forget { node, reply }).await? {
            if done > 0 {
                text += &format!(" (forgotten so far: {})", nodes[..done].join(", "));
            }
            return Err(failure(StatusCode::CONFLICT, "unavailable", &text));
        }
    }
    Ok(nodes)
}
