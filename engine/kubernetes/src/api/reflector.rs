//! Keeps a local cache of objects (`Store`) in sync with the API server: one list request, then
//! watches that each resume from the last resource version.
//!
//! The list is streamed through a watch (`sendInitialEvents`) if the server compresses that.
//!
//! Source: kubernetes.io/docs/reference/using-api/api-concepts.

use super::client::{ApiClient, JSON, ListBody, idle_timeout_message};
use super::list_reader::ListReader;
use super::store::Store;
use crate::objects::json::{Json, Parser};
use crate::objects::read::{self, ParsedObject};
use crate::objects::record::{Record, Writer};
use crate::objects::resource::Resource;
use crate::objects::splitter::Splitter;
use ringscrape_discovery::prelude::{Json as _, *};
use std::ops::Range;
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

const PAGE_OBJECTS: &str = "500";
const WATCH: (&str, &str) = ("watch", "true");
/// What precedes each object of a streamed list.
const ADDED_EVENT_PREFIX: &[u8] = br#"{"type":"ADDED","object":"#;
/// Over HTTP/2, where pings detect a dead connection, a watch's `timeoutSeconds` is this value
/// times the number of watches in the process, which bounds the rate of requests. Up to as much
/// again is added at random, so that watches that began together do not end together.
const SECONDS_PER_WATCH: u64 = 30;
/// The bounds of `timeoutSeconds` over HTTP/2, before the random part is added.
const LONG_WATCH_SECONDS: Range<u64> = 300..3_600;
/// The range of `timeoutSeconds` over HTTP/1.1, where only the end of a watch shows that the server
/// is alive. Bookmarks cannot show it, because a server sends none while a resource does not
/// change.
const SHORT_WATCH_SECONDS: Range<u64> = 35..45;
/// How often a silent watch checks whether to end.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A watch of at least this age is restarted on the connections that new requests use, so that
/// retired connections can close.
const RECONNECT_AGE_MIN: Duration = Duration::from_secs(30);
/// How long a Secret or ConfigMap is polled after a watch was forbidden, before a watch is tried
/// again. The time starts short and grows with each refusal, because a starting API server refuses
/// all requests for a moment.
const POLLING_PERIOD: Range<Duration> = Duration::from_secs(10)..Duration::from_secs(600);
/// The first pause before a missing or unreadable Secret or ConfigMap is polled again. It then
/// doubles.
const POLL_PAUSE: Duration = Duration::from_secs(1);
/// A watch that has lasted this long resets the backoff, even if it had no event.
const STABLE_WATCH_TIME: Duration = Duration::from_secs(10);
/// The minimum time between the starts of two watches.
const WATCH_PAUSE: Duration = Duration::from_secs(1);
/// The size limit for one cache of Kubernetes objects (`Store`), if its configuration was submitted
/// through the scraping service's API.
const STORED_BYTES_MAX: usize = 64 << 20;

pub(super) struct Reflector<'a> {
    store: &'a Store,
    client: ApiClient,
    writer: Writer,
    backoff: Backoff,
    /// The last resource version seen. `0` lets the server list from its cache; an empty one asks
    /// for the newest state, which older servers read from etcd.
    version: String,
    must_list: bool,
    /// Whether the next list is first asked for as a stream.
    may_stream: bool,
    /// Whether the last response came over HTTP/2.
    is_multiplexed: bool,
    /// How long the next [`Reflector::poll`] lasts.
    polling_period: Duration,
    /// The size in bytes of the cached objects when the current request began, plus the size of all
    /// objects received since. Only tracked for configurations submitted through the scraping
    /// service's API.
    stored_bytes: Option<usize>,
    has_warned_of_truncation: bool,
    failures: Arc<AtomicU64>,
    /// Whether the last watch was open, and then broke off.
    was_interrupted: bool,
    added: Arc<AtomicU64>,
    updated: Arc<AtomicU64>,
    deleted: Arc<AtomicU64>,
}

/// Whether the server has refused a resource version as invalid, too old or too new.
fn refuses_version(error: &Error) -> bool {
    matches!(error.status, Some(400 | 410 | 422 | 504))
}

