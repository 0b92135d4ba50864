//! Fetches one target on a connection of its own, and blocks until that has ended.

use crate::scraping::now;
use crate::targets::Host;
use ringscrape_dns::hosts;
use ringscrape_exposition::Dialect;
use ringscrape_fetch::{
    Access, BodySink, FetchError, FetchRequest, FetchStats, Fetcher, FetcherLimits,
    RequestSettings, Transport,
};
use ringscrape_model::settings::ScrapeRules;
use ringscrape_target::Target;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to wait for a connection to one address before trying the next.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Consumes the body of a response, like a `BodySink`.
pub(super) trait BodyConsumer {
    fn begin(&mut self, dialect: Dialect);
    /// Returns the number of bytes consumed.
    fn read(&mut self, bytes: &[u8], is_last: bool) -> Result<usize, FetchError>;
    /// Takes a part of the body that came with an error status.
    fn read_error(&mut self, _bytes: &[u8]) {}
}

/// Sends `target` the request of a scrape with `rules`.
pub(super) fn fetch(
    target: &Target,
    rules: &ScrapeRules,
    access: Arc<Access>,
    deadline: Instant,
    body: &mut dyn BodyConsumer,
) -> Result<FetchStats, FetchError> {
    if let Some(reason) = &target.blocked {
        return Err(failure(reason));
    }
    let url = target.url_parts();
    let settings = Arc::new(RequestSettings::new(rules, target.timeout_ms));
    let request = FetchRequest::new(&url.authority, &url.path_and_query, settings);
    let request = request.map_err(failure)?.via(Transport {
        is_https: url.is_https(),
        unix_socket: url.unix_socket.clone(),
        access: Some(access),
    })?;
    let (host, port) = match request.is_direct() {
        true => (url.host.as_str(), url.port),
        false => request.peer(),
    };
    let addresses = resolve(host, port, deadline).map_err(|reason| FetchError::Resolve {
        host: host.to_owned(),
        reason,
    })?;
    let sink = &mut FetchSink {
        body,
        unresolved: None,
        result: None,
    };
    let mut fetcher = Fetcher::new(FetcherLimits::default()).map_err(failure)?;
    fetcher.start(0, Arc::new(request), addresses.into(), now(), sink);
    let mut next_address_at = Instant::now() + CONNECT_TIMEOUT;
    while sink.result.is_none() {
        if let Some((host, port)) = sink.unresolved.take() {
            fetcher.resolved(0, &host, resolve(&host, port, deadline), now(), sink);
        }
        let has_more = fetcher.poll(now(), sink).map_err(failure)?;
        let time = Instant::now();
        if time >= deadline {
            fetcher.timeout(0, sink);
            break;
        } else if time >= next_address_at {
            fetcher.try_next_address(0, now(), sink);
            next_address_at = time + CONNECT_TIMEOUT;
        } else if !has_more && sink.result.is_none() && sink.unresolved.is_none() {
            let pause = deadline.min(next_address_at) - time;
            fetcher.wait(Some(pause), true).map_err(failure)?;
        }
    }
    let result = sink.result.take();
    result.unwrap_or_else(|| Err(failure("the fetch was given up")))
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
    let (reply, response) = std::sync::mpsc::channel();
    let limit = deadline.saturating_duration_since(Instant::now());
    hosts::look_up(
        name,
        None,
        limit,
        Box::new(move |result| drop(reply.send(result))),
    );
    let found = response
        .recv_timeout(limit)
        .or(Err("no response in time"))?;
    let found = found.map_err(|error| error.to_string())?;
    Ok(found.with_port(port).collect())
}

struct FetchSink<'a> {
    body: &'a mut dyn BodyConsumer,
    /// The host and port of a redirect, which must be resolved.
    unresolved: Option<(String, u16)>,
    result: Option<Result<FetchStats, FetchError>>,
}

impl BodySink for FetchSink<'_> {
    fn head(&mut self, _: u32, dialect: Dialect) -> Result<(), FetchError> {
        self.body.begin(dialect);
        Ok(())
    }

    fn window(&mut self, _: u32, bytes: &[u8], is_last: bool) -> Result<usize, FetchError> {
        self.body.read(bytes, is_last)
    }

    fn error_body(&mut self, _: u32, bytes: &[u8]) {
        self.body.read_error(bytes);
    }

    fn done(&mut self, _: u32, result: Result<FetchStats, FetchError>) {
        self.result = Some(result);
    }

    fn need_address(&mut self, _: u32, host: &str, port: u16) {
        self.unresolved = Some((host.to_owned(), port));
    }
}
