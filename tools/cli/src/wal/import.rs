//! `ringscrape wal import`: sends the samples in the WAL of a Prometheus agent or of Alloy by
//! remote write.

use super::directory::{lock_holder, process_using};
use super::progress::Progress;
use super::{EXIT_DAMAGE, Failure, OutputFormat, print, timestamps};
use crate::cluster::client::Client;
use crate::config_flags::ConfigFlags;
use crate::http::AccessArguments;
use crate::text::{Text, or_dash};
use clap::Args;
use ringscrape_config::{Config, Endpoint, EndpointConfig, parse_duration_ms};
use ringscrape_engine::import::{Supply, send};
use ringscrape_remote_write::{DropCause, Notice, QueueStats};
use ringscrape_wal::error::ReadError;
use ringscrape_wal::import::agent_log::AgentLog;
use ringscrape_wal::import::scrapes::Since;
use ringscrape_wal::scrape::Scrape;
use ringscrape_wal::storage::FsStorage;
use serde::Serialize;
use serde_json::Value;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// How far back in time `--ask` queries the receiver for its newest samples.
const ASK_RANGE: &str = "7d";

#[derive(Debug, Args)]
pub(super) struct ImportArguments {
    /// Directory of the WAL to import. It is not modified.
    ///
    /// This is Prometheus' --storage.agent.path, or the directory of a prometheus.remote_write
    /// component under Alloy's --storage.path.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    to: Destination,
    #[command(flatten)]
    reading: ConfigFlags,
    /// Send only to the endpoint with this name or URL in --config.file. May be repeated.
    #[arg(long = "endpoint", value_name = "NAME", conflicts_with = "url")]
    endpoints: Vec<String>,
    /// Send only samples scraped at or after this time.
    ///
    /// TIME is an age (2h), a date (2026-01-31T12:00:00Z), Unix seconds, or 0 for everything. An
    /// agent's WAL does not record what was delivered, so use the time at which the receiver
    /// stopped accepting samples, or an earlier one. Sending some samples twice is harmless.
    #[arg(long, value_name = "TIME", value_parser = timestamps::parse, required_unless_present = "ask")]
    since: Option<i64>,
    /// Query the receiver at this URL to find where to resume each target.
    ///
    /// The URL is the base of a Prometheus-compatible query API: Prometheus, VictoriaMetrics, or
    /// Mimir's /prometheus. Each job and instance resumes --overlap before its newest `up` sample
    /// of the last 7 days. Targets that the receiver does not know are sent from --since, or in
    /// full.
    #[arg(long, value_name = "URL")]
    ask: Option<String>,
    /// With --ask, how long before the receiver's newest sample to resume.
    ///
    /// Agents send in parallel, so `up` may have arrived while other series of the same scrape did
    /// not.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration_ms)]
    overlap: u64,
    /// Read the WAL and report what would be sent, without sending anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    access: AccessArguments,
}

