//! Checks that a Grafana Agent configuration file and instance configuration work unchanged.

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::etcd::Etcd;
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::recorder::Recorder;

use super::LIMIT;

#[test]
fn an_agent_file_and_an_instance_with_one_url_run_unchanged() {
    let dir = temp_dir();
    let Some(etcd) = Etcd::start(dir.path()) else {
        return;
    };
    let client = etcd.address;

    let file = format!(
        "server:
  log_level: debug

metrics:
  global:
    scrape_interval: 1s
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
    );
    let mut node = Running::start_temp(Engine::Ringscrape, &file, &[]).ready();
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

    // A second node started without `--cluster.enabled` logs that the flag is needed.
    let second = Running::start_temp(Engine::Ringscrape, &file, &[]);
    let advice = "start every node with --cluster.enabled";
    second.process.wait_for_log(advice);
    drop(second);
    let log = node.process.wait_for_log("makes no cluster");
    assert!(!log.contains("another node"), "{log}");

    // Restarted without etcd, the node runs the last configurations that it saw.
    drop(etcd);
    node.process.terminate(LIMIT);
    receiver.clear();
    node.restart();
    receiver.wait_for("/api/prom/push", 1, |sample| sample.name() == "up");
    assert_eq!(receiver.violations(), [""; 0]);
}
