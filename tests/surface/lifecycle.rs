//! Starts, reloads and stops the engine by signal and by HTTP, and checks the effect of each.

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::recorder::{Recorder, Sample, ScriptedResponse};
use ringscrape_tests::{http, net, wait};

use crate::{LIMIT, one_job, ringscrape, subject};

struct Setup {
    running: Running,
    recorder: Recorder,
    exporter: Exporter,
}

fn set_up(extra: &[&str]) -> Option<Setup> {
    let engine = subject()?;
    let exporter = Exporter::counting();
    let recorder = Recorder::start();
    let config = one_job(&recorder.url("w"), exporter.address());
    let running = Running::start_temp(engine, &config, extra).ready();
    Some(Setup {
        running,
        recorder,
        exporter,
    })
}

impl Setup {
    fn count(&self, job: &str) -> usize {
        self.recorder.count("w", |sample: &Sample| {
            sample.name() == "x" && sample.label("job") == Some(job) && !sample.is_stale()
        })
    }

    fn wait_for(&mut self, job: &str, more: usize) {
        let wanted = self.count(job) + more;
        wait::until_true(&format!("{job} has {wanted} samples"), LIMIT, || {
            assert!(self.running.process.is_alive(), "the engine ended");
            self.count(job) >= wanted
        });
    }

    /// Rewrites the configuration file with the job renamed to `job`.
    fn write(&self, job: &str) {
        let config = one_job(&self.recorder.url("w"), self.exporter.address());
        let config = config.replace("job_name: one", &format!("job_name: {job}"));
        write_file(&self.running.config, config);
    }

    fn is_last_reload_good(&self) -> bool {
        let name = "prometheus_config_last_reload_successful";
        self.running.metric(name, &[]) == 1.0
    }
}

#[test]
fn ready_and_healthy() {
    let Some(setup) = set_up(&[]) else { return };
    for path in ["/-/ready", "/-/healthy"] {
        let response = setup.running.get(path).expect("an answer");
        assert_eq!(response.status, 200, "{path}: {}", response.text());
    }
    let response = setup.running.get("/nowhere").expect("an answer");
    assert_eq!(response.status, 404);
    let page = setup.running.get("/metrics").expect("metrics");
    assert!(
        page.header("content-type")
            .unwrap()
            .starts_with("text/plain")
    );
}

#[test]
fn reload_by_signal_and_by_post() {
    let Some(mut setup) = set_up(&[]) else { return };
    setup.wait_for("one", 1);
    setup.write("two");
    setup.running.process.signal(libc::SIGHUP);
    setup.wait_for("two", 1);
    setup.write("three");
    setup.running.send("POST", "/-/reload", "").expect(200);
    setup.wait_for("three", 1);
    assert!(setup.is_last_reload_good());
    // Wait for the removed job's staleness marker, which follows its last sample. That job may be
    // on another shard than the new one, so its samples may arrive later.
    setup
        .recorder
        .wait_for("w", 1, |s| s.label("job") == Some("two") && s.is_stale());
    let before = setup.count("two");
    setup.wait_for("three", 2);
    assert_eq!(setup.count("two"), before, "the former job goes on");
}

#[test]
fn a_bad_file_keeps_the_old_configuration_running() {
    let Some(mut setup) = set_up(&[]) else { return };
    setup.wait_for("one", 1);
    let response = setup.running.reload("global: {}\nscrape_confugs: []\n");
    assert!(response.status >= 400, "{}", response.status);
    assert_contains(&response.text(), "scrape_confugs");
    setup.wait_for("one", 2);
    assert!(!setup.is_last_reload_good());
    setup.running.process.signal(libc::SIGHUP);
    setup.wait_for("one", 2);
    setup.running.process.wait_for_log("scrape_confugs");
    setup.write("two");
    setup.running.process.signal(libc::SIGHUP);
    setup.wait_for("two", 1);
    assert!(setup.is_last_reload_good());
}

