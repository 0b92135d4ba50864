//! Checks that no target takes the process beyond its memory limit, that the others go on, and
//! that nothing stays of targets that are gone.

mod hostile;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use ringscrape_tests::engine::{Engine, Running, sum_of_metric};
use ringscrape_tests::exporter::{Exporter, Fault, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::load::{Fleet, Size};
use ringscrape_tests::place::Place;
use ringscrape_tests::recorder::{Recorder, STALE_BITS};
use ringscrape_tests::server::{Server, answer};
use ringscrape_tests::{net, wait};
use serde_json::{Value, json};

use crate::ringscrape;

const LIMIT: Duration = Duration::from_secs(240);
/// A timeout in which even a busy machine reads a body up to the limit.
const LONG_INTERVAL: &str = "20s";
/// Each shard takes memory, so their number must not depend on the machine.
const SMALL: [&str; 2] = ["--memory.limit=96MB", "--shards=2"];
const NO_MEMORY: &str = "memory limit of";
const SCRAPES: &str = "ringscrape_scrapes_total";

/// A receiver that takes everything and keeps nothing.
fn sink() -> Server {
    let hosts = [Ipv4Addr::LOCALHOST.into()];
    Server::start(&hosts, 0, |_, stream| answer(stream, 200, &[], b""))
}

fn config(interval: &str, receiver: &str, jobs: &[Value]) -> String {
    let global = json!({
        "scrape_interval": interval,
        "scrape_timeout": interval,
        "external_labels": {"site": "a"},
    });
    let queue = json!({"batch_send_deadline": "100ms"});
    let remote_write = json!([{"url": receiver, "queue_config": queue}]);
    json!({"global": global, "remote_write": remote_write, "scrape_configs": jobs}).to_string()
}

fn url(sink: &Server) -> String {
    format!("http://{}/", sink.address())
}

/// A job with one target for each path. Its failures are logged in `dir`, under its name.
fn job(dir: &Path, name: &str, address: SocketAddr, paths: &[String]) -> Value {
    let group = |path: &String| {
        let labels = json!({"__metrics_path__": path, "path": path});
        json!({"targets": [address.to_string()], "labels": labels})
    };
    json!({
        "job_name": name,
        "static_configs": Vec::from_iter(paths.iter().map(group)),
        "scrape_failure_log_file": dir.join(name),
    })
}

fn failures(dir: &Path, job: &str) -> String {
    std::fs::read_to_string(dir.join(job)).unwrap_or_default()
}

/// Waits until a scrape of `path` has failed with one of `reasons`.
#[track_caller]
fn wait_for_failure(dir: &Path, job: &str, path: &str, reasons: &[&str]) {
    let is_it =
        |line: &str| line.contains(path) && reasons.iter().any(|reason| line.contains(reason));
    let what = format!("{path} fails with {reasons:?}");
    let found = || failures(dir, job).lines().any(is_it).then_some(());
    wait::until(&what, LIMIT, || failures(dir, job), found);
}

fn peak_mib(running: &Running) -> f64 {
    running.process.megabytes("VmHWM:") * 1e6 / f64::from(1 << 20)
}

#[test]
fn a_body_that_is_sure_to_fail_is_not_kept_however_much_memory_there_is() {
    let Some(engine) = ringscrape() else { return };
    let dir = temp_dir();
    let sink = sink();
    let hostile = hostile::start(0);
    let dir = dir.path();
    let bomb = Exporter::start(|_| Page::text("a 1\n").with(Fault::Bomb(1 << 30)));
    let limited = |name: &str, address, path: &str, key: &str| {
        let mut job = job(dir, name, address, &[path.to_owned()]);
        job[key] = 1_000.into();
        job
    };
    let jobs = [
        job(dir, "bomb", bomb.address(), &["/bomb".to_owned()]),
        limited("limited", bomb.address(), "/bomb", "sample_limit"),
        limited(
            "samples",
            hostile.address(),
            "/distinct/protobuf",
            "sample_limit",
        ),
        limited(
            "labels",
            hostile.address(),
            "/values/text",
            "label_value_length_limit",
        ),
    ];
    let reasons = [
        "repeats the same few series",
        "repeats the same few series",
        "the limit is 1000; the rest of the body was not read",
        "label_value_length_limit exceeded",
    ];
    let started = jobs.map(|job| {
        let name = job["job_name"].as_str().unwrap().to_owned();
        let config = config(LONG_INTERVAL, &url(&sink), &[job]);
        (name, Running::start_temp(engine, &config, &["--shards=1"]))
    });
    for ((name, running), reason) in started.into_iter().zip(reasons) {
        wait_for_failure(dir, &name, "/", &[reason]);
        assert!(peak_mib(&running) < 256.0, "{name}: {}", peak_mib(&running));
    }
}

/// Scrapes `good` targets and `bad` hostile ones within `limit_mib`, until each endless body has
/// failed and `rounds` more have passed. Returns the good ones' missed slots and failures.
fn flood(
    engine: Engine,
    limit_mib: u32,
    good: Size,
    bad: (usize, u64),
    rounds: u64,
) -> (u64, String) {
    let dir = temp_dir();
    let sink = sink();
    let hostile = hostile::start(bad.1);
    let dir = dir.path();
    let fleet = Fleet::start(dir, good, &Place::Loopback);
    let path = |number: usize| {
        let kind = hostile::KINDS[number % 5];
        let format = hostile::FORMATS[number % 3];
        format!("/{kind}/{format}/{number}/")
    };
    let paths: Vec<String> = (0..bad.0).map(path).collect();
    let mut bad = job(dir, "bad", hostile.address(), &paths);
    bad["scrape_native_histograms"] = true.into();
    // Read more often, these bodies take all the CPU of a slow host, and then every target is late.
    bad["scrape_interval"] = LONG_INTERVAL.into();
    bad["scrape_timeout"] = LONG_INTERVAL.into();
    // At full size, an endless body may not get enough of the CPU to reach the limit in time.
    let mut reasons = vec![NO_MEMORY, "repeats the same few series"];
    if good.targets >= 1_000 {
        reasons.push("deadline exceeded");
    }
    let mut converted = bad.clone();
    converted["job_name"] = "converted".into();
    converted["convert_classic_histograms_to_nhcb"] = true.into();
    for (job, action) in [(&mut bad, "drop"), (&mut converted, "keep")] {
        let rule = json!({"source_labels": ["path"], "regex": "/hist.*", "action": action});
        job["relabel_configs"] = json!([rule]);
    }
    let mut fine = job(dir, "good", hostile.address(), &[]);
    fine["file_sd_configs"] = json!([{"files": [fleet.targets_file]}]);
    let config = config(
        &format!("{}s", good.interval_s),
        &url(&sink),
        &[fine, bad, converted],
    );
    let limit = format!("--memory.limit={limit_mib}MB");
    let running = Running::start_temp(engine, &config, &["--shards=2", &limit]).ready();

    for path in paths.iter().filter(|path| !path.starts_with("/churn")) {
        wait_for_failure(dir, "bad", path, &reasons);
    }
    fleet.wait_all_scraped();
    fleet.wait_rounds(rounds);
    running
        .process
        .wait_for_line(&["a scrape fails", NO_MEMORY, "--memory.limit", "http://"]);
    running.wait_for_metric(SCRAPES, &["result=\"memory_limit\""], 1.0);
    let limit_bytes = running.metric("ringscrape_memory_limit_bytes", &["source=\"flag\""]);
    assert_eq!(limit_bytes, f64::from(limit_mib << 20));
    eprintln!("peak: {:.0} MiB of {limit_mib}", peak_mib(&running));
    assert!(peak_mib(&running) < f64::from(limit_mib));
    (fleet.missed_and_doubled().0, failures(dir, "good"))
}

#[test]
fn hostile_targets_fail_and_the_others_keep_their_memory() {
    let Some(engine) = ringscrape() else { return };
    let good = Size {
        targets: 20,
        series: 100,
        interval_s: 2,
    };
    // A busy machine may miss slots and timeouts, so only the deep test counts those.
    let (_, failures) = flood(engine, 128, good, (15, 10_000), 1);
    assert!(!failures.contains("memory"), "{failures}");
}

#[test]
#[ignore = "takes two cores for minutes"]
fn a_thousand_targets_miss_no_slot_among_twenty_hostile_ones_in_512_mib() {
    let Some(engine) = ringscrape() else { return };
    let good = Size {
        targets: 1_000,
        series: 500,
        interval_s: 10,
    };
    assert_eq!(
        flood(engine, 512, good, (20, 100_000), 9),
        (0, String::new())
    );
}

#[test]
fn a_target_that_outgrows_the_limit_gets_markers_and_recovers() {
    let Some(engine) = ringscrape() else { return };
    let dir = temp_dir();
    let recorder = Recorder::start();
    let dir = dir.path();
    let mode = dir.join("grown");
    let is_grown = mode.clone();
    let exporter = Exporter::start(move |_| match is_grown.exists() {
        true => Page::text(format!("a{{n=\"{}\"}} 1\n", "v".repeat(100_000))).with(Fault::Endless),
        false => Page::text("small 1\n"),
    });
    let job = job(dir, "one", exporter.address(), &["/metrics".to_owned()]);
    let config = config("1s", &recorder.url("w"), &[job]);
    let _running = Running::start_temp(engine, &config, &SMALL).ready();
    let count = |is_stale: bool| {
        recorder.count("w", |sample| {
            sample.name() == "small" && (sample.value().to_bits() == STALE_BITS) == is_stale
        })
    };
    wait::until_true("a sample arrives", LIMIT, || count(false) > 0);
    write_file(&mode, "");
    wait_for_failure(
        dir,
        "one",
        "/metrics",
        &["memory limit of 96 MiB (--memory.limit)"],
    );
    wait::until_true("a marker arrives", LIMIT, || count(true) > 0);
    let before = count(false);
    std::fs::remove_file(&mode).unwrap();
    wait::until_true("samples arrive again", LIMIT, || count(false) > before);
}

#[test]
fn targets_that_do_not_fit_are_left_out_and_the_job_keeps_the_others() {
    let Some(engine) = ringscrape() else { return };
    let dir = temp_dir();
    let sink = sink();
    let exporter = Exporter::counting();
    let file = dir.path().join("targets.json");
    let discover = |more: u32| {
        let targets = Vec::from_iter((0..=more).map(|number| format!("pod{number}")));
        write_file(&file, json!([{"targets": targets}]).to_string());
    };
    discover(0);
    let source = json!({"files": [file], "refresh_interval": "1s"});
    let rules = json!([
        {"source_labels": ["__address__"], "target_label": "instance"},
        {"target_label": "__address__", "replacement": exporter.address().to_string()},
    ]);
    let job = json!({"job_name": "many", "file_sd_configs": [source], "relabel_configs": rules});
    let config = config("1s", &url(&sink), &[job]);
    let running = Running::start_temp(engine, &config, &SMALL).ready();
    exporter.wait_for_scrapes(1);
    discover(40_000);
    running.process.wait_for_line(&[NO_MEMORY, "many", "40000"]);
    let refused = "ringscrape_memory_refused_targets";
    assert_eq!(running.wait_for_metric(refused, &[], 1.0), 40_000.0);
    exporter.wait_for_scrapes(exporter.scrapes() + 1);
    discover(0);
    let is_over = || running.metrics().contains(&format!("{refused} 0\n"));
    wait::until_true("no target is refused", LIMIT, is_over);
}

#[test]
#[ignore = "takes minutes"]
fn a_million_targets_that_come_and_go_leave_memory_flat() {
    let Some(engine) = ringscrape() else { return };
    let rounds = std::env::var("RINGSCRAPE_TEST_ROUNDS").map_or(1_000, |n| n.parse().unwrap());
    let sink = sink();
    let closed = net::free_address();
    let of_round = |round: usize| {
        let mut groups = Vec::new();
        for number in round * 1_000..(round + 1) * 1_000 {
            let labels = json!({"pod": number.to_string()});
            groups.push(json!({"targets": [closed.to_string()], "labels": labels}));
        }
        let job = json!({"job_name": "pods", "static_configs": groups});
        config("200ms", &url(&sink), &[job])
    };
    let running = Running::start_temp(engine, &of_round(0), &["--shards=1"]).ready();
    let mut heap_mib = Vec::new();
    for round in 1..=rounds {
        running.wait_for_metric(SCRAPES, &[], running.metric(SCRAPES, &[]) + 1_000.0);
        running.reload(&of_round(round)).expect(200);
        let page = running.metrics();
        let name = "ringscrape_memory_bytes";
        let program = sum_of_metric(&page, name, &["purpose=\"program\""]);
        heap_mib.push((sum_of_metric(&page, name, &[]) - program) / f64::from(1 << 20));
    }
    // Memory is freed every ten seconds, so compare the lowest values of long periods.
    let lowest = |period: &[f64]| period.iter().copied().fold(f64::MAX, f64::min);
    let lows: Vec<f64> = heap_mib.chunks(rounds / 10).map(lowest).collect();
    eprintln!("the heap in MiB, by period: {lows:.1?}");
    assert!(lowest(&lows[8..]) < lowest(&lows[1..3]) + 4.0, "{lows:.1?}");
}
