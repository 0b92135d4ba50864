//! Sends to receivers that reject some series, or reject everything for a while, and checks which
//! samples still arrive.

use std::collections::{BTreeSet, HashMap};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ringscrape_tests::engine::{self, Running};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::recorder::{Recorder, Sample, ScriptedResponse, decode};
use ringscrape_tests::{debian, wait};

use crate::{LIMIT, one_job, ringscrape, start_between};

/// Serves `series` series, each with the scrape number as its value.
fn exporter_of(series: u32) -> Exporter {
    Exporter::start(move |scrape| {
        let line = |n| format!("x{{n=\"{n}\"}} {}\n", scrape.number);
        Page::text((0..series).map(line).collect::<String>())
    })
}

fn is_of(sample: &Sample, target: &str, series: &str) -> bool {
    sample.label("i") == Some(target) && sample.label("n") == Some(series)
}

/// Whether the first `count` scrapes of the series selected by `pick` have arrived.
fn has_first(recorder: &Recorder, count: usize, pick: impl Fn(&Sample) -> bool) -> bool {
    let found: BTreeSet<u64> = recorder.with("w", |samples| {
        let own = samples.iter().filter(|sample| pick(sample));
        own.map(|sample| sample.value() as u64).collect()
    });
    (1..=count as u64).all(|number| found.contains(&number))
}

#[test]
fn series_that_are_refused_in_every_scrape_hold_up_no_other_target() {
    let Some(engine) = ringscrape() else { return };
    const TARGETS: u64 = 9;
    let exporter = exporter_of(1_000);
    let is_refused = |n: &str| n.parse::<u32>().is_ok_and(|n| n % 20 == 0);
    let recorder = Recorder::judging(move |request| {
        let has = |labels: &[(String, String)], name: &str, fits: &dyn Fn(&str) -> bool| {
            labels
                .iter()
                .any(|(label, value)| label == name && fits(value))
        };
        let series = decode(request).expect("a request can be read");
        let is_bad = series.iter().any(|series| {
            has(&series.labels, "i", &|i| i == "3") && has(&series.labels, "n", &is_refused)
        });
        match is_bad {
            true => ScriptedResponse::status(400).with_body("label value too long"),
            false => ScriptedResponse::status(204),
        }
    });
    let config = format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 900ms}}\n\
         remote_write:\n- url: {}\n  queue_config: {{batch_send_deadline: 1s}}\n\
         scrape_configs:\n- job_name: x\n  static_configs: {}",
        recorder.url("w"),
        exporter.static_configs(TARGETS, "i")
    );
    let mut running = Running::start_temp(engine, &config, &[]).ready();
    // All valid series arrive, including those of the target that has rejected series.
    let others = (0..TARGETS).filter(|i| *i != 3).map(|i| (i, LIMIT));
    for (target, limit) in others.chain([(3, 4 * LIMIT)]) {
        let target = target.to_string();
        wait::until_true("15 scrapes of each target arrive", limit, || {
            has_first(&recorder, 15, |sample| is_of(sample, &target, "1"))
        });
    }
    running.wait_for_metric("ringscrape_remote_storage_samples_refused_total", &[], 50.0);
    let log = running.process.wait_for_log("label value too long");
    let named = log.matches("label value too long").count();
    assert!((1..5).contains(&named), "named {named} times: {log}");
    assert!(running.process.terminate(LIMIT).success());
}

#[test]
fn a_size_that_is_refused_for_a_second_is_tried_again() {
    let Some(engine) = ringscrape() else { return };
    let exporter = exporter_of(2_000);
    let first = Mutex::new(None);
    let recorder = Recorder::scripted(move |_| {
        let mut first = first.lock().expect("nobody panics");
        let since = first.get_or_insert_with(Instant::now).elapsed();
        ScriptedResponse::status(if since < Duration::from_secs(1) {
            413
        } else {
            204
        })
    });
    let mut running = start_between(engine, &exporter, &recorder);
    wait::until_true("requests are large again", LIMIT, || {
        let arrivals = recorder.arrivals("w");
        let is_large = |pair: &[(Instant, usize)]| pair[1].1 - pair[0].1 >= 2_000;
        arrivals.windows(2).any(is_large)
    });
    for series in ["0", "1999"] {
        wait::until_true("every scrape arrives", LIMIT, || {
            let is_own = |sample: &Sample| sample.label("n") == Some(series);
            has_first(&recorder, 4, is_own)
        });
    }
    assert!(running.process.terminate(LIMIT).success());
}

