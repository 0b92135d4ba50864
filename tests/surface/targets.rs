//! Scrapes targets that misbehave, and checks that each is down with a reason and harms no other.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Fault, Page};
use ringscrape_tests::recorder::{Recorder, Sample, ScriptedResponse};
use ringscrape_tests::wait;
use serde_json::Value;

use crate::{LIMIT, one_job, ringscrape, start_between, subject};

/// The limit on the engine's resident memory while it scrapes hostile targets.
const RESIDENT_BYTES_MAX: u64 = 1 << 30;

/// Each bad job's name, extra settings, and expected words in its error (checked only for
/// ringscrape).
const BAD: &[(&str, &str, &[&str])] = &[
    (
        "endless",
        "body_size_limit: 100KB",
        &["body size limit|body_size_limit"],
    ),
    ("endless_without_limit", "", &[]),
    (
        "bomb",
        "body_size_limit: 100KB",
        &["body size limit|body_size_limit"],
    ),
    ("no_value", "", &["line 2"]),
    ("duplicate_label", "", &["twin"]),
    ("wrong_type", "", &["text/html"]),
    ("status", "", &["503"]),
    ("cut", "", &[]),
    ("hang", "", &["timeout|timed out|deadline"]),
    ("bad_gzip", "", &[]),
    (
        "too_many",
        "sample_limit: 1",
        &["sample_limit|sample limit"],
    ),
];

fn serve() -> Exporter {
    Exporter::start(|scrape| {
        let line = "endless{label=\"value\"} 1\n";
        match scrape.request.path().trim_start_matches('/') {
            "endless" | "endless_without_limit" => Page::text(line).with(Fault::Endless),
            "bomb" => Page::text(line).with(Fault::Bomb(1 << 30)),
            "no_value" => Page::text("fine 1\nbroken\n"),
            "duplicate_label" => Page::text("x{twin=\"1\",twin=\"2\"} 1\n"),
            "wrong_type" => Page::text("x 1\n").typed("text/html"),
            "status" => Page {
                status: 503,
                ..Page::text("busy\n")
            },
            "cut" => Page::text("x 1\ny 2\n").with(Fault::CloseAfter(5)),
            "hang" => Page::text("x 1\n").with(Fault::Hang),
            "bad_gzip" => Page::text("x 1\n").with(Fault::FalseGzip),
            "too_many" => Page::text("x 1\ny 1\n"),
            _ => Page::text("x 1\n"),
        }
    })
}

#[test]
fn each_hostile_target_fails_alone_and_says_why() {
    let Some(engine) = subject() else { return };
    let exporter = serve();
    let recorder = Recorder::start();
    let address = exporter.address();
    let mut config = format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 700ms}}\n\
         remote_write:\n- url: {}\n  queue_config: {{batch_send_deadline: 100ms}}\n\
         scrape_configs:\n",
        recorder.url("w")
    );
    for (job, keys, _) in BAD.iter().chain(&[("good", "", [].as_slice())]) {
        config.push_str(&format!(
            "- job_name: {job}\n  metrics_path: /{job}\n  {keys}\n  \
             static_configs: [{{targets: ['{address}']}}]\n"
        ));
    }
    let mut running = Running::start_temp(engine, &config, &[]).ready();
    let ups = |job: &str, value: f64| {
        recorder.count("w", |sample: &Sample| {
            sample.name() == "up" && sample.label("job") == Some(job) && sample.value() == value
        })
    };
    let mut resident = 0;
    for (job, _, _) in BAD {
        // The Prometheus agent parses a body regardless of its Content-Type, so that scrape
        // succeeds.
        let bad_value = f64::from(u8::from(engine == Engine::Agent && *job == "wrong_type"));
        let state = || {
            format!(
                "{job}: {} times 0, {} times 1",
                ups(job, 0.0),
                ups(job, 1.0)
            )
        };
        wait::until("three scrapes have failed", LIMIT, state, || {
            assert!(running.process.is_alive(), "the engine ended");
            resident = resident.max((running.process.megabytes("VmRSS:") * 1e6) as u64);
            (ups(job, bad_value) >= 3).then_some(())
        });
    }
    wait::until_true("the good target has kept pace", LIMIT / 10, || {
        ups("good", 1.0) >= 3
    });
    assert_eq!(ups("good", 0.0), 0);
    eprintln!("resident at most {} MiB", resident >> 20);
    if engine == Engine::Ringscrape {
        assert!(resident < RESIDENT_BYTES_MAX, "resident {resident} bytes");
        check_reasons(&running);
    }
}

