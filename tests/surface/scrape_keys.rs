//! Tests the job settings and feature flags that affect scraping, by checking the samples received.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use ringscrape_tests::command::{assert_contains, command_in, run};
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page, Scrape};
use ringscrape_tests::families::{CONTENT_TYPE, COUNTER, HISTOGRAM, Message, family};
use ringscrape_tests::recorder::{Histogram, Recorder, Sample, ScriptedResponse};
use ringscrape_tests::server::{Server, answer};
use ringscrape_tests::wait;
use ringscrape_tests::write_request_v2::{Series, decode};

use crate::{LIMIT, one_job};

/// Series received by remote write 2.0, as (job, metric name, series).
type Received = Arc<Mutex<Vec<(String, String, Series)>>>;

/// One exporter, the engine, and a receiver of each version of remote write.
struct Setup {
    running: Running,
    v1: Recorder,
    v2: Received,
    _peers: (Exporter, Server),
}

impl Setup {
    /// `head` is YAML inserted after the global scrape interval. Each of `jobs` is a name, which is
    /// also its metrics path, and extra settings.
    fn start(
        head: &str,
        jobs: &[(&str, &str)],
        flags: &[&str],
        page: fn(&Scrape<'_>) -> Page,
    ) -> Self {
        let exporter = Exporter::start(page);
        let v1 = Recorder::start();
        let v2 = Received::default();
        let receiver = v2_receiver(v2.clone());
        let queue = "queue_config: {batch_send_deadline: 100ms}";
        let mut config = format!(
            "global:\n  scrape_interval: 1s\n{head}\nremote_write:\n\
             - {{url: '{}', send_native_histograms: true, {queue}}}\n\
             - {{url: 'http://{}/', protobuf_message: io.prometheus.write.v2.Request, {queue}}}\n\
             scrape_configs:\n",
            v1.url("w"),
            receiver.address()
        );
        let targets = format!("static_configs: [{{targets: ['{}']}}]", exporter.address());
        for (name, keys) in jobs {
            config +=
                &format!("- {{job_name: {name}, metrics_path: /{name}, {targets}, {keys}}}\n");
        }
        let running = Running::start_temp(Engine::Ringscrape, &config, flags).ready();
        Self {
            running,
            v1,
            v2,
            _peers: (exporter, receiver),
        }
    }

    /// Waits for at least `count` matching non-stale samples by remote write 1.0, and returns them.
    fn samples(&self, job: &str, name: &str, count: usize) -> Vec<Sample> {
        let is_it = |sample: &Sample| {
            sample.label("job") == Some(job) && sample.name() == name && !sample.is_stale()
        };
        self.v1.wait_for("w", count, is_it);
        self.v1.samples("w").into_iter().filter(is_it).collect()
    }

    /// Waits for at least `count` matching series by remote write 2.0, and returns them.
    fn series(&self, job: &str, name: &str, count: usize) -> Vec<Series> {
        let found = || -> Vec<Series> {
            let all = self.v2.lock().expect("BUG: never poisoned");
            all.iter()
                .filter(|series| series.0 == job && series.1 == name)
                .map(|series| series.2.clone())
                .collect()
        };
        wait::until_true(&format!("{name} of {job} arrives"), LIMIT, || {
            found().len() >= count
        });
        found()
    }

    fn wait_for_error(&self, text: &str) {
        wait::until_true(text, LIMIT, || {
            self.running
                .get("/api/v1/targets")
                .is_ok_and(|page| page.text().contains(text))
        });
    }
}

fn v2_receiver(received: Received) -> Server {
    Server::start(&[[127, 0, 0, 1].into()], 0, move |request, stream| {
        let body = snap::raw::Decoder::new().decompress_vec(&request.body)?;
        let request = decode(&body).map_err(std::io::Error::other)?;
        let mut samples = 0;
        let mut histograms = 0;
        for series in &request.series {
            let labels = BTreeMap::from_iter(request.labels(series));
            let label = |name: &str| labels.get(name).cloned().unwrap_or_default();
            let mut received = received.lock().expect("BUG: never poisoned");
            received.push((label("job"), label("__name__"), series.clone()));
            samples += series.samples.len();
            histograms += series.histograms.len();
        }
        let [samples, histograms] = [samples, histograms].map(|count| count.to_string());
        let written = [
            ("X-Prometheus-Remote-Write-Samples-Written", &*samples),
            ("X-Prometheus-Remote-Write-Histograms-Written", &*histograms),
        ];
        answer(stream, 204, &written, b"")
    })
}

#[test]
fn a_bucket_keeps_its_name_while_its_type_line_comes_and_goes() {
    let setup = Setup::start("", &[("a", "")], &[], |scrape| {
        let odd = scrape.number % 2;
        let kind = "# TYPE h histogram\n".repeat(odd as usize);
        Page::text(format!("{kind}h_bucket{{le=\"1\"}} {odd}\n"))
    });
    let samples = || setup.samples("a", "h_bucket", 2);
    wait::until_true("both bodies", LIMIT, || {
        samples()
            .windows(2)
            .any(|two| two[0].value() != two[1].value())
    });
    let names: BTreeSet<_> = samples().into_iter().map(|sample| sample.labels).collect();
    assert_eq!(names.len(), 1, "{names:?}");
}

#[test]
fn legacy_names_are_asked_for_and_enforced() {
    let rules = "metric_relabel_configs: [{source_labels: [text], target_label: '${1}'}, \
                 {source_labels: [__name__], regex: 'a.b', action: drop}]";
    let jobs = [
        ("underscores", rules),
        ("dots", "metric_name_escaping_scheme: dots"),
        ("values", "metric_name_escaping_scheme: values"),
        ("allow-utf-8", "metric_name_validation_scheme: utf8"),
        ("metric", ""),
        ("label", ""),
    ];
    let setup = Setup::start(
        "  metric_name_validation_scheme: legacy",
        &jobs,
        &[],
        |scrape| {
            let accept = scrape.request.header("accept").unwrap_or_default();
            let more = match scrape.request.path() {
                "/dots" | "/values" => "",
                "/label" => "a{\"c:d\"=\"1\"} 1\n",
                _ => "{\"a.b\"} 1\n",
            };
            Page::text(format!("the:accept{{text=\"{accept}\"}} 1\n{more}"))
        },
    );
    for (job, _) in &jobs[..4] {
        let sample = &setup.samples(job, "the:accept", 1)[0];
        let accept = sample.label("text").unwrap_or_default();
        assert_eq!(
            accept.matches(&format!("1.0.0;escaping={job};q")).count(),
            2,
            "{accept}"
        );
        assert_eq!(sample.labels.len(), 4, "a rule sets no invalid name");
    }
    setup.samples("allow-utf-8", "a.b", 1);
    setup.wait_for_error(r#"metric \"a.b\" is not a valid name"#);
    setup.wait_for_error(r#"label \"c:d\" is not a valid name"#);
}

#[test]
fn failed_scrapes_are_logged_and_never_wait_for_the_file() {
    let jobs = [("a", ""), ("b", "scrape_failure_log_file: own.log")];
    let head = "  scrape_failure_log_file: all.log";
    let mut setup = Setup::start(head, &jobs, &[], |_| Page::error(503));
    let dir = setup.running.dir();
    let all = dir.join("all.log");
    let own = dir.join("own.log");
    for (path, job) in [(&all, "a"), (&own, "b"), (&own, "b")] {
        let text = || std::fs::read_to_string(path).unwrap_or_default();
        wait::until_true("a line is logged", LIMIT, || {
            text().contains("status 503") && text().ends_with('\n')
        });
        let line: serde_json::Value = text().lines().next().unwrap().parse().expect("it is JSON");
        assert_eq!(line["job_name"], job);
        assert!(
            line["target"]
                .as_str()
                .unwrap()
                .ends_with(&format!("/{job}"))
        );
        assert!(line["time"].is_string() && line["msg"].is_string() && line["level"] == "ERROR");
        std::fs::remove_file(path).expect("cannot rotate the file");
    }
    let replace = |line: &str| {
        run(command_in(dir, line).arg("new")).expect(0);
        std::fs::rename(dir.join("new"), &own).expect("cannot replace the file");
    };
    replace("ln -s no/folder");
    setup
        .running
        .wait_for_metric("ringscrape_scrape_failure_log_lines_lost_total", &[], 1.0);
    let refused = setup.running.send("POST", "/-/reload", "").text();
    assert_contains(&refused, "`scrape_failure_log_file` of job");
    // Opening a FIFO that has no reader blocks forever; scraping must continue regardless.
    replace("mkfifo");
    setup.samples("b", "up", setup.samples("b", "up", 1).len() + 3);
    assert!(setup.running.process.terminate(LIMIT).success());
}

#[test]
fn samples_within_the_out_of_order_window_are_sent() {
    let head = "storage: {tsdb: {out_of_order_time_window: 1m}}";
    let setup = Setup::start(head, &[("a", "")], &["--config.strict"], |_| {
        Page::text("x 1 1000000\nx 2 940001\nx 3 940000\n")
    });
    let times: Vec<_> = setup
        .samples("a", "x", 4)
        .iter()
        .map(|sample| sample.timestamp_ms)
        .collect();
    assert_eq!(times[..4], [1_000_000, 940_001, 1_000_000, 940_001]);
    setup
        .running
        .wait_for_metric("ringscrape_samples_dropped_total", &["out_of_order"], 1.0);
}

/// Serves a counter and a histogram with a start time of 1,500 s, in the client's preferred format.
/// In protobuf the histogram has native buckets too.
fn counter_and_histogram(scrape: &Scrape<'_>) -> Page {
    let new = Message::default;
    let accept = scrape.request.header("accept").unwrap_or_default();
    let text = "# TYPE c counter\nc_total 7\nc_created 1500\n# TYPE h histogram\n\
                h_bucket{le=\"1\"} 2\nh_bucket{le=\"+Inf\"} 5\nh_sum 9\nh_count 5\nh_created 1500\n\
                # TYPE bad histogram\nbad_bucket{le=\"+Inf\"} 5\nbad_count 4\n# EOF\n";
    if !accept.starts_with("application/vnd.google.protobuf") {
        return Page::text(text).typed(accept.split(';').next().unwrap_or_default());
    }
    let start = new().number(1, 1500);
    let counter = new().double(1, 7.0).inner(3, &start);
    let histogram = new()
        .number(1, 5)
        .double(2, 9.0)
        .inner(3, &new().number(1, 2).double(2, 1.0));
    let histogram = histogram.number(7, 5).inner(15, &start);
    let families = [
        family("c_total", "", COUNTER, &[new().inner(3, &counter)]),
        family("h", "", HISTOGRAM, &[new().inner(7, &histogram)]),
    ];
    Page::text(families.concat()).typed(CONTENT_TYPE)
}

/// The custom-buckets schema, -53, zigzag-encoded.
const CUSTOM: u64 = 105;

fn converted() -> Histogram {
    Histogram {
        numbers: [(1, 5), (4, CUSTOM)].into(),
        doubles: [(3, 9_f64.to_bits())].into(),
        spans: [(11, vec![(0, 2)])].into(),
        deltas: [(12, vec![2, 1])].into(),
        counts: [(16, vec![1_f64.to_bits()])].into(),
    }
}

#[test]
fn classic_histograms_are_converted_by_job_and_by_target() {
    let protobuf = "scrape_protocols: [PrometheusProto]";
    let label = |name: &str, value: &str| {
        format!("{protobuf}, relabel_configs: [{{target_label: __{name}__, replacement: {value}}}]")
    };
    let jobs = [
        ("text", "scrape_protocols: [PrometheusText0.0.4]"),
        ("openmetrics", ""),
        ("protobuf", protobuf),
        ("both", &label("always_scrape_classic_histograms", "true")),
        (
            "classic",
            &label("convert_classic_histograms_to_nhcb", "false"),
        ),
        ("native", &label("scrape_native_histograms", "true")),
        ("wrong", &label("scrape_native_histograms", "maybe")),
        ("limited", "native_histogram_bucket_limit: 1"),
    ];
    let head = "  convert_classic_histograms_to_nhcb: true";
    let setup = Setup::start(head, &jobs, &[], counter_and_histogram);
    for (job, _) in &jobs[..4] {
        assert_eq!(
            setup.series(job, "h", 2)[0].histograms,
            [converted()],
            "{job}"
        );
        assert_eq!(setup.series(job, "h_bucket", 0).is_empty(), *job != "both");
    }
    setup.series("classic", "h_bucket", 3);
    assert_eq!(setup.series("classic", "h", 0), []);
    assert_eq!(
        setup.series("native", "h", 1)[0].histograms[0].numbers,
        [(1, 5), (6, 5)].into()
    );
    assert_eq!(setup.series("wrong", "up", 0), []);
    setup.wait_for_error("native_histogram_bucket_limit exceeded");
    setup.running.wait_for_metric(
        "ringscrape_samples_dropped_total",
        &["invalid_histogram"],
        1.0,
    );
    // Remote write 1.0 cannot carry custom buckets, so it gets only the real native histogram.
    setup.running.wait_for_metric(
        "prometheus_remote_storage_samples_dropped_total",
        &["nhcb_in_rw1"],
        1.0,
    );
    setup.samples("text", "h_created", 2);
    setup.samples("native", "c_total", 2);
    let schemas = setup
        .v1
        .histograms("w")
        .into_iter()
        .map(|(_, histogram)| histogram.numbers.get(&4).copied());
    assert_eq!(schemas.collect::<BTreeSet<_>>(), [None].into());
}

#[test]
fn custom_buckets_are_left_out_when_a_receiver_turns_out_to_take_only_1_0() {
    let exporter = Exporter::start(counter_and_histogram);
    let recorder = Recorder::judging(|request| {
        let is_v2 = request
            .header("content-type")
            .is_some_and(|text| text.contains(".v2."));
        ScriptedResponse::status(if is_v2 { 415 } else { 204 })
    });
    let v2 = "protobuf_message: io.prometheus.write.v2.Request\n  queue_config";
    let config =
        one_job(&recorder.url("w"), exporter.address()).replace("queue_config", v2) + BOTH_FORMS;
    let _running = Running::start_temp(Engine::Ringscrape, &config, &[]);
    recorder.wait_for("w", 2, |sample| sample.name() == "h_sum");
    assert_eq!(recorder.histograms("w"), []);
}

const BOTH_FORMATS: [(&str, &str); 2] = [
    ("protobuf", ""),
    ("openmetrics", "scrape_protocols: [OpenMetricsText1.0.0]"),
];
const BOTH_FORMS: &str =
    "  convert_classic_histograms_to_nhcb: true\n  always_scrape_classic_histograms: true";

#[test]
fn start_timestamps_are_sent_with_their_samples() {
    let setup = Setup::start(
        BOTH_FORMS,
        &BOTH_FORMATS,
        &["--enable-feature=st-storage"],
        counter_and_histogram,
    );
    for (job, _) in BOTH_FORMATS {
        for name in ["c_total", "h_bucket", "h_sum"] {
            assert_eq!(
                setup.series(job, name, 1)[0].samples[0].2,
                1_500_000,
                "{job} {name}"
            );
        }
        assert_eq!(
            setup.series(job, "h", 2)[0].histograms[0].numbers[&17],
            1_500_000
        );
        assert_eq!(setup.series(job, "c_created", 0), []);
        assert_eq!(
            setup.series(job, "bad_count", 0).is_empty(),
            job == "protobuf"
        );
    }
}

#[test]
fn a_series_gets_one_zero_at_its_start() {
    let flags = ["--enable-feature=created-timestamp-zero-ingestion"];
    let setup = Setup::start(BOTH_FORMS, &BOTH_FORMATS, &flags, counter_and_histogram);
    let empty = Histogram {
        numbers: [(4, CUSTOM), (14, 1)].into(),
        counts: converted().counts,
        ..Histogram::default()
    };
    for (job, _) in BOTH_FORMATS {
        let samples = setup.samples(job, "c_total", 3);
        assert_eq!(
            (samples[0].value(), samples[0].timestamp_ms),
            (0.0, 1_500_000)
        );
        assert!(
            samples[1..].iter().all(|sample| sample.value() == 7.0),
            "{samples:?}"
        );
        let series = setup.series(job, "h", 2);
        assert_eq!(series[0].histograms[0], empty);
        assert_eq!(series[1].histograms[0], converted());
    }
    assert_eq!(setup.v1.violations(), [""; 0]);
}

#[test]
fn a_feature_makes_extra_scrape_metrics_the_default() {
    let jobs = [("a", ""), ("b", "extra_scrape_metrics: false")];
    let setup = Setup::start(
        "",
        &jobs,
        &["--enable-feature=extra-scrape-metrics"],
        |_| Page::text(""),
    );
    assert_eq!(
        setup.samples("a", "scrape_timeout_seconds", 1)[0].value(),
        1.0
    );
    setup.samples("b", "up", 2);
    assert!(setup.samples("b", "scrape_timeout_seconds", 0).is_empty());
}