#[test]
fn an_endpoint_that_gets_another_url_by_a_reload_lacks_no_scrape() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let before = Recorder::start();
    let after = Recorder::start();
    let config = |recorder: &Recorder| {
        let config = one_job(&recorder.url("w"), exporter.address());
        config.replace("deadline: 100ms", "deadline: 3s")
    };
    let mut running = Running::start_temp(engine, &config(&before), &[]).ready();
    exporter.wait_for_scrapes(5);
    running.reload(&config(&after)).expect(200);
    exporter.wait_for_scrapes(8);
    let numbers = || [before.values("w", "x"), after.values("w", "x")].concat();
    let state = || format!("arrived: {:?}", numbers());
    wait::until("each scrape is at one of them", LIMIT, state, || {
        (1..=8)
            .all(|number| numbers().contains(&number))
            .then_some(())
    });
    assert!(running.process.terminate(LIMIT).success());
}

#[test]
fn a_receiver_that_fails_at_zstd_gets_snappy() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let recorder = Recorder::judging(|request| {
        let is_zstd = request.header("content-encoding") == Some("zstd");
        ScriptedResponse::status(if is_zstd { 500 } else { 204 })
    });
    let mut running = start_between(engine, &exporter, &recorder);
    super::wait_for_all_from_the_first(&mut running, &recorder, 5);
    assert!(running.process.terminate(LIMIT).success());
}

#[test]
fn a_log_that_cannot_be_written_ends_nothing() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    // Reject the first request, so that the engine has something to log.
    let recorder = Recorder::scripted(|number| match number {
        1 => ScriptedResponse::status(400),
        _ => ScriptedResponse::status(204),
    });
    let config = one_job(&recorder.url("w"), exporter.address());
    let mut command = Command::new("sh");
    command
        .args(["-c", "exec \"$@\" >/dev/full 2>&1", "sh"])
        .arg(engine::ringscrape())
        .arg("run");
    let mut running = Running::start_command(engine, command, &config);
    recorder.wait_for("w", 4, |sample| sample.name() == "x");
    assert!(running.process.terminate(LIMIT).success());
}

/// Responds with 500 to one series of target 1 until it `is_repaired`. Like Prometheus, it refuses
/// a whole request for one sample that is out of order.
fn failing_for_one_series(is_repaired: Arc<AtomicBool>) -> Recorder {
    let newest = Mutex::new(HashMap::new());
    Recorder::judging(move |request| {
        let all = decode(request).expect("a request can be read");
        let bad = [("i", "1"), ("n", "3")].map(|(name, value)| (name.into(), value.into()));
        let mut labels = all.iter().map(|series| &series.labels);
        if !is_repaired.load(Ordering::SeqCst)
            && labels.any(|other_label| bad.iter().all(|label| other_label.contains(label)))
        {
            return ScriptedResponse::status(500);
        }
        let mut newest = newest.lock().expect("no request has panicked");
        let mut after = newest.clone();
        for series in &all {
            for (_, at_ms) in &series.samples {
                if after.insert(series.labels.clone(), *at_ms) > Some(*at_ms) {
                    return ScriptedResponse::status(400).with_body("out of order sample");
                }
            }
        }
        *newest = after;
        ScriptedResponse::status(204)
    })
}

#[test]
#[ignore = "needs a build of that release"]
fn the_series_that_5105ec7c_has_deferred_arrive_whole() {
    let (Some(engine), Some(released)) = (ringscrape(), debian::released("5105ec7c")) else {
        return;
    };
    let exporter = exporter_of(8);
    let is_repaired = Arc::new(AtomicBool::new(false));
    let recorder = failing_for_one_series(is_repaired.clone());
    let config = format!(
        "global: {{scrape_interval: 1s}}\n\
         scrape_configs: [{{job_name: j, static_configs: {}}}]\n\
         remote_write: [{{url: '{}', queue_config: {{batch_send_deadline: 100ms}}}}]\n",
        exporter.static_configs(3, "i"),
        recorder.url("w"),
    );
    let values = |target: &str, series: &str| {
        let all = recorder.samples("w").into_iter();
        let own = all.filter(|sample| is_of(sample, target, series) && !sample.is_stale());
        BTreeSet::from_iter(own.map(|sample| sample.value() as u64))
    };
    let wait_for = |target, count| {
        let has_them = || values(target, "2").len() >= count;
        wait::until_true("the other series go on", 2 * LIMIT, has_them);
    };
    let mut command = Command::new(released);
    command.args(["run", "--shards=1"]);
    let mut old = Running::start_command(engine, command, &config).ready();
    wait_for("1", 30);
    old.process.terminate(LIMIT);
    assert!(values("1", "3").is_empty());
    let _new = Running::start(engine, old.dir(), &config, &["--shards=1"]).ready();
    let count = values("0", "2").len() + 5;
    wait_for("0", count);
    is_repaired.store(true, Ordering::SeqCst);
    wait_for("1", count);
    let wanted = values("1", "2");
    let is_whole = || (0..8).all(|series| values("1", &series.to_string()).is_superset(&wanted));
    wait::until_true("every scrape has arrived whole", LIMIT, is_whole);
    // The stop may have cancelled one scrape.
    assert!(wanted.len() as u64 + 1 >= *wanted.last().unwrap());
}
