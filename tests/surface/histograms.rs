//! Scrapes native histograms in protobuf, and checks what is sent against the Prometheus agent and
//! with PromQL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Fault, Page};
use ringscrape_tests::families::{
    CONTENT_TYPE, COUNTER, GAUGE, GAUGE_HISTOGRAM, HISTOGRAM, Message, SUMMARY, UNTYPED, family,
};
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::recorder::{Histogram, Recorder, STALE_BITS};
use ringscrape_tests::wait;

use crate::{LIMIT, ringscrape};

/// The number of scrapes that expose all metric families; later ones omit the families `gone` and
/// `gauge_h`.
const SCRAPES: u64 = 3;
/// The `Accept` header expected from a job with native histograms.
const ACCEPT: &str = "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;\
    encoding=delimited;q=0.6,\
    application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.5,\
    application/openmetrics-text;version=0.0.1;q=0.4,\
    text/plain;version=1.0.0;escaping=allow-utf-8;q=0.3,text/plain;version=0.0.4;q=0.2,*/*;q=0.1";

fn new() -> Message {
    Message::default()
}

fn span(offset: i64, length: u64) -> Message {
    new().signed(1, offset).number(2, length)
}

/// A native histogram of 100 observations around 1, with schema 3, empty buckets, adjacent spans
/// and negative values.
fn native() -> Message {
    let message = new()
        .number(1, 100)
        .double(2, 100.5)
        .signed(5, 3)
        .double(6, 1e-9)
        .number(7, 10);
    let message = message.inner(9, &span(-2, 1)).signed(10, 10);
    let message = message
        .inner(12, &span(-3, 2))
        .inner(12, &span(0, 2))
        .inner(12, &span(4, 3));
    // These deltas encode the bucket counts 20, 0, 30, 10, 0, 15, 5.
    [20, -20, 30, -20, -10, 15, -10]
        .into_iter()
        .fold(message, |message, delta| message.signed(13, delta))
}

fn classic_buckets(message: Message) -> Message {
    let bucket = |count: u64, bound: f64| new().number(1, count).double(2, bound);
    message
        .inner(3, &bucket(40, 1.0))
        .inner(3, &bucket(90, 2.5))
}

fn histogram(name: &str, message: &Message) -> Vec<u8> {
    let metric = new().label("a", "b").inner(7, message);
    family(name, "A histogram.", HISTOGRAM, &[metric])
}

fn body(with_all: bool) -> Vec<u8> {
    let value = |value: f64| new().double(1, value);
    let summary = new()
        .number(1, 7)
        .double(2, 1.5)
        .inner(3, &new().double(1, 0.5).double(2, 0.25))
        .inner(3, &new().double(1, 0.999).double(2, 4.0));
    let classic = classic_buckets(new().number(1, 100).double(2, 3.5));
    let floats = new()
        .double(4, 2.5)
        .double(2, 6.0)
        .signed(5, -1)
        .double(6, 0.5)
        .double(8, 0.5)
        .inner(12, &span(0, 2))
        .double(14, 0.75)
        .double(14, 1.25);
    let mut families = vec![
        family(
            "c_total",
            "A counter.",
            COUNTER,
            &[
                new().label("a", "1").inner(3, &value(41.0)),
                new().label("a", "2").inner(3, &value(0.5)),
            ],
        ),
        family("g", "A gauge.", GAUGE, &[new().inner(2, &value(-1.5))]),
        family("u", "", UNTYPED, &[new().inner(5, &value(f64::INFINITY))]),
        family("s", "A summary.", SUMMARY, &[new().inner(4, &summary)]),
        // Put each kind of histogram in its own family, because the Prometheus agent infers a
        // family's kind from its first metric.
        histogram("h_classic", &classic),
        histogram("h_native", &native()),
        histogram("h_both", &classic_buckets(native())),
    ];
    if with_all {
        let gone = [new().inner(7, &native())];
        families.push(family("gone", "It ends.", HISTOGRAM, &gone));
        families.push(family(
            "gauge_h",
            "",
            GAUGE_HISTOGRAM,
            &[new().inner(7, &floats)],
        ));
    }
    families.concat()
}

/// The distinct float values and distinct native histograms of each series.
type Outcome = BTreeMap<Vec<(String, String)>, (BTreeSet<u64>, Vec<Histogram>)>;