impl<'a> Reflector<'a> {
    pub(super) fn new(store: &'a Store, client: ApiClient, source: &Source) -> Self {
        let role = store.query.resource.name();
        let events = |event| source.counter(&EVENTS, &[("event", event), ("role", role)]);
        Self {
            store,
            client,
            writer: Writer::default(),
            backoff: Backoff::default(),
            version: "0".to_owned(),
            must_list: true,
            // A Secret or ConfigMap is requested by name, so its list has one item and needs no
            // stream.
            may_stream: !store.query.resource.has_data(),
            is_multiplexed: false,
            polling_period: POLLING_PERIOD.start,
            stored_bytes: source.is_stored().then_some(0),
            has_warned_of_truncation: false,
            failures: source.counter(&FAILURES, &[]),
            was_interrupted: false,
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
                true if self.may_stream => ("list", self.stream_list().await),
                true => ("list", self.list().await),
                false => ("watch", self.watch().await),
            };
            if !is_list && began.elapsed() >= STABLE_WATCH_TIME {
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
            if self.store.query.resource.has_data() && error.status == Some(403) {
                self.poll().await;
                // Forget the resource version, which is older than the state that polling has read.
                self.version.clear();
                tokio::time::sleep(POLL_PAUSE).await;
                continue;
            }
            // Servers and proxies routinely end watches with either of these errors. If the server
            // has really failed, the next request shows that.
            let is_routine = std::mem::take(&mut self.was_interrupted)
                || (!is_list && error.status == Some(410));
            self.failures.fetch_add(u64::from(!is_routine), Relaxed);
            self.fail(verb, &error);
            self.backoff.wait(&error).await;
        }
    }

