//! Consul backend: implements the key-value reads, transactions and watch over its HTTP API.
//!
//! A revision is an index of Consul's Raft log. Source: Consul's HTTP API, "KV Store",
//! "Transactions" and "Blocking Queries".

use crate::kv::http::Endpoint;
use crate::kv::keys::Keys;
use crate::kv::protocol::{
    Boxed, Check, Failure, Limits, Listing, Observer, Operation, Reply, Retry, Server,
    VersionedValue,
};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringscrape_client::Request;
use ringscrape_config::scraping_service::ConsulSettings;
use ringscrape_model::http_client::{HIDDEN, Secret};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A transaction has at most 64 checks and operations, and 512 KiB after base64.
const LIMITS: Limits = Limits {
    changes: 30,
    bytes: 300_000,
    change_bytes: 380_000,
};
/// How long Consul holds a blocking query open while nothing changes.
const BLOCKING_QUERY_WAIT: Duration = Duration::from_secs(5);
/// The pause between watch queries. Each change makes a node list all keys, so the pause lets one
/// listing cover a burst of changes.
const WATCH_PAUSE: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const ATTEMPTS_MAX: u32 = 3;
/// How much of an error's text is quoted.
const QUOTED_CHARS_MAX: usize = 200;

pub(super) struct Consul {
    endpoint: Endpoint,
    keys: Keys,
    token: Option<Secret>,
    timeout: Duration,
}

struct ConsulResponse {
    /// The value of the header `X-Consul-Index`; responses to transactions do not have it.
    index: Option<u64>,
    json: Value,
}

impl Consul {
    pub(super) fn new(settings: &ConsulSettings, prefix: &str) -> Result<Self, String> {
        let timeout = Duration::from_millis(settings.timeout_ms);
        let endpoint = Endpoint::new(&settings.host, settings.tls.as_ref(), timeout / 4);
        Ok(Self {
            endpoint: endpoint.map_err(|reason| format!("`kvstore.consul`: {reason}"))?,
            keys: Keys::new(prefix.trim_start_matches('/')),
            token: settings.acl_token.clone(),
            timeout,
        })
    }

    fn request(&self, path: &str) -> Result<Request, Failure> {
        let header = self
            .token
            .as_ref()
            .map(|token| ("x-consul-token", token.expose()));
        self.endpoint.request(path, header)
    }

    /// Reads `/v1/kv/KEY` and returns Consul's index and the JSON body.
    async fn read(&self, key: &str, query: &str, limit: Duration) -> Result<(u64, Value), Failure> {
        let mut request = self.request(&format!("/v1/kv?{query}"))?;
        if let Ok(mut path) = request.url.path_segments_mut() {
            path.extend(key.split('/'));
        }
        let response = self.call(request, Retry::Always, limit).await?;
        Ok((
            response.index.ok_or_else(|| self.not_consul_error())?,
            response.json,
        ))
    }

    /// Runs a transaction whose first `checks` steps are conditions. Returns `None` if one of them
    /// fails.
    async fn txn(
        &self,
        steps: Vec<Value>,
        checks: usize,
        retry: Retry,
    ) -> Result<Option<Vec<Value>>, Failure> {
        let steps: Value = steps.into_iter().map(|step| json!({"KV": step})).collect();
        let mut request = self.request("/v1/txn?consistent")?;
        request.method = http::Method::PUT;
        request.body = steps.to_string().into();
        let response = self.call(request, retry, self.timeout).await?.json;
        let errors = items(&response["Errors"]);
        for error in errors {
            let what = error["What"].as_str().unwrap_or_default();
            let is_check = error["OpIndex"]
                .as_u64()
                .is_some_and(|step| step < checks as u64);
            if !is_check || what.starts_with("Permission denied") {
                return Err(Failure::Refused(self.quoted(what)));
            }
        }
        let results = items(
            response
                .get("Results")
                .ok_or_else(|| self.not_consul_error())?,
        );
        Ok(errors
            .is_empty()
            .then(|| results.iter().map(|result| result["KV"].clone()).collect()))
    }

    async fn call(
        &self,
        request: Request,
        retry: Retry,
        limit: Duration,
    ) -> Result<ConsulResponse, Failure> {
        let attempts = async {
            let mut attempt = 1;
            loop {
                match self.call_once(request.clone()).await {
                    Err(failure) if attempt < ATTEMPTS_MAX && retry.allows(&failure) => {
                        attempt += 1
                    }
                    result => return result,
                }
                sleep(RETRY_PAUSE).await;
            }
        };
        let late = |_| {
            Failure::OutcomeUnknown(
                self.endpoint
                    .with_url(&format!("no response within {limit:?}")),
            )
        };
        timeout(limit, attempts).await.map_err(late)?
    }

    async fn call_once(&self, request: Request) -> Result<ConsulResponse, Failure> {
        let mut response = self.endpoint.send(request).await?;
        let body = self.endpoint.body(&mut response).await?;
        let index = response
            .header("x-consul-index")
            .and_then(|index| index.parse().ok());
        let status = response.status.as_u16();
        let text = || {
            self.quoted(&format!(
                "status {status}: {}",
                String::from_utf8_lossy(&body)
            ))
        };
        let json = match status {
            // Status 409 means that the transaction was rolled back.
            200 | 409 => serde_json::from_slice(&body).map_err(|_| self.not_consul_error())?,
            404 => Value::Null,
            403 => {
                return Err(Failure::Refused(
                    text() + "; `acl_token` must allow writing below `prefix`",
                ));
            }
            429 => return Err(Failure::Unreachable(text())),
            500.. => return Err(Failure::OutcomeUnknown(text())),
            _ => return Err(Failure::Refused(text())),
        };
        Ok(ConsulResponse { index, json })
    }

