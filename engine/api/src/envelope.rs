//! Wraps a handler's data or error in the JSON envelope of Prometheus' API.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Serialize;

pub(crate) fn success(data: &impl Serialize) -> Response {
    axum::Json(serde_json::json!({ "status": "success", "data": data })).into_response()
}

/// Like [`success`], but makes no tree of `data`, and so does not sort its keys.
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

/// Runs `work` on a thread for blocking work, so that it delays no other request.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Response> {
    let internal = |text: String| failure(StatusCode::INTERNAL_SERVER_ERROR, "internal", &text);
    let result = ringscrape_runtime::task::blocking(work).await;
    result.map_err(|error| internal(error.to_string()))
}
