//! Defines the questions that nodes ask each other about targets and series, and answers them for
//! this node.

use super::history::{History, STEP_MS};
use super::reply::{Refusal, Reply};
use super::rule_row::RuleRow;
use super::series_owner::{self, Explain};
use crate::cluster::Selector;
use crate::cluster::turns::STREAMS_MAX;
use crate::liveness::Liveness;
use crate::work::{self, ANSWERS, Pool, Unfinished};
use ringscrape_runtime::clock;
use ringscrape_shard::internal::cardinality::{By, Question, Stage, Tally};
use ringscrape_shard::internal::questions::{BodySize, Fate, InspectError, ScrapeFigures, Shards};
use ringscrape_shard::internal::routing::Summary;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, oneshot};

/// How each question begins. A release that does not know it refuses it.
const PREFIX: &[u8] = b"{\"Inspect\":";
/// Limits on one node's part of an answer, which has to fit into a message of 16 MiB.
const ROWS_MAX: usize = 5_000;
const ANSWER_BYTES_MAX: usize = 12 << 20;
const SIZES_MAX: usize = 100_000;
pub(super) const SERIES_MAX: usize = 10_000;
/// How many counts, and how many fetches, a node works on at once. Further ones wait.
const AT_ONCE: usize = 2;
/// After this time nobody waits for the answer any more.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);

/// A question to one node. `key` is that of a target that the node scrapes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Ask {
    /// Answered with a `Tally`.
    Count(Question),
    /// Answered with `LastScrapes`.
    Target { key: u64 },
    /// Answered with the start of the body that came with the last error, if it was kept.
    ErrorBody { key: u64 },
    /// Answered with `Fetched`.
    Fetch { key: u64 },
    /// Answered with a `SeriesList` of the last scrape's series that match `selector`.
    Series {
        key: u64,
        stage: Stage,
        selector: String,
        limit: usize,
    },
    /// Answered with the `Sizes` of these targets.
    Sizes { keys: Vec<u64> },
    /// Answered with the `Sizes` of a job's targets, or of all.
    AllSizes {
        job: Option<String>,
        by_bytes: bool,
        largest_first: bool,
    },
    /// Answered with the points of the `History`.
    History,
    /// Answered with `Explained`.
    Explain(Explain),
    /// Answered with a list of `RefusedRow`.
    Refused,
    /// Answered with a list of `RuleRow`.
    Aggregated,
}

#[derive(Serialize, Deserialize)]
enum Envelope {
    Inspect(Ask),
}

impl Ask {
    pub(super) fn encode(self) -> Vec<u8> {
        // Serialising numbers and strings cannot fail.
        serde_json::to_vec(&Envelope::Inspect(self)).unwrap_or_default()
    }

    /// Whether the answer shows parts of a body that no receiver gets, and that may be secret.
    pub(super) fn quotes_body(&self) -> bool {
        match self {
            Self::ErrorBody { .. } | Self::Fetch { .. } => true,
            Self::Explain(question) => question.rules.is_some(),
            Self::Refused | Self::Aggregated => false,
            Self::Series { stage, .. } => *stage == Stage::Before,
            Self::Count(question) => question.stage == Stage::Before && question.by == By::Value,
            Self::Target { .. } | Self::Sizes { .. } | Self::AllSizes { .. } | Self::History => {
                false
            }
        }
    }
}

/// A target's last scrapes, as its owner knows them.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct LastScrapes {
    /// The newest first, as in `results`.
    scrapes: Vec<ScrapeFigures>,
    /// Whether each of the last 32 scrapes has succeeded.
    results: Vec<bool>,
    last_error: String,
    last_scrape_ms: Option<i64>,
    has_error_body: bool,
    /// The limit on its series, and what that leaves out, in words.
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
    /// Whether the series was logged, with these labels or with those that the rules gave it.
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

/// Answers questions about this node's targets and series.
#[derive(Debug, Clone)]
pub struct Inspector {
    shards: Shards,
    pub(super) shows_bodies: bool,
    pub(crate) liveness: Liveness,
    history: Arc<Mutex<History>>,
    counts: Arc<Semaphore>,
    fetches: Arc<Semaphore>,
    streams: Arc<Semaphore>,
}

/// The inspector of a node without shards.
impl Default for Inspector {
    fn default() -> Self {
        Self::new(Shards::default(), false)
    }
}

impl Inspector {
    /// `shows_bodies` is `--web.enable-bodies` or `--web.enable-lifecycle`.
    pub fn new(shards: Shards, shows_bodies: bool) -> Self {
        Self {
            shards,
            shows_bodies,
            liveness: Liveness::default(),
            history: Arc::default(),
            counts: Arc::new(Semaphore::new(AT_ONCE)),
            fetches: Arc::new(Semaphore::new(AT_ONCE)),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
        }
    }

