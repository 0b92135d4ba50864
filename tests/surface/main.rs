//! End-to-end tests that give the program bad input, faults and operator commands, and check that
//! it responds clearly and keeps running.

mod check_metrics;
mod clients;
mod clock;
mod commands;
mod configuration;
mod conformance;
mod convert;
mod costly;
mod deploy;
mod diff;
mod discovery;
mod faults;
mod forms;
mod grafana_agent;
mod histograms;
mod incidents;
mod io;
mod kubernetes;
mod lifecycle;
mod limits;
mod listed;
mod liveness;
mod memory;
mod monitoring;
mod names;
mod operating;
mod otlp;
mod overload;
mod push;
mod real_pages;
mod receivers;
mod routes;
mod routing;
mod schemas;
mod scrape_client;
mod scrape_keys;
mod series;
mod shaping;
mod slow_clients;
mod stand_in;
mod storage;
mod storage_watch;
mod stored_state;
mod target_changes;
mod targets;
mod terminal;
mod tutorial;
mod version2;
mod victoria;
mod vmagent;
mod web_flags;

use std::time::Duration;

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::recorder::Recorder;

/// The timeout of every wait in this suite.
const LIMIT: Duration = Duration::from_secs(30);

/// The engine under test, or `None` if it is not available on this machine.
fn subject() -> Option<Engine> {
    let engine = Engine::subject();
    engine.is_there().then_some(engine)
}

/// The engine under test, but only if it is ringscrape. For tests in which Prometheus differs.
fn ringscrape() -> Option<Engine> {
    subject().filter(|engine| *engine == Engine::Ringscrape)
}

/// A configuration with one job that scrapes `target` each second and writes to `url`.
fn one_job(url: &str, target: impl std::fmt::Display) -> String {
    format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 900ms}}\n\
         remote_write:\n- url: {url}\n  queue_config: {{batch_send_deadline: 100ms}}\n\
         scrape_configs:\n- job_name: one\n  static_configs: [{{targets: ['{target}']}}]\n"
    )
}

/// Starts `engine` with one job that scrapes `exporter` and writes to the path `w` of `recorder`.
fn start_between(engine: Engine, exporter: &Exporter, recorder: &Recorder) -> Running {
    let config = one_job(&recorder.url("w"), exporter.address());
    Running::start_temp(engine, &config, &[]).ready()
}
