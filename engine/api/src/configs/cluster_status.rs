//! Serves `/api/v1/cluster/configs`: the status of stored configurations across all nodes.

use super::reads::authorize_read;
use crate::envelope::{failure, run_blocking, success};
use crate::{Context, STOPPING_MESSAGE};
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use std::collections::HashMap;

/// The parameter `name` selects one configuration.
pub(super) async fn status(
    State(context): State<Context>,
    Query(mut parameters): Query<HashMap<String, String>>,
    parts: Parts,
) -> Result<Response, Response> {
    let allowed = authorize_read(&context, &parts).await;
    allowed.map_err(IntoResponse::into_response)?;
    let names = parameters.remove("name").map(|name| vec![name]);
    let stopping = || {
        failure(
            StatusCode::SERVICE_UNAVAILABLE,
            "unavailable",
            STOPPING_MESSAGE,
        )
    };
    let found = super::status::collect(&context, names).await;
    let configs = found.ok_or_else(stopping)?;
    run_blocking(move || success(&serde_json::json!({ "configs": configs }))).await
}
