//! Defines the requests that nodes send each other about targets and series, and serves them for
//! this node.

use super::history::{History, STEP_MS};
use super::reply::{InspectRefusal, Reply};
use super::rule_row::RuleRow;
use super::series_owner::{self, ExplainRequest};
use crate::cluster::Selector;
use crate::cluster::stream_limit::STREAMS_MAX;
use crate::liveness::Liveness;
use crate::work::{self, Pool, RESPONSE_POOL, WorkError};
use ringscrape_runtime::clock;
use ringscrape_shard::internal::cardinality::{GroupBy, Question, Stage, Tally};
use ringscrape_shard::internal::requests::{
    BodySize, InspectError, ScrapeStats, SeriesStatus, ShardInspector,
};
use ringscrape_shard::internal::routing::Summary;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, oneshot};

/// The start of every encoded `InspectRequest`. An older release refuses such a request as unknown.
const REQUEST_PREFIX: &[u8] = b"{\"Inspect\":";
/// Limits on one node's part of a response, which has to fit into a message of 16 MiB.
const ROWS_MAX: usize = 5_000;
const RESPONSE_BYTES_MAX: usize = 12 << 20;
const SIZES_MAX: usize = 100_000;
pub(super) const SERIES_MAX: usize = 10_000;
/// How many series counts, and how many on-demand fetches of a target, a node runs concurrently.
/// Further requests wait.
const CONCURRENCY_MAX: usize = 2;
/// After this time nobody waits for the response any more.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(10);

/// A request to one node. `key` is that of a target that the node scrapes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum InspectRequest {
    /// Counts series. The response is a `Tally`.
    Count(Question),
    /// The response is the target's `RecentScrapes`.
    Target { key: u64 },
    /// The response is the start of the body that came with the target's last error, if it was
    /// kept.
    ErrorBody { key: u64 },
    /// Fetches the target now. The response is a `RawBody`.
    Fetch { key: u64 },
    /// The response is a `SeriesList` of the last scrape's series that match `selector`.
    Series {
        key: u64,
        stage: Stage,
        selector: String,
        limit: usize,
    },
    /// The response is the `Sizes` of these targets.
    Sizes { keys: Vec<u64> },
    /// The response is the `Sizes` of a job's targets, or of all targets.
    AllSizes {
        job: Option<String>,
        by_bytes: bool,
        largest_first: bool,
    },
    /// The response is the points of the `History`.
    History,
    /// The response is a `TargetExplanation`.
    Explain(ExplainRequest),
    /// The response is a list of `RefusedRow`.
    Refused,
    /// The response is a list of `RuleRow`.
    Aggregated,
}

#[derive(Serialize, Deserialize)]
enum Envelope {
    Inspect(InspectRequest),
}

impl InspectRequest {
    pub(super) fn encode(self) -> Vec<u8> {
        // Serialising numbers and strings cannot fail.
        serde_json::to_vec(&Envelope::Inspect(self)).unwrap_or_default()
    }

    /// Whether the response reveals parts of a scrape body that are sent to no receiver, and so may
    /// be secret.
    pub(super) fn reveals_body(&self) -> bool {
        match self {
            Self::ErrorBody { .. } | Self::Fetch { .. } => true,
            Self::Explain(request) => request.rules.is_some(),
            Self::Refused | Self::Aggregated => false,
            Self::Series { stage, .. } => *stage == Stage::Before,
            Self::Count(request) => request.stage == Stage::Before && request.by == GroupBy::Value,
            Self::Target { .. } | Self::Sizes { .. } | Self::AllSizes { .. } | Self::History => {
                false
            }
        }
    }
}

/// A target's last scrapes, as its owner knows them.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct RecentScrapes {
    /// The newest first, as in `results`.
    scrapes: Vec<ScrapeStats>,
    /// Whether each of the last 32 scrapes has succeeded.
    results: Vec<bool>,
    last_error: String,
    last_scrape_ms: Option<i64>,
    has_error_body: bool,
    /// The limit on the target's series. `left_out` describes what the limit drops.
    series_limit: Option<u32>,
    left_out: Option<String>,
    pub(super) shows_bodies: bool,
}

