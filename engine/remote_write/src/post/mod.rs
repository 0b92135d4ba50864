//! Posts the shards' requests to one endpoint and returns the responses to the shards.
//!
//! Each shard posts its own requests, over its own connections, in a task on its own thread
//! (`shared`). Requests reach that task through a bounded channel. The channels for responses need
//! no bound, because each request has only one response.
//!
//! The shards share the credentials, and the `limit` on requests in flight, which `pace` adapts. A
//! `Retry-After` pauses the requests of all shards, unless others have succeeded lately.
//!
//! The headers follow remote write 1.0, <https://prometheus.io/docs/specs/prw/remote_write_spec/>,
//! and 2.0, <https://prometheus.io/docs/specs/prw/remote_write_spec_2_0/>. With zstd, 1.0 uses the
//! headers of VictoriaMetrics' remote write protocol, which differs only in its compression.
//! `ringscrape_client` handles credentials, TLS, proxies and redirects.

mod failed;
mod gateways;
mod limit;
mod otlp;
pub(crate) mod pace;
pub(crate) mod renewal;
pub(crate) mod route;
pub(crate) mod shared;

use crate::compress::request::{Compression, Form, Message};
use crate::queue::Request;
use crate::queue::RequestId;
use crate::queue::outgoing::OutgoingRequest;
use crate::queue::retry::{SendResult, Written, retry_after_ms};
use http::header::{
    CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, USER_AGENT,
};
use pace::Pace;
use renewal::Renewal;
use ringscrape_client::{Client, explain, reach};
use ringscrape_model::otlp::{Otlp, Transport};
use ringscrape_model::routing::Tenants;
use ringscrape_model::settings::EndpointConfig;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::mpsc;
use tokio::time::timeout_at;
use url::Url;

pub use crate::compat::posting::ShardRequest;

/// The most bytes of a response body that are read.
const RESPONSE_BYTES_MAX: usize = 8 << 10;
/// `Content-Type` of a 2.0 message.
const CONTENT_TYPE_V2: &str = "application/x-protobuf;proto=io.prometheus.write.v2.Request";

/// A message to a shard from the task that sends an endpoint's requests.
#[derive(Debug)]
pub enum PosterReply {
    /// A request has ended.
    Ended {
        /// The id that the shard gave the request.
        id: RequestId,
        /// The response, or why there is none.
        result: SendResult,
        /// The duration of the request in microseconds.
        elapsed_us: u64,
    },
    /// How many requests may be in flight from now on.
    Allowance {
        /// How many requests the shard may have under way. It assumes 1 until it is told.
        requests: u32,
        /// The limit on requests in flight for all shards together.
        bound: u32,
    },
}

