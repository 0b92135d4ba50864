//! Serves `GET /api/v1/discovery`: the state of each discovery source.

use super::{Context, ControlRequest, ask};
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use serde_json::{Value, json};

pub(super) async fn sources(State(context): State<Context>) -> Result<Json<Value>, Response> {
    let status = ask(&context, ControlRequest::Discovery).await?;
    Ok(Json(json!({ "status": "success", "data": status.json() })))
}
