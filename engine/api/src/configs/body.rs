//! Reads a request body as text, with a size limit and a timeout.

use super::responses::{self, ErrorResponse};
use crate::admission::{BodyError, read_body};
use axum::body::Body;
use axum::http::StatusCode;
use axum::http::request::Parts;
use std::time::Duration;

/// Timeout for reading a body, since a slow client holds one of a limited number of connections.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the whole body as a string.
///
/// # Errors
/// The body is too long, too slow, truncated or not UTF-8.
pub(super) async fn text(
    head: &Parts,
    body: Body,
    bytes_max: u64,
) -> Result<String, ErrorResponse> {
    let read = read_body(&head.extensions, body, bytes_max, TIMEOUT).await;
    let bytes = read.map_err(|error| match error {
        BodyError::TooSlow => {
            let text = format!("the body did not arrive within {} s", TIMEOUT.as_secs());
            responses::error(StatusCode::REQUEST_TIMEOUT, &text)
        }
        BodyError::TooLong => {
            let text = format!("the body is longer than {bytes_max} bytes");
            responses::error(StatusCode::PAYLOAD_TOO_LARGE, &text)
        }
        BodyError::Broken(error) => {
            responses::bad_request(format!("cannot read the whole body: {error}"))
        }
    })?;
    String::from_utf8(bytes).map_err(|_| {
        responses::bad_request("could not unmarshal config: the body is not UTF-8".into())
    })
}