/// Scrapes until the series `gone` is stale. Returns the received data and the `Accept` header
/// sent.
fn run(engine: Engine) -> (Outcome, String) {
    let accepted = Arc::new(Mutex::new(String::new()));
    let seen = Arc::clone(&accepted);
    let exporter = Exporter::start(move |scrape| {
        let accept = scrape.request.header("accept").unwrap_or_default();
        accept.clone_into(&mut seen.lock().expect("BUG: never poisoned"));
        let page = Page::text(body(scrape.number <= SCRAPES)).typed(CONTENT_TYPE);
        match scrape.number % 2 {
            0 => page.with(Fault::Gzip),
            _ => page,
        }
    });
    let recorder = Recorder::start();
    let (own, extra): (_, &[&str]) = match engine {
        Engine::Ringscrape => ("  scrape_native_histograms: true\n", &[]),
        Engine::Agent => ("", &["--enable-feature=native-histograms"]),
    };
    let config = format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 900ms}}\n\
         remote_write:\n- url: {}\n  send_native_histograms: true\n\
         \x20 queue_config: {{batch_send_deadline: 100ms}}\n\
         scrape_configs:\n- job_name: one\n  static_configs: [{{targets: ['{}']}}]\n\
         \x20 relabel_configs: [{{target_label: instance, replacement: i}}]\n{own}",
        recorder.url("w"),
        exporter.address(),
    );
    let mut running = Running::start_temp(engine, &config, extra);
    for name in ["gone", "gauge_h"] {
        recorder.wait_for("w", 1, |sample| sample.name() == name && sample.is_stale());
    }
    assert!(running.process.terminate(LIMIT).success());
    assert_eq!(recorder.violations(), [""; 0]);
    let mut outcome = Outcome::new();
    for sample in recorder.samples("w") {
        let changes = ["scrape_duration_seconds", "scrape_series_added"];
        // Ignore the staleness markers that shutdown may produce.
        let is_end = sample.is_stale() && !["gone", "gauge_h"].contains(&sample.name());
        if !changes.contains(&sample.name()) && !is_end {
            let entry = outcome.entry((*sample.labels).clone()).or_default();
            entry.0.insert(sample.value_bits);
        }
    }
    for (labels, histogram) in recorder.histograms("w") {
        let found = &mut outcome.entry((*labels).clone()).or_default().1;
        if !found.contains(&histogram) {
            found.push(histogram);
        }
    }
    let accepted = accepted.lock().expect("BUG: never poisoned").clone();
    (outcome, accepted)
}

#[test]
fn protobuf_bodies_are_those_of_the_reference() {
    if !Engine::Agent.is_there() || ringscrape().is_none() {
        return;
    }
    let (wanted, _) = run(Engine::Agent);
    let (found, accepted) = run(Engine::Ringscrape);
    assert_eq!(accepted, ACCEPT);
    let names = |outcome: &Outcome| outcome.keys().cloned().collect::<Vec<_>>();
    assert_eq!(names(&found), names(&wanted));
    for (series, values) in &wanted {
        assert_eq!(&found[series], values, "{series:?}");
    }
    // Guards against comparing two empty results.
    let native: Vec<_> = wanted
        .values()
        .filter(|(_, native)| !native.is_empty())
        .collect();
    assert_eq!(native.len(), 4);
    let markers = wanted
        .values()
        .filter(|(bits, _)| bits.contains(&STALE_BITS));
    assert_eq!(markers.count(), 2, "floats, also where histograms end");
}

#[test]
fn promql_finds_quantiles_of_native_histograms() {
    let Some(engine) = ringscrape() else { return };
    let Some(receiver) = Prometheus::start(&["--enable-feature=native-histograms"]) else {
        return;
    };
    let address = receiver.address;
    let exporter = Exporter::start(|_| Page::text(body(true)).typed(CONTENT_TYPE));
    let config = format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 900ms, scrape_native_histograms: true}}\n\
         remote_write:\n- url: http://{address}/api/v1/write\n  send_native_histograms: true\n\
         \x20 queue_config: {{batch_send_deadline: 100ms}}\n\
         scrape_configs:\n- job_name: one\n  static_configs: [{{targets: ['{}']}}]\n",
        exporter.address(),
    );
    let mut running = Running::start_temp(engine, &config, &[]);
    let query = |expression| Some(receiver.samples(expression).first()?.1);
    let count = "histogram_count(h_native)";
    let state = || format!("{:?}\n{}", query(count), receiver.process.log_tail());
    wait::until("the histogram has arrived", LIMIT, state, || {
        (query(count) == Some(100.0)).then_some(())
    });
    let sum = query("histogram_sum(h_native)");
    assert_eq!(sum, Some(100.5));
    // Of the 100 observations, 10 are below zero, 10 at zero, 20 up to 2^(-3/8), and the next 30
    // between 2^(-2/8) and 2^(-1/8).
    let median = query("histogram_quantile(0.5, h_native)");
    let low = 2_f64.powf(-0.25);
    let high = 2_f64.powf(-0.125);
    assert!(
        median.is_some_and(|median| median > low && median < high),
        "{median:?}"
    );
    assert!(running.process.terminate(LIMIT).success());
}
