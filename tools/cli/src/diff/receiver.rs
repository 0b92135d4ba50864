//! Asks a receiver's Prometheus query API for its current series.

use clap::Args;
use http::Method;
use ringscrape_client::{Client, Request};
use ringscrape_config::EndpointConfig;
use ringscrape_model::http_client::{Auth, HttpClientConfig, Secret, Source, is_secret_header};
use ringscrape_model::labels::Labels;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;
use url::Url;

const RESPONSE_BYTES_MAX: usize = 512 << 20;
/// The pauses before a query is repeated, if the receiver is busy.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];
/// The suffixes of well-known write paths, each with the text that replaces it before
/// `/api/v1/query`.
const QUERY_PATHS: [(&str, &str); 4] = [
    // Prometheus and VictoriaMetrics
    ("/api/v1/write", ""),
    // Mimir and Cortex
    ("/api/v1/push", "/prometheus"),
    // Grafana Cloud
    ("/api/prom/push", "/api/prom"),
    // Amazon Managed Service for Prometheus
    ("/api/v1/remote_write", ""),
];
/// The default ports of a VictoriaMetrics cluster.
const VMINSERT_PORT: u16 = 8480;
const VMSELECT_PORT: u16 = 8481;

#[derive(Debug, Args)]
#[command(next_help_heading = "Query API")]
pub(super) struct QueryArguments {
    /// URL of the query API, without /api/v1/query. Defaults to one derived from the endpoint.
    ///
    /// The endpoint's credentials are used only if the host is the endpoint's.
    #[arg(long = "query.url", value_name = "URL")]
    url: Option<String>,
    /// User name for queries, if the endpoint's credentials may not read.
    #[arg(
        long = "query.username",
        value_name = "NAME",
        requires = "password_file"
    )]
    username: Option<String>,
    /// File containing the password for --query.username.
    #[arg(
        long = "query.password-file",
        value_name = "FILE",
        requires = "username"
    )]
    password_file: Option<PathBuf>,
    /// File containing a bearer token for queries.
    #[arg(
        long = "query.token-file",
        value_name = "FILE",
        conflicts_with = "username"
    )]
    token_file: Option<PathBuf>,
}

impl QueryArguments {
    fn auth(&self) -> Option<Auth> {
        let file =
            |key, path: &Option<PathBuf>| path.clone().map(|path| Source::File { key, path });
        let password = file("--query.password-file", &self.password_file);
        let basic = self
            .username
            .clone()
            .zip(password)
            .map(|(name, password)| Auth::Basic {
                username: Source::Inline(Secret::new(name)),
                password,
            });
        let token = file("--query.token-file", &self.token_file);
        basic.or(token.map(|credentials| Auth::Authorization {
            kind: "Bearer".to_owned(),
            credentials,
        }))
    }
}

/// A client of the query API.
pub(super) struct QueryClient {
    url: Url,
    headers: Vec<(String, String)>,
    client: Client,
    timeout: Duration,
    runtime: Runtime,
}

#[derive(Deserialize)]
struct QueryResponse {
    data: Vector,
    /// Set by a VictoriaMetrics cluster if one of its nodes is unavailable.
    #[serde(default, rename = "isPartial")]
    is_partial: bool,
}

#[derive(Deserialize)]
struct Vector {
    result: Vec<Sample>,
}

#[derive(Deserialize)]
struct Sample {
    metric: BTreeMap<String, String>,
    /// The timestamp and value; `None` for a native histogram.
    value: Option<(IgnoredAny, String)>,
}

impl QueryClient {
    pub(super) fn new(
        endpoint: &EndpointConfig,
        arguments: &QueryArguments,
        timeout: Duration,
    ) -> Result<Self, String> {
        let parse = |url, name| Url::parse(url).map_err(|error| format!("{name}: {error}"));
        let write = parse(&endpoint.url, "`url`")?;
        let mut url = match &arguments.url {
            Some(url) => parse(url, "--query.url")?,
            None if endpoint.routing.spread.is_some() => {
                return Err(
                    "give --query.url, for an API that has the series of all `urls`".into(),
                );
            }
            None => query_api(&write).ok_or_else(|| {
                let url = endpoint.display_url();
                format!("the query API of {url} is not known: give it with --query.url")
            })?,
        };
        let base = url.path().trim_end_matches('/');
        let path = format!("{}/api/v1/query", base.trim_end_matches("/api/v1/query"));
        url.set_path(&path);
        let mut config = HttpClientConfig::clone(&endpoint.http_client);
        let mut headers = endpoint.headers.clone();
        let is_downgrade = write.scheme() == "https" && url.scheme() != "https";
        if url.host() != write.host() || is_downgrade {
            config.auth = None;
            config.tls.server_name = None;
            config.headers.clear();
            headers.retain(|(name, _)| !is_secret_header(name));
        }
        config.auth = arguments.auth().or(config.auth);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build();
        Ok(Self {
            url,
            headers,
            client: Client::new(Arc::new(config), None),
            timeout,
            runtime: runtime.map_err(|error| format!("cannot start: {error}"))?,
        })
    }

    pub(super) fn add_header(&mut self, name: &str, value: &str) {
        self.headers.push((name.to_owned(), value.to_owned()));
    }

    /// The URL without credentials.
    pub(super) fn address(&self) -> String {
        self.url.origin().ascii_serialization() + self.url.path()
    }