/// Waits until each failed target's `lastError` contains the expected words. This polls because, on
/// a busy machine, a scrape may time out instead.
fn check_reasons(running: &Running) {
    let status = |job: &str| {
        let list = running.send("GET", &format!("/api/v1/targets?scrapePool={job}"), "");
        list.json()["data"]["activeTargets"][0].take()
    };
    for (job, _, words) in BAD {
        let state = || status(job).to_string();
        wait::until(&format!("{job} fails with {words:?}"), LIMIT, state, || {
            let target = status(job);
            assert_eq!(target["health"], "down", "{job}");
            let reason = target["lastError"]
                .as_str()
                .filter(|text| !text.is_empty())?;
            let has = |choices: &&str| choices.split('|').any(|word| reason.contains(word));
            words.iter().all(has).then_some(())
        });
    }
    let good = status("good");
    assert_eq!([&good["health"], &good["lastError"]], ["up", ""]);
    running.wait_for_metric_like(&["exceeded_body_size_limit"]);
    running.wait_for_metric_like(&["exceeded_sample_limit"]);
}

#[test]
fn targets_in_the_json_of_prometheus() {
    if subject().is_none() || !Engine::Agent.is_there() {
        return;
    }
    let exporter = serve();
    let recorder = Recorder::start();
    let address = exporter.address();
    let config = format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 700ms}}\n\
         remote_write: [{{url: '{}'}}]\nscrape_configs:\n\
         - job_name: a\n  params: {{x: [y]}}\n  static_configs:\n\
         \x20 - {{targets: ['{address}'], labels: {{l: v, __meta_m: n}}}}\n\
         \x20 - {{targets: ['gone:1'], labels: {{drop: me}}}}\n\
         \x20 relabel_configs: [{{source_labels: [drop], regex: me, action: drop}}]\n\
         - job_name: b\n  metrics_path: /status\n  static_configs: [{{targets: ['{address}']}}]\n",
        recorder.url("w")
    );
    let subject = Engine::subject();
    let lists: Vec<Value> = [Engine::Agent, subject]
        .into_iter()
        .map(|engine| list_of(engine, &config))
        .collect();
    assert_eq!(plain(&lists[0]), plain(&lists[1]));
}

/// Starts an engine, waits until both targets are scraped, checks the `state` filters, and returns
/// the full target list.
fn list_of(engine: Engine, config: &str) -> Value {
    let running = Running::start_temp(engine, config, &[]).ready();
    let list = |query: &str| Some(running.get(&format!("/api/v1/targets{query}")).ok()?.json());
    let state = || format!("{:?}", list(""));
    let whole = wait::until("both targets were scraped", LIMIT, state, || {
        let whole = list("")?;
        let active = whole["data"]["activeTargets"].as_array()?.clone();
        let done = active.len() == 2 && active.iter().all(|target| target["health"] != "unknown");
        done.then_some(whole)
    });
    let count = |query: &str, key: &str| {
        list(query)
            .and_then(|list| Some(list["data"][key].as_array()?.len()))
            .unwrap_or(0)
    };
    assert_eq!(count("?state=active", "activeTargets"), 2);
    assert_eq!(count("?state=active", "droppedTargets"), 0);
    assert_eq!(count("?state=dropped", "activeTargets"), 0);
    assert_eq!(count("?state=dropped", "droppedTargets"), 1);
    assert_eq!(count("?state=any", "droppedTargets"), 1);
    whole
}