/// An error in an endpoint's settings that prevents sending any request.
#[derive(Debug, thiserror::Error)]
pub enum PostError {
    /// The URL cannot be used.
    #[error("cannot send to remote_write url of endpoint {identity:?}: {reason}")]
    Url {
        /// The endpoint's identity.
        identity: String,
        /// Why the URL is unusable.
        reason: String,
    },
    /// A header cannot be used.
    #[error("cannot send header {name:?} of endpoint {identity:?}: not a valid name or value")]
    Header {
        /// The endpoint's identity.
        identity: String,
        /// The header's name.
        name: String,
    },
    /// The HTTP client could not be created. This error is never returned, because the client is
    /// created on first use; it is kept for API compatibility.
    #[error("cannot start the HTTP client: {0}")]
    Client(#[source] std::io::Error),
}

/// Sends the requests of all shards to one endpoint.
#[derive(Debug)]
pub struct Poster {
    call: Arc<EndpointClient>,
    pace: Pace,
    reporter: Option<FormReporter>,
    route: Option<Arc<dyn route::Route>>,
}

/// Reports the negotiated protocol version and compression, so that they are saved across restarts.
#[derive(Debug)]
struct FormReporter {
    /// The key under which the protocol version and compression are saved.
    key: String,
    last: Option<Form>,
    to: mpsc::UnboundedSender<(String, Form)>,
}

/// The HTTP client and settings shared by all requests to one endpoint.
#[derive(Debug)]
struct EndpointClient {
    client: Client,
    url: Url,
    otlp: Option<Otlp>,
    headers: HeaderMap,
    timeout: Duration,
    /// The URL to show in logs, set only with `failed_request_logging`.
    log_url: Option<String>,
    /// Set with `tenant`.
    tenant_header: Option<HeaderName>,
    began: Instant,
    /// Decides when failures call for new connections or a new token.
    renewal: Mutex<Renewal>,
    gateways: Mutex<gateways::Gateways>,
}

impl Poster {
    /// Creates the sender of `endpoint`'s requests. `version` goes into the User-Agent header.
    ///
    /// # Errors
    /// A URL that is not http or https, or a header that HTTP does not allow. Neither error text
    /// holds credentials.
    #[doc(hidden)]
    pub fn for_endpoint(endpoint: &EndpointConfig, version: &str) -> Result<Self, PostError> {
        let bad_url = |reason: &str| PostError::Url {
            identity: endpoint.identity.clone(),
            reason: reason.to_owned(),
        };
        let mut url = Url::parse(&endpoint.url).map_err(|error| bad_url(&error.to_string()))?;
        if !["http", "https"].contains(&url.scheme()) {
            return Err(bad_url("it must begin with http:// or https://"));
        }
        if let Some(networks) = &endpoint.networks {
            reach::check(networks, &url).map_err(|reason| bad_url(&reason))?;
        }
        let mut headers = HeaderMap::new();
        for (name, value) in &endpoint.headers {
            let bad_header = || PostError::Header {
                identity: endpoint.identity.clone(),
                name: name.clone(),
            };
            let key = HeaderName::from_bytes(name.as_bytes()).map_err(|_| bad_header())?;
            let mut value = HeaderValue::from_str(value).map_err(|_| bad_header())?;
            value.set_sensitive(true);
            headers.append(key, value);
        }
        // The protocol's headers override configured ones.
        headers.insert(
            CONTENT_TYPE,
            HeaderValue::from_static("application/x-protobuf"),
        );
        if let Ok(agent) = HeaderValue::from_str(&format!("ringscrape/{version}")) {
            headers.insert(USER_AGENT, agent);
        }
        let tenants = endpoint.routing.tenants.as_ref();
        let tenant_header = tenants.map(|Tenants { header, .. }| {
            HeaderName::from_bytes(header.as_bytes()).map_err(|_| PostError::Header {
                identity: endpoint.identity.clone(),
                name: header.clone(),
            })
        });
        let queue = &endpoint.queue;
        let requests_min = match tenants {
            Some(_) => queue.requests_in_flight_max,
            None => queue.requests_in_flight_min,
        };
        let mut client = Client::new(endpoint.http_client.clone(), endpoint.networks.clone());
        if let Some(settings) = endpoint.otlp {
            otlp::complete_url(&mut url, settings);
            if settings.transport == Transport::Grpc {
                client = client.with_only_http2();
                // The header allows at most eight digits.
                let timeout = format!("{}m", endpoint.remote_timeout_ms.clamp(1, 99_999_999));
                headers.insert("grpc-timeout", timeout.parse().expect("BUG: not ASCII"));
            }
        }
        Ok(Self {
            call: Arc::new(EndpointClient {
                client,
                began: Instant::now(),
                renewal: Mutex::default(),
                gateways: Mutex::default(),
                url,
                otlp: endpoint.otlp,
                headers,
                tenant_header: tenant_header.transpose()?,
                timeout: Duration::from_millis(endpoint.remote_timeout_ms.max(1)),
                log_url: endpoint
                    .failed_request_logging
                    .then(|| endpoint.display_url()),
            }),
            pace: Pace::new(requests_min, queue.requests_in_flight_max)
                .with_timeout(endpoint.remote_timeout_ms),
            reporter: None,
            route: None,
        })
    }

    /// Reports the negotiated protocol version and compression to `to`, under `key`, whenever they
    /// differ from `last`.
    pub fn tell_form(
        &mut self,
        key: String,
        last: Option<Form>,
        to: mpsc::UnboundedSender<(String, Form)>,
    ) {
        self.reporter = Some(FormReporter { key, last, to });
    }
}

impl EndpointClient {
    async fn post(&self, outgoing: OutgoingRequest) -> SendResult {
        let request = &outgoing.request;
        let mut headers = self.headers.clone();
        // Only the empty request that tests the connection has no tenant.
        if let Some(name) = &self.tenant_header
            && let Some(tenant) = &outgoing.tenant
            && let Ok(value) = HeaderValue::from_str(tenant)
        {
            headers.insert(name, value);
        }
        let started_ms = self.began.elapsed().as_millis() as u64;
        let result = match self.otlp.filter(|otlp| otlp.spreads_targets) {
            Some(otlp) => Box::pin(self.post_to_gateways(&outgoing, headers, otlp.encoding)).await,
            None => self.send_once(request, headers, None).await,
        };
        if failed::is_failure(&result) {
            self.renew(request.attempt, &result, started_ms);
            if let Some(url) = &self.log_url {
                failed::log(url, self.otlp, request, &result);
            }
        }
        result
    }

    fn renew(&self, attempt: u32, result: &SendResult, started_ms: u64) {
        let now_ms = self.began.elapsed().as_millis() as u64;
        let mut renewal = self.renewal.lock().unwrap_or_else(PoisonError::into_inner);
        if renewal.should_reconnect(attempt, result, started_ms..now_ms) {
            self.client.forget_connections();
        }
        if renewal.should_renew_token(attempt, result, now_ms) {
            self.client.renew_token();
        }
    }

