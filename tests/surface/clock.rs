//! Sets the wall clock of a running process back, and checks its samples, log and counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringscrape_tests::clock::{FakeClock, is_true_time, wait_for_step_of_an_hour};
use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::recorder::{Recorder, Sample, ScriptedResponse};

use crate::{one_job, ringscrape};

/// Starts the program on `clock` and waits for its first sample.
fn start(clock: &FakeClock, exporter: &Exporter, recorder: &Recorder) -> Option<Running> {
    let engine = ringscrape()?;
    let mut command = engine.command();
    command.arg("--shards=1").envs(clock.variables());
    let config = one_job(&recorder.url("w"), exporter.address());
    let running = Running::start_command(engine, command, &config).ready();
    recorder.wait_for("w", 1, |sample| sample.name() == "x");
    Some(running)
}

#[test]
fn after_a_large_step_back_scrapes_have_the_true_time_and_refusals_are_counted() {
    let dir = temp_dir();
    let Some(clock) = FakeClock::new(&dir.path().join("clock"), 3_600) else {
        return;
    };
    // The target's clock is wrong too, and it gives one series a timestamp.
    let is_corrected = Arc::new(AtomicBool::new(false));
    let corrected = is_corrected.clone();
    let exporter = Exporter::start(move |_| {
        let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
        let ahead_ms = u128::from(!corrected.load(Relaxed)) * 3_600_000;
        Page::text(format!("x 1\nstamped 1 {}\n", now_ms + ahead_ms))
    });
    let is_refusing = Arc::new(AtomicBool::new(false));
    let refusing = is_refusing.clone();
    let recorder = Recorder::judging(move |_| match refusing.load(Relaxed) {
        true => ScriptedResponse::status(400).with_body("out of order sample"),
        false => ScriptedResponse::status(204),
    });
    let Some(running) = start(&clock, &exporter, &recorder) else {
        return;
    };

    is_corrected.store(true, Relaxed);
    clock.set(0);
    for name in ["x", "stamped"] {
        let is_fresh = |sample: &Sample| sample.name() == name && is_true_time(sample.timestamp_ms);
        recorder.wait_for("w", 3, is_fresh);
    }
    wait_for_step_of_an_hour(&running.process);
    let steps = running.wait_for_metric("ringscrape_clock_set_back_total", &[], 1.0);
    assert_eq!(steps, 1.0);
    assert!(running.metric("ringscrape_slots_missed_total", &[]) < 600.0);
    is_refusing.store(true, Relaxed);
    running.wait_for_metric("ringscrape_remote_storage_samples_refused_total", &[], 1.0);
}

#[test]
fn after_a_small_step_back_samples_stay_in_order() {
    let dir = temp_dir();
    let Some(clock) = FakeClock::new(&dir.path().join("clock"), 0) else {
        return;
    };
    let exporter = Exporter::counting();
    let recorder = Recorder::start();
    let Some(running) = start(&clock, &exporter, &recorder) else {
        return;
    };
    clock.set(-12);
    let scrapes = exporter.scrapes() as f64;
    running.process.wait_for_line(&["set back", "waits until"]);
    recorder.wait_for("w", 2, |sample| {
        sample.name() == "x" && sample.value() > scrapes + 1.0
    });
    let samples = recorder.samples("w");
    let up = samples.iter().filter(|sample| sample.name() == "up");
    let times = Vec::from_iter(up.map(|sample| sample.timestamp_ms));
    assert!(times.is_sorted_by(|a, b| a < b), "{times:?}");
}
