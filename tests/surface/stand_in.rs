//! Starts the program with command lines that were written for Prometheus.

use std::process::Command;

use ringscrape_tests::command::{assert_contains, cli, run};
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::write_file;
use ringscrape_tests::isolation::{isolated, shell};
use ringscrape_tests::process::Process;
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::{debian, http};
use serde_json::json;

use crate::{LIMIT, one_job};

const PAGE: &str = "# TYPE wait summary\nwait{quantile=\"1\"} 1\n";

#[test]
fn it_takes_the_port_the_volume_and_the_signal_of_prometheus_and_gives_them_back() {
    if debian::program("prometheus", "prometheus").is_none() {
        return;
    }
    isolated(|| {
        let exporter = Exporter::start(|_| Page::text(PAGE));
        let receiver = Recorder::start();
        let send_to = |path| {
            write_file(
                "prometheus.yml",
                one_job(&receiver.url(path), exporter.address()),
            )
        };
        let address = "127.0.0.2:9090".parse().unwrap();
        let start = |command: &mut Command| {
            let mut process = Process::spawn("agent", command);
            process.wait_serving(|| http::get(address, "/-/ready"));
            process
        };
        // Debian's build has other defaults for the paths.
        let paths = [
            "--config.file=prometheus.yml",
            "--storage.agent.path=data-agent",
        ];
        let prometheus = || {
            let mut process = start(Engine::Agent.command().args(paths));
            assert!(process.terminate(LIMIT).success());
        };
        let its_files =
            || shell("find data-agent -name ringscrape -prune -o -type f -exec cksum {} +");
        send_to("first");
        prometheus();
        let before = its_files();

        let mut ours = start(&mut cli(&[
            "--enable-feature=agent",
            "--storage.agent.no-lockfile",
        ]));
        assert_eq!(
            shell(&format!("cat /proc/{}/comm", ours.id())),
            "prometheus\n"
        );
        ours.wait_for_log("ringscrape wal import");
        send_to("second");
        ours.signal(libc::SIGHUP);
        receiver.wait_for("second", 1, |sample| sample.label("quantile") == Some("1"));
        assert!(ours.terminate(LIMIT).success());
        let mut named = start(cli(&["run", "--web.listen-address=:9090"]).args(paths));
        assert!(named.terminate(LIMIT).success());
        run(&mut cli(&["wal", "verify", "data-agent"])).expect(0);
        assert_eq!(its_files(), before);
        prometheus();
    });
}

#[test]
fn routes_and_metrics_are_those_of_an_agent() {
    let exporter = Exporter::start(|_| Page::text(PAGE));
    let receiver = Recorder::start();
    let config = one_job(&receiver.url("w"), exporter.address())
        + "  authorization: {credentials: hush}\n  relabel_configs: [{target_label: a, \
           replacement: b}, {source_labels: [c], regex: d, action: drop}, {target_label: e}]";
    let command = cli(&["--agent", "--web.enable-lifecycle"]);
    let running = Running::start_command(Engine::Ringscrape, command, &config).ready();
    receiver.wait_for("w", 1, |sample| sample.label("quantile") == Some("1.0"));
    let ask = |method, path: &str| running.send(method, &format!("/api/v1/{path}"), "");
    for (method, path, status, text) in [
        (
            "GET",
            "query?query=up",
            422,
            "unavailable with Prometheus Agent",
        ),
        ("GET", "label/job/values", 422, "ask the receiver"),
        ("POST", "write", 404, "no pushed samples"),
        ("GET", "features", 200, r#""agent_mode":true"#),
        ("GET", "scrape_pools/config?scrapePool=one", 200, "<secret>"),
        ("GET", "scrape_pools/config?scrapePool=two", 400, "no job"),
        (
            "GET",
            "targets/relabel_steps?scrapePool=one&labels=1",
            400,
            "JSON",
        ),
        (
            "POST",
            "target/fetch?target=job=one",
            403,
            "--web.enable-bodies",
        ),
    ] {
        assert_contains(&ask(method, path).expect(status).text(), text);
    }
    let steps = ask(
        "GET",
        "targets/relabel_steps?scrapePool=one&labels=%7B%22c%22:%22d%22%7D",
    )
    .json();
    let steps = [0, 1, 2].map(|at| ["keep", "output"].map(|key| &steps["data"]["steps"][at][key]));
    assert_eq!(
        json!(steps),
        json!([[true, {"a": "b", "c": "d"}], [false, {}], [false, {}]])
    );
    assert_eq!(running.metric("prometheus_ready", &[]), 1.0);
    running.wait_for_metric("prometheus_agent_samples_appended_total", &["float"], 6.0);
}

#[test]
fn its_json_log_has_the_keys_of_prometheus_and_that_of_run_keeps_its_own() {
    let dir = ringscrape_tests::files::temp_dir();
    let flags = [
        "run",
        "--log.format=json",
        "--storage.agent.no-lockfile",
        "--config.file=none",
    ];
    for (from, keys) in [(0, ["timestamp", "message"]), (1, ["time", "msg"])] {
        let log = ringscrape_tests::command::run(cli(&flags[from..]).current_dir(&dir)).stderr;
        let line: serde_json::Value = serde_json::from_str(log.lines().next().unwrap()).unwrap();
        assert!(keys.iter().all(|key| line[key].is_string()), "{log}");
    }
}