    async fn send_once(
        &self,
        to_send: &Request,
        mut headers: HeaderMap,
        address: Option<SocketAddr>,
    ) -> SendResult {
        let form = to_send.form;
        let body = match self.otlp {
            Some(settings) => otlp::frame(&to_send.body, settings, &mut headers),
            None => {
                set_form_headers(form, &mut headers);
                to_send.body.clone()
            }
        };
        if to_send.attempt > 0 {
            headers.append("retry-attempt", to_send.attempt.into());
        }
        let request = ringscrape_client::Request {
            method: http::Method::POST,
            url: self.url.clone(),
            headers,
            body,
        };
        let deadline = tokio::time::Instant::now() + self.timeout;
        let sending = Box::pin(self.client.send_to(request, address));
        let mut response = match timeout_at(deadline, sending).await {
            Ok(Ok(response)) => response,
            Ok(Err(failure)) if failure.may_have_arrived => {
                return SendResult::Failed(failure.message);
            }
            Ok(Err(failure)) => return SendResult::Unreached(failure.message),
            Err(_) => return SendResult::TimedOut,
        };
        let mut code = response.status.as_u16();
        let mut retry_after_ms = response
            .header("retry-after")
            .and_then(|value| retry_after_ms(value, unix_ms()));
        // Ignore the `X-Prometheus-Remote-Write-*-Written` headers for remote write 1.0, which does
        // not define them.
        let mut written = match form.message {
            Message::V1 => None,
            Message::V2 => parse_written_headers(&response.headers),
        };
        // Reading a short body to its end keeps the connection usable. The status counts even if
        // the body never arrives.
        let mut reply = Vec::new();
        let bytes_max = self
            .otlp
            .map_or(RESPONSE_BYTES_MAX, |_| otlp::RESPONSE_BYTES_MAX);
        let read = timeout_at(deadline, response.read(&mut reply, bytes_max)).await;
        let of_otlp = self
            .otlp
            .map(|settings| otlp::parse_response(&response, &reply, settings));
        let reply = String::from_utf8_lossy(&reply);
        // A 400 that complains about TLS, as when plain HTTP is sent to an HTTPS port, is not
        // caused by the samples, so they must not be dropped.
        if let Some(advice) = explain::tls_complaint(code, &reply) {
            return SendResult::Unreached(advice.to_owned());
        }
        if code / 100 == 2 && is_html(response.header("content-type"), &reply) {
            let advice = "the response is a page of HTML: check `url` and the credentials";
            return SendResult::Failed(advice.to_owned());
        }
        let text = match (of_otlp, read) {
            (None, _) => self.client.redacted(&response, reply.trim()),
            (Some(Some(mut own)), _) => {
                code = own.code;
                written = None;
                retry_after_ms = own.retry_after_ms.or(retry_after_ms);
                own.message = self.client.redacted(&response, &own.message);
                own.message
                    .truncate(own.message.floor_char_boundary(RESPONSE_BYTES_MAX));
                own.into_text()
            }
            (Some(None), Err(_)) => return SendResult::TimedOut,
            (Some(None), Ok(read)) => {
                let advice = "the response has no grpc-status: check `url` and `protocol`";
                return SendResult::Failed(read.err().unwrap_or_else(|| advice.to_owned()));
            }
        };
        let reason = match self.client.advice(&response) {
            Some(advice) if text.is_empty() => advice,
            Some(advice) => format!("{advice}: {text}"),
            None => text,
        };
        SendResult::Status {
            code,
            retry_after_ms,
            reason,
            written,
        }
    }
}

/// Whether a response is a web page, such as a proxy's login form. The type alone does not tell,
/// because some frameworks give it to every response.
fn is_html(content_type: Option<&str>, body: &str) -> bool {
    let text = body.trim_start_matches('\u{feff}').trim().to_lowercase();
    let is_declared = content_type.is_some_and(|kind| kind.contains("html"));
    text.starts_with('<') && (is_declared || text.contains("<html"))
}

/// Sets the headers that declare the version and compression of remote write.
fn set_form_headers(form: Form, headers: &mut HeaderMap) {
    let (version_name, version) = match (form.message, form.compression) {
        (Message::V2, _) => ("x-prometheus-remote-write-version", "2.0.0"),
        (Message::V1, Compression::Snappy) => ("x-prometheus-remote-write-version", "0.1.0"),
        (Message::V1, Compression::Zstd) => ("x-victoriametrics-remote-write-version", "1"),
    };
    let version_name = HeaderName::from_static(version_name);
    headers.insert(version_name, HeaderValue::from_static(version));
    if form.message == Message::V2 {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE_V2));
    }
    let encoding = HeaderValue::from_static(form.compression.name());
    headers.insert(CONTENT_ENCODING, encoding);
}

/// Parses the `X-Prometheus-Remote-Write-*-Written` headers. Returns `None` if all are absent.
fn parse_written_headers(headers: &HeaderMap) -> Option<Written> {
    let number = |name| {
        let text = headers.get(name)?.to_str().ok()?;
        text.trim().parse::<u64>().ok()
    };
    let samples = number("x-prometheus-remote-write-samples-written");
    let histograms = number("x-prometheus-remote-write-histograms-written");
    let exemplars = number("x-prometheus-remote-write-exemplars-written");
    samples.or(histograms).or(exemplars)?;
    Some(Written {
        samples: samples.unwrap_or_default(),
        histograms: histograms.unwrap_or_default(),
        exemplars: exemplars.unwrap_or_default(),
    })
}

#[allow(clippy::disallowed_methods)] // `Retry-After` may be a date.
fn unix_ms() -> i64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as i64)
}
