//! Calls a real node's configuration API as a Grafana Agent client would, and checks the responses.

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::wait;

use crate::{LIMIT, Node, TOKEN_HASH, with_job};

#[test]
fn a_configuration_is_put_scraped_updated_and_deleted() {
    let exporter = Exporter::start(|_| Page::text("x 1\n".to_owned()));
    let recorder = Recorder::start();
    let node = Node::start(&["--config.enable-read-api"]);
    let text = |job: &str| {
        format!(
            "scrape_configs:\n- job_name: {job}\n  static_configs: [{{targets: ['{}']}}]\n\
             remote_write:\n- url: {}\n  queue_config: {{batch_send_deadline: 100ms}}\n",
            exporter.address(),
            recorder.url("w")
        )
    };
    let wait_for_samples = |job| {
        recorder.wait_for("w", 2, |s| s.name() == "x" && s.label("job") == Some(job));
    };
    node.ask("PUT", "config/team%2Fa", &text("one"), &[])
        .expect(201);
    wait_for_samples("one");
    assert_eq!(node.names(), ["team/a"]);
    let instances = node.ask("GET", "metrics/instances", "", &[]).json();
    assert_eq!(instances["data"][0], "team/a");
    node.wait_for("metrics/targets", |targets| {
        targets[0]["instance"] == "team/a" && targets[0]["state"] == "up"
    });

    node.wait_for("configs/team%2Fa/status", |status| {
        status["up"] == 1 && status["is_running"] == true && status["jobs"][0] == "one"
    });
    node.wait_for("configs?status=true", |list| {
        let status = &list["items"][0]["status"];
        status["targets"] == 1
            && status["owners"]
                .as_object()
                .is_some_and(|all| all.len() == 1)
    });
    node.ask("POST", "config/team%2Fa", &text("two"), &[])
        .expect(200);
    wait_for_samples("two");
    let shown = node.ask("GET", "configs/team%2Fa", "", &[]);
    assert_contains(&shown.text(), "job_name: two");
    node.ask("DELETE", "config/team%2Fa", "", &[]).expect(200);
    node.ask("DELETE", "config/team%2Fa", "", &[]).expect(404);
    node.wait_for("metrics/targets", |targets| {
        *targets == serde_json::json!([])
    });
    for name in ["created", "updated", "deleted"] {
        let metric = format!("agent_metrics_ha_configs_{name}_total");
        assert_eq!(node.running.wait_for_metric(&metric, &[], 1.0), 1.0);
    }
    node.running.process.wait_for_line(&[
        "audit: configuration changed",
        "config=\"team/a\"",
        "who=\"127.0.0.1\"",
    ]);
}

#[test]
fn what_is_stored_outlives_the_process() {
    let mut node = Node::start(&[]);
    node.ask("PUT", "config/a", &with_job("a"), &[]).expect(201);
    node.running.process.kill();
    node.running.restart();
    assert_eq!(node.names(), ["a"]);
}

#[test]
fn tokens_are_read_again_on_a_reload() {
    let dir = temp_dir();
    let tokens = dir.path().join("tokens");
    write_file(&tokens, "# nobody yet\n");
    let mut node = Node::start(&[&format!("--config-api.tokens-file={}", tokens.display())]);
    let headers = [("Authorization", "Bearer abc")];
    let put = |node: &Node| node.ask("PUT", "config/a", &with_job("a"), &headers).status;
    assert_eq!(put(&node), 401);
    write_file(&tokens, format!("ci write {TOKEN_HASH}\n"));
    node.running.process.signal(libc::SIGHUP);
    assert!(wait::within(LIMIT, || (put(&node) == 201).then_some(())).is_some());
}

#[test]
fn the_page_of_configurations_is_served() {
    let node = Node::start(&[]);
    for path in ["/configs", "/web/configs.js"] {
        node.running.send("GET", path, "").expect(200);
    }
}
