//! Checks that a Grafana Agent configuration file and instance configuration work unchanged.

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::etcd::Etcd;
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::recorder::Recorder;

use super::LIMIT;

/// The usual file of the agent's scraping service, with one etcd for configurations and ring.
pub(super) fn service_file(interval: &str, client: &str) -> String {
    format!(
        "server:
  log_level: debug

metrics:
  global:
    scrape_interval: {interval}
  scraping_service:
    enabled: true
    kvstore:
      store: etcd
      etcd:
        endpoints:
          - {client}
    lifecycler:
      ring:
        replication_factor: 1
        kvstore:
          store: etcd
          etcd:
            endpoints:
              - {client}
"
    )
}

#[test]
fn an_agent_file_and_an_instance_with_one_url_run_unchanged() {
    let dir = temp_dir();
    let Some(etcd) = Etcd::start(dir.path()) else {
        return;
    };
    let file = service_file("1s", &etcd.address.to_string());
    let on_loopback = ["--cluster.listen-address=127.0.0.1:0"];
    let mut node = Running::start_temp(Engine::Ringscrape, &file, &on_loopback).ready();
    let address = node.address;
    let receiver = Recorder::start();
    let instance = format!(
        "scrape_configs:
  - job_name: self-scrape
    static_configs:
      - targets: ['{address}']
        labels:
          process: 'agent'
remote_write:
  - url: {}
",
        receiver.url("/api/prom/push")
    );
    let created = node.put_config("agent", &instance).expect(201);
    assert_eq!(created.text(), r#"{"status":"success"}"#);
    receiver.wait_for("/api/prom/push", 1, |sample| {
        sample.name() == "up"
            && sample.label("job") == Some("self-scrape")
            && sample.label("process") == Some("agent")
            && sample.value() == 1.0
    });
    node.put_config("agent", &instance).expect(200);

    // The flag wins over the file.
    let alone = Running::start_temp(Engine::Ringscrape, &file, &["--cluster.enabled=false"]);
    alone.process.wait_for_log("makes no cluster");
    drop(alone);

    // Restarted without etcd, the node runs the last configurations that it saw.
    drop(etcd);
    node.process.terminate(LIMIT);
    receiver.clear();
    node.restart();
    receiver.wait_for("/api/prom/push", 1, |sample| sample.name() == "up");
    assert_eq!(receiver.violations(), [""; 0]);
}
