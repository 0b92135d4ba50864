//! Wraps a handler's data or error in the JSON envelope of Prometheus' API.

use crate::work::{ANSWERS, SEARCHES, Unfinished};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use ringscrape_model::interrupt::Interrupted;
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

impl From<Unfinished> for Response {
    fn from(cause: Unfinished) -> Self {
        let text = cause.to_string();
        match cause {
            Unfinished::Interrupted(Interrupted::TooCostly(_)) => bad_data(&text),
            Unfinished::Failed => failure(StatusCode::INTERNAL_SERVER_ERROR, "internal", &text),
            _ => failure(StatusCode::SERVICE_UNAVAILABLE, "timeout", &text),
        }
    }
}

/// Puts an answer together on another thread, so that it delays no other request.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Response> {
    Ok(ANSWERS.run(work).await?)
}

/// Like [`run_blocking`], for work that compiles or applies a caller's selector, rules or search.
pub(crate) async fn run_search<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Response> {
    Ok(SEARCHES.run(work).await?)
}