#[test]
fn reload_over_http_is_closed_by_default() {
    let Some(engine) = subject() else { return };
    let dir = temp_dir();
    let file = dir.path().join("config.yml");
    write_file(&file, "global: {}\n");
    let running = Running::start_on(engine, dir.path(), &file, net::free_address(), &[]).ready();
    let response = running.send("POST", "/-/reload", "").expect(403);
    assert_contains(&response.text().to_lowercase(), "lifecycle");
}

#[test]
fn reload_refuses_a_foreign_origin_and_other_methods() {
    if ringscrape().is_none() {
        return;
    }
    let Some(setup) = set_up(&[]) else { return };
    let address = setup.running.address;
    let origin = [("Origin", "http://elsewhere.example")];
    let response = http::request(address, "POST", "/-/reload", &origin).expect("an answer");
    assert_eq!(response.status, 403, "{}", response.text());
    assert_eq!(
        http::get(address, "/-/reload").expect("an answer").status,
        405
    );
}

#[test]
fn graceful_stop_by_either_signal_sends_all_and_ends_with_0() {
    for signal in [libc::SIGTERM, libc::SIGINT] {
        let Some(mut setup) = set_up(&[]) else { return };
        setup.wait_for("one", 2);
        setup.running.process.signal(signal);
        let status = setup.running.process.wait(LIMIT);
        assert!(status.success(), "signal {signal}: {status}");
        // Every scrape must arrive, except one that the shutdown may have interrupted.
        let served = setup.exporter.served().len();
        let arrived = setup.count("one");
        assert!(
            arrived + 1 >= served,
            "{arrived} of {served} scrapes arrived"
        );
    }
}

#[test]
fn graceful_stop_with_the_receiver_away_loses_nothing() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let address = net::free_address();
    let config = one_job(&format!("http://{address}/w"), exporter.address());
    let mut running = Running::start_temp(engine, &config, &[]);
    exporter.wait_for_scrapes(3);
    let status = running.process.terminate(LIMIT * 3);
    assert!(status.success(), "{status}");
    let recorder = Recorder::scripted_on(address.port(), |_| ScriptedResponse::status(204));
    running.restart();
    let first = |sample: &Sample| sample.name() == "x" && sample.value() == 1.0;
    recorder.wait_for("w", 1, first);
    assert_eq!(recorder.count("w", first), 1);
}

#[test]
fn logs_as_json() {
    if ringscrape().is_none() {
        return;
    }
    let Some(mut setup) = set_up(&["--log.format=json"]) else {
        return;
    };
    assert!(setup.running.process.terminate(LIMIT).success());
    let log = setup.running.process.log();
    assert!(!log.trim().is_empty(), "nothing is logged");
    for line in log.lines() {
        let parsed: Result<serde_json::Value, _> = serde_json::from_str(line);
        assert!(
            parsed.is_ok_and(|value| value.is_object()),
            "not JSON: {line}"
        );
    }
}

#[test]
fn a_sighup_during_the_start_causes_a_reload_afterwards() {
    let Some(engine) = ringscrape() else { return };
    let dir = temp_dir();
    let file = dir.path().join("config.yml");
    let made = std::process::Command::new("mkfifo").arg(&file).status();
    assert!(made.expect("mkfifo runs").success());
    let mut running = Running::start_on(engine, dir.path(), &file, net::free_address(), &[]);
    // The start waits for the text in the pipe.
    let mut pipe = std::fs::File::create(&file).expect("the program opens it");
    std::fs::remove_file(&file).expect("it is there");
    let exporter = Exporter::counting();
    let recorder = Recorder::start();
    write_file(&file, one_job(&recorder.url("w"), exporter.address()));
    running.process.signal(libc::SIGHUP);
    std::io::Write::write_all(&mut pipe, b"{}").expect("the program reads it");
    drop(pipe);
    recorder.wait_for("w", 1, |sample| sample.name() == "x");
}