/// Removes the fields that may differ: times, and version-dependent labels and error texts.
fn plain(list: &Value) -> Value {
    let mut list = list.clone();
    assert_eq!(list["status"], "success");
    let data = &mut list["data"];
    if let Some(data) = data.as_object_mut() {
        data.remove("droppedTargetCounts");
    }
    for group in ["activeTargets", "droppedTargets"] {
        let targets = data[group].as_array_mut().expect("a list");
        for target in targets.iter_mut().filter_map(Value::as_object_mut) {
            if group == "activeTargets" {
                for key in ["lastScrape", "lastScrapeDuration", "globalUrl", "lastError"] {
                    let value = target.remove(key);
                    assert!(value.is_some(), "{key} is missing");
                }
            }
            if let Some(labels) = target["discoveredLabels"].as_object_mut() {
                labels.retain(|name, _| !name.contains("histograms"));
                labels.retain(|name, _| !name.contains("_to_nhcb"));
            }
            // Only newer Prometheus versions report `scrapePool` for dropped targets.
            if group == "droppedTargets" {
                target.remove("scrapePool");
            }
        }
        targets.sort_by_key(|target| target["scrapePool"].to_string());
    }
    list
}

#[test]
fn a_target_that_recovers_is_up_again_with_no_error() {
    let Some(engine) = ringscrape() else { return };
    static IS_UP: AtomicBool = AtomicBool::new(false);
    let exporter = Exporter::start(|_| match IS_UP.load(Ordering::SeqCst) {
        true => Page::text("x 1\n"),
        false => Page::error(500),
    });
    let recorder = Recorder::start();
    let running = start_between(engine, &exporter, &recorder);
    let target =
        || Some(running.get("/api/v1/targets").ok()?.json()["data"]["activeTargets"][0].clone());
    let health =
        |wanted: &'static str| move |target: Value| (target["health"] == wanted).then_some(target);
    let state = || format!("{:?}", target());
    let down = wait::until("it is down", LIMIT, state, || {
        target().and_then(health("down"))
    });
    assert_contains(&down["lastError"].to_string(), "500");
    IS_UP.store(true, Ordering::SeqCst);
    let up = wait::until("it is up", LIMIT, state, || target().and_then(health("up")));
    assert_eq!(up["lastError"], "");
}

#[test]
fn a_response_that_came_in_time_counts_after_a_pause_of_the_process() {
    let Some(engine) = ringscrape() else { return };
    let is_asked = Arc::new(AtomicBool::new(false));
    let gate = Arc::new(RwLock::new(()));
    let shared = (is_asked.clone(), gate.clone());
    let closed = gate.write().unwrap();
    let exporter = Exporter::start(move |scrape| {
        shared.0.store(true, Ordering::Relaxed);
        let _open = shared.1.read();
        Page::text(format!("x {}\n", scrape.number))
    });
    let recorder = Recorder::scripted(|_| ScriptedResponse::status(204));
    let config = one_job(&recorder.url("w"), exporter.address())
        .replace("1s, scrape_timeout: 900ms", "5s, scrape_timeout: 5s");
    let mut running = Running::start_temp(engine, &config, &[]).ready();
    wait::until("the target is scraped", LIMIT, String::new, || {
        is_asked.load(Ordering::Relaxed).then_some(())
    });
    running.process.signal(libc::SIGSTOP);
    drop(closed);
    std::thread::sleep(Duration::from_secs(6));
    running.process.signal(libc::SIGCONT);
    let first = wait::until("a sample arrives", LIMIT, String::new, || {
        let value = |sample: &Sample| (sample.name() == "x").then(|| sample.value());
        recorder.with("w", |samples| samples.iter().find_map(value))
    });
    assert_eq!(first, 1.0);
}