/// Some series of one target.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SeriesList {
    pub(super) series: Vec<ListedSeries>,
    pub(super) has_more: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ListedSeries {
    pub(super) labels: BTreeMap<String, String>,
    /// Whether the series was written to the WAL, with these labels or with those that the rules
    /// gave it.
    pub(super) is_logged: bool,
    /// Whether it is `up` or one of `scrape_*`, to which the job's rules do not apply.
    pub(super) is_automatic: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Sizes {
    pub(super) sizes: Vec<BodySize>,
    pub(super) is_cut: bool,
}

/// Serves requests about this node's targets and series.
#[derive(Debug, Clone)]
pub struct Inspector {
    shards: ShardInspector,
    pub(super) shows_bodies: bool,
    pub(crate) liveness: Liveness,
    history: Arc<Mutex<History>>,
    count_permits: Arc<Semaphore>,
    fetch_permits: Arc<Semaphore>,
    stream_permits: Arc<Semaphore>,
}

/// The inspector of a node without shards.
impl Default for Inspector {
    fn default() -> Self {
        Self::new(ShardInspector::default(), false)
    }
}

impl Inspector {
    /// `shows_bodies` is `--web.enable-bodies` or `--web.enable-lifecycle`.
    pub fn new(shards: ShardInspector, shows_bodies: bool) -> Self {
        Self {
            shards,
            shows_bodies,
            liveness: Liveness::default(),
            history: Arc::default(),
            count_permits: Arc::new(Semaphore::new(CONCURRENCY_MAX)),
            fetch_permits: Arc::new(Semaphore::new(CONCURRENCY_MAX)),
            stream_permits: Arc::new(Semaphore::new(STREAMS_MAX)),
        }
    }

    /// The shards that the inspector queries.
    pub fn shards(&self) -> &ShardInspector {
        &self.shards
    }

    /// Whether another node's request is meant for [`Inspector::respond_to_peer`].
    pub fn is_inspect_request(request: &[u8]) -> bool {
        request.starts_with(REQUEST_PREFIX)
    }

    /// Serves another node's request on the request thread, and abandons it if `reply` is closed.
    pub fn respond_to_peer(
        self,
        request: Vec<u8>,
        mut reply: oneshot::Sender<Result<Vec<u8>, String>>,
    ) {
        let Ok(stream) = self.stream_permits.clone().try_acquire_owned() else {
            return drop(reply.send(Ok(InspectRefusal::Busy.encode())));
        };
        work::spawn(async move {
            tokio::select! {
                response = self.respond(request) => drop(reply.send(Ok(response))),
                () = reply.closed() => {}
            }
            drop(stream);
        });
    }

    /// The encoded response to an encoded request.
    pub(super) async fn respond(self, request: Vec<u8>) -> Vec<u8> {
        let response = match serde_json::from_slice(&request) {
            Ok(Envelope::Inspect(ask)) => {
                let found = tokio::time::timeout(RESPONSE_TIME_MAX, self.dispatch(ask)).await;
                found.unwrap_or(Err(InspectRefusal::Busy))
            }
            Err(_) => Err(InspectRefusal::Unknown),
        };
        response.unwrap_or_else(InspectRefusal::encode)
    }

    /// Adds a point to the history at each multiple of `STEP_MS`, for ever. This also tells the
    /// liveness probe whether the shards respond.
    pub async fn record_history(self) {
        let mut last = (Instant::now(), 0);
        loop {
            // The margin keeps a timer that is a little early from giving the same time twice.
            let now_ms = clock::now_ms();
            let at_ms = (now_ms + STEP_MS / 10) / STEP_MS * STEP_MS + STEP_MS;
            tokio::time::sleep(Duration::from_millis(at_ms.abs_diff(now_ms))).await;
            let readings = self.liveness.watch(&self.shards, self.shards.graph_stats());
            let Ok(readings) = readings.await else {
                // The shards may just be being replaced.
                continue;
            };
            let samples: u64 = readings.iter().map(|reading| reading.samples).sum();
            let (then, before) = std::mem::replace(&mut last, (Instant::now(), samples));
            let rate = samples.saturating_sub(before) as f64 / then.elapsed().as_secs_f64();
            let memory_bytes = ringscrape_metrics::resident_bytes();
            self.history()
                .record(at_ms, readings, rate as u64, memory_bytes);
        }
    }

    /// Calls `ask` repeatedly to check that an event loop responds, and makes the probes fail with
    /// `problem` while it does not.
    #[doc(hidden)]
    pub async fn watch_loop<F: Future>(self, problem: &'static str, ask: impl Fn() -> F) {
        // Startup may take arbitrarily long, so the first call has no deadline.
        ask().await;
        loop {
            tokio::time::sleep(Duration::from_millis(STEP_MS.unsigned_abs())).await;
            self.liveness.watch_response(problem, ask()).await;
        }
    }

    /// How this node's endpoints route their samples.
    pub(super) async fn routing(&self) -> Result<Vec<Summary>, InspectError> {
        self.shards.routing().await
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn dispatch(&self, ask: InspectRequest) -> Result<Vec<u8>, InspectRefusal> {
        if ask.reveals_body() && !self.shows_bodies {
            return Err(InspectRefusal::BodiesOff);
        }
        match ask {
            InspectRequest::Count(request) => {
                let permits = (request.by != GroupBy::Change).then(|| self.count_permits.acquire());
                let _permit = futures_util::future::OptionFuture::from(permits).await;
                let parts = self.shards.count(&request).await?;
                encode(move || {
                    let mut tally = Tally::default();
                    parts.into_iter().for_each(|part| tally.merge(part));
                    tally.keep_first(request.sort, ROWS_MAX, RESPONSE_BYTES_MAX);
                    tally
                })
                .await
            }
            InspectRequest::Target { key } => {
                let report = self.shards.target(key).await?;
                let last = RecentScrapes {
                    scrapes: report.scrapes,
                    results: report.results,
                    last_error: report.last_error,
                    last_scrape_ms: report.last_scrape_ms,
                    has_error_body: report.error_body.is_some(),
                    series_limit: report.limit.as_ref().map(|usage| usage.limit),
                    left_out: report.limit.as_ref().and_then(series_owner::describe_limit),
                    shows_bodies: self.shows_bodies,
                };
                encode(|| last).await
            }
            InspectRequest::ErrorBody { key } => {
                let body = self.shards.target(key).await?.error_body;
                encode(|| body).await
            }
            InspectRequest::Fetch { key } => {
                // A fetch cannot be cancelled, so its permit must be held even if the caller
                // disconnects.
                let permit = self.fetch_permits.clone().acquire_owned().await;
                let shards = self.shards.clone();
                let fetch = async move { (shards.fetch(key).await, drop(permit)).0 };
                let fetched = work::run_for_caller(fetch).await??;
                encode(|| fetched).await
            }
            InspectRequest::Series {
                key,
                stage,
                selector,
                limit,
            } => self.series(key, stage, limit, selector).await,
            InspectRequest::Sizes { keys } => {
                let sizes = self.shards.sizes(Some(keys), None).await?;
                let is_cut = false;
                encode(move || Sizes { sizes, is_cut }).await
            }
            InspectRequest::AllSizes {
                job,
                by_bytes,
                largest_first,
            } => {
                let mut sizes = self.shards.sizes(None, job).await?;
                encode(move || {
                    let is_cut = sizes.len() > SIZES_MAX;
                    if is_cut {
                        sizes.select_nth_unstable_by_key(SIZES_MAX, |body_size| {
                            let size = if by_bytes {
                                body_size.bytes
                            } else {
                                body_size.samples
                            };
                            if largest_first { !size } else { size }
                        });
                        sizes.truncate(SIZES_MAX);
                    }
                    Sizes { sizes, is_cut }
                })
                .await
            }
            InspectRequest::Explain(request) => {
                let _permit = self.count_permits.acquire().await;
                let found = series_owner::explain(&self.shards, request, self.shows_bodies).await?;
                encode(|| found).await
            }
            InspectRequest::Aggregated => {
                let rules = self.shards.aggregation_rules().await?;
                let row = |rule| RuleRow::of(&rule, clock::now_ms());
                encode(move || Vec::from_iter(rules.into_iter().map(row))).await
            }
            InspectRequest::Refused => {
                let rows = series_owner::refused_rows(&self.shards).await?;
                encode(|| rows).await
            }
            InspectRequest::History => {
                let points = self.history().points();
                encode(|| points).await
            }
        }
    }

    async fn series(
        &self,
        key: u64,
        stage: Stage,
        limit: usize,
        selector: String,
    ) -> Result<Vec<u8>, InspectRefusal> {
        let limit = limit.min(SERIES_MAX);
        let _permit = self.count_permits.acquire().await;
        let pool = Pool::for_selector(&selector);
        let selector = pool.run(move || Selector::parse(&selector)).await?;
        let selector = selector.map_err(InspectRefusal::Selector)?;
        if self
            .shards
            .target(key)
            .await?
            .target
            .scrape_config
            .rules
            .is_stored()
        {
            return Err(InspectError::StoredConfig.into());
        }
        let all = self.shards.series(key, stage).await?;
        let found = series_owner::select_series(all, limit + 1, pool, move |labels| {
            selector.matches(labels)
        })
        .await?;
        encode(move || {
            let mut bytes = 0;
            let fitting = found.iter().take(limit).take_while(|(labels, _)| {
                // In JSON, an escaped character takes up to six bytes.
                bytes += 64 + 6 * (labels.byte_len() + labels.len());
                bytes <= RESPONSE_BYTES_MAX
            });
            let series = Vec::from_iter(fitting.map(|(labels, fate)| {
                ListedSeries {
                    labels: labels
                        .iter()
                        .map(|(name, value)| (name.into(), value.into()))
                        .collect(),
                    is_logged: *fate != SeriesStatus::Dropped,
                    is_automatic: *fate == SeriesStatus::Automatic,
                }
            }));
            let has_more = series.len() < found.len();
            SeriesList { series, has_more }
        })
        .await
    }
}

/// Completes and encodes a response on a thread for blocking work.
async fn encode<T: Serialize>(
    response: impl FnOnce() -> T + Send + 'static,
) -> Result<Vec<u8>, InspectRefusal> {
    let encoded = RESPONSE_POOL.run(|| serde_json::to_vec(&Reply::Inspected(response())));
    Ok(encoded.await?.or(Err(WorkError::Failed))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::peers;

    async fn refusal(response: impl Future<Output = Vec<u8>>) -> String {
        match serde_json::from_slice(&response.await).unwrap() {
            Reply::Refused(text) => text,
            Reply::Inspected(()) => panic!("it has answered"),
        }
    }

    #[tokio::test]
    async fn the_owner_guards_its_bodies_whoever_asks() {
        let values = Question {
            by: GroupBy::Value,
            stage: Stage::Before,
            ..Question::default()
        };
        for ask in [
            InspectRequest::Fetch { key: 1 },
            InspectRequest::ErrorBody { key: 1 },
            InspectRequest::Count(values),
        ] {
            let request = ask.encode();
            assert!(Inspector::is_inspect_request(&request));
            let text = refusal(Inspector::default().respond(request)).await;
            assert!(text.contains("--web.enable-lifecycle"), "{text}");
        }
    }

    #[tokio::test]
    async fn a_release_that_does_not_know_a_request_says_so() {
        let (queries, _asked) = tokio::sync::mpsc::channel(1);
        let older = refusal(peers::answer(&queries, &InspectRequest::History.encode())).await;
        let newer = Inspector::default().respond(br#"{"Inspect":"Later"}"#.to_vec());
        assert_eq!(older, refusal(newer).await);
    }
}