pub(super) fn duration_ms(text: &str) -> Result<u64, String> {
    parse_duration_ms(text).ok_or_else(|| format!("{text:?} is not a duration such as 10m"))
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Destination {
    /// Send to the remote_write endpoints in this configuration file.
    ///
    /// Its external_labels and write_relabel_configs are applied.
    #[arg(long = "config.file", value_name = "FILE")]
    config_file: Option<PathBuf>,
    /// Send the samples unchanged to this remote write URL.
    #[arg(long = "remote-write.url", value_name = "URL")]
    url: Option<String>,
}

#[derive(Debug, Default, Serialize)]
struct ImportView {
    directory: String,
    in_use_by: Option<u32>,
    sent: bool,
    endpoints: Vec<EndpointView>,
    /// The number of targets. The WAL is read once per endpoint; this count and the struct's
    /// remaining fields come from the last read.
    targets: usize,
    series: u64,
    samples_without_series: u64,
    exemplars_without_sample: u64,
    series_malformed: u64,
    records_malformed: u64,
    records_unknown: u64,
    segments_missing: Vec<String>,
    damage: Vec<DamagedRange>,
}

#[derive(Debug, Serialize)]
struct EndpointView {
    endpoint: String,
    /// The number of samples, including native histograms, that were selected for sending.
    samples: u64,
    histograms: u64,
    exemplars: u64,
    /// Samples skipped as too old because of --since or --ask.
    samples_before: u64,
    acknowledged: u64,
    /// Samples rejected as out of order, duplicate or too old: the receiver already has them, or
    /// newer samples of their series.
    refused_as_known: u64,
    dropped: Vec<DroppedView>,
}

#[derive(Debug, Serialize)]
struct DroppedView {
    cause: &'static str,
    samples: u64,
}

#[derive(Debug, Serialize)]
struct DamagedRange {
    file: String,
    from: u64,
    to: u64,
    kind: &'static str,
}

/// The state of sending the WAL of a Prometheus agent or of Alloy to one remote write endpoint.
struct Import {
    wal: AgentLog,
    progress: Progress,
    bytes_shown: u64,
    is_retrying: bool,
}

impl Import {
    fn step(&mut self, about: &str) {
        let read = self.wal.bytes_read();
        self.progress.add(read - self.bytes_shown, about);
        self.bytes_shown = read;
    }
}

impl Supply for Import {
    fn next_scrape(&mut self) -> Result<Option<Arc<Scrape>>, ReadError> {
        self.wal.next_scrape()
    }

    fn watch(&mut self, stats: &QueueStats, notices: &[Notice]) {
        for notice in notices {
            match notice {
                Notice::Retrying { answer } if !self.is_retrying => {
                    self.is_retrying = true;
                    say!("the receiver is unavailable, retrying: {answer}");
                }
                Notice::Retrying { .. } => {}
                Notice::Recovered => self.is_retrying = false,
                Notice::ConfigFault { code, reason } => say!(
                    "the receiver refuses our requests with {code}, trying again: \
                     {reason}"
                ),
                Notice::FellBack { answer } => {
                    say!("the receiver does not take remote write 2.0, sending 1.0: {answer}");
                }
                Notice::NotWritten {
                    samples,
                    of,
                    answer,
                } => say!("the receiver has not written {samples} of {of} samples: {answer}"),
                Notice::Dropped {
                    cause,
                    samples,
                    series,
                    answer,
                } => say!(
                    "{samples} samples dropped ({}), including one of {series}: {answer}",
                    cause.name()
                ),
            }
        }
        self.step(&format!("{} samples acknowledged", stats.samples_sent));
    }
}

pub(super) fn run(arguments: &ImportArguments, format: OutputFormat) -> Result<u8, Failure> {
    let endpoints = endpoints(arguments)?;
    let in_use_by = lock_holder(&arguments.dir).or_else(|| process_using(&arguments.dir));
    if let Some(id) = in_use_by {
        say!("process {id} is still writing this WAL: samples that it adds later are not sent");
    }
    let mut view = ImportView {
        directory: arguments.dir.display().to_string(),
        in_use_by,
        sent: !arguments.dry_run,
        ..ImportView::default()
    };
    for endpoint in &endpoints {
        let since = since(arguments, endpoint)?;
        let wal = AgentLog::open(Arc::new(FsStorage), &arguments.dir, since)?;
        let mut import = Import {
            progress: Progress::new(wal.bytes_total()),
            wal,
            bytes_shown: 0,
            is_retrying: false,
        };
        let stats = match arguments.dry_run {
            true => {
                while import.next_scrape()?.is_some() {
                    import.step("dry run");
                }
                QueueStats::default()
            }
            false => send(endpoint, &mut import).map_err(|error| {
                Failure::Other(format!("endpoint {}: {error}", endpoint.identity))
            })?,
        };
        add_to_view(&mut view, endpoint, &import.wal, &stats);
    }
    let is_whole = view.damage.is_empty()
        && view.segments_missing.is_empty()
        && view.samples_without_series == 0
        && view.records_malformed + view.records_unknown + view.series_malformed == 0
        && view
            .endpoints
            .iter()
            .all(|endpoint| endpoint.dropped.is_empty());
    print(format, &view, render);
    Ok(if is_whole { 0 } else { EXIT_DAMAGE })
}

fn endpoints(arguments: &ImportArguments) -> Result<Vec<Arc<Endpoint>>, Failure> {
    let config = match (&arguments.to.config_file, &arguments.to.url) {
        (Some(file), _) => arguments.reading.load(file)?,
        (None, url) => {
            // Build the endpoint by parsing a minimal configuration, so that it gets the default
            // settings. JSON is valid YAML.
            let url = url.clone().unwrap_or_default();
            let text = serde_json::json!({"remote_write": [{"url": url}]}).to_string();
            Config::parse(Path::new("--remote-write.url"), &text, &|_| None)?
        }
    };
    let mut chosen = config.remote_write;
    let known: Vec<String> = chosen
        .iter()
        .map(|endpoint| endpoint.identity.clone())
        .collect();
    for name in &arguments.endpoints {
        if !known.contains(name) {
            let known = known.join(", ");
            let text = format!("no endpoint {name:?} in the configuration file; it has {known}");
            return Err(Failure::Other(text));
        }
    }
    if !arguments.endpoints.is_empty() {
        chosen.retain(|endpoint| arguments.endpoints.contains(&endpoint.identity));
    }
    if let Some(endpoint) = chosen
        .iter()
        .find(|endpoint| EndpointConfig::from(&***endpoint).routing.tenants.is_some())
    {
        return Err(Failure::Other(format!(
            "endpoint {:?} has `tenant`, but an imported WAL does not tell a target's labels from \
             exposed ones: import with a fixed header instead",
            endpoint.identity
        )));
    }
    if chosen.is_empty() {
        return Err(Failure::Other(
            "the configuration file has no remote_write".to_owned(),
        ));
    }
    for endpoint in &mut chosen {
        // A Prometheus agent's WAL holds no metric metadata, so there is none to send.
        Arc::make_mut(endpoint).send_metadata = false;
    }
    Ok(chosen)
}

/// Determines for each target the time from which its samples are sent to `endpoint`.
fn since(arguments: &ImportArguments, endpoint: &Endpoint) -> Result<Since, Failure> {
    let default_ms = arguments.since.unwrap_or(i64::MIN);
    let Some(address) = &arguments.ask else {
        return Ok(Box::new(move |_, _| default_ms));
    };
    let client = Client::new(address, None, &arguments.access);
    let client = client.map_err(|error| Failure::Other(error.to_string()))?;
    let query = query(endpoint);
    let data = client
        .get("/api/v1/query", &[("query", &query)])
        .map_err(|error| Failure::Other(format!("--ask: {error}")))?;
    let newest = newest_ms(&data).ok_or_else(|| {
        Failure::Other(format!(
            "--ask: {address} did not return a vector for {query:?}"
        ))
    })?;
    let overlap_ms = i64::try_from(arguments.overlap).unwrap_or(i64::MAX);
    Ok(Box::new(move |job, instance| {
        let newest = newest.get(&(job.to_owned(), instance.to_owned()));
        newest.map_or(default_ms, |ms| {
            ms.saturating_sub(overlap_ms).max(default_ms)
        })
    }))
}

/// Builds the PromQL query for the time of the newest `up` sample of each target of the agent whose
/// WAL is imported.
fn query(endpoint: &Endpoint) -> String {
    let labels: Vec<String> = endpoint
        .external_labels
        .iter()
        .map(|(name, value)| format!("{name}={value:?}"))
        .collect();
    let labels = labels.join(",");
    format!("max by (job, instance) (max_over_time(timestamp(up{{{labels}}})[{ASK_RANGE}:30s]))")
}

/// Converts an instant vector of Unix seconds to milliseconds by job and instance.
fn newest_ms(data: &Value) -> Option<HashMap<(String, String), i64>> {
    let mut newest = HashMap::new();
    for value in data.get("result")?.as_array()? {
        let label = |name: &str| {
            value["metric"][name]
                .as_str()
                .unwrap_or_default()
                .to_owned()
        };
        let seconds: f64 = value["value"].get(1)?.as_str()?.parse().ok()?;
        newest.insert((label("job"), label("instance")), (seconds * 1e3) as i64);
    }
    Some(newest)
}

fn add_to_view(view: &mut ImportView, endpoint: &Endpoint, wal: &AgentLog, stats: &QueueStats) {
    let counts = wal.counts();
    view.targets = wal.target_count();
    view.series = counts.series;
    view.samples_without_series = counts.without_series;
    view.exemplars_without_sample = counts.without_sample;
    view.series_malformed = counts.series_malformed;
    view.records_malformed = counts.records_malformed;
    view.records_unknown = counts.records_unknown;
    view.segments_missing = wal
        .missing()
        .iter()
        .map(|(from, to)| format!("{from:08} to {to:08}"))
        .collect();
    view.damage = wal
        .damage()
        .iter()
        .map(|(path, place)| DamagedRange {
            file: path.display().to_string(),
            from: place.from,
            to: place.to,
            kind: place.fault.name(),
        })
        .collect();
    view.endpoints.push(EndpointView {
        endpoint: endpoint.identity.clone(),
        samples: counts.samples,
        histograms: counts.histograms,
        exemplars: counts.exemplars,
        samples_before: counts.too_old,
        acknowledged: stats.samples_sent,
        refused_as_known: stats.samples_resent,
        dropped: DropCause::ALL
            .into_iter()
            .map(|cause| DroppedView {
                cause: cause.name(),
                samples: stats.samples_dropped[cause as usize],
            })
            .filter(|dropped| dropped.samples > 0)
            .collect(),
    });
}

fn render(out: &mut Text, view: &ImportView) {
    writeln!(out, "WAL of an agent in {}", view.directory);
    writeln!(out, "{} targets, {} series", view.targets, view.series);
    let rows = view.endpoints.iter().map(|endpoint| {
        let dropped: Vec<String> = endpoint
            .dropped
            .iter()
            .map(|dropped| format!("{} {}", dropped.samples, dropped.cause))
            .collect();
        vec![
            endpoint.endpoint.clone(),
            endpoint.samples.to_string(),
            endpoint.histograms.to_string(),
            endpoint.exemplars.to_string(),
            endpoint.samples_before.to_string(),
            endpoint.acknowledged.to_string(),
            endpoint.refused_as_known.to_string(),
            or_dash(Some(&dropped.join(", "))),
        ]
    });
    let head =
        "ENDPOINT, >SAMPLES, >HISTOGRAMS, >EXEMPLARS, >BEFORE, >ACKNOWLEDGED, >KNOWN, DROPPED";
    out.table(head, rows);
    let known: u64 = view
        .endpoints
        .iter()
        .map(|endpoint| endpoint.refused_as_known)
        .sum();
    if known > 0 {
        writeln!(
            out,
            "{known} samples were refused as out of order, duplicate or too old: the receiver \
                 already has them, or newer samples of their series"
        );
    }
    for (count, what) in [
        (
            view.samples_without_series,
            "samples without a readable series record",
        ),
        (
            view.exemplars_without_sample,
            "exemplars without a matching sample",
        ),
        (
            view.series_malformed,
            "series with labels that cannot be sent",
        ),
        (
            view.records_malformed,
            "records that violate the WAL format",
        ),
        (
            view.records_unknown,
            "records of types that this release does not know",
        ),
    ] {
        if count > 0 {
            writeln!(out, "left out: {count} {what}");
        }
    }
    for missing in &view.segments_missing {
        writeln!(out, "missing: segments {missing}");
    }
    for place in &view.damage {
        let file = &place.file;
        let kind = place.kind;
        let from = place.from;
        let to = place.to;
        writeln!(
            out,
            "damaged: {file}, bytes {from} to {to}: {kind}; the rest was read"
        );
    }
    if !view.sent {
        writeln!(out, "nothing was sent: run without --dry-run to send");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_says_where_each_target_stands() {
        let data = serde_json::json!({"resultType": "vector", "result": [
            {"metric": {"job": "a", "instance": "h:1"}, "value": [9, "1700000000.5"]},
            {"metric": {}, "value": [9, "1"]},
        ]});
        let newest = newest_ms(&data).unwrap();
        assert_eq!(
            newest[&("a".to_owned(), "h:1".to_owned())],
            1_700_000_000_500
        );
        assert_eq!(newest[&(String::new(), String::new())], 1_000);
        assert_eq!(newest_ms(&serde_json::json!({"result": "no"})), None);
        assert_eq!(
            newest_ms(&serde_json::json!({"result": [{"value": [1, "x"]}]})),
            None
        );
    }
}
