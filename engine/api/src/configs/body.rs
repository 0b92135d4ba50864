//! Reads a request body as text, with a size limit and a timeout.

use super::answers::{self, Refusal};
use axum::body::Body;
use axum::http::StatusCode;
use futures_util::StreamExt;
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for reading a body, since a slow client holds one of a limited number of connections.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the whole body as a string.
///
/// # Errors
/// The body is too long, too slow, truncated or not UTF-8.
pub(super) async fn text(body: Body, bytes_max: u64) -> Result<String, Refusal> {
    let read = timeout(TIMEOUT, read(body, bytes_max)).await;
    read.unwrap_or_else(|_| {
        let text = format!("the body did not arrive within {} s", TIMEOUT.as_secs());
        Err(answers::error(StatusCode::REQUEST_TIMEOUT, &text))
    })
}

async fn read(body: Body, bytes_max: u64) -> Result<String, Refusal> {
    let mut bytes = Vec::new();
    let mut parts = body.into_data_stream();
    while let Some(part) = parts.next().await {
        let part = part.map_err(|error| {
            answers::bad_request(format!("cannot read the whole body: {error}"))
        })?;
        if (bytes.len() + part.len()) as u64 > bytes_max {
            let text = format!("the body is longer than {bytes_max} bytes");
            return Err(answers::error(StatusCode::PAYLOAD_TOO_LARGE, &text));
        }
        bytes.extend_from_slice(&part);
    }
    String::from_utf8(bytes).map_err(|_| {
        answers::bad_request("could not unmarshal config: the body is not UTF-8".into())
    })
}
