//! The HTTP API client for discovery providers, with pagination and limits on size and time.

use crate::error::{Error, Result};
use crate::json::Json;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method};
use ringscrape_client::{Client, Request, Response};
use ringscrape_model::http_client::{Secret, is_secret_header};
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::timeout;
use url::{Position, Url};

/// A list with more pages than this is assumed to be endless.
pub const PAGES_MAX: usize = 10_000;
/// The size limit for a response, and for all pages of a list together.
const BYTES_MAX: usize = 256 << 20;
/// The response size limit for scrape configurations that were submitted through the scraping
/// service's API.
const STORED_BYTES_MAX: usize = 16 << 20;
/// The most concurrent API calls of one discovery source, regardless of its settings.
const CALLS_MAX: usize = 32;
/// Limits for an error response: the bytes read, the time to read them and the characters quoted.
const ERROR_BODY_BYTES_MAX: usize = 16 << 10;
const ERROR_BODY_TIMEOUT: Duration = Duration::from_secs(5);
const QUOTED_CHARACTERS: usize = 300;

/// A client of one API. Clones share their connections.
#[derive(Clone)]
pub struct Api {
    client: Arc<Client>,
    base: String,
    headers: Vec<(String, Secret)>,
    timeout: Duration,
    is_stored: bool,
    /// The remaining byte budget for all responses of the current refresh.
    budget: Arc<AtomicI64>,
    /// In tests, the origin to which all requests are diverted.
    origin_override: Option<String>,
}

/// A complete response with a 2xx status.
#[derive(Debug)]
pub struct Answer {
    /// The header fields.
    pub headers: HeaderMap,
    /// The whole body.
    pub body: Vec<u8>,
    request_line: String,
}

impl Answer {
    /// Parses the body.
    pub fn json(&self) -> Result<Value> {
        serde_json::from_slice(&self.body).map_err(|cause| {
            format!("{}: the response is not JSON: {cause}", self.request_line).into()
        })
    }

    /// Parses a body that must be a list or null, so that an error object is not mistaken for an
    /// empty list.
    pub fn list(&self) -> Result<Vec<Value>> {
        match self.json()? {
            Value::Array(items) => Ok(items),
            Value::Null => Ok(Vec::new()),
            _ => Err(format!("{}: the response is not a list", self.request_line).into()),
        }
    }

    /// The value of a header field, empty if there is none.
    pub fn header(&self, name: &str) -> &str {
        self.headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    }
}

/// How an API points to the next page.
#[derive(Debug, Clone, Copy)]
pub enum Next {
    /// A page token: the JSON path at which the response has it, and the query parameter to send it
    /// in.
    Token(&'static str, &'static str),
    /// The JSON path at which the response has the next page's URL, which must be on the same
    /// server.
    Link(&'static str),
    /// A `page` parameter that counts from 1. The function gets the response, its page number and
    /// the number of items so far, and returns whether there are more. An empty page is the last.
    Page(fn(&Value, u64, usize) -> bool),
}

// The futures are boxed so that they are compiled once here, not again in each provider.
impl Api {
    pub(crate) fn new(
        base: &str,
        client: Client,
        is_stored: bool,
        budget: Arc<AtomicI64>,
        diversion: Option<String>,
    ) -> Self {
        Self {
            client: Arc::new(client),
            base: base.to_owned(),
            headers: Vec::new(),
            timeout: Duration::from_secs(60),
            is_stored,
            budget,
            origin_override: diversion,
        }
    }

    /// Sets a header field of every request; an empty value removes it.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers
            .retain(|(other, _)| !other.eq_ignore_ascii_case(name));
        if !value.is_empty() {
            self.headers.push((name.to_owned(), Secret::new(value)));
        }
        self
    }

    /// Sets the time limit of each request, a minute by default.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns a copy that sends its requests through `client`, and so over separate connections.
    pub fn through(&self, client: Client) -> Self {
        Self {
            client: Arc::new(client),
            ..self.clone()
        }
    }

    /// Returns a copy of this client with another base URL.
    pub fn at(&self, base: &str) -> Self {
        Self {
            base: base.to_owned(),
            ..self.clone()
        }
    }

