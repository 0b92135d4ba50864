//! Checks what the scraping service shows of its configurations, and to whom.

use ringscrape_tests::command::{assert_contains, cli, run};
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::wait;
use serde_json::{Value, json};

use crate::LIMIT;

const SERVICE: &str = "scraping_service: {enabled: true, kvstore: {store: local}}";

fn stored(job: &str, exporter: &Exporter, urls: &[String]) -> String {
    let endpoint = |url| json!({"url": url, "queue_config": {"batch_send_deadline": "100ms"}});
    let targets = json!([{"targets": [exporter.address()]}]);
    let config = json!({
        "scrape_configs": [{"job_name": job, "scrape_interval": "1s", "static_configs": targets}],
        "remote_write": Value::from_iter(urls.iter().map(endpoint)),
    });
    config.to_string()
}

#[test]
fn a_status_has_the_error_and_the_lag_of_its_own_receiver() {
    let exporter = Exporter::counting();
    let good = Recorder::start();
    let bad = Recorder::start();
    bad.set_unavailable(true);
    let running = Running::start_temp(Engine::Ringscrape, SERVICE, &[]).ready();
    for (name, urls) in [
        ("good", &[good.url("w")][..]),
        ("bad", &[bad.url("w")]),
        ("none", &[]),
    ] {
        running
            .put_config(name, &stored(name, &exporter, urls))
            .expect(201);
    }
    let data = |path: &str| {
        running
            .send("GET", &format!("/agent/api/v1/configs{path}"), "")
            .json()["data"]
            .take()
    };
    let error = |name| data(&format!("/{name}/status"))["receiver_error"].to_string();
    wait::until_true("the failure shows", LIMIT, || {
        let listed = data("?status=true")["items"][0]["status"].take();
        error("bad").contains("responds with 503") && listed["lag_ms"].as_u64() > Some(1_000)
    });
    assert_eq!(error("good"), r#""""#);
    assert_contains(&error("none"), "nothing is sent");
    bad.set_unavailable(false);
    wait::until_true("the failure ends", LIMIT, || error("bad") == r#""""#);

    let mut sync = cli(&["config-sync", "--check", "--allow-empty", "--address"]);
    let empty = temp_dir();
    let output = run(sync.arg(running.address.to_string()).arg(empty.path()));
    assert_contains(
        &output.expect(0).stdout,
        "managed by nobody: bad, good, none",
    );
}

#[test]
fn only_the_role_write_sees_the_series() {
    let dir = temp_dir();
    let exporter = Exporter::start(|_| Page::text("hush{a=\"b\"} 1\n"));
    let line = |role: &str| {
        write_file(dir.path().join(role), role);
        let hash = openssl::sha::sha256(role.as_bytes()).map(|byte| format!("{byte:02x}"));
        format!("{role} {role} {}\n", hash.concat())
    };
    write_file(dir.path().join("tokens"), line("read") + &line("write"));
    write_file(dir.path().join("team.yml"), stored("j", &exporter, &[]));
    let tokens = format!("--config-api.tokens-file={}/tokens", dir.path().display());
    let running = Running::start_temp(Engine::Ringscrape, SERVICE, &[&tokens]).ready();
    let command = |line: &str| {
        let line = format!("{line} --address={}", running.address);
        run(cli(&Vec::from_iter(line.split_whitespace())).current_dir(&dir))
    };
    command("config-sync . --token-file=write").expect(0);
    for line in ["top metrics", "explain {a=\"b\"}"] {
        wait::until_true(line, LIMIT, || {
            command(&format!("{line} --token-file=write"))
                .stdout
                .contains("hush")
        });
        for token in ["", "--token-file=read"] {
            let text = command(&format!("{line} {token}")).text();
            assert!(
                text.contains("left out") && !text.contains("hush"),
                "{text}"
            );
        }
    }
}

#[test]
fn stored_jobs_keep_grafana_agents_series_once_its_file_is_converted() {
    let dir = temp_dir();
    let file = format!("metrics: {{{SERVICE}}}");
    write_file(dir.path().join("a.yaml"), &file);
    let converted = run(cli(&["convert", "agent", "a.yaml"]).current_dir(&dir)).expect(0);
    assert_contains(&converted.stdout, "instance_default_port: true");
    for (file, kind, bound) in [
        (file, "text/plain", "1.0"),
        (converted.stdout, "text/html", "1"),
    ] {
        let page = "# TYPE m histogram\nm_bucket{le=\"1\"} 1\n";
        let exporter = Exporter::start(move |_| Page::text(page).typed(kind));
        let receiver = Recorder::start();
        let running = Running::start_temp(Engine::Ringscrape, &file, &[]).ready();
        running
            .put_config("a", &stored("a", &exporter, &[receiver.url("w")]))
            .expect(201);
        receiver.wait_for("w", 1, |sample| sample.label("le") == Some(bound));
        assert_eq!(
            running.process.log().contains("convert agent"),
            bound == "1.0"
        );
    }
}
