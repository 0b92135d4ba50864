//! Scrapes a target once, without a shard or a WAL, and lists the series that would be written to
//! the WAL.

use super::blocking_fetch::{self, BodyConsumer};
use crate::clock;
use crate::interface::ClientKey;
use crate::scraping::error_text;
use ringscrape_client::credentials::Credentials;
use ringscrape_exposition::Dialect;
use ringscrape_fetch::{Access, FetchError, Phase};
use ringscrape_model::labels::Labels;
use ringscrape_runtime::task;
use ringscrape_scrape::listing::SeriesReader;
use ringscrape_scrape::matcher::Tables;
use ringscrape_scrape::{BodyReader, Failure, MemoryNeed, Outcome, Report, TargetState, fail};
use ringscrape_target::Target;
use ringscrape_wal::definition as wal;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// The most memory that one scrape may need, so that an endless body fails only its own scrape.
const NEED_BYTES_MAX: usize = 1 << 30;

/// Scrapes targets from any number of threads, which share the credentials of each job.
#[derive(Debug)]
pub struct Scraper {
    runtime: Runtime,
    credentials: Mutex<HashMap<ClientKey, Arc<Credentials>>>,
}

/// The result of one scrape.
#[derive(Debug, Default)]
pub struct Scraped {
    /// The series with a float sample, after `metric_relabel_configs`, with `up` and `scrape_*`.
    pub floats: Vec<Labels>,
    /// The series with a native histogram.
    pub histograms: Vec<Labels>,
    /// Why the scrape has failed, if it has.
    pub error: Option<String>,
}

impl Scraper {
    /// # Errors
    /// The runtime that reads credentials cannot be started.
    pub fn new() -> std::io::Result<Self> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        Ok(Self {
            runtime: runtime.enable_all().build()?,
            credentials: Mutex::default(),
        })
    }

    /// Blocks until the scrape has ended, for at most the target's timeout.
    pub fn scrape(&self, target: &Target) -> Scraped {
        let deadline = Instant::now() + Duration::from_millis(target.timeout_ms);
        let logged = wal::Target::new(target.key.0, target.labels.to_pairs());
        let mut reading = TrialReader {
            tables: Tables::new(),
            state: TargetState::new(logged.clone(), target.rules()),
            reader: None,
        };
        let mut fetch = |needs_tls| {
            let access = self.access(target, needs_tls, deadline)?;
            let rules = &target.scrape_config.rules;
            blocking_fetch::fetch(target, rules, access, deadline, &mut reading)
        };
        // As in a shard, certificates are loaded for `http` only if a redirect or proxy needs them.
        let fetched = match fetch(target.is_https()) {
            Err(FetchError::NeedsTls) => fetch(true),
            fetched => fetched,
        };
        let (outcome, error) = reading.finish(fetched.err());
        Scraped {
            error,
            ..series_of(&outcome, &logged)
        }
    }

    fn access(
        &self,
        target: &Target,
        needs_tls: bool,
        deadline: Instant,
    ) -> Result<Arc<Access>, FetchError> {
        let job = &target.scrape_config;
        let key = ClientKey {
            config: job.http_client.clone(),
            networks: job.rules.networks.clone(),
            needs_tls,
        };
        let create = || Credentials::for_scrapes(key.config.clone(), key.networks.clone());
        let mut known = self
            .credentials
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let credentials = known.entry(key.clone());
        let credentials = credentials.or_insert_with(|| Arc::new(create())).clone();
        drop(known);
        let read = task::block_on(&self.runtime, async {
            tokio::time::timeout_at(
                deadline.into(),
                crate::scraping::access::read(&key, &credentials),
            )
            .await
        });
        let read = read.or(Err(FetchError::Timeout(Phase::Credentials)))?;
        read.map_err(FetchError::Access)
    }
}

struct TrialReader {
    tables: Tables,
    state: TargetState,
    reader: Option<BodyReader>,
}

impl TrialReader {
    /// The record of the scrape, and the text of its error.
    fn finish(mut self, error: Option<FetchError>) -> (Outcome, Option<String>) {
        let now_ms = clock::now_ms();
        // Only the values of the automatic series depend on the other fields.
        let report = Report {
            timestamp_ms: now_ms,
            now_ms,
            duration_s: 0.0,
            timeout_s: 0.0,
            body_bytes: 0,
        };
        let is_complete = |reader: &BodyReader| error.is_none() || reader.is_past_limit();
        if let Some(reader) = self.reader.filter(is_complete) {
            let outcome = reader.finish(&mut self.tables, &mut self.state, &report);
            let text = outcome
                .error
                .as_ref()
                .map(|error| error_text::scrape_error(error, false));
            return (outcome, text);
        }
        let text = error.map_or_else(
            || "BUG: the response ended before its headers".to_owned(),
            |error| error_text::fetch_error(&error, None),
        );
        let failure = Failure::Other(text.clone());
        let outcome = fail(&mut self.tables, &mut self.state, failure, &report);
        (outcome, Some(text))
    }
}

impl BodyConsumer for TrialReader {
    fn begin(&mut self, dialect: Dialect) {
        self.reader = Some(BodyReader::begin(&mut self.tables, &self.state, dialect));
    }

    fn read(&mut self, bytes: &[u8], is_last: bool) -> Result<usize, FetchError> {
        let Some(reader) = &mut self.reader else {
            return Ok(bytes.len());
        };
        let mut allows = |need: MemoryNeed| need.peak_bytes() <= NEED_BYTES_MAX;
        // A syntax error is ignored here, because `finish` reports it.
        let fed = reader.feed_within(bytes, is_last, &mut allows);
        let cause = "series";
        let need = reader.memory_need();
        if !allows(need) {
            let message = "the page needs more than 1 GiB of memory".to_owned();
            return Err(FetchError::Body { cause, message });
        }
        if reader.is_check_due(need)
            && let Some(excess) = reader.check(&mut self.tables, &mut self.state)
        {
            let message = excess.to_string();
            return Err(FetchError::Body { cause, message });
        }
        Ok(fed.unwrap_or(bytes.len()))
    }
}

fn series_of(outcome: &Outcome, target: &wal::Target) -> Scraped {
    let sides = outcome.sides.as_deref();
    let skipped = sides.map_or(&[][..], |sides| &sides.skipped);
    let histograms = sides.iter().flat_map(|sides| &sides.histograms);
    let histograms: HashSet<u32> = histograms.map(|histogram| histogram.index).collect();
    let mut scraped = Scraped::default();
    let mut reader = SeriesReader::default();
    let mut index = 0;
    for run in &outcome.layout.runs {
        reader.read_block(&run.block, run.from..run.to, &mut |series| {
            if skipped.binary_search(&index).is_err() {
                let list = match histograms.contains(&index) {
                    true => &mut scraped.histograms,
                    false => &mut scraped.floats,
                };
                list.push(series.labels(target));
            }
            index += 1;
        });
    }
    scraped
}
