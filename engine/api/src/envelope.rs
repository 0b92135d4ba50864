//! Wraps a handler's data or error in the JSON envelope of Prometheus' API.

use crate::work::{RESPONSE_POOL, SEARCH_POOL, WorkError};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use ringscrape_model::interrupt::Interrupted;
use serde::Serialize;

pub(crate) fn success(data: &impl Serialize) -> Response {
    axum::Json(serde_json::json!({ "status": "success", "data": data })).into_response()
}

/// Like [`success`], but serialises `data` without an intermediate JSON tree, and so does not sort
/// its keys.
pub(crate) fn large_success(data: &impl Serialize) -> Response {
    #[derive(Serialize)]
    struct Envelope<T> {
        data: T,
        status: &'static str,
    }
    let status = "success";
    axum::Json(Envelope { data, status }).into_response()
}

pub(crate) fn failure(status: StatusCode, kind: &str, text: &str) -> Response {
    let body = serde_json::json!({ "status": "error", "errorType": kind, "error": text });
    (status, axum::Json(body)).into_response()
}

pub(crate) fn bad_data(text: &str) -> Response {
    failure(StatusCode::BAD_REQUEST, "bad_data", text)
}

impl From<WorkError> for Response {
    fn from(cause: WorkError) -> Self {
        let text = cause.to_string();
        match cause {
            WorkError::Interrupted(Interrupted::TooCostly(_)) => bad_data(&text),
            WorkError::Failed => failure(StatusCode::INTERNAL_SERVER_ERROR, "internal", &text),
            _ => failure(StatusCode::SERVICE_UNAVAILABLE, "timeout", &text),
        }
    }
}

/// Builds a response on another thread, so that it delays no other request.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Response> {
    Ok(RESPONSE_POOL.run(work).await?)
}

/// Like [`run_blocking`], for work that compiles or applies a caller's selector, rules or search.
pub(crate) async fn run_search<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Response> {
    Ok(SEARCH_POOL.run(work).await?)
}