    /// The shards that it asks.
    pub fn shards(&self) -> &Shards {
        &self.shards
    }

    /// Whether another node's question is one for [`Inspector::answer_peer`].
    pub fn is_asked(question: &[u8]) -> bool {
        question.starts_with(PREFIX)
    }

    /// Works on another node's question on the thread of requests, for as long as `reply` is open.
    pub fn answer_peer(
        self,
        question: Vec<u8>,
        mut reply: oneshot::Sender<Result<Vec<u8>, String>>,
    ) {
        let Ok(stream) = self.streams.clone().try_acquire_owned() else {
            return drop(reply.send(Ok(Refusal::Busy.encode())));
        };
        work::spawn(async move {
            tokio::select! {
                answer = self.answer(question) => drop(reply.send(Ok(answer))),
                () = reply.closed() => {}
            }
            drop(stream);
        });
    }

    /// The encoded answer to an encoded question.
    pub(super) async fn answer(self, question: Vec<u8>) -> Vec<u8> {
        let answer = match serde_json::from_slice(&question) {
            Ok(Envelope::Inspect(ask)) => {
                let found = tokio::time::timeout(ANSWER_TIME_MAX, self.find(ask)).await;
                found.unwrap_or(Err(Refusal::Busy))
            }
            Err(_) => Err(Refusal::Unknown),
        };
        answer.unwrap_or_else(Refusal::encode)
    }

    /// Adds a point to the graphs at each multiple of their step, for ever. That also tells the
    /// probes whether the shards answer.
    pub async fn record_history(self) {
        let mut last = (Instant::now(), 0);
        loop {
            // The margin keeps a timer that is a little early from giving the same time twice.
            let now_ms = clock::now_ms();
            let at_ms = (now_ms + STEP_MS / 10) / STEP_MS * STEP_MS + STEP_MS;
            tokio::time::sleep(Duration::from_millis(at_ms.abs_diff(now_ms))).await;
            let readings = self.liveness.watch(&self.shards, self.shards.readings());
            let Ok(readings) = readings.await else {
                // The shards may just be being replaced.
                continue;
            };
            let samples: u64 = readings.iter().map(|one| one.samples).sum();
            let (then, before) = std::mem::replace(&mut last, (Instant::now(), samples));
            let rate = samples.saturating_sub(before) as f64 / then.elapsed().as_secs_f64();
            let memory_bytes = ringscrape_metrics::resident_bytes();
            (self.history()).record(at_ms, readings, rate as u64, memory_bytes);
        }
    }

    /// Asks a loop again and again, and makes the probes fail with `problem` while it is silent.
    #[doc(hidden)]
    pub async fn watch_loop<F: Future>(self, problem: &'static str, ask: impl Fn() -> F) {
        // A start may take any time.
        ask().await;
        loop {
            tokio::time::sleep(Duration::from_millis(STEP_MS.unsigned_abs())).await;
            self.liveness.expect(problem, ask()).await;
        }
    }

