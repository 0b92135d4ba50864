//! Builds success and error responses in Grafana Agent's JSON envelope.

use super::Service;
use super::access::Denial;
use super::changes::{self, ChangeError, ChangeErrorKind};
use super::view::{ErrorView, NamedError};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ringscrape_store::StoreError;
use serde::Serialize;
use serde_json::json;

/// Maximum number of rejected changes described in an error message. The `errors` list has all of
/// them.
const ERRORS_NAMED_MAX: usize = 5;

/// An error response, boxed to keep `Result`s small.
#[derive(Debug)]
pub(super) struct ErrorResponse(Box<Response>);

impl From<Response> for ErrorResponse {
    fn from(response: Response) -> Self {
        Self(Box::new(response))
    }
}

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        *self.0
    }
}

pub(super) fn success(status: StatusCode) -> Response {
    (status, axum::Json(json!({"status": "success"}))).into_response()
}

pub(super) fn data(data: &impl Serialize) -> Response {
    let status = "success";
    axum::Json(Success { data, status }).into_response()
}

/// The envelope of a successful response. It is serialised directly, because an intermediate JSON
/// tree of 10,000 configurations would be large.
#[derive(Serialize)]
struct Success<'a, T> {
    data: &'a T,
    status: &'static str,
}

pub(super) fn error(status: StatusCode, text: &str) -> ErrorResponse {
    let view = ErrorView {
        error: text.to_owned(),
        errors: Vec::new(),
    };
    error_view(status, &view)
}

fn error_view(status: StatusCode, view: &ErrorView) -> ErrorResponse {
    let body = json!({"status": "error", "data": view});
    (status, axum::Json(body)).into_response().into()
}

pub(super) fn bad_request(text: String) -> ErrorResponse {
    error(StatusCode::BAD_REQUEST, &text)
}

pub(super) fn internal(text: String) -> ErrorResponse {
    error(StatusCode::INTERNAL_SERVER_ERROR, &text)
}

/// The response when the scraping service is disabled.
pub(super) fn service_disabled() -> ErrorResponse {
    error(StatusCode::NOT_FOUND, "no config store running")
}

/// The response when the control loop does not respond.
pub(super) fn stopping() -> ErrorResponse {
    error(StatusCode::SERVICE_UNAVAILABLE, crate::STOPPING_MESSAGE)
}

/// The response when the read API is disabled. Grafana Agent sends it without an envelope.
pub(super) fn read_api_disabled() -> ErrorResponse {
    let text = "404 - config endpoint is disabled";
    (StatusCode::NOT_FOUND, text).into_response().into()
}

pub(super) fn not_found(name: &str) -> ErrorResponse {
    error(
        StatusCode::NOT_FOUND,
        &format!("configuration {name} does not exist"),
    )
}

pub(super) fn denied(denied: &Denial) -> ErrorResponse {
    let mut response = error(denied.status, &denied.reason);
    if denied.status == StatusCode::UNAUTHORIZED {
        let headers = response.0.headers_mut();
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

/// The response to an error of the configuration store. `operation` prefixes the message if the
/// store has failed.
pub(super) fn store_error(service: &Service, operation: &str, found: &StoreError) -> ErrorResponse {
    let status = match found {
        StoreError::NotConnected(_) if service.is_embedded => StatusCode::SERVICE_UNAVAILABLE,
        StoreError::NotConnected(_) => StatusCode::INTERNAL_SERVER_ERROR,
        StoreError::Unconfirmed(_) => StatusCode::SERVICE_UNAVAILABLE,
        StoreError::Conflict { .. } => StatusCode::PRECONDITION_FAILED,
        StoreError::Missing(_) => StatusCode::NOT_FOUND,
        StoreError::Refused(_) => StatusCode::BAD_REQUEST,
    };
    let text = match found {
        StoreError::NotConnected(_) | StoreError::Unconfirmed(_) | StoreError::Refused(_) => {
            format!("{operation}: {found}")
        }
        StoreError::Conflict { name, revision } => changes::conflict_message(name, *revision),
        StoreError::Missing(_) => found.to_string(),
    };
    error(status, &text)
}

/// The error response for rejected changes. The most serious error determines the status code.
pub(super) fn rejected_changes(found: &[ChangeError], is_batch: bool) -> ErrorResponse {
    let has = |kind| found.iter().any(|fault| fault.kind == kind);
    let status = if has(ChangeErrorKind::Invalid) {
        StatusCode::BAD_REQUEST
    } else if has(ChangeErrorKind::Conflict) {
        StatusCode::PRECONDITION_FAILED
    } else {
        StatusCode::NOT_FOUND
    };
    if !is_batch {
        let text = found.first().map_or("", |fault| &fault.reason);
        return error(status, text);
    }
    let named = found.iter().take(ERRORS_NAMED_MAX);
    let mut texts: Vec<String> = named
        .map(|fault| format!("{}: {}", fault.name, fault.reason))
        .collect();
    if found.len() > texts.len() {
        texts.push(format!("and {} more", found.len() - texts.len()));
    }
    let errors = found.iter().map(|fault| NamedError {
        name: fault.name.to_string(),
        error: fault.reason.clone(),
    });
    let view = ErrorView {
        error: format!("nothing was changed: {}", texts.join("; ")),
        errors: errors.collect(),
    };
    error_view(status, &view)
}
