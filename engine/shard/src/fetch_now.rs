//! Fetches a target once for a person to read, with the client and credentials of its scrapes.
//!
//! It has a connection and a thread of its own, so the target's scrapes are not touched.

use crate::mailbox::ClientKey;
use crate::recent::body_text;
use crate::scrapes::now;
use crate::targets::Host;
use ringscrape_client::credentials::Credentials;
use ringscrape_dns::hosts;
use ringscrape_exposition::Dialect;
use ringscrape_fetch::{
    Access, BodySink, FetchError, FetchRequest, FetchStats, Fetcher, FetcherLimits, Phase,
    RequestSettings, Transport,
};
use ringscrape_model::settings::{ScrapeProtocol, ScrapeRules};
use ringscrape_runtime::task;
use ringscrape_target::Target;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest that a fetch may take. Another node waits ten seconds for an answer.
const TIME_MAX: Duration = Duration::from_secs(8);
/// The fetch ends when the body has this size.
const BODY_BYTES_MAX: usize = 1 << 20;
/// How long an address is waited for, if there is another.
const CONNECT_TIME: Duration = Duration::from_secs(1);

/// What a target has answered.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Fetched {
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
pub(crate) async fn fetch(target: Arc<Target>) -> Fetched {
    let job = &target.scrape_config;
    assert!(!job.rules.is_stored(), "BUG: a stored job's body is quoted");
    let began = Instant::now();
    let deadline = began + TIME_MAX.min(Duration::from_millis(target.timeout_ms));
    let credentials = Credentials::for_scrapes(job.http_client.clone(), None);
    let mut response = Response::default();
    // As in a scrape, certificates are loaded for `http` only if a redirect or proxy needs them.
    for needs_tls in [target.is_https(), true] {
        let key = ClientKey {
            config: job.http_client.clone(),
            networks: None,
            needs_tls,
        };
        let access = crate::access::read(&key, &credentials);
        let access = match tokio::time::timeout_at(deadline.into(), access).await {
            Ok(access) => access.map_err(FetchError::Access),
            Err(_) => Err(FetchError::Timeout(Phase::Credentials)),
        };
        let target = target.clone();
        let fetched = task::blocking(move || {
            let mut response = Response::default();
            if let Err(error) = access.and_then(|one| response.fetch(&target, one, deadline)) {
                response.result = Some(Err(error));
            }
            response
        });
        response = fetched.await.unwrap_or_default();
        if response.result != Some(Err(FetchError::NeedsTls)) {
            break;
        }
    }
    Fetched {
        error: match response.result {
            Some(Err(error)) if error.cause() != CUT => error.to_string(),
            Some(_) => String::new(),
            None => "the fetch was given up".to_owned(),
        },
        body: body_text(&response.body, BODY_BYTES_MAX),
        is_cut: response.is_cut,
        duration_s: began.elapsed().as_secs_f64(),
    }
}

/// The cause of the error with which the rest of a long body is refused.
const CUT: &str = "cut";

#[derive(Default)]
struct Response {
    body: Vec<u8>,
    is_cut: bool,
    /// The host and port to which a redirect leads.
    unresolved: Option<(String, u16)>,
    result: Option<Result<FetchStats, FetchError>>,
}

impl Response {
    /// Blocks until the fetch has ended.
    fn fetch(
        &mut self,
        target: &Target,
        access: Arc<Access>,
        deadline: Instant,
    ) -> Result<(), FetchError> {
        let request = request(target, access)?;
        let url = target.url_parts();
        let (host, port) = match request.is_direct() {
            true => (url.host.as_str(), url.port),
            false => request.peer(),
        };
        let addresses = resolve(host, port, deadline).map_err(|reason| FetchError::Resolve {
            host: host.to_owned(),
            reason,
        })?;
        let mut fetcher = Fetcher::new(FetcherLimits::default()).map_err(failure)?;
        fetcher.start(0, Arc::new(request), addresses.into(), now(), self);
        let mut next_address_at = Instant::now() + CONNECT_TIME;
        while self.result.is_none() {
            if let Some((host, port)) = self.unresolved.take() {
                fetcher.resolved(0, &host, resolve(&host, port, deadline), now(), self);
            }
            let has_more = fetcher.poll(now(), self).map_err(failure)?;
            let time = Instant::now();
            if time >= deadline {
                fetcher.timeout(0, self);
                break;
            } else if time >= next_address_at {
                fetcher.try_next_address(0, now(), self);
                next_address_at = time + CONNECT_TIME;
            } else if !has_more && self.result.is_none() && self.unresolved.is_none() {
                let pause = deadline.min(next_address_at) - time;
                fetcher.wait(Some(pause), true).map_err(failure)?;
            }
        }
        Ok(())
    }

    fn keep(&mut self, bytes: &[u8]) {
        let room = BODY_BYTES_MAX - self.body.len();
        self.is_cut |= bytes.len() > room;
        self.body.extend(&bytes[..bytes.len().min(room)]);
    }
}

/// The request of a scrape, except that it asks for no protobuf, which nobody can read.
fn request(target: &Target, access: Arc<Access>) -> Result<FetchRequest, FetchError> {
    if let Some(reason) = &target.blocked {
        return Err(failure(reason));
    }
    let mut rules = ScrapeRules::clone(&target.scrape_config.rules);
    (rules.scrape_protocols).retain(|one| *one != ScrapeProtocol::PrometheusProto);
    let settings = Arc::new(RequestSettings::new(&rules, target.timeout_ms));
    let url = target.url_parts();
    let request = FetchRequest::new(&url.authority, &url.path_and_query, settings);
    request.map_err(failure)?.via(Transport {
        is_https: url.is_https(),
        unix_socket: url.unix_socket.clone(),
        access: Some(access),
    })
}

fn failure(error: impl ToString) -> FetchError {
    FetchError::Body {
        cause: "failed",
        message: error.to_string(),
    }
}

fn resolve(host: &str, port: u16, deadline: Instant) -> Result<Vec<SocketAddr>, String> {
    let name = match Host::new(host, port) {
        Host::Address(addresses) => return Ok(addresses.to_vec()),
        Host::Name(name) => name.host,
    };
    let (answer, answered) = std::sync::mpsc::channel();
    let limit = deadline.saturating_duration_since(Instant::now());
    hosts::look_up(
        name,
        None,
        limit,
        Box::new(move |one| drop(answer.send(one))),
    );
    let found = answered.recv_timeout(limit).or(Err("no answer in time"))?;
    let found = found.map_err(|error| error.to_string())?;
    Ok(found.with_port(port).collect())
}

impl BodySink for Response {
    fn head(&mut self, _: u32, _: Dialect) -> Result<(), FetchError> {
        self.body.clear();
        Ok(())
    }

    fn window(&mut self, _: u32, bytes: &[u8], _: bool) -> Result<usize, FetchError> {
        self.keep(bytes);
        let message = String::new();
        match self.is_cut {
            true => Err(FetchError::Body {
                cause: CUT,
                message,
            }),
            false => Ok(bytes.len()),
        }
    }

    fn error_body(&mut self, _: u32, bytes: &[u8]) {
        self.keep(bytes);
    }

    fn done(&mut self, _: u32, result: Result<FetchStats, FetchError>) {
        self.result = Some(result);
    }

    fn need_address(&mut self, _: u32, host: &str, port: u16) {
        self.unresolved = Some((host.to_owned(), port));
    }
}
