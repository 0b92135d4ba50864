//! Fetches a target once for a person to read, with the client and credentials of its scrapes.
//!
//! It has a connection and a thread of its own, so the target's scrapes are not affected.

use super::blocking_fetch::{self, BodyConsumer};
use crate::interface::ClientKey;
use crate::targets::recent::body_text;
use ringscrape_client::credentials::Credentials;
use ringscrape_exposition::Dialect;
use ringscrape_fetch::{FetchError, Phase};
use ringscrape_model::settings::{ScrapeProtocol, ScrapeRules};
use ringscrape_runtime::task;
use ringscrape_target::Target;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest that a fetch may take. Another node waits ten seconds for a response.
const FETCH_TIMEOUT: Duration = Duration::from_secs(8);
/// The fetch ends when the body has this size.
const BODY_BYTES_MAX: usize = 1 << 20;

/// A target's response, for display.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RawBody {
    /// Why the fetch has failed; empty if it has not. The body is not parsed.
    pub error: String,
    /// The uncompressed body, or its start.
    pub body: String,
    /// Whether the body was too long to be shown whole.
    pub is_cut: bool,
    /// How long the fetch took.
    pub duration_s: f64,
}

/// Fetches `target`, whose job must not be of a stored configuration.
pub(super) async fn fetch(target: Arc<Target>) -> RawBody {
    let job = &target.scrape_config;
    assert!(!job.rules.is_stored(), "BUG: a stored job's body is quoted");
    let began = Instant::now();
    let deadline = began + FETCH_TIMEOUT.min(Duration::from_millis(target.timeout_ms));
    let credentials = Credentials::for_scrapes(job.http_client.clone(), None);
    let mut response = Response::default();
    // As in a scrape, certificates are loaded for `http` only if a redirect or proxy needs them.
    for needs_tls in [target.is_https(), true] {
        let key = ClientKey {
            config: job.http_client.clone(),
            networks: None,
            needs_tls,
        };
        let access = crate::scraping::access::read(&key, &credentials);
        let access = match tokio::time::timeout_at(deadline.into(), access).await {
            Ok(access) => access.map_err(FetchError::Access),
            Err(_) => Err(FetchError::Timeout(Phase::Credentials)),
        };
        let target = target.clone();
        let fetched = task::blocking(move || {
            let mut response = Response::default();
            // The body is for a person to read, so do not ask for protobuf.
            let mut rules = ScrapeRules::clone(&target.scrape_config.rules);
            rules
                .scrape_protocols
                .retain(|protocol| *protocol != ScrapeProtocol::PrometheusProto);
            let result = access.and_then(|access| {
                blocking_fetch::fetch(&target, &rules, access, deadline, &mut response)
            });
            response.result = Some(result.map(drop));
            response
        });
        response = fetched.await.unwrap_or_default();
        if response.result != Some(Err(FetchError::NeedsTls)) {
            break;
        }
    }
    RawBody {
        error: match response.result {
            Some(Err(error)) if error.cause() != TRUNCATED_CAUSE => error.to_string(),
            Some(_) => String::new(),
            None => "the fetch was given up".to_owned(),
        },
        body: body_text(&response.body, BODY_BYTES_MAX),
        is_cut: response.is_cut,
        duration_s: began.elapsed().as_secs_f64(),
    }
}

/// The cause of the error that aborts the fetch of a body that is too long.
const TRUNCATED_CAUSE: &str = "cut";

#[derive(Default)]
struct Response {
    body: Vec<u8>,
    is_cut: bool,
    result: Option<Result<(), FetchError>>,
}

impl Response {
    fn keep(&mut self, bytes: &[u8]) {
        let capacity = BODY_BYTES_MAX - self.body.len();
        self.is_cut |= bytes.len() > capacity;
        self.body.extend(&bytes[..bytes.len().min(capacity)]);
    }
}

impl BodyConsumer for Response {
    fn begin(&mut self, _: Dialect) {
        self.body.clear();
    }

    fn read(&mut self, bytes: &[u8], _: bool) -> Result<usize, FetchError> {
        self.keep(bytes);
        let message = String::new();
        match self.is_cut {
            true => Err(FetchError::Body {
                cause: TRUNCATED_CAUSE,
                message,
            }),
            false => Ok(bytes.len()),
        }
    }

    fn read_error(&mut self, bytes: &[u8]) {
        self.keep(bytes);
    }
}