    fn advice(&self, error: &Error) -> &'static str {
        match error.status {
            Some(403) if self.store.query.resource.has_data() => {
                "; grant `get`, `list` and `watch` on them in a Role or ClusterRole"
            }
            Some(403) => "; grant `list` and `watch` on them in a Role or ClusterRole",
            Some(404) if Resource::MONITORS.contains(&self.store.query.resource) => {
                "; install their CustomResourceDefinition, or leave them out of `kinds`"
            }
            _ => "",
        }
    }

    fn fail(&self, verb: &str, error: &Error) {
        let what = self.store.query.resource.plural();
        let advice = self.advice(error);
        self.store.lock().set_error(Some(Error {
            message: format!("cannot {verb} {what}: {error}{advice}"),
            ..error.clone()
        }));
        // A server that refuses one request is healthy, and other watches share the connection.
        if error.status.is_none_or(|status| status >= 500) {
            self.client.disconnect();
        }
    }

    /// Reads a Secret or ConfigMap again and again, which needs only the permission `get`. Returns
    /// when a watch is worth another try.
    async fn poll(&mut self) {
        let query = &self.store.query;
        let name = query.fields.trim_start_matches("metadata.name=");
        let path = format!("{}/{name}", query.resource.path(&query.namespace));
        let began = Instant::now();
        let mut pause = POLL_PAUSE;
        let mut was_forbidden = false;
        let polling = self.polling_period;
        self.polling_period = POLLING_PERIOD.end.min(polling * 4);
        while began.elapsed() < polling {
            let records = match self.client.get(&path).await {
                Ok(mut text) => self.parse(&mut text).map(|record| vec![record]),
                Err(error) if error.status == Some(404) => Ok(Vec::new()),
                Err(error) => Err(error),
            };
            let is_found = records.as_ref().is_ok_and(|records| !records.is_empty());
            match records {
                Ok(records) => {
                    let mut contents = self.store.lock();
                    contents.replace(records);
                    contents.set_error(None);
                    if was_forbidden {
                        return;
                    }
                }
                Err(error) => {
                    was_forbidden |= error.status == Some(403);
                    self.fail("get", &error);
                }
            }
            // The pause is slept in steps, because a reload may shorten the interval.
            let read = Instant::now();
            let longest = if is_found { Duration::MAX } else { pause };
            let is_due = || read.elapsed() >= longest.min(self.store.lock().poll_interval);
            while !is_due() && began.elapsed() < polling {
                tokio::time::sleep(POLL_PAUSE).await;
            }
            pause = if is_found {
                POLL_PAUSE
            } else {
                pause.saturating_mul(2)
            };
        }
    }

    async fn open(&mut self, parameters: &[(&str, &str)]) -> Result<Response> {
        let query = &self.store.query;
        let suffix = if parameters.contains(&WATCH) {
            ""
        } else {
            "List"
        };
        let accept = match query.resource.needs_metadata_only() {
            true => &format!("{JSON};as=PartialObjectMetadata{suffix};g=meta.k8s.io;v=v1,{JSON}"),
            false => JSON,
        };
        let selectors = [
            ("labelSelector", &*query.labels),
            ("fieldSelector", &*query.fields),
        ];
        let response = self
            .client
            .open(
                &query.resource.path(&query.namespace),
                &[&selectors, parameters].concat(),
                accept,
                if self.must_list { "gzip" } else { "" },
            )
            .await?;
        self.is_multiplexed = response.is_multiplexed();
        Ok(response)
    }

    /// Lists all objects through a watch. If the server does not support that, this list and all
    /// later ones are left to `list`.
    async fn stream_list(&mut self) -> Result<()> {
        let version = self.version.clone();
        let parameters = [
            WATCH,
            ("sendInitialEvents", "true"),
            ("allowWatchBookmarks", "true"),
            ("resourceVersion", &version),
            ("resourceVersionMatch", "NotOlderThan"),
        ];
        self.may_stream = false;
        match self.open(&parameters).await.map(ListBody::new) {
            // Without compression, a stream costs the server far more than pages do.
            Ok(body) if body.is_compressed() => {
                self.may_stream = self.read_stream(body).await.is_ok()
            }
            Err(error) if matches!(error.status, None | Some(429 | 503)) => return Err(error),
            _ => {}
        }
        Ok(())
    }

    async fn read_stream(&mut self, mut body: ListBody) -> Result<()> {
        let mut splitter = Splitter::of_watch();
        let mut records = Vec::new();
        let mut reader = ListReader::new(self.store.query.resource);
        while let Some(chunk) = body.next().await? {
            let mut rest = &*chunk;
            while let Some(event) = splitter.next(&mut rest)? {
                if let Some([object @ .., b'}']) = event.strip_prefix(ADDED_EVENT_PREFIX) {
                    self.admit_all(reader.push(object).await?, &mut records)?;
                    continue;
                }
                let event: Value = serde_json::from_slice(event).unwrap_or_default();
                let metadata = &event["object"]["metadata"];
                let is_end = metadata["annotations"]["k8s.io/initial-events-end"] == "true";
                if event["type"] != "BOOKMARK" || !is_end {
                    return Err("the list has an unexpected event".into());
                }
                self.admit_all(reader.finish().await?, &mut records)?;
                self.end_list(records, metadata.text("resourceVersion"));
                return Ok(());
            }
        }
        Err("the list is incomplete".into())
    }

    fn end_list(&mut self, records: Vec<Arc<Record>>, version: String) {
        self.added.fetch_add(records.len() as u64, Relaxed);
        self.version = version;
        self.must_list = false;
        self.store.lock().replace(records);
    }

    /// Lists all objects, page by page. The store is updated only once the last page is complete.
    async fn list(&mut self) -> Result<()> {
        let mut records = Vec::new();
        let mut token = String::new();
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
                self.end_list(records, metadata.text("resourceVersion"));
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
        response: Response,
        records: &mut Vec<Arc<Record>>,
    ) -> Result<Value> {
        let mut splitter = Splitter::of_list();
        let mut reader = ListReader::new(self.store.query.resource);
        let mut body = ListBody::new(response);
        while let Some(chunk) = body.next().await? {
            let mut rest = &*chunk;
            while let Some(text) = splitter.next(&mut rest)? {
                self.admit_all(reader.push(text).await?, records)?;
            }
        }
        self.admit_all(reader.finish().await?, records)?;
        Ok(splitter.list_metadata()?)
    }

    fn admit_all(
        &mut self,
        objects: Vec<ParsedObject>,
        records: &mut Vec<Arc<Record>>,
    ) -> Result<()> {
        for mut object in objects {
            self.writer.share_template(&mut object.record);
            records.push(self.admit(object)?);
        }
        Ok(())
    }

    fn parse(&mut self, text: &mut [u8]) -> Result<Arc<Record>> {
        Parser::new().read(text, |object| self.record(object))?
    }

    fn record(&mut self, object: Json<'_>) -> Result<Arc<Record>> {
        let object = read::object(self.store.query.resource, object, &mut self.writer);
        self.admit(object)
    }

    /// Checks an object against the limits, and returns the record that the table may take.
    fn admit(&mut self, object: ParsedObject) -> Result<Arc<Record>> {
        let record = object.record;
        if let Some(bytes) = &mut self.stored_bytes {
            *bytes += record.bytes();
            if *bytes > STORED_BYTES_MAX {
                return Err("too many objects: set `namespaces` or `selectors`".into());
            }
        }
        if object.is_truncated && !std::mem::replace(&mut self.has_warned_of_truncation, true) {
            tracing::warn!(
                endpoints = record.key(),
                "Endpoints hold only 1,000 addresses: use role `endpointslice` to find all"
            );
        }
        Ok(self.store.lock().table.deduplicate(record))
    }

    async fn watch(&mut self) -> Result<()> {
        let began = Instant::now();
        let least = SECONDS_PER_WATCH * self.client.count() as u64;
        let least = least.clamp(LONG_WATCH_SECONDS.start, LONG_WATCH_SECONDS.end);
        let range = match self.is_multiplexed {
            true => least..2 * least,
            false => SHORT_WATCH_SECONDS,
        };
        let seconds =
            range.start + ahash::RandomState::new().hash_one(0) % (range.end - range.start);
        let version = self.version.clone();
        let timeout = seconds.to_string();
        let parameters = [
            WATCH,
            ("allowWatchBookmarks", "true"),
            ("resourceVersion", &version),
            ("timeoutSeconds", &timeout),
        ];
        let mut response = self.open(&parameters).await?;
        self.store.lock().set_error(None);
        self.polling_period = POLLING_PERIOD.start;
        let mut splitter = Splitter::of_watch();
        let silence_max = Duration::from_secs(match self.is_multiplexed {
            true => seconds + 5,
            false => SHORT_WATCH_SECONDS.end + 5,
        });
        let mut heard = Instant::now();
        while !(self.is_multiplexed
            && self.client.uses_retired_connections()
            && began.elapsed() >= RECONNECT_AGE_MIN)
        {
            tokio::task::yield_now().await;
            let Ok(chunk) = tokio::time::timeout(IDLE_CHECK_INTERVAL, response.chunk()).await
            else {
                if heard.elapsed() >= silence_max {
                    return Err(idle_timeout_message(silence_max).into());
                }
                continue;
            };
            // Proxies cut long watches when they are silent. If the server has really failed, the
            // next request shows that.
            if chunk.is_err() && self.is_multiplexed && began.elapsed() >= STABLE_WATCH_TIME {
                break;
            }
            self.was_interrupted = chunk.is_err();
            let Some(chunk) = chunk? else { break };
            heard = Instant::now();
            // List again after a bad event, because resuming the watch would fail at the same
            // event.
            self.take_events(&mut splitter, &chunk)
                .inspect_err(|error| self.must_list = error.status != Some(429))?;
        }
        tokio::time::sleep_until(began + WATCH_PAUSE).await;
        Ok(())
    }

    fn take_events(&mut self, splitter: &mut Splitter, mut chunk: &[u8]) -> Result<()> {
        let mut parser = Parser::new();
        while let Some(text) = splitter.next(&mut chunk)? {
            parser.read(text, |event| self.take_event(event))??;
            self.backoff.reset();
        }
        Ok(())
    }

    fn take_event(&mut self, event: Json<'_>) -> Result<()> {
        let object = event.get("object");
        let metadata = object.get("metadata");
        match event.str("type") {
            kind @ ("ADDED" | "MODIFIED") => {
                let counter = if kind == "ADDED" {
                    &self.added
                } else {
                    &self.updated
                };
                counter.fetch_add(1, Relaxed);
                let record = self.record(object)?;
                self.store.lock().insert(record);
            }
            "DELETED" => {
                self.deleted.fetch_add(1, Relaxed);
                self.store.lock().remove(&read::key(metadata));
            }
            "BOOKMARK" => {}
            "ERROR" => {
                let code = object.number("code");
                let message = object.str("message");
                return Err(Error {
                    status: code.try_into().ok(),
                    ..format!("the server sent error {code}: {message:.300}").into()
                });
            }
            _ => return Err("the response is not a stream of watch events".into()),
        }
        if let Some(version) = metadata.get("resourceVersion").as_str() {
            version.clone_into(&mut self.version);
        }
        Ok(())
    }
}
