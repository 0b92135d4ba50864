//! Keeps a local cache of objects (`Store`) in sync with the API server: one list request, then
//! watches that each resume from the last resource version.
//!
//! Source: kubernetes.io/docs/reference/using-api/api-concepts.

use super::client::{ApiClient, JSON, SILENCE_MAX, next_chunk};
use super::store::Store;
use crate::objects::json::{self, Splitter};
use crate::objects::read;
use crate::objects::record::{Record, Writer};
use crate::objects::resource::Resource;
use ringscrape_discovery::prelude::*;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::time::Instant;

pub(crate) static EVENTS: Metric = Metric::counter(
    "prometheus_sd_kubernetes_events_total",
    "Objects that were listed, added, updated or deleted, by `role` and `event`.",
);
pub(crate) static FAILURES: Metric = Metric::counter(
    "prometheus_sd_kubernetes_failures_total",
    "Lists and watches that failed.",
);

const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
const PAGE_OBJECTS: &str = "500";
/// The minimum `timeoutSeconds` of a watch; up to 9 s of jitter are added. It is shorter than in
/// other Kubernetes clients, so that a dead connection is noticed within a minute.
const WATCH_SECONDS: u64 = 35;
/// A watch that has lasted this long resets the backoff, even if it had no event.
const STABLE: Duration = Duration::from_secs(10);
/// The minimum time between the starts of two watches.
const WATCH_PAUSE: Duration = Duration::from_secs(1);
/// The size limit for one cache of Kubernetes objects (`Store`), if its configuration was submitted
/// through the scraping service's API.
const STORED_BYTES_MAX: usize = 64 << 20;

pub(super) struct Reflector {
    store: Arc<Store>,
    client: ApiClient,
    writer: Writer,
    backoff: Backoff,
    /// The last resource version seen. `0` lets the server list from its cache; an empty one asks
    /// for the newest state, which older servers read from etcd.
    version: String,
    must_list: bool,
    /// The size in bytes of the cached objects when the current request began, plus the size of all
    /// objects received since. Only tracked for configurations submitted through the scraping
    /// service's API.
    stored_bytes: Option<usize>,
    has_warned_of_truncation: bool,
    failures: Arc<AtomicU64>,
    added: Arc<AtomicU64>,
    updated: Arc<AtomicU64>,
    deleted: Arc<AtomicU64>,
}

/// Whether the server has refused a resource version as invalid, too old or too new.
fn refuses_version(error: &Error) -> bool {
    matches!(error.status, Some(400 | 410 | 422 | 504))
}

impl Reflector {
    pub(super) fn new(store: Arc<Store>, client: ApiClient, source: &Source) -> Self {
        let role = store.query.resource.name();
        let events = |event| source.counter(&EVENTS, &[("event", event), ("role", role)]);
        Self {
            store,
            client,
            writer: Writer::default(),
            backoff: Backoff::default(),
            version: "0".to_owned(),
            must_list: true,
            stored_bytes: source.is_stored().then_some(0),
            has_warned_of_truncation: false,
            failures: source.counter(&FAILURES, &[]),
            added: events("add"),
            updated: events("update"),
            deleted: events("delete"),
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let began = Instant::now();
            if let Some(bytes) = &mut self.stored_bytes {
                *bytes = match self.must_list {
                    true => 0,
                    false => self
                        .store
                        .lock()
                        .table
                        .iter()
                        .map(|record| record.bytes())
                        .sum(),
                };
            }
            let is_list = self.must_list;
            let (verb, result) = match is_list {
                true => ("list", self.list().await),
                false => ("watch", self.watch().await),
            };
            if !is_list && began.elapsed() >= STABLE {
                self.backoff.reset();
            }
            let Err(error) = result else {
                continue;
            };
            if refuses_version(&error) {
                if is_list {
                    self.version.clear();
                }
                self.must_list = true;
            }
            // If the server refuses the watch (status 403 to 405), list again, since listing may
            // still be allowed. Server errors (5xx) do not trigger a new list.
            self.must_list |= matches!(error.status, Some(403..=405));
            self.failures.fetch_add(1, Relaxed);
            let (what, advice) = (self.store.query.resource.plural(), self.advice(&error));
            self.set_error(Some(format!("cannot {verb} {what}: {error}{advice}")));
            self.client.disconnect();
            self.backoff.wait(&error).await;
        }
    }