    /// Runs an instant query. Returns the labels of each series, and whether its value is 0.
    pub(super) fn query(&self, query: &str) -> Result<Vec<(Labels, bool)>, String> {
        let failed = |cause: &str| format!("cannot query {}: {cause}", self.address());
        let mut pauses = RETRY_PAUSES.iter();
        let body = loop {
            let sent = async { tokio::time::timeout(self.timeout, self.post(query)).await };
            let sent = self.runtime.block_on(sent);
            match sent.map_err(|_| failed("no response within --timeout"))? {
                Ok(body) => break body,
                Err((is_busy, cause)) => match pauses.next().filter(|_| is_busy) {
                    Some(pause) => std::thread::sleep(*pause),
                    None => return Err(failed(&cause)),
                },
            }
        };
        let response: QueryResponse = serde_json::from_slice(&body)
            .map_err(|_| failed("the response is no query result; check --query.url"))?;
        if response.is_partial {
            return Err(failed(
                "the result is partial, as a storage node is missing",
            ));
        }
        let series = response.data.result.into_iter().map(|sample| {
            let is_zero = sample.value.is_some_and(|(_, value)| value == "0");
            (Labels::from_pairs(sample.metric), is_zero)
        });
        Ok(series.collect())
    }

    /// Returns the body of the response. An error says whether the receiver is only busy.
    async fn post(&self, query: &str) -> Result<Vec<u8>, (bool, String)> {
        let fatal = |cause| (false, cause);
        let request = self.request(query).map_err(fatal)?;
        let response = self.client.send(request).await;
        let mut response = response.map_err(|failure| fatal(failure.message))?;
        let mut body = Vec::new();
        let read = response.read(&mut body, RESPONSE_BYTES_MAX).await;
        if !read.map_err(fatal)? {
            let cause = "the response exceeds 512 MiB; narrow it with --selector";
            return Err(fatal(cause.to_owned()));
        }
        let status = response.status.as_u16();
        let advice = match status {
            200 => return Ok(body),
            401 | 403 => "; give credentials that may read: --query.username or --query.token-file",
            300..=399 | 404 | 405 => "; give the address of the query API with --query.url",
            _ => "",
        };
        body.truncate(4_096);
        let text = self
            .client
            .redacted(&response, &String::from_utf8_lossy(&body));
        let text: String = text.trim().chars().take(200).collect();
        let is_busy = matches!(status, 429 | 502..=504);
        Err((is_busy, format!("status {status}: {text}{advice}")))
    }

    fn request(&self, query: &str) -> Result<Request, String> {
        let mut request = Request::get(self.url.as_str())?;
        for (name, value) in &self.headers {
            request.add(name, value, is_secret_header(name))?;
        }
        // No keep-alive: the runtime is idle between queries and would not notice a closed
        // connection.
        request.add("connection", "close", false)?;
        request.add("content-type", "application/x-www-form-urlencoded", false)?;
        let mut form = url::form_urlencoded::Serializer::new(String::new());
        let body = form.append_pair("query", query).finish();
        request.method = Method::POST;
        request.body = body.into();
        Ok(request)
    }
}

/// Derives the URL of the query API from the write URL of a well-known receiver.
fn query_api(write: &Url) -> Option<Url> {
    let mut url = write.clone();
    let path = write.path().trim_end_matches('/');
    url.set_query(None);
    if let Some((before, after)) = path.split_once("/insert/")
        && let Some((tenant, _)) = after.split_once("/prometheus")
    {
        url.set_path(&format!("{before}/select/{tenant}/prometheus"));
        if url.port() == Some(VMINSERT_PORT) {
            url.set_port(Some(VMSELECT_PORT)).ok()?;
        }
        return Some(url);
    }
    let mut known = QUERY_PATHS.iter();
    url.set_path(&known.find_map(|(end, base)| Some(path.strip_suffix(end)?.to_owned() + base))?);
    Some(url)
}

/// The PromQL matcher for a label that has one of `values`.
pub(super) fn matcher<'a>(name: &str, values: impl IntoIterator<Item = &'a str>) -> String {
    let values: Vec<&str> = values.into_iter().collect();
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let name = match is_plain_name(name) {
        true => name.to_owned(),
        false => quoted(name),
    };
    if let [value] = values[..] {
        return format!("{name}={}", quoted(value));
    }
    let escaped: Vec<String> = values.into_iter().map(regex_syntax::escape).collect();
    format!("{name}=~{}", quoted(&escaped.join("|")))
}

/// Whether PromQL takes the name of a label without quotes.
pub(super) fn is_plain_name(name: &str) -> bool {
    !name.starts_with(|c: char| c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_query_api_follows_from_the_url_for_writing() {
        for (write, query) in [
            ("h:9090/api/v1/write", Some("h:9090/")),
            ("h/vm/api/v1/write?extra_label=a=b", Some("h/vm")),
            ("u:p@h/api/v1/push", Some("u:p@h/prometheus")),
            ("h/api/prom/push/", Some("h/api/prom")),
            ("h/workspaces/w/api/v1/remote_write", Some("h/workspaces/w")),
            (
                "h:8480/insert/7:1/prometheus/api/v1/write",
                Some("h:8481/select/7:1/prometheus"),
            ),
            ("h/insert/0/prometheus", Some("h/select/0/prometheus")),
            ("h/api/v1/receive", None),
        ] {
            let found = query_api(&Url::parse(&format!("http://{write}")).unwrap());
            let wanted = query.map(|query| format!("http://{query}"));
            assert_eq!(found.map(String::from), wanted, "{write}");
        }
    }

    #[test]
    fn values_stay_text_in_a_matcher() {
        assert_eq!(matcher("a", ["x\"\n"]), r#"a="x\"\n""#);
        assert_eq!(matcher("a.b", ["1.2", ""]), r#""a.b"=~"1\\.2|""#);
    }
}
