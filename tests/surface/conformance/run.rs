//! Runs the engine against a scripted remote-write 2.0 or 1.0 receiver, and records the requests.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Instant;

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::server::{self, Request, Server};
use ringscrape_tests::write_request_v2::{self as v2, Series};

use crate::{LIMIT, ringscrape};

pub(super) const CONTENT_TYPE: &str = "application/x-protobuf;proto=io.prometheus.write.v2.Request";
/// The number of scrapes to wait for before stopping the engine.
const SCRAPES: u64 = 9;
/// The request with this index gets 500, `FAILURES` times. No other does, because a retry that
/// passes shortens the pauses of other requests.
const FAILING: usize = 2;
pub(super) const FAILURES: usize = 3;
/// Once it has passed, the first request from this index on that is not a retry gets 400.
const REFUSED_AFTER: usize = 7;

/// A received request, with the response status and the arrival time.
pub(super) struct Seen {
    pub(super) request: Request,
    pub(super) status: u16,
    pub(super) at: Instant,
}

impl Seen {
    fn plain(&self) -> Vec<u8> {
        let plain = snap::raw::Decoder::new().decompress_vec(&self.request.body);
        plain.expect("snappy in block format")
    }

    pub(super) fn decoded(&self) -> v2::Request {
        v2::decode(&self.plain()).expect("a 2.0 message")
    }
}

/// The requests received in one run, and the engine's count of failed samples.
pub(super) struct Run {
    pub(super) seen: Vec<Seen>,
    /// The number of samples that the engine dropped as failed.
    pub(super) failed: f64,
}

impl Run {
    /// The series of all accepted requests, with their labels, in order of arrival.
    pub(super) fn series(&self) -> Vec<(Vec<(String, String)>, Series)> {
        let taken = self.seen.iter().filter(|seen| seen.status < 300);
        let series = taken.flat_map(|seen| {
            let request = seen.decoded();
            let labelled = |series: &Series| (request.labels(series), series.clone());
            request.series.iter().map(labelled).collect::<Vec<_>>()
        });
        series.collect()
    }

    /// The samples of a metric.
    pub(super) fn samples(&self, name: &str) -> Vec<(u64, i64, i64)> {
        let named = |labels: &[(String, String)]| {
            labels
                .iter()
                .any(|(n, value)| n == "__name__" && value == name)
        };
        let all = self.series().into_iter();
        let all = all.filter(|(labels, _)| named(labels));
        all.flat_map(|(_, series)| series.samples).collect()
    }
}

/// The run against a remote-write 2.0 receiver.
pub(super) static V2_RUN: LazyLock<Option<Run>> =
    LazyLock::new(|| ringscrape().map(|engine| run(engine, true)));
/// The run against a receiver that accepts only remote write 1.0.
pub(super) static V1_RUN: LazyLock<Option<Run>> =
    LazyLock::new(|| ringscrape().map(|engine| run(engine, false)));

/// Serves two targets. After the third scrape, one drops the series `gone` and `/short` returns
/// 500.
fn exporter() -> Exporter {
    Exporter::start(|scrape| {
        let number = scrape.number;
        if scrape.request.path() == "/short" {
            let mut page = Page::text(format!("short {number}\n"));
            page.status = if number > 3 { 500 } else { 200 };
            return page;
        }
        let mut body = format!(
            "# HELP done Things done.\n# TYPE done counter\n\
             done_total{{z=\"1\",a=\"größer\",empty=\"\"}} {number} # {{trace_id=\"abc\"}} 0.5\n\
             # HELP level_bytes How high.\n# TYPE level_bytes gauge\n# UNIT level_bytes bytes\n\
             level_bytes {number}\n\
             # TYPE odd gauge\nodd NaN\n"
        );
        if number <= 3 {
            body.push_str("# TYPE gone gauge\ngone 1\n");
        }
        body.push_str("# EOF\n");
        Page::text(body).typed("application/openmetrics-text; version=1.0.0; charset=utf-8")
    })
}

/// Runs the engine until all its scrapes have been sent.
fn run(engine: Engine, takes_v2: bool) -> Run {
    let exporter = exporter();
    let seen: Arc<Mutex<Vec<Seen>>> = Arc::default();
    let shared = seen.clone();
    let host = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let receiver = Server::start(&[host], 0, move |request, stream| {
        let mut seen = shared.lock().expect("BUG: never poisoned");
        let is_v2 = request.header("content-type") == Some(CONTENT_TYPE);
        let is_new = request.header("retry-attempt").is_none();
        let refused = seen.iter().filter(|seen| seen.status == 400).count();
        let failing = &seen.get(FAILING).map_or(request, |seen| &seen.request).body;
        let attempts = seen
            .iter()
            .filter(|seen| seen.request.body == *failing)
            .count();
        let fails = request.body == *failing && attempts < FAILURES;
        let may_refuse = is_new && refused == 0 && attempts > FAILURES;
        let status = match seen.len() {
            _ if is_v2 != takes_v2 => 415,
            at if takes_v2 && at >= FAILING && fails => 500,
            at if takes_v2 && at >= REFUSED_AFTER && may_refuse => 400,
            _ => 200,
        };
        seen.push(Seen {
            request: request.clone(),
            status,
            at: Instant::now(),
        });
        let samples = match (is_v2, status) {
            (true, 200) => seen.last().map(Seen::decoded),
            _ => None,
        };
        drop(seen);
        let samples = samples.unwrap_or_default();
        let count = |series: &Series| series.samples.len();
        let exemplars = |series: &Series| series.exemplars.len();
        let samples_written = samples.series.iter().map(count).sum::<usize>().to_string();
        let written = samples.series.iter().map(exemplars).sum::<usize>();
        let exemplars_written = written.to_string();
        let headers = [
            (
                "X-Prometheus-Remote-Write-Samples-Written",
                &*samples_written,
            ),
            ("X-Prometheus-Remote-Write-Histograms-Written", "0"),
            (
                "X-Prometheus-Remote-Write-Exemplars-Written",
                &*exemplars_written,
            ),
        ];
        // A remote-write 1.0 receiver does not send the headers that report how much was written.
        let headers = if is_v2 { &headers[..] } else { &[] };
        // The body looks like an error on purpose: senders must ignore the body of a success.
        server::answer(stream, status, headers, b"error: out of order sample")
    });
    let address = exporter.address();
    let config = format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 900ms}}\n\
         remote_write:\n- url: http://{}/some/path\n\
         \x20 protobuf_message: io.prometheus.write.v2.Request\n\
         \x20 compression: snappy\n\
         \x20 send_exemplars: true\n\
         \x20 headers: {{X-Own: mine}}\n\
         \x20 queue_config: {{batch_send_deadline: 100ms, min_backoff: 100ms}}\n\
         scrape_configs:\n- job_name: one\n  static_configs:\n\
         \x20 - {{targets: ['{address}'], labels: {{own: yes}}}}\n\
         - job_name: two\n  metrics_path: /short\n  static_configs: [{{targets: ['{address}']}}]\n",
        receiver.address(),
    );
    let mut running = Running::start_temp(engine, &config, &[]);
    exporter.wait_for_scrapes(SCRAPES);
    let failed = running.metric("prometheus_remote_storage_samples_failed_total", &[]);
    assert!(running.process.terminate(LIMIT).success());
    let seen = std::mem::take(&mut *seen.lock().expect("BUG: never poisoned"));
    Run { seen, failed }
}