    /// Builds a GET request. `path` is relative to the base URL, or is an absolute URL. Parameters
    /// with an empty value are left out.
    pub fn request(&self, path: &str, query: &[(&str, &str)]) -> Result<Request> {
        let mut request = if path.starts_with("http://") || path.starts_with("https://") {
            Request::get(path)?
        } else if path.starts_with('/') {
            Request::get(&[self.base.trim_end_matches('/'), path].concat())?
        } else {
            Request::get(&[&self.base, path].concat())?
        };
        for (name, value) in query.iter().filter(|(_, value)| !value.is_empty()) {
            request.url.query_pairs_mut().append_pair(name, value);
        }
        for (name, value) in &self.headers {
            request.add(name, value.expose(), is_secret_header(name))?;
        }
        if !request.headers.contains_key("accept") {
            request.add("Accept", "application/json", false)?;
        }
        Ok(request)
    }

    /// Gets a JSON document.
    pub fn get(&self, path: &str, query: &[(&str, &str)]) -> BoxFuture<'_, Result<Value>> {
        let request = self.request(path, query);
        Box::pin(async { self.send(request?).await?.json() })
    }

    /// Gets a JSON document that must be a list.
    pub fn list(&self, path: &str, query: &[(&str, &str)]) -> BoxFuture<'_, Result<Vec<Value>>> {
        let request = self.request(path, query);
        Box::pin(async { self.send(request?).await?.list() })
    }

    /// Builds a POST request. The body is JSON unless [`Api::header`] has set a `Content-Type`.
    pub fn post_request(&self, path: &str, body: String) -> Result<Request> {
        let mut request = self.request(path, &[])?;
        request.method = Method::POST;
        request.body = body.into();
        let json = HeaderValue::from_static("application/json");
        request.headers.entry(CONTENT_TYPE).or_insert(json);
        Ok(request)
    }

    /// Posts a JSON document and parses the response.
    pub fn post(&self, path: &str, body: &Value) -> BoxFuture<'_, Result<Value>> {
        let request = self.post_request(path, body.to_string());
        Box::pin(async { self.send(request?).await?.json() })
    }

    /// Fetches all pages, and concatenates the lists found at the JSON path `items`.
    pub fn pages(
        &self,
        path: &str,
        query: &[(&str, &str)],
        items: &str,
        next: Next,
    ) -> BoxFuture<'_, Result<Vec<Value>>> {
        let first = self.request(path, query);
        let items = items.to_owned();
        Box::pin(async move { self.follow_pages(first?, &items, next).await })
    }

    async fn follow_pages(&self, first: Request, items: &str, next: Next) -> Result<Vec<Value>> {
        let with = |name: &str, value: &str| {
            let mut url = first.url.clone();
            url.query_pairs_mut().append_pair(name, value);
            (!value.is_empty()).then_some(url)
        };
        let mut url = match next {
            Next::Page(_) => with("page", "1"),
            _ => Some(first.url.clone()),
        };
        let mut all = Vec::new();
        let mut bytes = 0;
        let mut page = 0;
        while let Some(current) = url {
            let response = self
                .send(Request {
                    url: current.clone(),
                    ..first.clone()
                })
                .await?;
            let document = response.json()?;
            let found = document.items(items);
            all.extend_from_slice(found);
            bytes += response.body.len();
            page += 1;
            url = match next {
                Next::Token(path, name) => with(name, &document.text(path)),
                Next::Link(path) => self.link(&current, &document.text(path))?,
                Next::Page(has_more) => with("page", &(page + 1).to_string())
                    .filter(|_| !found.is_empty() && has_more(&document, page, all.len())),
            };
            if url == Some(current) || page > PAGES_MAX as u64 || bytes > self.bytes_max() {
                let line = response.request_line;
                return Err(format!("{line}: no end after {page} pages and {bytes} bytes").into());
            }
        }
        Ok(all)
    }

    /// Resolves a next-page link. Links to another server are rejected, as they would leak
    /// credentials.
    fn link(&self, current: &Url, link: &str) -> Result<Option<Url>> {
        let is_diverted = self
            .origin_override
            .as_ref()
            .is_some_and(|origin| link.starts_with(origin));
        match current.join(link) {
            _ if link.is_empty() => Ok(None),
            Ok(url) if url.origin() == current.origin() || is_diverted => Ok(Some(url)),
            _ => Err("the link to the next page leads to another server".into()),
        }
    }

    /// Sends a request and reads the whole response. A status other than 2xx is an error.
    pub fn send(&self, request: Request) -> BoxFuture<'_, Result<Answer>> {
        Box::pin(async move {
            let request_line = request_line(&request);
            let began = std::time::Instant::now();
            let mut response = self.open(request).await?;
            let mut body = Vec::new();
            let left = self.timeout.saturating_sub(began.elapsed());
            let cause = match timeout(left, response.read(&mut body, self.bytes_max())).await {
                Ok(Ok(true)) if !self.charge(body.len()) => {
                    "the responses of this refresh are too large together".to_owned()
                }
                Ok(Ok(true)) => {
                    return Ok(Answer {
                        headers: response.headers,
                        body,
                        request_line,
                    });
                }
                Ok(Ok(false)) => format!("the response is larger than {} bytes", self.bytes_max()),
                Ok(Err(cause)) => cause,
                Err(_) => format!("no complete response within {:?}", self.timeout),
            };
            Err(format!("{request_line}: {cause}").into())
        })
    }

    /// Like [`Api::send`], but leaves reading the body to the caller.
    pub fn open(&self, mut request: Request) -> BoxFuture<'_, Result<Response>> {
        Box::pin(async move {
            let line = request_line(&request);
            // The body may contain a password. Requests with a sensitive header are never
            // redirected to another host, so mark `Content-Type` as sensitive.
            if let Some(content_type) = request.headers.get_mut(CONTENT_TYPE) {
                content_type.set_sensitive(true);
            }
            if let Some(origin) = &self.origin_override {
                request.add(
                    "x-origin",
                    &request.url.origin().ascii_serialization(),
                    false,
                )?;
                request.url =
                    Request::get(&[origin, &request.url[Position::BeforePath..]].concat())?.url;
            }
            match timeout(self.timeout, self.client.send(request)).await {
                Ok(Ok(response)) if response.status.is_success() => Ok(response),
                Ok(Ok(response)) => Err(self.status_error(&line, response).await),
                Ok(Err(failure)) => Err(format!("{line}: {}", failure.message).into()),
                Err(_) => Err(format!("{line}: no response within {:?}", self.timeout).into()),
            }
        })
    }

    async fn status_error(&self, line: &str, mut response: Response) -> Error {
        let mut message = format!("{line}: the response is {}", response.status);
        let status = response.status.as_u16();
        if matches!(status, 401 | 403) {
            message.push_str(" (check the credentials and their permissions)");
        }
        let mut body = Vec::new();
        let _ = timeout(
            ERROR_BODY_TIMEOUT,
            response.read(&mut body, ERROR_BODY_BYTES_MAX),
        )
        .await;
        let text = self
            .client
            .redacted(&response, String::from_utf8_lossy(&body).trim());
        // Quote the body, unless the configuration was submitted through the scraping service's
        // API: its author must not see responses sent to this node.
        if !self.is_stored && !text.is_empty() {
            message.push_str(": ");
            message.extend(text.chars().take(QUOTED_CHARACTERS));
        }
        let seconds = response
            .header("retry-after")
            .and_then(|text| text.parse().ok());
        Error {
            message,
            status: Some(status),
            // Most AWS services signal throttling with status 400.
            is_temporary: matches!(status, 429 | 500..)
                || (status == 400 && text.contains("Throttling")),
            retry_after: seconds.map(Duration::from_secs),
        }
    }

    /// Deducts `bytes` from the refresh's budget. Returns false if the budget is exceeded.
    fn charge(&self, bytes: usize) -> bool {
        self.budget.fetch_sub(bytes as i64, Relaxed) >= bytes as i64
    }

    /// The size limit for a response, and for all pages of a list together.
    pub fn bytes_max(&self) -> usize {
        if self.is_stored {
            STORED_BYTES_MAX
        } else {
            BYTES_MAX
        }
    }
}

/// Method and URL for messages, without user, password and query.
fn request_line(request: &Request) -> String {
    let method = &request.method;
    let url = &request.url;
    format!(
        "{method} {}://{}",
        url.scheme(),
        &url[Position::BeforeHost..Position::AfterPath]
    )
}

/// Runs at most `limit` calls at once, and returns their results in order or the first error.
pub fn concurrently<'a>(
    limit: usize,
    calls: Vec<BoxFuture<'a, Result<Value>>>,
) -> BoxFuture<'a, Result<Vec<Value>>> {
    Box::pin(
        stream::iter(calls)
            .buffered(limit.clamp(1, CALLS_MAX))
            .try_collect(),
    )
}