    fn advice(&self, error: &Error) -> &'static str {
        match error.status {
            Some(403) => "; grant `list` and `watch` on them in a Role or ClusterRole",
            Some(404) if Resource::MONITORS.contains(&self.store.query.resource) => {
                "; install their CustomResourceDefinition, or leave them out of `kinds`"
            }
            _ => "",
        }
    }

    fn set_error(&self, error: Option<String>) {
        let mut contents = self.store.lock();
        if contents.error != error {
            contents.error = error;
            contents.notify();
        }
    }

    async fn open(&mut self, parameters: &[(&str, &str)]) -> Result<Response> {
        let query = &self.store.query;
        let suffix = if self.must_list { "List" } else { "" };
        let accept = match query.resource.needs_metadata_only() {
            true => &format!("{JSON};as=PartialObjectMetadata{suffix};g=meta.k8s.io;v=v1,{JSON}"),
            false => JSON,
        };
        let selectors = [
            ("labelSelector", &*query.labels),
            ("fieldSelector", &*query.fields),
        ];
        self.client
            .open(
                &query.resource.path(&query.namespace),
                &[&selectors, parameters].concat(),
                accept,
            )
            .await
    }

    /// Lists all objects, page by page. The store is updated only once the last page is complete.
    async fn list(&mut self) -> Result<()> {
        let (mut records, mut token) = (Vec::new(), String::new());
        for _ in 0..PAGES_MAX {
            let version = if token.is_empty() {
                self.version.clone()
            } else {
                String::new()
            };
            // Accept newer versions too. With `limit` and no `resourceVersionMatch`, the server
            // would list at exactly the given resource version.
            let matching = if matches!(&*version, "" | "0") {
                ""
            } else {
                "NotOlderThan"
            };
            let parameters = [
                ("limit", PAGE_OBJECTS),
                ("continue", &token),
                ("resourceVersion", &version),
                ("resourceVersionMatch", matching),
            ];
            let response = self.open(&parameters).await?;
            // The server's cache may ignore `limit` and time out on one huge response. So after a
            // failure, ask for the newest state, which is always paginated.
            let metadata = self
                .read_page(response, &mut records)
                .await
                .inspect_err(|_| self.version.clear())?;
            let next = metadata.text("continue");
            if next.is_empty() {
                self.added.fetch_add(records.len() as u64, Relaxed);
                (self.version, self.must_list) = (metadata.text("resourceVersion"), false);
                let mut contents = self.store.lock();
                contents.table.replace(records);
                contents.is_synced = true;
                contents.notify();
                return Ok(());
            }
            if std::mem::replace(&mut token, next) == token {
                break;
            }
        }
        Err("the list has too many pages or repeats a page".into())
    }

    async fn read_page(
        &mut self,
        mut response: Response,
        records: &mut Vec<Arc<Record>>,
    ) -> Result<Value> {
        let mut splitter = Splitter::of_list();
        while let Some(chunk) = next_chunk(&mut response, SILENCE_MAX).await? {
            let mut rest = &*chunk;
            while let Some(text) = splitter.next(&mut rest)? {
                records.push(self.record(&json::parse(self.store.query.resource, text)?)?);
            }
        }
        Ok(splitter.list_metadata()?)
    }

    fn record(&mut self, object: &Value) -> Result<Arc<Record>> {
        let record = read::record(self.store.query.resource, object, &mut self.writer);
        if let Some(bytes) = &mut self.stored_bytes {
            *bytes += record.bytes();
            if *bytes > STORED_BYTES_MAX {
                return Err("too many objects: set `namespaces` or `selectors`".into());
            }
        }
        let is_truncated = object["metadata"]["annotations"][OVER_CAPACITY] == "truncated";
        if is_truncated && !std::mem::replace(&mut self.has_warned_of_truncation, true) {
            tracing::warn!(
                endpoints = record.key(),
                "Endpoints hold only 1,000 addresses: use role `endpointslice` to find all"
            );
        }
        Ok(self.store.lock().table.deduplicate(record))
    }

    async fn watch(&mut self) -> Result<()> {
        let began = Instant::now();
        let seconds = WATCH_SECONDS + ahash::RandomState::new().hash_one(0) % 10;
        let (version, timeout) = (self.version.clone(), seconds.to_string());
        let parameters = [
            ("watch", "true"),
            ("allowWatchBookmarks", "true"),
            ("resourceVersion", &version),
            ("timeoutSeconds", &timeout),
        ];
        let mut response = self.open(&parameters).await?;
        self.set_error(None);
        let mut splitter = Splitter::of_watch();
        while let Some(chunk) = next_chunk(&mut response, Duration::from_secs(seconds + 5)).await? {
            // List again after a bad event, because resuming the watch would fail at the same
            // event.
            self.take_events(&mut splitter, &chunk)
                .inspect_err(|error| self.must_list = error.status != Some(429))?;
        }
        tokio::time::sleep_until(began + WATCH_PAUSE).await;
        Ok(())
    }

    fn take_events(&mut self, splitter: &mut Splitter, mut chunk: &[u8]) -> Result<()> {
        while let Some(text) = splitter.next(&mut chunk)? {
            let event = json::parse(self.store.query.resource, text)?;
            let object = &event["object"];
            let has_changed = match event["type"].as_str() {
                Some(kind @ ("ADDED" | "MODIFIED")) => {
                    let counter = if kind == "ADDED" {
                        &self.added
                    } else {
                        &self.updated
                    };
                    counter.fetch_add(1, Relaxed);
                    let record = self.record(object)?;
                    self.store.lock().table.insert(record)
                }
                Some("DELETED") => {
                    self.deleted.fetch_add(1, Relaxed);
                    self.store
                        .lock()
                        .table
                        .remove(&read::key(&object["metadata"]))
                }
                Some("BOOKMARK") => false,
                Some("ERROR") => {
                    let (code, message) = (object.number("code"), object.text("message"));
                    return Err(Error {
                        status: code.try_into().ok(),
                        ..format!("the server sent error {code}: {message:.300}").into()
                    });
                }
                _ => return Err("the answer is not a stream of watch events".into()),
            };
            if has_changed {
                self.store.lock().notify();
            }
            if let Some(version) = object["metadata"]["resourceVersion"].as_str() {
                version.clone_into(&mut self.version);
            }
            self.backoff.reset();
        }
        Ok(())
    }
}