    fn quoted(&self, text: &str) -> String {
        let text = self.token.as_ref().map_or(text.to_owned(), |token| {
            text.replace(token.expose(), HIDDEN)
        });
        let text: String = text.trim().chars().take(QUOTED_CHARS_MAX).collect();
        self.endpoint.with_url(&text)
    }

    fn not_consul_error(&self) -> Failure {
        Failure::OutcomeUnknown(
            self.endpoint
                .with_url("the response is not from Consul's HTTP API"),
        )
    }

    fn versioned(&self, entry: &Value) -> Result<VersionedValue, Failure> {
        let value = STANDARD.decode(entry["Value"].as_str().unwrap_or_default());
        Ok(VersionedValue {
            value: value.map_err(|_| self.not_consul_error())?,
            revision: entry["ModifyIndex"]
                .as_u64()
                .ok_or_else(|| self.not_consul_error())?,
        })
    }

    /// Reports each change until a request fails.
    async fn watch_changes(&self, observer: &Observer) -> Result<Infallible, Failure> {
        let mut seen = None;
        loop {
            // Ask for keys only, because a blocking query returns its full result even on timeout.
            let query = format!(
                "keys&wait={}s&index={}",
                BLOCKING_QUERY_WAIT.as_secs(),
                seen.unwrap_or(0)
            );
            let (index, keys) = self
                .read(
                    &self.keys.prefix,
                    &query,
                    self.timeout + BLOCKING_QUERY_WAIT,
                )
                .await?;
            let is_changed = seen.replace(index) != Some(index);
            if items(&keys).contains(&self.keys.pending().into()) {
                observer.batch_is_pending();
            } else if is_changed {
                observer.update(&self.list().await?);
            }
            sleep(WATCH_PAUSE).await;
        }
    }
}

impl Server for Consul {
    fn kind(&self) -> &'static str {
        "consul"
    }

    fn keys(&self) -> &Keys {
        &self.keys
    }

    fn limits(&self) -> Limits {
        LIMITS
    }

    fn list(&self) -> Reply<'_, Listing> {
        Box::pin(async {
            let (index, entries) = self
                .read(&self.keys.prefix, "recurse&consistent", self.timeout)
                .await?;
            if items(&entries).is_empty() {
                // Consul silently omits keys that the token may not read, and an empty list would
                // stop all scraping. Reading a single key turns a missing permission into an error.
                self.read(&self.keys.changed(), "", self.timeout).await?;
            }
            let mut listing = Listing::default();
            listing.configs.revision = index;
            for entry in items(&entries) {
                let key = entry["Key"].as_str().unwrap_or_default();
                let found = self.versioned(entry)?;
                listing.put(self.keys.read(key.as_bytes()), &found.value, found.revision);
            }
            Ok(listing)
        })
    }

    fn get<'a>(&'a self, keys: &'a [String]) -> Reply<'a, (u64, Vec<Option<VersionedValue>>)> {
        // Use Consul's `get-tree` operation, because `get` fails the transaction on a missing key.
        // Also read the key named `changed`: every write by a node updates it, so its index is the
        // store's revision.
        let changed = self.keys.changed();
        let steps = keys
            .iter()
            .chain([&changed])
            .map(|key| json!({"Verb": "get-tree", "Key": key}))
            .collect();
        Box::pin(async move {
            let entries = self.txn(steps, 0, Retry::Always).await?.unwrap_or_default();
            let mut found = Vec::new();
            for key in keys {
                let entry = entries.iter().find(|entry| entry["Key"] == *key);
                found.push(entry.map(|entry| self.versioned(entry)).transpose()?);
            }
            Ok((latest(&entries), found))
        })
    }

    fn commit<'a>(
        &'a self,
        checks: &'a [Check],
        operations: &'a [Operation],
        retry: Retry,
    ) -> Reply<'a, Option<u64>> {
        let mut steps: Vec<Value> = checks.iter().filter_map(check_step).collect();
        let checks = steps.len();
        steps.extend(operations.iter().map(operation_step));
        Box::pin(async move { Ok(self.txn(steps, checks, retry).await?.as_deref().map(latest)) })
    }

    fn watch<'a>(&'a self, observer: &'a Observer) -> Boxed<'a, ()> {
        Box::pin(async {
            loop {
                let Err(failure) = self.watch_changes(observer).await;
                observer.disconnected(failure.to_string());
                sleep(RETRY_PAUSE).await;
            }
        })
    }
}

fn check_step(check: &Check) -> Option<Value> {
    match check {
        Check::At(key, 0) => Some(json!({"Verb": "check-not-exists", "Key": key})),
        Check::At(key, index) => Some(json!({"Verb": "check-index", "Key": key, "Index": index})),
        // Consul cannot check a range of keys. Instead, the transaction checks the key named
        // `changed`, which every node updates when it writes. Writes by other programs go
        // undetected.
        Check::NoPutSince(_) => None,
    }
}

fn operation_step(operation: &Operation) -> Value {
    match operation {
        Operation::Put(key, value) => {
            json!({"Verb": "set", "Key": key, "Value": STANDARD.encode(value)})
        }
        Operation::Delete(key) => json!({"Verb": "delete", "Key": key}),
        Operation::DeletePrefix(key) => json!({"Verb": "delete-tree", "Key": key}),
    }
}

/// Consul writes an empty list as `null`.
fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn latest(entries: &[Value]) -> u64 {
    entries
        .iter()
        .filter_map(|entry| entry["ModifyIndex"].as_u64())
        .max()
        .unwrap_or(0)
}