    /// How this node's endpoints route their samples.
    pub(super) async fn routing(&self) -> Result<Vec<Summary>, InspectError> {
        self.shards.routing().await
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn find(&self, ask: Ask) -> Result<Vec<u8>, Refusal> {
        if ask.quotes_body() && !self.shows_bodies {
            return Err(Refusal::BodiesOff);
        }
        match ask {
            Ask::Count(question) => {
                let turns = (question.by != By::Change).then(|| self.counts.acquire());
                let _turn = futures_util::future::OptionFuture::from(turns).await;
                let parts = self.shards.count(&question).await?;
                encode(move || {
                    let mut tally = Tally::default();
                    parts.into_iter().for_each(|part| tally.merge(part));
                    tally.keep_first(question.sort, ROWS_MAX, ANSWER_BYTES_MAX);
                    tally
                })
                .await
            }
            Ask::Target { key } => {
                let report = self.shards.target(key).await?;
                let last = LastScrapes {
                    scrapes: report.scrapes,
                    results: report.results,
                    last_error: report.last_error,
                    last_scrape_ms: report.last_scrape_ms,
                    has_error_body: report.error_body.is_some(),
                    series_limit: report.limit.as_ref().map(|usage| usage.limit),
                    left_out: report.limit.as_ref().and_then(series_owner::refusal),
                    shows_bodies: self.shows_bodies,
                };
                encode(|| last).await
            }
            Ask::ErrorBody { key } => {
                let body = self.shards.target(key).await?.error_body;
                encode(|| body).await
            }
            Ask::Fetch { key } => {
                // A fetch cannot be cut short, so its turn has to outlast the caller.
                let turn = self.fetches.clone().acquire_owned().await;
                let shards = self.shards.clone();
                let fetch = async move { (shards.fetch(key).await, drop(turn)).0 };
                let fetched = work::for_caller(fetch).await??;
                encode(|| fetched).await
            }
            Ask::Series {
                key,
                stage,
                selector,
                limit,
            } => self.series((key, stage, limit), selector).await,
            Ask::Sizes { keys } => {
                let sizes = self.shards.sizes(Some(keys), None).await?;
                let is_cut = false;
                encode(move || Sizes { sizes, is_cut }).await
            }
            Ask::AllSizes {
                job,
                by_bytes,
                largest_first,
            } => {
                let mut sizes = self.shards.sizes(None, job).await?;
                encode(move || {
                    let is_cut = sizes.len() > SIZES_MAX;
                    if is_cut {
                        sizes.select_nth_unstable_by_key(SIZES_MAX, |one| {
                            let size = if by_bytes { one.bytes } else { one.samples };
                            if largest_first { !size } else { size }
                        });
                        sizes.truncate(SIZES_MAX);
                    }
                    Sizes { sizes, is_cut }
                })
                .await
            }
            Ask::Explain(question) => {
                let _turn = self.counts.acquire().await;
                let found =
                    series_owner::explain(&self.shards, question, self.shows_bodies).await?;
                encode(|| found).await
            }
            Ask::Aggregated => {
                let rules = self.shards.aggregation_rules().await?;
                let row = |rule| RuleRow::of(&rule, clock::now_ms());
                encode(move || Vec::from_iter(rules.into_iter().map(row))).await
            }
            Ask::Refused => {
                let rows = series_owner::refused(&self.shards).await?;
                encode(|| rows).await
            }
            Ask::History => {
                let points = self.history().points();
                encode(|| points).await
            }
        }
    }

    async fn series(
        &self,
        (key, stage, limit): (u64, Stage, usize),
        selector: String,
    ) -> Result<Vec<u8>, Refusal> {
        let limit = limit.min(SERIES_MAX);
        let _turn = self.counts.acquire().await;
        let pool = Pool::for_selector(&selector);
        let selector = pool.run(move || Selector::parse(&selector)).await?;
        let selector = selector.map_err(Refusal::Selector)?;
        if self
            .shards
            .target(key)
            .await?
            .target
            .scrape_config
            .rules
            .is_stored()
        {
            return Err(InspectError::Stored.into());
        }
        let all = self.shards.series(key, stage).await?;
        let found =
            series_owner::select(all, (limit + 1, pool), move |one| selector.matches(one)).await?;
        encode(move || {
            let mut bytes = 0;
            let fitting = found.iter().take(limit).take_while(|(labels, _)| {
                // A character may take six bytes.
                bytes += 64 + 6 * (labels.byte_len() + labels.len());
                bytes <= ANSWER_BYTES_MAX
            });
            let series = Vec::from_iter(fitting.map(|(labels, fate)| {
                ListedSeries {
                    labels: (labels
                        .iter()
                        .map(|(name, value)| (name.into(), value.into())))
                    .collect(),
                    is_logged: *fate != Fate::Dropped,
                    is_automatic: *fate == Fate::Automatic,
                }
            }));
            let has_more = series.len() < found.len();
            SeriesList { series, has_more }
        })
        .await
    }
}

/// Completes and encodes an answer on a thread for blocking work.
async fn encode<T: Serialize>(
    answer: impl FnOnce() -> T + Send + 'static,
) -> Result<Vec<u8>, Refusal> {
    let encoded = ANSWERS.run(|| serde_json::to_vec(&Reply::Inspected(answer())));
    Ok(encoded.await?.or(Err(Unfinished::Failed))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::peers;

    async fn refusal(answer: impl Future<Output = Vec<u8>>) -> String {
        match serde_json::from_slice(&answer.await).unwrap() {
            Reply::Refused(text) => text,
            Reply::Inspected(()) => panic!("it has answered"),
        }
    }

    #[tokio::test]
    async fn the_owner_guards_its_bodies_whoever_asks() {
        let values = Question {
            by: By::Value,
            stage: Stage::Before,
            ..Question::default()
        };
        for ask in [
            Ask::Fetch { key: 1 },
            Ask::ErrorBody { key: 1 },
            Ask::Count(values),
        ] {
            let question = ask.encode();
            assert!(Inspector::is_asked(&question));
            let text = refusal(Inspector::default().answer(question)).await;
            assert!(text.contains("--web.enable-lifecycle"), "{text}");
        }
    }

    #[tokio::test]
    async fn a_release_that_does_not_know_a_question_says_so() {
        let (queries, _asked) = tokio::sync::mpsc::channel(1);
        let older = refusal(peers::answer(&queries, &Ask::History.encode())).await;
        let newer = Inspector::default().answer(br#"{"Inspect":"Later"}"#.to_vec());
        assert_eq!(older, refusal(newer).await);
    }
}
