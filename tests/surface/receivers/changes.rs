//! Changes the receiver behind a URL while the engine runs, and checks that every scrape arrives.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};

use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::recorder::{Recorder, ScriptedResponse, decode};
use ringscrape_tests::server::{Request, Server, answer};
use ringscrape_tests::{net, wait};

use super::wait_for_all_from_the_first;
use crate::{LIMIT, one_job, ringscrape, start_between};

const LOCAL: [IpAddr; 1] = [IpAddr::V4(Ipv4Addr::LOCALHOST)];
const FAILED: &str = "prometheus_remote_storage_samples_failed_total";

/// A receiver that responds with 400 to the requests that `refuses` picks, while the flag is set.
fn refusing(refuses: fn(&Request) -> bool) -> (Recorder, Arc<AtomicBool>) {
    let flag = Arc::new(AtomicBool::new(false));
    let is_set = flag.clone();
    let recorder =
        Recorder::judging(
            move |request| match is_set.load(SeqCst) && refuses(request) {
                true => ScriptedResponse::status(400).with_body("cannot read this"),
                false => ScriptedResponse::status(204),
            },
        );
    (recorder, flag)
}

#[test]
fn a_receiver_that_stops_taking_zstd_gets_snappy() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let (recorder, is_replaced) =
        refusing(|request| request.header("content-encoding") == Some("zstd"));
    let mut running = start_between(engine, &exporter, &recorder);
    wait_for_all_from_the_first(&mut running, &recorder, 2);
    is_replaced.store(true, SeqCst);
    wait_for_all_from_the_first(&mut running, &recorder, exporter.scrapes() as usize + 3);
    assert_eq!(running.metric(FAILED, &[]), 0.0);
}

#[test]
fn a_400_for_every_request_is_an_outage() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let (recorder, is_broken) = refusing(|_| true);
    let mut running = start_between(engine, &exporter, &recorder);
    wait_for_all_from_the_first(&mut running, &recorder, 2);
    is_broken.store(true, SeqCst);
    running
        .process
        .wait_for_line(&["takes no requests", "cannot read this"]);
    is_broken.store(false, SeqCst);
    wait_for_all_from_the_first(&mut running, &recorder, exporter.scrapes() as usize);
    running.process.wait_for_log("the receiver has recovered");
    assert_eq!(running.metric(FAILED, &[]), 0.0);
}

#[test]
fn a_reload_that_removes_a_refused_label_saves_the_samples_that_are_stuck() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let (recorder, is_strict) = refusing(|request| {
        let mut labels = decode(request)
            .unwrap()
            .into_iter()
            .flat_map(|series| series.labels);
        labels.any(|(name, _)| name == "invalid")
    });
    is_strict.store(true, SeqCst);
    let config = one_job(&recorder.url("w"), exporter.address());
    let wrong = config.replace("global: {", "global: {external_labels: {invalid: a}, ");
    let mut running = Running::start_temp(engine, &wrong, &[]).ready();
    running
        .process
        .wait_for_line(&["takes no requests", "cannot read this"]);
    running.reload(&config).expect(200);
    wait_for_all_from_the_first(&mut running, &recorder, exporter.scrapes() as usize);
}

#[test]
fn a_connection_that_only_gives_errors_is_replaced() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let first = OnceLock::new();
    let receiver = Server::start(&LOCAL, 0, move |_, stream| {
        let peer = stream.peer_addr()?;
        let is_stale = *first.get_or_init(|| peer) == peer;
        answer(stream, if is_stale { 503 } else { 204 }, &[], b"")
    });
    let config = one_job(
        &format!("http://{}/w", receiver.address()),
        exporter.address(),
    );
    let running = Running::start_temp(engine, &config, &[]).ready();
    running.wait_for_metric("prometheus_remote_storage_samples_total", &[], 1.0);
}

#[test]
fn a_revoked_token_is_replaced() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let token = Arc::new(Mutex::new("first"));
    let issued = token.clone();
    let valid = token.clone();
    let issuer = Server::start(&LOCAL, 0, move |_, stream| {
        let token = issued.lock().unwrap();
        let body = format!(r#"{{"access_token": "{token}", "expires_in": 3600}}"#);
        answer(
            stream,
            200,
            &[("Content-Type", "application/json")],
            body.as_bytes(),
        )
    });
    let recorder = Recorder::judging(move |request| {
        let sent = request.header("authorization").unwrap_or_default();
        ScriptedResponse::status(if sent.ends_with(*valid.lock().unwrap()) {
            204
        } else {
            401
        })
    });
    let oauth2 = format!(
        "  oauth2: {{client_id: a, client_secret: b, token_url: 'http://{}/'}}\n  queue_config",
        issuer.address()
    );
    let config = one_job(&recorder.url("w"), exporter.address()).replace("  queue_config", &oauth2);
    let mut running = Running::start_temp(engine, &config, &[]).ready();
    wait_for_all_from_the_first(&mut running, &recorder, 2);
    *token.lock().unwrap() = "second";
    wait_for_all_from_the_first(&mut running, &recorder, exporter.scrapes() as usize + 2);
}

/// Source of the response: Cortex pkg/ha/ha_tracker.go.
#[test]
fn an_ha_tracker_that_elects_another_replica_is_counted_and_a_cluster_is_warned() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let seen = Arc::new(Mutex::new(BTreeSet::new()));
    let shared = seen.clone();
    let recorder = Recorder::judging(move |request| {
        let labels = decode(request)
            .unwrap()
            .into_iter()
            .flat_map(|series| series.labels);
        let replicas = labels.filter(|(name, _)| name == "__replica__");
        shared
            .lock()
            .unwrap()
            .extend(replicas.map(|(_, value)| value));
        ScriptedResponse::status(202)
            .with_body("replicas did not match, rejecting sample: replica=b, elected=a")
    });
    let labels = "global: {external_labels: {cluster: main, __replica__: b}, ";
    let config = one_job(&recorder.url("w"), exporter.address()).replace("global: {", labels);
    let gossip = format!("--cluster.listen-address={}", net::free_address());
    let running = Running::start_temp(engine, &config, &["--cluster.enabled", &gossip]).ready();
    running
        .process
        .wait_for_line(&["external_labels", "__replica__"]);
    wait::until_true("the label is sent", LIMIT, || {
        seen.lock().unwrap().contains("b")
    });
    running.wait_for_metric(
        "ringscrape_remote_storage_samples_deduplicated_total",
        &[],
        1.0,
    );
    assert_eq!(running.metric(FAILED, &[]), 0.0);
}
