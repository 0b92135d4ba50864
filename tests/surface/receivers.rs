//! Tests remote write to receivers that are down or reject requests: samples must be retried, or
//! dropped and counted.

mod away;
mod changes;
mod responses;
mod too_old;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, Instant};

use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::recorder::{Recorder, Sample, ScriptedResponse};
use ringscrape_tests::{net, wait};

use crate::{LIMIT, one_job, ringscrape, start_between, subject};

/// The values of the metric `x` that the receiver got, in order.
fn numbers(recorder: &Recorder) -> Vec<f64> {
    let is_x = |sample: &&Sample| sample.name() == "x";
    recorder.with("w", |samples| {
        samples.iter().filter(is_x).map(Sample::value).collect()
    })
}

/// Waits until the receiver has the first `count` scrapes, in order and without gaps.
fn wait_for_all_from_the_first(running: &mut Running, recorder: &Recorder, count: usize) {
    let wanted: Vec<f64> = (1..=count).map(|n| n as f64).collect();
    let state = || format!("arrived: {:?}", numbers(recorder));
    wait::until("every scrape has arrived", LIMIT, state, || {
        assert!(running.process.is_alive(), "the engine ended");
        (numbers(recorder).get(..count)? == wanted).then_some(())
    });
}

#[test]
fn unreachable_at_first() {
    let Some(engine) = subject() else { return };
    let exporter = Exporter::counting();
    let address = net::free_address();
    let config = one_job(&format!("http://{address}/w"), exporter.address());
    let mut running = Running::start_temp(engine, &config, &[]).ready();
    exporter.wait_for_scrapes(3);
    running.wait_for_metric_like(&["remote", "fail|retri|error|pending"]);
    running.process.wait_for_log(&address.to_string());
    let recorder = Recorder::scripted_on(address.port(), |_| ScriptedResponse::status(204));
    wait_for_all_from_the_first(&mut running, &recorder, 5);
    assert!(running.process.terminate(LIMIT).success());
}

#[test]
fn answer_429_is_retried_after_what_it_asks_for() {
    let Some(engine) = ringscrape() else {
        return; // Prometheus drops such a request by default.
    };
    let exporter = Exporter::counting();
    let arrivals = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&arrivals);
    let recorder = Recorder::scripted(move |_| {
        let mut arrivals = shared.lock().unwrap();
        arrivals.push(Instant::now());
        match arrivals.len() {
            1 | 2 => ScriptedResponse {
                retry_after: Some(2),
                ..ScriptedResponse::status(429)
            },
            _ => ScriptedResponse::status(200),
        }
    });
    let mut running = start_between(engine, &exporter, &recorder);
    wait_for_all_from_the_first(&mut running, &recorder, 4);
    // Check only a lower bound, so that a busy machine cannot fail the test. Without Retry-After,
    // the backoff would be 30 ms.
    for pair in arrivals.lock().unwrap()[..3].windows(2) {
        let pause = pair[1] - pair[0];
        assert!(pause >= Duration::from_millis(1_900), "{pause:?}");
    }
    assert!(running.process.terminate(LIMIT).success());
}

#[test]
fn a_slow_receiver_delays_nothing_but_itself() {
    let Some(engine) = subject() else { return };
    let exporter = Exporter::counting();
    let gate = Arc::new(RwLock::new(()));
    let shared = Arc::clone(&gate);
    let slow = Recorder::scripted(move |number| {
        let _open = shared.read();
        ScriptedResponse::status(if number == 1 { 503 } else { 200 })
    });
    let closed = gate.write().unwrap();
    let quick = Recorder::start();
    let both = format!(
        "remote_write:\n- url: {}\n  remote_timeout: 5m\n",
        slow.url("w")
    );
    let config = one_job(&quick.url("w"), exporter.address()).replace("remote_write:\n", &both);
    let mut running = Running::start_temp(engine, &config, &[]).ready();
    wait::until_true("the slow receiver holds a request", LIMIT, || {
        slow.requests().0 > 0
    });
    // Scrapes continue and reach the other receiver while the slow receiver's request is pending.
    let count = exporter.scrapes() as usize + 3;
    wait_for_all_from_the_first(&mut running, &quick, count);
    assert_eq!(numbers(&slow), [0.0; 0]);
    drop(closed);
    wait_for_all_from_the_first(&mut running, &slow, count);
    assert!(running.process.terminate(LIMIT).success());
}

#[test]
fn answer_400_drops_counts_and_says_why() {
    let Some(engine) = subject() else { return };
    let exporter = Exporter::counting();
    let refuses = Arc::new(AtomicBool::new(true));
    let script = Arc::clone(&refuses);
    let recorder = Recorder::scripted(move |_| match script.load(Ordering::SeqCst) {
        true => ScriptedResponse::status(400).with_body("out of bounds: series x{}"),
        false => ScriptedResponse::status(204),
    });
    let mut running = start_between(engine, &exporter, &recorder);
    running.wait_for_metric_like(&["remote", "fail|drop|reject|refus"]);
    refuses.store(false, Ordering::SeqCst);
    recorder.wait_for("w", 3, |sample| sample.name() == "x");
    running.process.wait_for_line(&["400", "out of bounds"]);
    assert!(running.process.is_alive());
}

#[test]
fn a_receiver_that_does_not_take_2_0_gets_all_as_1_0() {
    let Some(engine) = ringscrape() else {
        return; // Prometheus drops the samples.
    };
    let exporter = Exporter::counting();
    let recorder = Recorder::scripted(|number| match number {
        1 => ScriptedResponse::status(415),
        _ => ScriptedResponse::status(204),
    });
    let second = "protobuf_message: io.prometheus.write.v2.Request";
    let config = one_job(&recorder.url("w"), exporter.address())
        .replace("  queue_config", &format!("  {second}\n  queue_config"));
    assert!(config.contains(second));
    let mut running = Running::start_temp(engine, &config, &[]);
    wait_for_all_from_the_first(&mut running, &recorder, 4);
    // The mock receiver would record any request that is not valid remote write 1.0 as a violation.
    assert_eq!(recorder.violations(), [""; 0]);
    assert_eq!(recorder.requests().1, 1);
    running
        .process
        .wait_for_log("does not take remote write 2.0");
    assert!(running.process.terminate(LIMIT).success());
}

#[test]
fn answer_401_is_shown_as_a_fault_of_the_configuration() {
    let Some(engine) = subject() else { return };
    let exporter = Exporter::counting();
    let recorder = Recorder::scripted(|_| ScriptedResponse::status(401).with_body("who are you"));
    let mut running = start_between(engine, &exporter, &recorder);
    running.process.wait_for_line(&["401", "who are you"]);
    assert!(running.process.is_alive());
    running.send("GET", "/-/ready", "").expect(200);
}
